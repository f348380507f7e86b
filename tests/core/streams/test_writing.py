"""Which writes of streams are submitted again, and how they end."""

from types import SimpleNamespace

import pytest

from riverbus.commands.http_streams import StreamDelete, StreamProducer, StreamWrite, StreamWritten, pack_written
from riverbus.core.loop.timers import Timers
from riverbus.core.model.counters import Counters
from riverbus.core.streams.writing import Writes
from riverbus.messages import DiskFull, ErrorReply, NotAccepted, OutcomeUnknown, OutOfMemory

DONE, REFUSED, UNKNOWN = pack_written(1, False, 1, 0, 0, 0), NotAccepted("electing"), OutcomeUnknown("lost")
PLAIN = StreamWrite(b"k", "append", (b"x",))
OF_PRODUCER = PLAIN._replace(producer=StreamProducer(b"p", 0, 0))


def outcome_of(command, results):
    """The log gives these results, and then the last one for ever."""
    timers, outcomes = Timers(), []

    def submit(write):
        write.results, write.may_have_errors = [results.pop(0) if results[1:] else results[0]], True
        write.done(write)

    view = SimpleNamespace(has_special_rules=False, shards=[0])
    backend = SimpleNamespace(view=view, submit=submit, time=lambda: timers.now, schedule=timers.schedule, wait_s=10)
    writes = Writes(SimpleNamespace(backend=backend, counters=Counters()), lambda _, some: outcomes.extend(some))
    writes.add(command, None)
    writes.submit()
    while (at := timers.next_at) is not None:
        assert at < 11
        timers.now = at
        timers.fire()
    [outcome] = outcomes
    return type(outcome)


@pytest.mark.parametrize(
    ("command", "results", "expected"),
    [
        (PLAIN, [REFUSED, REFUSED, DONE], StreamWritten),
        (PLAIN, [REFUSED], NotAccepted),
        (PLAIN, [UNKNOWN, DONE], OutcomeUnknown),
        (PLAIN._replace(closes=True), [UNKNOWN, DONE], OutcomeUnknown),
        (StreamDelete(b"k"), [UNKNOWN, DONE], OutcomeUnknown),
        (StreamWrite(b"k", "append", closes=True), [UNKNOWN, DONE], StreamWritten),
        (StreamWrite(b"k", "create", (b"x",)), [UNKNOWN, DONE], StreamWritten),
        (OF_PRODUCER, [UNKNOWN, DONE], StreamWritten),
        (OF_PRODUCER, [UNKNOWN, REFUSED], OutcomeUnknown),
        (PLAIN, [DiskFull("full"), DONE], DiskFull),
        (PLAIN, [ErrorReply("OOM no room"), DONE], OutOfMemory),
    ],
)
def test_a_write_is_repeated_only_if_it_cannot_take_effect_twice(command, results, expected):
    assert outcome_of(command, list(results)) is expected
