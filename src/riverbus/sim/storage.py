"""History on a simulated disk. Only the trees are a stand-in: flushes, compactions and caches are the real code.

Each lane runs one job at a time. A job waits for the disk, runs, and is reported a little later. So a power loss may
leave trees that nothing names, and a full or failing disk may take a flush's first tree and refuse its second.
"""

from __future__ import annotations

import errno
from collections import defaultdict, deque
from collections.abc import Callable
from functools import partial
from random import Random
from typing import TYPE_CHECKING

from riverbus import limits
from riverbus._native import Job
from riverbus.core.storage import Lane, Storage

if TYPE_CHECKING:
    from riverbus.sim.node import SimNode
    from riverbus.sim.swarm import Swarm

_WRITE_S = (0.001, 0.02, 0.5)  # a job that is no read takes up to one of these, beside its sync
_READS_PER_SYNC = 8
_REPORT_S = 0.0005
_STUCK_S = 0.05


class SimStorage(Storage):
    """For one life of a node."""

    def __init__(self, node: SimNode, swarm: Swarm, random: Random) -> None:
        super().__init__(node.disk.trees.volume(random.getrandbits(63)))
        if swarm.stored_bytes:
            self.stored_bytes, self.stored_setting = limits.GIB, swarm.stored_bytes
            self.cache_bytes = random.choice(swarm.cache_sizes)
        self._node = node
        self._life = node.life
        self._random = random
        self._lanes: dict[Lane, deque[tuple[Job, Callable[[], None]]]] = defaultdict(deque)

    @property
    def _is_current(self) -> bool:
        return self._node.life == self._life and self._node.is_alive

    def run(self, job: Job, lane: Lane, done: Callable[[], None]) -> None:
        self._lanes[lane].append((job, done))
        if len(self._lanes[lane]) == 1:
            self._schedule(lane)

    def _schedule(self, lane: Lane) -> None:
        random = self._random
        sync_s = random.uniform(*self._node.disk.sync_s)
        is_read = lane in ("read", "apply")
        delay = sync_s / _READS_PER_SYNC if is_read else sync_s + random.uniform(0.0, random.choice(_WRITE_S))
        self._after(delay, partial(self._work, lane))

    def _after(self, delay: float, event: Callable[[], None]) -> None:
        self._node.clock.after(delay, lambda: self._node.while_running(event) if self._is_current else None)

    def _work(self, lane: Lane) -> None:
        disk = self._node.disk
        if disk.is_stuck:
            self._after(_STUCK_S, partial(self._work, lane))
            return
        job, done = self._lanes[lane].popleft()
        failure = errno.ENOSPC if disk.is_full else errno.EIO if disk.are_trees_failing else None
        disk.trees.fail_writes(failure, self._random.randrange(2))
        job.run()
        disk.trees.fail_writes(None, 0)
        self._after(_REPORT_S, partial(self._report, done))
        if self._lanes[lane]:
            self._schedule(lane)

    def _report(self, done: Callable[[], None]) -> None:
        self._node.input()
        done()
