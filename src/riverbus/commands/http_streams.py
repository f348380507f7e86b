"""The writes of streams over HTTP (Durable Streams, sections 5.1 to 5.4), and BUS.CLOSE.

All checks that depend on the stream are made when the command is applied (core/state/streams/http_writes.py), so a race
has one winner. The reply is a few bytes, which a feed carries as they are. `written_of` reads them.
"""

from __future__ import annotations

from enum import IntEnum
from struct import Struct
from typing import Annotated, Literal, NamedTuple

from msgspec import Meta

from riverbus.commands.bounds import Count, Name, Value
from riverbus.commands.facts import WRITE, Order, command, stream_command
from riverbus.features import ANSWER_STEPS, HTTP_STREAMS, STREAM_WRITERS
from riverbus.limits import STREAM_HEADER_BYTES_MAX, STREAM_MESSAGES_MAX, STREAM_MESSAGES_PER_WRITE, STREAM_TTL_S_MAX
from riverbus.messages import MessageId
from riverbus.messages.http_streams import NO_MARK

_Header = Annotated[bytes, Meta(max_length=STREAM_HEADER_BYTES_MAX)]
# Each with the level that has added it.
WRITER_VERBS = {"write": STREAM_WRITERS, "failed": STREAM_WRITERS, "cancelled": STREAM_WRITERS, "step": ANSWER_STEPS}
_DATA = b"data"
_pack_lengths = Struct("<3I").pack
_WRITTEN = Struct("<B?4Q")
_MARK = Struct("<Q")
_MARK_AND_TTL = Struct("<QQ")


class StreamProducer(NamedTuple):
    """The headers Producer-Id, Producer-Epoch and Producer-Seq."""

    id: _Header
    epoch: Count
    seq: Count


@command(
    "",
    Order.WRITE,
    keys=WRITE,
    log=18,
    level=lambda it: WRITER_VERBS.get(it.verb, HTTP_STREAMS),
    is_plain=True,
    frees_space=lambda it: not it.bodies and it.verb not in ("create", "renew", "step"),
    work=lambda it: 1 + len(it.bodies) // STREAM_MESSAGES_PER_WRITE,
)
class StreamWrite(NamedTuple):
    """Creates, appends to or renews a stream for an HTTP request.

    PUT is "create", POST is "append", and a read may need "renew". Each of them renews a sliding TTL.
    WRITER_VERBS are those of the producer that has taken the stream (writers.py).

    An append without `bodies` only closes. Reply: see `written_of`; or an OOM error if the memory or disk is full.
    """

    key: Name
    verb: Literal["create", "append", "renew", "write", "failed", "cancelled", "step"]
    bodies: Annotated[tuple[Value, ...], Meta(max_length=STREAM_MESSAGES_MAX)] = ()  # made by `stream_entry`
    content_type: _Header = b""  # compared without case and parameters, and in an append only if it has bodies
    closes: bool = False
    bytes_max: Count = 0  # of all bodies that the stream has afterwards. 0: no limit
    seq: _Header | None = None  # the Stream-Seq of an append, or the name of a step
    producer: StreamProducer | None = None
    ttl_s: Annotated[int, Meta(ge=0, le=STREAM_TTL_S_MAX)] | None = None  # the rest is for "create"
    expire_ms: Count | None = None  # Stream-Expires-At. It counts only without `ttl_s`
    is_default_ttl: bool = False  # `ttl_s` is the app's, and the request has named no expiry


@command("", Order.WRITE, keys=WRITE, log=25, level=HTTP_STREAMS, is_plain=True, frees_space=True)
class StreamDelete(NamedTuple):
    """DEL of a stream only, which a full disk does not refuse. Reply: see `written_of`."""

    key: Name


@stream_command(
    "bus.close", Order.WRITE, keys=WRITE, acts_as=("xadd",), log=19, level=HTTP_STREAMS, is_plain=True, frees_space=True
)
class BusClose(NamedTuple):
    """BUS.CLOSE: closes a stream to further entries. Reply: 1, or 0 if the stream was closed already."""

    key: Name


class StreamVerdict(IntEnum):
    """What became of a write, with the protocol's status. The running hash covers the numbers."""

    CREATED = 0  # 201
    DONE = 1  # appended, closed, renewed or deleted: 204, but 200 for a producer's append with messages
    EXISTS = 2  # with the same configuration: 200
    DUPLICATE = 3  # of a producer: 204
    ABSENT = 4  # 404
    OTHER_TYPE = 5  # the key is no stream: 409
    OTHER_CONFIGURATION = 6  # 409
    CLOSED = 7  # 409
    OTHER_CONTENT_TYPE = 8  # 409
    STALE_EPOCH = 9  # 403
    EPOCH_NOT_AT_ZERO = 10  # 400
    SEQUENCE_GAP = 11  # 409
    STALE_SEQ = 12  # Stream-Seq is not above the last one: 409
    TOO_LARGE = 13  # 413
    TOO_MANY_PRODUCERS = 14  # 413
    LEASE_FULL = 15  # 413. This and the following are only for writers
    TAKEN = 16  # another attempt is open
    COMPLETE = 17  # this and the next four say how the attempt has ended
    STOPPED = 18
    FAILED = 19
    CANCELLED = 20
    ABANDONED = 21
    STEP_EXISTS = 22  # 409
    TOO_MANY_STEPS = 23  # 413
    STEP_TOO_LONG = 24  # 413


class StreamWritten(NamedTuple):
    verdict: StreamVerdict
    is_closed: bool
    tail: MessageId  # 0-0 if there is no stream
    epoch: int  # the producer's epoch at the stream
    seq: int  # the producer's highest accepted number; with SEQUENCE_GAP the expected one
    mark: int = NO_MARK  # of the offset `tail`
    ttl_ms: int = 0  # for a take with a default TTL: the TTL that the writer's requests renew, if there is one

    @property
    def has_appended(self) -> bool:
        """True if the command's bodies were stored. Their ids are consecutive, and end at `tail`."""
        return self.verdict <= StreamVerdict.DONE


_VERDICTS = tuple(StreamVerdict)
pack_written = _WRITTEN.pack  # the fields of `StreamWritten` before the mark, with the tail as two numbers
pack_mark = _MARK.pack  # follows them if the stream has a marking
pack_mark_and_ttl = _MARK_AND_TTL.pack  # follows them instead in the reply to a take with a default TTL


def written_of(reply: bytes) -> StreamWritten:
    """Reads the reply of a `StreamWrite` or `StreamDelete`."""
    verdict, is_closed, ms, seq, *producer = _WRITTEN.unpack_from(reply)
    tail = tuple.__new__(MessageId, (ms, seq))
    rest = reply[_WRITTEN.size :]
    mark, ttl_ms = _MARK_AND_TTL.unpack(rest.ljust(_MARK_AND_TTL.size, b"\0")) if rest else (NO_MARK, 0)
    return tuple.__new__(StreamWritten, (_VERDICTS[verdict], is_closed, tail, *producer, mark, ttl_ms))


def stream_entry(message: bytes | memoryview) -> bytes:
    """Returns the body of an entry with the one field `data`, as `encode_fields` makes it."""
    return b"".join((_pack_lengths(2, len(_DATA), len(message)), _DATA, message))


def media_type(content_type: bytes) -> bytes:
    """Returns a content type in lower case and without its parameters, for comparisons."""
    return content_type.partition(b";")[0].strip().lower()
