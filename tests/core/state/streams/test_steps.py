"""The steps of an answer, in memory and on disk."""

import pytest

from riverbus import commands as c
from riverbus import limits
from riverbus.core.model.levels import ANSWER_STEPS
from riverbus.core.state.operations import refusal_at
from riverbus.messages import ID_MIN
from tests.core.state.streams.over_http import HttpShard
from tests.core.state.streams.test_writers import ENDS, FAILURES, take, write
from tests.core.state.test_on_disk import make_cold


@pytest.fixture(params=[False, True], ids=["memory", "disk"])
def shard(request):
    shard = HttpShard(request.param)
    yield shard
    shard.machine.invariants()


def step(attempt, number, name):
    return c.write_of_step(b"s", c.StreamProducer(b"w%d" % attempt, attempt, number), name)


def repeat(attempt, name):
    return take(attempt, "continue")._replace(from_step=name)


def two_steps(shard, **terms):
    requests = take(1, **terms), step(1, 1, b"a"), write(1, 2, b"plan"), step(1, 3, b"b"), write(1, 4, b"ha", b"lf")
    assert set(map(shard.send, requests)) == {"DONE"}


@pytest.mark.parametrize("retry_ms", [0, 5000])
@pytest.mark.parametrize("end", [None, *FAILURES])
@pytest.mark.parametrize(("name", "kept"), [(b"a", []), (b"b", [b"plan"])])
def test_only_what_came_from_the_step_on_is_replaced(shard, name, kept, end, retry_ms):
    two_steps(shard, retry_ms=retry_ms)
    before = shard.facts(b"s")
    if end:
        shard.do(ENDS[end])
    if shard.machine.store.stored_max:
        make_cold(shard.machine)
    assert (shard.send(repeat(2, name)), shard.written.seq) == ("DONE", len(kept))
    page = shard.page(b"s")
    assert page.cursor == page.facts.tail
    assert shard.send(step(2, 1, name)) == shard.send(write(2, 2, b"whole")) == "DONE"
    assert shard.send(repeat(2, name)) == shard.send(step(2, 1, name)) == "DUPLICATE"
    assert shard.read(b"s", ID_MIN) == [*kept, b"whole"]
    assert shard.read(b"s", page.cursor) == [b"whole"]
    assert shard.read(b"s", before.tail) == shard.read(b"s", before.tail.previous()) == "gone"
    assert shard.read(b"s", incarnation=before.incarnation) == "gone"


def test_attempts_that_die_before_they_write_lose_no_earlier_step(shard):
    two_steps(shard)
    for attempt in (2, 3):
        shard.send(repeat(attempt, b"b"))
        assert shard.read(b"s") == [b"plan"]
    shard.send(repeat(4, b"a"))
    assert shard.read(b"s") == []


def test_a_step_without_a_mark_begins_at_the_end(shard):
    two_steps(shard)
    before = shard.facts(b"s")
    shard.send(repeat(2, b"c"))
    shard.send(write(2, 1, b"more"))
    assert shard.read(b"s", before.tail, incarnation=before.incarnation) == [b"more"]
    shard.send(repeat(3, b"c"))
    assert shard.read(b"s") == [b"plan", b"ha", b"lf"]


def test_a_step_is_not_written_twice(shard):
    two_steps(shard)
    shard.send(repeat(2, b"misspelt"))
    assert shard.send(step(2, 1, b"b")) == "STEP_EXISTS"
    shard.send(take(3, "restart"))
    assert shard.send(step(3, 1, b"b")) == "DONE"


def test_a_request_beyond_a_limit_changes_nothing(shard, monkeypatch):
    monkeypatch.setattr(limits, "WRITER_STEPS_MAX", 2)
    monkeypatch.setattr(limits, "WRITER_REPLACED_MESSAGES_MAX", 2)
    two_steps(shard)
    assert shard.send(step(1, 5, b"c")) == shard.send(repeat(2, b"c")) == "TOO_MANY_STEPS"
    assert shard.send(repeat(2, b"a")) == "STEP_TOO_LONG"
    assert (shard.facts(b"s").attempt, shard.read(b"s")) == (1, [b"plan", b"ha", b"lf"])
    assert shard.send(repeat(2, b"b")) == "DONE"


def test_the_level_before_has_only_the_plain_take():
    newer = (
        step(1, 1, b"a"),
        repeat(1, b"a"),
        take(1)._replace(must_exist=True),
        take(1)._replace(hooked_ends=("failed",)),
    )
    assert all(refusal_at(ANSWER_STEPS - 1, each) for each in newer)
    assert refusal_at(ANSWER_STEPS - 1, take(1)) is None
