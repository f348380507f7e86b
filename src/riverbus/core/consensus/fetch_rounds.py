"""Bounds the wait of work that must have its data in memory before it begins.

A read that misses the cache begins again (loop/cold_reads.py). A write cannot, so it waits beforehand, in rounds: it
probes for what is missing (state/probing.py), a thread fetches that, and it probes again. The rounds end when nothing
is missing, a fetch fails, or a limit is reached. Whatever is missing then is read on the event loop.

Commands wait so before they are submitted (local/warming.py), a lone node's batches before they are proposed
(screen.py), and entries before they are applied (prefetch.py).
"""

from __future__ import annotations

from dataclasses import dataclass

from riverbus import limits
from riverbus.core.state.channels.catalog import Catalog
from riverbus.core.state.probing import Missing


@dataclass(slots=True)
class FetchRounds:
    count: int = 0
    fetched_bytes: int = 0
    has_failed: bool = False
    are_over: bool = False  # a fetch has failed, or a limit is reached
    held: Catalog | None = None  # it keeps the needed channels in memory

    def take(self, fetch: Missing, catalog: Catalog) -> None:
        """Takes the result of a job that has run, if it is for `catalog`: a snapshot may have replaced its own."""
        self.fetched_bytes += fetch.job.bytes_done
        if fetch.catalog is catalog and not fetch.finish():
            self.has_failed = True
        is_at_limit = self.count >= limits.PREFETCH_JOBS_MAX or self.fetched_bytes >= limits.PREFETCH_BYTES_MAX
        self.are_over = self.has_failed or is_at_limit

    def hold(self, fetch: Missing) -> None:
        """Until `end`, the next rounds evict nothing that the work needs. A catalog has one such set at a time."""
        self.held = fetch.catalog
        self.held.hold(fetch.needed, 2 * limits.PREFETCH_BYTES_MAX)

    def restart(self) -> None:
        self.count = self.fetched_bytes = 0
        self.has_failed = self.are_over = False

    def end(self) -> None:
        if self.held is not None:
            self.held.hold((), 0)
        self.held = None
        self.restart()
