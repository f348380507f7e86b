"""Compacts the LSM trees of one shard, and releases the trees that a compaction has replaced.

Reclaiming disk space takes four steps:

- A flush records which data is dead.
- Sampling finds the dead data.
- A compaction rewrites the trees without the dead data.
- A snapshot refers to the new trees, so that the old trees can be released.

Under load, flushes and snapshots happen anyway. On an idle node, this module triggers them.

There are two kinds of trees, and only adjacent trees are merged. *Layers* store the catalog of channels. A lookup
searches every layer, so the layers are kept few, with geometrically decreasing sizes. *Segments* store the messages.
They are merged late and many at a time, so that each message is rewritten about once.

In the functions that choose what to compact, lists start with the oldest tree, and `room` is the maximum number of
bytes that the compaction may write.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence, Set
from dataclasses import dataclass
from math import inf
from typing import Literal, NamedTuple

from riverbus import limits
from riverbus._native import Archive, Tree
from riverbus.commands import Sweep
from riverbus.core.loop.disk_jobs import Storage, Worker
from riverbus.core.loop.timers import Timers
from riverbus.core.ports.writes import Write
from riverbus.core.storage.history.cache import Flusher
from riverbus.limits import LAYERS_MAX, SEGMENTS_MAX

Kind = Literal["layers", "segments"]
KINDS: tuple[Kind, ...] = ("layers", "segments")

_PERIOD_S = 5.0  # between samples, and before a snapshot that only lets go of trees
_MERGED_SHARE = 1 / 8  # of a shard's segments may become one. The disk has to keep room for a copy of it
_MERGED_ROOM_SHARE = 1 / 16  # ... or so much of the room for history, up to SEGMENT_BYTES_TARGET
_MERGED_MAX = 2 * SEGMENTS_MAX  # each input takes a block of memory, and an open file
_META_KEY = b"cleaned trees"


class Size(NamedTuple):
    bytes: int
    live: float  # what a compaction would write of it. Infinite if it is damaged, so that it fits no room

    @property
    def dead(self) -> float:
        return max(0, self.bytes - self.live)


def layers_to_merge(layers: Sequence[Size], room: float) -> slice | None:
    """Returns the layers to merge, or None.

    These are the newest, from the first that its successors outweigh, or all if most of their records are dead.
    """
    live = [each.live for each in layers]
    if sum(live) <= room and sum(live) < sum(each.dead for each in layers):
        return slice(0, len(layers))
    if len(layers) > LAYERS_MAX:
        for start in range(len(layers) - 1):
            newer = sum(live[start + 1 :])
            if live[start] + newer <= room and (live[start] <= newer or start >= LAYERS_MAX - 1):
                return slice(start, len(layers))
    return None


def segments_to_merge(segments: Sequence[Size], room: float) -> slice | None:
    """Returns the adjacent segments to merge if there are too many, or None.

    It chooses those whose largest is the smallest share of the result: a rewrite gains most when it multiplies the
    size.
    """
    if len(segments) <= SEGMENTS_MAX:
        return None
    best, best_growth = None, 1.0
    for start in range(len(segments)):
        total = largest = 0.0
        for stop, segment in enumerate(segments[start : start + _MERGED_MAX], start + 1):
            total = total + segment.live + 1
            largest = max(largest, segment.live + 1)
            if total > room:
                break
            if total / largest > best_growth:
                best, best_growth = slice(start, stop), total / largest
    return best


def segment_to_shrink(segments: Sequence[Size], room: float, dead_share_max: float) -> slice | None:
    """Returns the emptiest segment, to be rewritten, if too much of all is dead or nothing in it is live."""
    shares = [(each.live / each.bytes, at) for at, each in enumerate(segments) if each.dead and each.live <= room]
    if not shares:
        return None
    live_share, at = min(shares)
    is_wasteful = sum(each.dead for each in segments) > dead_share_max * sum(each.bytes for each in segments)
    return slice(at, at + 1) if is_wasteful or not live_share else None


def trees_of(*archives: Archive) -> dict[int, Tree]:
    return {tree.id: tree for archive in archives for tree in (*archive.layers, *archive.segments)}


class Compactor:
    """Finds dead data in one shard's trees, and chooses and runs their compactions."""

    def __init__(self, flusher: Flusher, storage: Storage, timers: Timers) -> None:
        self.workers = {kind: Worker(storage, kind, timers) for kind in KINDS}
        self.compactions = 0
        self.compacted_bytes = 0
        self._flusher = flusher
        self._shard = flusher.shard
        self._storage = storage
        self._timers = timers
        self._expected_bytes = dict.fromkeys(KINDS, 0)  # of each worker's output
        self._sampler = Worker(storage, "layers", timers)
        self._live_shares: dict[int, float] = {}
        self._sampled: tuple[int, list[int]] = (0, [])  # see `_basis`
        self._sample_at = 0.0
        self._stored_peak = self._shard.store.stored_bytes  # since the last flush that was started here
        self._retired_since: float | None = None

    @property
    def archive(self) -> Archive:
        return self._flusher.catalog.archive

    @property
    def last_flush(self) -> int:
        """Returns the number of the newest flush that the trees have."""
        number, *_ = self.archive.manifest
        return number

    @property
    def retired_bytes(self) -> int:
        """Returns the size of the trees that only snapshots still name."""
        live, named = trees_of(self.archive), trees_of(*self._shard.keeper.archives.values())
        return sum(tree.bytes for tree in named.values() if tree.id not in live)

    @property
    def progress(self) -> tuple[int, int]:
        """Returns about how many bytes the running compactions have written, and will have written."""
        jobs = [(each.job, self._expected_bytes[kind]) for kind, each in self.workers.items() if each.job is not None]
        return sum(min(job.bytes_done, size) for job, size in jobs), sum(size for _, size in jobs)

    @property
    def _basis(self) -> tuple[int, list[int]]:
        """Returns the last flush and the ids of the layers. A sample of dead data holds until they change."""
        return self.last_flush, [tree.id for tree in self.archive.layers]

    def find_dead(self, is_urgent: bool) -> None:
        """Samples how much of each tree is dead when that is due, and flushes if the history has shrunk much."""
        now = self._timers.now
        stored = self._shard.store.stored_bytes
        self._stored_peak = max(self._stored_peak, stored)
        if now < self._sample_at and not is_urgent:
            return
        if self._sampled != self._basis and self._sampler.is_free:
            self._sampled = self._basis
            self._sample_at = now + _PERIOD_S
            self._sampler.run(self.archive.live_shares(), self._on_sampled)
        has_shrunk = stored < self._stored_peak * (1 - _dead_share_max(is_urgent) / 2)
        if has_shrunk and self.archive.segments and self._flusher.may_begin:
            self._stored_peak = stored
            self._flusher.begin()

    def _on_sampled(self, live_shares: dict[int, float]) -> None:
        self._live_shares = live_shares

    def size_of(self, tree: Tree) -> Size:
        return Size(tree.bytes, inf if tree.damage else self._live_shares.get(tree.id, 1.0) * tree.bytes)

    def choose(self, kind: Kind, room: float, is_urgent: bool) -> list[Tree]:
        """Returns the trees of a kind to compact next, whose output fits into `room`. It may be none."""
        trees = self.archive.layers if kind == "layers" else self.archive.segments
        sizes = list(map(self.size_of, trees))
        total = sum(each.bytes for each in sizes)
        room = min(room, 2 * total)  # finite, so that no damaged tree fits
        if kind == "layers":
            chosen = layers_to_merge(sizes, room)
        else:
            target = min(_MERGED_ROOM_SHARE * self._storage.stored_bytes, limits.SEGMENT_BYTES_TARGET)
            chosen = segment_to_shrink(sizes, room, _dead_share_max(is_urgent))
            if (chosen is None and not is_urgent) or len(sizes) > 2 * limits.SEGMENTS_MAX:
                chosen = segments_to_merge(sizes, min(room, max(_MERGED_SHARE * total, target))) or chosen
        return [] if chosen is None else trees[chosen]

    def compact(self, kind: Kind, trees: list[Tree], done: Callable[[], None] = lambda: None) -> None:
        job = self.archive.compact(trees)
        ids = [tree.id for tree in trees]

        def on_done(_: object) -> None:
            self.compactions += 1
            self.compacted_bytes += job.bytes_done
            for each in ids:
                self._live_shares.pop(each, None)
            done()

        self._expected_bytes[kind] = int(sum(self.size_of(tree).live for tree in trees))
        self.workers[kind].run(job, on_done)

    def release(self, is_urgent: bool) -> None:
        """Asks for a snapshot, if the space that it frees is worth one."""
        now = self._timers.now
        shard = self._shard
        retired = self.retired_bytes
        if not retired or shard.keeper.is_wanted:
            self._retired_since = None
            return
        if self._retired_since is None:
            self._retired_since = now
        wait_s = _PERIOD_S if retired >= shard.replica.machine.store.memory_bytes else limits.LOG_TRAILING_S
        if now - self._retired_since < wait_s and not is_urgent:
            return
        if shard.replica.applied_index > shard.keeper.last_index:
            shard.keeper.take(lambda _: None)
        else:  # a snapshot is named by its index, so it needs a new entry
            shard.route.submit(Write([Sweep()], lambda _: None), now)
        shard.mark()


def _dead_share_max(is_urgent: bool) -> float:
    return limits.DEAD_SHARE_FULL_MAX if is_urgent else limits.DEAD_SHARE_MAX


@dataclass
class _Pass:
    erased: int
    last_flush: int | None = None  # later ones have nothing erased
    clean_flushes: int = 0  # nor have the segments up to this flush
    doomed: Set[int] | None = None


class Erasure:
    """Takes erased messages (BUS.ERASE) out of one shard's trees. log_space.py cleans the log and the snapshots.

    A message that was trimmed before may be in any segment. So after a flush, each segment is compacted, which rewrites
    it only if it has dead messages. The pass ends when the replaced trees have left the disk: snapshots, long replies,
    transfers and backups hold them for a while. A restart begins the pass again. Layers have no payloads.
    """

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
        """Forgets all progress of erasures, because the shard's state was replaced.

        The new state's trees may be from a node that has not cleaned them yet.
        """
        self._pass = None
        if self._cleaned:
            self._record(0)

    def _record(self, erased: int) -> None:
        self._cleaned = erased
        self._log.put_meta(self._replica.shard, _META_KEY, b"%d" % erased)

    def go_on(self, unused: Set[int]) -> None:
        """Advances the removal of erased messages from disk: flushes, and records it once the old trees are gone.

        Call it while `is_waiting`. `unused`: the trees on the disk that no shard's present state has.
        """
        this = self._pass = self._pass or _Pass(self._replica.machine.keyspace.erased)
        if this.last_flush is None:
            if self._flusher.flushed_index < this.erased:
                self._flusher.begin()
                return
            this.last_flush = self._compactor.last_flush
        if this.doomed is not None or self._next_segment() is None:
            this.doomed = unused if this.doomed is None else this.doomed & unused
            if not this.doomed:
                self._pass = None
                self._record(this.erased)

    def _next_segment(self) -> Tree | None:
        """Returns the oldest segment that may still hold erased messages, or None."""
        if (this := self._pass) is None or this.last_flush is None or this.clean_flushes >= this.last_flush:
            return None
        for tree in self._compactor.archive.segments:
            first, last = tree.flushes
            if last > this.clean_flushes and first <= this.last_flush:
                return tree
        return None

    def compact(self, room: float) -> None:
        """Begins to rewrite the next segment that may hold erased messages, if its live bytes fit into `room`."""
        this = self._pass
        tree = self._next_segment()
        if this is None or tree is None:
            return
        live = self._compactor.size_of(tree).live
        is_damaged = live == inf
        if is_damaged or live > room:
            return
        _, last = tree.flushes

        def on_done() -> None:
            this.clean_flushes = last

        self._compactor.compact("segments", [tree], on_done)
