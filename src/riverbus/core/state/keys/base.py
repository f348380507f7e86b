"""Defines the keyspace operations that are available both on a shard (keyspace.py) and on a draft (drafts/draft.py).

A command that can run in a script or transaction must also work on a draft, which lacks most of a shard's tables. Such
a command declares its parameter as `BaseKeyspace`, so that the type checker rejects any use of the shard-only tables.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable
from zlib import crc32

from msgspec.msgpack import Encoder
from xxhash import xxh3_64_intdigest

from riverbus._native import Channel
from riverbus.commands import APART_PREFIX, Hook, split_name
from riverbus.core.model.levels import ALL_OR_NOTHING, CLOCK_STEPS, HTTP_STREAMS, RESERVES, STAMPS
from riverbus.core.model.shares import spare
from riverbus.core.model.shortages import Lack, Shortage
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.ports.results import LEASE_NEWS
from riverbus.core.state.channels.base import BaseStore
from riverbus.core.state.channels.history import visible_length
from riverbus.core.state.idempotency.keys import Producers
from riverbus.core.state.keys.expiries import Expiries
from riverbus.core.state.keys.key import (
    KEY_COST,
    NO_EXPIRY,
    STREAM_COST,
    HttpState,
    Key,
    StreamKey,
    StringKey,
    WriterState,
)
from riverbus.core.state.keys.leases import LeaseIndex
from riverbus.core.state.keys.lifetime import make_implicit
from riverbus.core.state.keys.uses import KeyUses
from riverbus.core.state.scratch import EntryScratch
from riverbus.core.state.tables import PublishTables
from riverbus.messages import MessageId

_encode = Encoder().encode


class BaseKeyspace(ABC):
    """Keys, and the ways in which commands read and change them.

    A command gets only the keyspace. From there it reaches the channels (`store`), the other replicated tables
    (`tables`), and the scratch of the entry that is applied now (`entry`).
    """

    __slots__ = (
        "_expiries",
        "cataloged",
        "count",
        "counts_reads",
        "entry",
        "erased",
        "flushed",
        "others",
        "partitions",
        "pause_at",
        "store",
        "uses",
        "work",
    )

    def __init__(
        self, store: BaseStore, partitions: list[dict[bytes, Key]], entry: EntryScratch, uses: KeyUses
    ) -> None:
        self.store = store
        self.entry = entry
        self.uses = uses
        self.counts_reads = True  # as hits and misses. False for a rehearsal, and for another node's transaction
        self.partitions = partitions
        self.count = 0  # like `others`, it includes the keys that FLUSHDB has deleted and that are not freed yet
        self.cataloged = 0  # the part of `count` that is in no partition
        self.others: dict[int, tuple[int, int]] = {}  # by database other than 0: its keys, and those that expire
        self.flushed: list[dict[bytes, Key]] = []  # deleted by FLUSHALL; their streams still have messages
        self.erased = 0  # the index of the last BUS.ERASE
        self._expiries = Expiries()

        # The meter (work.py). Reads use it too, outside any entry. native/src/batch.rs knows both by name.
        self.work = 0
        self.pause_at = 0  # when `work` has reached this, the turn's part of the entry is done

    @property
    def level(self) -> int:
        return self.store.level

    @property
    def steady_ms(self) -> int:
        """The entry's time without the jumps that followed corrected clocks, for measuring durations."""
        return self.entry.time_ms - self.store.clock.jumped_ms

    @property
    def expiring_count(self) -> int:
        """The number of keys that expire."""
        return self._expiries.count

    def sizes(self, database: int) -> tuple[int, int]:
        """Returns how many keys the database has, and how many of them expire."""
        return self.database_sizes().get(database, (0, 0))

    def database_sizes(self) -> dict[int, tuple[int, int]]:
        """Returns for each database in use how many keys it has, and how many of them expire."""
        keys, expiring = self.count, self.expiring_count
        for other_keys, other_expiring in self.others.values():
            keys -= other_keys
            expiring -= other_expiring
        sizes = {0: (keys, expiring), **self.others}
        for database, flush in self.store.database_flushes.items():
            keys, expiring = sizes.get(database, (0, 0))
            sizes[database] = keys - flush.keys, expiring - flush.expiring
        return sizes

    def stored_sizes(self, database: int) -> tuple[int, int]:
        """Counts a database's keys and those that expire, including flushed ones that are not freed yet."""
        if database:
            return self.others.get(database, (0, 0))
        others = self.others.values()
        return self.count - sum([each[0] for each in others]), self.expiring_count - sum([each[1] for each in others])

    def count_in_database(self, name: bytes, keys: int, expiring: int) -> None:
        """Adds to the counts of the key's database. The numbers may be negative."""
        if database := split_name(name)[0]:
            before = self.stored_sizes(database)
            self.others[database] = before[0] + keys, before[1] + expiring
            if not self.others[database][0]:
                del self.others[database]

    # --- what a shard and a draft do differently ----------------------------------------------------------------------

    @property
    @abstractmethod
    def tables(self) -> PublishTables:
        """The replicated tables beside the keys."""

    @property
    @abstractmethod
    def leases(self) -> LeaseIndex:
        """The leases by which writers hold streams."""

    @property
    @abstractmethod
    def is_small(self) -> bool:
        """True if FLUSHDB may go through all keys at once."""

    @property
    @abstractmethod
    def stream_ceiling(self) -> int:
        """The store's `explicit_bytes` up to which streams may grow (model/reserves.py)."""

    @abstractmethod
    def find(self, name: bytes) -> Key | None:
        """Returns the key, even if it has expired."""

    @abstractmethod
    def see(self, name: bytes, now_ms: int) -> Key | None:
        """Returns a name's key, or None if it is missing or has expired. It changes nothing."""

    @abstractmethod
    def use(self, name: bytes, now_ms: int) -> Key | None:
        """Returns a name's key for a client that reads its value. That is a hit or a miss, and a use of the key."""

    @abstractmethod
    def partition(self, number: int) -> Collection[Key]:
        """Returns the keys of a partition. Some may be copies: `find` a key to change it."""

    @abstractmethod
    def add(self, key: Key, is_new: bool = True) -> None:
        """Stores a key under a name that has none."""

    @abstractmethod
    def leave(self, key: Key) -> None:
        """Deletes a key, but leaves the channel of a stream to the caller."""

    @abstractmethod
    def set_expiry(self, key: Key, expire_ms: int) -> None:
        """Sets when a key expires. With `NO_EXPIRY` it never does."""

    @abstractmethod
    def expiry_event(self, event: str, key: StreamKey) -> None:
        """Records that a stream's expiry has changed."""

    @abstractmethod
    def queue_hook(self, hook: Hook) -> None:
        """Queues an event for the webhooks."""

    @abstractmethod
    def _preserve(self, key: Key) -> None:
        """Saves what a snapshot or the catalog needs of a key, before its first change since the last snapshot."""

    @abstractmethod
    def _reclaim(self, memory: int) -> bool:
        """Tries to make room for so much more memory. False if it does not fit."""

    @abstractmethod
    def _file_on_disk(self, key: StreamKey, is_there: bool) -> None:
        """Notes that a disk stream's key has come, or has gone."""

    # --- reading ------------------------------------------------------------------------------------------------------

    def inspect(self, name: bytes, now_ms: int) -> Key | None:
        """Returns a name's key for a client that asks about it. As in Redis, that is a hit or a miss, but no use."""
        key = self.see(name, now_ms)
        if self.counts_reads:
            self.uses.count(name, key)
        return key

    def take(self, name: bytes) -> Key | None:
        """Returns the key for a command that may change it.

        One that has expired, or that FLUSHDB has deleted, is freed.
        """
        store = self.store
        if self.flushed or store.hidden:
            self._unhide(name)
        key = store.find_key(name, self.partitions, self.cataloged)
        if key is None:
            return None
        has_expired = NO_EXPIRY < key.expire_ms <= self.entry.time_ms - self.entry.lag_ms
        if has_expired or (store.database_flushes and store.flush_of(key)):
            self._free(key)
            return None
        key.used_at = self.uses.clock.now
        return key

    def length_of(self, channel: Channel) -> int:
        """Counts the channel's messages that are not too old."""
        return visible_length(channel, self.store.cut_ms(channel, self.entry.time_ms))

    def of(self, database: int, keys: Iterable[Key]) -> Iterable[Key]:
        """Selects the keys of one database."""
        if not database and not self.others:
            return keys
        return [key for key in keys if split_name(key.name)[0] == database]

    # --- changing -----------------------------------------------------------------------------------------------------

    def touch(self, key: Key) -> None:
        """Prepares a key for a change: a snapshot that is being written may need a copy."""
        if key.epoch != self.store.epoch:
            self._preserve(key)
            key.epoch = self.store.epoch
        if type(key) is StreamKey and self.store.level >= STAMPS:
            key.revision = self.entry.index

    def set_deadline(self, key: Key, expire_ms: int, is_dated: bool) -> None:
        """Sets a key's expiry in the log's time, and records whether the client gave a time of day or a duration."""
        self.set_expiry(key, expire_ms)
        key.is_dated = is_dated and self.store.level >= CLOCK_STEPS

    def changed(self, key: Key) -> None:
        """Prepares a key for a change, and gives it a new version so that WATCH notices."""
        if key.epoch != self.store.epoch:
            self.touch(key)
        key.version = self.entry.index

    def event(self, kind: str, event: str, name: bytes) -> None:
        """Records an event of a key, for keyspace notifications and blocked readers.

        Frequent commands that concern no blocked reader skip this call unless `wants_events`.
        """
        if (self.entry.wants_events or kind == "t") and event != "xadd":
            self.entry.changes.append((kind, event, name))
        if self.entry.wants_events:
            self.entry.events.setdefault(self.store.operation, []).append((kind, event, name))

    def admits(self, name: bytes, memory: int) -> bool:
        """True if a write to this name may take so much more memory. If not, it must reply with `store.refusal`.

        Frequent commands skip this call if `store.fits` the write.
        """
        if self.entry.is_admitted:
            return True
        is_free = memory <= 0 and self.level >= RESERVES  # even if streams have overdrawn the shard
        return self._is_within_cap(name, memory) and (self._reclaim(memory) or is_free or self._has_share(name, memory))

    def admits_stream(self, name: bytes, memory: int) -> bool:
        """Like `admits`, for the messages, groups, producers or writer of a stream."""
        if self.entry.is_admitted:
            return True
        if not self._is_within_cap(name, memory):
            return False
        if self._reclaim(memory):
            return True
        fits_reserve = self.level >= RESERVES and self.store.explicit_bytes + memory <= self.stream_ceiling
        return fits_reserve or self._has_share(name, memory)

    def admits_on_disk(self, name: bytes, size: int) -> bool:
        """Like `admits`, for an append to a log on disk. `size` is 0 for history, which a cap trims instead."""
        store = self.store
        if self.entry.is_admitted:
            return True
        if store.accounts.has_caps and not self._is_within_cap(name, size, on_disk=True):
            return False
        if store.stored_bytes < store.stored_max:
            return True
        account = store.accounts.account_of(name, True)
        held = account.disk + store.growth.disk
        has_share = spare(held, store.stored_bytes, store.stored_max, store.accounts.tenants.count) > 0
        return has_share or store.refuse(Shortage(store.accounts.app_of(account), Lack.DISK))

    def _has_share(self, name: bytes, memory: int) -> bool:
        """True if the name's tenant may take so much memory although the shard is full. Otherwise refuses the write."""
        store = self.store
        account = store.accounts.account_of(name)
        held = account.streams + account.keys + store.growth.memory
        # Tables have shares of their own. If they also used up the margin, one app's rows would refuse all other apps.
        total = min(store.explicit_bytes, max(store.memory_budget, store.explicit_bytes - store.table_bytes))
        room = spare(held, total, store.memory_budget, store.accounts.tenants.count)
        return 0 < room >= memory or store.refuse(Shortage(store.accounts.app_of(account), Lack.MEMORY))

    def _is_within_cap(self, name: bytes, size: int, on_disk: bool = False) -> bool:
        """True unless so many more bytes would exceed the `storage` of the name's app. Then it refuses the write."""
        accounts = self.store.accounts
        if not accounts.has_caps or size <= 0 or not (account := accounts.account_of(name, on_disk)).cap:
            return True
        fits = account.untrimmable + sum(self.store.growth) + size <= self._ceiling_of(account.cap)
        return fits or self.store.refuse(Shortage(accounts.app_of(account), Lack.STORAGE))

    def _ceiling_of(self, cap: int) -> int:
        """Returns the bytes that an app with this `storage` may reach."""
        return cap

    def fits_in_place(self, key: Key | None, value: bytes) -> bool:
        """True if the value needs no more room than the string that it replaces. Then a full shard takes it, too."""
        if not isinstance(key, StringKey) or self.level < ALL_OR_NOTHING:
            return False
        return len(value) <= key.size if self.level >= RESERVES else len(value) < key.size

    def charge_stream(self, key: StreamKey, memory: int) -> None:
        """Adds to the memory of a stream's key, which may move it into the catalog or out of it."""
        if key.is_on_disk and (key.is_cataloged or not key.groups):
            self.refile(key, memory)
            return
        key.memory += memory
        self.store.charge_keys(key.name, memory)
        self.store.stream_key_bytes += memory

    def set_http(self, key: StreamKey, state: HttpState) -> None:
        """Replaces the `HttpState` of a stream, and accounts for its memory."""
        growth = state.memory - (0 if key.http is None else key.http.memory)
        self.changed(key)
        key.http = state
        self.entry.digest += xxh3_64_intdigest(_encode(state))
        if growth:
            self._charge_record(key, growth)

    def _charge_record(self, key: StreamKey, growth: int, beside_record: int = 0) -> None:
        """Adds to the memory of a stream's key. `growth` is the part that goes to the catalog with it."""
        self.charge_stream(key, growth + beside_record)
        if key.is_on_disk:
            self.store.resident_bytes += growth
            self.store.unflushed_bytes += max(0, growth)

    def set_writer(self, key: StreamKey, writer: WriterState) -> None:
        """Replaces the `WriterState` of a stream, and accounts for its lease and its memory."""
        before = key.writer
        self.changed(key)
        key.writer = writer
        self.entry.digest += xxh3_64_intdigest(_encode(writer.stored))
        is_append = (
            before is not None
            and before.terms is writer.terms
            and before.attempt == writer.attempt
            and before.steps is writer.steps
        )
        if is_append:
            self.leases.hold(key.name, writer, self.entry.index)
            return
        growth = writer.memory
        lease_growth = writer.lease_memory
        if before is not None:
            growth -= before.memory
            lease_growth -= before.lease_memory
            self.leases.release(key.name, before)
        self.leases.hold(key.name, writer, self.entry.index)
        self._charge_record(key, growth, lease_growth)

    def notify_writer(self, key: StreamKey) -> None:
        """Wakes the client of a stream's writer, from which somebody else is about to take the stream."""
        if key.writer is not None and (lease := self.leases.get(key.writer.terms.lease)) is not None:
            lease.news_index = self.entry.index
            self.entry.changes.append(("", "lease", LEASE_NEWS + key.writer.terms.lease))

    def refile(self, key: StreamKey, memory: int, log_name: bytes = b"") -> None:
        """Adds `memory` to a disk stream's key, and decides anew whether it is kept in the catalog or in memory.

        The caller has touched the key.
        """
        partition = self.partitions[crc32(key.name) % PARTITIONS]
        if not (key.is_on_disk and self._leaves_catalog(key)):
            del partition[key.name]
            self.store.charge_keys(key.name, -key.memory)
            self.store.stream_key_bytes -= key.memory
        key.is_on_disk, key.log_name = True, log_name or key.log_name
        key.memory += memory
        if not self._enters_catalog(key):
            partition[key.name] = key
            self.store.charge_keys(key.name, key.memory)
            self.store.stream_key_bytes += key.memory

    def _enters_catalog(self, key: StreamKey) -> bool:
        """Assigns a disk stream's key to the catalog on disk and returns True, if a record can hold all of it.

        Otherwise it pins the channel in memory, and the caller must put the key into a partition.
        """
        key.is_cataloged = key.memory == key.record_memory()
        self._file_on_disk(key, True)
        return key.is_cataloged

    def _leaves_catalog(self, key: StreamKey) -> bool:
        """Stops counting a disk stream's key as cataloged and returns True, or else unpins its channel.

        A key that was in the catalog is in no partition.
        """
        self._file_on_disk(key, False)
        return key.is_cataloged

    def new_string(self, name: bytes, value: bytes) -> StringKey:
        key = StringKey(name, self.store.epoch, self.entry.index, value)
        self.add(key)
        return key

    def put_string(
        self, name: bytes, key: Key | None, value: bytes, event: str, memory: int | None = None
    ) -> StringKey | None:
        """Stores a string under a name, whose present `key` comes from `take`, and returns its key.

        A string keeps its expiry. None if there is no room for `memory`.
        By default it needs room for what it adds.
        """
        store = self.store
        if type(key) is StringKey:
            growth = len(value) - (key.size if key.appended else len(key.first))
        else:
            growth = KEY_COST + len(name) + len(value)
        memory = memory or growth
        if not (store.fits(name, memory) or self.fits_in_place(key, value) or self.admits(name, memory)):
            return None
        if type(key) is StringKey:
            if key.epoch != store.epoch:
                self.touch(key)
            key.version, key.first, key.appended = self.entry.index, value, ()
            if growth:
                store.charge_keys(name, growth)
        elif key is None:
            key = self.new_string(name, value)
        else:
            self.remove(key)
            self.adopt(key := StringKey(name, store.epoch, self.entry.index, value))
        if self.entry.wants_events:
            self.event("$", event, name)
        return key

    def new_stream_key(self, channel: Channel, floor: MessageId) -> StreamKey:
        """Makes the key of a channel that is a stream already. A snapshot has its copy of the channel."""
        name = channel.name.removeprefix(APART_PREFIX)
        store = self.store
        memory = KEY_COST + STREAM_COST + len(name)
        key = StreamKey(name, store.epoch, self.entry.index, store.flushes, {}, Producers(), memory, floor=floor)
        channel.stream, key.log_name, key.is_on_disk = key, channel.name, channel.is_on_disk
        key.created = self.entry.index if store.level >= HTTP_STREAMS else 0
        self.add(key)
        return key

    def adopt(self, key: Key) -> None:
        """Adds a key that is restored, is renamed or replaces another, with its expiry and without an event."""
        self.add(key, is_new=False)
        if type(key) is StreamKey and key.writer is not None:
            self.leases.hold(key.name, key.writer, self.entry.index)
        if key.expire_ms != NO_EXPIRY:
            self._expiries.enter(key)

    def remove(self, key: Key) -> None:
        """Deletes a key; with a stream also its messages."""
        self.leave(key)
        if isinstance(key, StreamKey):
            channel = self.store.get(key.log_name)
            assert channel is not None
            make_implicit(self.store, channel, self.entry.time_ms)

    def flush(self) -> None:
        """Deletes all keys at once. Later entries free them."""
        self.flushed += filter(None, self.partitions)
        self.partitions = [{} for _ in range(PARTITIONS)]
        self.store.flushes += 1
        self.store.database_flushes = {}
        self.entry.has_flush = True
        self.count = 0
        self.others = {}
        self.store.charge(-self.store.key_bytes)
        self.store.key_bytes = 0
        self.store.ledger.clear_keys()
        self.store.stream_key_bytes = 0
        self._expiries.clear()
        self.leases.clear()

    def _unhide(self, name: bytes) -> None:
        """Frees the messages of a name's stream, if FLUSHALL has deleted it."""
        channel = self.store.log_of(name)
        if channel is not None and self.store.is_hidden(channel):
            make_implicit(self.store, channel, self.entry.time_ms)

    def _free(self, key: Key) -> None:
        """Removes a key that has expired, with its event, or one that FLUSHDB has deleted."""
        flush = self.store.flush_of(key) if self.store.database_flushes else None
        self.remove(key)
        if flush is None:
            self.entry.expired += 1
            self.event("x", "expired", key.name)
