"""Coordinates the maintenance of all shards' LSM trees, divides free disk space among them, and deletes unused trees.

A node runs at most one compaction of layers and one compaction of segments (compactor.py) at a time, and the shards
take turns.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from contextlib import suppress

from riverbus._native import Tree
from riverbus.core.consensus.disk_watch import DiskWatch, HistoryRoom
from riverbus.core.consensus.shard import Shard
from riverbus.core.loop.disk_jobs import Storage, Worker
from riverbus.core.loop.timers import Timers
from riverbus.core.model.status import HistoryStatus
from riverbus.core.state.machine import StateMachine
from riverbus.core.storage.history.cache import Cache
from riverbus.core.storage.history.compactor import KINDS, Compactor, Erasure, Kind, trees_of
from riverbus.core.storage.history.repair import Scrub

_PERIOD_S = 1.0
_RESUME_S = 30.0  # after a start, the trees of an interrupted transfer wait so long for it to resume


class HistoryMaintenance:
    """Drives the cache, compactions, erasures and scrub of all shards' history on disk."""

    def __init__(self, shards: Sequence[Shard], storage: Storage, timers: Timers, disk: DiskWatch) -> None:
        self.cache = Cache(shards, storage, timers, disk)
        self.scrub = Scrub(storage, timers)
        self._compactors = [Compactor(each, storage, timers) for each in self.cache.flushers]
        self._erasures = list(map(Erasure, self.cache.flushers, self._compactors))
        self._collector = Worker(storage, "collect", timers)
        self._shards = shards
        self._storage = storage
        self._timers = timers
        self._disk = disk
        self._turns = {kind: deque(range(len(shards))) for kind in KINDS}
        self._poll_at = 0.0
        self._collect_from: float | None = None
        self._replaced_flushes = 0
        self._progress = 0  # flushes and compactions, at the last poll

    @property
    def is_erasing(self) -> bool:
        return any(each.is_waiting for each in self._erasures)

    @property
    def _flushes(self) -> int:
        return self._replaced_flushes + sum(each.catalog.flushes for each in self.cache.flushers)

    def _live(self) -> dict[int, Tree]:
        return trees_of(*(each.archive for each in self._compactors))

    def _named(self) -> dict[int, Tree]:
        """Returns the trees that snapshots name, by id."""
        return trees_of(*(archive for shard in self._shards for archive in shard.keeper.archives.values()))

    def _unused(self) -> set[int]:
        """Returns the ids of the trees on disk that no shard's present state has. Raises OSError."""
        return set(self._storage.volume.ids()).difference(self._live())

    def on_replaced(self, shard: int, old: StateMachine) -> None:
        self._replaced_flushes += old.catalog.flushes
        self.cache.on_replaced(shard, old.catalog)
        self._erasures[shard].on_replaced()

    def on_tick(self) -> None:
        self.cache.on_tick()
        now = self._timers.now
        progress = self._flushes + sum(each.compactions for each in self._compactors)
        is_due = now >= self._poll_at
        is_erasing = self.is_erasing
        if is_due:
            self._poll_at = now + _PERIOD_S
            self._poll()
        if is_due or is_erasing:
            with suppress(OSError):  # the folder can't be listed now, as when no descriptor is free
                self._remove(self._unused())
        if is_due or is_erasing or progress != self._progress:
            self._progress = progress
            for compactor in self._compactors:
                compactor.find_dead(is_due and self._disk.is_full)
            for kind in KINDS:
                self._compact(kind)

    def _poll(self) -> None:
        """Advances the check of history files for damage, and asks for snapshots that let replaced ones be deleted."""
        self.scrub.poll(self._live())
        is_tight = self._disk.spare_bytes < sum(each.retired_bytes for each in self._compactors)
        is_urgent = self._disk.is_full or is_tight or any(each.awaits_removal for each in self._erasures)
        for compactor in self._compactors:
            compactor.release(is_urgent)

    def _remove(self, unused: set[int]) -> None:
        """Advances the erasures, and starts to delete the trees that nobody holds."""
        for erasure in self._erasures:
            if erasure.is_waiting:
                erasure.go_on(unused)
        if self._may_collect() and self._collector.is_free and unused.difference(self._named()):
            self._collector.run(self._storage.volume.collect())

    def _may_collect(self) -> bool:
        """True if unused trees may be deleted now, because no snapshot transfer is about to need them.

        A fetch holds its trees only while it runs, and a little longer. After a start, it has to find them first.
        """
        now = self._timers.now
        if self._disk.is_full or all(shard.replica.has_committed_in_term for shard in self._shards):
            self._collect_from = now
        elif self._collect_from is None:
            self._collect_from = now + _RESUME_S
        return now >= self._collect_from and not any(shard.install.is_restoring for shard in self._shards)

    def _compact(self, kind: Kind) -> None:
        """Starts a compaction of this kind in the next shard that needs one, unless one is running."""
        if any(each.workers[kind].job is not None for each in self._compactors):
            return
        promised = sum(expected - written for written, expected in (each.progress for each in self._compactors))
        room = max(0, self._disk.compaction_room_bytes - promised)
        turns = self._turns[kind]
        for _ in self._shards:
            turns.rotate()
            compactor = self._compactors[turns[0]]
            if not (worker := compactor.workers[kind]).is_free:
                continue
            if trees := compactor.choose(kind, room, self._disk.is_full):
                compactor.compact(kind, trees)
            elif kind == "segments":
                self._erasures[turns[0]].compact(room)
            if worker.job is not None:
                return
            if worker.is_free:
                worker.failure = None  # what failed is no longer needed

    def room(self) -> HistoryRoom:
        """Returns the free space that the next flushes and compactions need."""
        archives = [each.archive for each in self._compactors]
        layers = max(sum(tree.bytes for tree in each.layers) for each in archives)
        segment = max((tree.bytes for each in archives for tree in each.segments), default=0)
        written, expected = map(sum, zip(*(each.progress for each in self._compactors), strict=True))
        borrowed = written + sum(each.retired_bytes for each in self._compactors)
        return HistoryRoom(self.cache.unwritten_bytes, max(0, max(layers + segment, expected) - borrowed))

    def status(self) -> HistoryStatus:
        stores = [shard.store for shard in self._shards]
        trees = self._live() | self._named()
        return HistoryStatus(
            stored_bytes=sum(each.stored_bytes for each in stores),
            stored_bytes_max=stores[0].stored_budget,
            channels=sum(each.catalog.channels for each in stores),
            messages=sum(each.disk_messages for each in stores),
            file_bytes=sum(tree.bytes for tree in trees.values()),
            trees=len(trees),
            cached_bytes=self.cache.resident_bytes + sum(each.archive.cached_bytes for each in self._compactors),
            cache_bytes_max=self._storage.cache_bytes,
            unflushed_bytes=self.cache.unwritten_bytes,
            flushes=self._flushes,
            compactions=sum(each.compactions for each in self._compactors),
            compacted_bytes=sum(each.compacted_bytes for each in self._compactors),
            blocking_reads=self._storage.volume.blocking_reads,
            damage=[tree.damage for tree in self._live().values() if tree.damage],
        )

    def warnings(self) -> dict[str, str]:
        workers = [self._collector, *(worker for each in self._compactors for worker in each.workers.values())]
        warnings = {}
        if failure := self.cache.failure:
            warnings["flush"] = f"history can't be written to the disk, so it stays in memory: {failure}"
        if failure := next(filter(None, (each.failure for each in workers)), None):
            warnings["compaction"] = f"history can't be compacted, so its disk space is not reclaimed: {failure}"
        return warnings
