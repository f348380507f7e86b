"""A node's use of its disk: history in the folder `history`, with a thread for each lane of jobs; and the room left."""

from __future__ import annotations

import asyncio
import errno
import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from secrets import randbits

from riverbus import limits
from riverbus._native import Job, Volume
from riverbus.core.consensus.disk_watch import DiskRoom
from riverbus.core.loop.disk_jobs import Lane, Storage
from riverbus.runtime.descriptors import for_history
from riverbus.runtime.disk.files import FileThread, SyncFailed, make_directory
from riverbus.runtime.disk.snapshots import FETCHED, SNAP

FOLDER = "history"


def open_volume(data: Path, cache_bytes: int = limits.CACHE_BYTES_DEFAULT) -> Volume:
    return Volume.open(data / FOLDER, cache_bytes // 8, randbits(63), for_history())


def fitting_bytes(data: Path) -> int:
    """Returns how many bytes of history fit on the disk of `data`: a third of its size.

    The rest is for dead messages, and for the leader's trees beside a follower's own while it catches up.
    """
    return shutil.disk_usage(data).total // 3


def stop_at_io_error(loop: asyncio.AbstractEventLoop, error: Exception | None) -> None:
    """Stops the node, from any thread. Other failed writes, as on a full disk, are retried.

    The engine syncs its own files, so a failed fsync looks like a failed write. A failed read has no errno.
    """
    if isinstance(error, OSError) and error.errno == errno.EIO:
        context = {"message": "history failed", "exception": SyncFailed(f"cannot write history: {error}")}
        loop.call_soon_threadsafe(loop.call_exception_handler, context)


class DiskStorage(Storage):
    def __init__(self, data: Path, take: Callable[[Callable[[], None]], object], cache_bytes: int) -> None:
        """Opens the history in a data directory. `take` calls a function within a turn."""
        make_directory(data / FOLDER)
        super().__init__(open_volume(data, cache_bytes), fitting_bytes(data))
        self.cache_bytes = cache_bytes
        self._take = take
        self._threads: dict[Lane, FileThread] = {}
        self._jobs: set[Job] = set()

    def run(self, job: Job, lane: Lane, done: Callable[[], None]) -> None:
        def on_done(error: Exception | None) -> None:
            self._jobs.discard(job)
            stop_at_io_error(asyncio.get_running_loop(), error)
            self._take(done)

        if lane not in self._threads:
            self._threads[lane] = FileThread(asyncio.get_running_loop(), f"history {lane}")
        self._jobs.add(job)
        self._threads[lane].submit_then(job.run, on_done)

    def close(self) -> None:
        for job in self._jobs:
            job.cancel()
        for thread in self._threads.values():
            thread.close()


def room_of(data: Path, disk: os.statvfs_result, reserve_bytes: int, unwritten_bytes: int) -> DiskRoom:
    """Measures how a data directory uses its file system."""
    # A fetched part is left out: it may stay for long, so its space can't be counted on.
    files = {name: size for name, size in _sizes(data / "snapshots").items() if not FETCHED.fullmatch(name)}
    complete = sorted((int(match[2]), int(match[1]), name) for name in files if (match := SNAP.fullmatch(name)))
    newest = {shard: files[name] for _, shard, name in complete}
    own_bytes = sum(size for name, size in files.items() if name.endswith((".snap", ".part")))
    return DiskRoom(
        total_bytes=disk.f_blocks * disk.f_frsize,
        free_bytes=disk.f_bavail * disk.f_frsize,
        reserve_bytes=reserve_bytes,
        log_bytes=sum(_sizes(data / "log").values()),
        snapshot_bytes=newest,
        temporary_bytes=own_bytes - sum(newest.values()),
        unwritten_bytes=unwritten_bytes,
    )


def _sizes(directory: Path) -> dict[str, int]:
    """Returns the sizes of a directory's files, by name.

    Errors are left to the threads that write there, which also delete files meanwhile.
    """
    sizes = {}
    with suppress(OSError), os.scandir(directory) as entries:
        for entry in entries:
            with suppress(OSError):
                sizes[entry.name] = entry.stat().st_size
    return sizes
