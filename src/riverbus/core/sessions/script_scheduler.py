"""Decides which of a node's scripts form a batch, and when it begins.

The waiting scripts of a lane, which is usually a shard, are one batch. The lane's next batch begins when this one has
ended, or after SCRIPT_PATIENCE_S. A batch locks the keys and connections of its scripts, and later scripts that need
one of them wait in order. The locks only avoid conflicts within this node; the log detects all others.

At a shard's leader, scripts gather like writes, and begin when its next commit is due (consensus/script_rounds.py).
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from itertools import count
from typing import Any, Protocol

from riverbus import limits
from riverbus.core.loop.run_queue import RunQueue
from riverbus.core.loop.steps import Task
from riverbus.core.ports.interfaces import Backend, Interpreter

_NO_LOCKS: frozenset[Hashable] = frozenset()


class Schedulable(Protocol):
    locks: tuple[Hashable, ...]  # its connection, and the keys that it is expected to use
    lane: Hashable | None  # None: it needs a batch of its own
    shards: frozenset[int]
    reads_first: bool  # it probably needs no commit

    @property
    def start_batch(self) -> Callable[[int, list[Any]], None]:
        """Runs the batch with this number and these jobs. `ScriptScheduler.end` must follow."""


class ScriptScheduler:
    """The runtime provides `interpreter`, which is None where scripts can't run. The engine provides `forwarder`."""

    def __init__(self, spawn: Callable[[Task[None]], None], queue: RunQueue, backend: Backend) -> None:
        self.interpreter: Interpreter | None = None
        self.forwarder: Any = None  # opaque here: see core/handlers/scripting/forwarding.py
        self._spawn = spawn
        self._queue = queue
        self._backend = backend
        self._is_due = self._has_timer = False
        self._numbers = count(1)
        self._waiting: list[Schedulable] = []
        self._locked: set[Hashable] = set()  # by any batch
        self._locks: dict[int, set[Hashable]] = {}  # of each batch
        self._busy: dict[Hashable, tuple[int, float]] = {}  # by lane: its batch, and when others stop waiting for it

    def add(self, job: Schedulable, follows_pop: bool = False) -> None:
        """`follows_pop`: a blocked client's pop of one of its keys is under way."""
        self._waiting.append(job)
        if not job.reads_first and len(job.shards) == 1:
            [shard] = job.shards
            if self._backend.before_commit(shard, self._start, 1, follows_pop):
                return
        if not self._is_due and not (self._has_timer and job.lane in self._busy):
            self._wake()

    def end(self, batch: int, again: Sequence[Schedulable], keep: Schedulable | None = None) -> None:
        """Unlocks a batch, but for the job to `keep`. The jobs that run `again` come before all that wait."""
        self._locked -= self._locks.pop(batch)
        if keep is not None:
            self._locks[batch] = set(keep.locks)
            self._locked.update(keep.locks)
        self._busy = {lane: busy for lane, busy in self._busy.items() if busy[0] != batch}
        self._waiting[:0] = again
        self._wake_all()

    def _wake_all(self) -> None:
        for shards in {None if job.reads_first else job.shards: None for job in self._waiting}:
            if not shards or len(shards) > 1 or not self._backend.before_commit(min(shards), self._start, 0, False):
                self._wake()

    def _start(self) -> None:
        if not self._queue.advance(task := self._dispatch()):
            self._spawn(task)

    def _wake(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._spawn(self._dispatch())

    def _on_timer(self) -> None:
        self._has_timer = False
        self._wake_all()

    def _dispatch(self) -> Task[None]:
        self._is_due, now = False, self._backend.time()
        self._busy = {lane: busy for lane, busy in self._busy.items() if busy[1] > now}
        batches = self._form_batches(now + limits.SCRIPT_PATIENCE_S)
        if self._waiting and self._busy and not self._has_timer:
            self._has_timer = True
            self._backend.schedule(min([until for _, until in self._busy.values()]), self._on_timer)
        for number, jobs in batches.items():
            jobs[0].start_batch(number, jobs)
            yield len(jobs)

    def _form_batches(self, until: float) -> dict[int, list[Schedulable]]:
        waiting, self._waiting, locked = self._waiting, [], self._locked
        batches: dict[int, list[Schedulable]] = {}
        blocked: set[Hashable] = set()  # the locks of jobs that go on waiting
        for job in waiting:
            locks, (number, _) = job.locks, self._busy.get(job.lane, (0, 0.0))
            is_open = not number or (number in batches and len(batches[number]) < limits.SCRIPT_BATCH_MAX)
            own = self._locks.get(number, _NO_LOCKS)
            if not (is_open and blocked.isdisjoint(locks) and locked.intersection(locks) <= own):
                self._waiting.append(job)
                blocked.update(locks)
                continue
            if not number:
                number = next(self._numbers)
                batches[number], self._locks[number] = [], set()
                if job.lane is not None:
                    self._busy[job.lane] = number, until
            batches[number].append(job)
            self._locks[number].update(locks)
            locked.update(locks)
        return batches
