"""Loads, evicts and flushes the channels that a shard stores on disk.

Every disk channel has a record in the shard's on-disk history (the `archive`). A channel that also has objects in
memory is *resident*, and the resident channel takes precedence over its record. A resident value of `None` means that
the name has no disk channel. Replicas differ in which channels are resident, so residency must never affect the result
of a command.

A name cannot be evicted from memory in these cases:

- The name is *dirty*: it has changed since the last flush began.
- The flush that writes the name's changes is still running.
- The name is *pinned*: its stream key has consumer groups or producer tables.

Every snapshot begins with a flush. A flush captures the dirty channels in steps, and captures a channel immediately if
that channel is about to change again.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Generator, Iterator
from dataclasses import dataclass, field
from itertools import chain, compress, count, islice
from typing import TYPE_CHECKING, Protocol
from weakref import WeakValueDictionary

from riverbus._native import CHANNEL_COST, Archive, Channel, Flush, Job, catalog_partition, channel_of_record
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.state.channels.prefix_scan import EmptyPartitionCache, Records

if TYPE_CHECKING:
    from riverbus.core.state.channels.store import Store

NAME_COST = 120  # memory of a resident name, beside its bytes
RESIDENT_COST = 700  # memory of a resident channel's key and disk state
_EMPTY_COST = NAME_COST + RESIDENT_COST + CHANNEL_COST
_HOLE_COST = 200  # at its peak, during the flush
_CAPTURES_PER_STEP = 256

# A set in a fixed order, so that the simulator can replay a run. In a flush, True marks the names that are captured.
Names = dict[bytes, bool | None]


class KeyRecords(Protocol):
    """Encodes and decodes the key's part of a catalog record (keys/disk_keys.py)."""

    def encode(self, channel: Channel) -> tuple[bytes, bytes]: ...

    def decode(self, channel: Channel, data: bytes) -> None: ...

    def on_loaded(self, channel: Channel) -> None: ...

    def on_evicted(self, channel: Channel) -> None: ...


class Quarantined(Protocol):
    """What a state lacks because of damage (state/quarantine.py)."""

    @property
    def lacking(self) -> str: ...

    @property
    def damage(self) -> str: ...

    def check_scan(self) -> None: ...


class NameHold:
    """Keeps a name resident while a reader refers to it."""

    __slots__ = ("__weakref__",)


class Catalog:
    """Loads, evicts and flushes the disk channels of a shard."""

    keys: KeyRecords

    def __init__(self, store: Store, archive: Archive) -> None:
        self.store = store
        self.archive = archive
        self.channels = 0  # resident or not
        self.dirty: Names = {}
        self.pinned: Names = {}
        self.vacancies = EmptyPartitionCache()
        self.has_cold = False  # something has left memory, so reads may need the archive
        self.quarantine: Quarantined | None = None
        self._held: Container[bytes] = ()
        self._read_holds = WeakValueDictionary[bytes, NameHold]()
        self._flush: _Flush | None = None
        self.flushes = 0  # that have written something
        self.failure: str | None = None  # of the last flush
        self._released: list[int] = []  # dead numbers that no flush has written yet
        self._hand = 0  # the partition from which channels are evicted next
        self._may_evict = True  # since the last pass that freed nothing, a name was loaded, flushed or released

    def _table(self, name: bytes) -> dict[bytes, Channel | None]:
        if (resident := self.store.resident) is None:
            resident = self.store.resident = [{} for _ in range(PARTITIONS)]
        return resident[catalog_partition(name)]

    def _put(self, name: bytes, channel: Channel | None) -> None:
        table = self._table(name)
        self.store.resident_bytes += _cost(name, channel) - (_cost(name, table[name]) if name in table else 0)
        table[name] = channel

    def peek(self, name: bytes) -> Channel | None:
        """Returns the channel, if it is resident."""
        return self._table(name).get(name)

    # --- changes ------------------------------------------------------------------------------------------------------

    def mark(self, name: bytes) -> None:
        """Marks a name as dirty for the next flush. Call it before the channel or its key changes."""
        if self._flush is not None:
            self._capture(self._flush, name)
        self.dirty[name] = None

    def add(self, channel: Channel) -> None:
        """Registers a channel as stored on disk, and adds it to the shard's disk totals.

        The store must not count it as memory.
        """
        store = self.store
        self.mark(channel.name)
        channel.set_archive(self.archive)
        channel.wipes = store.wipes
        self._put(channel.name, channel)
        self.channels += 1
        if self.vacancies.masks:
            self.vacancies.on_new_channel(channel.name)
        store.hold(channel, channel.stored())
        store.disk_messages += channel.length
        store.disk_bytes += channel.retained_bytes
        store.unflushed_bytes += channel.retained_bytes

    def remove(self, channel: Channel) -> None:
        """Takes an empty channel that is no stream out of the catalog and its totals."""
        self.mark(channel.name)
        self._put(channel.name, None)
        self.channels -= 1
        self.store.hold(channel, -channel.stored())
        channel.set_archive(None)

    # --- residency ----------------------------------------------------------------------------------------------------

    def _decode(self, name: bytes, record: bytes) -> Channel:
        channel, key = channel_of_record(self.archive, name, record, self.store.window_for(name))
        if key:
            self.keys.decode(channel, key)
        return channel

    def adopt(self, name: bytes, record: bytes) -> Channel:
        """Decodes a record, and makes its channel resident."""
        self._put(name, channel := self._decode(name, record))
        return channel

    def load(self, name: bytes) -> Channel | None:
        """Reads a name's record into memory, and returns its channel, if it has one. Raises NotYet, HistoryDamaged."""
        return self._take_record(name, self.archive.record(name))

    def take_records(self, records: dict[bytes, bytes | None]) -> None:
        """Makes names resident from their records, which must have been read since the last flush ended."""
        unknown, _ = self.store.survey(records)
        for name in unknown:
            self._take_record(name, records[name])

    def hold(self, names: Container[bytes], page_bytes: int) -> None:
        """Protects these names from eviction and enlarges the page cache, until the next call."""
        self._held, self._may_evict = names, True
        self.archive.enlarge_cache(page_bytes)

    def hold_for_read(self, name: bytes) -> NameHold:
        """Protects a name from eviction for as long as the result is referred to."""
        return self._read_holds.setdefault(name, NameHold())

    def _take_record(self, name: bytes, record: bytes | None) -> Channel | None:
        self._may_evict = True
        if record is None:
            self._put(name, None)
            return None
        self.store.absent -= 1
        self.keys.on_loaded(channel := self.adopt(name, record))
        return channel

    def scan(self, start: int, stop: int, is_wanted: Callable[[bytes], bool] = lambda _: True) -> Iterator[Channel]:
        """Yields the channels of some partitions. Those that are not resident are copies, which must not be changed."""
        store = self.store
        records = self.archive.records(start, stop) if store.absent else []
        copies = self.copies([record for record in records if is_wanted(record[0])])
        resident = [each for table in (store.resident or [])[start:stop] for each in table.values()]
        yield from [each for each in resident if each is not None and is_wanted(each.name)]
        yield from copies

    def copies(self, records: Records) -> list[Channel]:
        """Returns the channels of those records whose names are not resident. They must not be changed."""
        return [self._decode(name, record) for name, record in records if name not in self._table(name)]

    def evict(self, bytes_max: int, steps: int) -> None:
        """Evicts flushed channels from memory while more than `bytes_max` is resident.

        Never call it within an entry.
        """
        store = self.store
        flushing = () if self._flush is None else self._flush.names
        if (resident := store.resident) is None or not self._may_evict or store.is_midway:
            return
        being_read = self._read_holds or ()
        start, before = self._hand + 1, store.resident_bytes
        for at in compress(count(start), chain(islice(resident, start, None), islice(resident, start))):
            if store.resident_bytes <= bytes_max or steps <= 0:
                return
            self._hand = at % PARTITIONS
            table = resident[self._hand]
            steps -= len(table)
            self.has_cold = True
            kept = resident[self._hand] = {}
            for name, channel in table.items():
                is_needed = name in self.pinned or name in self._held or name in being_read
                if is_needed or name in self.dirty or name in flushing:
                    kept[name] = channel
            for name, channel in table.items():
                if name not in kept:
                    store.resident_bytes -= _cost(name, channel)
                    if channel is not None:
                        store.absent += 1
                        self.keys.on_evicted(channel)
                elif channel is not None:
                    store.unload(channel)
        # `unload` frees a long channel in parts, and readers let go without notice.
        self._may_evict = store.resident_bytes < before or bool(being_read)

    # --- flushing -----------------------------------------------------------------------------------------------------

    @property
    def unflushed_bytes(self) -> int:
        """About the memory that the next flush would make evictable."""
        store = self.store
        changed = min(store.resident_bytes, store.unflushed_bytes + _EMPTY_COST * len(self.dirty))
        return changed + _HOLE_COST * store.unflushed_holes

    @property
    def unwritten_bytes(self) -> int:
        """The memory of all changes that are not on disk yet, including those of a running flush."""
        flushing = 0 if self._flush is None else self._flush.bytes + _EMPTY_COST * len(self._flush.names)
        return min(self.store.resident_bytes, self.unflushed_bytes + flushing)

    @property
    def evictable_bytes(self) -> int:
        """An estimate of the memory that eviction could free now. It may be negative."""
        return self.store.resident_bytes - self.unwritten_bytes - _EMPTY_COST * len(self.pinned)

    @property
    def is_flushing(self) -> bool:
        return self._flush is not None

    @property
    def is_waiting(self) -> bool:
        """True while the disk job of a flush is running."""
        return self._flush is not None and self._flush.job is not None and not self._flush.job.has_run

    def begin_flush(self, with_pinned: bool = True) -> None:
        """Starts a flush of the dirty channels. A snapshot needs `with_pinned`, which adds all pinned ones."""
        assert self._flush is None, "flushes must not overlap"
        store = self.store
        pinned = self.pinned.copy() if with_pinned else {}
        store.epoch += 1
        self._released += store.take_released()
        self._flush = _Flush(Flush(self.archive, self._released), self.dirty, pinned, store.unflushed_bytes)
        self.dirty, store.unflushed_bytes, store.unflushed_holes = {}, 0, 0

    def _capture(self, flush: _Flush, name: bytes) -> None:
        """Adds a channel's present state to the flush, if the flush needs it and lacks it."""
        is_dirty = name in flush.names
        is_pinned = name in flush.pinned
        names = flush.names if is_dirty else flush.pinned
        if not (is_dirty or is_pinned) or names[name]:
            return
        names[name] = True
        if (channel := self.peek(name)) is None:
            flush.batch.remove(name)
            return
        record = flush.batch.add(channel, *self.keys.encode(channel))
        if is_pinned:
            flush.pinned_records.append((name, record))

    def finish_flush(self, start: Callable[[Job], object]) -> Generator[bytes, None, Records]:
        """Captures the flush's remaining channels, and writes all of them to the archive.

        Yields b"" after each step. Returns the records of the pinned channels. Raises OSError.
        """
        flush = self._flush
        assert flush is not None
        names = chain(flush.names, flush.pinned)
        while some := list(islice(names, _CAPTURES_PER_STEP)):
            for name in some:
                self._capture(flush, name)
            yield b""
        if flush.names or flush.pinned:
            flush.job = flush.batch.job()
            start(flush.job)
            while not flush.job.has_run:
                yield b""
            try:
                flush.job.finish()
            except OSError as error:
                self.failure = str(error)
                raise
            self.flushes += 1
        self._flush, self._released, self.failure = None, [], None
        self._may_evict = True
        return flush.pinned_records

    def abort_flush(self) -> None:
        """Cancels the running flush, and marks its channels as dirty again."""
        flush, self._flush = self._flush, None
        if flush is not None:
            self.dirty |= dict.fromkeys(flush.names)
            self.store.unflushed_bytes += flush.bytes
            if flush.job is not None:
                flush.job.cancel()

    def invariants(self, channels: list[Channel]) -> None:
        store = self.store
        resident = {name: channel for table in store.resident or () for name, channel in table.items()}
        assert len(channels) == self.channels == store.absent + sum(each is not None for each in resident.values())
        assert sum(channel.stored() for channel in channels) == store.stored_bytes
        assert sum(channel.stored() for channel in channels if not channel.is_explicit) == store.cuttable_bytes
        assert sum(channel.length for channel in channels) == store.disk_messages
        assert sum(channel.retained_bytes for channel in channels) == store.disk_bytes
        assert sum(map(_cost, resident, resident.values())) == store.resident_bytes
        for prefixes, mask in self.vacancies.masks.items():
            assert not any(mask >> catalog_partition(each.name) & 1 for each in channels if prefixes.has(each.name))
        assert self.dirty.keys() | self.pinned.keys() <= resident.keys()
        assert all(channel.name in self.dirty for channel in channels if channel.epoch == store.epoch)


@dataclass(eq=False)
class _Flush:
    batch: Flush
    names: Names
    pinned: Names
    bytes: int
    job: Job | None = None
    pinned_records: Records = field(default_factory=list)


def _cost(name: bytes, channel: Channel | None) -> int:
    """Returns the memory of a resident name with its channel."""
    if channel is None:
        return NAME_COST + len(name)
    return (
        NAME_COST
        + RESIDENT_COST
        + channel.resident_memory()
        + (0 if (key := channel.stream) is None else key.http_memory)
    )
