"""The session registry of a gateway.

It differs from a node's registry in that sessions forward some commands to the upstream node (`home`). The upstream
node also aggregates the gateway's statistics and answers cluster-wide queries on the gateway's behalf.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from typing import cast

import msgspec

from riverbus import limits
from riverbus.commands import Command, Traced, XRead, is_plain
from riverbus.core.delivery.reports import Given
from riverbus.core.delivery.subscriber import Subscriber
from riverbus.core.gateway.forwarding import Forwarding
from riverbus.core.gateway.home import HomeLink
from riverbus.core.gateway.placement import KEY_WRITES, OWN_COMMANDS
from riverbus.core.gateway.session import GatewaySession
from riverbus.core.gateway.tails import Tails
from riverbus.core.gateway.xread import xread
from riverbus.core.handlers.table import HANDLERS
from riverbus.core.loop.cold_reads import ColdReads
from riverbus.core.model.budgets import Fill
from riverbus.core.model.counters import Totals, growth
from riverbus.core.model.status import Usage
from riverbus.core.ports.interfaces import Backend
from riverbus.core.pusher.ports import AppTraffic
from riverbus.core.pusher.service import PusherService
from riverbus.core.sessions.command_logs import Monitors
from riverbus.core.sessions.gateways import REPORT_NOW, Gauges, Report
from riverbus.core.sessions.hung_up import HungUp
from riverbus.core.sessions.pipeline import Handler
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.writing import WritePrefetch, with_node_size, write_to
from riverbus.messages import ErrorReply, Reply, Status
from riverbus.messages.feed import AskCluster, Monitored, Reported

_CHANGED = ErrorReply("ERR the connection's user has changed while this command waited; retry is safe")
_SLOW_MAX = 512  # entries for SLOWLOG in one report, of up to 5 kB each


class GatewayRegistry(Registry):
    session_type = GatewaySession

    def __init__(
        self, backend: Backend, reads: ColdReads, origin: int, home: HomeLink, prefetcher: WritePrefetch
    ) -> None:
        handlers = {kind: handler if kind in OWN_COMMANDS else _not_here for kind, handler in HANDLERS.items()}
        handlers |= dict.fromkeys(KEY_WRITES, _write) | {XRead: cast(Handler, xread)}
        direct = [*OWN_COMMANDS, *KEY_WRITES, XRead]
        super().__init__(backend, handlers, None, reads, origin, direct=direct, prefetcher=prefetcher)
        self.home = home
        self.tails = Tails(self, home)
        home.watch_for(self.fanout)
        self.forwarding = Forwarding(self.home)
        self.monitors = _RemoteMonitors(self.home)
        self.hung_up = _HungUp(backend)

    @property
    def has_room_for_subscriptions(self) -> bool:
        return self.fanout.held_bytes <= self.subscriptions_bytes_max

    @property
    def subscriptions_bytes_max(self) -> int:
        return min(self.client_memory.budget_bytes, limits.GATEWAY_SUBSCRIPTIONS_BYTES_MAX)

    def receive(self, sessions: list[Session], inputs: list[list[Command]]) -> list[Session]:
        """Starts or forwards each session's commands.

        Returns the sessions whose commands did not all start directly.

        What does not start at once keeps its arguments, as it may have to be forwarded.
        """
        given = dict(zip(sessions, inputs, strict=True))
        if not self.monitors.are_on:
            # An XREAD without BLOCK stays `Traced`, so that the crate leaves it for the proxy.
            unwrapped = [
                [it[1] if type(it) is Traced and getattr(it[1], "block_ms", 0) is not None else it for it in commands]
                for commands in inputs
            ]
            left = self._start_directly(sessions, unwrapped)
            given = {session: given[session][-len(rest) :] for session, rest in left.items()}
        for session, commands in given.items():
            session.handle(commands)
        return list(given)

    def end_turn(self) -> None:
        if self.forwarding.window.waiting:
            self.forwarding.window.let_in()
        Registry.end_turn(self)

    def poll(self) -> None:
        self.reads.on_tick()
        self.stored_users.on_tick()
        self.listeners.on_tick()
        self.forwarding.on_tick(self.backend.time())
        self.tails.on_tick(self.backend.time())

    def ask_cluster(self, question: bytes, done: Callable[[list[bytes]], None]) -> None:
        """Asks all nodes a question through the home, and gives `done` their answers.

        The home's answer comes first, and includes this gateway. There are none if it is out of reach.
        """
        deadline = self.backend.time() + limits.COMMAND_DEADLINE_S + limits.TICK_S
        self.home.request(AskCluster(0, question), list[bytes], done, lambda _: done([]), deadline)

    def ask_node(self, question: bytes, done: Callable[[list[bytes]], None]) -> None:
        request = AskCluster(0, question, is_for_home=True)
        self.home.request(request, list[bytes], done, lambda _: done([]), waits_since=self.backend.time())


def _write(session: Session, command: Command) -> Reply:
    """Submits or refuses a plain write that has joined no batch, because of a rule or a full shard."""
    return write_to(session, None, with_node_size(session.registry, command)) if is_plain(command) else _CHANGED


def _not_here(_: Session, __: Command) -> Reply:
    """Returns an error that asks the client to retry a command that only the home can run.

    A command for the home gets into the pipeline only to be refused, but the reason may have passed since.
    """
    return _CHANGED


class _RemoteMonitors(Monitors):
    """Sends a gateway's output for MONITOR to its home.

    The monitors are at the home, which says whether there are any.
    """

    def __init__(self, home: HomeLink) -> None:
        super().__init__()
        self._home = home

    def remove(self, session: Subscriber) -> None:
        """Does nothing, because no session of a gateway is a monitor."""

    def broadcast(self, line: Status) -> None:
        self._home.send(Monitored(line.text))


class _HungUp(HungUp):
    def on_half_closed(self, session: Subscriber) -> None:
        _hang_up(session)
        super().on_half_closed(session)

    def on_lost(self, session: Subscriber) -> None:
        _hang_up(session)
        super().on_lost(session)


def _hang_up(session: Subscriber) -> None:
    if isinstance(session, GatewaySession) and not session.is_done:
        session.hang_up()


def _totals_of(traffic: AppTraffic) -> dict[str, int]:
    return {name: count for name, count in msgspec.structs.asdict(traffic).items() if name != "connected"}


class Reporter:
    """Reports a gateway's counters to its home, whenever the home asks (core/sessions/gateways.py).

    A report is a record of its own, so it counts even if the home has stopped waiting for it. Its cost does not grow
    with the number of messages, nor with that of web clients.
    """

    def __init__(self, pusher: PusherService, home: HomeLink) -> None:
        self._pusher = pusher
        self._registry = pusher.registry
        self._home = home
        self.usage: Callable[[], Usage] = Usage  # the world sets these three
        self.budgets: Callable[[], dict[str, Fill]] = dict
        self.release = ""
        self._counted: Totals = {}  # as of the last report
        self._apps: Totals = {}
        self._traffic: dict[str, AppTraffic] = {}  # so that an idle app costs no call
        self._usage: Totals = {}  # likewise
        self._rejected = 0
        self._subscribers = 0
        self._subscribers_of = 0  # `interests_sent` when they were counted
        self._is_stopping = False
        pusher.registry.reports.add(REPORT_NOW, self._send)

    def on_stop(self) -> None:
        """Reports to the home that the gateway stops on purpose, so that it does not count as lost."""
        self._is_stopping = True
        self._send({})

    def _send(self, given: Given) -> None:
        if self._home.link is not None:
            self._home.flush()
            self._home.send(Reported(int(given.get("round", 0)), msgspec.msgpack.encode(self._report())))

    def _report(self) -> Report:
        """Returns the present gauges, and what was counted since the last call."""
        registry, counters, now = self._registry, self._registry.counters, self._registry.backend.time()
        counted, traffic = counters.totals(), self._pusher.traffic
        changed = {app: copy(each) for app, each in traffic.items() if each != self._traffic.get(app)}
        apps = {app: _totals_of(each) for app, each in changed.items()}
        self._traffic |= changed
        usage = {app: dict(each) for app, each in counters.apps.totals().items() if each != self._usage.get(app)}
        self._usage |= usage
        apps = {app: self._apps.get(app, {}) | apps.get(app, {}) | usage.get(app, {}) for app in apps | usage}
        gauges = Gauges(
            connected=len(registry.by_id),
            subscribers=self._count_subscribers(),
            browsers=len(registry.web_clients),
            memory_bytes=registry.client_memory.used_bytes,
            held_back=registry.client_memory.held_back_count,
            watched=sum(registry.fanout.sizes().values()),
            apps={app: each.connected for app, each in traffic.items() if each.connected},
            usage=self.usage(),
            blocked=registry.blocked.count,
            blocking_keys=len(registry.blocked.waiting),
        )
        report = Report(gauges, growth(counted, self._counted), growth(apps, self._apps))
        report.rejected = registry.rejected - self._rejected
        dropped = report.counted.get("dropped", {})
        report.last_dropped = {reason: client for reason, client in counters.last_dropped.items() if reason in dropped}
        report.gaps = [msgspec.structs.replace(gap, at=gap.at - now) for gap in counters.gaps]
        report.slow = registry.slowlog.take(_SLOW_MAX)
        report.is_stopping = self._is_stopping
        report.release = self.release
        report.budgets = self.budgets() or msgspec.UNSET
        counters.gaps.clear()
        self._counted, self._apps, self._rejected = counted, self._apps | apps, registry.rejected
        return report

    def _count_subscribers(self) -> int:
        """Returns the number of Redis clients that have a subscription.

        It scans all Redis clients, but only after a subscription has begun or ended.
        """
        registry = self._registry
        if self._subscribers_of != self._home.interests_sent:
            self._subscribers_of = self._home.interests_sent
            self._subscribers = sum(each.is_subscriber for each in registry.by_id.values())
        return self._subscribers
