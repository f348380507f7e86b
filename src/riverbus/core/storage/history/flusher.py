"""Flushes a shard without taking a snapshot, which would cost as much as its state in memory is large.

Such a flush frees memory, but makes nothing durable: until a snapshot names its trees, a start replays the log.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from riverbus.core.consensus.shard import Shard
from riverbus.core.loop.disk_jobs import Storage
from riverbus.core.loop.timers import Timers
from riverbus.core.state.channels.catalog import Catalog
from riverbus.limits import FLUSH_RETRY_S


class Flusher:
    def __init__(self, shard: Shard, storage: Storage, timers: Timers, wake: Callable[[], None]) -> None:
        """`wake` asks for `step`."""
        self.shard = shard
        self._start = partial(storage.run, lane="flush", done=wake)
        self._timers = timers
        self._wake = wake
        self._steps: Iterator[bytes] | None = None
        self._index = 0
        self._retry_at = 0.0
        self.flushed_index = 0  # the archive has at least the entries up to this one

    @property
    def catalog(self) -> Catalog:
        return self.shard.replica.machine.catalog

    @property
    def may_begin(self) -> bool:
        return not self.catalog.is_flushing and self._timers.now >= self._retry_at

    def begin(self) -> None:
        """Does nothing unless `may_begin`."""
        if self.may_begin:
            self.catalog.begin_flush(with_pinned=False)
            self._steps, self._index = self.catalog.finish_flush(self._start), self.shard.replica.applied_index
            self._wake()

    def step(self) -> bool:
        """Advances the flush that is under way, also that of a snapshot. False if there was nothing to do."""
        catalog = self.catalog
        if not catalog.is_flushing or catalog.is_waiting:
            return False
        if self._steps is None:
            is_busy = self.shard.keeper.is_busy
            self.shard.keeper.on_turn()
            return is_busy
        try:
            next(self._steps)
        except StopIteration:
            self._steps, self.flushed_index = None, self._index
        except OSError:
            catalog.abort_flush()
            self._steps, self._retry_at = None, self._timers.now + FLUSH_RETRY_S
        return True

    def on_replaced(self, old: Catalog) -> None:
        old.abort_flush()
        self._steps, self.flushed_index = None, 0
