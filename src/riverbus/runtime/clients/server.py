"""Connects clients' sockets with their sessions.

Received bytes become commands (wire/redis/protocol.py), which the session executes. The crate does that for the small
pieces of clients that are logged in, and `ClientServer._receive` gets the commands of them all. Input that has to be
measured, held back or read in another mode comes to `ClientConnection.data_received`. At the end of each turn,
`ClientServer.flush` writes the output of each session (output.py).

When the transport's buffer passes OUTBOX_HIGH_BYTES, the session gets `on_blocked`, and keeps a cursor instead of
bytes. Below OUTBOX_LOW_BYTES it gets `on_writable`.

A socket is paused while its session has no room, unless the client is stuck in sending (read_ahead.py). Input that was
received goes to the session piece by piece, at the end of each turn, even after the client has hung up. But once the
node closes a connection, none of its commands starts any more: the client may send again what has no reply.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from time import thread_time
from typing import cast

from riverbus import limits, system
from riverbus._native import Intake, write_each
from riverbus.commands import Command, count_of
from riverbus.core.access.logins import host_of
from riverbus.core.model.budgets import Fill
from riverbus.core.model.request_budget import RequestBudget
from riverbus.core.ports.interfaces import ReplyEncoder
from riverbus.core.pusher.shared_limits import CLIENTS, HOST_CLIENTS, Tally
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session
from riverbus.runtime.clients.balancers import Balancers
from riverbus.runtime.clients.lingering import Lingering
from riverbus.runtime.clients.output import ClientSocket
from riverbus.runtime.clients.ports import Port
from riverbus.runtime.clients.rates import Budget, Rates
from riverbus.runtime.clients.read_ahead import ReadAhead
from riverbus.runtime.config.units import Address
from riverbus.runtime.descriptors import Newcomers, are_short
from riverbus.runtime.listening import listen_at_all
from riverbus.runtime.security.tls import Certificates
from riverbus.runtime.turn import Turn
from riverbus.wire.redis.protocol import GatewayProtocol, RedisProtocol

# Why a connection was closed:
SESSIONS_FULL = "sessions_full"  # the node has `sessions_max` connections
NOT_AUTHENTICATED = "not_authenticated"  # no AUTH within AUTHENTICATION_DEADLINE_S
ADDRESS_FULL = "address_full"  # its address has `per_host_max` connections
TLS_FAILED = "tls_failed"  # no TLS, no good certificate, or too slow
REASONS = (SESSIONS_FULL, NOT_AUTHENTICATED, ADDRESS_FULL, TLS_FAILED)

ACCEPT_BACKLOG = 4096
CLOSE_DEADLINE_S = 3.0  # at a stop, for the commands under way to be answered, and for clients to read the replies
ACTIVE_S = 1.0  # a client that has sent a command within this time may not have read its reply yet
ACTIVE_READ_S = 0.2  # ... and gets so long for that. A pool's connection would never close its side
LAST_READ_S = 0.1  # durable subscribers read their last messages: redis-py stops reading when TLS ends

_FULL_REPLY = b"-ERR max number of clients reached\r\n"
_ADDRESS_FULL_REPLY = b"-ERR max number of clients of this address reached\r\n"
_LATE_REPLY = b"-NOAUTH Authentication required within %d seconds\r\n" % limits.AUTHENTICATION_DEADLINE_S


class ClientConnection(ClientSocket):
    """One client's socket; its session's `Output`."""

    __slots__ = (
        "_ahead",
        "_asked",
        "_budget",
        "_clients",
        "_cost_s",
        "_deadline",
        "_fresh_bytes",
        "_is_cut_short",
        "_is_lost",
        "_protocol",
        "host",
        "is_ending",
        "is_throttled",
        "session",
    )
    protocol_type: type[RedisProtocol | GatewayProtocol] = RedisProtocol

    def __init__(self, clients: ClientServer) -> None:
        self._clients = clients
        self._fresh_bytes = 0  # received since the session was weighed (core/sessions/client_memory.py)
        self._protocol = self.protocol_type(command_bytes=clients.request_budget.command_bytes)
        self._ahead: ReadAhead | None = None  # while there is one, it gets all new input
        self._is_lost = False  # the socket is gone; `session` stays until it has the rest of the input
        self._deadline: asyncio.TimerHandle | None = None
        self._budget: Budget | None = None
        self._cost_s = limits.COSTLY_S  # processor time for a large piece of input; a guess at first
        self._asked = 0  # commands before the login
        self._is_cut_short = False  # the node has stopped it with commands unanswered
        self.host = ""
        self.is_ending = False  # the node stops: the connection ends behind the next reply (drain.py)
        self.is_throttled = False  # it has sent more than its rate, and is not read for now
        self.session: Session | None = None

    # --- the transport's side ---------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.take_socket(transport)
        clients = self._clients
        address = text_of(transport.get_extra_info("peername"))
        self.host = host_of(address)
        is_short = self.socket is not None and are_short()  # in the node's own process: no file
        if (refusal := clients.refusal(self.host, is_short)) is not None:
            self.transport.write(refusal)
            if self.socket is None:
                self.transport.close()
            else:
                clients.lingering.close(self.socket, self.host)
            return
        clients.turn.enter()
        self.take_budget()
        session = self.session = clients.open(self, address, text_of(transport.get_extra_info("sockname")))
        if not session.is_authenticated:
            clients.strangers.enter(self, self.host)
            self._deadline = clients.loop.call_later(limits.AUTHENTICATION_DEADLINE_S, self._on_deadline)
        self._maybe_set_reader(session)

    def data_received(self, data: bytes) -> None:
        """Takes new input. Without data, it goes on with the input that waits."""
        session = self.session
        if session is None or session.is_closed:
            return
        protocol, clients = self._protocol, self._clients
        if not clients.turn.has_begun:
            clients.turn.enter()
        if self._ahead is not None:
            if data:
                self._ahead.add(data)
                session.has_waiting_input = True
                session.registry.client_memory.weigh(session)
                return
            if not protocol.has_more:
                data = self._ahead.take()
                session.registry.client_memory.on_progress(session, session.backend.time())
        size = len(data)
        protocol.authenticated = session.is_authenticated
        protocol.is_traced = session.registry.monitors.are_on
        session.registry.counters.bytes_read += size
        user = session.user  # who pays for these commands, even if they log in as another
        if session.is_authenticated and 0 < size < limits.QUICK_BYTES:
            commands = protocol.receive_data(data)
            session.handle(commands)
        else:
            commands = self._handle_metered(session, data)
        if self._budget is not None:
            self._spend(self._budget, user, commands, size)
        if self.is_ending and commands:
            session.let_go()
        self._fresh_bytes += size if self.socket is None else size + self.socket.clear_reader()
        if self._fresh_bytes >= limits.CLIENT_MEMORY_SMALL_BYTES:
            self._fresh_bytes = 0
            session.registry.client_memory.weigh(session)
        self._maybe_set_reader(session)
        self.after_input(session)

    def _maybe_set_reader(self, session: Session) -> None:
        """Lets the crate read its small pieces, until so many have come that the session has to be weighed."""
        protocol, intake = self._protocol, self._clients.intake
        if self.socket is None or not intake.is_on or self.is_ending or protocol.has_more:
            return
        if session.is_authenticated and not session.is_closed and self._ahead is None:
            protocol.authenticated, protocol.is_traced = True, False
            self.socket.set_reader(protocol, session, intake, limits.CLIENT_MEMORY_SMALL_BYTES - self._fresh_bytes)

    def after_input(self, session: Session) -> None:
        """Stops reading if the session has no room. After RESET, the next input is a stranger's."""
        if not session.is_authenticated and self.socket is not None:
            self.socket.clear_reader()
        if self._protocol.has_more or self._ahead is not None or not session.wants_read:
            self.transport.pause_reading()
            self._clients.on_read_paused(self)

    def _handle_metered(self, session: Session, data: bytes) -> list[Command]:
        """Large input, and input before a login, is charged to the turn. If that is used up, the input waits."""
        if not self.has_turn:
            self._protocol.hold(data)
            return []
        began = thread_time()
        commands = self._protocol.receive_data(data)
        if not session.is_authenticated:
            self._clients.stranger_commands += len(commands)
            self._asked += len(commands)
        session.handle(commands)
        cost_s = thread_time() - began
        self._clients.busy_s += cost_s
        self._cost_s = max(cost_s, self._cost_s / 2)
        return commands

    @property
    def has_more(self) -> bool:
        """True if some of the client's input waits for a later turn."""
        return self._protocol.has_more or (self._ahead is not None and self._ahead.size > 0)

    @property
    def has_turn(self) -> bool:
        """True if the client's input may be handled in this turn.

        A new client's first commands never wait: it may log in.
        """
        assert self.session is not None
        if self.session.is_authenticated:
            return self._cost_s < limits.COSTLY_S or self._clients.busy_s < limits.READ_S_PER_TURN
        return (
            self._asked < limits.STRANGER_COMMANDS_PER_TURN
            or self._clients.stranger_commands < limits.STRANGERS_COMMANDS_PER_TURN
        )

    @property
    def may_go_on(self) -> bool:
        """True if more input may be handled: the client's rate is not used up, and its socket is not being closed."""
        return not self.is_throttled and (self._is_lost or not self.transport.is_closing())

    def read_again(self, session: Session) -> None:
        """Goes on with input that was received already, and then reads the socket again."""
        if self._ahead is not None:
            self._ahead.stop_watching()
            if not self._ahead.size:
                self._ahead = None
        self.transport.resume_reading()
        if self.has_more:
            self.data_received(b"")
        if session.has_waiting_input and not self.has_more:
            session.has_waiting_input = False
            if self._is_lost:
                self.drop_input()

    def maybe_read_ahead(self, session: Session) -> None:
        """Watches a client whose replies and input both wait: it may be stuck in sending."""
        if not session.is_authenticated or self.transport.is_closing():
            return
        if self._ahead is None:
            self._ahead = ReadAhead(session, self.transport)
            if self.socket is not None:
                self.socket.clear_reader()
        self._ahead.watch()

    def drop_input(self) -> None:
        """Frees what was read ahead. A lost connection also lets go of its session."""
        if self._ahead is not None:
            self._ahead.stop_watching()
            self._ahead = None
        if self._is_lost:
            self.session = None  # break the reference cycle, because nobody collects it (runtime/collector.py)

    def take_budget(self) -> None:
        """Get a new budget by the present rates."""
        rates = self._clients.rates
        self._budget = None if rates is None else Budget(rates.connection, self._clients.loop.time())

    def _spend(self, budget: Budget, user: str, commands: list[Command], size: int) -> None:
        clients = self._clients
        assert clients.rates is not None
        wait_s = clients.rates.spend(budget, user, sum(map(count_of, commands)), size, clients.loop.time())
        if wait_s > 0 and not self.is_throttled and self.session is not None:
            self.is_throttled = True
            self.transport.pause_reading()
            clients.on_read_paused(self)
            clients.loop.call_later(wait_s, self._on_budget)

    def _on_budget(self) -> None:
        self.is_throttled = False
        if self.session is not None:
            self._clients.turn.enter()  # at the end of the turn it is read again

    def eof_received(self) -> bool:
        """Handles a client that has closed its sending side. Returns True to keep the socket open for its replies."""
        session = self.session
        if session is None or session.is_closed:
            return False
        self._clients.turn.enter()
        session.has_waiting_input = self.has_more
        session.registry.hung_up.on_half_closed(session)
        return True

    def connection_lost(self, error: Exception | None) -> None:
        session = self.session
        if self._deadline is not None:
            self._deadline.cancel()
        if session is None or self._is_lost:
            return
        self._is_lost = True
        self._clients.turn.enter()
        if not session.is_authenticated and not session.is_closed and self._protocol.has_more:
            self._protocol.authenticated = False
            session.handle(self._protocol.receive_data(b""))  # a stranger gets no more turns
        session.has_waiting_input = self.has_more and session.is_authenticated and not session.is_closing
        self._clients.strangers.leave(self)
        self._clients.on_lost(self, session)
        if session.has_waiting_input:
            self._clients.on_read_paused(self)
        else:
            self.drop_input()

    def pause_writing(self) -> None:
        if self.session is not None:
            self.session.on_blocked()

    def resume_writing(self) -> None:
        if self.session is not None and not self.session.is_closed:
            self.transport.set_write_buffer_limits(limits.OUTBOX_HIGH_BYTES, limits.OUTBOX_LOW_BYTES)
            self._clients.turn.enter()
            self.session.on_writable()

    def _on_deadline(self) -> None:
        self._clients.strangers.leave(self)
        session = self.session
        if session is not None and not session.is_authenticated and not session.is_closed:
            self._clients.drop(NOT_AUTHENTICATED)
            self.write(_LATE_REPLY)
            self.close()

    # --- the session's side (Output) --------------------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        """Sends output to the client.

        When the node stops, the last reply waits for the end of the connection, 200 ms at most.

        Both then reach the client together. If the end came later, the client could have sent another command by then.
        """
        if self.is_ending and self.socket is not None and self.session is not None and self.session.is_closing:
            system.cork(self.socket.get_extra_info("socket"))
        super().write(data)

    def on_unsent(self, size: int) -> None:
        """Weighs the memory of a client that reads slowly.

        If memory is short, the client gets a smaller buffer, so that it uses its cursor earlier.
        """
        session = self.session
        if session is None:
            return
        session.registry.client_memory.weigh(session)
        if session.is_held_back:
            self.transport.set_write_buffer_limits(
                4 * limits.CLIENT_MEMORY_SMALL_BYTES, limits.CLIENT_MEMORY_SMALL_BYTES
            )

    def maybe_let_go(self, idle_s: float) -> None:
        """Called again and again when the node stops: end the connection once nothing of its client can be on the way.

        That is behind a reply, or when it only listens, or after `idle_s` without a command. The offsets of a durable
        subscriber are saved first. It then has the time until the next call to read its last messages.
        """
        session = self.session
        if session is None:
            return
        if session.durable is not None and not session.durable.is_ended:
            session.unsubscribe_all()
            return
        self._begin_ending()
        if session.durable is not None or session.is_awaiting or session.idle_s >= idle_s:
            session.let_go()

    def stop(self) -> None:
        """Ends the connection behind the replies to the commands that have started. Call it until it has ended.

        A client that has hung up sends nothing again, so all of its commands may still run.
        """
        session = self.session
        if session is None or session.is_closed or session in session.registry.hung_up.sessions:
            return
        self._begin_ending()
        if session.has_unanswered and not session.is_only_waiting:
            self._is_cut_short = True
        session.stop()

    def _begin_ending(self) -> None:
        self.is_ending = True
        self.direct = None
        if self.socket is not None:
            self.socket.clear_reader()

    def _last_read_s(self, session: Session) -> float:
        """Returns how long a node that stops waits for the client to close its side, once all output has arrived."""
        if self._is_cut_short:
            return CLOSE_DEADLINE_S
        return ACTIVE_READ_S if session.idle_s < ACTIVE_S else 0.0

    def _drop_waiting_commands(self) -> None:
        if self.session is not None and not self.session.is_closing:
            self.session.close_when_answered()

    def close(self) -> None:
        if self._is_lost:
            return
        session = self.session
        must_linger = self._must_linger()
        self._drop_waiting_commands()
        if self.socket is not None and session is not None and self.is_ending:
            self._clients.lingering.close_for_stop(self.socket, session.taken_bytes, self._last_read_s(session))
            self.connection_lost(None)
        elif self.socket is not None and must_linger:
            self._clients.lingering.close(self.socket, self.host)
            self.connection_lost(None)
        else:
            if self.transport.get_write_buffer_size():  # the client may never read this
                self._clients.loop.call_later(limits.CLOSE_LINGER_S, self.transport.abort)
            self.transport.close()

    def _must_linger(self) -> bool:
        """True if the client may still be sending, and so would miss its last replies."""
        if self._protocol.is_broken:
            return True
        if (session := self.session) is None:
            return False
        is_sent_away = session.is_closing or not session.is_authenticated
        is_active = session.is_authenticated and session.idle_s < ACTIVE_S and session.last_command != "quit"
        may_be_sending = is_active or session.is_closed or self.has_more or self.unsent_bytes() > 0
        lingering, budget = self._clients.lingering, self._clients.request_budget
        return is_sent_away and may_be_sending and lingering.has_room_for(self.unsent_bytes(), budget)

    def abort(self) -> None:
        if not self._is_lost:  # else the socket may linger, with a deadline of its own
            self._drop_waiting_commands()
            super().abort()

    def held_bytes(self) -> int:
        ahead_bytes = 0 if self._ahead is None else self._ahead.size
        return self._protocol.held_bytes + ahead_bytes + self.unsent_bytes()


class ClientServer:
    """All RESP connections of a node."""

    def __init__(
        self,
        registry: Registry,
        turn: Turn,
        encoders: tuple[ReplyEncoder, ReplyEncoder],
        sessions_max: int,
        *,
        per_host_max: int = 0,
        rates: Rates | None = None,
        new_connection: Callable[[ClientServer], ClientConnection] = ClientConnection,
        tally: Tally | None = None,
        take: Callable[..., None] | None = None,
    ) -> None:
        """Makes a server without a port.

        `per_host_max` limits the connections from one address. 0 means no limit. `tally` is a worker's.

        `take` is `TurnDriver.take`, for a node that must stop at an exception though its loop goes on.
        """
        receive = self._receive if take is None else partial(take, self._receive)
        self.intake = Intake(receive, limits.QUICK_BYTES, limits.PARSE_S_PER_POLL)
        self._tally = tally or Tally()
        self.new_connection: Callable[[], ClientConnection] = partial(new_connection, self)
        self.turn = turn
        self.loop = asyncio.get_running_loop()
        self._registry = registry
        registry.write_each = write_each
        self._encoders = encoders
        self._per_host: dict[str, int] = {}
        self._ports: list[Port] = []
        self.connections: dict[ClientConnection, None] = {}
        self._read_paused: dict[ClientConnection, None] = {}  # connections that are not read for now
        self.strangers: Newcomers[ClientConnection] = Newcomers()  # connections without a login
        self.lingering = Lingering(self.loop)
        self.stranger_commands = 0  # commands in this turn from clients without a login
        self.busy_s = 0.0  # processor time in this turn for large pieces of input
        self.configure(sessions_max, per_host_max, rates)
        self._emptied: asyncio.Future[None] | None = None
        for reason in REASONS:
            registry.counters.dropped.setdefault(reason, 0)

    def configure(self, sessions_max: int, per_host_max: int, rates: Rates | None) -> None:
        """Set new limits. Present connections stay."""
        self._sessions_max = sessions_max
        self._per_host_max = per_host_max
        self.rates = rates if rates is not None and rates.are_limited else None
        if rates is not None:
            rates.share(self._tally)
        for connection in self.connections:
            connection.take_budget()
        self._switch_intake()

    def _switch_intake(self) -> None:
        """Turns the crate's batched input on, unless rates or MONITOR need to see each piece of input."""
        self.intake.is_on = self.rates is None and not self._registry.monitors.are_on

    def _receive(self, sessions: list[Session], commands: list[list[Command]], size: int) -> None:
        """Gives the registry the commands that the crate has parsed in one poll. Most input comes this way."""
        self.turn.enter()
        self._registry.counters.bytes_read += size
        for session in self._registry.receive(sessions, commands):
            if not session.is_closed:
                cast(ClientConnection, session.output).after_input(session)

    def port(self, certificates: Certificates | None, balancers: Balancers | None = None) -> Port:
        """Adds a port for Redis clients, which does not listen yet. Certificates turn TLS on."""
        self._ports.append(Port(self.new_connection, certificates, partial(self.drop, TLS_FAILED), balancers))
        return self._ports[-1]

    async def listen(
        self, address: Address, certificates: Certificates | None = None, balancers: Balancers | None = None
    ) -> Address:
        """Listens for Redis clients, and returns the bound address.

        If the port was 0, the system has chosen one. Certificates turn TLS on.

        Raises OSError.
        """
        listeners, port = await listen_at_all(address, ACCEPT_BACKLOG), self.port(certificates, balancers)
        bound = Address(*listeners[0].getsockname()[:2])
        for listening in listeners:
            port.listen(listening, ACCEPT_BACKLOG)
        return bound

    async def close(self) -> None:
        """Accepts no more connections or commands, answers those that have started, and closes all connections.

        The node works on meanwhile. The offsets of durable subscribers are saved, for another node to go on from.
        """
        self.refuse_all()
        if durable := [each for each in self._registry.by_id.values() if each.durable is not None]:
            self.turn.enter()
            for session in durable:
                session.unsubscribe_all()
            await asyncio.sleep(LAST_READ_S)
        self.flush()
        while self._registry.connections.receivers:
            self.flush()
        until = self.loop.time() + CLOSE_DEADLINE_S
        while not self._is_empty and self.loop.time() < until:
            self.turn.enter()
            for connection in list(self.connections):
                connection.stop()
            await self.wait_empty(LAST_READ_S)
        await self.lingering.wait_read(until)
        self.abort()
        await asyncio.sleep(0)

    async def wait_empty(self, timeout_s: float) -> bool:
        """Waits until there are no clients, and the offsets of durable subscribers are saved. False on a timeout."""
        if not self._is_empty:
            self._emptied = self.loop.create_future()
            await asyncio.wait([self._emptied], timeout=timeout_s)
        return self._is_empty

    def abort(self) -> None:
        """Accept no more connections, and drop the present ones."""
        self.refuse_all()
        self.lingering.abort()
        for connection in list(self.connections):
            connection.abort()

    def refuse_all(self) -> None:
        """Accept no more connections. Idempotent."""
        for port in self._ports:
            port.close()

    def flush(self) -> None:
        """The last step of a turn: write the output of each session."""
        if self.rates is None and self.intake.is_on == self._registry.monitors.are_on:
            self._switch_intake()
        self._registry.flush()
        self.stranger_commands = 0
        self.busy_s = 0.0
        if self._read_paused:
            self._resume_reading()
        if self._emptied is not None and self._is_empty and not self._emptied.done():
            self._emptied.set_result(None)

    @property
    def _is_empty(self) -> bool:
        return not self.connections and not self._registry.hung_up.sessions and self._registry.durable.is_settled

    def _resume_reading(self) -> None:
        """Read paused connections again, in the next turn.

        Those for which it has no time keep their queue position.
        """
        for connection in list(self._read_paused):
            session = connection.session
            if session is None or session.is_closed:
                self._read_paused.pop(connection, None)
                connection.drop_input()
            elif not session.wants_read:
                if session.is_blocked:
                    connection.maybe_read_ahead(session)
            elif connection.may_go_on and (not connection.has_more or connection.has_turn):
                del self._read_paused[connection]
                connection.read_again(session)

    # --- connections ask ----------------------------------------------------------------------------------------------

    @property
    def request_budget(self) -> RequestBudget:
        return self._registry.request_budget

    @property
    def fill(self) -> Fill:
        return Fill(len(self.connections) + self._tally.of_others(CLIENTS), self._sessions_max)

    def refusal(self, host: str, is_short: bool) -> bytes | None:
        """The error for a new connection that has to be closed, or None to accept it.

        `is_short`: there is no file left for it, unless another connection is closed.
        """
        of_host = self._per_host.get(host, 0) + self._tally.of_others(HOST_CLIENTS, host)
        is_full = self.fill.used >= self._sessions_max or (is_short and not self.lingering.make_room())
        if is_full and not self._give_up_stranger():
            self.drop(SESSIONS_FULL)
            refusal = _FULL_REPLY
        elif self._per_host_max and of_host >= self._per_host_max:
            self.drop(ADDRESS_FULL)
            refusal = _ADDRESS_FULL_REPLY
        else:
            return None
        self._registry.rejected += 1
        return refusal

    def _give_up_stranger(self) -> bool:
        """Close a connection without a login. False if there is none."""
        while self.strangers:
            connection = self.strangers.give_up()
            if connection.session is not None and not connection.session.is_authenticated:
                self.drop(NOT_AUTHENTICATED)
                connection.abort()
                return True
        return False

    def drop(self, reason: str) -> None:
        self._registry.counters.dropped[reason] += 1

    def open(self, connection: ClientConnection, address: str, local_address: str) -> Session:
        self.connections[connection] = None
        self._count(connection.host, 1)
        return self._registry.open(connection, *self._encoders, address, local_address, self.loop.time())

    def _count(self, host: str, more: int) -> None:
        if count := self._per_host.pop(host, 0) + more:
            self._per_host[host] = count
        self._tally.note(CLIENTS, "", more)
        self._tally.note(HOST_CLIENTS, host, more)

    def on_read_paused(self, connection: ClientConnection) -> None:
        self._read_paused[connection] = None

    def on_lost(self, connection: ClientConnection, session: Session) -> None:
        del self.connections[connection]
        self._count(connection.host, -1)
        self._read_paused.pop(connection, None)
        if not session.is_closed:
            self._registry.hung_up.on_lost(session)


def text_of(name: object) -> str:
    """`host:port` of a socket's name, for CLIENT LIST."""
    if isinstance(name, tuple) and len(name) >= 2:
        return str(Address(str(name[0]), int(name[1])))
    return "?:0"
