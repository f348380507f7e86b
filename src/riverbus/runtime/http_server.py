"""What all HTTP ports share: the listener, request parsing, and the limits on slow or hostile clients.

A subclass of `HttpConnection` answers the requests: edge/dispatch.py on the edge port, and asgi.py elsewhere.
"""

from __future__ import annotations

import asyncio
import socket
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from contextlib import suppress
from math import inf
from typing import cast

import httptools
import msgspec

from riverbus import limits
from riverbus.core.access.logins import host_of
from riverbus.runtime.config.units import Address
from riverbus.runtime.descriptors import newcomers_max
from riverbus.runtime.listening import listen_at_first
from riverbus.runtime.peers.newcomers import Newcomers
from riverbus.runtime.security.tls import Gate

REQUEST_DEADLINE_S = 10.0  # for a request's head, from its first byte or the start of the connection
_SHUTDOWN_S = 1.0  # for requests in flight when the server closes
_LISTS = (b"x-forwarded-for", b"sec-websocket-protocol", b"upgrade", b"transfer-encoding")  # headers that may repeat
_BAD_REQUEST = (
    b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain; charset=utf-8\r\nconnection: close\r\n"
    b"content-length: 28\r\n\r\nthis is not an HTTP request\n"
)


class Request(msgspec.Struct):
    """A request whose head has arrived. Header names are in lower case."""

    peer: Address
    method: str
    url: str
    headers: dict[bytes, bytes]
    keep_alive: bool = False
    body: bytearray = bytearray()
    is_websocket: bool = False
    is_complete: bool = False  # the whole body has arrived
    is_answered: bool = False

    def header(self, name: bytes) -> str:
        return self.headers.get(name, b"").decode("latin-1")

    def tokens(self, name: bytes) -> list[str]:
        return [token.strip() for token in self.header(name).split(",")]

    def encode_head(self, changes: Mapping[bytes, bytes | None]) -> bytes:
        """The head for another parser, with no offer of an upgrade. A change to None removes the header."""
        headers = {**self.headers, b"upgrade": None, b"connection": None if self.keep_alive else b"close", **changes}
        lines = [b"%b: %b\r\n" % (name, value) for name, value in headers.items() if value is not None]
        return f"{self.method} {self.url} HTTP/1.1\r\n".encode("latin-1") + b"".join(lines) + b"\r\n"


class HttpServer:
    """Listens on a port or a Unix socket. At `connections_max`, the host with the most connections loses its oldest."""

    def __init__(self, connect: Callable[[HttpServer], HttpConnection], connections_max: int, idle_s: float) -> None:
        self.connect = connect
        self.connections_max = connections_max
        self.idle_s = idle_s  # the keep-alive timeout
        self.connections: set[HttpConnection] = set()
        self.evictable: Newcomers[HttpConnection] = Newcomers()
        self.tasks: set[asyncio.Task[None]] = set()  # of requests in flight
        self.is_draining = False
        self._listeners: list[asyncio.Server] = []

    async def start(
        self, address: Address, gate: Gate | None = None, is_shared: bool = False, accepts: int = 1
    ) -> Address:
        """Returns the address. If the port was 0, the system has chosen one. A gate turns HTTPS on. Raises OSError.

        `accepts`: so many connections are accepted in a turn. uvloop takes one from a socket, and gets it that often.
        """
        listening = await listen_at_first(address, is_shared)
        for each in [listening, *[listening.dup() for _ in range(accepts - 1)]]:
            await self.serve(each, gate)
        return Address(*listening.getsockname()[:2])

    def arrival(self, gate: Gate | None) -> Callable[[], asyncio.Protocol]:
        """Makes the protocol for each accepted socket."""
        return lambda: self.connect(self) if gate is None else gate.behind(self.connect(self))

    async def serve(self, listening: socket.socket, gate: Gate | None = None) -> None:
        loop, accept = asyncio.get_running_loop(), self.arrival(gate)
        self._listeners.append(await loop.create_server(accept, sock=listening, backlog=limits.EDGE_BACKLOG))

    def drain(self) -> None:
        """Stop accepting connections, and close each open one after its next response. Idempotent."""
        self.is_draining = True
        while self._listeners:
            self._listeners.pop().close()

    def close_idle(self) -> None:
        for connection in list(self.connections):
            if connection.is_idle:
                connection.transport.close()

    async def close(self) -> None:
        self.drain()
        for connection in list(self.connections):
            connection.shutdown()
        with suppress(TimeoutError):
            async with asyncio.timeout(_SHUTDOWN_S):
                while self.connections or self.tasks:  # noqa: ASYNC110 - uvicorn removes its tasks silently
                    await asyncio.sleep(0.01)
        for connection in list(self.connections):
            connection.transport.abort()
        for task in self.tasks:
            task.cancel()


class HttpConnection(asyncio.Protocol, ABC):
    """Parses requests, and serves them one at a time while the client reads its responses.

    A client gets a 400 for a head that is too long, for too many chunks, and for too many pipelined requests.
    """

    head_bytes_max = limits.HTTP_HEAD_BYTES_MAX

    def __init__(self, server: HttpServer) -> None:
        self.server = server
        self.is_idle = False  # all requests are answered, and no byte of the next has arrived
        self.is_responding = False  # a part of a response is written
        self._loop = asyncio.get_running_loop()
        self._requests: list[Request] = []  # the first is being served
        self._parser: httptools.HttpRequestParser | None = None
        self._url = b""
        self._headers: dict[bytes, bytes] = {}
        self._head_bytes = self._chunks = 0
        self._unfinished_bytes = 0  # received since a piece of a body, or the end of a request
        self._is_read_paused = self._is_write_paused = False
        self._deadline = self._timer_at = inf
        self._timer: asyncio.TimerHandle | None = None

    @abstractmethod
    def serve(self, request: Request) -> None:
        """Called when it is the request's turn, and again as its body arrives. Call `finish` after the response."""

    def on_evicted(self) -> None:
        self.transport.abort()

    def on_timeout(self) -> None:
        self.transport.close()

    def shutdown(self) -> None:
        """The server closes. It does not wait for a client that is still reading a long response, such as a backup."""
        if self.is_responding:
            self.transport.abort()
        elif self._requests:
            self._requests[0].keep_alive = False
        else:
            self.transport.close()

    def detach(self) -> None:
        """The connection has ended, or speaks another protocol now. This breaks its reference cycles."""
        self.server.connections.discard(self)
        self.server.evictable.leave(self)
        self._requests.clear()
        self._pause_reading(False)
        if self._timer is not None:
            self._timer.cancel()
        self._parser = self._timer = None

    # --- the order of requests ----------------------------------------------------------------------------------------

    def finish(self, request: Request) -> None:
        """The response is written."""
        request.is_answered = True
        if not request.keep_alive or self.transport.is_closing():
            self.transport.close()
        elif request.is_complete:
            self._next()
        else:
            self.set_timeout(REQUEST_DEADLINE_S)  # for the rest of the body, which is discarded

    def _next(self) -> None:
        del self._requests[0]
        if self._requests:
            self.set_timeout(inf)
            self._loop.call_soon(self._advance)  # the caller may be in the middle of applying the log
            return
        self.is_idle = not self._head_bytes
        self.set_timeout(self.server.idle_s if self.is_idle else REQUEST_DEADLINE_S)
        if self._is_read_paused:
            self._pause_reading(False)

    def _advance(self) -> None:
        if not self._requests or self.transport.is_closing():
            return
        is_backed_up = self._is_write_paused or len(self._requests) > 1
        if is_backed_up or self._is_read_paused:
            self._pause_reading(is_backed_up)
        request = self._requests[0]
        if request.is_answered:
            request.body.clear()
            if request.is_complete:
                self._next()
        elif not self._is_write_paused:
            self.serve(request)

    def _pause_reading(self, is_paused: bool) -> None:
        if self.transport.is_closing():
            return
        if is_paused:
            self.transport.pause_reading()
        elif self._is_read_paused:
            self.transport.resume_reading()
        self._is_read_paused = is_paused

    def set_timeout(self, seconds: float) -> None:
        """Replaces the connection's one deadline. Timers are costly, so a later deadline leaves the timer as it is."""
        self._deadline = self._loop.time() + seconds
        if self._deadline < self._timer_at:
            self._set_timer()

    def _set_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = self._deadline
        self._timer = None if self._deadline == inf else self._loop.call_at(self._deadline, self._on_timer)

    def _on_timer(self) -> None:
        if self._deadline > self._timer_at:
            self._set_timer()
        else:
            self._timer_at = inf
            self.on_timeout()

    # --- the transport's callbacks ------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        server, peer = self.server, transport.get_extra_info("peername")
        self.transport = cast(asyncio.Transport, transport)
        self.peer = Address(*peer[:2]) if isinstance(peer, tuple) else Address("?", 0)
        if len(server.evictable) >= newcomers_max(server.connections_max):
            server.evictable.give_up().on_evicted()
        server.evictable.enter(self, host_of(str(self.peer)))
        server.connections.add(self)
        self._reset_parser()
        self.set_timeout(REQUEST_DEADLINE_S)

    def connection_lost(self, error: Exception | None) -> None:
        self.transport.close()
        self.detach()

    def pause_writing(self) -> None:
        self._is_write_paused = True

    def resume_writing(self) -> None:
        self._is_write_paused = False
        self._loop.call_soon(self._advance)

    def data_received(self, data: bytes) -> None:
        if self.transport.is_closing():
            return
        if not self._parse(data):
            if not self.is_responding:
                self.transport.write(_BAD_REQUEST)
            self.transport.close()
            return
        if self.is_idle and not self._requests:
            self.set_timeout(REQUEST_DEADLINE_S)
        self.is_idle = False
        self._advance()

    # --- parsing ------------------------------------------------------------------------------------------------------

    def _reset_parser(self) -> None:
        self._parser = httptools.HttpRequestParser(self)
        self._parser.set_dangerous_leniencies(lenient_data_after_close=True)  # it ignores such data

    def _parse(self, data: bytes) -> bool:
        """False if the data is not HTTP, or exceeds a limit."""
        self._unfinished_bytes += len(data)
        try:
            if self._parser is not None:
                self._parser.feed_data(data)
        except httptools.HttpParserError:
            return False
        except httptools.HttpParserUpgrade as upgrade:
            return self._on_upgrade(data[upgrade.args[0] :])
        return self._unfinished_bytes <= self.head_bytes_max  # `on_header` never sees an endless header

    def _on_upgrade(self, rest: bytes) -> bool:
        request = self._requests[-1]
        if request.method == "CONNECT":
            return False
        if "websocket" in map(str.lower, request.tokens(b"upgrade")):
            request.is_websocket, request.keep_alive = True, False
            self._parser = None
            return True
        # Java's client offers HTTP/2 with each request. The parser skips the body then, so it starts over.
        self._reset_parser()
        return self._parse(self._requests.pop().encode_head({}) + rest)

    def on_url(self, part: bytes) -> None:
        self._url += part
        self._head_bytes += len(part)

    def on_header(self, name: bytes, value: bytes) -> None:
        self._head_bytes += len(name) + len(value)
        if self._head_bytes > self.head_bytes_max:
            raise ValueError("the head is too long")
        name, headers = name.lower(), self._headers
        headers[name] = headers[name] + b"," + value if name in headers and name in _LISTS else value

    def on_headers_complete(self) -> None:
        if self._head_bytes > self.head_bytes_max or len(self._requests) > limits.HTTP_PIPELINE_MAX:
            raise ValueError("the URL is too long, or too many requests are pipelined")
        parser = self._parser
        assert parser is not None
        method, url = parser.get_method().decode(), self._url.decode("latin-1")
        keep_alive = parser.should_keep_alive() and parser.get_http_version() != "1.0" and not self.server.is_draining
        self._requests.append(Request(self.peer, method, url, self._headers, keep_alive))
        self._url, self._headers = b"", {}

    def on_chunk_header(self) -> None:
        self._chunks += 1
        if self._chunks > limits.HTTP_CHUNKS_MAX:
            raise ValueError("the body has too many chunks")

    def on_body(self, part: bytes) -> None:
        self._unfinished_bytes = 0
        self._requests[-1].body += part

    def on_message_complete(self) -> None:
        self._head_bytes = self._chunks = self._unfinished_bytes = 0
        self._headers.clear()  # trailers
        self._requests[-1].is_complete = True
