"""Writes a snapshot of a shard's state as of one log entry, in small slices, while later entries are applied.

    slice  := u32 payload_bytes, u64 xxh3_64(payload), payload      the concatenated payloads form a stream of records
    record := u8 type, u32 bytes, ...                               a record may span slices
    stream := HEAD, archive, ACCOUNTS?, SHARE?, RESTORE_GAPS?, TOMBSTONES*, (CHANNEL, CHUNK*)*, keyspace, START?, END

HEAD contains the totals, and END contains a digest of all records. records.py defines `keyspace`. archive_records.py
defines `archive`, which can be written only after a flush has finished. restore.py reads the format.

To keep the snapshot consistent, a channel or key that has not been written yet is copied before it changes. Copying is
cheap, because message chunks are immutable and blocks of pending entries are copy-on-write. Partitions are written one
at a time, so neither starting a snapshot nor writing a slice takes longer with more channels, more keys or larger
channels.

Place any new record type after the keyspace's CLUSTER record, which contains the format version. An older release then
rejects the snapshot for its format version, instead of mistaking the unknown record for corruption. A change to
anything before CLUSTER needs a new magic number instead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain, islice, starmap
from struct import Struct
from typing import Any, Protocol, TypeVar
from zlib import crc32

import msgspec
from xxhash import xxh3_64_intdigest, xxh3_128

from riverbus._native import Archive, Channel, Job
from riverbus.core.model.levels import TENANTS
from riverbus.core.model.rules import rules_to_bytes
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.state.channels.tombstones import unpack
from riverbus.core.state.keys.key import Key
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.snapshot.archive_records import Totals, archive_records
from riverbus.core.state.snapshot.records import (
    COUNTED,
    DORMANT,
    ELEMENTS,
    HTTP_TABLE,
    KEPT_KEYS,
    PRESENCE,
    TABLE_ROWS,
    keyspace_records,
    records_of,
)
from riverbus.messages import ID_MIN

MAGIC = b"RBUS\x02\x00\x00\x00"  # with the version of the format
MAGIC_WITH_TENANTS = b"RBUS\x03\x00\x00\x00"  # from level TENANTS on, older releases can't read as far as CLUSTER
MAGIC_WITHOUT_KEYS = b"RBUS\x01\x00\x00\x00"  # version 1 had no keyspace: still read
FRAME = Struct("<IQ")
RECORD = Struct("<BI")
RECORD_HEAD, RECORD_TOMBSTONES, RECORD_CHANNEL, RECORD_CHUNK, RECORD_END = range(1, 6)
RECORD_SHARE, RECORD_RESTORE_GAPS, RECORD_START, RECORD_ACCOUNTS = 6, 7, 10, 11
# Index, time, hash, floor; channels, messages, bytes, memory, explicit bytes, dropped messages; the size of the rules,
# which follow. After them come the next rules, if a change waits.
HEAD = Struct("<8sQQ16sQQQQQQQQI")
CHANNEL = Struct("<9QIIQIIIqHB")
TOMBSTONE = Struct("<QQH")
SHARE = Struct("<Q")  # the shard's part of the node's memory, if leaders have set one
START = Struct("<QQ")  # the id at which the shard's history starts
RESTORE_GAPS = Struct("<q")  # the time since when a restore gap is due, or -1; all gaps follow
RESTORE_GAP = Struct("<QQ")
END = Struct("<QQ16s")  # tombstones, chunks, digest
NOT_RETIRED = -(2**63)  # in place of `cut_ms`, if the channel is under a present rule
FLAG_EXPLICIT, FLAG_QUEUED, FLAG_RETIRED = 1, 2, 4
RECORDS_PER_SLICE = 256  # a record takes some microseconds, whatever its size; eight tombstones count as one
TOMBSTONES_PER_RECORD = 512
ELEMENTS_WEIGHT_MAX = 64  # a full record of elements counts as so many: each is put into a tree when it is read
DISCARDS_PER_ENTRY = 256  # copies that one entry frees after a snapshot was given up
PARTITIONS_PER_ENTRY = 8  # flushed keys that only the given-up snapshot still has


class _Item(Protocol):
    """A channel or a key."""

    name: bytes
    epoch: int

    def frozen(self) -> Any: ...


Item = TypeVar("Item", bound=_Item)
Saved = dict[int, dict[bytes, Item]]


class DamagedSnapshot(Exception):
    """The bytes are no snapshot, or not all of it."""


def frame(payload: bytes) -> bytes:
    return FRAME.pack(len(payload), xxh3_64_intdigest(payload)) + payload


def is_intact(framed: bytes) -> bool:
    """True if a frame's payload has the length and the checksum that its header states."""
    payload = memoryview(framed)[FRAME.size :]
    return FRAME.unpack_from(framed) == (len(payload), xxh3_64_intdigest(payload))


class SnapshotWriter:
    """Gives the slices of the state as it was when this was made. Each channel and key is preserved before a change."""

    def __init__(
        self, keyspace: Keyspace, applied_index: int, time_ms: int, running_hash: bytes, start: Callable[[Job], object]
    ) -> None:
        """Begins a snapshot of the present state, and a flush of the disk channels.

        `start` runs the job of the flush, at once or on another thread.
        """
        store = keyspace.store
        assert store.snapshot is None, "snapshots must not overlap"
        assert not keyspace.flushed, "the flush must come first"
        self.applied_index = applied_index
        store.snapshot = self
        store.catalog.begin_flush()
        self._is_flushing = True
        self._epoch = store.epoch  # later flushes raise the store's
        self.archive: Archive | None = None  # the trees that it names. Keep this for as long as the snapshot exists
        self._start = start
        self._totals = Totals.of(keyspace)
        self._store = store
        self._space = keyspace
        self._generation = store.generation
        self._cuts = {window: window.cut_ms for window in store.retired}  # a later FLUSHALL changes them
        counters = (store.channels, store.messages, store.bytes, store.memory_bytes, store.explicit_bytes)
        rules = rules_to_bytes(store.rules)
        fields = (applied_index, time_ms, running_hash, *store.floor, *counters, store.dropped, len(rules))
        next_rules = rules_to_bytes(store.next_rules) if store.next_rules is not None else b""
        self._accounts = store.accounts.frozen()
        self._head = HEAD.pack(MAGIC_WITH_TENANTS if store.level >= TENANTS else MAGIC, *fields) + rules + next_rules
        self._tombstone_count = len(store.tombstones)
        self._tombstones = store.tombstones.frozen()
        self._share = store.share
        self._start_id = store.start
        self._restore_gaps = store.restore_gaps
        self._keyspace_records = keyspace_records(keyspace)
        self._key_partitions = list(keyspace.partitions)  # FLUSHALL replaces them
        self._saved: Saved[Channel] = {}  # by partition
        self._saved_keys: Saved[Key] = {}
        self._pending: list[Any] = []
        self._chunks: list[bytes | None] = []
        self._records: Iterator[bytes] = self._stream()
        self._rest = memoryview(b"")

    # --- called by the store ------------------------------------------------------------------------------------------

    def preserve(self, channel: Channel) -> None:
        """Saves a copy of a channel that is about to change or go, unless it is written already."""
        if channel.epoch < self._epoch:
            self._saved.setdefault(crc32(channel.name) % PARTITIONS, {})[channel.name] = channel.frozen()

    def preserve_key(self, key: Key) -> None:
        """Saves a copy of a key that is about to change or go, unless it is written already."""
        if key.epoch < self._epoch:
            self._saved_keys.setdefault(crc32(key.name) % PARTITIONS, {})[key.name] = key.frozen()

    def discard_some(self) -> bool:
        """Frees a bounded part of the copies of an aborted snapshot. True once nothing is left."""
        garbage = self._store.garbage
        garbage += self._chunks
        self._chunks = []
        for _ in range(DISCARDS_PER_ENTRY):
            if self._saved:
                garbage += _pop_any(self._saved).chunks or ()
            elif self._saved_keys:
                _pop_any(self._saved_keys)
            else:
                for _ in range(min(PARTITIONS_PER_ENTRY, len(self._key_partitions))):
                    self._space.garbage += self._key_partitions.pop().values()
                return not self._key_partitions
        return False

    # --- called by the snapshot's keeper ------------------------------------------------------------------------------

    @property
    def is_waiting(self) -> bool:
        """True while no slice can be made, because the disk job of the flush is running."""
        return self._is_flushing and self._store.catalog.is_waiting

    def next_slice(self, bytes_max: int) -> bytes | None:
        """Returns the next slice, with at most `bytes_max` of payload; None after the last one.

        b"" while the flush is under way. If that fails, this raises OSError, and `abort` must follow.
        """
        parts: list[bytes | memoryview] = []
        room = bytes_max
        records, record = 0, None
        while room > 0:
            if not len(self._rest):
                record = next(self._records, None) if records < RECORDS_PER_SLICE else None
                if not record:
                    break
                records += 1 if record[0] != RECORD_TOMBSTONES else TOMBSTONES_PER_RECORD // 8
                if record[0] in (ELEMENTS, HTTP_TABLE, DORMANT, KEPT_KEYS, PRESENCE, COUNTED):
                    records += min(len(record) // 32, ELEMENTS_WEIGHT_MAX)
                elif record[0] in TABLE_ROWS:
                    records += min(len(record) // 8, ELEMENTS_WEIGHT_MAX)
                if len(record) <= room:
                    parts.append(record)
                    room -= len(record)
                    continue
                self._rest = memoryview(record)
            parts.append(self._rest[:room])
            self._rest = self._rest[room:]
            room -= len(parts[-1])
        if not parts and record is None:
            self._end()
            return None
        return frame(b"".join(parts)) if parts else b""

    def abort(self) -> None:
        """Gives up the snapshot. Later entries free what it holds, a part each."""
        if self._store.snapshot is self:
            self._end()
            if self._is_flushing:
                self._store.catalog.abort_flush()
            self.archive = None
            self._records = iter(())
            self._rest = memoryview(b"")
            self._pending = []
            live = self._space.partitions
            pairs = zip(self._key_partitions, live, strict=True)
            self._key_partitions = [keys for keys, living in pairs if keys and keys is not living]
            self._store.aborted.append(self)

    def _end(self) -> None:
        if self._store.snapshot is self:
            self._store.snapshot = None
            self._store.tombstones.thaw()

    # --- the stream ---------------------------------------------------------------------------------------------------

    def _stream(self) -> Iterator[bytes]:
        """Yields all records of the snapshot, after empty steps while the flush runs."""
        digest = xxh3_128()
        chunks = 0
        pinned = yield from self._store.catalog.finish_flush(self._start)
        self._is_flushing = False
        if self._totals.stored_max:
            self.archive = self._store.catalog.archive.frozen()
        keys = chain.from_iterable(map(records_of, self._frozen(self._key_partitions, self._saved_keys, self._let_go)))
        keyspace = starmap(_record, chain(self._keyspace_records, keys))
        history_start = [] if self._start_id == ID_MIN else [_record(RECORD_START, START.pack(*self._start_id))]
        for record in chain(self._stream_start(pinned), self._stream_channels(), keyspace, history_start):
            digest.update(record)
            chunks += record[0] == RECORD_CHUNK
            yield record
        yield _record(RECORD_END, END.pack(self._tombstone_count, chunks, digest.digest()))

    def _stream_start(self, pinned: list[tuple[bytes, bytes]]) -> Iterator[bytes]:
        yield _record(RECORD_HEAD, self._head)
        if self.archive is not None:
            yield from starmap(_record, archive_records(self.archive.manifest, self._totals, pinned))
        if self._accounts is not None:
            yield _record(RECORD_ACCOUNTS, msgspec.msgpack.encode(self._accounts))
        if self._share:
            yield _record(RECORD_SHARE, SHARE.pack(self._share))
        since = self._restore_gaps.due_since
        if self._restore_gaps.gaps or since is not None:
            gaps = starmap(RESTORE_GAP.pack, self._restore_gaps.gaps)
            yield _record(RECORD_RESTORE_GAPS, b"".join((RESTORE_GAPS.pack(-1 if since is None else since), *gaps)))
        while some := list(islice(self._tombstones, TOMBSTONES_PER_RECORD)):
            parts: list[bytes] = []
            for name, packed in some:
                parts += (TOMBSTONE.pack(*unpack(packed), len(name)), name)
            yield _record(RECORD_TOMBSTONES, b"".join(parts))

    def _stream_channels(self) -> Iterator[bytes]:
        for channel in self._frozen(self._store.partitions, self._saved, None):
            yield self._channel_record(channel)
            self._chunks = channel.chunks or []
            channel.chunks = None
            self._chunks.reverse()
            while self._chunks:
                chunk = self._chunks.pop()
                assert chunk is not None
                yield _record(RECORD_CHUNK, chunk)

    def _let_go(self, number: int) -> None:
        """Releases a partition of keys that has been written.

        If FLUSHALL replaced it meanwhile, its keys are garbage now.
        """
        keys, self._key_partitions[number] = self._key_partitions[number], {}
        if keys is not self._space.partitions[number]:
            self._space.garbage += keys.values()

    def _frozen(
        self, partitions: list[dict[bytes, Item]], saved: Saved[Item], done: Callable[[int], None] | None
    ) -> Iterator[Item]:
        """Yields a copy of each channel, or key, as it was when the snapshot began."""
        epoch = self._epoch
        for number, partition in enumerate(partitions):
            if not partition and not (saved and number in saved):
                continue
            live = [item for item in partition.values() if item.epoch < epoch]
            self._pending = [*saved.pop(number, {}).values(), *live]
            while self._pending:
                item: Item = self._pending.pop()
                if item.epoch >= epoch:  # it has changed since `live` was made
                    copied = saved[number].pop(item.name)
                    if not saved[number]:
                        del saved[number]
                    yield copied
                else:
                    frozen: Item = item.frozen()
                    item.epoch = epoch
                    yield frozen
            saved.pop(number, None)
            if done is not None:
                done(number)

    def _channel_record(self, channel: Channel) -> bytes:
        flags = FLAG_EXPLICIT if channel.is_explicit else 0
        if channel.home is not None:
            flags |= FLAG_QUEUED if channel.home.generation == self._generation else FLAG_RETIRED
        is_retired = channel.rule.generation != self._generation
        head = channel.head
        fields = CHANNEL.pack(
            channel.queued,
            channel.last_ms,
            channel.last_seq,
            channel.dropped_ms,
            channel.dropped_seq,
            channel.length,
            channel.retained_bytes,
            channel.added,
            len(channel.chunks or ()),
            channel.tail_count,
            channel.tail_bytes,
            *((head.offset, head.skip, head.count, head.bytes) if head else (0, 0, 0, 0)),
            self._cuts.get(channel.rule, channel.rule.cut_ms) if is_retired else NOT_RETIRED,
            len(channel.name),
            flags,
        )
        return _record(RECORD_CHANNEL, b"".join((fields, channel.name, channel.tail)))


def _pop_any(saved: Saved[Item]) -> Item:
    number, items = next(iter(saved.items()))
    _, item = items.popitem()
    if not items:
        del saved[number]
    return item


def _record(kind: int, payload: bytes) -> bytes:
    return RECORD.pack(kind, len(payload)) + payload
