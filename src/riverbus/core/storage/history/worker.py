"""Runs one job after another, and backs off when they fail."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from riverbus._native import Job
from riverbus.core.loop.disk_jobs import Lane, Storage
from riverbus.core.loop.timers import Timers

_PAUSE_S_MIN = 1.0
_PAUSE_S_MAX = 600.0


class Worker:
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
