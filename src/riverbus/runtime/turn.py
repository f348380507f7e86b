"""A turn is one pass of the event loop. The node reads all ready sockets first, and acts on their commands at its end.

So a turn needs one log entry, one flush and one write to each subscriber, however many commands it has. This makes the
bus fast.

Each input calls `enter` first. asyncio runs `_run`, scheduled with call_soon, after it has read every ready socket.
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
    from riverbus.core.pusher.service import PusherService
    from riverbus.core.sessions.registry import Registry
    from riverbus.core.streams.service import StreamService


class Histogram:
    """Counts values by their upper bound, for /metrics. The last count has no bound. The reader adds the counts up."""

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: tuple[float, ...] = SECONDS_BUCKETS) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.total = 0.0

    def observe(self, value: float) -> None:
        self.counts[bisect_left(self.bounds, value)] += 1
        self.total += value


class Turn:
    """Calls `begin` before a turn's first input and `end` after its last. `durations` counts the seconds in `end`."""

    __slots__ = ("_begin", "_end", "_is_scheduled", "_loop", "durations", "has_begun")

    def __init__(self, loop: asyncio.AbstractEventLoop, begin: Callable[[], None], end: Callable[[], None]) -> None:
        self._loop = loop
        self._begin = begin
        self._end = end
        self.has_begun = False
        self._is_scheduled = False
        self.durations = Histogram()

    def enter(self) -> None:
        """Call this before each input. The first one begins the turn."""
        if not self.has_begun:
            self.has_begun = True
            self._begin()
            if not self._is_scheduled:  # as `touch`, which would cost each turn a call
                self._is_scheduled = True
                self._loop.call_soon(self._run)

    async def call(self, act: Callable[..., None], *arguments: object) -> Any:
        """Calls `act(*arguments, done)` in a turn, and returns what it passes to `done`. An exception is raised."""
        outcome = await self._outcome(act, arguments)
        if not isinstance(outcome, Exception):
            return outcome
        try:
            raise outcome
        finally:
            del outcome  # its traceback has this frame: a cycle, which nobody may ever collect (collector.py)

    async def _outcome(self, act: Callable[..., None], arguments: Sequence[object]) -> object:
        future: asyncio.Future[object] = self._loop.create_future()

        def done(outcome: object) -> None:
            if not future.done():  # else the caller has gone
                future.set_result(outcome)

        self.enter()
        act(*arguments, done)
        return await future

    def touch(self) -> None:
        """Ask for the end of a turn soon, though there is no input."""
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
    """What the clients' ports need of an engine or a gateway."""

    @property
    def registry(self) -> Registry: ...

    @property
    def pusher(self) -> PusherService: ...

    @property
    def streams(self) -> StreamService: ...

    def is_unfit(self) -> bool: ...

    def is_last_resort(self) -> bool: ...

    def peer_nodes(self) -> Sequence[int]: ...
