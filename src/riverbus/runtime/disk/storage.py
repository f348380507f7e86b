"""History on a real disk: the folder `history`, and a thread for each lane of jobs."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable
from pathlib import Path
from secrets import randbits

from riverbus import limits
from riverbus._native import Job, Volume
from riverbus.core.storage import Lane, Storage
from riverbus.runtime.descriptors import for_history
from riverbus.runtime.disk.file_thread import FileThread
from riverbus.runtime.disk.files import make_directory

FOLDER = "history"


def open_volume(data: Path, cache_bytes: int = limits.CACHE_BYTES_DEFAULT) -> Volume:
    return Volume.open(data / FOLDER, cache_bytes // 8, randbits(63), for_history())


class DiskStorage(Storage):
    def __init__(self, data: Path, take: Callable[[Callable[[], None]], object], cache_bytes: int) -> None:
        """`take` calls a function within a turn."""
        make_directory(data / FOLDER)
        super().__init__(open_volume(data, cache_bytes), shutil.disk_usage(data).total // 2)
        self.cache_bytes = cache_bytes
        self._take = take
        self._threads: dict[Lane, FileThread] = {}
        self._jobs: set[Job] = set()

    def run(self, job: Job, lane: Lane, done: Callable[[], None]) -> None:
        def tell(_: None) -> None:
            self._jobs.discard(job)
            self._take(done)

        if lane not in self._threads:
            self._threads[lane] = FileThread(asyncio.get_running_loop(), f"history {lane}")
        self._jobs.add(job)
        self._threads[lane].submit_then(job.run, tell)

    def close(self) -> None:
        for job in self._jobs:
            job.cancel()
        for thread in self._threads.values():
            thread.close()
