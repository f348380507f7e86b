"""Groups a node's inputs into turns. A turn is one iteration of the event loop.

A log entry, a disk flush and a socket write each have a high fixed cost. The node therefore reads all ready sockets
first, and does the expensive work once, at the end of the turn. For example, 100 small publishes that arrive in one
turn share one log entry, one flush and one write to each subscriber. Most of the bus's throughput comes from this
batching.

Every input must call `Turn.enter` first. The first call schedules `Turn._run` with `call_soon`, and the event loop runs
that callback after it has read every ready socket.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import Callable, Sequence
from time import perf_counter
from typing import TYPE_CHECKING, Any, Protocol

from riverbus.core.ports.interfaces import Backend

SECONDS_BUCKETS = (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5)
if TYPE_CHECKING:
    from riverbus.core.consensus.route import BaseRoute
    from riverbus.core.pusher.service import PusherService
    from riverbus.core.sessions.registry import Registry
    from riverbus.core.streams.service import StreamService


class Histogram:
    """A histogram for /metrics.

    Each value is counted in the first bucket whose upper bound it does not exceed, and the last bucket is unbounded.
    The counts are not cumulative, so the reader must add them up.
    """

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: tuple[float, ...] = SECONDS_BUCKETS) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.total = 0.0

    def observe(self, value: float) -> None:
        self.counts[bisect_left(self.bounds, value)] += 1
        self.total += value


class Turn:
    """Calls `begin` before the first input of a turn and `end` after the last. `durations` times `end` in seconds."""

    __slots__ = ("_begin", "_end", "_is_scheduled", "_loop", "durations", "has_begun")

    def __init__(self, loop: asyncio.AbstractEventLoop, begin: Callable[[], None], end: Callable[[], None]) -> None:
        self._loop = loop
        self._begin = begin
        self._end = end
        self.has_begun = False
        self._is_scheduled = False
        self.durations = Histogram()

    def enter(self) -> None:
        """Begins a turn unless one has begun already. Call it before handling any input."""
        if not self.has_begun:
            self.has_begun = True
            self._begin()
            if not self._is_scheduled:  # `touch`, inlined to save one call per turn
                self._is_scheduled = True
                self._loop.call_soon(self._run)

    async def call(self, act: Callable[..., None], *arguments: object) -> Any:
        """Calls `act(*arguments, done)` within a turn, and returns the value that `act` passes to `done`.

        If that value is an exception, it is raised instead.
        """
        outcome = await self._outcome(act, arguments)
        if not isinstance(outcome, Exception):
            return outcome
        try:
            raise outcome
        finally:
            del outcome  # the traceback refers to this frame, a cycle that may never be collected (collector.py)

    async def _outcome(self, act: Callable[..., None], arguments: Sequence[object]) -> object:
        future: asyncio.Future[object] = self._loop.create_future()

        def done(outcome: object) -> None:
            if not future.done():  # the caller may have been canceled
                future.set_result(outcome)

        self.enter()
        act(*arguments, done)
        return await future

    def touch(self) -> None:
        """Schedules the end of a turn even if no input arrives, so that pending work gets done."""
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._run)

    def _run(self) -> None:
        self._is_scheduled = False
        started = perf_counter()
        if not self.has_begun:
            self._begin()
        self.has_begun = False
        self._end()
        self.durations.observe(perf_counter() - started)


class Core(Backend, Protocol):
    """The interface that the client ports need from an engine or a gateway."""

    @property
    def registry(self) -> Registry: ...

    @property
    def routes(self) -> Sequence[BaseRoute]: ...

    @property
    def pusher(self) -> PusherService: ...

    @property
    def streams(self) -> StreamService: ...

    def is_unfit(self) -> bool: ...

    def is_last_resort(self) -> bool: ...

    def peer_nodes(self) -> Sequence[int]: ...
