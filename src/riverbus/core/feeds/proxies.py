"""Proxy sessions, which run commands on a node for clients whose gateway cannot run those commands itself.

A proxy is an ordinary session that has the ID and connection state of the gateway's client. It receives one batch of
commands at a time, and tells the gateway when it has *settled*, which means that the whole batch has been answered.

While the link to the gateway is congested, the proxy's output is buffered here and counts toward the client's memory
usage.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from itertools import accumulate
from typing import TypeAlias

from riverbus import limits
from riverbus._native import BadMessage, HeldOutput
from riverbus.commands import Answered, Command
from riverbus.core.access.rules import bytes_of, text_of
from riverbus.core.model.counters import CLIENTS_MEMORY, USER_REVOKED
from riverbus.core.ports.interfaces import ReplyEncoder
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import DELETED, Session
from riverbus.messages import ErrorReply
from riverbus.messages.feed import (
    Ask,
    ClientState,
    Commands,
    EndProxy,
    Frame,
    OpenProxy,
    ProxyClosed,
    Receipt,
    Replies,
    TakenOver,
    Unparsed,
)

Parse: TypeAlias = Callable[[list[bytes], bool, bool], Command]  # arguments; is the client logged in; is it monitored
LIVENESS_CHECK = 0  # other questions are numbered from 1
_OUTPUT_TOO_LARGE = ErrorReply(
    f"ERR a client of a worker or edge can get {limits.FEED_RECORD_BYTES_MAX >> 20} MiB at once: this one is "
    "disconnected. Its unanswered commands may have been executed"
)


def state_of(session: Session) -> ClientState:
    """Returns the state that a gateway's session and its proxy copy from each other, with `adopt`."""
    return ClientState(
        user=bytes_of(session.user),
        is_authenticated=session.is_authenticated,
        protocol=3 if session.protocol == 3 else 2,
        database=session.database,
        name=session.name,
        library=dict(session.library),
        flags=sorted(session.flags),
        moving_endpoint=session.moving_endpoint,
        user_created=session.user_created,
    )


def adopt(session: Session, state: ClientState) -> None:
    """Gives a session the client's state: its user, protocol, database, name and flags.

    The connection ends if its user has been deleted meanwhile, even if there is a new one of that name.
    """
    session.use_protocol(state.protocol)
    session.is_authenticated = state.is_authenticated
    if (name := text_of(state.user)) != session.user or state.user_created != session.user_created:
        session.take_user(name)
    if state.user_created is not None:
        session.user_created = state.user_created
    session.database = state.database
    session.name = state.name
    session.library = dict(state.library)
    session.flags = set(state.flags)
    session.moving_endpoint = state.moving_endpoint
    if session.is_authenticated:
        session.renew_rights(is_forced=True)
    else:
        session.pipeline.update_ordinary()


class ProxySession(Session):
    __slots__ = ()
    is_proxy = True
    may_be_direct = False
    output: Proxy

    def take_output(self) -> bytes:
        self.output.mark_ready()  # it may have settled without output
        data = super().take_output()
        self.counters.bytes_written -= len(data)  # its gateway counts them
        return data

    def count_drop(self, reason: str) -> None:
        """Counts the reason, unless it is the deletion of the user, which the gateway's session also counts."""
        if reason != USER_REVOKED or self.user_created != DELETED:
            super().count_drop(reason)

    @property
    def remote(self) -> Proxy:
        return self.output

    @property
    def is_pinned(self) -> bool:
        """True if the session has state that its gateway can't take over, such as an open transaction."""
        return bool(
            self.transaction is not None
            or self.watched
            or self.is_watch_refused
            or self.tracking is not None
            or self.durable is not None
            or self.is_subscriber
            or self.pipeline.reply_mode != "on"
            or self in self.registry.monitors
        )


class Proxy:
    """Buffers a proxy session's output for its gateway. It is the session's `Output` and its `RemoteClient`."""

    session: ProxySession

    def __init__(self, client: int, proxies: Proxies) -> None:
        self.client = client
        self.is_gone = False  # the client has hung up, or the link has ended
        self.is_at_edge = proxies.is_edge
        self.check_liveness = proxies.check_liveness
        self._ready = proxies.ready
        self._wake = proxies.wake
        self._unsent: list[bytes | HeldOutput] = []
        self._unsent_bytes = 0
        self._receipt = Receipt(client, 0, False)
        self._is_aborted: bool | None = None  # None while it is open
        self.is_released = False
        self.is_busy = False  # the gateway waits until it has settled
        self.known: object = None  # the state that the gateway has

    def mark_ready(self) -> None:
        if not self.is_released:
            self._ready[self] = None
            self._wake()

    def write(self, data: bytes) -> None:
        if data and self._is_aborted is None and not self.is_released:
            is_large = len(data) > limits.OUTBOX_LOW_BYTES  # other proxies may wait for the link with the same message
            self._unsent.append(self.session.registry.client_memory.shared_output.hold(data) if is_large else data)
            self._unsent_bytes += len(data)
            self.mark_ready()

    def close(self) -> None:
        if self._is_aborted is None:
            self._is_aborted = False
            self.mark_ready()

    def abort(self) -> None:
        self._unsent = []
        self._unsent_bytes = 0
        self._is_aborted = True
        self.mark_ready()

    def held_bytes(self) -> int:
        return self._unsent_bytes - self.shared_bytes()

    def shared_bytes(self) -> int:
        return sum([len(each) for each in self._unsent if isinstance(each, HeldOutput) and each.is_shared])

    def unsent_bytes(self) -> int:
        return self._unsent_bytes

    def acknowledged_bytes(self) -> int:
        return self._receipt.acknowledged_bytes

    def on_receipt(self, receipt: Receipt) -> None:
        self._receipt = receipt
        self.pace()

    def pace(self) -> None:
        """Blocks the session while its client's socket or the link is full, and unblocks it afterwards."""
        session = self.session
        if session.is_closed:
            return
        is_full = self._receipt.is_blocked or self._unsent_bytes > limits.OUTBOX_HIGH_BYTES
        if is_full and not session.is_socket_full:
            session.on_blocked()
        elif session.is_socket_full and not is_full:
            session.on_writable()
        if self._unsent_bytes >= limits.CLIENT_MEMORY_SMALL_BYTES:
            session.registry.client_memory.weigh(session)

    def send(self, frame: Frame) -> None:
        """Adds one record of the client's unsent replies to the frame for its gateway.

        The end of the batch, or of the connection, is reported only with the last of them.
        """
        replies = Replies(self.client, self._take_record())
        session = self.session
        if self._unsent:
            self.mark_ready()
        elif self.is_busy and _has_settled(session):
            self.is_busy = False
            replies.is_settled = True
            replies.is_pinned = session.is_pinned
            if (state := state_of(session)) != self.known:
                self.known = replies.state = state
        if replies.data or replies.is_settled:
            frame.add(replies)
        if self._is_aborted is not None and not self._unsent:
            frame.add(ProxyClosed(self.client, self._is_aborted))
        self.pace()

    def _take_record(self) -> bytes:
        """Takes as many writes as fit a record. None is split: the gateway may put a message between two records."""
        count = len(self._unsent)
        if self._unsent_bytes > limits.FEED_RECORD_BYTES_MAX:
            count = bisect_right(list(accumulate(map(len, self._unsent))), limits.FEED_RECORD_BYTES_MAX)
            if not count:
                return self._refuse_output()
        data = b"".join(map(bytes, self._unsent[:count]))
        del self._unsent[:count]
        self._unsent_bytes -= len(data)
        return data

    def _refuse_output(self) -> bytes:
        """Drops output too large to send to the gateway, and ends the session. Returns the client's encoded error."""
        self.session.count_drop(CLIENTS_MEMORY)
        self.session.on_closed()
        self._unsent, self._unsent_bytes = [], 0
        self._is_aborted = False
        return self.session.encoder.encode(_OUTPUT_TOO_LARGE)


def _has_settled(session: Session) -> bool:
    """True if the session stays open, and has answered all of its commands."""
    if session.is_closed or session.is_closing or session.has_withheld_output:
        return False
    has_unsent = session.reply_bytes > 0 if session.has_leftover else session.has_output  # a backlog may never end
    return session.pipeline.is_idle and session.is_settled and not session.writes_in_flight and not has_unsent


@dataclass(eq=False)
class Proxies:
    """The proxy sessions of one gateway's clients."""

    _registry: Registry
    _parse: Parse
    _encoders: tuple[ReplyEncoder, ReplyEncoder]
    wake: Callable[[], object]
    _frame: Frame
    is_edge: bool

    def __post_init__(self) -> None:
        self._liveness_checks: deque[tuple[float, Callable[[], None]]] = deque()  # the unanswered ones, with times
        self.by_client: dict[int, Proxy] = {}
        self.ready: dict[Proxy, None] = {}  # these may have something to send
        self.hung_up: dict[Proxy, None] = {}
        self.is_stopping = False  # the link is about to end, so new batches would get no replies

    @property
    def owes_replies(self) -> bool:
        """True if a batch is under way that does more than wait for data, or if output is not sent yet."""
        busy = (proxy.session for proxy in self.by_client.values() if proxy.is_busy)
        return bool(self.ready) or any(not session.is_closed and not session.is_only_waiting for session in busy)

    def of(self, client: int) -> Proxy:
        if (proxy := self.by_client.get(client)) is None:
            raise BadMessage(f"client {client} has no proxy")
        return proxy

    def open(self, opening: OpenProxy) -> None:
        registry = self._registry
        client = opening.client
        if client in self.by_client:
            raise BadMessage(f"client {client} has a proxy already")
        if len(self.by_client) >= limits.FEED_PROXIES_MAX:
            raise BadMessage(f"it has more than {limits.FEED_PROXIES_MAX} proxies")
        proxy = self.by_client[client] = Proxy(client, self)
        id_ = self._claim_id(client)
        addresses = (opening.address, opening.local_address)
        opened_at = registry.backend.time() - opening.age_s
        proxy.session = registry.by_id[id_] = ProxySession(registry, id_, proxy, self._encoders, *addresses, opened_at)
        proxy.session.watches_output = True

    def _claim_id(self, client: int) -> int:
        """Returns the id for a client's new proxy: the client's own, unless that is somebody else's.

        Its proxy of an earlier link may still be finishing commands. That one gets another id.
        """
        by_id = self._registry.by_id
        former = by_id.get(client)
        if isinstance(former, ProxySession) and former.output.is_released:
            former.id = next(self._registry.ids)
            by_id[former.id] = by_id.pop(client)
        is_taken = client in by_id or client < limits.GATEWAY_CLIENT_IDS
        return next(self._registry.ids) if is_taken else client

    def run(self, proxy: Proxy, batch: Commands) -> None:
        """Runs a client's forwarded commands in its proxy, which first takes over any state and subscriptions.

        With subscriptions the feed must be live: the gateway delivers them up to here.
        """
        if self.is_stopping or proxy.is_released or (session := proxy.session).is_closed:
            return
        if batch.state is not None:
            proxy.known = batch.state
            adopt(session, batch.state)
        if batch.subscriptions and not session.is_closed:
            self._frame.add(TakenOver(proxy.client))
            session.party.handed_over = self._registry.journal.moment
            for space, name, since in batch.subscriptions:
                session.subscribe(space, name)
                if since is not None and space == "bus":
                    session.need_catch_up().restart((space, name, None), since)
                    session.want_turn()
            session.renew_rights(is_forced=True)
        is_traced = self._registry.monitors.are_on
        proxy.is_busy = True
        proxy.mark_ready()
        session.handle([self._command(each, session, is_traced) for each in batch.commands])
        self._registry.client_memory.weigh(session)

    def _command(self, forwarded: list[bytes] | Unparsed, session: Session, is_traced: bool) -> Command:
        if isinstance(forwarded, Unparsed):
            return Answered(ErrorReply(text_of(forwarded.error)), forwarded.command, forwarded.is_over_limit)
        return self._parse(forwarded, session.is_authenticated, is_traced)

    def end(self, ending: EndProxy) -> None:
        """Releases a proxy, notes that its client has hung up, or ends its session, as the gateway asks."""
        proxy = self.of(ending.client)
        if ending.how == "release":
            self._release(proxy)
        elif ending.how == "hang_up":
            self.hung_up[proxy] = None
            proxy.is_gone = True
        elif not proxy.session.is_closed:
            if proxy.session.durable is not None:
                proxy.session.unsubscribe_all()
            if ending.how == "stop":
                proxy.session.stop()
            else:
                proxy.session.let_go()

    def _release(self, proxy: Proxy) -> None:
        session = proxy.session
        proxy.is_released = True
        proxy.is_gone = True
        del self.by_client[proxy.client], proxy.session  # a reference cycle, which nobody collects
        self.ready.pop(proxy, None)
        self.hung_up.pop(proxy, None)
        if session.is_closed or session.is_done:
            session.on_closed()
        else:
            self._registry.hung_up.on_lost(session)

    def release_all(self) -> None:
        """Releases the proxies of a link that has ended.

        Their clients may send again what has no reply, so that does not start. Only a client that has hung up won't.
        """
        for proxy in list(self.by_client.values()):
            if not proxy.is_gone and not proxy.session.is_closed:
                proxy.session.close_when_answered(None)  # the gateway counts the reason
            self._release(proxy)
        while self._liveness_checks:
            self.on_liveness_answer()

    def check_liveness(self, done: Callable[[], None]) -> float:
        """Asks the gateway whether it still has its link, for a blocked command (core/handlers/blocking.py).

        A home notices a silent gateway only after seconds, and an edge may have left long before. A liveness check is
        an empty question, which every gateway answers. Records keep their order, so the home has heard of all clients
        that left before the answer. `done` is called then, or at the end of the link. Returns the time of the oldest
        open check.
        """
        self._frame.add(Ask(LIVENESS_CHECK, b""))
        self._liveness_checks.append((self._registry.backend.time(), done))
        asked_at, _ = self._liveness_checks[0]
        return asked_at

    def on_liveness_answer(self) -> None:
        if self._liveness_checks:
            _, done = self._liveness_checks.popleft()
            done()

    def send(self, room_bytes: int) -> None:
        """Adds the proxies' output to the frame, in order of arrival, until that has about `room_bytes`."""
        for proxy in list(self.hung_up):
            if proxy.session.is_closed or not proxy.is_busy:
                del self.hung_up[proxy]
            elif proxy.session.is_waiting:  # it must not pop an element for a client that is gone
                proxy.session.finish()
        for proxy in list(self.ready):
            if len(self._frame.data) < room_bytes:
                del self.ready[proxy]
                proxy.send(self._frame)
            else:
                proxy.pace()
