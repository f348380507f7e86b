"""Stores a shard's keys, expires them, and tracks the versions that WATCH compares.

Expiry follows the timestamps of log entries. From its `expire_ms` onward a key does not exist, although it may still
occupy memory. The key is freed by the first command that names it, or else by a sweep at the end of an entry. All
replicas free expired keys in (time, name) order, and emit an `expired` event for each key.

A key's `version` is the index of the entry that last changed the key. The versions of deleted keys are remembered too
(deletions.py). Below format version 10, each partition remembers only the index of its last deletion, so any deletion
aborts the WATCH of every missing key in that partition.

FLUSHALL replaces the partitions with empty ones, and each later entry frees a bounded number of the old keys. No
snapshot starts until all old keys are freed. In the meantime, the messages of a flushed stream are hidden, and they are
freed before any command operates on the stream's name. Flushed streams in the on-disk catalog (disk_keys.py) stay
hidden until a `Sweep` names them.

FLUSHDB is implemented in flushing.py.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from zlib import crc32

from riverbus.commands import APART_PREFIX, OTHERS, Hook, split_name
from riverbus.core.model.levels import HOOK_PROGRESS, NAMED_DELETIONS
from riverbus.core.model.reserves import stream_ceiling
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.state.channels.store import Store
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.deletions import Deletions
from riverbus.core.state.keys.disk_keys import DiskKeys
from riverbus.core.state.keys.evictable import EvictableKeys
from riverbus.core.state.keys.flushing import remove_flushed
from riverbus.core.state.keys.key import (
    NO_EXPIRY,
    Key,
    StreamKey,
    StringKey,
)
from riverbus.core.state.keys.leases import LeaseIndex
from riverbus.core.state.keys.uses import KeyUses
from riverbus.core.state.scratch import EntryScratch
from riverbus.core.state.tables import ShardTables
from riverbus.limits import DATABASES

EXPIRE_STEPS = 256  # keys freed at the end of one entry
FLUSH_STEPS = 4096  # flushed keys that one entry takes; it always takes whole partitions
FLUSH_STREAM_STEPS = 5  # a stream counts as so many keys
SMALL_KEYS = 256  # FLUSHDB goes through so many at once, if all are in memory
# Keys that one entry gives back to the allocator. Towards the end there are few: then each key is the last one in its
# block of memory, and to free a block costs a hundred times as much as to free a key.
GARBAGE_MIN, GARBAGE_MAX = 32, 2048


class Keyspace(BaseKeyspace):
    """The keys of a shard."""

    __slots__ = (
        "catalog_changes",
        "deletions",
        "disk_keys",
        "evictable",
        "expiry_holds",
        "garbage",
        "guard",
        "install_draft",
        "leases",
        "promised_bytes",
        "tables",
    )
    store: Store
    tables: ShardTables
    leases: LeaseIndex

    def __init__(self, store: Store) -> None:
        super().__init__(store, [{} for _ in range(PARTITIONS)], EntryScratch(), KeyUses())
        self.tables = ShardTables(store)
        self.deletions = Deletions()
        self.leases = LeaseIndex()
        self.guard: Callable[[bytes], None] | None = None  # raises for a name that may not be read (quarantine.py)
        self.install_draft: Callable[[Keyspace], None] | None = None  # at a leader; see drafts/effects.py
        self.expiry_holds: dict[int, int] = {}  # when each hold began, and when it ends (holds.py)
        self.evictable: EvictableKeys | None = None  # None without an eviction policy
        self.promised_bytes = 0  # at a leader: the room that eviction has made for the next entry's plain writes
        self.garbage: list[Key] = []  # deleted, but not freed yet
        # For each running KEYS: the names that have entered the catalog with their keys, or have left it (None).
        self.catalog_changes: dict[object, dict[bytes, Key | None]] = {}
        self.disk_keys = store.catalog.keys = DiskKeys(store, self._expiries, self._find_resident)

    @property
    def memory(self) -> int:
        """The memory of the keys and of the tables."""
        return self.store.key_bytes + self.tables.memory

    @property
    def room(self) -> int:
        """The bytes that keys other than streams may still take. It is negative in a shard that is overdrawn."""
        return self.store.room

    @property
    def value_bytes(self) -> int:
        """The memory of strings and collections."""
        return self.store.key_bytes - self.store.stream_key_bytes

    @property
    def stream_bytes(self) -> int:
        """The memory of streams: their keys, groups and writers, and their messages unless those are on disk."""
        return self.store.explicit_bytes - self.value_bytes - self.tables.memory

    @property
    def stream_ceiling(self) -> int:
        return stream_ceiling(self.store.memory_max, self.store.reserve, self.value_bytes, self.tables.memory)

    @property
    def expiring_count(self) -> int:
        return self._expiries.count + (self.disk_keys.absent_expiring if self.cataloged else 0)

    @property
    def unevictable_bytes(self) -> int:
        """An estimate of the memory that only clients can free."""
        if self.evictable is None:
            return self.store.explicit_bytes
        mean_key_bytes = self.value_bytes // max(1, self.count - self.cataloged)
        return self.store.explicit_bytes - min(self.value_bytes, self.evictable.estimated_bytes(mean_key_bytes))

    # --- reading ------------------------------------------------------------------------------------------------------

    def find(self, name: bytes) -> Key | None:
        if self.guard is not None:
            self.guard(name)
        key = self.store.find_key(name, self.partitions, self.cataloged)
        return None if key is not None and self.store.database_flushes and self.store.flush_of(key) else key

    def find_in_memory(self, name: bytes) -> Key | None:
        """Returns a name's key unless it is in the catalog, even if it is expired or flushed. It never waits."""
        return self.partitions[crc32(name) % PARTITIONS].get(name)

    def _find_resident(self, name: bytes) -> Key | None:
        key = self.partitions[crc32(name) % PARTITIONS].get(name)
        return self.disk_keys.peek(name) if key is None and self.cataloged else key

    def see(self, name: bytes, now_ms: int) -> Key | None:
        if self.guard is not None:
            self.guard(name)
        key = self.store.find_key(name, self.partitions, self.cataloged)
        if key is None or NO_EXPIRY < key.expire_ms <= now_ms:
            return None
        return None if self.store.database_flushes and self.store.flush_of(key) else key

    def use(self, name: bytes, now_ms: int) -> Key | None:
        """Returns a name's key for a client that reads its value. Every GET comes here, so a hit makes no call."""
        if self.guard is not None:
            self.guard(name)
        key = self.store.find_key(name, self.partitions, self.cataloged)
        uses = self.uses
        is_flushed = key is not None and self.store.database_flushes and self.store.flush_of(key)
        if key is None or is_flushed or NO_EXPIRY < key.expire_ms <= now_ms:
            if self.counts_reads:
                uses.count(name, None)
            return None
        if self.counts_reads:
            uses.counters.keyspace_hits += 1
        if uses.is_touching:
            if key.used_at < uses.period_start:
                uses.read.append(name)
            key.used_at = uses.clock.now
        return key

    def version(self, name: bytes, now_ms: int, index: int) -> int:
        """Returns the version of a name that WATCH notes when the log is applied up to `index`.

        It is odd if the key exists.
        """
        if (key := self.see(name, now_ms)) is not None:
            return 2 * key.version + 1
        return 2 * (index if self.level >= NAMED_DELETIONS else self.deletions.last_version(name))

    def has_changed(self, name: bytes, version: int, now_ms: int) -> bool:
        """True if the name's key has changed, come or gone since WATCH noted this version."""
        if version % 2 or self.level < NAMED_DELETIONS:
            return self.version(name, now_ms, 0) != version
        if self.see(name, now_ms) is not None:
            return True
        unfreed = self.store.find_key(name, self.partitions, self.cataloged)  # expired, or deleted by FLUSHDB
        return 2 * (self.deletions.last_version(name) if unfreed is None else unfreed.version) > version

    def partition(self, number: int) -> Collection[Key]:
        """Returns the keys of a partition, in memory and on disk. Some may be copies: `find` a key to change it."""
        if not self.cataloged:
            return self.partitions[number].values()
        on_disk = map(self.disk_keys.of, self.store.catalog.scan(number, number + 1))
        return [*self.partitions[number].values(), *filter(None, on_disk)]

    def evictable_in(self, number: int) -> list[Key]:
        """Returns the evictable keys of a partition, without those that FLUSHDB has deleted."""
        assert self.evictable is not None
        keys = list(map(self.partitions[number].__getitem__, self.evictable.names[number]))
        return [key for key in keys if not self.store.flush_of(key)] if self.store.database_flushes else keys

    # --- changing -----------------------------------------------------------------------------------------------------

    def _preserve(self, key: Key) -> None:
        if type(key) is StreamKey and key.is_on_disk:
            self.store.catalog.mark(key.log_name)
        is_cataloged = type(key) is StreamKey and key.is_cataloged
        if self.store.snapshot is not None and not is_cataloged:
            self.store.snapshot.preserve_key(key)

    def expiry_event(self, event: str, key: StreamKey) -> None:
        """Records that a stream's expiry has changed.

        Readers over HTTP learn of a stream's new expiry, whether or not events are wanted.
        """
        if self.entry.wants_events:
            self.event("g", event, key.name)
        else:
            self.entry.changes.append(("g", event, key.name))

    def _reclaim(self, memory: int) -> bool:
        """Frees what FLUSHDB has deleted, until so much more memory fits. False if it does not."""
        while memory > self.store.room:
            if not remove_flushed(self):
                return False
        return True

    @property
    def hook_label(self) -> bytes:
        """What precedes `more` in the webhook events that the current entry queues."""
        return b"%b@%d" % (self.entry.tag, self.steady_ms) if self.level >= HOOK_PROGRESS else self.entry.tag

    def queue_hook(self, hook: Hook) -> None:
        self.tables.queue_hooks([hook], self.hook_label)
        self.tables.recount()

    def _file_on_disk(self, key: StreamKey, is_there: bool) -> None:
        """Counts a disk stream's key as cataloged or pins its channel, or undoes that."""
        catalog = self.store.catalog
        if key.is_cataloged:
            self.cataloged += 1 if is_there else -1
            for changes in self.catalog_changes.values():
                changes[key.name] = key if is_there else None
        elif is_there:
            catalog.pinned[key.log_name] = None
        else:
            catalog.mark(key.log_name)
            del catalog.pinned[key.log_name]

    def add(self, key: Key, is_new: bool = True) -> None:
        if not (type(key) is StreamKey and key.is_on_disk and self._enters_catalog(key)):
            partition = self.partitions[crc32(key.name) % PARTITIONS]
            assert key.name not in partition
            partition[key.name] = key
            self.store.charge_keys(key.name, key.memory)
            if type(key) is StreamKey:
                self.store.stream_key_bytes += key.memory
            elif self.evictable is not None:
                self.evictable.add(key)
        self.count += 1
        key.used_at = self.uses.clock.now
        if self.store.database_flushes and (flush := self.store.flush_of(key)):
            flush.spared[key.name] = None
        if key.name.startswith(OTHERS):
            self.count_in_database(key.name, 1, key.expire_ms != NO_EXPIRY)
        if self.entry.wants_events and is_new:
            self.event("n", "new", key.name)

    def leave(self, key: Key) -> None:
        if key.epoch != self.store.epoch or type(key) is StreamKey:
            self.touch(key)
        if not (type(key) is StreamKey and key.is_on_disk and self._leaves_catalog(key)):
            del self.partitions[crc32(key.name) % PARTITIONS][key.name]
            self.store.charge_keys(key.name, -key.memory)
            if type(key) is StreamKey:
                self.store.stream_key_bytes -= key.memory
            elif self.evictable is not None:
                self.evictable.discard(key)
        self.count -= 1
        if type(key) is StreamKey and key.writer is not None:
            self.notify_writer(key)
            self.leases.release(key.name, key.writer)
        if self.store.level >= NAMED_DELETIONS:
            self.deletions.add(key.name, key.version)
        else:
            self.deletions.forget(crc32(key.name) % PARTITIONS, self.entry.index)
        if self.store.database_flushes and (flush := self.store.flush_of(key)):
            flush.keys -= 1
            flush.expiring -= key.expire_ms != NO_EXPIRY
            if not flush.keys:
                del self.store.database_flushes[split_name(key.name)[0]]
        elif isinstance(key, StreamKey):
            self.entry.changes.append(("g", "del", key.name))
        if self.others:
            self.count_in_database(key.name, -1, -(key.expire_ms != NO_EXPIRY))
        if key.expire_ms != NO_EXPIRY:
            self._expiries.leave(key, self._find_resident)

    def evict(self, key: Key) -> None:
        """Deletes a key to make room. One that is expired or flushed does not count as evicted."""
        if NO_EXPIRY < key.expire_ms <= self.entry.time_ms or self.store.flush_of(key):
            self._free(key)
            return
        self.leave(key)
        self.entry.evicted += 1
        self.event("e", "evicted", key.name)

    # --- all of them --------------------------------------------------------------------------------------------------

    def flush(self) -> None:
        for number, partition in enumerate(self.partitions):
            if partition or self.cataloged:
                self.deletions.forget(number, self.entry.index)
        super().flush()
        if self.evictable is not None:
            self.evictable.clear()
        if self.cataloged:
            self.store.hidden += self.cataloged
            self.cataloged = 0
            self.disk_keys.reset(0)

    @property
    def is_small(self) -> bool:
        return self.count <= SMALL_KEYS and not self.cataloged

    def discard_some(self) -> None:
        """Frees a bounded part of what was flushed."""
        steps = FLUSH_STEPS
        while self.flushed and steps > 0:
            partition = self.flushed.pop()  # as a whole, since replicas have its keys in different orders
            steps -= len(partition)
            for name, key in partition.items():
                if isinstance(key, StreamKey):
                    steps -= FLUSH_STREAM_STEPS - 1
                    self._unhide(name)
            self.garbage += partition.values()
        self.work += (FLUSH_STEPS - steps) // FLUSH_STREAM_STEPS
        self._expiries.free_some()
        del self.garbage[-min(GARBAGE_MIN + len(self.garbage) // 64, GARBAGE_MAX) :]

    @property
    def has_flushed(self) -> bool:
        """True if flushed keys or their expiries still wait to be freed."""
        return bool(self.flushed or self.garbage or self._expiries.garbage)

    # --- expiry -------------------------------------------------------------------------------------------------------

    def set_expiry(self, key: Key, expire_ms: int) -> None:
        if key.epoch != self.store.epoch:
            self.touch(key)
        key.version = self.entry.index
        if NO_EXPIRY < key.expire_ms <= expire_ms:
            key.expire_ms = expire_ms  # its time in the heap may be too early
            return
        if self.others:
            self.count_in_database(key.name, 0, (expire_ms != NO_EXPIRY) - (key.expire_ms != NO_EXPIRY))
        self._expiries.change(key, expire_ms, self._find_resident)
        if self.evictable is not None:
            self.evictable.on_expiry_changed(key)

    def sample_expiring(self, count: int) -> list[Key]:
        """Returns up to about so many of the keys in memory that have a deadline."""
        keys = [key for key in map(self._find_resident, self._expiries.sample(count)) if key is not None]
        return [key for key in keys if key.expire_ms != NO_EXPIRY and not self.store.flush_of(key)]

    def free_due(self) -> None:
        """Ends an entry: frees keys that have expired, and then those that were flushed, within bounds."""
        expiries = self._expiries
        due_ms = self.entry.time_ms
        if self.expiry_holds:
            self.expiry_holds = {
                since: until for since, until in self.expiry_holds.items() if until > self.entry.time_ms
            }
            due_ms = min(self.expiry_holds, default=due_ms)
        if self.disk_keys.next_due[0] <= due_ms:
            self.disk_keys.load_due(due_ms, EXPIRE_STEPS)
        if expiries.old or (expiries.heap and expiries.heap[0][0] <= due_ms):
            for _ in range(EXPIRE_STEPS):
                if (key := expiries.pop_due(due_ms, self._find_resident)) is None:
                    break
                self._free(key)
        if self.flushed or self.garbage or expiries.garbage:
            self.discard_some()
        if self.store.database_flushes:
            remove_flushed(self)

    @property
    def next_expiry_ms(self) -> int | None:
        """The time of the next expiry. It may be too early, but never too late."""
        due_ms, absent_ms = self._expiries.next_ms, self.disk_keys.next_due[0]
        if self.disk_keys.absent_expiring:
            due_ms = min(due_ms or absent_ms, absent_ms)
        if due_ms is None or not self.expiry_holds:
            return due_ms
        return max([due_ms, *[until for since, until in self.expiry_holds.items() if since < due_ms]])

    def invariants(self) -> None:
        logs = {channel.name: channel for channel in self.store if channel.is_explicit}
        in_memory = [key for partition in self.partitions for name, key in partition.items() if name == key.name]
        keys = [*in_memory, *filter(None, map(self.disk_keys.of, logs.values()))]
        for key in keys:
            assert key.expire_ms == NO_EXPIRY or NO_EXPIRY < key.queued_ms <= key.expire_ms
            if not isinstance(key, StringKey):
                key.invariants()
            channel = logs.get(APART_PREFIX + key.name) or logs.get(key.name)
            assert isinstance(key, StreamKey) == (channel is not None and channel.stream is key)
        assert len(keys) == self.count == len(in_memory) + self.cataloged
        assert sum(key.memory for key in in_memory) == self.store.key_bytes
        assert sum(key.memory for key in in_memory if type(key) is not StreamKey) == self.value_bytes
        for database in range(DATABASES):
            expire = [key.expire_ms != NO_EXPIRY for key in self.of(database, keys) if not self.store.flush_of(key)]
            assert self.sizes(database) == (len(expire), sum(expire))
        assert all(flush.keys > 0 for flush in self.store.database_flushes.values())
        self._expiries.invariants([key for key in keys if key.expire_ms != NO_EXPIRY and self._find_resident(key.name)])
        pinned = {key.log_name for key in in_memory if type(key) is StreamKey and key.is_on_disk}
        assert self.flushed or self.store.catalog.pinned.keys() == pinned
        assert self.flushed or sum(map(self.store.is_hidden, logs.values())) == self.store.hidden
        self.leases.invariants([key for key in keys if type(key) is StreamKey])
        self.tables.invariants()
        if self.evictable is not None:
            self.evictable.invariants(self.partitions)
