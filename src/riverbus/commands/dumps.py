"""DUMP and RESTORE.

The log never has a client's payload. Its node unpacks that into **items**, and logs them in **parts**, each a msgpack
array. So replicas need not know Redis' formats, and can take a large value in steps. The items are, by type:

    string, list, set   strings
    hash, zset          pairs of a name, and its value or score
    stream              the `Dumped` records below: Entry*, Totals, (Group, Delivery*, (Consumer, Held*)*, Nacked*)*,
                        and perhaps Window, IdempotentId*, WindowTotals

Like commands, the records of a stream are in the log for ever: keep their tags, and the order of their fields.
"""

from __future__ import annotations

from functools import partial
from typing import Annotated, Literal, NamedTuple, TypeAlias

from msgspec import Meta, Struct

from riverbus.commands.bounds import Count, Name, Value
from riverbus.commands.facts import READ, WRITE, Order, Reach, command
from riverbus.features import KEY_DUMPS
from riverbus.limits import IDMP_DURATION_S_MAX, IDMP_SIZE_MAX
from riverbus.messages import MessageId

ValueKind: TypeAlias = Literal["string", "list", "set", "hash", "zset"]

_restoring = partial(command, "restore", Order.WRITE, keys=WRITE, level=KEY_DUMPS, is_expanding=True)


@command("dump", Order.READ, keys=READ, log=226, level=KEY_DUMPS)
class DumpKey(NamedTuple):
    """DUMP: returns a key's value in Redis' format, or null."""

    key: Name


class RestoreTerms(NamedTuple):
    """The TTL and the options of RESTORE. With a `ttl_ms` of 0 the key does not expire."""

    ttl_ms: Count = 0
    is_absolute: bool = False
    replaces: bool = False
    idle_s: Count | None = None
    frequency: Count | None = None


@command("restore", Order.WRITE, keys=WRITE, cost_us=30, reach=Reach.LOG)
class RestoreKey(NamedTuple):
    """RESTORE as a client sends it. Its node makes a `RestoreValue` or a `RestoreStream` of it."""

    key: Name
    payload: bytes
    terms: RestoreTerms


@_restoring(log=227)
class RestoreValue(NamedTuple):
    """Stores a string or a collection."""

    key: Name
    kind: ValueKind
    parts: tuple[bytes, ...]
    terms: RestoreTerms
    memory: Count = 0  # of the built value, for which a leader may evict. Replicas measure it themselves


@_restoring(log=228)
class RestoreStream(NamedTuple):
    """Stores a stream, with its groups and producers."""

    key: Name
    parts: tuple[bytes, ...]
    terms: RestoreTerms
    memory: Count = 0  # as above, without the entries
    entry_memory: Count = 0  # of those, unless they go to disk


class _DumpedRecord(Struct, array_like=True, gc=False):
    """An item of a stream."""


class DumpedEntry(_DumpedRecord, tag=0):
    id: MessageId
    body: Value  # see fields.py


class DumpedTotals(_DumpedRecord, tag=1):
    length: Count
    last_id: MessageId
    max_deleted: MessageId
    added: Count


class DumpedGroup(_DumpedRecord, tag=2):
    name: Name
    last_id: MessageId
    entries_read: Annotated[int, Meta(ge=-1)] | None  # -1: it is unknown. None: it is to be estimated


class DumpedDelivery(_DumpedRecord, tag=3):
    """A pending entry of the last group. A later record says who has it."""

    id: MessageId
    time_ms: Count
    deliveries: Count


class DumpedConsumer(_DumpedRecord, tag=4):
    name: Name
    seen_ms: Count
    active_ms: Count | None


class DumpedHeld(_DumpedRecord, tag=5):
    """The last consumer has this pending entry."""

    id: MessageId


class DumpedNacked(_DumpedRecord, tag=6):
    """XNACK has given this pending entry back."""

    id: MessageId


class DumpedWindow(_DumpedRecord, tag=7):
    """The bounds of a stream's idempotency window."""

    duration_s: Annotated[int, Meta(ge=1, le=IDMP_DURATION_S_MAX)]
    size: Annotated[int, Meta(ge=1, le=IDMP_SIZE_MAX)]


class DumpedIdempotentId(_DumpedRecord, tag=8):
    producer: Name
    idempotent_id: Name
    id: MessageId


class DumpedWindowTotals(_DumpedRecord, tag=9):
    added: Count
    duplicates: Count


GroupRecord: TypeAlias = DumpedDelivery | DumpedConsumer | DumpedHeld | DumpedNacked
WindowRecord: TypeAlias = DumpedWindow | DumpedIdempotentId | DumpedWindowTotals
StreamRecord: TypeAlias = DumpedEntry | DumpedTotals | DumpedGroup | GroupRecord | WindowRecord
DumpedItem: TypeAlias = bytes | tuple[bytes, bytes | float] | StreamRecord
