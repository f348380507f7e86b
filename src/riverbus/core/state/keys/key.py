"""Defines the in-memory record for each type of key.

A key contains a string, a collection, or a stream's metadata, such as its consumer groups and idempotency windows. A
stream's messages are stored separately, in the channel named by the key's `log_name`. A channel that has only received
PUBLISH messages has no key.

The records contain no reference cycles, so the cyclic garbage collector does not need to track them.

A key's `memory` is the exact amount that the key counts toward the memory limit. `invariants` verifies the amount by
recomputing it.
"""

from __future__ import annotations

from copy import copy
from struct import Struct
from typing import Any, ClassVar, Self, final

import msgspec

from riverbus._native import Deque, Pending, PendingEntry, Table
from riverbus.commands import StreamProducer, WriterTerms
from riverbus.commands.bounds import I64_MAX
from riverbus.core.loop.steps import Task
from riverbus.core.state.idempotency.keys import Producers
from riverbus.messages import ID_MAX, ID_MIN, MessageId
from riverbus.messages.http_streams import JSON, End, Marking

KEY_COST = 200  # memory of a key's object, its name, and its slot in the keyspace
STREAM_COST = 200  # the further memory of a stream's key, without groups and producers
HTTP_COST = 300  # memory of an `HttpState`, without its strings and producers
HTTP_PRODUCER_COST = 170
WRITER_COST = 600  # memory of a `WriterState`, without its strings
PREDECESSOR_COST = 50
LEASE_COST = 400  # of a stream in the index of leases, if it has a lease to itself
COLLECTION_COST = 340  # like KEY_COST, with an empty container
ELEMENT_COST_MIN, ELEMENT_COST_MAX = 48, 136  # what large containers charge for an element beside its strings
GROUP_COST = 500
CONSUMER_COST = 250
PENDING_COST = 40  # memory of a pending entry
BLOCK_ENTRIES = 512  # pending entries in a block: so few that each snapshot may copy a whole block
PIECE_BYTES = 64 * 1024  # a piece of a string grows until it has this size: to copy it takes some microseconds
NO_EXPIRY = -1
UNKNOWN = -1  # `entries_read` of a group that cannot know it
NOBODY = 2**32 - 1  # the consumer's number of an entry that XNACK gave back
DELIVERIES_MAX = 2**63 - 1  # more are not counted
EPOCH_AND_SEQ = Struct("<2Q")  # a value in a stream's `producer_table`


def _pieces_of(data: bytes) -> tuple[bytes, ...]:
    return tuple([data[at : at + PIECE_BYTES] for at in range(0, len(data), PIECE_BYTES)])


@final
class StringKey(msgspec.Struct, gc=False):
    """A key that holds a string.

    Its value is `first`, and then the pieces of `appended`. So a write copies only the pieces that it changes.
    All of `appended` but the last have PIECE_BYTES. If there are any, `first` has at least as many.
    """

    type_name: ClassVar[str] = "string"

    name: bytes
    epoch: int  # number of the last snapshot that has it
    version: int  # index of the entry that changed it last
    first: bytes
    expire_ms: int = NO_EXPIRY
    queued_ms: int = NO_EXPIRY  # its time in a heap of expiries.py, at or below `expire_ms`
    queued_in: int = 0  # the number of that heap
    appended: tuple[bytes, ...] = ()  # a tuple, since copies of the key share it
    used_at: float = 0.0  # not replicated (uses.py); 0: unknown
    is_dated: bool = False  # the expiry was given as a time of day, and not as a duration (state/clock_steps.py)

    @property
    def value(self) -> bytes:
        """The whole string. The pieces are joined only once."""
        if self.appended:
            self.first, self.appended = b"".join((self.first, *self.appended)), ()
        return self.first

    @property
    def size(self) -> int:
        return len(self.first) + (PIECE_BYTES * (len(rest) - 1) + len(rest[-1]) if (rest := self.appended) else 0)

    @property
    def memory(self) -> int:
        return KEY_COST + len(self.name) + (self.size if self.appended else len(self.first))

    def part(self, start: int, stop: int) -> bytes:
        """Returns `value[start:stop]`, without a copy of the rest. Neither number is negative."""
        found = self.first[start:stop]
        if not self.appended:
            return found
        parts, start, stop = [found], max(0, start - len(self.first)), min(stop, self.size) - len(self.first)
        for at in range(start - start % PIECE_BYTES, stop, PIECE_BYTES):
            parts.append(self.appended[at // PIECE_BYTES][max(0, start - at) : stop - at])
        return b"".join(parts)

    def append(self, more: bytes) -> None:
        if self.appended:
            self.appended = self.appended[:-1] + _pieces_of(self.appended[-1] + more)
        elif len(self.first) < PIECE_BYTES:
            self.first += more
        else:
            self.appended = _pieces_of(more)

    def overwrite(self, start: int, data: bytes) -> None:
        """Replaces bytes that the string has. If they are in a long `first`, the whole string is cut into pieces."""
        is_cut = len(self.first) <= max(start, PIECE_BYTES)
        pieces = [self.first, *self.appended] if is_cut else [*_pieces_of(self.value)]
        index, at = (0, start) if start < len(pieces[0]) else divmod(start - len(pieces[0]) + PIECE_BYTES, PIECE_BYTES)
        rest = memoryview(data)
        while rest:
            piece = memoryview(pieces[index])
            count = min(len(rest), len(piece) - at)
            pieces[index] = b"".join((piece[:at], rest[:count], piece[at + count :]))
            index, at, rest = index + 1, 0, rest[count:]
        self.first, self.appended = pieces[0], tuple(pieces[1:])

    def frozen(self) -> StringKey:
        return msgspec.structs.replace(self)


@final
class Consumer(msgspec.Struct, gc=False):
    name: bytes
    number: int
    seen_ms: int
    active_ms: int = -1  # -1: it never got an entry
    pending: int = 0


def _moved(time_ms: int, ms: int) -> int:
    """Adds `ms` to a time in a group. A negative value is no time, and stays as it is."""
    return time_ms if time_ms < 0 else min(max(0, time_ms + ms), I64_MAX)


def new_pending() -> Pending:
    return Pending(BLOCK_ENTRIES)


class Group(msgspec.Struct, gc=False):
    """A consumer group. `pending` has the entries that were delivered but not acknowledged yet, in id order.

    That class is native (native/src/pending.rs, decision 33). No stored entry is an object, so a million of them cost
    the cyclic collector nothing.

    XNACK gives an entry back: it has no consumer then, and its time is negative and higher than that of the one before.
    So a command that claims idle entries finds these first, in the order in which they were given back. After the first
    XNACK, `numbers` also has `nobody`, who counts them.
    """

    name: bytes
    last_id: MessageId  # the last one that was delivered
    entries_read: int
    consumers: dict[bytes, Consumer]
    numbers: dict[int, Consumer]
    next_number: int
    pending: Pending

    @property
    def nobody(self) -> Consumer:
        """The owner of the entries that XNACK gave back. `seen_ms` is the time of the last one (see `PendingEntry`)."""
        return self.numbers.setdefault(NOBODY, Consumer(b"", NOBODY, -(2**63)))

    @property
    def memory(self) -> int:
        names = sum(map(len, self.consumers))
        held = GROUP_COST + len(self.name) + CONSUMER_COST * len(self.consumers) + names
        return held + PENDING_COST * self.pending.length

    def move_times(self, ms: int) -> Task[None]:
        """Adds `ms` to the times at which entries were delivered and consumers were seen."""
        if not ms:
            return
        for consumer in self.consumers.values():
            consumer.seen_ms = _moved(consumer.seen_ms, ms)
            consumer.active_ms = _moved(consumer.active_ms, ms)
        for entry in self.pending.frozen().entries(ID_MIN, ID_MAX):
            self.pending.put(PendingEntry(entry.id, _moved(entry.time_ms, ms), entry.deliveries, entry.consumer))
            yield 1

    def frozen(self) -> Group:
        copied = copy(self)
        copied.numbers = {number: copy(consumer) for number, consumer in self.numbers.items()}
        copied.consumers = {each.name: each for number, each in copied.numbers.items() if number != NOBODY}
        copied.pending = self.pending.frozen()
        return copied

    def invariants(self) -> None:
        assert self.pending.is_sound()
        counts: dict[int, int] = {}
        for entry in self.pending.entries(ID_MIN, ID_MAX):
            counts[entry.consumer] = counts.get(entry.consumer, 0) + 1
            assert (entry.time_ms < 0) == (entry.consumer == NOBODY)
        assert counts == {number: each.pending for number, each in self.numbers.items() if each.pending}
        named = {number: each for number, each in self.numbers.items() if number != NOBODY}
        assert all(number < self.next_number for number in named)
        assert {each.name: each.number for each in self.consumers.values()} == {
            each.name: number for number, each in named.items()
        }


@final
class HttpState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What the Durable Streams protocol keeps of a stream. Copies of the key share it, and it is stored as it is."""

    content_type: bytes
    start: MessageId = ID_MIN  # the offset of the empty stream, if a PUT has created it
    is_closed: bool = False
    ttl_s: int | None = None  # a sliding TTL
    is_default_ttl: bool = False  # it is the app's, and the PUT has named none
    seq: bytes | None = None  # the last Stream-Seq
    producers: tuple[StreamProducer, ...] = ()  # none if the key has a table; a closed stream keeps only its closer

    @property
    def memory(self) -> int:
        held = HTTP_COST + len(self.content_type) + len(self.seq or b"")
        for producer in self.producers:
            held += HTTP_PRODUCER_COST + len(producer.id)
        return held


OF_XADD = HttpState(JSON)  # holds for a stream that has none of its own


@final
class WriterState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The last attempt to write a stream (streams/attempts.py)."""

    producer: StreamProducer  # its last request. The epoch is the attempt
    terms: WriterTerms  # with a lease for as long as the stream is open
    hook_channel: bytes
    predecessors: tuple[bytes, ...] = ()  # the ids of the last writers before it
    messages: int = 0  # with those that it continues
    last_id: MessageId = ID_MIN
    end: End = ""  # if the stream is still open, it waits for a retry
    hooked_ends: tuple[End, ...] = ()
    steps: bytes = b""  # their marks (streams/steps.py)
    replaced_below: MessageId = ID_MIN  # a missing id below this may be of a step that was repeated

    @property
    def stored(self) -> tuple[object, ...]:
        """Its fields for a record or a hash. Those that level 12 lacks are left out unless they are used."""
        fields = msgspec.structs.astuple(self)
        return fields if self.hooked_ends or self.steps else fields[:7]

    @property
    def attempt(self) -> int:
        return self.producer.epoch

    @property
    def has_lease(self) -> bool:
        return bool(self.terms.lease)

    @property
    def memory(self) -> int:
        own = len(self.producer.id) + len(self.terms.name) + len(self.hook_channel) + len(self.steps)
        return WRITER_COST + own + PREDECESSOR_COST * len(self.predecessors) + sum(map(len, self.predecessors))

    @property
    def lease_memory(self) -> int:
        """The memory that no record of the catalog can hold. So a key with a lease never leaves memory."""
        return LEASE_COST if self.has_lease else 0

    def is_attempt_of(self, producer: StreamProducer) -> bool:
        return producer.id == self.producer.id and producer.epoch == self.producer.epoch


def new_producer_table() -> Table[bytes]:
    return Table("hash", "hashtable")


@final
class StreamKey(msgspec.Struct, gc=False):
    """The key of a stream, with its groups, producers and settings. The messages are in its channel."""

    type_name: ClassVar[str] = "stream"

    name: bytes
    epoch: int
    version: int
    flushes: int  # how many times FLUSHALL had run when it was made
    groups: dict[bytes, Group]
    producers: Producers
    memory: int
    expire_ms: int = NO_EXPIRY
    queued_ms: int = NO_EXPIRY
    queued_in: int = 0
    max_deleted: MessageId = ID_MIN  # the highest id that XDEL deleted
    node_base: int = 0  # XTRIM ~ counts nodes as Redis does, after so many added entries
    floor: MessageId = ID_MIN  # the bus makes only ids above this, as the name had the others before
    is_channel: bool | None = None  # it began with published messages, not with XADD; None: not known yet
    revision: int = 0  # if above `version`: the index of the entry that last changed its groups or settings
    log_name: bytes = b""  # of the channel that has its entries: `name`, unless it is apart (streams/stream.py)
    is_on_disk: bool = False  # as its channel is
    is_cataloged: bool = False  # it is on disk, and its record can hold all of it (disk_keys.py)
    created: int = 0  # the index of the entry that gave it this name; 0 if that was below level 10
    http: HttpState | None = None
    producer_table: Table[bytes] | None = None  # if it has many producers over HTTP (streams/http_producers.py)
    marking: Marking | None = None  # see keys/stream_generations.py
    writer: WriterState | None = None
    used_at: float = 0.0
    is_dated: bool = False

    def move_times(self, ms: int) -> Task[None]:
        """Adds `ms` to the times in the stream's groups and idempotency window."""
        for group in self.groups.values():
            yield from group.move_times(ms)
        yield from self.producers.move_times(ms)

    def frozen(self) -> StreamKey:
        copied = copy(self)
        copied.groups = {name: group.frozen() for name, group in self.groups.items()}
        copied.producers = self.producers.frozen()
        if self.producer_table is not None:
            copied.producer_table = self.producer_table.frozen()
        return copied

    @property
    def http_memory(self) -> int:
        """The memory of its `HttpState` and its `WriterState`."""
        of_writer = 0 if self.writer is None else self.writer.memory
        return of_writer + (0 if self.http is None else self.http.memory)

    @property
    def table_memory(self) -> int:
        return 0 if self.producer_table is None else self.producer_table.memory

    def record_memory(self) -> int:
        """Returns the memory of all that a record of the catalog can hold."""
        return KEY_COST + STREAM_COST + len(self.name) + self.http_memory

    def counted(self) -> int:
        """Counts the key's memory anew, to check `memory`."""
        of_groups = sum(group.memory for group in self.groups.values())
        of_lease = 0 if self.writer is None else self.writer.lease_memory
        return self.record_memory() + self.producers.memory + self.table_memory + of_groups + of_lease

    def invariants(self) -> None:
        assert self.memory == self.counted()
        for name, group in self.groups.items():
            assert name == group.name
            group.invariants()
        self.producers.invariants()
        if self.producer_table is not None:
            assert self.http is not None
            assert not self.http.producers
            assert not self.http.is_closed
        assert self.http is None or self.http.ttl_s is None or self.expire_ms != NO_EXPIRY


class CollectionKey(msgspec.Struct, gc=False):
    """A key that holds a hash, a list, a set or a sorted set.

    `items` is persistent, so a copy is cheap whatever its size. Commands use collections/common.py.
    """

    type_name: ClassVar[str]
    event_class: ClassVar[str]  # its letter in notify-keyspace-events

    name: bytes
    epoch: int
    version: int
    items: Any
    charged: int = 0  # `items.memory` before the present command
    expire_ms: int = NO_EXPIRY
    queued_ms: int = NO_EXPIRY
    queued_in: int = 0
    used_at: float = 0.0
    is_dated: bool = False

    @classmethod
    def new_items(cls, encoding: str | None = None) -> Any:
        return Deque() if cls is ListKey else Table(cls.type_name, encoding)

    def frozen(self) -> Self:
        return msgspec.structs.replace(self, items=self.items.frozen())

    @property
    def memory(self) -> int:
        return COLLECTION_COST + len(self.name) + self.charged

    def invariants(self) -> None:
        assert self.items
        assert self.charged == self.items.memory


class HashKey(CollectionKey):
    type_name, event_class = "hash", "h"
    items: Table[bytes]


class SetKey(CollectionKey):
    type_name, event_class = "set", "s"
    items: Table[bytes]


class SortedSetKey(CollectionKey):
    type_name, event_class = "zset", "z"
    items: Table[float]


class ListKey(CollectionKey):
    type_name, event_class = "list", "l"
    items: Deque


Key = StringKey | StreamKey | CollectionKey
