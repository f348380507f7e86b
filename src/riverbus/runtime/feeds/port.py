"""A node's port for edges (`gateway.listen`). An edge that has logged in gets a feed (core/feeds/).

Strangers cost little: there are at most NEWCOMERS_MAX, each with one short line and a deadline, and the log takes only
a few of their refusals. After a reload, an edge that could no longer log in loses its link.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable
from contextlib import suppress
from functools import partial

import structlog

from riverbus import limits
from riverbus.core.access.logins import host_of
from riverbus.core.feeds.feed import Feed
from riverbus.runtime.clients.server import CLOSE_DEADLINE_S, LAST_READ_S
from riverbus.runtime.config.config import Config, client_exposures
from riverbus.runtime.config.units import cannot_listen
from riverbus.runtime.descriptors import Newcomers, newcomers_max
from riverbus.runtime.driver import Driver
from riverbus.runtime.feeds.link import Link
from riverbus.runtime.feeds.login import NONCE_BYTES, ClientPorts, HomeLogin, Load, LoginError, Unfinished
from riverbus.runtime.listening import hosts_of
from riverbus.runtime.security.accounts import edge_secrets_of
from riverbus.runtime.security.tls import WENT_AWAY, Certificates, Gate

log = structlog.get_logger("riverbus.edges")

NEWCOMERS_MAX = limits.GATEWAYS_MAX  # the edges of a dead node come at once, and one that is pushed out tries again
MOVE_S = 3.0  # for edges to find another home before this one stops. One that knows no other stays to the end
_SAID_S = 10.0
_SAID_MAX = 32  # different refusals that are logged in _SAID_S


class FeedPort:
    """A node's port for edges, which gives each a feed after its login.

    It does nothing without `gateway.listen`. The node has called `engine.feeds.start` by the time of `start`.
    """

    def __init__(self, node: Driver) -> None:
        self._node = node
        self._cluster_id = ""
        self._secrets: tuple[bytes, ...] = ()
        self._listener: asyncio.Server | None = None
        self._gate: Gate | None = None
        self._newcomers: Newcomers[Link] = Newcomers()
        self._linked: dict[Link, HomeLogin] = {}
        self._is_empty = asyncio.Event()
        self._said: set[tuple[str, str]] = set()
        self._said_until = 0.0

    @staticmethod
    def read_secrets(config: Config, cluster_secret: bytes) -> tuple[bytes, ...]:
        """Reads the edges' secrets for `configure`, if the node has a port for edges. Raises ConfigError."""
        return () if config.gateway.listen is None else edge_secrets_of(config, cluster_secret)

    def configure(self, edge_secrets: tuple[bytes, ...]) -> None:
        """Sets the edges' secrets, and closes the links of edges that are no longer allowed.

        Call it before `start`, and when the node's configuration has changed.
        """
        if edge_secrets != self._secrets:
            for link in self._newcomers:
                link.drop("the upstream node's secrets changed during the login")
        self._secrets = edge_secrets
        for link, login in self._linked.items():
            if reason := self._danger(login.client_ports) if login.secret in edge_secrets else "its secret is revoked":
                link.close(reason)

    async def start(self, cluster_id: str, certificates: Certificates | None) -> None:
        """Listens for edges, if `gateway.listen` is set. Raises OSError."""
        if (address := self._node.config.gateway.listen) is None:
            return
        self._cluster_id = cluster_id
        self._gate = None if certificates is None else Gate(certificates, self._on_tls_failure)
        try:
            self._listener = await self._node.loop.create_server(
                self._accept, hosts_of(address), address.port, backlog=NEWCOMERS_MAX
            )
        except OSError as error:
            raise cannot_listen(address, error) from error
        if certificates is None and not address.is_loopback:
            log.warning("edges' passwords and messages cross the network in the clear: see gateway.tls")

    async def send_away(self) -> None:
        """Takes no more edges, and waits up to MOVE_S for the linked ones to move.

        They do so because their home drains.
        """
        self._refuse_all()
        with suppress(TimeoutError):
            async with asyncio.timeout(MOVE_S):
                while self._linked:
                    self._is_empty.clear()
                    await self._is_empty.wait()

    async def close(self) -> None:
        """Stops listening, answers the forwarded commands under way, and closes the links of all edges. Idempotent."""
        self._refuse_all()
        for feed in self._feeds():
            feed.proxies.is_stopping = True
        with suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_DEADLINE_S):
                while self._owes_replies():  # noqa: ASYNC110 - an event would cost every reply
                    await asyncio.sleep(LAST_READ_S)
        if any(feed.proxies.by_client for feed in self._feeds()):
            await asyncio.sleep(LAST_READ_S)  # a close may reset the link before the edge has read the replies
        for link in self._linked:
            link.close("this node is stopping")

    def _feeds(self) -> list[Feed]:
        engine = self._node.engine
        return [] if engine is None else [feed for feed in engine.feeds.linked.values() if not feed.is_worker]

    def _owes_replies(self) -> bool:
        return any(feed.proxies.owes_replies or feed.link.backlog_bytes() for feed in self._feeds())

    def _refuse_all(self) -> None:
        if self._listener is not None:
            self._listener.close()
        if self._gate is not None:
            self._gate.close()
        for link in self._newcomers:
            link.drop("the upstream node is stopping")

    # --- logins -------------------------------------------------------------------------------------------------------

    def _accept(self) -> asyncio.Protocol:
        link = Link(self._new_login, self._on_login, self._on_connected)
        return link if self._gate is None else self._gate.behind(link)

    def _new_login(self, send: Callable[[bytes], None]) -> HomeLogin:
        nonce = secrets.token_bytes(NONCE_BYTES)
        return HomeLogin(nonce, self._secrets, self._cluster_id, self._danger, send, self._load)

    def _load(self) -> Load:
        """Counts the edges that are still choosing too, so that edges which start together choose different nodes."""
        engine = self._node.engine
        choosing = sum(isinstance(link.login, HomeLogin) and link.login.is_welcomed for link in self._newcomers)
        return Load(engine is None or engine.is_unfit(), len(self._linked) + choosing)

    def _on_connected(self, link: Link) -> None:
        if len(self._newcomers) >= newcomers_max(NEWCOMERS_MAX):
            self._newcomers.give_up().drop("too many connections have not logged in")
        self._newcomers.enter(link, host_of(link.address))

    def _danger(self, client_ports: ClientPorts) -> str:
        problems = client_exposures(
            self._node.config, client_ports.resp, client_ports.asks_for_certificates, client_ports.http
        )
        return (
            f"the upstream node's users or apps would allow unauthorized access through the edge: {problems[0]}"
            if problems
            else ""
        )

    def _on_login(self, link: Link, error: LoginError | None) -> None:
        self._newcomers.leave(link)
        login = link.login
        assert isinstance(login, HomeLogin)
        if error is not None:
            if not isinstance(error, Unfinished):
                self._say_refused(link.address, login.theirs.name, str(error))
            return
        # The node or its configuration may have changed since the proof.
        if self._node.engine is None or self._danger(login.client_ports):
            link.drop("the upstream node's state changed during the login")
        else:
            self._node.take(self._open_feed, link, login)

    def _on_tls_failure(self, address: str, reason: str) -> None:
        if not reason.startswith(WENT_AWAY):
            self._say_refused(address, "", f"TLS: {reason}")

    def _say_refused(self, address: str, name: str, reason: str) -> None:
        if (now := self._node.loop.time()) >= self._said_until:
            self._said.clear()
            self._said_until = now + _SAID_S
        if (key := (host_of(address), reason)) not in self._said and len(self._said) < _SAID_MAX:
            self._said.add(key)
            log.warning("rejected an edge", address=address, edge=name, reason=reason)

    # --- links --------------------------------------------------------------------------------------------------------

    def _open_feed(self, link: Link, login: HomeLogin) -> None:
        engine = self._node.engine
        assert engine is not None
        self._linked[link] = login
        feed = engine.feeds.open(link, login.theirs.name, False)
        feed.address = link.address
        on_lost = partial(self._on_lost, link, feed.on_closed)
        link.open(partial(self._node.take_while_running, feed.on_frame), on_lost, self._node.turn.enter)
        log.info("an edge connected", edge=login.theirs.name, address=link.address)
        link.data_received(login.rest)

    def _on_lost(self, link: Link, on_closed: Callable[[], None], reason: str) -> None:
        login = self._linked.pop(link)
        log.info("an edge disconnected", edge=login.theirs.name, address=link.address, reason=reason)
        if not self._linked:
            self._is_empty.set()
        self._node.take_while_running(on_closed)
