"""Takes erased messages (BUS.ERASE) out of one shard's trees. reclaiming.py does that for the log and the snapshots.

A message that was trimmed before may be in any segment. So after a flush, each segment is compacted, which rewrites it
only if it has dead messages. The pass ends when the replaced trees have left the disk: snapshots, long replies,
transfers and backups hold them for a while. A restart begins the pass again. Layers have no payloads.
"""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass
from math import inf

from riverbus._native import Tree
from riverbus.core.storage.history.compactor import Compactor
from riverbus.core.storage.history.flusher import Flusher

_META_KEY = b"cleaned trees"


@dataclass
class _Pass:
    erased: int
    last_flush: int | None = None  # later ones have nothing erased
    clean_flushes: int = 0  # nor have the segments up to this flush
    doomed: Set[int] | None = None


class Erasure:
    def __init__(self, flusher: Flusher, compactor: Compactor) -> None:
        self._flusher = flusher
        self._compactor = compactor
        self._replica = flusher.shard.replica
        self._log = flusher.shard.keeper.log
        self._cleaned = int(self._log.get_meta(self._replica.shard, _META_KEY) or 0)
        self._pass: _Pass | None = None

    @property
    def is_waiting(self) -> bool:
        machine = self._replica.machine
        return machine.keyspace.erased > self._cleaned and machine.keyspace.store.stored_max > 0

    @property
    def awaits_removal(self) -> bool:
        return self._pass is not None and self._pass.doomed is not None

    def on_replaced(self) -> None:
        """The new state's trees may be from a node that has not cleaned them yet."""
        self._pass = None
        if self._cleaned:
            self._record(0)

    def _record(self, erased: int) -> None:
        self._cleaned = erased
        self._log.put_meta(self._replica.shard, _META_KEY, b"%d" % erased)

    def go_on(self, unused: Set[int]) -> None:
        """Call it while `is_waiting`. `unused`: the trees on the disk that no shard's present state has."""
        this = self._pass = self._pass or _Pass(self._replica.machine.keyspace.erased)
        if this.last_flush is None:
            if self._flusher.flushed_index < this.erased:
                self._flusher.begin()
                return
            this.last_flush = self._compactor.archive.manifest[0]
        if this.doomed is not None or self._next_segment() is None:
            this.doomed = unused if this.doomed is None else this.doomed & unused
            if not this.doomed:
                self._pass = None
                self._record(this.erased)

    def _next_segment(self) -> Tree | None:
        if (this := self._pass) is None or this.last_flush is None or this.clean_flushes >= this.last_flush:
            return None
        rest = (tree for tree in self._compactor.archive.segments if tree.flushes[1] > this.clean_flushes)
        return next((tree for tree in rest if tree.flushes[0] <= this.last_flush), None)

    def compact(self, room: float) -> None:
        """Begins the next compaction, if there is one and it fits."""
        this, tree = self._pass, self._next_segment()
        if this is None or tree is None or (live := self._compactor.size_of(tree).live) > room or live == inf:
            return
        last = tree.flushes[1]

        def on_done() -> None:
            this.clean_flushes = last

        self._compactor.compact("segments", [tree], on_done)
