"""Runs a gateway in an event loop, with its Redis clients and its web clients. A worker and an edge inherit this.

The subclass gives it a link to a home (`attach`), and clients once the home has answered (`started`): an edge listens,
and a worker gets sockets from its node. An exception in the gateway stops the process, as one in an engine does.
"""

from __future__ import annotations

import asyncio
import resource
import secrets
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import structlog

import riverbus
from riverbus import system
from riverbus.core.gateway.gateway import Gateway
from riverbus.core.model.budgets import Fill, fullest
from riverbus.core.model.status import Usage
from riverbus.runtime.clients.balancers import balancers_of
from riverbus.runtime.clients.drain import send_away
from riverbus.runtime.clients.rates import rates_of
from riverbus.runtime.clients.server import ClientConnection, ClientServer
from riverbus.runtime.config.config import Config
from riverbus.runtime.config.machine import client_memory_of, memory_of, request_bytes_of
from riverbus.runtime.config.units import Address
from riverbus.runtime.descriptors import descriptor_budget
from riverbus.runtime.feeds.link import Link
from riverbus.runtime.headroom import port_budgets
from riverbus.runtime.process import Process
from riverbus.runtime.pusher.server import PusherServer
from riverbus.wire.redis.encoders import Resp2Encoder, Resp3Encoder
from riverbus.wire.redis.protocol import GatewayProtocol
from riverbus.wire.redis.table import ROWS
from riverbus.wire.redis.users import categories_of

log = structlog.get_logger("riverbus.gateway")


class GatewayFailure(Exception):
    """Why the gateway has stopped by itself. The text is for the operator."""


class _Connection(ClientConnection):
    __slots__ = ()
    protocol_type = GatewayProtocol


class GatewayDriver(Process):
    """Runs a gateway on an event loop, with its Redis clients and web clients.

    The order of use is `open()`, `attach(link)`, `await started`, `await listen()`, `await stopped`, then
    `await close()`.
    """

    failures = (GatewayFailure,)

    def __init__(self, config: Config, processes: int = 1) -> None:
        """Makes the gateway and its servers. `processes` is how many processes share the configuration's limits."""
        super().__init__(config)
        self.processes = processes
        self.started: asyncio.Future[None] = self.loop.create_future()  # a home has answered
        self.link: Link | None = None
        origin, journal_bytes = secrets.randbits(64), config.journal.size // processes
        self.gateway = Gateway(origin, categories_of(ROWS), secrets.token_bytes, self.turn.touch, journal_bytes)
        self.gateway.reporter.usage, self.gateway.reporter.release = _usage, riverbus.__version__
        self.gateway.reporter.budgets = self.budgets
        self._memory_max = 0
        encoders = Resp2Encoder(), Resp3Encoder()
        self.clients = ClientServer(
            self.gateway.registry, self.turn, encoders, 0, new_connection=_Connection, tally=self.gateway.pusher.tally
        )
        self._running = self.gateway, self.clients
        self.pusher = PusherServer(
            self.gateway,
            self.turn,
            0,
            config.http.proxies,
            posts_hooks=False,
            compresses=config.http.compression,
            has_balancers=bool(config.http.proxy_protocol),
        )
        self.pusher.http.drop_abandoned(self.clients.abandoned)
        self.gateway.on_apps = self.pusher.configure

    # --- start and end ------------------------------------------------------------------------------------------------

    def open(self) -> None:
        """Reads the certificates, applies the configuration, and starts the ticks. Raises ConfigError."""
        self.certificates.open()
        self.configure(self.config)
        self._set_tick()

    def configure(self, config: Config) -> None:
        """Use these limits from now on. Users, rules and apps come from the home."""
        self.config = config
        self.turn.enter()
        self.pusher.web_clients_max = sessions_max = descriptor_budget(config.limits.sessions, self.processes)
        self.clients.configure(sessions_max, config.limits.connections_per_address, rates_of(config))
        self.gateway.registry.client_memory.budget_bytes = client_memory_of(config)
        self.gateway.registry.request_budget.set_own(request_bytes_of(config, has_log=False))
        self._memory_max = memory_of(config)

    def budgets(self) -> dict[str, Fill]:
        """Measures how full this gateway is. A worker's memory is part of its node's."""
        registry = self.gateway.registry
        own = {"subscriptions": Fill(registry.fanout.held_bytes, registry.subscriptions_bytes_max)}
        if not self.gateway.is_worker:
            own["client_memory"] = Fill(registry.client_memory.used_bytes, registry.client_memory.budget_bytes)
            own["memory"] = Fill(system.resident_bytes(), self._memory_max)
        return fullest([own, port_budgets(self.clients, self.pusher)])

    async def listen(self) -> None:
        """Opens the ports for Redis clients and for browsers. Raises OSError."""
        config, http = self.config, self.config.http
        await self.clients.listen(config.resp.listen, self.certificates.get("tls"), balancers_of(config, "resp"))
        await self.pusher.start(
            http.listen, self.certificates.get("http.tls"), http.shared, balancers_of(config, "http")
        )

    async def drain(self, others: Callable[[], Sequence[Address]] | None = None) -> None:
        """Lets nobody in any more, and returns when the clients are gone. The caller sets the deadline.

        `others` are the addresses that can take them. None: a load balancer knows some, behind the same address.
        """
        redis = self.loop.create_task(send_away(self.clients, others, self.config.resp))
        draining: list[Awaitable[None]] = [redis]
        if others is None or others():
            draining.append(self.pusher.drain(self.config, redis))
        await asyncio.gather(*draining)

    async def close(self) -> None:
        """Stops the gateway, and closes its clients and its link.

        Idempotent. The link closes last, because the clients' ends have something to send to the home.
        """
        self.stop()
        self.certificates.close()
        if self._running is not None:
            await asyncio.gather(self.pusher.close(), self.clients.close())
            await asyncio.sleep(0)  # the last turn
        self._running = None
        self._cancel_timers()
        if self.link is not None:
            self.link.close("this gateway stops")
        await asyncio.sleep(0)

    def fail(self, error: BaseException) -> None:
        self._running = None
        self.clients.abort()
        self.pusher.http.drain()
        self._stop_with(error)

    def _log_failure(self, message: str, **details: object) -> None:
        log.critical(f"the gateway stops: {message}", **details)

    # --- the home -----------------------------------------------------------------------------------------------------

    def attach(self, link: Link, received: bytes = b"") -> None:
        """Gives the gateway the link to its next home.

        The link to the last home must be lost by then. `received` has the bytes that were read beyond the login.
        """
        assert self.link is None
        self.link = link
        link.open(partial(self.take_while_running, self.gateway.on_frame), self._on_link_lost, self.turn.enter)
        self.take_while_running(self.gateway.on_link_up, link)
        if received:
            link.data_received(received)

    def _on_link_lost(self, reason: str) -> None:
        self.link = None
        if self._running is not None:
            self.take(self.gateway.on_link_down)
            self.on_home_lost(reason)

    def on_home_lost(self, reason: str) -> None:
        """Called when either side has ended the link to the home. `attach` may be called again."""

    # --- turns --------------------------------------------------------------------------------------------------------

    def _end_turn(self) -> None:
        super()._end_turn()
        if not self.started.done() and self.gateway.is_started and self._running is not None:
            self.started.set_result(None)

    def _on_tick(self) -> None:
        if self._running is not None:
            self.take(self.gateway.on_tick)
            self.pusher.on_tick(self.clients.switches)
            self._set_tick()


def _usage() -> Usage:
    """What this process uses of its machine. A gateway reports it to its home."""
    used = resource.getrusage(resource.RUSAGE_SELF)
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return Usage(system.resident_bytes(), used.ru_utime, used.ru_stime, system.open_files(), files_max)
