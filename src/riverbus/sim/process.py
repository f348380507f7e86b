"""The base class of simulated nodes and gateways: a process with an event loop and client connections.

A process can pause or exit. Each event loop iteration (a turn) is one simulator event, and inputs that arrive within
`turn_s` of each other share a turn. An event that was scheduled for one boot of the process never runs in a later boot.

The monotonic clock reports the machine's uptime in whole milliseconds, as uvloop does.
"""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Callable
from random import Random
from typing import Protocol

from riverbus._native import HistoryDamaged, LogError, RaftError
from riverbus.commands import Command
from riverbus.core.delivery.subscriber import Subscriber
from riverbus.core.engine import Engine
from riverbus.core.gateway.gateway import Gateway
from riverbus.core.sessions.session import Session
from riverbus.sim.clock import Clock
from riverbus.wire.redis.protocol import GatewayProtocol, RedisProtocol

TURNS_PER_CHECK = 32  # invariants are checked so seldom: each turn would be a tenth of all work
_UP_S = (0.0, 7.0)  # powers of ten: a machine was started seconds to months before its process


def _nothing() -> None: ...


class Connection(Protocol):
    """A client's socket, as its process knows it."""

    def shut(self) -> None: ...

    def on_node_gone(self) -> None: ...


class SimProcess(ABC):
    kind = "node"

    def __init__(self, number: int, clock: Clock, boots: Random, turn_s: float, tick_s: float) -> None:
        self.id = number
        self.clock = clock
        self.boot = 0
        self.is_alive = False
        self.is_paused = False
        self.lost_because: str | None = None  # a node is lost for good: damaged or wiped
        self.resumed_at = 0.0  # the end of its last pause, or its start
        self.connections: list[Connection] = []
        self.turns = 0
        self.sent_away_at = -math.inf  # when listener_checker.py last saw it send its listeners away
        self._boots = boots
        self._booted_at = 0.0  # by the world's clock; mostly before the world began
        self._turn_s = turn_s
        self._tick_s = tick_s
        self.has_turn = False
        self._timer_at: float | None = None
        self._missed: list[Callable[[], None]] = []  # events that came while paused
        self._received: dict[Session, list[Command]] = {}  # like one poll of all sockets
        self._turn_event = self._timer_event = _nothing  # the events of this boot, for the heap of events

    def __str__(self) -> str:
        return f"{self.kind} {self.id}"

    # --- what each kind of process says for itself ------------------------------------------------------------------

    @property
    @abstractmethod
    def core(self) -> Engine | Gateway | None: ...

    @property
    @abstractmethod
    def takes_clients(self) -> bool: ...

    @property
    @abstractmethod
    def may_be_unreadable(self) -> bool:
        """True if this process's history may come from a damaged tree."""

    @abstractmethod
    def start(self) -> None: ...

    @abstractmethod
    def crash(self) -> None: ...

    @abstractmethod
    def _wall_ms(self) -> int: ...

    def _start_io(self) -> None:  # noqa: B027 - optional
        """Called when a turn has written its output, before the next timer is set."""

    def _after_turn(self, next_at: float | None) -> None:  # noqa: B027 - optional
        """Called at the end of a turn. `next_at` is when the core's next timer is due."""

    @abstractmethod
    def _on_tick(self) -> None: ...

    def _on_fault(self, error: Exception) -> None:
        raise error

    def new_protocol(self) -> RedisProtocol | GatewayProtocol:
        return RedisProtocol()

    def was_prompt(self, since: float, is_forwarded: bool) -> bool:
        """True if nothing has held this process up since the time `since`.

        `is_forwarded`: a gateway would leave the command to its home.
        """
        return self.resumed_at < since

    def on_sent_away(self, who: str, code: int = 0) -> None:  # noqa: B027 - optional
        """Called when a client that only listens or publishes has lost its connection.

        `code` is what a web client was sent.
        """

    # --- start and end ------------------------------------------------------------------------------------------------

    @property
    def is_running(self) -> bool:
        return self.is_alive and not self.is_paused

    @property
    def has_sent_away(self) -> bool:
        """True if this process is sending its listeners away, or did so a moment ago."""
        is_recent = self.clock.now - self.sent_away_at < 0.3
        return is_recent or (self.core is not None and self.core.registry.listeners.are_unwanted)

    def is_in(self, boot: int) -> bool:
        return self.is_alive and self.boot == boot

    def revive(self) -> None:
        """Starts the process if it is down, and may start again."""
        if not self.is_alive and self.lost_because in (None, "wiped"):
            self.start()

    def kill(self) -> None:
        if self.is_alive:
            self.crash()

    def _begin_boot(self) -> None:
        assert not self.is_alive
        self.boot += 1
        self.is_alive = True
        self.is_paused = self.has_turn = False
        self.resumed_at = self.clock.now
        self._booted_at = self.clock.now - 10 ** self._boots.uniform(*_UP_S)
        self._timer_at = None
        self._turn_event = self._in_this_boot(self._end_turn)
        self._timer_event = self._in_this_boot(self._on_timer)

    def _end_boot(self) -> None:
        assert self.is_alive
        self.is_alive = self.is_paused = False
        self._missed, self._received = [], {}
        connections, self.connections = self.connections, []
        for connection in connections:
            connection.on_node_gone()

    def pause(self) -> None:
        self.is_paused = self.is_alive

    def resume(self) -> None:
        if self.is_paused:
            self.is_paused = False
            self.resumed_at = self.clock.now
            missed, self._missed = self._missed, []
            for event in missed:
                event()

    def while_running(self, event: Callable[[], None]) -> None:
        """Runs `event` now, or when the pause ends, but never in a later boot of the process."""
        if not self.is_alive:
            return
        if self.is_paused:
            self._missed.append(self._in_this_boot(event))
            return
        try:
            event()
        except (HistoryDamaged, LogError, RaftError) as error:
            self._on_fault(error)

    def after(self, delay_s: float, event: Callable[[], None]) -> None:
        """Like `while_running`, but later."""
        self.clock.after(delay_s, self._in_this_boot(event))

    def _in_this_boot(self, event: Callable[[], None]) -> Callable[[], None]:
        """`event` for repeated use by the clock. It does nothing once the process has ended."""
        boot = self.boot

        def happen() -> None:
            if self.boot == boot:
                self.while_running(event)

        return happen

    # --- the loop ---------------------------------------------------------------------------------------------------

    def monotonic_s(self) -> float:
        return math.floor((self.clock.now - self._booted_at) * 1000) / 1000

    def touch(self) -> None:
        if not self.has_turn:
            self.has_turn = True
            self.clock.at(self.clock.now + self._turn_s, self._turn_event)

    def input(self) -> Engine | Gateway:
        """Begins a turn, schedules its end, and returns the core. Call it before any input."""
        core = self._begin_turn()
        self.touch()
        return core

    def _begin_turn(self) -> Engine | Gateway:
        core = self.core
        assert core is not None
        core.begin_turn(self.monotonic_s(), self._wall_ms())
        return core

    def _end_turn(self) -> None:
        core = self._begin_turn()
        self._take_received(core)
        self.has_turn = False
        next_at = core.end_turn(core.registry.flush)
        self._start_io()
        self.turns += 1
        if self.turns % TURNS_PER_CHECK == 0:
            self._check(core)
        self._wake_at(next_at, self.monotonic_s())
        self._after_turn(next_at)

    def _check(self, core: Engine | Gateway) -> None:
        core.invariants()
        core.registry.invariants()

    def _wake_at(self, next_at: float | None, now: float) -> None:
        """Sets a timer for `next_at`, unless an earlier one is set. Both times are by the process's own clock."""
        if next_at is not None and (self._timer_at is None or next_at < self._timer_at):
            self._timer_at = next_at
            self.clock.after(max(0.0, round(next_at - now, 3)), self._timer_event)

    def _on_timer(self) -> None:
        self._timer_at = None
        self.input().timers.fire()

    def _tick(self, boot: int, delay: float) -> None:
        def tick() -> None:
            if self.boot != boot or self.core is None:
                return
            if not self.is_paused:
                self.while_running(self._on_tick)
            self._tick(boot, self._tick_s)

        self.clock.after(delay, tick)

    # --- calls from the clients ---------------------------------------------------------------------------------------

    def on_client_bytes(self, handle: Callable[[], None]) -> None:
        def event() -> None:
            self.input()
            handle()

        self.while_running(event)

    def receive(self, session: Session, commands: list[Command]) -> None:
        self._received.setdefault(session, []).extend(commands)

    def _take_received(self, core: Engine | Gateway) -> None:
        if received := self._received:
            self._received = {}
            core.registry.receive(list(received), list(received.values()))

    def on_hang_up(self, session: Subscriber) -> None:
        def event() -> None:
            core = self.input()
            self._take_received(core)
            if not session.is_closed:
                core.registry.hung_up.on_lost(session)

        self.while_running(event)
