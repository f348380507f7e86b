"""Decides which of a node's scripts run together.

Scripts that share a key or a connection form a batch: each sees the writes of those before it, and all commit as one
transaction. Their keys and connections are locked until then, and later scripts wait in order. Batches run
concurrently. The locks only avoid conflicts within this node; the log detects all others.

Unrelated scripts of a shard are pooled into batches too, as that is cheaper. But one conflict repeats a whole batch. So
the size of a pool grows by one with each success and halves with each setback, and a repeated script is not pooled.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from riverbus import limits
from riverbus.core.loop.steps import Task
from riverbus.core.ports.interfaces import Interpreter


class Schedulable(Protocol):
    locks: tuple[bytes | int, ...]  # the id of its connection, and the keys that it is expected to use
    shards: frozenset[int]
    may_pool: bool
    is_alone: bool  # it needs a batch of its own

    def start_batch(self, jobs: list[Any]) -> None:
        """Runs a batch that begins with this job. `ScriptScheduler.unlock` must follow."""


class ScriptScheduler:
    """The runtime provides `interpreter`. It is None where scripts can't run."""

    def __init__(self, spawn: Callable[[Task[None]], None]) -> None:
        self.interpreter: Interpreter | None = None
        self._is_due = False
        self._spawn = spawn
        self._pool_size = 1
        self._waiting: list[Schedulable] = []
        self._locked: set[bytes | int] = set()

    def add(self, job: Schedulable) -> None:
        self._waiting.append(job)
        self._wake()

    def unlock(self, jobs: Sequence[Schedulable], again: Sequence[Schedulable]) -> None:
        """A batch has ended. Those of its jobs that run `again` come before all that wait."""
        for job in jobs:
            self._locked.difference_update(job.locks)
        for job in again:
            job.may_pool = False
        self._pool_size = self._pool_size // 2 if again else min(self._pool_size + 1, limits.SCRIPT_BATCH_MAX)
        self._waiting[:0] = again
        if self._waiting:
            self._wake()

    def _wake(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._spawn(self._dispatch())

    def _dispatch(self) -> Task[None]:
        self._is_due = False
        waiting, self._waiting = self._waiting, []
        batches: list[list[Schedulable]] = []
        forming: dict[bytes | int, int] = {}  # the batch that has each lock
        blocked: set[bytes | int] = set()
        pools: dict[frozenset[int], int] = {}
        for job in waiting:
            is_free = blocked.isdisjoint(job.locks) and self._locked.isdisjoint(job.locks)
            if is_free:
                at, *others = {forming[lock] for lock in job.locks if lock in forming} or (len(batches),)
                is_free = not others
            if is_free and at == len(batches) and job.may_pool:
                if job.shards in pools and len(batches[pools[job.shards]]) < self._pool_size:
                    at = pools[job.shards]
                pools[job.shards] = at
            if is_free and at == len(batches):
                batches.append([job])
            elif is_free and _may_join(batches[at], job):
                batches[at].append(job)
            else:
                self._waiting.append(job)
                blocked.update(job.locks)
                continue
            for lock in job.locks:
                forming[lock] = at
        self._locked.update(forming)
        for batch in batches:
            batch[0].start_batch(batch)
            yield len(batch)


def _may_join(batch: list[Schedulable], job: Schedulable) -> bool:
    first = batch[0]
    return len(batch) < limits.SCRIPT_BATCH_MAX and not (job.is_alone or first.is_alone) and job.shards == first.shards
