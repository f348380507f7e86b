"""Runs a core on an event loop: drives its turns, ticks and timers, and stops it after a failure.

A core is either an `Engine` (a node that stores data) or a `Gateway` (a worker or an edge, which only serves clients).
A core has no clock or event loop of its own, so that the simulator can run it too. This module supplies both. Every
input to the core belongs to a turn (turn.py), and the core acts on all inputs together when the turn ends.

An exception in the core stops the process, because the core's state may be inconsistent from then on.

Each class extends the previous one:

- `TurnDriver` drives the core. An embedded node needs nothing more.
- `Process` also owns the event loop and reports why it stopped. A worker is a `Process`.
- `Service` adds what an operator needs, such as readiness and systemd notifications. Nodes and edges are services.
"""

from __future__ import annotations

import asyncio
import os
import socket
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from importlib import import_module

import structlog

from riverbus import limits, system
from riverbus.core.model.status import BasicStatus
from riverbus.core.turn.base import CoreBase
from riverbus.runtime.admin import logs
from riverbus.runtime.clients.server import ClientServer
from riverbus.runtime.config.config import Config
from riverbus.runtime.security.tls import NodeCertificates
from riverbus.runtime.stalls import StallWatch
from riverbus.runtime.turn import Turn

log = structlog.get_logger("riverbus.node")

BEAT_S = 1.0


class TurnDriver(ABC):
    """Drives the turns, ticks and timers of an engine or a gateway on an event loop.

    A subclass sets `_running` to the core and its Redis server. While `_running` is None, turns do nothing.
    """

    def __init__(self, config: Config) -> None:
        self.config = config
        self.loop = asyncio.get_running_loop()
        self.turn = Turn(self.loop, self._begin_turn, self._end_turn)
        self._running: tuple[CoreBase, ClientServer] | None = None
        self._tick: asyncio.TimerHandle | None = None
        self._tick_at = 0.0
        self._turn_at = self.loop.time()  # ticks begin a turn at least every TICK_S
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at: float | None = None
        self._woken_at = 0.0  # the time for which the most recently fired timer was set

    def _after_work(self) -> None:  # noqa: B027  # optional, since an edge has nothing to do here
        """Called after the core has done a turn's work, and before the output is written to clients."""

    @abstractmethod
    def _on_tick(self) -> None: ...

    @abstractmethod
    def fail(self, error: BaseException) -> None:
        """Stops the core after an internal error."""

    def take(self, act: Callable[..., None], *arguments: object) -> None:
        """Passes an input to the core by calling `act` within a turn. An exception stops the core and is re-raised."""
        self.turn.enter()
        try:
            act(*arguments)
        except BaseException as error:
            self.fail(error)
            raise

    def take_while_running(self, act: Callable[..., None], *arguments: object) -> None:
        if self._running is not None:
            self.take(act, *arguments)

    def _begin_turn(self) -> None:
        if self._running is not None:
            core, clients = self._running
            now, wall_us = self.loop.time(), time.time_ns() // 1000
            core.begin_turn(max(now, self._woken_at), wall_us // 1000, wall_us % 1000)
            frozen_s, self._turn_at = now - self._turn_at, now
            # The clients of a single node cannot have resent their commands elsewhere. Those of a gateway can.
            is_replaceable = frozen_s >= limits.FROZEN_S and not core.registry.is_only_node()
            if is_replaceable and (count := clients.abandoned.on_thaw(frozen_s)):
                log.warning("dropped the input of clients that left during a pause", clients=count)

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
        """Begins a turn for the timer that was set for the time `at`.

        uvloop's clock has millisecond resolution, so it may still show slightly less than `at`. The core is told that
        the time is at least `at`. Otherwise no timer would be due, and the process would spin until the clock advanced.
        """
        self._timer = self._timer_at = None
        self._woken_at = max(self._woken_at, at)
        self.turn.enter()

    def _set_tick(self) -> None:
        """Schedules the next tick.

        Ticks that were missed during a stall are skipped, because a burst of ticks would trigger a Raft election.
        """
        now = self.loop.time()
        last_at = now if self._tick is None else self._tick_at
        self._tick_at = max(last_at + limits.TICK_S, now + limits.TICK_S / 2)
        self._tick = self.loop.call_at(self._tick_at, self._on_tick)

    def _cancel_timers(self) -> None:
        for handle in (self._tick, self._timer):
            if handle is not None:
                handle.cancel()


class Process(TurnDriver):
    """A core with its own event loop. It runs until the future `stopped` completes, through `stop` or a failure."""

    failures: tuple[type[Exception], ...]  # errors worded for operators; any other error is converted to the first type

    def __init__(self, config: Config) -> None:
        import_module("jwt")  # import now, or the import would block the event loop when the first token arrives
        super().__init__(config)
        self.stopped: asyncio.Future[None] = self.loop.create_future()
        self.certificates = NodeCertificates(config)

    def stop(self) -> None:
        if not self.stopped.done():
            self.stopped.set_result(None)

    def _stop_with(self, error: BaseException) -> None:
        """Ends the process with a failure. If the error carries notes, the notes are reported as the reason."""
        if not self.stopped.done():
            is_worded = isinstance(error, self.failures)
            reason = "; ".join(getattr(error, "__notes__", ())) or f"{type(error).__name__}: {error}"
            self.stopped.set_exception(error if is_worded else self.failures[0](reason))

    def on_loop_exception(self, loop: asyncio.AbstractEventLoop, context: dict[str, object]) -> None:
        """Treats an exception that no callback handled as an internal error: logs the traceback and stops the
        process.
        """
        error, message = context.get("exception"), str(context.get("message", "an unhandled error"))
        cause = error if isinstance(error, BaseException) else None
        self._log_failure(message, error=repr(error), exc_info=cause)
        self.fail(cause or self.failures[0](message))

    @abstractmethod
    def _log_failure(self, message: str, **details: object) -> None: ...


class Service(Process):
    """A node or an edge, with the interface that health checks, monitoring and the service manager use."""

    def __init__(self, config: Config) -> None:
        super().__init__(config)
        self.stalls = StallWatch(self.loop)
        self._manager = ServiceManager(self.loop, self.unready)
        self._takes_clients = False
        self._draining: asyncio.Task[None] | None = None

    @abstractmethod
    def status(self) -> BasicStatus: ...

    @abstractmethod
    def unready(self) -> list[str]:
        """Returns the reasons why this process cannot accept writes now, or an empty list if it can."""

    def is_last_resort(self) -> bool:
        """True if this process is unready only because its disk is full, and no other node would serve clients
        better.
        """
        return False

    @abstractmethod
    def warnings(self) -> dict[str, str]:
        """Returns, by subject, the problems that an operator should know about although writes are still accepted."""

    def _on_listening(self) -> None:
        self._takes_clients = True
        self._manager.start()
        if not self.config.resp.listen.is_loopback and not self.config.tls.is_on:
            log.warning("clients' passwords and messages cross the network in the clear: see tls.cert and tls.key")

    def _on_reloaded(self, taken: list[str], needs_restart: list[str]) -> None:
        if any(name.startswith("log.") for name in taken):
            logs.configure(self.config.log.level, self.config.log.format)
        log.info("the configuration was reloaded", taken=taken, needs_restart=needs_restart)

    def _begin_closing(self, *tasks: asyncio.Task[None] | None) -> None:
        """Cancels the drain and the given tasks, and stops the stall watch and the reports to the service manager."""
        for task in filter(None, (self._draining, *tasks)):
            task.cancel()
        self.stop()
        self._manager.stop()
        self.stalls.stop()


class ServiceManager:
    """Reports to a service manager such as systemd, using sd_notify(3). Does nothing unless NOTIFY_SOCKET is set.

    Once a second, the node reports that it is ready and alive, along with any reason why it cannot accept writes. Every
    message carries the full state, so a lost message does no harm. A manager with a watchdog kills a node that stops
    reporting.

    READY does not wait for a quorum. Otherwise the manager would never finish starting the first node of a cluster, and
    might never start the other nodes.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, reasons: Callable[[], list[str]]) -> None:
        """Finds the service manager's socket. `reasons` returns why the node cannot accept writes, or an empty list."""
        self._loop = loop
        self._reasons = reasons
        self._address = system.socket_address(os.environ.get("NOTIFY_SOCKET", ""))
        self._socket: socket.socket | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._is_heard = True

    def start(self) -> None:
        """Starts reporting to the service manager. Idempotent.

        Call it while the node waits for other nodes, or after it has loaded its data. The node cannot report while it
        is loading, so a watchdog would kill it.
        """
        if self._address and self._socket is None:
            self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            self._socket.setblocking(False)
            self._beat()

    def stop(self) -> None:
        """Reports that the process is stopping, and sends no further reports. Idempotent."""
        if self._timer is not None and self._socket is not None:
            self._timer.cancel()
            self._timer = None
            self._send(self._socket, "STOPPING=1", "stops")
            self._socket.close()

    def _beat(self) -> None:
        assert self._socket is not None
        self._timer = self._loop.call_later(BEAT_S, self._beat)
        self._send(self._socket, "READY=1\nWATCHDOG=1", "; ".join(self._reasons()) or "takes writes")

    def _send(self, to_manager: socket.socket, state: str, status: str) -> None:
        status = " ".join(status.split())  # the manager would parse the text after a line break as another assignment
        try:
            to_manager.sendto(f"{state}\nSTATUS={status}".encode(), self._address)
            self._is_heard = True
        except BlockingIOError:
            pass  # the manager is busy, and the next report repeats the same state
        except OSError as error:
            if self._is_heard:
                log.warning("cannot notify the service manager", reason=error.strerror or str(error))
            self._is_heard = False
