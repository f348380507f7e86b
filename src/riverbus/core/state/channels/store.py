"""Stores the channels of a shard, and enforces retention by dropping messages for age, memory limits or changed rules.

A published message is appended to its channel by the base class in the Rust extension, and stays there as history for
subscribers that lag or resume. This module creates the channels and decides what to drop. Every replica must drop the
same messages, so all decisions depend only on the log. Each entry does a bounded amount of this work, so a limit may be
exceeded briefly.

*Age.* A `Window` is a channel rule that is in force. Each window keeps its channels in a heap, keyed by the time of the
newest message in each channel's oldest chunk, and the sweep frees expired chunks from the top of the heap. A heap key
may be too low but never too high, and is corrected only when it reaches the top. Appending to a busy channel therefore
costs no heap operation. Disk channels are in no heap, and catalog.py manages them.

*Memory.* If the shard exceeds its memory limit, the largest channels of the largest tenant lose their oldest chunks
(accounts.py, ranking.py). So do those of an app that exceeds its `storage`.

*Rules.* A change of rules retires all windows, and later entries gradually migrate the channels to the new windows.

An idle, empty channel is replaced with a tombstone that records its last ID, so that a resuming subscriber can tell
whether it missed messages. The oldest tombstones are eventually dropped, and `floor` is the highest ID among them.
Each tenant also has a floor of its own, so that the many channels of one app cause no gaps in the others.
"""

from __future__ import annotations

from bisect import bisect
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from heapq import heappush
from typing import Any, Protocol
from zlib import crc32

from riverbus._native import CHANNEL_COST, CHUNK_COST, Account, Archive, Channel, NotYet, Volume
from riverbus.commands import APART_PREFIX, Sweep
from riverbus.core.loop.cold_reads import Gate, Midway
from riverbus.core.model.levels import LARGEST_FIRST, SHARED_TOMBSTONES
from riverbus.core.model.long_names import weight_of
from riverbus.core.model.reserves import reserve_of
from riverbus.core.model.rule_index import RuleIndex
from riverbus.core.model.rules import APART, MEMORY, UNLIMITED, Rules
from riverbus.core.model.shortages import Shortage
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.state.accounts import Accounts, StoredBytes
from riverbus.core.state.channels.base import BaseStore
from riverbus.core.state.channels.catalog import Catalog
from riverbus.core.state.channels.channel import check_invariants, last_id_without_key
from riverbus.core.state.channels.ranking import Ranking, rank_of
from riverbus.core.state.channels.tombstones import Tombstones, unpack
from riverbus.core.state.channels.windows import PastCut, PastCuts, RestoreGaps, Window
from riverbus.limits import RETAINED_BYTES_PER_TOMBSTONE, TOMBSTONES_MAX, TOMBSTONES_MIN
from riverbus.messages import ID_MIN, MessageId

SWEEP_STEPS = 256  # the number of channels that one entry's sweep examines
EVICT_STEPS = 512  # chunks that one entry may evict, beyond those that offset the memory it added
SHARE_STEPS = 4096  # replaces EVICT_STEPS when the shard's quota is set; frees tens of MB in a few ms
RANKED_FROM = 0.75  # the eviction ranking is built gradually once memory use passes this fraction of the limit
MIGRATE_STEPS = 256
CHUNKS_PER_STEP = 64  # the sweep drops at most this many chunks of one channel at a time
CHUNKS_PER_ENTRY = 1024  # a sweep or migration stops after this many chunks, and the next entry continues
FREED_PER_ENTRY = 256  # the minimum number of dropped chunks that one entry returns to the allocator
_NO_GROWTH = StoredBytes()


class Snapshot(Protocol):
    """The part of a `SnapshotWriter` that the store uses."""

    def preserve(self, channel: Channel) -> None:
        """Saves a copy of a channel that is about to change, if the snapshot still needs it."""

    def preserve_key(self, key: Any) -> None:
        """Saves a copy of a key that is about to change, if the snapshot still needs it."""

    def discard_some(self) -> bool:
        """Frees a bounded part of an aborted snapshot. Returns True once nothing is left."""


class Store(BaseStore):
    """Stores the channels of a shard, and enforces their retention rules and the shard's memory limit.

    The counters are exact after each entry. `memory_max` limits `memory_bytes`, except for the reserves described in
    model/reserves.py.
    """

    def __init__(self, rules: Rules, volume: Volume | None = None) -> None:
        self.catalog = Catalog(self, Archive(volume or Volume.in_memory(0)))
        self.rules = rules  # for `on_level`
        super().__init__(self.catalog.archive.volume, [{} for _ in range(PARTITIONS)], RestoreGaps())
        self.accounts = self.ledger = Accounts()
        self.refusals = Counter[Shortage]()  # not replicated
        self.gate = Gate()
        self.past_cuts = PastCuts()
        self.stored_budget = 0  # the disk limit for all shards together; `stored_max` is this shard's quota
        self.last_sweep = Sweep()  # the most recent sweep that had names to process; not replicated
        self.ranking = Ranking(self.partitions, self.accounts.number_of)
        self._evict_steps = EVICT_STEPS  # the limit for the entry that is being applied
        self.channels = 0
        self.share = 0  # the shard's memory quota as set by the leader; if 0, the rules determine the limit
        self.tombstones = Tombstones(PARTITIONS)
        self.floor = ID_MIN
        self.start = ID_MIN  # the shard assigns only IDs above this (`level_set` in state/cluster.py)
        self.due_ms = UNLIMITED  # no message expires before this time
        self.snapshot: Snapshot | None = None
        self.aborted: list[Snapshot] = []
        self.generation = 0
        self.retired: list[Window] = []  # windows of earlier rules that still contain channels
        self.next_rules: Rules | None = None
        self._take_rules(rules)

    # --- rules --------------------------------------------------------------------------------------------------------

    def _take_rules(self, rules: Rules) -> None:
        """Puts channel rules into force, with a new retention window for each rule."""
        self.rules = rules
        self.memory_max = self.share or rules.shard_bytes_max
        index = self.rule_index = RuleIndex(rules)
        self.windows = [Window(rule, self.generation) for rule in index.in_order]  # in the order of their keys
        self._windows = dict(zip(index.keys, self.windows, strict=True))
        self._keys = index.keys.copy()
        self.window_ms_max = max(rule.window_ms for rule in rules.in_order)
        # If any rule has durability `memory`, the nodes must report to each other which entries they hold in memory.
        self.has_memory_rules = any(rule.durability == MEMORY for rule in rules.in_order)
        self.may_have_apart |= any(rule.streams == APART for rule in rules.in_order)
        self.on_level()

    def on_level(self) -> None:
        self.is_all_apart = all(rule.streams_at(self.level) == APART for rule in self.rules.in_order)

    @property
    def latest_rules(self) -> Rules:
        """The newest channel rules. They may still be pending until all channels have migrated to the previous
        rules.
        """
        return self.next_rules or self.rules

    def change_rules(self, rules: Rules, time_ms: int) -> None:
        """Replaces the channel rules.

        Later entries migrate the channels to the new rules. A further change waits until that migration has finished.
        """
        if self.retired:
            self.next_rules = rules
        elif rules != self.rules:
            for window in self.windows:
                window.is_retired = True
                window.cut_ms = self.restore_gaps.cut_ms(time_ms, window.age_ms)
            if self.catalog.channels:
                patterns = tuple(rule.match for rule in self.rule_index.in_order)
                cuts = [self.restore_gaps.cut_ms(time_ms, age_ms) for age_ms in self.rule_index.longest_ages_ms()]
                self.past_cuts = self.past_cuts.with_change(PastCut(time_ms, patterns[:-1], tuple(cuts)))
            self.retired = [window for window in self.windows if window.heap]
            self.generation += 1
            self._take_rules(rules)

    def forget_messages(self) -> None:
        for window in (*self.retired, *self.windows):
            window.is_retired = True
            window.cut_ms = UNLIMITED
        self.retired = [window for window in (*self.retired, *self.windows) if window.heap]
        self.generation += 1
        self.wipes += 1
        self._take_rules(self.rules)

    def take_share(self, size: int) -> None:
        """Sets the shard's memory quota. This entry evicts much of the excess, and later entries evict the rest."""
        self.share = self.memory_max = max(1, size)
        if self.level >= LARGEST_FIRST:
            self._evict_steps = SHARE_STEPS
        else:
            self._evict_oldest(SHARE_STEPS)

    def window_for(self, name: bytes) -> Window:
        key = self.rule_index.key_of(name)
        if (window := self._windows.get(key)) is None:  # replicas may differ in these, but only while they are empty
            window = self._windows[key] = Window(self.rule_index.rule(key), self.generation)
            self._keys.insert(at := bisect(self._keys, key), key)
            self.windows.insert(at, window)
        return window

    def disk_cut_ms(self, name: bytes, time_ms: int) -> int:
        return max(self.past_cuts.cut_ms(name), self.restore_gaps.cut_ms(time_ms, self.window_for(name).age_ms))

    @property
    def has_deleted(self) -> bool:
        """True if disk streams deleted by FLUSHALL or FLUSHDB are waiting for a sweep."""
        return self.hidden > 0 or any(flush.is_only_on_disk for flush in self.database_flushes.values())

    def on_freed(self, hidden: Channel) -> None:
        if hidden.name in self.catalog.pinned:
            del self.catalog.pinned[hidden.name]
        else:
            self.hidden -= 1

    # --- entries that span several turns ------------------------------------------------------------------------------

    @contextmanager
    def between_steps(self) -> Iterator[None]:
        """Temporarily allows lookups during a paused entry, so that the data for its next step can be prefetched."""
        was_midway, self.is_midway = self.is_midway, False
        try:
            yield
        finally:
            self.is_midway = was_midway

    def refuse_lookup(self) -> None:
        """Rejects a lookup during a paused entry: raises NotYet if the caller can retry later, or else Midway."""
        if not self.volume.may_block:
            raise NotYet(self.gate)
        self.gate.refused += 1
        raise Midway("the shard is applying a long entry")

    # --- the channels -------------------------------------------------------------------------------------------------

    def load(self, name: bytes) -> Channel | None:
        return self.catalog.load(name)

    def create(self, name: bytes, time_ms: int, on_disk: bool = False) -> Channel:
        packed = self.tombstones.pop(name)
        last = self._floor_of(name) if packed is None else unpack(packed)
        window = self.window_for(name)
        # All future messages have a time of `time_ms` or later, so this heap key is not too high.
        channel = Channel(time_ms, name, window, None if on_disk else window, self.epoch, last)
        self.channels += 1
        if on_disk:
            self.catalog.add(channel)
        else:
            self._insert(channel)
            self.enqueue(channel, window)
        return channel

    def _insert(self, channel: Channel) -> None:
        name = channel.name
        self.partitions[crc32(name) % PARTITIONS][name] = channel
        self.hold(channel, CHANNEL_COST + len(name))
        if self.ranking.heaps:
            self.ranking.changed.add(name)

    @property
    def disk_archive(self) -> Archive:
        return self.catalog.archive

    def to_disk(self, old: Channel) -> Channel:
        """Converts a memory channel to a disk channel. Returns a new object, since a heap may still hold the
        old one.
        """
        self.preserve(old)
        if old.home is not None:
            old.home.remove(old)
        self.hold(old, -old.memory())
        del self.partitions[crc32(old.name) % PARTITIONS][old.name]
        channel = Channel(old.queued, old.name, self.window_for(old.name), None, self.epoch, ID_MIN)
        channel.take_messages(old)
        channel.is_explicit, channel.stream = old.is_explicit, old.stream
        self.catalog.add(channel)
        return channel

    def to_memory(self, channel: Channel) -> None:
        """Converts an empty disk channel that is not a stream to a memory channel. The channel is not put in a heap
        yet.
        """
        self.catalog.remove(channel)
        channel.rule = self.window_for(channel.name)
        self._insert(channel)

    def enqueue(self, channel: Channel, window: Window) -> None:
        heappush(window.heap, channel)
        self.due_ms = min(self.due_ms, self.restore_gaps.due_ms(channel.queued, window.age_ms))

    def forget(self, channel: Channel) -> None:
        """Drops an idle channel and all its messages. A tombstone keeps the channel's last ID for a while."""
        assert not channel.is_explicit
        self.discard(channel)
        self.hold(channel, -CHANNEL_COST - len(channel.name))
        del self.partitions[crc32(channel.name) % PARTITIONS][channel.name]
        self.channels -= 1
        self.tombstones.add(channel.name, channel.last_ms << 64 | channel.last_seq)
        most = TOMBSTONES_MAX
        if self.level >= SHARED_TOMBSTONES:
            most = min(most, max(TOMBSTONES_MIN, self.rules.shard_bytes_max // RETAINED_BYTES_PER_TOMBSTONE))
        most = max(most, self.tombstones.weight - 2 * weight_of(channel.name))  # shrink gradually to a lowered limit
        while self.tombstones.weight > most:
            name, packed = self.tombstones.pop_oldest()
            self.floor = max(self.floor, last := unpack(packed))
            self.accounts.raise_floor(name, last)

    def adopt(self, channel: Channel) -> None:
        """Adds a channel that was read from a snapshot. Its chunks follow through `adopt_chunk`."""
        self.may_have_apart |= channel.name.startswith(APART_PREFIX)
        self.partitions[crc32(channel.name) % PARTITIONS][channel.name] = channel
        self.channels += 1
        self.messages += channel.length
        self.bytes += channel.retained_bytes
        self.hold(channel, CHANNEL_COST + len(channel.name) + len(channel.tail))
        if channel.home is not None:
            self.enqueue(channel, channel.home)
        if self.ranking.heaps:
            self.ranking.changed.add(channel.name)
            self.ranking.catch_up()

    def adopt_chunk(self, channel: Channel, chunk: bytes) -> None:
        if channel.chunks is None:
            channel.chunks = []
        channel.chunks.append(chunk)
        self.hold(channel, len(chunk) + CHUNK_COST)

    def dropped_id(self, log_name: bytes) -> MessageId:
        """Returns the ID of the last message that a log has dropped, or 0-0 if the log has no state and no
        tombstone.
        """
        may_have_state = self.may_have_apart or not log_name.startswith(APART_PREFIX)
        if may_have_state and (channel := self.get(log_name)) is not None:
            return channel.dropped_id
        packed = self.tombstones.get(log_name)
        return ID_MIN if packed is None else unpack(packed)

    def last_id(self, name: bytes, time_ms: int) -> MessageId:
        """Returns an upper bound on all IDs that the channel ever had. Without state or a tombstone, that is
        its tenant's floor.
        """
        channel = self.get(name)
        if channel is not None:
            return last_id_without_key(channel, time_ms) if self.is_deleted(channel) else channel.last_id
        packed = self.tombstones.get(name)
        return self._floor_of(name) if packed is None else unpack(packed)

    def _floor_of(self, name: bytes) -> MessageId:
        floors = self.accounts.floors
        return floors[self.accounts.tenants.owners.find(name)] if floors else self.floor

    def preserve(self, channel: Channel) -> None:
        """Prepares a channel for modification: a snapshot in progress may need a copy, and the rank may change."""
        if self.ranking.heaps:
            self.ranking.changed.add(channel.name)
        if channel.epoch != self.epoch:
            if channel.is_on_disk:
                self.catalog.mark(channel.name)
            elif self.snapshot is not None:
                self.snapshot.preserve(channel)
            channel.epoch = self.epoch

    # --- expiry and eviction ------------------------------------------------------------------------------------------

    @property
    def reserve(self) -> int:
        """The size of each reserve (model/reserves.py).

        It is based on an equal division of memory among the shards, because the shard's actual quota may be almost
        zero.
        """
        return reserve_of(self.rules.shard_bytes_max, self.level)

    @property
    def growth(self) -> StoredBytes:
        return _NO_GROWTH

    @property
    def memory_budget(self) -> int:
        """The shard's quota, or its equal part of the node's memory if other shards have left it less."""
        return max(self.memory_max, self.rules.shard_bytes_max)

    def refuse(self, shortage: Shortage) -> bool:
        self.refusals[shortage] += 1
        return super().refuse(shortage)

    @property
    def history_ceiling(self) -> int:
        """The value of `memory_bytes` above which messages are evicted from channels."""
        return max(self.memory_max, self.explicit_bytes + self.reserve)

    @property
    def budgeted_bytes(self) -> int:
        """`memory_bytes`, excluding the history that only the history reserve or an equal share keeps."""
        kept = self.history_ceiling if self._to_trim() is not None else self.memory_bytes
        in_reserve = min(self.memory_bytes, kept) - max(self.memory_max, self.explicit_bytes)
        return self.memory_bytes - max(0, in_reserve)

    def _to_trim(self) -> Account | None:
        """Returns the tenant that must lose history next, because of its own `storage` or the shard's memory."""
        accounts = self.accounts
        if accounts.has_caps and (over_cap := accounts.first_over_cap()) is not None:
            return over_cap
        is_short = self.memory_bytes > self.memory_max and self.memory_bytes > self.history_ceiling
        return accounts.to_trim(self.memory_budget) if is_short else None

    def expire_due(self, time_ms: int) -> None:
        """Frees a bounded amount of the messages that are too old, or that new rules no longer retain."""
        if self.retired:
            self._migrate()
        if time_ms >= self.due_ms:
            self._sweep(time_ms)

    def make_room(self, time_ms: int, memory_before: int) -> None:
        """Finishes an entry: evicts messages above the shard's memory limit, and frees dropped chunks, in
        bounded work.
        """
        if self.ranking.changed:
            self.ranking.catch_up()
        if self.memory_bytes > RANKED_FROM * self.memory_max or self.accounts.has_caps:
            if self.level >= LARGEST_FIRST:
                self.prepare_ranking(self.memory_bytes)
                self._evict_largest(self._evict_steps, memory_before)
            else:
                self._evict_oldest(EVICT_STEPS)
        self._evict_steps = EVICT_STEPS
        if self.aborted and self.aborted[-1].discard_some():
            self.aborted.pop()
        if self.retired or self.next_rules is not None:
            self._after_migration(time_ms)
        garbage = self.garbage
        if garbage:
            del garbage[-(FREED_PER_ENTRY + len(garbage) // 64) :]

    def prepare_ranking(self, memory: int) -> None:
        """Extends the eviction ranking as memory fills up, so that the ranking is complete when the limit is
        reached.
        """
        self.ranking.cover(int(PARTITIONS * (memory / self.memory_max - RANKED_FROM) / (1 - RANKED_FROM)))

    def _pop(self, window: Window) -> Channel | None:
        """Pops the channel that expires first from a window's heap, and prepares the channel for modification.

        Returns None if the channel has become a stream, in which case it stays out of the heap.
        """
        channel = window.pop()
        self.preserve(channel)
        if channel.is_explicit:
            channel.home = None
            return None
        return channel

    def requeue(self, channel: Channel) -> None:
        window = channel.home
        if window is None or channel.key() >= channel.queued:
            return
        heap = window.heap
        at = next(at for at, each in enumerate(heap) if each is channel)  # takes a few milliseconds in a large heap
        channel.queued = channel.key()
        while at and channel < heap[above := (at - 1) // 2]:
            heap[at] = heap[above]
            at = above
        heap[at] = channel
        self.due_ms = min(self.due_ms, self.restore_gaps.due_ms(channel.queued, window.age_ms))

    def _migrate(self) -> None:
        """Moves a bounded number of channels from retired windows to the windows of the current rules."""
        enough = len(self.garbage) + CHUNKS_PER_ENTRY
        for _ in range(MIGRATE_STEPS):
            self.retired = [window for window in self.retired if window.heap]
            if not self.retired or len(self.garbage) >= enough:
                break
            retired = min(self.retired, key=_top)
            channel = self._pop(retired)
            if channel is not None:
                window = self.renew(channel) if channel.rule.is_retired else channel.rule
                self.trim(channel, 0, 0)
                is_over = channel.length > window.count or channel.retained_bytes > window.bytes
                self.push(channel, retired if is_over else window)

    def _after_migration(self, time_ms: int) -> None:
        """Drops the retired windows that have no channels left. After the last one, starts any pending change
        of rules.
        """
        self.retired = [window for window in self.retired if window.heap]
        if not self.retired and self.next_rules is not None:
            rules, self.next_rules = self.next_rules, None
            self.change_rules(rules, time_ms)

    def _sweep(self, time_ms: int) -> None:
        """Frees expired messages in a bounded number of channels, and records when the next messages expire."""
        steps = SWEEP_STEPS
        enough = len(self.garbage) + CHUNKS_PER_ENTRY
        windows = [window for window in self.windows if window.heap]
        for window in windows:
            heap = window.heap
            cut_ms = self.restore_gaps.cut_ms(time_ms, window.age_ms)
            while steps and heap and heap[0].queued <= cut_ms and len(self.garbage) < enough:
                steps -= 1
                channel = self._pop(window)
                if channel is not None:
                    self._sweep_channel(channel, window, cut_ms)
        heads = (self.restore_gaps.due_ms(each.heap[0].queued, each.age_ms) for each in windows if each.heap)
        self.due_ms = min(heads, default=UNLIMITED)

    def _sweep_channel(self, channel: Channel, window: Window, cut_ms: int) -> None:
        """Frees a channel's expired messages, and drops the channel if it is then empty and idle."""
        self.expire(channel, cut_ms, CHUNKS_PER_STEP)
        if not channel.length and channel.last_ms <= cut_ms:
            self.forget(channel)
        else:
            self.push(channel, window)

    def _evict_largest(self, steps: int, memory_before: int) -> None:
        """Drops the oldest chunks of the largest channels for as long as a tenant must lose history.

        `steps` is counted down only after the entry has freed as much as it added, so that eviction keeps up with any
        publish rate.
        """
        cut = self.cut
        channel, rank = None, b""
        while steps and (account := self._to_trim()) is not None:
            if channel is None or rank_of(channel) != rank or self.accounts.number_of(channel.name) != account.number:
                channel = self.ranking.first(account.number)
                assert channel is not None
                self.preserve(channel)
                rank = rank_of(channel)
            steps -= self.memory_bytes <= memory_before
            is_short = self.memory_bytes > self.history_ceiling  # otherwise only the app's own limit is exceeded
            if channel.length and is_short:
                cut.memory_ms = max(cut.memory_ms, channel.key())
            before = self.dropped
            if channel.has_chunks:
                self.drop_chunk(channel)
            else:
                assert channel.home is not None
                channel.home.remove(channel)
                self.forget(channel)
                channel = None
            if is_short:
                cut.memory += self.dropped - before
            else:
                cut.bytes += self.dropped - before

    def _evict_oldest(self, steps: int) -> None:
        """Drops the shard's oldest chunks while it is over its limit. Used only below format version LARGEST_FIRST."""
        cut, before = self.cut, self.dropped
        for _ in range(steps):
            windows = [window for window in (*self.retired, *self.windows) if window.heap]
            if self.memory_bytes <= self.memory_max or not windows:
                break
            window = min(windows, key=_top)
            channel = self._pop(window)
            if channel is None:
                continue
            if channel.key() == channel.queued:
                if channel.length:
                    cut.memory_ms = max(cut.memory_ms, channel.queued)
                if not channel.has_chunks:
                    self.forget(channel)
                    continue
                self.drop_chunk(channel)
            self.push(channel, window)
        cut.memory += self.dropped - before

    def next_due_ms(self, time_ms: int) -> int | None:
        """Returns the time from which an empty entry would free something: `time_ms` means now, and None means
        never.
        """
        may_be_over = self.memory_bytes > self.memory_max or self.accounts.has_caps
        if self.retired or self.garbage or (may_be_over and self._to_trim() is not None):
            return time_ms
        return self.due_ms if self.due_ms < UNLIMITED else None

    def __iter__(self) -> Iterator[Channel]:
        for partition in self.partitions:
            yield from partition.values()
        yield from self.catalog.scan(0, PARTITIONS)

    def invariants(self, keyspace_memory: int) -> None:
        channels = list(self)
        for channel in channels:
            check_invariants(channel, bool(self.restore_gaps.gaps) or self.restore_gaps.is_due)
        self.catalog.invariants([channel for channel in channels if channel.is_on_disk])
        homes = {id(channel): channel.home for channel in channels}
        windows = (*self.retired, *self.windows)
        assert all(window.heap[0].home is window for window in windows if window.heap)
        queued = [(window, channel) for window in windows for channel in window.heap if channel.home is not None]
        assert len(queued) == sum(home is not None for home in homes.values())
        for window, channel in queued:
            assert homes[id(channel)] is window
            assert self.restore_gaps.due_ms(channel.queued, window.age_ms) >= self.due_ms or window.is_retired
        assert len(channels) == self.channels
        assert sum(channel.length for channel in channels) == self.messages
        assert sum(channel.retained_bytes for channel in channels) == self.bytes
        explicit = sum(channel.memory() for channel in channels if channel.is_explicit)
        assert sum(channel.memory() for channel in channels) + keyspace_memory == self.memory_bytes
        assert explicit + keyspace_memory == self.explicit_bytes
        assert all(channel.home is not None or channel.is_explicit or channel.is_on_disk for channel in channels)
        self.ranking.invariants()
        self.tombstones.invariants()
        assert not any(channel.name in self.tombstones for channel in channels)
        assert len(self.tombstones) <= TOMBSTONES_MAX


def _top(window: Window) -> tuple[int, bytes]:
    channel = window.heap[0]
    return channel.queued, channel.name
