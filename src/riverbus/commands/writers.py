"""The commands by which one writer holds a stream: it takes the stream, appends, keeps its lease, and ends it.

A writer is a producer (http_streams.py) whose epoch, the *attempt*, the bus chooses. Its appends are `StreamWrite`s.
Redis' protocol and HTTP both make the logged commands from their requests, and name the verdict by an *outcome*.
"""

from __future__ import annotations

from typing import Annotated, Literal, NamedTuple, TypeAlias

from msgspec import Meta

from riverbus import limits
from riverbus.commands.bounds import Count, Name
from riverbus.commands.facts import WRITE, Order, command, stream_command
from riverbus.commands.http_streams import StreamProducer, StreamVerdict, StreamWrite
from riverbus.features import ANSWER_STEPS, KEPT_EXPIRIES, STREAM_WRITERS
from riverbus.messages import MessageId
from riverbus.messages.http_streams import End, LeaseRequest

Again: TypeAlias = Literal["", "restart", "continue"]
OwnEnd: TypeAlias = Literal["", "complete", "failed", "cancelled"]
_Text = Annotated[bytes, Meta(max_length=limits.STREAM_HEADER_BYTES_MAX)]
_Span = Annotated[int, Meta(ge=0, le=1000 * limits.STREAM_TTL_S_MAX)]

WRITER_OUTCOMES = {
    StreamVerdict.DONE: "ok",
    StreamVerdict.DUPLICATE: "ok",
    StreamVerdict.ABSENT: "absent",
    StreamVerdict.TAKEN: "taken",
    StreamVerdict.STALE_EPOCH: "superseded",
    StreamVerdict.SEQUENCE_GAP: "lost",
    StreamVerdict.COMPLETE: "complete",
    StreamVerdict.STOPPED: "stopped",
    StreamVerdict.FAILED: "failed",
    StreamVerdict.CANCELLED: "cancelled",
    StreamVerdict.ABANDONED: "abandoned",
}
WRITER_REFUSALS = {
    StreamVerdict.LEASE_FULL: f"a lease must hold at most {limits.LEASE_STREAMS_MAX} streams: use another lease",
    StreamVerdict.STEP_EXISTS: (
        "a step must have a name of its own, and the answer has this one already: "
        "number the rounds of a loop, or begin the attempt from this step to repeat it"
    ),
    StreamVerdict.TOO_MANY_STEPS: f"an answer must have at most {limits.WRITER_STEPS_MAX} steps",
    StreamVerdict.STEP_TOO_LONG: (
        f"a repeated step must replace at most {limits.WRITER_REPLACED_MESSAGES_MAX} messages: restart the answer"
    ),
}


class WriterTerms(NamedTuple):
    """What a writer asks for when it takes a stream."""

    lease: _Text  # a random id, which all writers of a client share
    lease_ms: _Span = limits.LEASE_MS_DEFAULT
    ttl_ms: _Span = limits.WRITER_TTL_MS_DEFAULT  # the stream expires so long after the writer's last request
    retry_ms: _Span = 0  # after a failure, the stream stays open for so long for the next attempt
    name: _Text = b""  # for operators


@command(
    "",
    Order.WRITE,
    keys=WRITE,
    log=26,
    level=lambda it: KEPT_EXPIRIES if it.is_default_ttl else ANSWER_STEPS if it.is_extended else STREAM_WRITERS,
    is_plain=True,
)
class StreamTake(NamedTuple):
    """Begins an attempt, and creates the stream if need be.

    Reply: see `written_of`. Its epoch is the attempt, and its number counts the messages that the stream has.
    """

    key: Name
    writer: _Text  # a random id, by which a repeated request is known
    terms: WriterTerms
    again: Again = ""  # what to do if an earlier attempt is open, or has not succeeded
    hook_channel: Name = b""  # the app's prefix and the stream's name, if a webhook wants the end
    must_exist: bool = False
    from_step: _Text = b""  # with "continue": the messages from this step on are replaced
    hooked_ends: tuple[End, ...] = ()  # those of OWN_ENDS that a webhook wants
    is_default_ttl: bool = False  # the TTL in `terms` applies only to a new stream

    @property
    def is_extended(self) -> bool:
        """True if it uses a field that level 12 lacks."""
        return bool(self.must_exist or self.from_step or self.hooked_ends)

    def at_level(self, level: int) -> StreamTake:
        """Returns the take as the log accepts it at a level. Before `KEPT_EXPIRIES`, every take sets the expiry."""
        return self if level >= KEPT_EXPIRIES else self._replace(is_default_ttl=False)


@command("", Order.WRITE, keys=WRITE, log=27, level=STREAM_WRITERS, is_plain=True, frees_space=True)
class StreamLapse(NamedTuple):
    """Ends the attempt of a writer that still holds the stream by this lease. Reply: 1, or 0 if it does not."""

    key: Name
    writer: _Text
    lease: Name


@command("", Order.WRITE, keys=WRITE, log=28, level=STREAM_WRITERS, is_plain=True, frees_space=True)
class StreamIdle(NamedTuple):
    """Abandons an open stream without a writer, unless it has grown or was replaced. Reply: 1 or 0."""

    key: Name
    incarnation: Count
    tail: MessageId
    hook_channel: Name = b""


@command("", log=29, level=STREAM_WRITERS, frees_space=True)
class LeaseRenew(NamedTuple):
    """Shows the leader that the client of a lease is alive. Reply: how many streams it holds in the shard."""

    lease: _Text


def _take_acts_as(it: BusTake) -> tuple[str, ...]:
    """A writer may set the expiry. A restart removes all entries and groups, and a repeated step some entries."""
    removing = ("xtrim", "xgroup|destroy") if it.again == "restart" else ("xdel",) if it.from_step else ()
    return "xadd", "pexpire", *removing


@stream_command("bus.take", Order.WRITE, keys=WRITE, acts_as=_take_acts_as)
class BusTake(NamedTuple):
    key: Name
    writer: bytes
    terms: WriterTerms
    again: Again = ""
    must_exist: bool = False
    from_step: bytes = b""
    is_default_ttl: bool = False


@stream_command("bus.step", Order.WRITE, keys=WRITE, acts_as=("xadd",))
class BusStep(NamedTuple):
    key: Name
    producer: StreamProducer
    name: bytes


@stream_command(order=Order.WRITE, keys=WRITE, acts_as=("xadd",))
class BusAppend(NamedTuple):
    """BUS.APPEND, and with an `end` BUS.END."""

    key: Name
    producer: StreamProducer
    bodies: tuple[bytes, ...]
    end: OwnEnd = ""
    command: str = "bus.append"


@stream_command("bus.lease", Order.ALONE, keys=WRITE, acts_as=("xadd",))
class BusLease(NamedTuple):
    """BUS.LEASE. The key only chooses the shard, and shows the client's right to write streams."""

    key: Name
    request: LeaseRequest


def write_of_writer(
    key: bytes, producer: StreamProducer, bodies: tuple[bytes, ...], end: OwnEnd, bytes_max: int = 0
) -> StreamWrite:
    """Returns the logged command for a writer's append or end. A failure has no messages."""
    if end == "failed" or end == "cancelled":
        return StreamWrite(key, end, producer=producer)
    return StreamWrite(key, "write", bodies, closes=end == "complete", bytes_max=bytes_max, producer=producer)


def write_of_step(key: bytes, producer: StreamProducer, name: bytes) -> StreamWrite:
    """Returns the logged command that marks where a step begins."""
    return StreamWrite(key, "step", seq=name, producer=producer)
