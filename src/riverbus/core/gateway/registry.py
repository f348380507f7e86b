"""The sessions of a gateway, where they differ from a node's: they forward, and the home answers for the cluster."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from riverbus import limits
from riverbus.commands import Command
from riverbus.core.gateway.forwarding import Forwarding
from riverbus.core.gateway.home import HomeLink
from riverbus.core.gateway.placement import OWN_COMMANDS
from riverbus.core.gateway.session import GatewaySession
from riverbus.core.handlers.table import HANDLERS
from riverbus.core.sessions.command_logs import Monitors
from riverbus.core.sessions.hung_up import HungUp
from riverbus.core.sessions.registry import Registry
from riverbus.messages import ErrorReply, Reply, Status
from riverbus.messages.feed import AskCluster, Monitored

if TYPE_CHECKING:
    from riverbus.core.delivery.subscriber import Subscriber
    from riverbus.core.loop.cold_reads import ColdReads
    from riverbus.core.ports.interfaces import Backend, Output, ReplyEncoder
    from riverbus.core.sessions.session import Session

_CHANGED = ErrorReply("ERR the connection's user has changed while this command waited; retry is safe")


class GatewayRegistry(Registry):
    session_type = GatewaySession

    def __init__(self, backend: Backend, reads: ColdReads, origin: int, home: HomeLink) -> None:
        handlers = {kind: handler if kind in OWN_COMMANDS else _not_here for kind, handler in HANDLERS.items()}
        super().__init__(backend, handlers, None, reads)
        self.home = home
        home.watch_for(self.fanout)
        self.forwarding = Forwarding(self.home)
        self.monitors = _RemoteMonitors(self.home)
        self.hung_up = _HungUp(backend)
        self._last_id = (1 + origin % (2**20 - 1)) * limits.GATEWAY_CLIENT_IDS  # below 2**53, for JavaScript's sake

    def open(
        self,
        output: Output,
        encoder2: ReplyEncoder,
        encoder3: ReplyEncoder,
        address: str,
        local_address: str,
        now: float,
    ) -> Session:
        session = super().open(output, encoder2, encoder3, address, local_address, now)
        assert isinstance(session, GatewaySession)
        session.home, session.forwarding = self.home, self.forwarding
        return session

    @property
    def has_room_for_subscriptions(self) -> bool:
        return self.fanout.held_bytes <= min(self.client_memory.budget_bytes, limits.GATEWAY_SUBSCRIPTIONS_BYTES_MAX)

    def end_turn(self) -> None:
        if self.forwarding.window.line:
            self.forwarding.window.let_in()
        Registry.end_turn(self)

    def poll(self) -> None:
        self.reads.on_tick()
        self.forwarding.on_tick(self.backend.time())

    def ask_cluster(self, question: bytes, done: Callable[[list[bytes]], None]) -> None:
        """The home's answer comes first, and includes this gateway. There are none if it is out of reach."""
        deadline = self.backend.time() + limits.COMMAND_DEADLINE_S + limits.TICK_S
        self.home.request(AskCluster(0, question), list[bytes], done, lambda _: done([]), deadline)


def _not_here(_: Session, __: Command) -> Reply:
    """A command for the home gets into the pipeline only to be refused, but the reason may have passed since."""
    return _CHANGED


class _RemoteMonitors(Monitors):
    """The monitors are at the home, which says whether there are any."""

    def __init__(self, home: HomeLink) -> None:
        super().__init__()
        self._home = home

    def remove(self, session: Subscriber) -> None:
        """No session is one."""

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
