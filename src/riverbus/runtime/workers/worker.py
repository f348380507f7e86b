"""A worker: a gateway that gets its configuration, its feed and its clients' sockets from the node that started it.

It heeds no signal but SIGKILL, so that one for the whole process group drains the node in order. It exits at once if
the node is gone, or its feed ends: the node starts another.
"""

from __future__ import annotations

import asyncio
import os
import pickle
import socket
from collections.abc import Coroutine
from functools import partial

import structlog

import riverbus
from riverbus import limits
from riverbus.runtime import collector
from riverbus.runtime.admin import logs
from riverbus.runtime.clients.balancers import balancers_of
from riverbus.runtime.clients.ports import Port
from riverbus.runtime.config.config import Config, ConfigError
from riverbus.runtime.config.machine import client_memory_of
from riverbus.runtime.config.units import Address
from riverbus.runtime.feeds.link import Link
from riverbus.runtime.gateway import GatewayDriver, GatewayFailure
from riverbus.runtime.workers.control import (
    Configure,
    Control,
    Deal,
    Drain,
    Message,
    News,
    Report,
    Stop,
    write_whole_lines,
)

log = structlog.get_logger("riverbus.worker")

BEAT_TICKS = 5  # between two reports of a worker that has nothing to say
_CERTIFICATES_AGAIN_S = 1.0


class Worker(GatewayDriver):
    def __init__(self, number: int, control: Control, first: Configure) -> None:
        super().__init__(_config_of(first), first.workers)
        self._number = number
        self._control = control
        self._tally = self.gateway.pusher.tally
        self._tally.is_shared = self.gateway.is_worker = True
        self._tasks: set[asyncio.Task[None]] = set()
        self._ports: dict[bool, Port] = {}  # by `Deal.is_http`, once it is ready
        self._addresses: list[Address] | None = None  # of other nodes, while this one drains
        self._is_drained = False
        self._taken = 0
        self._reported = Report(False, False, 0, 0, [])
        self._quiet_ticks = 0
        _configure_log(number, self.config)

    async def run(self, feed: socket.socket) -> None:
        """Runs the worker on this feed until it is stopped, and then closes it. Raises GatewayFailure."""
        self._spawn(self._start(feed))
        await self.stopped
        for task in self._tasks:
            task.cancel()
        await self.close()

    async def _start(self, feed: socket.socket) -> None:
        problems: list[str] = []
        while True:
            try:
                self.open()
                break
            except ConfigError as error:  # the node and the other workers go on with the certificate that they have
                if error.problems != problems:
                    log.error("this worker is waiting for a valid certificate", problems=error.problems)
                problems = error.problems
            await asyncio.sleep(_CERTIFICATES_AGAIN_S)
        _, link = await self.loop.connect_accepted_socket(Link, feed)
        self.attach(link)
        await self.started
        sealed, http_sealed = self.certificates.get("tls"), self.certificates.get("http.tls")
        self._control.reads_max = limits.HTTP_ACCEPTS
        collector.fit_allocator(self.config)
        collector.settle()
        self._ports = {
            False: self.clients.port(sealed, balancers_of(self.config, "resp")),
            True: self.pusher.http.port(http_sealed, balancers_of(self.config, "http")),
        }
        log.info("a worker is ready")
        self.turn.enter()

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        task = self.loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._on_done)

    def _on_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled():
            task.result()  # the loop's handler gets an exception

    def on_home_lost(self, reason: str) -> None:
        self.fail(GatewayFailure(f"its feed has ended: {reason}"))

    # --- messages from the node ---------------------------------------------------------------------------------------

    def on_message(self, message: Message) -> None:
        match message:
            case Deal(is_http):
                self._serve(self._control.take_socket(), is_http)
            case News(rows):
                self.turn.enter()  # the node may ask it to displace clients
                self._tally.learn(rows, self.loop.time())
            case Configure():
                self.certificates.poll(True)
                self.configure(_config_of(message))
                _configure_log(self._number, self.config)
            case Drain(addresses):
                if self._addresses is None:
                    self._spawn(self._drain())
                self._addresses = [Address(*each) for each in addresses]
            case Stop():
                self.stop()

    def _serve(self, client: socket.socket | None, is_http: bool) -> None:
        if client is not None:
            self._ports[is_http].adopt(client)
        self._taken += 1
        self.turn.enter()

    async def _drain(self) -> None:
        await self.drain(lambda: self._addresses or ())
        self._is_drained = True
        self.turn.enter()

    # --- messages to the node -----------------------------------------------------------------------------------------

    def _on_tick(self) -> None:
        client_memory = self.gateway.registry.client_memory
        client_memory.budget_bytes = self._tally.share_memory(
            client_memory.used_bytes, self._memory_bytes, self.processes + 1
        )
        self._quiet_ticks += 1
        super()._on_tick()

    def configure(self, config: Config) -> None:
        super().configure(config)
        self._memory_bytes = client_memory_of(config)

    def _after_work(self) -> None:
        """Sends the node a report if one is due, before the turn's replies go out.

        A client that is answered may connect again at once, to another worker, which must know of it by then.
        """
        last, is_ready = self._reported, bool(self._ports)
        connections = (
            len(self.clients.connections) + len(self.gateway.pusher.sessions) + len(self.pusher.http.connections)
        )
        is_due = (
            self._tally.news
            or self._taken != last.taken
            or connections > last.connections
            or self._quiet_ticks >= (1 if connections < last.connections else BEAT_TICKS)
            or is_ready != last.is_ready
            or self.pusher.observation != last.observation
            or self._is_drained != last.is_drained
        )
        if is_due and not self._control.has_backlog:
            rows, shortage = self._tally.news.take(), self.gateway.registry.client_memory.shortage(self.gateway.time())
            self._reported = Report(
                is_ready, self._is_drained, self._taken, connections, rows, shortage or "", self.pusher.observation
            )
            self._quiet_ticks = 0
            self._control.send(self._reported)


def _config_of(message: Configure) -> Config:
    config: Config = pickle.loads(message.config)  # only the node has the other end of the socket
    return config


def _configure_log(number: int, config: Config | None) -> None:
    if config is None:
        logs.configure()
    else:
        logs.configure(config.log.level, config.log.format)
    structlog.configure(
        processors=[lambda _, __, line: {**line, "worker": number}, *structlog.get_config()["processors"]]
    )


async def work(number: int, control_descriptor: int, feed_descriptor: int) -> int:
    """Runs a worker on the sockets that it has inherited, and returns its exit code."""
    write_whole_lines()
    _configure_log(number, None)
    loop = asyncio.get_running_loop()
    made: asyncio.Future[Worker] = loop.create_future()

    def on_first(message: Message) -> None:
        if made.done():
            return
        assert isinstance(message, Configure)
        if message.version != riverbus.__version__:
            text = f"version {riverbus.__version__} is installed, and the node has {message.version}: restart the node"
            made.set_exception(GatewayFailure(text))
            return
        worker = Worker(number, control, message)
        control.on_message = worker.on_message
        loop.set_exception_handler(worker.on_loop_exception)
        made.set_result(worker)

    control = Control(socket.socket(fileno=control_descriptor), on_first, partial(os._exit, 1), 1)
    try:
        await (await made).run(socket.socket(fileno=feed_descriptor))
    except GatewayFailure as error:
        log.critical("the worker stops", reason=str(error))
        return 1
    return 0
