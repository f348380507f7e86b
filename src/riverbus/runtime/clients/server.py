"""Connects the sockets of Redis clients to their sessions. A publish enters the node here, and its reply leaves here.

Parsing each socket's input in Python would be slow, so input has two paths. The Rust extension reads and parses small
chunks from authenticated clients, and passes the commands of all these clients to `ClientServer._receive` in one call.
Input that must be metered, postponed or parsed in another mode arrives at `ClientConnection.data_received`. Both paths
produce command objects (wire/redis/protocol.py) for the sessions (core/sessions/registry.py). At the end of each turn
(event loop iteration), `ClientServer.flush` writes the output of every session (output.py).

A slow subscriber must not make the node buffer without limit. When the transport's buffer exceeds its high-water mark,
the connection calls the session's `on_blocked`, and further messages wait in the backlog that all subscribers share.
When the buffer falls below its low-water mark, the connection calls `on_writable`.

A fast sender must not do so either. The server stops reading a socket while the session cannot accept more commands,
unless the client is blocked in sending and so cannot read its replies (read_ahead.py).

Input that was already received is passed to the session in chunks at the end of each turn, even after the client has
disconnected. However, once the node itself closes a connection, no further command of that connection starts, because
the client may resend every command for which it has no reply.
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
from riverbus.runtime.clients.abandoned import AbandonedInput
from riverbus.runtime.clients.balancers import Balancers
from riverbus.runtime.clients.lingering import Lingering
from riverbus.runtime.clients.output import ClientSocket
from riverbus.runtime.clients.passive_checks import PortSwitch
from riverbus.runtime.clients.ports import Port
from riverbus.runtime.clients.rates import Budget, Rates
from riverbus.runtime.clients.read_ahead import ReadAhead
from riverbus.runtime.config.units import Address
from riverbus.runtime.descriptors import Newcomers, are_short
from riverbus.runtime.listening import listen_at_all
from riverbus.runtime.security.tls import Certificates
from riverbus.runtime.turn import Turn
from riverbus.wire.redis.protocol import GatewayProtocol, RedisProtocol

# The reasons for closing a connection, as labels for `Counters.dropped`.
SESSIONS_FULL = "sessions_full"  # the node already has `sessions_max` connections
NOT_AUTHENTICATED = "not_authenticated"  # the client did not authenticate within AUTHENTICATION_DEADLINE_S
ADDRESS_FULL = "address_full"  # the client's address already has `per_host_max` connections
TLS_FAILED = "tls_failed"  # the client did not use TLS, had no valid certificate, or was too slow
REASONS = (SESSIONS_FULL, NOT_AUTHENTICATED, ADDRESS_FULL, TLS_FAILED)

ACCEPT_BACKLOG = 4096
CLOSE_DEADLINE_S = 3.0  # time at shutdown to answer the commands in flight, and for clients to read the replies
ACTIVE_S = 1.0  # a client that sent a command within this time may not have read the reply yet
ACTIVE_READ_S = 0.2  # time for an active client to read that reply; a pooled connection never closes its side
LAST_READ_S = 0.1  # time for durable subscribers to read their last messages: redis-py stops reading when TLS ends

_FULL_REPLY = b"-ERR max number of clients reached\r\n"
_ADDRESS_FULL_REPLY = b"-ERR max number of clients of this address reached\r\n"
_LATE_REPLY = b"-NOAUTH Authentication required within %d seconds\r\n" % limits.AUTHENTICATION_DEADLINE_S


class ClientConnection(ClientSocket):
    """The socket of one Redis client. It passes input to the client's session, and is the session's `Output`."""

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
        # Bytes received since the session's memory was last measured (core/sessions/client_memory.py).
        self._fresh_bytes = 0
        self._protocol = self.protocol_type(command_bytes=clients.request_budget.command_bytes)
        self._ahead: ReadAhead | None = None  # while this buffer exists, all new input is appended to it
        self._is_lost = False  # the socket is closed, but `session` stays until it has handled the remaining input
        self._deadline: asyncio.TimerHandle | None = None
        self._budget: Budget | None = None
        self._cost_s = limits.COSTLY_S  # estimated CPU time to handle a large chunk of input; initially a guess
        self._asked = 0  # the number of commands sent before authentication
        self._is_cut_short = False  # the node stopped the connection while commands were unanswered
        self.host = ""
        self.is_ending = False  # the node is shutting down, so the connection closes after the next reply (drain.py)
        self.is_throttled = False  # the client exceeded its rate limit, so reading is paused
        self.session: Session | None = None

    # --- calls from the transport -------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.take_socket(transport)
        clients = self._clients
        address = text_of(transport.get_extra_info("peername"))
        self.host = host_of(address)
        # File descriptors are running out; an in-process client needs none.
        is_short = self.socket is not None and are_short()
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
        self.share_output(session.registry.client_memory.shared_output)
        if not session.is_authenticated:
            clients.strangers.enter(self, self.host)
            self._deadline = clients.loop.call_later(limits.AUTHENTICATION_DEADLINE_S, self._on_deadline)
        self._maybe_set_reader(session)

    def data_received(self, data: bytes) -> None:
        """Parses new input and passes the commands to the session. Empty `data` resumes input that was postponed."""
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
        user = session.user  # this user's rate limit is charged, even if one of the commands switches to another user
        if session.is_authenticated and 0 < size < limits.QUICK_BYTES:
            commands = protocol.receive_data(data)
            self._execute(session, commands)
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

    def _execute(self, session: Session, commands: list[Command]) -> None:
        """Starts commands in batches, unless MONITOR must see each of them or the connection is about to end."""
        if self._protocol.is_traced or self.is_ending:
            session.handle(commands)
        else:
            session.registry.receive([session], [commands])

    def _maybe_set_reader(self, session: Session) -> None:
        """Lets the Rust extension read and parse this socket's small chunks, if the connection qualifies.

        Input returns to `data_received` once so many bytes have arrived that the session's memory must be measured.
        """
        protocol, intake = self._protocol, self._clients.intake
        if self.socket is None or not intake.is_on or self.is_ending or protocol.has_more:
            return
        if session.is_authenticated and not session.is_closed and self._ahead is None:
            protocol.authenticated, protocol.is_traced = True, False
            self.socket.set_reader(protocol, session, intake, limits.CLIENT_MEMORY_SMALL_BYTES - self._fresh_bytes)

    def after_input(self, session: Session) -> None:
        """Pauses reading if the session cannot accept more commands, or if earlier input is still waiting.

        RESET may have logged the client out. The next input must then be parsed with the limits for unauthenticated
        clients, so it is taken away from the Rust extension's reader.
        """
        if not session.is_authenticated and self.socket is not None:
            self.socket.clear_reader()
        if self._protocol.has_more or self._ahead is not None or not session.wants_read:
            self.transport.pause_reading()
            self._clients.on_read_paused(self)

    def _handle_metered(self, session: Session, data: bytes) -> list[Command]:
        """Handles large or unauthenticated input, and charges its cost to the current turn.

        If the turn's budget is exhausted, the input is postponed so that one client cannot delay all the others.
        """
        if not self.has_turn:
            self._protocol.hold(data)
            return []
        began = thread_time()
        commands = self._protocol.receive_data(data)
        if not session.is_authenticated:
            self._clients.stranger_commands += len(commands)
            self._asked += len(commands)
        self._execute(session, commands)
        cost_s = thread_time() - began
        self._clients.busy_s += cost_s
        self._cost_s = max(cost_s, self._cost_s / 2)
        return commands

    @property
    def has_more(self) -> bool:
        """True if some of the client's input has been postponed to a later turn."""
        return self._protocol.has_more or (self._ahead is not None and self._ahead.size > 0)

    @property
    def has_unanswered(self) -> bool:
        return self.has_more or (self.session is not None and self.session.has_unanswered)

    @property
    def has_turn(self) -> bool:
        """True if the current turn has enough budget left to handle this client's input.

        The first commands of a new client are never postponed, so that the client can authenticate.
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
        """True if more input may be handled: the client is within its rate limit, and the socket is not closing."""
        return not self.is_throttled and (self._is_lost or not self.transport.is_closing())

    def read_again(self, session: Session) -> None:
        """Resumes reading the socket, and handles the next chunk of input that was already received."""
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
        """Starts watching a client that neither reads its replies nor is being read, since it may be blocked in
        sending.
        """
        if not session.is_authenticated or self.transport.is_closing():
            return
        if self._ahead is None:
            self._ahead = ReadAhead(session, self.transport)
            if self.socket is not None:
                self.socket.clear_reader()
        self._ahead.watch()

    def drop_input(self) -> None:
        """Discards the input that was read ahead. If the socket is closed, also drops the reference to the session."""
        if self._ahead is not None:
            self._ahead.stop_watching()
            self._ahead = None
        if self._is_lost:
            # Break the reference cycle, which the garbage collector will not find (runtime/collector.py).
            self.session = None

    def take_budget(self) -> None:
        """Resets the connection's rate limiter to the currently configured rates."""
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
            self._clients.turn.enter()  # reading resumes at the end of that turn

    def eof_received(self) -> bool:
        """Handles a client that has closed its sending side. Returns True to keep the socket open for the replies."""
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
        session.is_reset = self.socket is not None and self.socket.is_broken
        self._clients.turn.enter()
        if not session.is_authenticated and not session.is_closed and self._protocol.has_more:
            self._protocol.authenticated = False
            session.handle(self._protocol.receive_data(b""))  # an unauthenticated client gets no later turn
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

    # --- calls from the session (Output) ------------------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        """Sends output to the client.

        During shutdown, the socket is corked before the last reply (for at most 200 ms), so that the reply and the end
        of the connection reach the client together. Otherwise the client could send another command in between.
        """
        if self.is_ending and self.socket is not None and self.session is not None and self.session.is_closing:
            system.cork(self.socket.get_extra_info("socket"))
        super().write(data)

    def on_unsent(self, size: int) -> None:
        """Measures the memory held for a client that reads slowly.

        The write buffer is reduced if memory is scarce, and for a subscriber, whose backlog is cheaper than the buffer.
        """
        session = self.session
        if session is None:
            return
        session.registry.client_memory.weigh(session)
        if session.is_held_back or session.is_subscriber:
            self.transport.set_write_buffer_limits(
                4 * limits.CLIENT_MEMORY_SMALL_BYTES, limits.CLIENT_MEMORY_SMALL_BYTES
            )

    def maybe_let_go(self, idle_s: float) -> None:
        """Closes the connection once no command from the client can be in transit. Called repeatedly during shutdown.

        That is the case right after a reply, when the client only listens, or after `idle_s` seconds without a command.
        For a durable subscriber, the first call only saves the offsets, which gives the client until the next call to
        read its last messages.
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
        """Closes the connection after answering the commands that have started. Call it until the connection has
        closed.

        A client that has already disconnected will not resend anything, so all of its commands are still allowed to
        run.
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
        """Returns how long a stopping node waits for the client to close its side after all output has arrived."""
        if self._is_cut_short:
            return CLOSE_DEADLINE_S
        return ACTIVE_READ_S if session.idle_s < ACTIVE_S else 0.0

    def _drop_waiting_commands(self) -> None:
        if self.session is not None and not self.session.is_closing:
            self.session.close_when_answered(None)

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
            if self.transport.get_write_buffer_size():  # the client may never read the buffered output
                self._clients.loop.call_later(limits.CLOSE_LINGER_S, self.transport.abort)
            self.transport.close()

    def _must_linger(self) -> bool:
        """True if the client may still be sending, in which case closing at once would make it lose its last
        replies.
        """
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
        if not self._is_lost:  # a lost connection's socket may be lingering, and has its own deadline
            self._drop_waiting_commands()
            super().abort()

    def held_bytes(self) -> int:
        ahead_bytes = 0 if self._ahead is None else self._ahead.size
        return self._protocol.held_bytes + ahead_bytes + self.unsent_bytes() - self.shared_bytes()


class ClientServer:
    """Accepts and tracks all Redis (RESP) connections of a node, and enforces the connection limits."""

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
        """Creates a server that has no ports yet.

        `per_host_max` limits the connections from one address, and 0 means no limit. In a worker, `tally` shares the
        connection counts with the other workers. `take` is `TurnDriver.take`, which stops the node after an exception
        even if the event loop keeps running.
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
        self.switches: list[PortSwitch] = []  # of the listening sockets that are behind a balancer
        self.connections: dict[ClientConnection, None] = {}
        self.abandoned = AbandonedInput(turn, registry.counters)
        self.abandoned.connections.append(self.connections)
        # An ordered set of the connections whose reading is paused.
        self._read_paused: dict[ClientConnection, None] = {}
        self.strangers: Newcomers[ClientConnection] = Newcomers()  # connections that have not authenticated
        self.lingering = Lingering(self.loop)
        self.stranger_commands = 0  # commands from unauthenticated clients in the current turn
        self.busy_s = 0.0  # CPU time spent on metered input in the current turn
        self.configure(sessions_max, per_host_max, rates)
        self._emptied: asyncio.Future[None] | None = None
        for reason in REASONS:
            registry.counters.dropped.setdefault(reason, 0)

    def configure(self, sessions_max: int, per_host_max: int, rates: Rates | None) -> None:
        """Applies new limits. Existing connections stay open, even if they exceed the limits."""
        self._sessions_max = sessions_max
        self._per_host_max = per_host_max
        self.rates = rates if rates is not None and rates.are_limited else None
        if rates is not None:
            rates.share(self._tally)
        for connection in self.connections:
            connection.take_budget()
        self._switch_intake()

    def _switch_intake(self) -> None:
        """Enables batched parsing in the Rust extension, unless rate limits or MONITOR must see each chunk of input."""
        self.intake.is_on = self.rates is None and not self._registry.monitors.are_on

    def _receive(self, sessions: list[Session], commands: list[list[Command]], size: int) -> None:
        """Passes the commands that the Rust extension parsed in one poll to the registry. Most input takes this
        path.
        """
        self.turn.enter()
        self._registry.counters.bytes_read += size
        for session in self._registry.receive(sessions, commands):
            if not session.is_closed:
                cast(ClientConnection, session.output).after_input(session)

    def port(self, certificates: Certificates | None, balancers: Balancers | None = None) -> Port:
        """Adds a port for Redis clients, without listening on it yet. Passing `certificates` enables TLS."""
        on_tls_failure = partial(self.drop, TLS_FAILED)
        self._ports.append(Port(self.new_connection, certificates, on_tls_failure, balancers, abandoned=self.abandoned))
        return self._ports[-1]

    async def listen(
        self, address: Address, certificates: Certificates | None = None, balancers: Balancers | None = None
    ) -> Address:
        """Listens for Redis clients, and returns the bound address. Raises OSError.

        If the port number is 0, the operating system chooses a port. Passing `certificates` enables TLS.
        """
        listeners, port = await listen_at_all(address, ACCEPT_BACKLOG), self.port(certificates, balancers)
        bound = Address(*listeners[0].getsockname()[:2])
        for listening in listeners:
            if balancers is not None:
                self.switches.append(PortSwitch(listening, ACCEPT_BACKLOG))
            port.listen(listening, ACCEPT_BACKLOG)
        return bound

    async def close(self) -> None:
        """Stops accepting connections and commands, answers the commands that have started, and closes all connections.

        The node keeps working in the meantime. The offsets of durable subscribers are saved, so that the subscribers
        can resume on another node.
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
        """Waits until all clients have left and all durable offsets are saved. Returns False on a timeout."""
        if not self._is_empty:
            self._emptied = self.loop.create_future()
            await asyncio.wait([self._emptied], timeout=timeout_s)
        return self._is_empty

    def abort(self) -> None:
        """Stops accepting connections, and drops the existing connections without flushing their output."""
        self.refuse_all()
        self.lingering.abort()
        for connection in list(self.connections):
            connection.abort()

    def refuse_all(self) -> None:
        """Stops accepting connections. Idempotent."""
        for port in self._ports:
            port.close()
        for switch in self.switches:
            switch.close()

    def flush(self) -> None:
        """Writes the output of every session, and resumes paused connections. This is the last step of a turn."""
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
        """Resumes the paused connections that can accept input again. Their commands belong to the next turn.

        A connection for which that turn has no budget left keeps its position in the queue.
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

    # --- calls from connections ---------------------------------------------------------------------------------------

    @property
    def request_budget(self) -> RequestBudget:
        return self._registry.request_budget

    @property
    def fill(self) -> Fill:
        return Fill(len(self.connections) + self._tally.of_others(CLIENTS), self._sessions_max)

    def refusal(self, host: str, is_short: bool) -> bytes | None:
        """Returns the error with which to refuse a new connection, or None to accept the connection.

        `is_short` means that no file descriptor is left for the connection unless another connection is closed.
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
        """Closes an unauthenticated connection to free capacity. Returns False if there is no such connection."""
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
    """Formats a socket address as `host:port`, for CLIENT LIST."""
    if isinstance(name, tuple) and len(name) >= 2:
        return str(Address(str(name[0]), int(name[1])))
    return "?:0"
