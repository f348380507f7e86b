"""An edge's process: a gateway with ports of its own, a dialer that keeps it linked to some home, and an admin port.

It writes no file. The admin port answers from the beginning, so that an edge without a home can say why. The ports for
clients open once a home has sent it the users and apps, and stay open while it changes homes.
"""

from __future__ import annotations

import asyncio
import os
import re
import socket
import ssl
from collections.abc import Callable, Sequence
from random import Random

import structlog

import riverbus
from riverbus.core.model.status import Status
from riverbus.messages.pusher import App
from riverbus.runtime.admin.guards import Guard
from riverbus.runtime.admin.logs import Watch
from riverbus.runtime.admin.metrics import Metrics
from riverbus.runtime.admin.server import AdminServer, edge_application
from riverbus.runtime.config.config import Config, ConfigError
from riverbus.runtime.config.units import Address, as_reached
from riverbus.runtime.descriptors import shortage
from riverbus.runtime.feeds.dialer import Dialer
from riverbus.runtime.feeds.login import NAME_LENGTH_MAX, ClientPorts
from riverbus.runtime.gateway import GatewayDriver
from riverbus.runtime.peers.connection import spawn
from riverbus.runtime.process import Service
from riverbus.runtime.reload import changed, merged_at_edge
from riverbus.runtime.security.accounts import edge_secrets_of
from riverbus.runtime.security.tls import DialingCertificates

log = structlog.get_logger("riverbus.edge")

_POLL_S = 1.0


def name_of(config: Config) -> str:
    """What operators see of an edge: its machine, and the port for Redis clients, which differs between neighbours."""
    return f"{re.sub(r'[^!-~]', '?', socket.gethostname())}:{config.resp.listen.port}"[-NAME_LENGTH_MAX:]


class EdgeProcess(GatewayDriver, Service):
    """Runs an edge: a gateway with ports of its own, linked to one of its homes.

    `run` lasts until `leave` or a failure. Call `close` afterwards.
    """

    def __init__(self, config: Config, reread: Callable[[], Config]) -> None:
        """Makes an edge that does not run yet.

        `reload` calls `reread` to load the configuration again. Both raise ConfigError.
        """
        super().__init__(config)
        self._reread = reread
        self._dialing = DialingCertificates("gateway.tls", config.gateway.tls)
        resp, http = as_reached(config.resp.listen), as_reached(config.http.listen)
        client_ports = ClientPorts(resp, config.tls.asks_for_certificates, http)
        self._dialer = Dialer(name_of(config), client_ports, self._tls_for, Random())
        self._finding: asyncio.Task[None] | None = None
        self._poll_at = 0.0
        self._said_home: Address | None = None
        self._watch = Watch(lambda: 0)
        histograms = {"turns": self.turn.durations, "lag": self.stalls.lags}
        metrics = Metrics(self.status, histograms, lambda: self.gateway.registry.counters)
        guard = Guard(None if config.admin.token is None else config.admin.token.get_secret_value())
        self._admin = AdminServer(edge_application(self, metrics.parts, guard))
        self.gateway.on_apps = self._on_apps

    # --- start and end ------------------------------------------------------------------------------------------------

    async def run(self, on_started: Callable[[], None]) -> None:
        """Finds a home, opens the ports, and serves until the edge stops.

        Raises ConfigError, OSError, GatewayFailure.
        """
        config = self.config
        edge_secrets = edge_secrets_of(config)
        self.open()
        self.certificates.opened[self._dialing.name] = self._dialing
        await self._admin.start(config.admin.listen, self.certificates.get("admin.tls"))
        self._manager.start()
        self._use_homes(edge_secrets[0])
        await asyncio.wait([self.started, self.stopped], return_when=asyncio.FIRST_COMPLETED)
        if not self.stopped.done():
            await self.listen()
            self._on_listening()
            log.info("edge started", edge=name_of(config), resp=str(config.resp.listen), http=str(config.http.listen))
            on_started()
            self.stalls.begin()
        await self.stopped

    def leave(self) -> None:
        """Stop as soon as the clients have left for other edges. A second call stops at once."""
        self.take_while_running(self.gateway.reporter.on_stop)
        if not self._takes_clients or self._draining is not None:
            self.stop()
        else:
            self._draining = spawn(self.loop, self._leave(), "drain")

    async def _leave(self) -> None:
        try:
            async with asyncio.timeout(self.config.node.leave / 1000):
                await self.drain()
        except TimeoutError:
            log.warning("graceful shutdown timed out (node.leave): disconnecting the remaining clients")
        self.stop()

    async def close(self) -> None:
        self._begin_closing(self._finding)
        await super().close()
        await self._admin.close()

    def reload(self) -> None:
        """Read certificates, secret and configuration again. If they have an error, the old settings go on."""
        self.certificates.poll(True)
        try:
            new = self._reread()
            config = merged_at_edge(self.config, new)
            edge_secrets = edge_secrets_of(config)
        except ConfigError as error:
            log.error("configuration reload failed: the previous settings remain in effect", problems=error.problems)
            return
        taken = changed(self.config, config)
        self.configure(config)
        self._use_homes(edge_secrets[0])
        self._on_reloaded(taken, changed(config, new))

    # --- homes --------------------------------------------------------------------------------------------------------

    def _use_homes(self, secret: bytes) -> None:
        homes = self.config.gateway.homes
        self._dialer.configure(homes, secret)
        self.gateway.has_other_homes = len(set(homes)) > 1
        if self.link is None:
            self._find_home()
        elif self._dialer.home not in homes:
            self.link.close("the node was removed from gateway.homes")

    def _tls_for(self, home: Address) -> ssl.SSLContext | None:
        return self._dialing.dialing if self.config.gateway.is_sealed(home) else None

    def _find_home(self) -> None:
        if self._finding is not None:
            self._finding.cancel()
        if not self.stopped.done():
            self._finding = spawn(self.loop, self._link_up(), "finding a home")

    async def _link_up(self) -> None:
        link = await self._dialer.find()
        self.attach(link, link.login.rest)

    def on_home_lost(self, reason: str) -> None:
        self._said_home = None
        self._dialer.on_lost(reason)
        self._find_home()

    def _on_apps(self, apps: Sequence[App]) -> None:
        """Serves the apps that the home has sent.

        The built-in app's secret is public, so a port that a network can reach never has it.
        """
        self.pusher.configure([app for app in apps if not app.is_local or self.config.http.listen.is_loopback])

    def _on_tick(self) -> None:
        super()._on_tick()
        if self.stopped.done():
            return
        if self._said_home != self._dialer.home and not self.gateway.unready():
            self._said_home = self._dialer.home
            log.info("connected to an upstream node", home=str(self._said_home))
        if self._takes_clients and (now := self.loop.time()) >= self._poll_at:
            self._poll_at, registry = now + _POLL_S, self.gateway.registry
            self._watch.poll(self._own_status(), now, registry.users.log, registry.counters.last_dropped)

    # --- the admin endpoints ask --------------------------------------------------------------------------------------

    def status(self) -> Status:
        status = self._own_status()
        status.apps = self.gateway.pusher.status()
        status.budgets = self.budgets()
        return status

    def _own_status(self) -> Status:
        status = self.gateway.status()
        status.version, status.process = riverbus.__version__, os.getpid()
        status.cluster_id = self._dialer.cluster_id or None
        status.reasons = self.unready()
        status.ready, status.stalls = not status.reasons, self.stalls.count
        return status

    def unready(self) -> list[str]:
        if self._draining is not None or self.stopped.done():
            return ["this edge is stopping"]
        reasons = self.gateway.unready() or ([] if self._takes_clients else ["this edge is starting"])
        return [*reasons, *self._dialer.troubles()] if reasons and not self.gateway.home else reasons

    def warnings(self) -> dict[str, str]:
        settings = self.config.limits
        return shortage(settings.sessions, "sessions" in settings.model_fields_set)
