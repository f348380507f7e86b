"""The port for history on disk: a node's trees, and the threads that work on them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal

from riverbus import limits
from riverbus._native import Job, Volume
from riverbus.core.loop.cold_reads import ColdReads

# A job never waits for one of another lane.
Lane = Literal["apply", "read", "flush", "layers", "segments", "collect", "scrub"]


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
