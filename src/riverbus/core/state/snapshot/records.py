"""Writes and reads the snapshot records of a shard's keys and tables.

The records appear in this order, where `?` means optional, `*` zero or more, and `+` one or more:

    KEYSPACE, PUBLISH_KEYS*, SEQUENCES*, DORMANT*, CURSORS*, LAPSED*, USERS*, CLUSTER?, SETTINGS?, ERASED?,
    FLUSHES?, PRESENCE*, HOOKS*, COUNTED*, SEEN?, WEB_OFFSETS*, DELETIONS*, REVOCATIONS*, APPS*, SCRIPT_FLUSHES?,
    SCRIPT*, LIBRARY*, EXPIRY_HOLDS?, CLOCK?, RECEIPT*, KEPT_KEYS*, HOOK_OUTAGES?, HOOK_PROGRESS*,
    then for each key: STRING | COLLECTION, ELEMENTS+ | STREAM, (GROUP, CONSUMERS*, PENDING*)*, PRODUCER*, HTTP_TABLE*

Each record is the msgpack array of one of the structs below. The exception is PENDING, which stores the raw columns of
a block of pending entries. An ELEMENTS record contains the values of a list, or alternating names and values for the
other collection types.

Data that can be large is split across several records: pending entries, consumers, idempotency windows, and the
elements of a collection.

The reader validates all input, and raises ValueError for any inconsistency.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, islice, pairwise, starmap
from sys import intern
from typing import Any, NamedTuple, TypeVar

import msgspec
from msgspec.msgpack import Decoder, decode
from msgspec.structs import astuple, replace

from riverbus._native import Deque, Table
from riverbus.commands import DurableTarget, Hook
from riverbus.commands.bounds import Count
from riverbus.core.access.apps import AppRow
from riverbus.core.access.replicated import encode_users
from riverbus.core.loop.steps import whole
from riverbus.core.model.clock_steps import ClockSteps
from riverbus.core.model.known_scripts import script_digest
from riverbus.core.model.levels import LEVEL, fault_of
from riverbus.core.model.libraries import LoadedLibrary
from riverbus.core.model.membership import Membership
from riverbus.core.model.presence import Mark
from riverbus.core.model.receipts import Receipt
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.model.tenants import OUTSIDE
from riverbus.core.state.channels.base import DatabaseFlush
from riverbus.core.state.channels.windows import RestoreGap, RestoreGaps
from riverbus.core.state.collections.common import chunks_of
from riverbus.core.state.cursors import Cursor, FrozenCursor, Lapse, Owner
from riverbus.core.state.idempotency import sequences
from riverbus.core.state.idempotency.kept_keys import KeptKey
from riverbus.core.state.idempotency.keys import Producers, Used
from riverbus.core.state.keys.key import (
    EPOCH_AND_SEQ,
    NOBODY,
    CollectionKey,
    Consumer,
    Group,
    HashKey,
    HttpState,
    Key,
    ListKey,
    SetKey,
    SortedSetKey,
    StreamKey,
    StringKey,
    WriterState,
    new_pending,
    new_producer_table,
)
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.rooms import FrozenRoom
from riverbus.core.state.web_offsets import FrozenOffset
from riverbus.messages import MessageId
from riverbus.messages.http_streams import Marking
from riverbus.messages.revocations import Row

KEYSPACE, PUBLISH_KEYS, STRING, STREAM, GROUP, CONSUMERS, PENDING, PRODUCER, USERS, SEQUENCES, CURSORS = range(16, 27)
CLUSTER, SETTINGS, ERASED, FLUSHES = 27, 50, 51, 58
COLLECTION, ELEMENTS, DELETIONS = 60, 61, 62
SCRIPT_FLUSHES, SCRIPT, LIBRARY = 120, 121, 123
APPS, REVOCATIONS = 126, 127
HTTP_TABLE, DORMANT = 63, 64
PRESENCE, HOOKS = 28, 29
HOOK_OUTAGES, HOOK_PROGRESS = 81, 82
LAPSED = 47
EXPIRY_HOLDS, CLOCK, KEPT_KEYS = 78, 79, 80
RECEIPT = 103
COUNTED, SEEN, WEB_OFFSETS = range(40, 43)  # older releases lack these: they occur only at levels that those refuse
_OF_KEYSPACE = (KEYSPACE, ERASED, EXPIRY_HOLDS, CLOCK, FLUSHES, DELETIONS)
_OF_KEYS = (STRING, COLLECTION, ELEMENTS, STREAM, GROUP, CONSUMERS, PENDING, PRODUCER, HTTP_TABLE)
_OF_PUBLISHERS = (PUBLISH_KEYS, KEPT_KEYS, SEQUENCES, DORMANT, RECEIPT)
_OF_SUBSCRIBERS = (CURSORS, LAPSED, PRESENCE, COUNTED, HOOKS, HOOK_OUTAGES, HOOK_PROGRESS, SEEN, WEB_OFFSETS)
_OF_CLUSTER = (USERS, REVOCATIONS, APPS, SETTINGS, CLUSTER)
_OF_CODE = (SCRIPT_FLUSHES, SCRIPT, LIBRARY)
RECORDS = _OF_KEYS + _OF_KEYSPACE + _OF_PUBLISHERS + _OF_SUBSCRIBERS + _OF_CLUSTER + _OF_CODE
TABLE_ROWS = (HOOKS, HOOK_PROGRESS, WEB_OFFSETS, REVOCATIONS, APPS)  # these have ROWS_PER_RECORD
ITEMS_PER_RECORD = 512
CURSORS_PER_RECORD = 16  # each may have some hundred KiB of exact offsets
MEMBERS_PER_RECORD = 32  # each is put into several trees when it is read
COUNTS_PER_RECORD = 256
ROWS_PER_RECORD = 64  # each is put into trees when it is read
_KINDS = {kind.type_name: kind for kind in (HashKey, SetKey, SortedSetKey, ListKey)}

Record = tuple[int, bytes]
_Item = TypeVar("_Item")
_UsedItem = tuple[bytes, int, int, int]  # key, time, id
_Consumer = tuple[bytes, int, int, int, int]  # the fields of a `Consumer`


class _Keyspace(NamedTuple):
    keys: int
    publish_keys: int
    forgotten: tuple[tuple[int, int], ...]  # (partition, index) where the index is not 0
    stretches: int = 0


class _Deletions(NamedTuple):
    partition: int
    versions: list[Count]
    digests: bytes


class _Cluster(NamedTuple):
    level: int
    membership: Membership | None


class _String(NamedTuple):
    name: bytes
    version: int
    expire_ms: int
    value: bytes
    is_dated: bool = False  # left out if false, here and in the next two, as level 14 lacks it


class _Collection(NamedTuple):
    name: bytes
    version: int
    expire_ms: int
    type_name: str
    encoding: str
    length: int
    digest: int
    is_dated: bool = False


class _Stream(NamedTuple):
    name: bytes
    version: int
    expire_ms: int
    max_deleted: MessageId
    floor: MessageId
    node_base: int
    idmp: tuple[int, int, int, int]  # duration, size, added, duplicates
    groups: int
    producers: int
    memory: int
    is_channel: bool | None = None  # left out if None, as lower levels lack it
    revision: int = 0  # left out unless it is above the version
    created: int = 0  # these two are left out unless one is set
    http: HttpState | None = None
    marking: Marking | None = None  # left out if None, as level 10 lacks it
    writer: WriterState | None = None  # the same for level 11
    is_dated: bool = False


class _Group(NamedTuple):
    name: bytes
    last_id: MessageId
    entries_read: int
    next_number: int
    consumers: int
    pending: int


class _Producer(NamedTuple):
    """A producer with more keys than a record holds comes in several records, one after the other."""

    name: bytes
    used: tuple[_UsedItem, ...]


class _Sequences(NamedTuple):
    """A producer of numbered runs. One with many stretches comes in several records, one after the other."""

    name: bytes
    below: int
    stretches: list[tuple[int, int, int, int, int, int]]  # the fields of a `Stretch`
    app: str = OUTSIDE


class _Hooks(NamedTuple):
    next_number: int
    hooks: Sequence[tuple[int, Hook]]


class _WebOffsets(NamedTuple):
    opened: int
    floors: tuple[tuple[int, int, Mark], ...]
    web_clients: Sequence[FrozenOffset]


_encode = msgspec.msgpack.Encoder().encode
# Only the records that each key has are worth a decoder of their own.
_decode_string = Decoder(_String).decode
_decode_stream = Decoder(_Stream).decode
_decode_collection = Decoder(_Collection).decode
_decode_elements = Decoder(tuple[bytes | float, ...]).decode


# --- writing ----------------------------------------------------------------------------------------------------------


def keyspace_records(space: Keyspace) -> Iterator[Record]:
    """Returns the snapshot records of all but the keys, for the present state.

    What may be long is frozen here, and encoded as it is read.
    """
    tables = space.tables
    forgotten = tuple((number, index) for number, index in enumerate(space.deletions.forgotten) if index)
    cluster = _Cluster(space.level, tables.membership)
    flushes = space.store.database_flushes
    hooks, web_clients = tables.hooks, tables.web_clients
    floors = tuple([(origin, *floor) for origin, floor in web_clients.floors.items()])
    offsets = _row_parts(web_clients.frozen(), at_least_one=web_clients.opened > 0)
    payloads: dict[int, Iterable[bytes]] = {
        KEYSPACE: [_encode(_Keyspace(space.count, tables.publish_keys.count, forgotten, tables.sequences.count))],
        PUBLISH_KEYS: map(_encode, chain.from_iterable(map(_used_parts, tables.publish_keys.frozen()))),
        SEQUENCES: _sequence_payloads(tables.sequences.producers.copy()),
        DORMANT: _dormant_payloads(tables.sequences.dormant.frozen().items()),
        CURSORS: _cursor_payloads(tables.cursors.frozen()),
        LAPSED: (_encode(list(map(_with_app, some))) for some in _parts(tuple(tables.cursors.lapsed.values()))),
        USERS: map(encode_users, _parts(list(tables.users.users.values()))),  # a user never changes: it is replaced
        CLUSTER: [_encode(cluster)] if cluster != _Cluster(1, None) else [],
        SETTINGS: [_encode(tables.settings)] if tables.settings else [],
        ERASED: [space.erased.to_bytes(8, "big")] if space.erased else [],
        FLUSHES: [_encode(flushes)] if flushes else [],
        PRESENCE: map(_encode, tables.presence.rooms.frozen().parts(MEMBERS_PER_RECORD)),
        HOOKS: _hook_payloads(hooks.next_number, hooks.waiting.frozen()),
        COUNTED: map(_encode, tables.presence.counted.frozen().parts(COUNTS_PER_RECORD)),
        SEEN: [_encode(tuple(hooks.sequences.items()))] if hooks.sequences else [],
        WEB_OFFSETS: map(_encode, map(partial(_WebOffsets, web_clients.opened, floors), offsets)),
        DELETIONS: (_encode(_Deletions(at, list(some), digests)) for at, some, digests in space.deletions.frozen()),
        REVOCATIONS: map(_encode, _row_parts(tables.revocations.frozen())),
        APPS: map(_encode, _row_parts(tables.apps.rows.frozen().values())),
        SCRIPT_FLUSHES: [_encode(tables.scripts.flushes)] if tables.scripts.flushes else [],
        SCRIPT: list(tables.scripts.sources.values()),  # the source as it is
        LIBRARY: map(_encode, tables.scripts.libraries.by_name.values()),
        EXPIRY_HOLDS: [_encode(space.expiry_holds)] if space.expiry_holds else [],
        CLOCK: [_encode((space.store.clock, space.store.restore_gaps.jumps))] if space.store.clock.taken else [],
        RECEIPT: map(_encode, list(tables.receipts.values())),
        KEPT_KEYS: starmap(_kept_payload, tables.kept_keys.frozen()),
        HOOK_OUTAGES: [] if hooks.first_report_ms is None else [_encode((hooks.first_report_ms, hooks.outages))],
        HOOK_PROGRESS: map(_encode, _row_parts(hooks.progress.frozen().items())),
    }
    return ((kind, payload) for kind, of_kind in payloads.items() for payload in of_kind)


def _parts(items: Sequence[_Item]) -> Iterator[Sequence[_Item]]:
    for at in range(0, len(items), ITEMS_PER_RECORD):
        yield items[at : at + ITEMS_PER_RECORD]


def _row_parts(rows: Iterable[_Item], at_least_one: bool = False) -> Iterator[list[_Item]]:
    """Splits the rows of a frozen table, and reads them only as they are needed."""
    rest = iter(rows)
    while (some := list(islice(rest, ROWS_PER_RECORD))) or at_least_one:
        at_least_one = False
        yield some


def _hook_payloads(next_number: int, waiting: Iterable[tuple[int, Hook]]) -> Iterator[bytes]:
    """Encodes the waiting hooks in parts.

    Gives each part the number of the next one's first hook: the last release can read no other.
    """
    parts = chain(_row_parts(waiting, at_least_one=next_number > 1), [[]])
    for some, following in pairwise(parts):
        yield _encode(_Hooks(following[0][0] if following else next_number, some))


def _used_parts(used: dict[bytes, Used]) -> Iterator[tuple[_UsedItem, ...]]:
    for some in _parts(list(used.items())):
        yield tuple([(key, each.time_ms, each.ms, each.seq) for key, each in some])


def _with_app(row: tuple[object, ...]) -> tuple[object, ...]:
    """Returns a row whose last field is its tenant. That field is left out if it is empty, as level 15 lacks it."""
    return row if row[-1] else row[:-1]


def _kept_payload(window_ms: int, keys: list[KeptKey]) -> bytes:
    return _encode((window_ms, list(map(_with_app, map(astuple, keys)))))


def _sequence_payloads(producers: dict[bytes, sequences.RunProducer]) -> Iterator[bytes]:
    for name, producer in producers.items():
        for stretches in _parts(producer.stretches[producer.head :]):
            yield _encode(_with_app(_Sequences(name, producer.below, list(map(astuple, stretches)), producer.app)))


def _dormant_payloads(producers: Iterator[tuple[bytes, sequences.Dormant]]) -> Iterator[bytes]:
    while some := list(islice(producers, ITEMS_PER_RECORD)):
        yield _encode([(name, _with_app(dormant)) for name, dormant in some])


def _cursor_payloads(owners: list[tuple[Owner, list[tuple[DurableTarget, Cursor]]]]) -> Iterator[bytes]:
    for owner, held in owners:
        for at in range(0, len(held), CURSORS_PER_RECORD):
            some = held[at : at + CURSORS_PER_RECORD]
            yield _encode([(*owner, target, each.expire_ms, tuple(each.offsets.items())) for target, each in some])


def records_of(key: Key) -> Iterator[Record]:
    """Yields the records of a frozen key."""
    if isinstance(key, StringKey):
        fields = key.name, key.version, key.expire_ms, key.value
        yield STRING, _encode((*fields, True) if key.is_dated else fields)
    elif isinstance(key, CollectionKey):
        yield COLLECTION, _encode(_head_of(key)[: None if key.is_dated else -1])
        for chunk in chunks_of(key.items, Deque.values if isinstance(key, ListKey) else Table.flat, 0, len(key.items)):
            yield ELEMENTS, _encode(chunk)
    else:
        yield STREAM, _encode(_stream_fields(key))
        yield from _records_of_parts(key)


def _stream_fields(key: StreamKey) -> tuple[object, ...]:
    """Returns the fields of a `_Stream` record, without the unused ones at its end, which lower levels can't read."""
    producers = key.producers
    idmp = (producers.duration_s, producers.size, producers.added, producers.duplicates)
    counts = len(key.groups), len(producers.by_name), key.memory
    fields = key.name, key.version, key.expire_ms, key.max_deleted, key.floor, key.node_base, idmp, *counts
    revision = key.revision if key.revision > key.version else 0
    if key.is_dated:
        writer = key.writer and key.writer.stored
        return *fields, key.is_channel, revision, key.created, key.http, key.marking, writer, True
    if key.writer is not None:
        return *fields, key.is_channel, revision, key.created, key.http, key.marking, key.writer.stored
    if key.marking is not None:
        return *fields, key.is_channel, revision, key.created, key.http, key.marking
    if key.created or key.http is not None:
        return *fields, key.is_channel, revision, key.created, key.http
    if revision:
        return *fields, key.is_channel, revision
    return fields if key.is_channel is None else (*fields, key.is_channel)


def _records_of_parts(key: StreamKey) -> Iterator[Record]:
    """Yields the records of a stream's groups and producers."""
    for group in key.groups.values():
        counts = group.next_number, len(group.numbers), group.pending.length
        yield GROUP, _encode(_Group(group.name, group.last_id, group.entries_read, *counts))
        for some in _parts(list(group.numbers.values())):
            yield CONSUMERS, _encode(list(map(astuple, some)))
        at = 0
        while (block := group.pending.record(at)) is not None:
            yield PENDING, block
            at += 1
    for name, producer in key.producers.by_name.items():
        for used in _used_parts(producer.used):
            yield PRODUCER, _encode(_Producer(name, used))
    if (table := key.producer_table) is not None:
        for at in range(0, len(table), ITEMS_PER_RECORD):
            yield HTTP_TABLE, _encode(table.pairs(at, at + ITEMS_PER_RECORD))


def _head_of(key: CollectionKey) -> _Collection:
    items = key.items
    return _Collection(
        key.name, key.version, key.expire_ms, key.type_name, items.encoding, len(items), items.digest, key.is_dated
    )


# --- reading ----------------------------------------------------------------------------------------------------------


class KeyspaceRestore:
    """Makes a keyspace of its records, which must come in order. Raises ValueError for what does not add up."""

    def __init__(self, space: Keyspace) -> None:
        self._space = space
        self._announced: _Keyspace | None = None
        self._flushes: dict[int, DatabaseFlush] = {}  # set at the end: no key that is read is a new one
        self._jumps: list[RestoreGap] = []
        self._stream: StreamKey | None = None
        self._collection: tuple[CollectionKey, _Collection] | None = None  # with what was announced
        self._groups_left = 0
        self._producers_left = 0
        self._group: Group | None = None
        self._consumers_left = 0
        self._pending_left = 0

    def take(self, kind: int, payload: bytes) -> None:
        """Restores one record, by its kind."""
        if (self._announced is None) != (kind == KEYSPACE) or (self._collection is None) == (kind == ELEMENTS):
            raise ValueError("the keyspace's records are not in order")
        if kind in _OF_KEYS:
            self._take_of_key(kind, payload)
        elif kind in _OF_PUBLISHERS:
            self._take_of_publishers(kind, payload)
        elif kind in _OF_SUBSCRIBERS:
            self._take_of_subscribers(kind, payload)
        elif kind in _OF_CLUSTER:
            self._take_of_cluster(kind, payload)
        elif kind in _OF_CODE:
            self._take_code(kind, payload)
        else:
            self._take_of_keyspace(kind, payload)

    def _take_of_keyspace(self, kind: int, payload: bytes) -> None:
        """Restores a record about the keys as a whole."""
        if kind == KEYSPACE:
            self._take_head(payload)
        elif kind == ERASED:
            self._space.erased = int.from_bytes(payload, "big")
        elif kind == EXPIRY_HOLDS:
            self._space.expiry_holds = decode(payload, type=dict[Count, Count])
        elif kind == CLOCK:
            self._space.store.clock, self._jumps = decode(payload, type=tuple[ClockSteps, list[RestoreGap]])
        elif kind == FLUSHES:
            self._flushes = decode(payload, type=dict[int, DatabaseFlush])
        else:
            self._space.deletions.restore(*decode(payload, type=_Deletions))

    def _take_of_publishers(self, kind: int, payload: bytes) -> None:
        """Restores a record of the tables that deduplicate publishes."""
        if kind == PUBLISH_KEYS:
            self._take_publish_keys(payload)
        elif kind == KEPT_KEYS:
            self._take_kept_keys(payload)
        elif kind == SEQUENCES:
            name, below, rows, app = decode(payload, type=_Sequences)
            self._space.tables.sequences.restore(name, below, list(starmap(sequences.Stretch, rows)), intern(app))
        elif kind == RECEIPT:
            receipt = decode(payload, type=Receipt)
            self._space.tables.receipts[receipt.header.outbox] = receipt
        else:
            self._take_dormant(payload)

    def _take_of_subscribers(self, kind: int, payload: bytes) -> None:
        """Restores a record of durable cursors, presence, hooks, or the offsets of web clients."""
        tables = self._space.tables
        if kind == CURSORS:
            tables.cursors.restore(decode(payload, type=tuple[FrozenCursor, ...]))
        elif kind == LAPSED:
            tables.cursors.add_lapses(decode(payload, type=list[Lapse]))
        elif kind == PRESENCE:
            tables.presence.restore(decode(payload, type=tuple[FrozenRoom, ...]))
        elif kind == COUNTED:
            tables.presence.restore_counted(decode(payload, type=tuple[tuple[bytes, int], ...]))
        elif kind == HOOKS:
            tables.hooks.restore(*decode(payload, type=_Hooks))
        elif kind == HOOK_OUTAGES:
            tables.hooks.first_report_ms, tables.hooks.outages = decode(payload, type=tuple[int, dict[int, Count]])
        elif kind == HOOK_PROGRESS:
            tables.hooks.add_progress(decode(payload, type=list[tuple[Count, dict[int, bool]]]))
        elif kind == SEEN:
            tables.hooks.sequences.update(decode(payload, type=tuple[tuple[int, int], ...]))
        else:
            tables.web_clients.restore(*decode(payload, type=_WebOffsets))

    def _take_of_cluster(self, kind: int, payload: bytes) -> None:
        """Restores a record of the cluster's users, revocations, apps, settings, or level and members."""
        tables = self._space.tables
        if kind == USERS:
            tables.users.restore(payload)
        elif kind == REVOCATIONS:
            tables.revocations.merge(decode(payload, type=list[Row]))
        elif kind == APPS:
            tables.apps.restore(decode(payload, type=list[AppRow]))
        elif kind == SETTINGS:
            tables.settings = decode(payload, type=dict[bytes, bytes])
        else:
            self._space.store.level, tables.membership = decode(payload, type=_Cluster)
            if self._space.level > LEVEL:
                raise ValueError(fault_of(self._space.level))

    def _take_of_key(self, kind: int, payload: bytes) -> None:
        """Restores a record that is a key, or a part of the key that is being read."""
        if self._collection is not None:
            self._take_elements(payload, *self._collection)
        elif kind == COLLECTION:
            self._close_stream()
            self._take_collection(_decode_collection(payload))
        elif kind == STRING:
            self._close_stream()
            name, version, expire_ms, value, is_dated = _decode_string(payload)
            self._adopt(StringKey(name, 0, version, value, expire_ms, is_dated=is_dated))
        elif kind == STREAM:
            self._close_stream()
            self._take_stream(payload)
        elif self._stream is None:
            raise ValueError("a part of a stream comes before the stream")
        elif kind == GROUP:
            self._take_group(payload, self._stream)
        elif kind == PRODUCER:
            self._take_producer(payload, self._stream.producers)
        elif kind == HTTP_TABLE:
            self._take_http_producers(payload, self._stream)
        elif self._group is None:
            raise ValueError("a part of a group comes before the group")
        elif kind == CONSUMERS:
            self._take_consumers(payload, self._group)
        else:
            self._take_pending(payload, self._group)

    def finish(self) -> None:
        self._close_stream()
        space = self._space
        space.store.database_flushes = self._flushes
        gaps = space.store.restore_gaps
        space.store.restore_gaps = RestoreGaps(gaps.gaps, gaps.due_since, self._jumps)
        space.tables.sequences.finish()
        space.tables.recount()
        counted = space.count, space.tables.publish_keys.count, space.tables.sequences.count
        if self._announced is not None and (*self._announced[:2], self._announced.stretches) != counted:
            raise ValueError("not all keys are there")

    def _take_head(self, payload: bytes) -> None:
        self._announced = decode(payload, type=_Keyspace)
        whole(self._space.tables.on_tenants())  # the snapshot's tenants precede this record
        for number, index in self._announced.forgotten:
            if not 0 <= number < PARTITIONS:
                raise ValueError(f"partition {number} is out of range")
            self._space.deletions.forgotten[number] = index

    def _take_code(self, kind: int, payload: bytes) -> None:
        """Restores a record of the loaded scripts or the libraries."""
        table = self._space.tables.scripts
        if kind == SCRIPT_FLUSHES:
            table.flushes = decode(payload, type=Count)
        elif kind == SCRIPT:
            table.add(script_digest(payload), payload)
        elif (error := table.libraries.add(decode(payload, type=LoadedLibrary))) is not None:
            raise ValueError(error.text)

    def _take_publish_keys(self, payload: bytes) -> None:
        for digest, time_ms, ms, seq in decode(payload, type=tuple[_UsedItem, ...]):
            if not digest:
                raise ValueError("an empty digest")
            self._space.tables.publish_keys.restore(digest, Used(time_ms, ms, seq))

    def _take_kept_keys(self, payload: bytes) -> None:
        window_ms, keys = decode(payload, type=tuple[Count, list[KeptKey]])
        for key in keys:
            if not key.digest:
                raise ValueError("an empty digest")
            self._space.tables.kept_keys.add(replace(key, app=intern(key.app)) if key.app else key, window_ms)

    def _take_dormant(self, payload: bytes) -> None:
        known = self._space.tables.sequences
        for name, dormant in decode(payload, type=list[tuple[bytes, sequences.Dormant]]):
            if name in known.producers or known.dormant.get(name) is not None:
                raise ValueError(f"producer {name!r} is there twice")
            known.put_dormant(name, dormant)

    def _adopt(self, key: Key) -> None:
        if self._space.find(key.name) is not None:
            raise ValueError(f"key {key.name!r} is there twice")
        self._space.adopt(key)

    def _take_collection(self, head: _Collection) -> None:
        if (kind := _KINDS.get(head.type_name)) is None or head.length < 1:
            raise ValueError(f"a collection has an invalid type or length, got {head.type_name!r} and {head.length}")
        key = kind(head.name, 0, head.version, kind.new_items(head.encoding), expire_ms=head.expire_ms)
        key.is_dated = head.is_dated
        self._collection = key, head

    def _take_elements(self, payload: bytes, key: CollectionKey, head: _Collection) -> None:
        """Adds elements to a collection. After the last ones, it checks the key and stores it."""
        elements: tuple[Any, ...] = _decode_elements(payload)
        try:
            if isinstance(key.items, Deque):
                key.items.push(elements, False)
            else:
                key.items.update(elements)
        except TypeError as error:
            raise ValueError(f"an element of {key.name!r} has the wrong type") from error
        if len(key.items) < head.length:
            return
        if _head_of(key) != head:
            raise ValueError(f"{key.name!r} does not hold what was announced")
        key.charged, self._collection = key.items.memory, None
        self._adopt(key)

    def _take_stream(self, payload: bytes) -> None:
        record = _decode_stream(payload)
        channel = self._space.store.log_of(record.name)
        if channel is None or not channel.is_explicit or channel.stream is not None:
            raise ValueError(f"stream {record.name!r} has no channel")
        self._stream = StreamKey(
            name=record.name,
            epoch=0,
            version=record.version,
            flushes=self._space.store.flushes,
            groups={},
            producers=Producers(*record.idmp),
            memory=record.memory,
            expire_ms=record.expire_ms,
            max_deleted=record.max_deleted,
            floor=record.floor,
            node_base=record.node_base,
            is_channel=record.is_channel,
            revision=record.revision,
            log_name=channel.name,
            is_on_disk=channel.is_on_disk,
            created=record.created,
            http=record.http,
            marking=record.marking,
            writer=record.writer,
            is_dated=record.is_dated,
        )
        self._space.store.set_key(channel, self._stream)
        self._groups_left, self._producers_left = record.groups, record.producers

    def _close_stream(self) -> None:
        """Checks that the stream that was being read is complete, and stores its key."""
        stream = self._stream
        if stream is None:
            return
        self._close_group()
        if self._groups_left or len(stream.producers.by_name) != self._producers_left:
            raise ValueError(f"groups or producers of {stream.name!r} are missing")
        if stream.counted() != stream.memory:
            raise ValueError(f"stream {stream.name!r} does not hold what was announced")
        self._stream = None
        self._adopt(stream)

    def _take_group(self, payload: bytes, stream: StreamKey) -> None:
        self._close_group()
        name, last_id, entries_read, next_number, consumers, pending = decode(payload, type=_Group)
        if name in stream.groups or not self._groups_left:
            raise ValueError(f"group {name!r} is there twice")
        self._groups_left -= 1
        self._consumers_left, self._pending_left = consumers, pending
        self._group = stream.groups[name] = Group(name, last_id, entries_read, {}, {}, next_number, new_pending())

    def _close_group(self) -> None:
        """Checks that the group that was being read is complete."""
        group, self._group = self._group, None
        if group is None:
            return
        if self._consumers_left or self._pending_left:
            raise ValueError(f"consumers or pending entries of {group.name!r} are missing")
        if sum(each.pending for each in group.numbers.values()) != group.pending.length:
            raise ValueError(f"pending entries of {group.name!r} do not add up")

    def _take_consumers(self, payload: bytes, group: Group) -> None:
        for name, number, seen_ms, active_ms, pending in decode(payload, type=tuple[_Consumer, ...]):
            consumer = Consumer(name, number, seen_ms, active_ms, pending)
            group.numbers[number] = consumer
            if number != NOBODY:
                group.consumers[name] = consumer
            self._consumers_left -= 1

    def _take_pending(self, payload: bytes, group: Group) -> None:
        counts = group.pending.restore(payload)
        if any(number not in group.numbers for number in counts):
            raise ValueError("pending entries have no consumer")
        self._pending_left -= sum(counts.values())

    def _take_http_producers(self, payload: bytes, stream: StreamKey) -> None:
        """Restores the epochs and sequence numbers of a stream's HTTP producers from a snapshot record.

        The stream's announced memory shows later whether its table of them is complete.
        """
        if stream.producer_table is None:
            stream.producer_table = new_producer_table()
        for id_, numbers in decode(payload, type=list[tuple[bytes, bytes]]):
            if len(numbers) != EPOCH_AND_SEQ.size:
                raise ValueError(f"producer {id_!r} has no epoch and number")
            stream.producer_table.set(id_, numbers)

    def _take_producer(self, payload: bytes, producers: Producers) -> None:
        name, used = decode(payload, type=_Producer)
        self._close_group()
        for key, time_ms, ms, seq in used:
            producers.put(name, key, Used(time_ms, ms, seq))
