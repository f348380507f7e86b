"""The immutable types that all parts share: messages, their ids, and the errors a bus can answer.

Imports nothing of Riverbus. What a client may ask (`Publish`, `Subscribe`, ...) is in `commands/`; what it gets
back is a reply tree made of the types at the end of this file, which each protocol in `wire/` encodes its own way.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from itertools import chain, compress
from operator import length_hint, not_
from types import NoneType
from typing import Annotated, Any, NamedTuple, TypeAlias

from msgspec import Meta

_U64 = Annotated[int, Meta(ge=0)]  # msgspec checks it where it decodes
_new = tuple.__new__  # makes a NamedTuple in half the time

LOW_MEMORY = "This limit follows the memory of the smallest node or this edge (limits.memory): add memory, or use parts"


class MessageId(NamedTuple):
    """The position of a message in its channel, written as `ms-seq` like a Redis stream ID.

    Both parts are unsigned 64-bit integers.
    """

    ms: _U64
    seq: _U64

    def __str__(self) -> str:
        return f"{self.ms}-{self.seq}"

    def to_bytes(self) -> bytes:
        return b"%d-%d" % self

    def plus(self, count: int) -> MessageId:
        """The id `count` messages later in a run, whose messages share their milliseconds."""
        return _new(MessageId, (self.ms, self.seq + count))

    def next(self) -> MessageId:
        """Return the smallest ID that is greater than this ID. Raises `ValueError` for the largest possible ID."""
        if self.seq < SEQ_MAX:
            return _new(MessageId, (self.ms, self.seq + 1))
        if self.ms < SEQ_MAX:
            return MessageId(self.ms + 1, 0)
        raise ValueError("there is no id after the last")

    def previous(self) -> MessageId:
        """Return the largest ID that is less than this ID. This ID must not be `0-0`, which no message has."""
        return MessageId(self.ms, self.seq - 1) if self.seq else MessageId(self.ms - 1, SEQ_MAX)


SEQ_MAX = 2**64 - 1
START_SEQ = 999_999_999  # marks the id at which a shard's history starts. No millisecond has so many messages
ID_MIN = MessageId(0, 0)
ID_MAX = MessageId(SEQ_MAX, SEQ_MAX)
_CLOCK_MS_MIN = 100_000  # no clock shows less


def is_made_up(id_: MessageId) -> bool:
    """True for an id such as 0-0 or 1-1, which no cluster has given. Programs write it to read from the beginning."""
    return id_.ms < _CLOCK_MS_MIN and id_.seq != START_SEQ


def is_time(id_: MessageId) -> bool:
    """True for an ID that stands for the end of a millisecond, and therefore names no message."""
    return id_.seq > START_SEQ


class Kind(IntEnum):
    """The command by which a message came in. The numbers are in the log for ever: never reuse one."""

    PUBLISH = 0  # delivered to SUBSCRIBE and PSUBSCRIBE; an entry with the one field `message`
    SPUBLISH = 1  # delivered to SSUBSCRIBE only
    XADD = 2  # delivered to no subscriber; its body is `encode_fields` of its fields


PUBLISH, SPUBLISH, XADD = map(int, Kind)  # for hot paths: plain numbers are compared faster


class Message(NamedTuple):
    """One retained message. `body` is the payload, or for XADD the encoded fields (core/state/entries.py)."""

    id: MessageId
    kind: int
    body: bytes


# --- errors -----------------------------------------------------------------------------------------------------------


def unreadable(damage: str) -> str:
    """The reason that a client gets for a failed read of history, in one line."""
    return " ".join(["this node can't read its history:", *damage.split()])


class BusError(Exception):
    """The base class of errors that a command reports to its client.

    `code` is the first word of the Redis error reply. The subclass tells you whether a retry is safe.
    """

    code = "ERR"

    @property
    def reason(self) -> str:
        """The error message without the code."""
        return str(self.args[0]) if self.args else ""

    def __str__(self) -> str:
        return f"{self.code} {self.reason}".rstrip()


class Unavailable(BusError):
    """The bus is temporarily unable to run the command. A web application should respond with status 503.

    The subclasses `NotAccepted` and `OutcomeUnknown` tell you whether the command may have taken effect.
    """


class NotAccepted(Unavailable):
    """The command was not added to the Raft log and never will be, so retrying it is safe."""

    code = "CLUSTERDOWN"


class OutcomeUnknown(Unavailable):
    """The command may or may not have been added to the Raft log, so a retry could apply it twice."""

    code = "UNKNOWN"


class OutOfMemory(NotAccepted):
    """There is no room for the data, and no data may be dropped to make room.

    Either the cluster is full, or the app that the message names has reached its `storage` or its share of the cluster.
    """

    code = "OOM"


class DiskFull(NotAccepted):
    """The disk that stores the Raft log is full. Writes are accepted again once space is available."""

    code = "MISCONF"


class Overloaded(NotAccepted):
    """The command was rejected because too much work is already in flight."""

    code = "BUSY"


class RateLimited(Overloaded):
    """The app has exceeded its `events_per_second`. A web application should respond with status 429."""


OUTSIDE_LABEL = "(outside)"  # how operators see the tenant that has everything outside the apps. It is no valid app ID
OF_APP = "OOM app "  # begins each refusal for an app's `storage` or share


def names_app(error: BusError) -> bool:
    """True if an app's own limit or share has caused the error, so that the bus is healthy for all other apps."""
    return error.reason.startswith("app ")


class WrongType(BusError):
    """The key is of another type than the command works on. Not accepted."""

    code = "WRONGTYPE"


# --- replies ----------------------------------------------------------------------------------------------------------


class Status(NamedTuple):
    """A simple string, such as OK."""

    text: str


class ErrorReply(NamedTuple):
    """An error; `text` starts with its code, as in `ERR unknown command ...`. Never holds CR or LF."""

    text: str


class Repeated(NamedTuple):
    """`times` equal integer replies to as many pipelined commands: encoded once, multiplied."""

    value: int
    times: int


class RunIds(NamedTuple):
    """The ids of a run's `length` messages, in one reply each to as many pipelined commands."""

    first: MessageId
    length: int

    def to_bytes(self) -> list[bytes]:
        ms, seq = self.first
        return [b"%d-%d" % (ms, at) for at in range(seq, seq + self.length)]


class EntryRun(NamedTuple):
    """Messages with consecutive ids and of one kind, as entries of a stream; bodies as in `Message`."""

    first: MessageId
    kind: int
    bodies: list[bytes]


class Entries(NamedTuple):
    """An array of stream entries, [id, [name, value, ...]] each."""

    runs: tuple[EntryRun, ...]


class EncodedArray(NamedTuple):
    """An array whose `length` items are bytes of the protocol already: a long reply is made over several turns."""

    length: int
    parts: list[bytes]
    shape: str = "array"  # or "set" for `Members`, "map" for `Fields`


class Encoded(NamedTuple):
    """A reply that is bytes of the connection's protocol already: what a script returned."""

    data: bytes


class Constant:
    """A reply that never changes: its bytes are made once for each protocol version and shared by all who ask."""

    __slots__ = ("encoded", "reply")

    def __init__(self, reply: Reply) -> None:
        self.reply = reply
        self.encoded: dict[str, bytes] = {}  # by the encoder's key


class Several(NamedTuple):
    """One reply each to several pipelined commands that were collapsed into one."""

    replies: Sequence[Reply]


class Push(NamedTuple):
    """Out-of-band data: a RESP3 push, an array in RESP2 (pub/sub's confirmations and messages)."""

    items: tuple[Reply, ...]


class Members(NamedTuple):
    """A set in RESP3, an array in RESP2. A frozenset is a set too, but its items must be sortable."""

    items: Sequence[Reply]


class Fields(NamedTuple):
    """Alternating names and values: a map in RESP3, an array in RESP2."""

    items: Sequence[Reply]


class Couples(NamedTuple):
    """Tuples of two, such as members with their scores: an array of arrays in RESP3, one flat array in RESP2."""

    items: Sequence[Reply]


class Verbatim(NamedTuple):
    """A text for people (INFO): a verbatim string in RESP3, a bulk string in RESP2."""

    text: str


OK = Status("OK")
NULL_ARRAY = object()  # RESP2's `*-1` (XREAD that timed out, an aborted EXEC); RESP3's `_`

# bytes and str are bulk strings, None the null bulk string; a dict is a map in RESP3 and a flat array in RESP2.
Reply: TypeAlias = object

_PART_BYTES = 16  # what each part of a reply counts beside its string
_FEW_ITEMS = 32
_ARRAYS = frozenset((list, tuple))


def reply_bytes(reply: Reply) -> int:
    """About how many bytes a reply takes on the wire. It may have thousands of entries, so there is no recursion."""
    size, parts = 0, [reply]
    for part in parts:  # the list grows meanwhile
        if type(part) is bytes:
            size += len(part)
        elif type(part) is list:
            if len(part) > _FEW_ITEMS and (flat_bytes := _flat_bytes(part)) is not None:
                size += flat_bytes
            else:
                parts += part
        elif isinstance(part, str):
            size += len(part)
        elif isinstance(part, Verbatim):
            size += len(part.text)
        elif isinstance(part, Encoded):
            size += len(part.data)
        elif isinstance(part, EncodedArray):
            size += sum(map(len, part.parts))
        elif isinstance(part, dict):
            parts += (*part, *part.values())
        elif isinstance(part, tuple):
            parts += part
    return size + _PART_BYTES * len(parts)


def _flat_bytes(items: list[Any]) -> int | None:
    """Sums up `reply_bytes` of scalars, or of nested arrays of them, with a loop over the depth only.

    Returns None for other items.
    """
    kinds, count = set(map(type, items)), len(items)
    if not kinds.isdisjoint(_ARRAYS):
        is_array = list(map(_ARRAYS.__contains__, map(type, items)))
        nested = _flat_bytes(list(chain.from_iterable(compress(items, is_array))))
        scalars = _flat_bytes(list(compress(items, map(not_, is_array))))
        return None if nested is None or scalars is None else nested + scalars + _PART_BYTES * sum(is_array)
    if not kinds <= {bytes, int, float, NoneType}:
        return None
    lengths = map(len, items) if kinds == {bytes} else map(length_hint, items)
    return _PART_BYTES * count + sum(lengths)
