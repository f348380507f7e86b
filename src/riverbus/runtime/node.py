"""A node with its own process: sockets for clients and other nodes, files, a configuration, and the admin endpoints.

`Node.start` opens the data directory and links up with the other nodes. Once the cluster is founded, it starts the
engine (driver.py). It lets clients, workers and edges in when its data is at a served level (cluster/level_gate.py).
The admin endpoints answer from the beginning, so that a node that waits can say what it waits for. A node that is asked
to stop hands over its shards first, then its clients (`leave`). The operator's side of it is in admin_node.py.

An internal error, such as a broken invariant or a failed disk, stops the process. It logs the reason first.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random, SystemRandom
from typing import Any

import structlog
from pydantic import SecretStr

from riverbus import limits
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.shard import BOOTSTRAP_TERM
from riverbus.core.engine import Engine
from riverbus.core.model.levels import RELEASES, SERVED_MIN
from riverbus.core.model.membership import Membership
from riverbus.core.pusher.served_apps import collision_of
from riverbus.runtime.admin.guards import Guard
from riverbus.runtime.admin.metrics import Metrics
from riverbus.runtime.admin.server import AdminServer, application
from riverbus.runtime.admin_node import AdminNode
from riverbus.runtime.clients.balancers import balancers_of
from riverbus.runtime.clients.drain import send_away
from riverbus.runtime.clients.sentinel import SentinelPort
from riverbus.runtime.clients.server import ClientServer
from riverbus.runtime.config.channel_rules import rules_of, stated_of
from riverbus.runtime.config.config import Config, ConfigError
from riverbus.runtime.config.machine import capacity_of, memory_warnings, request_bytes_of, workers_of
from riverbus.runtime.config.restored import completed
from riverbus.runtime.config.units import Address
from riverbus.runtime.descriptors import descriptor_budget, shortage
from riverbus.runtime.disk.storage import fitting_bytes
from riverbus.runtime.feeds.port import FeedPort
from riverbus.runtime.membership import LocalMember
from riverbus.runtime.peers.connection import spawn
from riverbus.runtime.peers.joining import Removed
from riverbus.runtime.peers.links import PeerLinks
from riverbus.runtime.pusher.server import PusherServer
from riverbus.runtime.reload import Reloaded, changed, merged
from riverbus.runtime.security.accounts import cluster_secret_of
from riverbus.runtime.workers.workers import Workers
from riverbus.wire.peers.frame_types import Hello, JoinRequest, Known, Refusal, Waits
from riverbus.wire.redis.encoders import Resp2Encoder, Resp3Encoder
from riverbus.wire.redis.protocol import parse_forwarded

log = structlog.get_logger("riverbus.node")

OPEN_S = 3.0  # a node that starts again finds its shards' leaders in that time; without one it lets clients in, too


class NodeFailure(Exception):
    """Why the node has stopped by itself. The text is for the operator."""


class Node(AdminNode):
    """A node with its own process, ports and data directory.

    Call `start`, then `run`, which lasts until `stop` or a failure, then `close`.
    """

    failures = (NodeFailure, Removed)

    def __init__(self, config: Config, reread: Callable[[], Config] | None = None) -> None:
        """Makes a node that does not run yet.

        `reload` calls `reread` to load the configuration again. It raises ConfigError.
        """
        super().__init__(config)
        self._reread = reread
        self._confirmed = config  # gateways are known to follow its users and apps
        self.loop.set_exception_handler(self.on_loop_exception)
        self._worker_count = workers_of(config)
        self._edges = FeedPort(self)
        self._opening: asyncio.Future[None] | None = None  # done when the engine can serve clients
        self._level_reached: asyncio.Future[None] | None = None  # done when the engine's level gate is open
        self._retiring: asyncio.Task[None] | None = None  # this node was removed, and its clients leave
        self._secret = b""
        histograms = {
            "turns": self.turn.durations,
            "lag": self.stalls.lags,
            "flushes": self.flushes,
            "applies": self.applies,
        }
        metrics = Metrics(
            self.status, histograms, lambda: None if self.engine is None else self.engine.registry.counters
        )
        guard = Guard(_secret_text(config.admin.token), _secret_text(config.admin.operator_token))
        self._admin = AdminServer(application(self, metrics.parts, guard))
        self._socket = AdminServer(application(self, metrics.parts, Guard(is_private=True)))

    # --- start and end ------------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Opens the data directory, links with the other nodes, and opens the ports.

        Returns when clients can connect, which is when they can be served, or soon after.

        Raises OSError, IdentityError, LogError, ConfigError.
        """
        config, data = self.config, self.config.node.data
        peers = {number: address for number, address in config.members.items() if number != config.node.id}
        self._secret = cluster_secret_of(config)
        self._edges.configure(FeedPort.read_secrets(config, self._secret))
        self.certificates.open()
        identity, durable_log, snapshots = self._open_directory(data, tuple(config.members))
        stored = identity.membership
        self._opened.push_async_callback(self._close_admin)
        await self._admin.start(config.admin.listen, self.certificates.get("admin.tls"))
        try:
            await self._socket.start_in(data)
        except OSError as error:  # a full disk, or a file system without sockets
            log.warning("cannot create the admin socket: operator requests must use the admin port", reason=str(error))
        links = self.links = PeerLinks(
            self.loop,
            identity,
            self._secret,
            config.peer_listen,
            peers,
            self,
            Random(SystemRandom().getrandbits(64)),
            certificates=self.certificates.get("peer.tls"),
            snapshots=snapshots,
            request_bytes=request_bytes_of(config),
        )
        self._opened.push_async_callback(links.wait_closed)
        self._opened.callback(links.close)
        member = self.member = LocalMember(config, links, self._on_removed)
        self._opened.callback(member.close)
        if peers or identity.others or self._secret:  # without a secret nobody can join a node that is alone
            await links.start(founds=not config.node.join or config.node.id in config.node.cluster)
            if not identity.is_bootstrapped:
                self._manager.start()
            taking = asyncio.ensure_future(member.take(durable_log))
            ends: list[asyncio.Future[Any]] = [taking, self.stopped]
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
            if self.stopped.done():
                taking.cancel()
                self.stopped.result()
                return
            if taking.result() is not durable_log:
                durable_log, self._shards = taking.result(), identity.shards
                self._opened.callback(durable_log.close)
        members = Members(identity.peer, member.membership)
        is_joining = not identity.is_caught_up
        self._open_engine(members, durable_log, links, snapshots, self._secret, is_joining, member.facts)
        self._add_reports()
        if not members.peers:
            self.campaign()
        await self._begin_serving(identity.cluster_id, stored)

    async def _begin_serving(self, cluster_id: str, stored: Membership | None) -> None:
        """Waits until the engine may serve, and opens the ports. `stored` is the membership that the directory had."""
        opening = self._opening = self.loop.create_future()
        open_at = self.loop.time() + OPEN_S
        await self._wait_for_level()
        if self.stopped.done():
            return
        if stored is not None and not stored.is_served:
            assert self.member is not None
            self.member.poll(self.ready_engine())  # writes the level down, so that the next start does not log this
            log.info(
                f"the data was upgraded to a newer format version: releases before {RELEASES[SERVED_MIN]} can no "
                "longer open it",
                from_level=stored.level,
                to_level=self.ready_engine().members.membership.level,
            )
        self._note_guards()
        # Not earlier, as the webhooks of apps write to the log. Before the feeds, whose first view must have the apps.
        self._open_pusher()
        self._start_feeds(cluster_id)
        await self._wait_for(opening, max(0.0, open_at - self.loop.time()))
        self._opening = None
        if self.workers is not None:
            await self._wait_for(self.workers.ready)
        if not self.stopped.done():
            await self._open_ports(self.config, cluster_id)

    async def _wait_for_level(self) -> None:
        """Returns when the level gate is open, or the node has stopped. A long wait is logged with its reasons."""
        if self.ready_engine().membership.level_gate.is_open:
            return
        reached = self._level_reached = self.loop.create_future()
        await self._wait_for(reached, OPEN_S)
        if not reached.done() and not self.stopped.done():
            log.info("this node is not accepting clients yet", reasons=self.unready())
            self._manager.start()  # the manager may start the other nodes only after this one
            await self._wait_for(reached)

    async def _wait_for(self, event: asyncio.Future[None], timeout_s: float | None = None) -> None:
        """Returns when the event has happened, the node has stopped, or the time is over."""
        await asyncio.wait([event, self.stopped], timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)

    def _start_feeds(self, cluster_id: str) -> None:
        engine, takes_edges = self.ready_engine(), self.config.gateway.listen is not None
        if self._worker_count or takes_edges:
            keeps_s = limits.FEED_KEEP_S if takes_edges else 0
            engine.feeds.start(parse_forwarded, (Resp2Encoder(), Resp3Encoder()), cluster_id, keeps_s)
        if self._worker_count:
            assert self.clients is not None
            abandoned = self.clients.abandoned
            self.workers = Workers(self, engine, self.config, self._worker_count, abandoned, self._give_up)
            self._opened.push_async_callback(self.workers.close)
            self.workers.start()

    async def _open_ports(self, config: Config, cluster_id: str) -> None:
        assert self.clients is not None
        if self.workers is None:
            await self.clients.listen(config.resp.listen, self.certificates.get("tls"), balancers_of(config, "resp"))
        else:
            await self.workers.listen(config.resp.listen)
        if self.engine is not None:
            await self._open_sentinel(self.engine)
            await self._listen_for_web_clients()
        self._opened.push_async_callback(self._edges.close)
        await self._edges.start(cluster_id, self.certificates.get("gateway.tls"))
        if self.engine is not None:
            self._schedule_backups(cluster_id)
        self._on_listening()
        log.info("node started", node=config.node.id, resp=str(config.resp.listen), data=str(config.node.data))

    async def _open_sentinel(self, engine: Engine) -> None:
        if (address := self.config.sentinel.listen) is not None:
            self._sentinel = SentinelPort(engine.registry, self.turn, self.config)
            self._opened.push_async_callback(self._sentinel.close)
            await self._sentinel.clients.listen(
                address, self.certificates.get("tls"), balancers_of(self.config, "sentinel")
            )

    def _open_pusher(self) -> None:
        config, http = self.config, self.config.http
        self.pusher = PusherServer(
            self.ready_engine(),
            self.turn,
            self._sessions_max(),
            http.proxies,
            compresses=http.compression,
            has_balancers=bool(http.proxy_protocol),
        )
        assert self.clients is not None
        self.pusher.http.drop_abandoned(self.clients.abandoned)
        self._opened.push_async_callback(self.pusher.close)
        self.pusher.configure(config.apps)

    async def _listen_for_web_clients(self) -> None:
        """Opens the browsers' port. Failing is fatal only if the configuration both names the port and uses it."""
        config, http = self.config, self.config.http
        assert self.pusher is not None
        try:
            if self.workers is None:
                await self.pusher.start(
                    http.listen, self.certificates.get("http.tls"), http.shared, balancers_of(config, "http")
                )
            else:
                await self.workers.listen_for_http(http.listen, http.shared)
        except OSError as error:
            if "listen" in http.model_fields_set and (config.app or http.shared):
                raise
            log.warning("browsers can't connect to this node: see http.listen", reason=str(error))

    def _configure_clients(self, engine: Engine, clients: ClientServer) -> None:
        super()._configure_clients(engine, clients)
        settings = self.config.limits
        is_stated = "sessions" in settings.model_fields_set
        engine.registry.front_warnings = shortage(settings.sessions, is_stated, self._worker_count)
        engine.registry.front_warnings |= memory_warnings(self.config)
        self._warn_of_doubts(engine)

    def _sessions_max(self) -> int:
        return descriptor_budget(self.config.limits.sessions)

    async def run(self) -> None:
        """Runs until `stop` is called. Raises NodeFailure if the node fails."""
        self.stalls.begin()
        await self.stopped

    def leave(self) -> None:
        """Stop as soon as other nodes have this one's shards and clients. A second call stops at once."""
        if self.engine is None or not self._takes_clients or self._draining is not None:
            self.stop()
        else:
            self._draining = spawn(self.loop, self._drain(self.engine), "draining")

    async def _drain(self, engine: Engine) -> None:
        has_handed_over = asyncio.Event()
        self.take(engine.membership.drain.begin, self.loop.time(), has_handed_over.set)
        try:
            async with asyncio.timeout(self.config.node.leave / 1000):
                await has_handed_over.wait()
                await self._send_away(engine)
        except TimeoutError:
            log.warning("graceful shutdown timed out (node.leave): stopping before the handover is complete")
        self.stop()

    async def _retire(self, engine: Engine) -> None:
        """This node is no member any more: its clients go to others. It ends when all shards can do without it."""
        with suppress(TimeoutError):
            async with asyncio.timeout(self.config.node.leave / 1000):
                await self._send_away(engine)
        self.take(engine.maintenance.on_leave)

    def _on_removed(self, removed: Removed) -> None:
        if self._retiring is None or self._retiring.done():
            self.fail(removed)
        else:
            self._retiring.add_done_callback(lambda _: self.fail(removed))

    async def _send_away(self, engine: Engine) -> None:
        assert self.clients is not None
        redis = self.loop.create_task(send_away(self.clients, lambda: self._other_addresses(engine), self.config.resp))
        draining: list[Awaitable[None]] = [redis]
        if self.pusher is not None and self._other_addresses(engine):
            draining.append(self.pusher.drain(self.config, redis))
            draining.append(self._edges.send_away())
        if self.workers is not None:
            draining.append(self.workers.drain(lambda: self._other_addresses(engine)))
        await asyncio.gather(*draining)

    def _other_addresses(self, engine: Engine) -> list[Address]:
        """Where clients reach the nodes that stay."""
        own, nodes, *_ = engine.topology()
        return [Address(each.host, each.port) for each in nodes if each.node != own]

    async def close(self) -> None:
        self._begin_closing(self._retiring)
        self.certificates.close()
        await super().close()

    async def _close_admin(self) -> None:
        await asyncio.gather(self._admin.close(), self._socket.close())

    def _log_failure(self, message: str, **details: object) -> None:
        log.critical(f"the node stops: {message}", **details)

    def _give_up(self, reason: str) -> None:
        self.fail(NodeFailure(reason))

    def fail(self, error: BaseException) -> None:
        super().fail(error)
        if self.workers is not None:
            self.workers.abort()
        self._stop_with(error)

    # --- while it runs ------------------------------------------------------------------------------------------------

    def reload(self) -> Reloaded:
        """Read certificates and configuration again. Raises ConfigError: the old settings then go on."""
        self.certificates.poll(True)
        if self._reread is None or self.engine is None or self.clients is None:
            raise ConfigError(
                [
                    "this node is still starting: try again when it is ready"
                    if self._reread
                    else "this node has no configuration to read again: restart it to change its settings"
                ]
            )
        try:
            new = completed(self._reread(), self.config.node.data)
            config = merged(self.config, new, self._shards)
            self._check_apps(config)
            edge_secrets = FeedPort.read_secrets(config, self._secret)
            self.accounts.configure(config)
        except ConfigError as error:
            log.error("configuration reload failed: the previous settings remain in effect", problems=error.problems)
            if self.workers is not None:
                self.workers.read_certificates()
            raise
        reloaded = Reloaded(changed(self.config, config), changed(config, new))
        if config.user != self.config.user:
            gateways = self.engine.registry.gateways
            for linked in gateways.linked.values():  # each may use the old users until it confirms, or loses its link
                gateways.on_lease_request(linked.feed)
        self.config = config
        self._edges.configure(edge_secrets)
        self.turn.enter()
        self.storage.stored_setting, self.storage.stored_bytes = config.limits.stored, fitting_bytes(config.node.data)
        self.engine.configure(rules_of(config, self._shards), stated_of(config, self._secret), capacity_of(config))
        self.engine.registry.users.is_stale = self.engine.feeds.has_news = True
        self._configure_clients(self.engine, self.clients)
        self._warn_of_doubts(self.engine)
        if self._sentinel is not None:
            self._sentinel.configure(config)
        if self.workers is not None:
            self.workers.configure(config)
        if self.pusher is not None:
            self.pusher.configure(config.apps)
        self.engine.pusher.provider_keys.refresh()
        if self._schedule is not None and not self.stopped.done():
            self._schedule.configure(config.backup)
        self._on_reloaded(*reloaded)
        return reloaded

    async def confirm_reloads(self) -> None:
        """Returns when no worker or edge can serve clients with this node's earlier users and apps."""
        config, engine = self.config, self.ready_engine()
        has_gateways = engine.feeds.linked or engine.registry.gateways.lease_requests
        if has_gateways and (config.user, config.app) != (self._confirmed.user, self._confirmed.app):
            await self.turn.call(engine.registry.confirmations.confirm)
        self._confirmed = config

    def _check_apps(self, config: Config) -> None:
        """Raises ConfigError if an app of this configuration collides with an added app."""
        table = self.ready_engine().view.apps
        if problems := [f"app: {problem}" for app in config.apps if (problem := collision_of(app, table))]:
            raise ConfigError(problems)

    def _act_on_tick(self, engine: Engine) -> None:
        super()._act_on_tick(engine)
        if self._sentinel is not None:
            self._sentinel.registry.poll()
        if self.workers is not None:
            self.workers.on_tick()
        elif self.pusher is not None and self.clients is not None:
            self.pusher.on_tick(self.clients.switches)
        if self._opening is not None:
            self.campaign(BOOTSTRAP_TERM)  # a new cluster waits for no time-out, and its first leaders stay

    def _end_turn(self) -> None:
        super()._end_turn()
        if self._sentinel is not None:
            self._sentinel.end_turn()
        if self._level_reached is not None and self.engine is not None and self.engine.membership.level_gate.is_open:
            self._level_reached.set_result(None)
            self._level_reached = None
        if self._opening is not None and self.engine is not None and not self.engine.unready():
            self._opening.set_result(None)
            self._opening = None

    def _poll(self, engine: Engine) -> None:
        """Once a second, update the watches, which log what has changed."""
        super()._poll(engine)
        if self.member is not None:
            self.member.poll(engine)
        if engine.membership.regrouping.is_removed and self._retiring is None:
            self._retiring = spawn(self.loop, self._retire(engine), "retiring")
        self._note_guards()
        self._poll_watches(engine)

    # --- calls from the links (PeerHandler) ---------------------------------------------------------------------------

    def on_bootstrapped(self) -> None:
        log.info("the cluster is founded", node=self.config.node.id)

    def on_refused(self, code: Refusal, reason: str, fatal: bool) -> None:
        if fatal:
            self._on_removed(Removed(reason))
        elif self.member is not None:
            self.member.on_refused(code)

    def on_membership(self, membership: Membership) -> None:
        if self.engine is not None:
            self.take(self.engine.membership.follow, membership)
        elif self.links is not None:
            self.links.follow(membership)

    def on_join_request(self, theirs: Hello, request: JoinRequest, answer: Callable[[Known | Waits], None]) -> None:
        if self.engine is None or self.member is None:
            answer(Waits(f"node {self.config.node.id} is starting"))
        else:
            self.take(self.member.on_join_request, self.engine, theirs, request, answer)


def _secret_text(secret: SecretStr | None) -> str | None:
    return None if secret is None else secret.get_secret_value()


async def serve(config: Config, on_started: Callable[[Node], None], reread: Callable[[], Config] | None = None) -> None:
    """Run a node until it is asked to stop. Raises the exceptions of `start` and `run` when the node has closed."""
    node = Node(config, reread)
    try:
        await node.start()
        on_started(node)
        await node.run()
    finally:
        await node.close()
