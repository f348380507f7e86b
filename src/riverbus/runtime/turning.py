"""Runs a core, which is an engine or a gateway, on an event loop: its turns, its ticks and its timers.

Every input of the core belongs to a turn (turn.py), whose end acts on all of them at once. An exception in the core
stops the process, because its state may be wrong from then on.
"""

from __future__ import annotations

import asyncio
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Protocol

from riverbus import limits
from riverbus.core.ports.interfaces import Backend
from riverbus.core.turn.base import CoreBase
from riverbus.runtime.turn import Turn

if TYPE_CHECKING:
    from riverbus.core.pusher.service import PusherService
    from riverbus.core.sessions.registry import Registry
    from riverbus.runtime.clients.server import ClientServer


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

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.turn = Turn(self.loop, self._begin_turn, self._end_turn)
        self._running: tuple[CoreBase, ClientServer] | None = None
        self._tick: asyncio.TimerHandle | None = None
        self._tick_at = 0.0
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at: float | None = None
        self._woken_at = 0.0  # what the last timer was set for

    @abstractmethod
    def _after_work(self) -> None:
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
