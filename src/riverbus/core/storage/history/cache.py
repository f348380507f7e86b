"""Keeps the cached disk channels of all shards within `limits.cache`, using flushes, eviction and backpressure.

Only data that has been flushed can be evicted. When unflushed data nearly fills the cache, a leader first delays writes
and then rejects them (consensus/disk_watch.py). A follower, or a replica that is replaying its log, cannot reject
committed entries. Such a replica stops applying entries instead, and they wait in the log.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial

from riverbus import limits
from riverbus.core.consensus.disk_watch import DiskWatch
from riverbus.core.consensus.replica import Replica
from riverbus.core.consensus.shard import Shard
from riverbus.core.loop.disk_jobs import Storage
from riverbus.core.loop.timers import Timers
from riverbus.core.state.channels.catalog import Catalog
from riverbus.limits import FLUSH_RETRY_S

_PAGES_SHARE = 1 / 8  # of the cache, for what was read from trees. The engine's blocks take as much
_RESIDENT_SHARE = 3 / 4
# Shares of the resident part:
_FLUSH_AT = 1 / 3
_LAGGING_AT = 5 / 6
_EVICT_TO = 2 / 3  # Python and libc have a heap each, and neither can use what the other one has freed
_CHECK_EVERY = 1 / 256

# Both kinds of steps grow with the work that was applied, so that no load outruns them.
_EVICT_STEPS_MIN = 512
_EVICT_STEPS_PER_WORK = 4
_WORK_PER_FLUSH_STEP = 128


class Flusher:
    """Flushes a shard without taking a snapshot, which would cost as much as its state in memory is large.

    Such a flush frees memory, but makes nothing durable: until a snapshot names its trees, a start replays the log.
    """

    def __init__(self, shard: Shard, storage: Storage, timers: Timers, wake: Callable[[], None]) -> None:
        """Creates the flusher of a shard. It calls `wake` when `step` has work."""
        self.shard = shard
        self._start = partial(storage.run, lane="flush", done=wake)
        self._timers = timers
        self._wake = wake
        self._steps: Iterator[bytes] | None = None
        self._index = 0
        self._retry_at = 0.0
        self.flushed_index = 0  # the archive has at least the entries up to this one

    @property
    def catalog(self) -> Catalog:
        return self.shard.replica.machine.catalog

    @property
    def may_begin(self) -> bool:
        return not (self.catalog.is_flushing or self.catalog.store.is_midway) and self._timers.now >= self._retry_at

    def begin(self) -> None:
        """Begins to flush the shard's changed history to disk, if `may_begin`."""
        if self.may_begin:
            self.catalog.begin_flush(with_pinned=False)
            self._steps = self.catalog.finish_flush(self._start)
            self._index = self.shard.replica.applied_index
            self._wake()

    def step(self) -> bool:
        """Advances the flush that is under way, also that of a snapshot. False if there was nothing to do."""
        catalog = self.catalog
        if not catalog.is_flushing or catalog.is_waiting:
            return False
        if self._steps is None:
            is_busy = self.shard.keeper.is_busy
            self.shard.keeper.on_turn()
            return is_busy
        try:
            next(self._steps)
        except StopIteration:
            self._steps = None
            self.flushed_index = self._index
        except OSError:
            catalog.abort_flush()
            self._steps = None
            self._retry_at = self._timers.now + FLUSH_RETRY_S
        return True

    def on_replaced(self, old: Catalog) -> None:
        old.abort_flush()
        self._steps = None
        self.flushed_index = 0


class Cache:
    """Keeps the memory of all shards' disk channels within `limits.cache`."""

    def __init__(self, shards: Sequence[Shard], storage: Storage, timers: Timers, disk: DiskWatch) -> None:
        self.flushers = [Flusher(shard, storage, timers, self.wake) for shard in shards]
        self.has_turn = False
        self._shards = shards
        self._storage = storage
        self._timers = timers
        self._disk = disk
        self._check_at = [0.0] * len(shards)  # resident bytes
        self._work = 0  # applied since the last `on_turn`
        self._limit_pages()

    @property
    def resident_bytes(self) -> int:
        return sum(each.catalog.store.resident_bytes for each in self.flushers)

    @property
    def unwritten_bytes(self) -> int:
        return sum(each.catalog.unwritten_bytes for each in self.flushers)

    @property
    def _resident_bytes_max(self) -> float:
        return _RESIDENT_SHARE * self._storage.cache_bytes

    @property
    def _pressure(self) -> float:
        """Returns the share of the cache that can't be evicted, because it is not flushed yet. At 1 it is full."""
        return self.unwritten_bytes / max(self._resident_bytes_max, limits.UNFLUSHED_BYTES_MIN)

    def wake(self) -> None:
        self.has_turn = True
        self._shards[0].mark()

    def on_tick(self) -> None:
        for flusher in self.flushers:
            if flusher.catalog.store.resident_bytes:
                self.has_turn = True
                if flusher.catalog.failure is not None:
                    flusher.begin()

    def on_replaced(self, shard: int, old: Catalog) -> None:
        self.flushers[shard].on_replaced(old)
        self._limit_pages()

    def _limit_pages(self) -> None:
        for each in self.flushers:
            each.catalog.archive.limit_cache(int(_PAGES_SHARE * self._storage.cache_bytes / len(self._shards)))

    def on_applied(self, replica: Replica, work: int) -> None:
        """Evicts channels if an entry has grown the cache, and stalls a follower or a replay that has filled it.

        A replay applies much within one turn, so this can't wait for its end.
        """
        self._work += work
        if replica.machine.keyspace.store.resident_bytes > self._check_at[replica.shard]:
            self._evict(_EVICT_STEPS_MIN + _EVICT_STEPS_PER_WORK * work)
            if self._pressure >= 1 and not (replica.is_leader and replica.has_committed_in_term):
                replica.stall()
            self.wake()

    def on_turn(self) -> None:
        """Advances and begins flushes, evicts channels, and updates the backpressure."""
        work, self._work = self._work, 0
        self.has_turn = False
        for flusher in self.flushers:
            for _ in range(1 + work // _WORK_PER_FLUSH_STEP):
                if not flusher.step():
                    break
                self.wake()
        self._maybe_flush()
        if self._evict(_EVICT_STEPS_MIN):
            self.wake()
        self._push_back()

    def _maybe_flush(self) -> None:
        """Flushes the shard with the most unflushed bytes when that is due, by a snapshot if that is worthwhile."""
        total = sum(each.catalog.unflushed_bytes for each in self.flushers)
        if total < max(_FLUSH_AT * self._resident_bytes_max, limits.FLUSH_BYTES_MIN):
            return
        flusher = max(self.flushers, key=lambda each: each.catalog.unflushed_bytes)
        if not flusher.may_begin:
            return
        keeper = flusher.shard.keeper
        may_snapshot = flusher.catalog.failure is None and all(each.keeper.writer is None for each in self._shards)
        prefers_snapshot = may_snapshot and (keeper.is_worthwhile or self._disk.is_log_too_large)
        if prefers_snapshot and keeper.begin(self._timers.now):
            self.wake()
        else:
            flusher.begin()
        flusher.shard.mark()

    def _evict(self, steps: int) -> bool:
        """Evicts channels of the fullest shard if the cache is above its target. True if it has freed something."""
        catalogs = [each.catalog for each in self.flushers]
        before = self.resident_bytes
        if (excess := before - int(_EVICT_TO * self._resident_bytes_max)) > 0:
            fullest = max(
                (each for each in catalogs if each.store.resident_bytes), key=lambda each: each.evictable_bytes
            )
            fullest.evict(max(0, fullest.store.resident_bytes - excess), steps)
        growth = _CHECK_EVERY * self._resident_bytes_max
        self._check_at = [each.store.resident_bytes + growth for each in catalogs]
        return self.resident_bytes < before

    def _push_back(self) -> None:
        """Reports to `DiskWatch` whether flushes lag, and resumes replicas and proposals once there is room."""
        pressure = self._pressure
        could_propose = self._disk.may_propose
        self._disk.on_flushes(self._timers.now, pressure >= _LAGGING_AT, self.failure)
        for shard in self._shards:
            if shard.replica.is_stalled and pressure < 1:
                shard.replica.resume()
            if self._disk.may_propose and not could_propose:
                shard.mark()
        # The job of a snapshot's flush wakes only its keeper.
        self.has_turn |= pressure >= _LAGGING_AT

    @property
    def failure(self) -> str | None:
        return next(filter(None, (each.catalog.failure for each in self.flushers)), None)
