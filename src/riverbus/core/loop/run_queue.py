"""Shares each event loop iteration ("turn") among long-running tasks, so that no client can stall the others.

A task is a generator that yields the cost of its last step (steps.py). Tasks run in rotation, each for at most one
quantum per turn. New tasks run before preempted tasks, like sparse flows in FQ-CoDel (RFC 8290), but cannot starve the
preempted tasks.

A short command never enters the queue. It runs on arrival if the turn's remaining CPU budget (`left`) is above 0, and
its cost is subtracted from that budget.

A task that waits for the disk (cold_reads.py) is *parked*: it leaves the queue until its page has been loaded.
"""

from __future__ import annotations

from collections import deque
from functools import partial

from riverbus import limits
from riverbus.core.loop.cold_reads import ColdReads, Fetch, Wake
from riverbus.core.loop.disk_jobs import Storage
from riverbus.core.loop.meter import LoopMeter
from riverbus.core.loop.steps import Task


class RunQueue:
    """Runs long tasks in turns, each for a quantum, within the budget of a turn.

    `left` is what remains of the running task's quantum. Outside of tasks, it is the budget for the turn's input.
    """

    def __init__(self, reads: ColdReads | None = None) -> None:
        self.reads = reads or Storage().reads
        self.meter = LoopMeter()
        self.awaited: Fetch | None = None  # by the task that `advance` ran last, until `park` is called
        self.left = limits.TURN_BUDGET_US
        self.new: deque[Task[None]] = deque()
        self.preempted: deque[Task[None]] = deque()
        self.add = self.new.append  # the task begins at the next `run`

    def __len__(self) -> int:
        return len(self.new) + len(self.preempted)

    def spend(self, cost_us: int) -> None:
        self.left -= cost_us

    def advance(self, task: Task[None]) -> bool:
        """Runs a task for one quantum, now. True if it has ended."""
        rest, self.left = self.left - limits.QUANTUM_US, limits.QUANTUM_US
        has_ended, awaited = True, None
        for cost in task:
            self.left -= cost
            if type(cost) is Fetch and self.reads.parks(cost, None):
                has_ended, awaited = False, cost
                break
            if self.left <= 0:
                has_ended = False
                break
        self.left += rest
        self.awaited = awaited
        return has_ended

    def park(self, wake: Wake) -> bool:
        """Has `wake` called when the task that `advance` ran last can go on. False if it waits for no fetch."""
        fetch, self.awaited = self.awaited, None
        return fetch is not None and self.reads.parks(fetch, wake)

    def run(self) -> bool:
        """Runs queued tasks for a quantum each, new ones first, until the turn's time is spent. True if some remain."""
        self.left = limits.TURN_BUDGET_US
        for tasks, count in ((self.new, len(self.new)), (self.preempted, len(self.preempted))):
            for _ in range(count):
                if not self.advance(task := tasks.popleft()) and not self.park(partial(self.add, task)):
                    self.preempted.append(task)
                if self.left <= 0:
                    break
        return len(self) > 0
