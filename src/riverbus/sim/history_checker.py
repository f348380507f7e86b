"""Checks the on-disk history of one node, during one boot of that node.

- D1: The node's history equals that of the reference replica, which keeps everything in memory.
- D2: Every LSM tree that a snapshot refers to exists, and at the end of the run no other tree exists.
- D3: Once the node has cleaned its disk after an erasure, no tree contains the erased bytes.
- D4: The node holds no more history in memory than its cache size allows.
- D5: Plain appends and consumer group reads never block the event loop on the disk.

Checkers must read a node's state only inside `inspected`. Otherwise their reads would warm the caches, and hide the
cache misses that the simulation is meant to test.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING

from riverbus import limits
from riverbus._native import Channel, Run, catalog_partition
from riverbus.commands import Publish, PublishOnce, PublishRun, XAdd, XReadGroup
from riverbus.core.consensus.replica import Replica
from riverbus.core.engine import Engine
from riverbus.core.ports.results import AppliedEntry
from riverbus.core.state.channels.catalog import Catalog
from riverbus.core.state.snapshot.trees import manifest_of
from riverbus.core.storage.history.compactor import trees_of
from riverbus.sim.checkers import Violation
from riverbus.sim.observer import Reference, contents_of

if TYPE_CHECKING:
    from riverbus.sim.node import SimNode

_PLAIN = (Publish, PublishOnce, PublishRun, Run, XAdd, XReadGroup)
_SPARE_BYTES = 32 * limits.KIB  # beyond the cache: for pinned streams, and what an entry waits with
_PAGE_BYTES = 128 * limits.KIB  # each shard keeps the page that it read last
_TICKS_PER_CHECK = 5
_CHECKS_TO_EVICT = 6


@contextmanager
def inspected(nodes: Iterable[SimNode]) -> Iterator[None]:
    """Lets a checker read these nodes' states without side effects.

    Within the block, reads load nothing, are not counted, and meet no damage.
    """
    running = [(node.disk.trees, node.engine) for node in nodes if node.engine is not None]
    stores = [shard.replica.machine.keyspace.store for _, engine in running for shard in engine.shards]
    for trees, _ in running:
        trees.inspect(True)
    for store in stores:
        vars(store)["load"] = partial(_copy_of, store.catalog)
    try:
        yield
    finally:
        for trees, _ in running:
            trees.inspect(False)
        for store in stores:
            del vars(store)["load"]


def _copy_of(catalog: Catalog, name: bytes) -> Channel | None:
    partition = catalog_partition(name)
    return next((each for each in catalog.scan(partition, partition + 1) if each.name == name), None)


class HistoryChecker:
    def __init__(self, node: SimNode, reference: Reference, violations: list[Violation]) -> None:
        self._node = node
        self._reference = reference
        self._violations = violations
        self._broken: set[str] = set()
        self._named: dict[tuple[int, int], set[int]] = {}  # the trees of the snapshots that it has recorded
        self._ticks = self._erasures_checked = self._checks_over = 0

    def _say(self, rule: str, text: str) -> None:
        if rule not in self._broken:
            self._broken.add(rule)
            self._violations.append(Violation(rule, f"node {self._node.id}", f"at {self._node.clock.now:.3f} {text}"))

    def on_committed(self, replica: Replica, index: int) -> None:
        if self._reference.follow(replica.shard, index, self._node.disk.log) not in (None, replica.running_hash):
            self._say("D1", f"entry {index} of shard {replica.shard} gives another hash than without flushes")
        if (expected := self._reference.contents.get((replica.shard, index))) is not None and not replica.early:
            self._compare(replica, expected)

    def _compare(self, replica: Replica, expected: dict[bytes, int]) -> None:
        with inspected([self._node]):
            found = contents_of(replica.machine)
        if names := sorted({name for name, _ in found.items() ^ expected.items()}):
            self._say("D1", f"{names} differ after entry {replica.applied_index} from a replica that never flushes")

    def on_blocked(self, replica: Replica, index: int, applied: AppliedEntry) -> None:
        """Reports an entry of plain appends and group reads that has blocked on the disk (D5).

        A damaged tree excuses that, because its prefetch fails.
        """
        kinds = [type(op) for batch in applied.results for op in batch.ops]
        if all(kind in _PLAIN for kind in kinds) and not self._node.disk.rotten:
            self._say("D5", f"entry {index} of shard {replica.shard} blocked: {[kind.__name__ for kind in kinds]}")

    def on_tick(self, engine: Engine) -> None:
        for erasure in self._reference.erasures[self._erasures_checked :]:
            if engine.shards[erasure.shard].replica.applied_index < erasure.entry or _is_erasing(engine):
                break
            self._erasures_checked += 1
            self._check_erased(erasure.values)
        self._ticks += 1
        if not self._ticks % _TICKS_PER_CHECK:
            self._check_trees(engine)
            self._check_memory(engine)

    def _check_erased(self, erased: list[bytes]) -> None:
        contents = self._node.disk.trees.contents()
        if found := [value for value in erased if value in contents]:
            self._say("D3", f"its disk counts as cleaned, and a tree has {found}")

    def _check_trees(self, engine: Engine) -> None:
        files = self._node.disk.snapshots
        for key in {(shard.number, shard.keeper.last_index) for shard in engine.shards}:
            if key in files and key not in self._named:
                with suppress(OSError):  # the file has rotted
                    *_, layers, segments = manifest_of(files[key])
                    self._named[key] = {id_ for id_, _ in (*layers, *segments)}
        self._named = {key: ids for key, ids in self._named.items() if key in files}
        present = set(self._node.disk.trees.ids())
        for (shard, index), ids in self._named.items():
            if not ids <= present:
                self._say("D2", f"snapshot {index} of shard {shard} names {len(ids - present)} trees that are gone")

    def _check_memory(self, engine: Engine) -> None:
        """Checks that the history in memory stays within the size of the cache (D4).

        What waits for a flush can't be evicted, and has a bound of its own. A channel moves to the disk whole.
        """
        cache, size = engine.maintenance.history.cache, engine.settings.storage.cache_bytes
        resident, unwritten = cache.resident_bytes, cache.unwritten_bytes
        is_over = resident - unwritten > size + _SPARE_BYTES
        self._checks_over = self._checks_over + 1 if is_over else 0
        last_entry = max(limits.ENTRY_BYTES_TARGET, self._reference.moved_bytes_max)
        is_flooded = unwritten > max(size, limits.UNFLUSHED_BYTES_MIN) + last_entry
        if self._checks_over >= _CHECKS_TO_EVICT or is_flooded:
            self._say("D4", f"{resident} bytes are resident, {unwritten} of them unflushed, in a cache of {size}")

    def unsettled(self, engine: Engine) -> Iterator[Violation]:
        """Yields violations for what must end once all is quiet: unused trees, erasures and an overfull cache."""
        self._check_trees(engine)
        node, size = f"node {self._node.id}", engine.settings.storage.cache_bytes
        archives = [machine.catalog.archive for machine in engine.machines]
        if others := set(self._node.disk.trees.ids()).difference(trees_of(*archives), *self._named.values()):
            yield Violation("D2", node, f"{len(others)} trees stay that no state or snapshot names")
        if _is_erasing(engine):
            yield Violation("D3", node, "an erasure does not end")
        pages = sum(max(0, archive.cached_bytes - _PAGE_BYTES) for archive in archives)
        if (
            held := engine.maintenance.history.cache.resident_bytes + pages
        ) > size + limits.FLUSH_BYTES_MIN + _SPARE_BYTES:
            yield Violation("D4", node, f"{held} bytes stay in a cache of {size}")

    def finish(self, engine: Engine) -> None:
        for shard in engine.shards:
            reference = self._reference.machines[shard.number]
            if shard.replica.machine.applied_index == reference.applied_index:  # else C15 is broken
                self._compare(shard.replica, contents_of(reference))
        if not _is_erasing(engine):
            self._check_erased([value for erasure in self._reference.erasures for value in erasure.values])


def _is_erasing(engine: Engine) -> bool:
    return engine.maintenance.history.is_erasing or bool(engine.maintenance.cleaning.waiting)
