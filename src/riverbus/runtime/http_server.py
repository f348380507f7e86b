"""What all HTTP ports share: the listener, and the limits on slow or hostile clients.

native/src/web/ has each connection's order of requests and its deadline. A server's `serve` gets the requests of one
poll as a batch: runtime/pusher/dispatch.py on the Pusher port, and asgi.py elsewhere.
"""

from __future__ import annotations

import asyncio
import sys
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import NamedTuple, Self, cast

from riverbus import limits
from riverbus._native import HttpConnection, HttpService, Intake, Request, SharedOutput, Socket
from riverbus.core.access.logins import host_of
from riverbus.core.model.shares import Shares
from riverbus.core.model.tenants import OUTSIDE
from riverbus.runtime.clients.abandoned import AbandonedInput
from riverbus.runtime.clients.balancers import Balancers
from riverbus.runtime.clients.passive_checks import PortSwitch
from riverbus.runtime.clients.ports import Port
from riverbus.runtime.config.units import Address
from riverbus.runtime.descriptors import Newcomers, newcomers_max
from riverbus.runtime.listening import listen_at_first
from riverbus.runtime.security.tls import Certificates

_SHUTDOWN_S = 1.0  # for requests in flight when the server closes
_FIRST_BYTE_S = 0.2  # a new connection is idle too, until its request arrives
PHRASES = {status.value: status.phrase for status in HTTPStatus}


class Settings(NamedTuple):
    head_bytes: int
    body_bytes: int  # a connection is not read while its request holds more
    idle_s: float  # the keep-alive timeout
    request_s: float = 10.0  # for a request's head, from its first byte or the start of the connection
    linger_s: float = 2.0  # a refused client has so long to finish sending, and to read the refusal
    chunks: int = limits.HTTP_CHUNKS_MAX
    piece_bytes: int = limits.HTTP_PIECE_BYTES


class HttpServer:
    """Listens on a port or a Unix socket. At `connections_max`, the host with the most connections loses its oldest."""

    def __init__(
        self,
        serve: Callable[[Sequence[Request]], None],
        settings: Settings,
        connections_max: int,
        on_evicted: Callable[[Address], None] = lambda _: None,
        *,
        answers_plain_checks: bool = False,
    ) -> None:
        """Makes a server without a port.

        `serve` gets a request again whenever there is news of it, and must answer one that has a `fault`. With
        `answers_plain_checks`, it also receives requests for /ready that reach an HTTPS port without TLS.
        """
        self._loop = asyncio.get_running_loop()
        self._serve_all = serve
        self._abandoned: AbandonedInput | None = None
        self.service = HttpService(self._loop, partial(self._serve, None), settings, PHRASES)
        self.settings = settings
        self.connections_max = connections_max
        self.on_evicted = on_evicted
        self.connections: set[Connection] = set()
        self.evictable: Newcomers[Connection] = Newcomers()
        self.unread = Unread()
        self.tasks: set[asyncio.Task[None]] = set()  # of requests in flight
        self.intake = Intake(self._serve, sys.maxsize)
        self.switches: list[PortSwitch] = []  # of the listening sockets
        self._answers_plain_checks = answers_plain_checks
        self._recent_hosts: OrderedDict[str, None] = OrderedDict()  # their connections ended without an open request
        self._ports: list[Port] = []
        self._is_closing_idle = False

    def drop_abandoned(self, abandoned: AbandonedInput) -> None:
        """Discards the requests of clients that give up while the process is frozen. Call it before adding a port."""
        self._abandoned = abandoned
        abandoned.connections.append(self.connections)

    def _serve(self, _connections: object, requests: Sequence[Request], _size: int = 0) -> None:
        if self._abandoned is not None and self._abandoned.has_just_thawed():  # it may have aborted some since the read
            requests = [it for it in requests if it.fault is not None or not connection_of(it).transport.is_closing()]
        self._serve_all(requests)

    async def start(
        self,
        address: Address,
        certificates: Certificates | None = None,
        is_shared: bool = False,
        balancers: Balancers | None = None,
    ) -> Address:
        """Listens at an address, and returns the bound address.

        If the port was 0, the system has chosen one. Certificates turn HTTPS on.

        Raises OSError.
        """
        listening = await listen_at_first(address, is_shared)
        bound = Address(*listening.getsockname()[:2])
        self.switches.append(PortSwitch(listening, limits.HTTP_BACKLOG))
        self.port(certificates, balancers).listen(listening, limits.HTTP_BACKLOG)
        return bound

    def port(self, certificates: Certificates | None = None, balancers: Balancers | None = None) -> Port:
        """Adds a port for HTTP clients, which does not listen yet. Certificates turn HTTPS on."""
        port = Port(
            lambda: Connection(self),
            certificates,
            balancers=balancers,
            abandoned=self._abandoned,
            is_backend=self._is_backend,
            answers_plain_checks=self._answers_plain_checks,
        )
        self._ports.append(port)
        return port

    def remember(self, host: str) -> None:
        """Records that a host has finished its requests on a connection, as backends do and WebSocket clients don't."""
        self._recent_hosts[host] = None
        self._recent_hosts.move_to_end(host)
        if len(self._recent_hosts) > limits.HTTP_RECENT_HOSTS_MAX:
            self._recent_hosts.popitem(last=False)

    def _is_backend(self, host: str) -> bool:
        """True if a host has an HTTP connection, or has had one recently."""
        return host in self._recent_hosts or self.evictable.has_host(host)

    def spawn(self, responding: Coroutine[object, object, None]) -> None:
        task = self._loop.create_task(responding)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)

    def drain(self) -> None:
        """Stop accepting connections, and close each open one after its next response. Idempotent."""
        self.service.is_draining = True
        for port in self._ports:
            port.stop_listening()
        for switch in self.switches:
            switch.close()

    def close_idle(self) -> None:
        _close_if_idle(list(self.connections))

    def close_idle_soon(self) -> None:
        """Closes those of the present connections that are idle in a moment. Further calls until then do nothing."""
        if self._is_closing_idle:
            return
        self._is_closing_idle = True
        present = set(self.connections)

        def close() -> None:
            self._is_closing_idle = False
            _close_if_idle(present & self.connections)

        self._loop.call_later(_FIRST_BYTE_S, close)

    async def wait_empty(self, timeout_s: float) -> None:
        """Returns when all connections and requests have ended, or the time is over."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self.connections or self.tasks:  # noqa: ASYNC110 - an event would cost every connection
                    await asyncio.sleep(0.01)

    async def close(self) -> None:
        """Closes the ports and all connections, after a short wait for the requests in flight.

        It does not wait for a client that is still reading a long response, such as a backup.
        """
        self.drain()
        for port in self._ports:
            port.close()
        for connection in list(self.connections):
            if connection.request is None:
                connection.transport.close()
            elif connection.request.is_responding:
                connection.transport.abort()
        await self.wait_empty(_SHUTDOWN_S)
        for connection in list(self.connections):
            connection.transport.abort()
        for task in self.tasks:
            task.cancel()


class Connection(HttpConnection):
    """An HTTP connection that its server keeps track of, and may evict."""

    __slots__ = ("_host", "_on_gone", "app_id", "is_held", "peer", "server")

    def __new__(cls, server: HttpServer) -> Self:
        return super().__new__(cls, server.service)

    def __init__(self, server: HttpServer) -> None:
        self.server = server
        self.app_id = OUTSIDE  # the app that it counts for
        self.is_held = False
        self._on_gone: Callable[[], None] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        server, peer = self.server, transport.get_extra_info("peername")
        self.peer = Address(*peer[:2]) if isinstance(peer, tuple) else Address("?", 0)
        if len(server.evictable) >= newcomers_max(server.connections_max):
            evicted = server.evictable.give_up()
            server.on_evicted(evicted.peer)
            evicted.transport.abort()
        self._host = host_of(str(self.peer))
        server.evictable.enter(self, self._host)
        server.connections.add(self)
        if isinstance(socket := transport.get_extra_info("socket"), Socket):
            socket.set_reader(self, self, server.intake)
            socket.share_output(server.unread.shared)

    @property
    def socket(self) -> Socket | None:
        return self.transport if isinstance(self.transport, Socket) else None

    @property
    def has_unanswered(self) -> bool:
        return self.request is not None and not self.request.is_responding

    def abort(self) -> None:
        self.transport.abort()

    def charge_to(self, app_id: str) -> None:
        """Counts the connection for the first app that has authorized a request on it.

        It stays with that app, because a proxy or a backend may alternate between apps on one connection.
        """
        if self in self.server.connections:
            self.app_id = app_id
            self.server.evictable.enter(self, self._host, app_id)

    def watch(self, on_gone: Callable[[], None] | None) -> None:
        """Sets or clears the function that is called if the client stops. The connection can still be evicted."""
        self._on_gone = on_gone

    def hold(self, on_gone: Callable[[], None]) -> None:
        """Exempts the connection from eviction while its request waits under another limit.

        `on_gone` is called if the client stops.
        """
        self._on_gone, self.is_held = on_gone, True
        self.server.evictable.leave(self)

    def release(self) -> None:
        self._on_gone, self.is_held = None, False
        if self in self.server.connections:
            self.server.evictable.enter(self, self._host, self.app_id)

    def eof_received(self) -> bool | None:
        stays_open = super().eof_received()
        if self._on_gone is not None:
            self._on_gone()
        return stays_open

    def connection_lost(self, error: Exception | None) -> None:
        self._leave()
        if self.request is None:
            self.server.remember(self._host)
        super().connection_lost(error)
        if self._on_gone is not None:
            self._on_gone()

    def detach(self) -> None:
        self._leave()
        super().detach()

    def _leave(self) -> None:
        self.server.connections.discard(self)
        self.server.evictable.leave(self)
        self.server.unread.forget(self)


class Unread:
    """Limits the large responses that wait for their clients. A connection has one: it serves no request meanwhile.

    A body that waits for several clients, such as one page for many long polls, counts once. At the limit, the app
    with the most unread bytes loses its oldest responses.
    """

    def __init__(self) -> None:
        self.shared = SharedOutput()
        self._sizes: dict[Connection, int] = {}  # as they were weighed, the oldest first
        self._apps: dict[Connection, str] = {}  # the app of each response
        self._bytes = 0

    def add(self, connection: Connection, app_id: str) -> Iterator[Connection]:
        """Yields the connections that have to make room. The caller must abort each before it takes the next."""
        self.forget(connection)
        if connection.transport.get_write_buffer_size():
            self._sizes[connection] = size = _own_bytes(connection)
            self._apps[connection] = app_id
            self._bytes += size
        if self._bytes + self.shared.bytes <= limits.HTTP_UNREAD_BYTES_MAX:
            return
        self._sizes = {each: _own_bytes(each) for each in self._sizes if each.transport.get_write_buffer_size()}
        self._bytes = sum(self._sizes.values())
        target_bytes = limits.HTTP_UNREAD_BYTES_MAX * 7 // 8  # so that the next ones need not weigh all again
        held, by_app = Shares(), defaultdict[str, deque[tuple[Connection, int]]](deque)
        for each in self._sizes:
            size = each.transport.get_write_buffer_size()
            held.add(self._apps[each], size)
            by_app[self._apps[each]].append((each, size))
        while by_app and self._bytes + self.shared.bytes > target_bytes:
            largest = max(by_app, key=held.held_by)
            oldest, size = by_app[largest].popleft()
            held.add(largest, -size)
            if not by_app[largest]:
                del by_app[largest]
            self.forget(oldest)
            yield oldest

    def forget(self, connection: Connection) -> None:
        self._bytes -= self._sizes.pop(connection, 0)
        self._apps.pop(connection, None)


def _own_bytes(connection: Connection) -> int:
    """Returns the size of the unsent output that no other connection shares."""
    socket = connection.transport.get_extra_info("socket")
    return connection.transport.get_write_buffer_size() - (socket.shared_bytes() if isinstance(socket, Socket) else 0)


def _close_if_idle(connections: Iterable[Connection]) -> None:
    for connection in connections:
        if connection.is_idle:
            connection.transport.close()


def connection_of(request: Request) -> Connection:
    return cast(Connection, request.connection)
