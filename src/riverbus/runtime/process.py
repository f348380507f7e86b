"""Runs a core, which is an engine or a gateway, on an event loop: its turns, ticks and timers, and how it stops.

Every input of the core belongs to a turn (turn.py), whose end acts on all of them at once. An exception in the core
stops the process, because its state may be wrong from then on.

Each class adds to the one before. An embedded node is only a `TurnDriver`, a worker is a `Process`, and a node or an
edge is a `Service`, which an operator runs.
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

    A subclass sets `_running` to its core and its Redis clients. No turn does anything while that is None.
    """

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
        """Called when a turn's work is done, before its output goes to the clients."""

    @abstractmethod
    def _on_tick(self) -> None: ...

    @abstractmethod
    def fail(self, error: BaseException) -> None:
        """Stops the core after an internal error."""

    def take(self, act: Callable[..., None], *arguments: object) -> None:
        """Give the core an input, within a turn."""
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
            core, _ = self._running
            wall_us = time.time_ns() // 1000
            core.begin_turn(max(self.loop.time(), self._woken_at), wall_us // 1000, wall_us % 1000)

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
        """Begins a turn for the timer that was set for `at`.

        uvloop's clock moves in milliseconds, and may show a little less than `at`.

        For the core it is `at` now. Otherwise nothing would be due, and the process would spin until the clock moves.
        """
        self._timer = self._timer_at = None
        self._woken_at = max(self._woken_at, at)
        self.turn.enter()

    def _set_tick(self) -> None:
        """Schedules the next tick.

        After a stall comes one tick, not all those that were missed: a stall must not become an election.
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
    """A core with an event loop of its own. It runs until `stopped` is done: by `stop`, or with a failure."""

    failures: tuple[type[Exception], ...]  # their text is for the operator; any other error becomes the first

    def __init__(self, config: Config) -> None:
        import_module("jwt")  # or the first token would hold the loop for it
        super().__init__(config)
        self.stopped: asyncio.Future[None] = self.loop.create_future()
        self.certificates = NodeCertificates(config)

    def stop(self) -> None:
        if not self.stopped.done():
            self.stopped.set_result(None)

    def _stop_with(self, error: BaseException) -> None:
        """Ends the process with a failure. If the error has notes, those are the reason."""
        if not self.stopped.done():
            is_worded = isinstance(error, self.failures)
            reason = "; ".join(getattr(error, "__notes__", ())) or f"{type(error).__name__}: {error}"
            self.stopped.set_exception(error if is_worded else self.failures[0](reason))

    def on_loop_exception(self, loop: asyncio.AbstractEventLoop, context: dict[str, object]) -> None:
        """No callback has handled an exception, so it is an internal error: log its traceback, and stop."""
        error, message = context.get("exception"), str(context.get("message", "an error that nobody handled"))
        cause = error if isinstance(error, BaseException) else None
        self._log_failure(message, error=repr(error), exc_info=cause)
        self.fail(cause or self.failures[0](message))

    @abstractmethod
    def _log_failure(self, message: str, **details: object) -> None: ...


class Service(Process):
    """A node or an edge, as health checks, monitoring and the service manager see it."""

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
        """Returns the reasons why this process can't take writes now, or an empty list."""

    def is_last_resort(self) -> bool:
        """True if this process is unready only for a full disk, and clients have no better node."""
        return False

    @abstractmethod
    def warnings(self) -> dict[str, str]:
        """Problems about which an operator should know, though it can take writes, by subject."""

    def _on_listening(self) -> None:
        self._takes_clients = True
        self._manager.start()
        if not self.config.resp.listen.is_loopback and not self.config.tls.is_on:
            log.warning("clients' passwords and messages cross the network in the clear: see tls.cert and tls.key")

    def _on_reloaded(self, taken: list[str], needs_restart: list[str]) -> None:
        if any(name.startswith("log.") for name in taken):
            logs.configure(self.config.log.level, self.config.log.format)
        log.info("the configuration was read again", taken=taken, needs_restart=needs_restart)

    def _begin_closing(self, *tasks: asyncio.Task[None] | None) -> None:
        """Cancels the drain and these tasks, and ends the reports."""
        for task in filter(None, (self._draining, *tasks)):
            task.cancel()
        self.stop()
        self._manager.stop()
        self.stalls.stop()


class ServiceManager:
    """Reports to a service manager, such as systemd, by sd_notify(3). Without NOTIFY_SOCKET it does nothing.

    Once a second the node says that it is ready and alive, and why it can't take writes, if so. Each message has all of
    that, so a lost one does no harm. A manager with a watchdog kills a node that falls silent.

    READY does not wait for a majority of the nodes. Otherwise the manager would not finish the start of a cluster's
    first node, and perhaps never begin that of the others.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, reasons: Callable[[], list[str]]) -> None:
        """Finds the service manager's socket. `reasons` returns why the node can't take writes, or an empty list."""
        self._loop = loop
        self._reasons = reasons
        self._address = system.socket_address(os.environ.get("NOTIFY_SOCKET", ""))
        self._socket: socket.socket | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._is_heard = True

    def start(self) -> None:
        """Begins the reports to the service manager.

        Idempotent. Call it when the node waits for others, or has read its data: while it reads, it could not report.
        """
        if self._address and self._socket is None:
            self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            self._socket.setblocking(False)
            self._beat()

    def stop(self) -> None:
        """Reports that the process is stopping, and ends the reports. Idempotent."""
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
        status = " ".join(status.split())  # after a line break the manager would read another assignment
        try:
            to_manager.sendto(f"{state}\nSTATUS={status}".encode(), self._address)
            self._is_heard = True
        except BlockingIOError:
            pass  # the manager is busy, and the next beat says the same
        except OSError as error:
            if self._is_heard:
                log.warning("the service manager does not hear this node", reason=error.strerror or str(error))
            self._is_heard = False
