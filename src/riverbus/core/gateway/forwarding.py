"""Forwards commands from a gateway to proxy sessions at its upstream node, and relays the replies to the clients.

A gateway has no replica, so a proxy session at the upstream node (`home`) runs the commands that need one
(core/feeds/proxies.py). A proxy is created when a connection forwards its first command, and is released after it has
been idle for a while.

If the link to the upstream node is lost, a read-only batch is sent again to the next upstream node, unless the client
has already received some of its replies. Any other connection is closed if its proxy was busy, or was pinned by state
such as an open transaction.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal

from riverbus import limits
from riverbus.commands import PUBLISH_NAMES, Answered, Command, Order, Publish, Traced, XRead, may_block
from riverbus.commands.fields import decode_fields
from riverbus.core.access.rules import bytes_of
from riverbus.core.feeds.proxies import adopt, state_of
from riverbus.core.gateway.placement import bare, is_repeatable
from riverbus.core.gateway.send_window import SendWindow
from riverbus.core.model.counters import HOME_LOST
from riverbus.messages import XADD, ErrorReply
from riverbus.messages.feed import Commands, EndProxy, OpenProxy, ProxyClosed, Receipt, Replies, Unparsed

if TYPE_CHECKING:
    from riverbus.core.gateway.home import HomeLink
    from riverbus.core.gateway.session import GatewaySession
    from riverbus.core.sessions.session import Session

_IDLE_S = 2.0


@dataclass(eq=False, slots=True)
class Forwarder:
    """One connection's proxy, as the gateway sees it."""

    session: GatewaySession
    is_busy: bool = False
    is_pinned: bool = False
    known: object = None  # the state that the proxy has
    received_bytes: int = 0
    acknowledged: int = 0
    used_at: float = 0.0
    repeatable: list[Command] = field(default_factory=list)  # the batch under way, while another home could run it
    _gathered: bytearray | None = None  # its replies so far. None: they are passed on at once
    _slot: int | None = None  # messages wait behind it

    @property
    def needs_home(self) -> bool:
        """True if the connection would end with the link, because no other home could go on with it."""
        return self.is_pinned or (self.is_busy and not self.repeatable)

    def begin(self, batch: list[Command], moves_subscriptions: bool) -> None:
        """Marks the proxy as busy with a batch, and decides how its replies are passed on.

        A subscriber gets the messages that its batch causes after the replies, as at a node.
        """
        session = self.session
        commands = list(map(bare, batch))
        self.is_busy = True
        if moves_subscriptions:
            return
        if not self.is_pinned and all(map(is_repeatable, commands)):
            self.repeatable = batch
            # Once the client has a part of the replies, no other home can repeat the batch.
            gathers_replies = len(batch) > 1 and not any(map(may_block, commands))
            self._gathered = bytearray() if gathers_replies else None
        elif session.is_subscriber and not may_block(commands[0]):
            self._slot = session.reserve()
            session.begin(Order.FREE, 1, 0)
            session.hold_behind(self._slot)

    def on_output(self, data: bytes, is_last: bool) -> None:
        """Passes the proxy's output on to the client. That of a repeatable batch may be gathered first."""
        if self._gathered is not None:
            self._gathered += data
            if not is_last and len(self._gathered) < limits.OUTBOX_HIGH_BYTES:
                return
            data = bytes(self._gathered)
            self._gathered = None
        if data and not self.session.is_closed:
            session = self.session
            self.repeatable = []
            self.received_bytes += len(data)
            if self._slot is None:
                session.add_reply(data)
            else:
                session.add_ahead(data)

    def end_batch(self) -> None:
        session = self.session
        slot = self._slot
        self.is_busy = False
        self.repeatable = []
        self._gathered = None
        self._slot = None
        if slot is not None and not session.is_closed:
            session.end(Order.FREE, 1, 0)
            session.fill(slot, b"")
            session.want_turn()  # it may have to catch up


class Forwarding:
    """Sends the commands of a gateway's clients to their proxies, and passes the replies on."""

    def __init__(self, home: HomeLink) -> None:
        self._home = home
        self.by_client: dict[int, Forwarder] = {}
        self._unconfirmed: dict[Forwarder, None] = {}  # pinned, with bytes that may not have reached the client
        self._homeless: dict[GatewaySession, float] = {}  # since when
        self.window = SendWindow()
        self.is_held = False  # the gateway is about to leave its home
        self._poll_at = 0.0

    @property
    def is_busy(self) -> bool:
        return any(each.is_busy for each in self.by_client.values())

    @property
    def needs_home(self) -> bool:
        """True if some connection would end with the link to the home."""
        return any(each.needs_home for each in self.by_client.values())

    def has_room_for(self, session: GatewaySession) -> bool:
        """True if the session has a proxy, or may get one."""
        return session.id in self.by_client or len(self.by_client) < limits.FEED_PROXIES_MAX

    def may_send(self, waiter: GatewaySession, now: float) -> bool:
        """True if there is a home to forward to. If not, the waiter gets a turn when there is one."""
        if self._home.is_attached and not self.is_held:
            return True
        self._homeless.setdefault(waiter, now)
        return False

    def send(self, session: GatewaySession, commands: list[Command], subscriptions: list[Any]) -> None:
        """Sends a batch to the session's proxy, which is opened if there is none."""
        if (forwarder := self.by_client.get(session.id)) is None:
            forwarder = self.by_client[session.id] = Forwarder(session)
            age_s = max(0.0, session.backend.time() - session.opened_at)
            self._home.send(OpenProxy(session.id, session.address, session.local_address, age_s))
        if forwarder.is_pinned or session.is_blocked:
            self.send_receipt(forwarder)
        state = state_of(session)
        forwarded = [each for command in commands for each in _as_sent(command)]
        changed_state = None if state == forwarder.known else state
        self._home.send(Commands(session.id, forwarded, changed_state, subscriptions))
        forwarder.known = state
        forwarder.begin(commands, bool(subscriptions))

    def send_receipt(self, forwarder: Forwarder) -> None:
        """Reports to the proxy how much of its output has reached the client, unless the session has ended.

        A closed session has dropped its unwritten output, which would count as arrived. After a reset, the client's
        machine may have discarded output that it had acknowledged.
        """
        session = forwarder.session
        if session.is_closed or session.is_reset:
            return
        arrived_bytes = forwarder.received_bytes - session.unconfirmed_bytes
        forwarder.acknowledged = max(forwarder.acknowledged, arrived_bytes)
        self._home.send(Receipt(session.id, forwarder.acknowledged, session.is_blocked))

    def end(self, session: Session, how: Literal["hang_up", "drain", "release", "stop"]) -> None:
        if (forwarder := self.by_client.get(session.id)) is not None:
            if forwarder.is_pinned:
                self.send_receipt(forwarder)
            self._home.send(EndProxy(session.id, how))
            if how == "release":
                del self.by_client[session.id]
                self._unconfirmed.pop(forwarder, None)

    # --- records from the home ----------------------------------------------------------------------------------------

    def on_replies(self, replies: Replies) -> None:
        """Passes the replies to forwarded commands on to their client.

        After a batch's last reply, the session copies its proxy's state and starts its next commands.
        """
        if (forwarder := self.by_client.get(replies.client)) is None:
            return
        session = forwarder.session
        session.registry.fanout.spill()
        forwarder.on_output(replies.data, replies.is_settled)
        session.mark_dirty()
        if replies.is_settled:
            forwarder.end_batch()
            self.window.on_settled(session.id)
            forwarder.is_pinned = replies.is_pinned
            forwarder.used_at = session.backend.time()
            if replies.state is not None and not session.is_closed:
                forwarder.known = replies.state
                adopt(session, replies.state)
            session.go_on()
        if forwarder.is_pinned and not session.is_closed:
            self._unconfirmed[forwarder] = None

    def on_taken_over(self, client: int) -> None:
        """Drops a client's subscriptions at the gateway, because its proxy has them now."""
        if (forwarder := self.by_client.get(client)) is None:
            return
        session = forwarder.session
        session.registry.fanout.spill()
        if session.catch_up is not None and session.catch_up.has_work:
            session.disconnect(HOME_LOST)  # the proxy can't know where it has fallen behind
        session.party.handed_over = session.registry.journal.moment
        while not session.is_closed and not session.unsubscribe_all():
            continue

    def on_proxy_closed(self, closed: ProxyClosed) -> None:
        if (forwarder := self.by_client.get(closed.client)) is not None:
            forwarder.on_output(b"", is_last=True)
            forwarder.end_batch()
            if closed.is_aborted:  # in either case, the upstream node has counted the reason
                forwarder.session.abort()
            else:
                forwarder.session.close_when_answered(None)

    def on_attached(self) -> None:
        self.is_held = False
        waiters, self._homeless = self._homeless, {}
        for waiter in waiters:
            waiter.want_turn()

    def on_home_lost(self) -> None:
        """Forgets all proxies. Repeatable batches wait for the next home, and connections that needed this one end."""
        forwarders, self.by_client, self._unconfirmed = self.by_client, {}, {}
        self.window.clear()
        for forwarder in forwarders.values():
            if forwarder.needs_home:
                forwarder.session.close_when_answered(HOME_LOST)
            elif forwarder.is_busy:
                forwarder.session.repeat(forwarder.repeatable)
                forwarder.session.mark_dirty()  # one that is closing has waited for its proxy
            forwarder.end_batch()

    def expire(self, too_old: float) -> None:
        """Fails the commands that have waited for a home since this time."""
        late = [waiter for waiter, since in self._homeless.items() if since <= too_old]
        for waiter in late:
            del self._homeless[waiter]
            waiter.on_homeless()

    def on_tick(self, now: float) -> None:
        link = self._home.link
        is_link_free = link is not None and link.backlog_bytes() < limits.FEED_BACKLOG_BYTES
        if is_link_free:
            self.window.on_tick()
        self._send_receipts()
        if now >= self._poll_at:
            self._poll_at = now + _IDLE_S
            self._release_idle_proxies(now)

    def _send_receipts(self) -> None:
        """Reports to each pinned proxy with unconfirmed output how much of that has reached its client."""
        for forwarder in list(self._unconfirmed):
            self.send_receipt(forwarder)
            has_all_arrived = forwarder.acknowledged >= forwarder.received_bytes
            if has_all_arrived or not forwarder.is_pinned:
                del self._unconfirmed[forwarder]

    def _release_idle_proxies(self, now: float) -> None:
        for forwarder in list(self.by_client.values()):
            is_in_use = forwarder.is_busy or forwarder.is_pinned
            if not is_in_use and now - forwarder.used_at >= _IDLE_S:
                self.end(forwarder.session, "release")


def _as_sent(command: Command) -> list[list[bytes] | Unparsed]:
    """Returns the arguments of each command that this one stands for, for the proxy to parse again.

    The parser keeps the arguments of all commands but publishes and errors. A read from xread.py has new ones.
    """
    if type(command) is Publish:
        name = PUBLISH_NAMES[command.kind, command.style].encode()
        if command.kind == XADD:
            return [[name, command.channel, b"*", *decode_fields(body)] for body in command.payloads]
        return [[name, command.channel, payload] for payload in command.payloads]
    if type(command) is XRead:
        count = [] if command.limit is None else [b"COUNT", b"%d" % command.limit]
        block = [] if command.block_ms is None else [b"BLOCK", b"%d" % command.block_ms]
        ids = [str(after or "$").encode() for after in command.after]
        return [[b"XREAD", *count, *block, b"STREAMS", *command.channels, *ids]]
    if type(command) is Answered:
        assert isinstance(command.reply, ErrorReply)
        return [Unparsed(bytes_of(command.reply.text), command.command, command.is_over_limit)]
    assert type(command) is Traced
    return [command.arguments]
