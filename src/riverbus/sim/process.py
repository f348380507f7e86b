"""What a simulated node and a simulated gateway have in common: a process with an event loop, and its clients.

It can pause, and end. A turn of the event loop is one event, and inputs that arrive within `turn_s` share it. Nothing
that was meant for one life of the process happens in the next.

The monotonic clock says how long the machine has been up, in whole milliseconds, as uvloop does.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Protocol

from riverbus._native import HistoryDamaged, LogError, RaftError
from riverbus.sim.clock import Clock
from riverbus.wire.redis.protocol import GatewayProtocol, RedisProtocol

if TYPE_CHECKING:
    from riverbus.core.delivery.subscriber import Subscriber
    from riverbus.core.loop.timers import Timers
    from riverbus.core.pusher.service import PusherService
    from riverbus.core.sessions.registry import Registry

TURNS_PER_CHECK = 32  # invariants are checked so seldom: each turn would be a tenth of all work
_UP_S = (0.0, 7.0)  # powers of ten: a machine was started seconds to months before its process


def _nothing() -> None: ...


class Core(Protocol):
    """An engine or a gateway."""

    @property
    def registry(self) -> Registry: ...

    @property
    def pusher(self) -> PusherService: ...

    @property
    def timers(self) -> Timers: ...

    def begin_turn(self, now: float, wall_ms: int) -> None: ...


class Connection(Protocol):
    """A client's socket, as its process knows it."""

    def shut(self) -> None: ...

    def on_node_gone(self) -> None: ...


class SimProcess:
    kind = "node"

    def __init__(self, number: int, clock: Clock, boots: Random, turn_s: float, tick_s: float) -> None:
        self.id = number
        self.clock = clock
        self.life = 0
        self.is_alive = False
        self.is_paused = False
        self.resumed_at = 0.0  # the end of its last pause, or its start
        self.connections: list[Connection] = []
        self.turns = 0
        self._boots = boots
        self._booted_at = 0.0  # by the world's clock; mostly before the world began
        self._turn_s = turn_s
        self._tick_s = tick_s
        self._has_turn = False
        self._timer_at: float | None = None
        self._missed: list[Callable[[], None]] = []  # events that came while paused
        self._turn_event = self._timer_event = _nothing  # the events of this life, for the heap of events

    def __str__(self) -> str:
        return f"{self.kind} {self.id}"

    # --- what each kind of process says for itself ------------------------------------------------------------------

    @property
    def core(self) -> Core | None:
        raise AssertionError("each kind of process knows what it runs")

    @property
    def takes_clients(self) -> bool:
        raise AssertionError("each kind of process knows when it is ready")

    @property
    def may_be_unreadable(self) -> bool:
        """Its history may come from a damaged tree."""
        raise AssertionError("each kind of process knows where its history is")

    def input(self) -> Core:
        """Call it before any input. It tells the core the time, and ends the turn afterwards."""
        raise AssertionError("each kind of process has its own clocks")

    def _end_turn(self) -> None:
        raise AssertionError("each kind of process has its own steps")

    def _on_tick(self) -> None:
        raise AssertionError("each kind of process has its own steps")

    def _on_fault(self, error: Exception) -> None:
        raise error

    def new_protocol(self) -> RedisProtocol | GatewayProtocol:
        return RedisProtocol()

    def was_prompt(self, since: float, is_forwarded: bool) -> bool:
        """Nothing has held it up from then on. `is_forwarded`: a gateway would leave the command to its home."""
        return self.resumed_at < since

    def on_sent_away(self, who: str, code: int = 0) -> None:
        """A client that only listens or publishes has lost its connection. `code` is what a page was told."""

    # --- life and death ---------------------------------------------------------------------------------------------

    @property
    def is_running(self) -> bool:
        return self.is_alive and not self.is_paused

    @property
    def is_between_turns(self) -> bool:
        return not self._has_turn

    def _begin_life(self) -> None:
        assert not self.is_alive
        self.life += 1
        self.is_alive = True
        self.is_paused = self._has_turn = False
        self.resumed_at = self.clock.now
        self._booted_at = self.clock.now - 10 ** self._boots.uniform(*_UP_S)
        self._timer_at = None
        self._turn_event = self._in_this_life(self._end_turn)
        self._timer_event = self._in_this_life(self._on_timer)

    def _end_life(self) -> None:
        assert self.is_alive
        self.is_alive = self.is_paused = False
        self._missed = []
        connections, self.connections = self.connections, []
        for connection in connections:
            connection.on_node_gone()

    def send_away(self) -> None:
        for connection in self.connections:
            connection.shut()

    def pause(self) -> None:
        self.is_paused = True

    def resume(self) -> None:
        self.is_paused = False
        self.resumed_at = self.clock.now
        missed, self._missed = self._missed, []
        for event in missed:
            event()

    def while_running(self, event: Callable[[], None]) -> None:
        """Run it now, or when the pause ends, but never in a later life of the process."""
        if not self.is_alive:
            return
        if self.is_paused:
            self._missed.append(self._in_this_life(event))
            return
        try:
            event()
        except (HistoryDamaged, LogError, RaftError) as error:
            self._on_fault(error)

    def _in_this_life(self, event: Callable[[], None]) -> Callable[[], None]:
        """`event` for repeated use by the clock. It does nothing once the process has ended."""
        life = self.life

        def happen() -> None:
            if self.life == life:
                self.while_running(event)

        return happen

    # --- the loop ---------------------------------------------------------------------------------------------------

    def monotonic_s(self) -> float:
        return math.floor((self.clock.now - self._booted_at) * 1000) / 1000

    def touch(self) -> None:
        if not self._has_turn:
            self._has_turn = True
            self.clock.at(self.clock.now + self._turn_s, self._turn_event)

    def _wake_at(self, next_at: float | None, now: float) -> None:
        """Both times are the process' own."""
        if next_at is not None and (self._timer_at is None or next_at < self._timer_at):
            self._timer_at = next_at
            self.clock.after(max(0.0, round(next_at - now, 3)), self._timer_event)

    def _on_timer(self) -> None:
        self._timer_at = None
        self.input().timers.fire()

    def _tick(self, life: int, delay: float) -> None:
        def tick() -> None:
            if self.life != life or self.core is None:
                return
            if not self.is_paused:
                self.while_running(self._on_tick)
            self._tick(life, self._tick_s)

        self.clock.after(delay, tick)

    # --- clients tell -----------------------------------------------------------------------------------------------

    def on_client_bytes(self, handle: Callable[[], None]) -> None:
        def event() -> None:
            self.input()
            handle()

        self.while_running(event)

    def on_hang_up(self, session: Subscriber) -> None:
        def event() -> None:
            core = self.input()
            if not session.is_closed:
                core.registry.hung_up.on_lost(session)

        self.while_running(event)
