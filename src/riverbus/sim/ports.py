"""Simulated implementations of an engine's interfaces for history jobs, snapshots and users.

Disk jobs are queued by `Lane`, and each lane runs one job at a time. A job waits for the disk, runs, and reports its
result after a short delay. These delays allow realistic failures. A power loss may leave LSM trees that no snapshot
refers to, and a full or failing disk may accept the first tree of a flush and reject the second.
"""

from __future__ import annotations

import errno
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from random import Random
from typing import TYPE_CHECKING

from riverbus import limits
from riverbus._native import Export, HistoryDamaged, Import, Job, Tree
from riverbus.core.loop.disk_jobs import Lane, Storage
from riverbus.core.state.snapshot.trees import archive_of, trees_in
from riverbus.wire.redis.table import ROWS
from riverbus.wire.redis.users import categories_of

if TYPE_CHECKING:
    from riverbus.core.access.rules import User
    from riverbus.sim.node import SimNode
    from riverbus.sim.swarm import Swarm

_WRITE_S = (0.001, 0.02, 0.5)  # a job that is no read takes up to one of these, beside its sync
_READS_PER_SYNC = 8
_REPORT_S = 0.0005
_STUCK_S = 0.05
_COMMIT_S = 0.005
_TREES_KEPT_S = 1.0
_FETCH_S = (0.01, 0.5)
CATEGORIES = categories_of(ROWS)


class SimStorage(Storage):
    """Runs the jobs of a node's history on its simulated disk, for one boot of the node."""

    def __init__(self, node: SimNode, swarm: Swarm, random: Random) -> None:
        super().__init__(node.disk.trees.volume(random.getrandbits(63)))
        if swarm.stored_bytes:
            self.stored_bytes, self.stored_setting = limits.GIB, swarm.stored_bytes
            self.cache_bytes = random.choice(swarm.cache_sizes)
        self._node = node
        self._random = random
        self._lanes: dict[Lane, deque[tuple[Job, Callable[[], None]]]] = defaultdict(deque)

    def run(self, job: Job, lane: Lane, done: Callable[[], None]) -> None:
        self._lanes[lane].append((job, done))
        if len(self._lanes[lane]) == 1:
            self._schedule(lane)

    def _schedule(self, lane: Lane) -> None:
        random = self._random
        sync_s = random.uniform(*self._node.disk.sync_s)
        is_read = lane in ("read", "apply")
        delay = sync_s / _READS_PER_SYNC if is_read else sync_s + random.uniform(0.0, random.choice(_WRITE_S))
        self._node.after(delay, partial(self._work, lane))

    def _work(self, lane: Lane) -> None:
        disk = self._node.disk
        if disk.is_stuck:
            self._node.after(_STUCK_S, partial(self._work, lane))
            return
        job, done = self._lanes[lane].popleft()
        failure = errno.ENOSPC if disk.is_full else errno.EMFILE if disk.are_trees_failing else None
        disk.trees.fail_writes(failure, self._random.randrange(2))
        job.run()
        disk.trees.fail_writes(None, 0)
        self._node.after(_REPORT_S, partial(self._node.on_client_bytes, done))
        if self._lanes[lane]:
            self._schedule(lane)


class SimSnapshotFile:
    """`SnapshotFile` of core/ports/interfaces.py."""

    def __init__(self, node: SimNode, boot: int, key: tuple[int, int]) -> None:
        self._node = node
        self._boot = boot
        self._key = key
        self._slices: list[bytes] = []
        self.backlog_bytes = 0

    def write(self, framed_slice: bytes) -> None:
        self._slices.append(framed_slice)

    def commit(self, done: Callable[[str | None], None]) -> None:
        def finish() -> None:
            if not self._node.is_in(self._boot):
                return
            if self._node.disk.is_full:
                done("no space left on device")
                return
            self._node.disk.snapshots[self._key] = self._slices
            done(None)

        self._node.clock.after(_COMMIT_S, finish)

    def abort(self) -> None:
        self._slices = []


class SimSnapshots:
    """`Snapshots` of core/ports/interfaces.py over the simulated disk, for one boot of a node."""

    def __init__(self, node: SimNode) -> None:
        self._node = node
        self._boot = node.boot

    def create(self, shard: int, index: int) -> SimSnapshotFile:
        return SimSnapshotFile(self._node, self._boot, (shard, index))

    def indexes(self, shard: int) -> list[int]:
        return sorted(index for number, index in self._node.disk.snapshots if number == shard)

    def read(self, shard: int, index: int) -> Iterator[bytes]:
        slices = self._node.disk.snapshots.get((shard, index))
        if slices is None:
            raise FileNotFoundError(f"snapshot {index} of shard {shard} is not on the simulated disk")
        return iter(list(slices))

    def delete(self, shard: int, index: int) -> None:
        self._node.disk.snapshots.pop((shard, index), None)

    def fetch(self, peer: int, shard: int, index: int, done: Callable[[str | None], None]) -> Iterator[bytes]:
        """Copies a peer's snapshot after a delay, and returns its slices as they arrive.

        None of the slices, some or all arrive before the fetch ends, whether it ends well or not.
        """
        node = self._node
        offered = node.network.nodes[peer].disk.snapshots.get((shard, index), [])
        early, is_over = offered[: len(offered) * (index % 3) // 2], False

        def arriving() -> Iterator[bytes]:
            yield from early
            while not is_over:
                yield b""
            yield from islice(self.read(shard, index), len(early), None)

        def report(outcome: str | None) -> None:
            nonlocal is_over
            is_over = True
            done(outcome)

        def finish() -> None:
            if not self._node.is_in(self._boot):
                return
            source = node.network.nodes[peer]
            if not source.is_running or node.network.is_cut(peer, node.id) or node.network.is_cut(node.id, peer):
                outcome: str | None = "the peer cannot be reached"
            elif (slices := source.disk.snapshots.get((shard, index))) is None:
                outcome = "not found"
            elif node.disk.is_full:
                outcome = "no space left on device"
            elif (outcome := self._copy_trees(source, slices)) is None:
                node.disk.snapshots[shard, index] = list(slices)
            node.on_client_bytes(lambda: report(outcome))

        node.clock.after(node.pick_delay(*_FETCH_S), finish)
        return arriving()

    def _copy_trees(self, source: SimNode, slices: list[bytes]) -> str | None:
        """Copies the trees that a snapshot names from a peer, and returns why that failed, or None.

        It stands for runtime/peers/tree_intake.py.
        """
        node, held = self._node, list[Tree | None]()
        if source.engine is None or node.engine is None:
            return "the peer is starting"
        volume = node.engine.settings.storage.volume
        try:
            for is_segment, tree in trees_in(archive_of(slices, source.engine.settings.storage.volume)):
                try:
                    held.append(volume.open_tree(tree.id, tree.flushes))
                except HistoryDamaged:
                    held.append(Import(volume).tree(is_segment, tree.flushes, Export.whole(tree), tree.id))
        except OSError as error:
            return str(error)
        finally:
            if held:
                node.clock.after(_TREES_KEPT_S, held.clear)
        return None


class OpenAccess:
    """`Access` of core/ports/interfaces.py: no user is configured, and no password is right."""

    def __init__(self, config: Mapping[str, str]) -> None:
        self._config = config

    def users(self) -> Mapping[str, User]:
        return {}

    def categories(self) -> Mapping[str, frozenset[str]]:
        return CATEGORIES

    def check_password(
        self, user: str, password: bytes, hashes: Sequence[str], done: Callable[[bool | None], None]
    ) -> None:
        done(False)

    def random_bytes(self, count: int) -> bytes:
        return bytes(count)

    def config(self) -> Mapping[str, str]:
        return self._config
