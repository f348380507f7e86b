"""A worker's process, as its node sees it: its two sockets, the clients that it is dealt, and why it has ended.

It is started by exec, because a fork would copy the node's memory and lose its threads. Silence is counted in the
node's ticks, so a stall of the node itself, or of the machine, is not held against a worker.
"""

from __future__ import annotations

import asyncio
import signal
import socket
import subprocess
import sys
from collections import deque
from collections.abc import Callable, Collection
from contextlib import ExitStack

from riverbus import limits
from riverbus.core.pusher.shared_limits import Pool
from riverbus.runtime.clients.abandoned import AbandonedInput
from riverbus.runtime.clients.passive_checks import Observation, PortSwitch
from riverbus.runtime.workers.control import Control, Deal, Message, News, Report

DEALT_MAX = 64  # sockets on their way to a worker: a few turns' worth. Others wait in the listener's backlog
LATE_TICKS = 2  # a worker that takes no socket for so long gets one only if no other can
STALLED_TICKS = 15  # a worker that is silent for so long gets none
HUNG_S = 30.0  # then it is killed
START_S = 120.0  # for a worker to get ready, while many others load their modules
_EXIT_S = 2.0
_READS_MAX = 16
_PROGRAM = "riverbus.runtime.workers.process"
_UNHEEDED = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Child:
    def __init__(self, number: int, pool: Pool, on_report: Callable[[], None]) -> None:
        """Starts the process. The caller connects `feed_socket` to a feed. Raises OSError."""
        self.number = number
        self.ended: asyncio.Future[str] = asyncio.get_running_loop().create_future()  # with the reason for a kill
        self.report = Report(False, False, 0, 0, [])
        self._on_report = on_report
        self._dealt = 0
        self._silent_ticks = self._waited_ticks = 0
        with ExitStack() as theirs, ExitStack() as ours:
            pairs = []
            for _ in range(2):
                own, other = socket.socketpair()
                pairs.append((ours.enter_context(own), theirs.enter_context(other).fileno()))
            self.process = _start(number, [descriptor for _, descriptor in pairs])
            ours.pop_all()
        self.control = Control(pairs[0][0], self._on_message, self.end, _READS_MAX)
        self.feed_socket = pairs[1][0]
        self._pool = pool
        self._account = pool.join()

    def end(self, reason: str = "") -> None:
        """Marks the worker as ended, and closes its control socket.

        Idempotent. With a reason it kills the process; without one, that ends by itself.
        """
        if not self.ended.done():
            self.ended.set_result(reason)
            self.control.close()
            if reason:
                self.process.kill()
            self._pool.leave(self._account)

    async def wait(self) -> str:
        """Waits until the process is gone, and returns why."""
        reason = await asyncio.shield(self.ended)
        try:
            code = await asyncio.to_thread(self.process.wait, _EXIT_S)
        except subprocess.TimeoutExpired:
            self.process.kill()
            code = await asyncio.to_thread(self.process.wait)
        return reason or (
            f"it received {signal.Signals(-code).name}" if -code in list(signal.Signals) else f"exit code {code}"
        )

    # --- sockets ------------------------------------------------------------------------------------------------------

    @property
    def is_serving(self) -> bool:
        return self.report.is_ready and not self.ended.done() and self._silent_ticks < STALLED_TICKS

    @property
    def has_room(self) -> bool:
        return self.is_serving and not self.report.is_drained and self._dealt - self.report.taken < DEALT_MAX

    def load(self) -> tuple[bool, int]:
        """Returns whether the worker is late, and its number of connections. The lowest gets the next socket."""
        return self._waited_ticks >= LATE_TICKS, self.report.connections + self._dealt - self.report.taken

    def deal(self, client: socket.socket, is_http: bool) -> bool:
        """Passes a client's socket to the worker. Returns False if the worker can't take one now."""
        self.relay()
        is_dealt = self.control.deal(Deal(is_http), client)
        self._dealt += is_dealt
        return is_dealt

    # --- reports ------------------------------------------------------------------------------------------------------

    def _on_message(self, report: Message) -> None:
        assert isinstance(report, Report)
        self.report = report
        self._silent_ticks = self._waited_ticks = 0
        self._pool.share(self._account, report.rows)
        self._on_report()

    @property
    def observation(self) -> Observation:
        """The last reported observation. A worker that gets no sockets cannot drop requests, so it is not unfit."""
        reported = self.report.observation
        return reported if self.is_serving else reported._replace(is_unfit=False)

    @property
    def has_news(self) -> bool:
        return bool(self._account.news) and self.is_serving and not self.control.has_backlog

    def relay(self) -> None:
        """Send it what the other workers have counted."""
        if self.has_news:
            self.control.send(News(self._account.news.take()))

    def on_tick(self) -> None:
        self._silent_ticks += 1
        self._waited_ticks += self._dealt > self.report.taken
        if not self.is_serving:
            self._account.forget_spent()
        patience_s = HUNG_S if self.report.is_ready else START_S
        if self._silent_ticks * limits.TICK_S >= patience_s:
            self.end(f"it was silent for {patience_s:.0f} s")


def _start(number: int, descriptors: list[int]) -> subprocess.Popen[bytes]:
    """Starts a worker's process with these descriptors.

    The process inherits the blocked signals, so none can end it while it loads its modules.
    """
    program = [sys.executable, "-P", "-m", _PROGRAM, *map(str, (number, *descriptors))]
    before = signal.pthread_sigmask(signal.SIG_BLOCK, _UNHEEDED)
    try:
        return subprocess.Popen(program, stdin=subprocess.DEVNULL, pass_fds=descriptors)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


class Dealer:
    """Accepts connections on one socket, and deals each to the worker with the fewest. The node keeps no descriptor.

    While no worker can take one, the port is not read, and connections wait in the system's backlog. `children` is a
    live view of the workers.
    """

    def __init__(
        self,
        listening: socket.socket,
        backlog: int,
        is_http: bool,
        children: Collection[Child],
        abandoned: AbandonedInput,
    ) -> None:
        self.is_http = is_http
        self.switch = PortSwitch(listening, backlog)
        self._listening = listening
        self._children = children
        self._abandoned = abandoned
        self._loop = asyncio.get_running_loop()
        self._accepted: deque[socket.socket] = deque()  # no worker has taken them yet
        self._is_paused = True
        self._is_open = True
        listening.setblocking(False)
        self.resume()

    def resume(self) -> None:
        """Accepts connections again after a pause. Call it when a worker may have room again."""
        if self._is_paused and self._is_open:
            self._is_paused = False
            self._loop.add_reader(self._listening.fileno(), self._accept)
            if self._accepted:
                self._loop.call_soon(self._accept)

    def _pause(self) -> None:
        self._is_paused = True
        self._loop.remove_reader(self._listening.fileno())

    def _accept(self) -> None:
        if self._is_paused:
            return
        accepted, is_short = self._accepted, False
        try:
            while len(accepted) < limits.HTTP_ACCEPTS:
                accepted.append(self._listening.accept()[0])
        except BlockingIOError, ConnectionAbortedError:
            pass
        except OSError:  # no files, no memory, or `switch` refuses connections: the next tick tries again
            is_short = True
        for child in self._children:
            child.control.read()  # it has reported these clients' earlier connections by now
        # The workers may have kept running while the node was frozen, so they cannot recognize an abandoned connection.
        while accepted and (self._abandoned.should_drop(accepted[0].fileno()) or self._deal(accepted[0])):
            accepted.popleft().close()
        if accepted or is_short:
            self._pause()

    def _deal(self, client: socket.socket) -> bool:
        fit = sorted((child for child in self._children if child.has_room), key=Child.load)
        return any(child.deal(client, self.is_http) for child in fit)

    def close(self) -> None:
        """Closes the listening socket, and the connections that no worker has got yet. Idempotent."""
        if self._is_open:
            self._pause()
            self._is_open = False
            self._listening.close()
            self.switch.close()
            while self._accepted:
                self._accepted.pop().close()
