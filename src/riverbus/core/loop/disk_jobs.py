"""Defines the core's interface to on-disk history: a node's LSM trees, and the threads that run jobs on them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Literal

from riverbus import limits
from riverbus._native import Job, Volume
from riverbus.core.loop.cold_reads import ColdReads
from riverbus.core.loop.timers import Timers

# A job never waits for one of another lane.
Lane = Literal["apply", "read", "flush", "layers", "segments", "collect", "scrub"]
_PAUSE_S_MIN, _PAUSE_S_MAX = 1.0, 600.0  # of a worker, after a job has failed


class Storage:
    """The storage of a node without a disk. The runtime and the simulator have subclasses."""

    def __init__(self, volume: Volume | None = None, stored_bytes: int = 0) -> None:
        self.volume = volume or Volume.in_memory(0)
        self.stored_bytes = stored_bytes  # what this node can keep on disk
        self.stored_setting = 0  # its `limits.stored`
        self.cache_bytes = limits.CACHE_BYTES_DEFAULT
        self.reads = ColdReads(self.volume, lambda job, done: self.run(job, "read", done))

    def run(self, job: Job, lane: Lane, done: Callable[[], None]) -> None:
        """Runs the job, and then calls `done` within a turn, perhaps before this returns."""
        job.run()
        done()


class Worker:
    """Runs one job after another on a lane, and backs off when they fail."""

    def __init__(self, storage: Storage, lane: Lane, timers: Timers) -> None:
        self._storage = storage
        self._lane = lane
        self._timers = timers
        self._pause_s = 0.0
        self._retry_at = 0.0
        self.job: Job | None = None
        self.failure: str | None = None  # of the last job

    @property
    def is_free(self) -> bool:
        return self.job is None and self._timers.now >= self._retry_at

    def run(
        self, job: Job, done: Callable[[Any], None] = lambda _: None, failed: Callable[[OSError], None] = lambda _: None
    ) -> None:
        """Starts a disk job, and passes its result to `done`, or its error to `failed`.

        Each failure in a row doubles the backoff before the next attempt, up to a limit.
        """

        def finish() -> None:
            self.job = None
            try:
                result = job.finish()
            except OSError as error:
                self._pause_s = min(max(2 * self._pause_s, _PAUSE_S_MIN), _PAUSE_S_MAX)
                self._retry_at, self.failure = self._timers.now + self._pause_s, str(error)
                failed(error)
            else:
                self._pause_s, self.failure = 0.0, None
                done(result)

        self.job = job
        self._storage.run(job, self._lane, finish)
