"""Runs a core, which is an engine or a gateway, on an event loop: its turns, its ticks and its timers.

A turn is one round of the event loop. The process reads all ready sockets first, and acts on their commands at its end.
So a turn needs one log entry, one flush and one write to each subscriber, however many commands it has. This makes the
bus fast. Each input calls `Turn.enter` first. asyncio runs `_run`, scheduled with call_soon, after it has read every
ready socket.

An exception in the core stops the process, because its state may be wrong from then on.
"""

from __future__ import annotations

import asyncio
import time
from abc import ABC, abstractmethod
from bisect import bisect_left
from collections.abc import Callable, Sequence
from time import perf_counter
from typing import TYPE_CHECKING, Any, Protocol

from riverbus import limits
from riverbus.core.ports.interfaces import Backend
from riverbus.core.turn.base import CoreBase

SECONDS_BUCKETS = (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5)
if TYPE_CHECKING:
    from riverbus.core.pusher.service import PusherService
    from riverbus.core.sessions.registry import Registry
    from riverbus.runtime.clients.server import ClientServer
    from riverbus.runtime.config.config import Config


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
            self.touch()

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

    def is_unfit(self) -> bool: ...

    def peer_nodes(self) -> Sequence[int]: ...


class Turning(ABC):
    """A subclass sets `_running` to its core and its Redis clients. No turn does anything while that is None."""

    def __init__(self, config: Config) -> None:
        self.config = config
        self.loop = asyncio.get_running_loop()
        self.turn = Turn(self.loop, self._begin_turn, self._end_turn)
        self._running: tuple[CoreBase, ClientServer] | None = None
        self._tick: asyncio.TimerHandle | None = None
        self._tick_at = 0.0
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at: float | None = None
        self._woken_at = 0.0  # what the last timer was set for

    def _after_work(self) -> None:  # noqa: B027 - an edge has nothing to do then
        """The turn's work is done, and no client has heard of it yet."""

    @abstractmethod
    def _on_tick(self) -> None: ...

    @abstractmethod
    def fail(self, error: BaseException) -> None:
        """An internal error has happened: stop."""

    def take(self, act: Callable[..., None], *arguments: object) -> None:
        """Give the core an input, within a turn."""
        self.turn.enter()
        try:
            act(*arguments)
        except BaseException as error:
            self.fail(error)
            raise

    def _take_while_running(self, act: Callable[..., None], *arguments: object) -> None:
        if self._running is not None:
            self.take(act, *arguments)

    def _begin_turn(self) -> None:
        if self._running is not None:
            core, _ = self._running
            core.begin_turn(max(self.loop.time(), self._woken_at), time.time_ns() // 1_000_000)

    def _end_turn(self) -> None:
        if self._running is None:
            return
        core, clients = self._running
        try:
            next_at = core.end_turn(clients.flush, self._after_work)
        except BaseException as error:
            self.fail(error)
            raise
        if next_at != self._timer_at:
            if self._timer is not None:
                self._timer.cancel()
            self._timer_at = next_at
            self._timer = None if next_at is None else self.loop.call_at(next_at, self._on_timer, next_at)

    def _on_timer(self, at: float) -> None:
        """uvloop's clock moves in milliseconds, and may show a little less than `at`.

        For the core it is `at` now. Otherwise nothing would be due, and the process would spin until the clock moves.
        """
        self._timer = self._timer_at = None
        self._woken_at = max(self._woken_at, at)
        self.turn.enter()

    def _set_tick(self) -> None:
        """After a stall comes one tick, not all those that were missed: a stall must not become an election."""
        now = self.loop.time()
        last_at = now if self._tick is None else self._tick_at
        self._tick_at = max(last_at + limits.TICK_S, now + limits.TICK_S / 2)
        self._tick = self.loop.call_at(self._tick_at, self._on_tick)

    def _cancel_timers(self) -> None:
        for handle in (self._tick, self._timer):
            if handle is not None:
                handle.cancel()
