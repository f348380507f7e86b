"""Runs uvicorn in the node's event loop: for the admin endpoints, and for pages and their backends."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable, Iterator
from typing import Any, cast

import uvicorn
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol, RequestResponseCycle

from riverbus import limits
from riverbus.core.access.logins import host_of
from riverbus.runtime.config.units import Address, cannot_listen
from riverbus.runtime.descriptors import newcomers_max
from riverbus.runtime.peers.newcomers import Newcomers
from riverbus.runtime.security.tls import Gate

REQUEST_DEADLINE_S = 10.0
_BAD_REQUEST = (
    b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain; charset=utf-8\r\nconnection: close\r\n"
    b"content-length: 28\r\n\r\nthis is not an HTTP request\n"
)


class HttpServer:
    """Serves at one place: a port or a socket. The node starts and closes it."""

    def __init__(self, config: uvicorn.Config) -> None:
        self.config = config
        self._server = _Server(config)
        self._task: asyncio.Task[None] | None = None
        self._sockets: list[socket.socket] = []

    async def start(
        self, address: Address, gate: Gate | None = None, is_shared: bool = False, accepts: int = 1
    ) -> Address:
        """Returns the address. If the port was 0, the system has chosen one. A gate turns HTTPS on. Raises OSError.

        `is_shared`: other processes of this user may listen there, too, and the system gives each some connections.
        `accepts`: so many connections are accepted in a turn. uvloop takes one from a socket, and gets it that often.
        """
        config = self.config
        config.load()
        if gate is not None:
            plain = cast(Callable[..., asyncio.Protocol], config.http_protocol_class)
            config.http_protocol_class = lambda **known: gate.behind(plain(**known))  # type: ignore[assignment]
        family, _, _, _, name = (
            await asyncio.get_running_loop().getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
        )[0]
        # asyncio's own loop sets TCP_NODELAY only if the socket names its protocol.
        listening = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
        try:
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if is_shared:
                listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            listening.bind(name)
            listening.listen(config.backlog)  # two processes that start together can both bind, but only one listens
        except OSError as error:
            listening.close()
            raise cannot_listen(address, error) from error
        await self.serve(listening, *[listening.dup() for _ in range(accepts - 1)])
        return Address(*listening.getsockname()[:2])

    async def serve(self, *listening: socket.socket) -> None:
        self._sockets = list(listening)
        self._task = asyncio.create_task(self._server.serve(self._sockets), name="HTTP server")
        await self._server.is_started.wait()

    def refuse_all(self) -> None:
        """Accept no more connections. Idempotent."""
        for server in self._server.servers:
            server.close()
        for listening in self._sockets:
            listening.close()

    def close_idle(self) -> None:
        """Close the connections that wait for their next request."""
        for connection in list(self._server.server_state.connections):
            if isinstance(connection, Impatient) and connection.is_idle:
                connection.transport.close()

    async def close(self) -> None:
        if self._task is None:
            return
        self._server.should_exit = True
        await self._task
        for listening in self._sockets:
            listening.close()


class _Server(uvicorn.Server):
    """uvicorn's server without its signal handlers: `riverbus serve` handles signals."""

    def __init__(self, config: uvicorn.Config) -> None:
        super().__init__(config)
        self.is_started = asyncio.Event()

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        await super().startup(sockets)
        self.is_started.set()


class Impatient(HttpToolsProtocol):
    """One connection. It is closed if the head of a request takes more than REQUEST_DEADLINE_S.

    Between two requests it may be idle for as long as uvicorn's `timeout_keep_alive` says.

    If there are `connections_max` already, the oldest of the address with the most makes room.

    uvicorn bounds no head, and neither the chunks of a body nor the requests that wait for an answer. A client that
    sends too much of these gets a 400.
    """

    def __init__(self, newcomers: Newcomers[asyncio.Transport], connections_max: int, **known: Any) -> None:
        super().__init__(**known)
        self._newcomers = newcomers
        self._connections_max = connections_max
        self._answering: RequestResponseCycle | None = None  # `cycle` is the last request, which may wait behind it
        self._head_bytes = 0
        self._chunks = 0
        self._unfinished_bytes = 0  # received since a piece of a body, or the end of a request
        # Since when a request is awaited: the connection's start, or the request's first byte.
        self._awaited_since = self.loop.time()

    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        if len(self._newcomers) >= newcomers_max(self._connections_max):
            self._newcomers.give_up().abort()
            self.on_crowded()
        self._newcomers.enter(transport, host_of(str(Address(*self.client))) if self.client is not None else "")
        self._deadline = self.loop.call_later(REQUEST_DEADLINE_S, self._on_deadline)

    def on_crowded(self) -> None:
        """Another connection had to make room for this one."""

    def connection_lost(self, exc: Exception | None) -> None:
        self.leave_line()
        self._give_up_answers()
        super().connection_lost(exc)

    def leave_line(self) -> None:
        """The connection has ended, or speaks another protocol now."""
        self._deadline.cancel()
        self._newcomers.leave(self.transport)

    def shutdown(self) -> None:
        """The node stops. It does not wait for somebody who is still reading a long answer, such as a backup."""
        super().shutdown()
        if self._has_begun_answer():
            self.transport.abort()

    # --- what a request may consist of --------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        if self.is_idle:
            self._awaited_since = self.loop.time()
        self._unfinished_bytes += len(data)
        super().data_received(data)
        is_open = self.parser is not None and not self.transport.is_closing()
        if is_open and self._unfinished_bytes > limits.HTTP_HEAD_BYTES_MAX:
            self.send_400_response("")  # `on_header` does not see a header that never ends

    def on_message_begin(self) -> None:
        if len(self.pipeline) >= limits.HTTP_PIPELINE_MAX:
            raise ValueError("too many requests wait for their answers")  # the parser stops, and uvicorn answers 400
        self._head_bytes = self._chunks = 0
        super().on_message_begin()

    def on_url(self, url: bytes) -> None:
        self._weigh(len(url))
        super().on_url(url)

    def on_header(self, name: bytes, value: bytes) -> None:
        self._weigh(len(name) + len(value))
        super().on_header(name, value)

    def _weigh(self, size: int) -> None:
        self._head_bytes += size
        if self._head_bytes > limits.HTTP_HEAD_BYTES_MAX:
            raise ValueError("the request's head is too long")

    def on_chunk_header(self) -> None:
        self._chunks += 1
        if self._chunks > limits.HTTP_CHUNKS_MAX:
            raise ValueError("the request's body has too many chunks")

    def on_body(self, body: bytes) -> None:
        self._unfinished_bytes = 0
        super().on_body(body)

    def on_message_complete(self) -> None:
        self._unfinished_bytes = 0
        super().on_message_complete()

    # --- how a connection ends ----------------------------------------------------------------------------------------

    def send_400_response(self, msg: str) -> None:
        """Answer a broken request. uvicorn's own method fails if it follows a HEAD or an unanswered request."""
        if not self._has_begun_answer():
            self.transport.write(_BAD_REQUEST)
        self._give_up_answers()
        self.transport.close()

    def _start_asgi_task(self, cycle: RequestResponseCycle, app: Any) -> None:
        self._answering = cycle
        super()._start_asgi_task(cycle, app)

    def _has_begun_answer(self) -> bool:
        cycle = self._answering
        return cycle is not None and cycle.response_started and not cycle.response_complete

    def _give_up_answers(self) -> None:
        """uvicorn would write the answer of a request that others wait behind, and log that it can't."""
        for cycle in (self._answering, self.cycle):
            if cycle is not None and not cycle.response_complete:
                cycle.disconnected = True
                cycle.message_event.set()

    @property
    def is_idle(self) -> bool:
        """Whether all requests are answered, and nothing of another one has come."""
        return self.timeout_keep_alive_task is not None

    def _on_deadline(self) -> None:
        is_awaited = self.cycle is None or (self.cycle.response_complete and not self.is_idle)
        left = self._awaited_since + REQUEST_DEADLINE_S - self.loop.time() if is_awaited else REQUEST_DEADLINE_S
        if left > 0:
            self._deadline = self.loop.call_later(left, self._on_deadline)
        else:
            self.transport.close()
