"""What all HTTP ports share: the listener, request parsing, and the limits on slow or hostile clients.

A subclass of `HttpConnection` answers the requests: runtime/pusher/dispatch.py on the edge port, and asgi.py elsewhere.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from contextlib import suppress
from math import inf
from typing import cast

import httptools
import msgspec

from riverbus import limits
from riverbus.core.access.logins import host_of
from riverbus.runtime.clients.ports import Port
from riverbus.runtime.config.units import Address
from riverbus.runtime.descriptors import Newcomers, newcomers_max
from riverbus.runtime.http_refusals import HttpRefusal, check_head, head_too_long, unparsable
from riverbus.runtime.listening import listen_at_first
from riverbus.runtime.security.tls import Certificates

REQUEST_DEADLINE_S = 10.0  # for a request's head, from its first byte or the start of the connection
_LINGER_S = 2.0  # a refused client has so long to finish sending, and to read the refusal
_SHUTDOWN_S = 1.0  # for requests in flight when the server closes
_LISTS = (b"x-forwarded-for", b"sec-websocket-protocol", b"upgrade", b"transfer-encoding")  # headers that may repeat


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
        self._ports: list[Port] = []

    async def start(
        self, address: Address, certificates: Certificates | None = None, is_shared: bool = False
    ) -> Address:
        """Returns the address. If the port was 0, the system has chosen one. Certificates turn HTTPS on.

        Raises OSError.
        """
        listening = await listen_at_first(address, is_shared)
        bound = Address(*listening.getsockname()[:2])
        self.port(certificates).listen(listening, limits.HTTP_BACKLOG)
        return bound

    def port(self, certificates: Certificates | None = None) -> Port:
        """A way in for clients. Certificates turn HTTPS on."""
        self._ports.append(Port(lambda: self.connect(self), certificates))
        return self._ports[-1]

    def drain(self) -> None:
        """Stop accepting connections, and close each open one after its next response. Idempotent."""
        self.is_draining = True
        for port in self._ports:
            port.stop_listening()

    def close_idle(self) -> None:
        for connection in list(self.connections):
            if connection.is_idle:
                connection.transport.close()

    async def close(self) -> None:
        self.drain()
        for port in self._ports:
            port.close()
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

    While a pipelined request waits, nothing more is read or parsed. Input ends when the client closes its side, or with
    bytes that are refused. All complete requests before that are still answered, in order.
    """

    head_bytes_max = limits.HTTP_HEAD_BYTES_MAX

    def __init__(self, server: HttpServer) -> None:
        self.server = server
        self.is_idle = False  # all requests are answered, and no byte of the next has arrived
        self.is_responding = False  # a part of a response is written
        self._loop = asyncio.get_running_loop()
        self._requests: list[Request] = []  # the first is being served
        self._parser: httptools.HttpRequestParser | None = None
        self._unparsed = b""
        self._refusal: HttpRefusal | None = None  # of the bytes that follow the last complete request
        self._is_half_closed = False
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
        if self._head_bytes:
            self.refuse(HttpRefusal(408, f"the request has not arrived within {REQUEST_DEADLINE_S:g} s"))
        else:
            self.transport.close()

    def refuse(self, refusal: HttpRefusal) -> None:
        """Ends the connection. The incomplete request whose turn it is gets this response, unless it has one."""
        is_answered = self.is_responding or (self._requests and self._requests[0].is_answered)
        if not is_answered and not self.transport.is_closing():
            self.transport.write(refusal.encode())
        self._close(is_sending=True)

    def _close(self, is_sending: bool) -> None:
        """If the client is still sending, a plain close resets the connection, which may cost it the last response.

        So its input is discarded for a while (RFC 9112, section 9.6).
        """
        if self._is_half_closed:
            self.transport.close()
        elif is_sending and not self.transport.is_closing() and self.transport.can_write_eof():
            self._parser, self._refusal, self._unparsed, self._head_bytes = None, None, b"", 0
            self._requests.clear()
            self._pause_reading(False)
            self.set_timeout(_LINGER_S)
            self.transport.write_eof()
        else:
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
        if self._is_half_closed and not self.transport.is_closing():  # the next protocol would never learn of it
            self.transport.close()
        self._unparsed, self._is_half_closed = b"", False
        self._pause_reading(False)
        if self._timer is not None:
            self._timer.cancel()
        self._parser = self._timer = None

    # --- the order of requests ----------------------------------------------------------------------------------------

    def finish(self, request: Request) -> None:
        """The response is written."""
        request.is_answered = True
        if not request.keep_alive or self.transport.is_closing():
            self._close(is_sending=not request.is_complete or len(self._requests) > 1 or bool(self._unparsed))
        elif request.is_complete:
            self._next()
        else:
            self.set_timeout(REQUEST_DEADLINE_S)  # for the rest of the body, which is discarded

    def _next(self) -> None:
        del self._requests[0]
        if self._requests or self._refusal:
            self.set_timeout(inf)
            self._pause_reading(True)
            self._loop.call_soon(self._advance)  # the caller may be in the middle of applying the log
            return
        self.is_idle = not self._head_bytes
        self.set_timeout(self.server.idle_s if self.is_idle else REQUEST_DEADLINE_S)
        if self._is_read_paused:
            self._pause_reading(False)
        if self._is_half_closed:
            self._loop.call_soon(self._end_if_starved)

    def _advance(self) -> None:
        if self.transport.is_closing():
            return
        if self._unparsed:
            self._parse()
        if self._refusal and not self._has_complete_request:
            self.refuse(self._refusal)
            return
        if not self._requests:
            return
        is_backed_up = self._is_write_paused or len(self._requests) > 1
        if is_backed_up or self._is_read_paused:
            self._pause_reading(is_backed_up)
        if self._is_half_closed:
            self._loop.call_soon(self._end_if_starved)
        request = self._requests[0]
        if request.is_answered:
            request.body.clear()
            if request.is_complete:
                self._next()
        elif not self._is_write_paused:
            self.serve(request)

    @property
    def _has_complete_request(self) -> bool:
        return bool(self._requests) and self._requests[0].is_complete

    def _end_if_starved(self) -> None:
        """Ends a half-closed connection that waits for input. It is deferred, since TLS may still deliver some."""
        if not self._is_half_closed or self._has_complete_request or self._is_read_paused:
            return
        if self._head_bytes:
            self.refuse(HttpRefusal(400, "the client closed its side of the connection in the middle of a request"))
        else:
            self._close(is_sending=False)

    def restore_backpressure(self) -> None:
        """Call it after other code may have resumed the transport's reading."""
        if self._is_read_paused:
            self._pause_reading(True)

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

    def eof_received(self) -> bool:
        """True keeps the connection open for the responses."""
        if self.transport.is_closing():
            return False
        self._is_half_closed = True
        self._loop.call_soon(self._end_if_starved)
        return True

    def data_received(self, data: bytes) -> None:
        if self._parser is None or self.transport.is_closing():
            return
        self._unparsed += data
        self._parse()
        if self.is_idle and not self._requests:
            self.set_timeout(REQUEST_DEADLINE_S)
        self.is_idle = False
        self._advance()

    # --- parsing ------------------------------------------------------------------------------------------------------

    def _reset_parser(self) -> httptools.HttpRequestParser:
        self._parser = httptools.HttpRequestParser(self)
        # It ignores data after the last request. `check_head` judges the version.
        self._parser.set_dangerous_leniencies(lenient_data_after_close=True, lenient_version=True)
        return self._parser

    def _parse(self) -> None:
        """Parses piece by piece, until a request has to wait for the one before it."""
        data, at = self._unparsed, 0
        while at < len(data) and len(self._requests) < 2 and self._parser is not None:
            self._feed(self._parser, data[at : at + limits.HTTP_PIECE_BYTES])
            at += limits.HTTP_PIECE_BYTES
            if self._refusal:
                self._parser = None
        self._unparsed = b"" if self._parser is None else data[at:]

    def _feed(self, parser: httptools.HttpRequestParser, data: bytes) -> None:
        self._unfinished_bytes += len(data)
        try:
            parser.feed_data(data)
        except httptools.HttpParserError as error:
            self._refusal = unparsable(error, data)
        except httptools.HttpParserUpgrade as upgrade:
            self._on_upgrade(data[upgrade.args[0] :])
        if self._unfinished_bytes > self.head_bytes_max:  # `on_header` never sees an endless header
            self._refusal = self._refusal or head_too_long(self._url, self.head_bytes_max)

    def _on_upgrade(self, rest: bytes) -> None:
        request = self._requests[-1]
        if request.method == "GET" and "websocket" in map(str.lower, request.tokens(b"upgrade")):
            request.is_websocket, request.keep_alive = True, False
            self._parser = None
            return
        # Java's client offers HTTP/2 with each request. The parser skips the body then, so it starts over.
        self._feed(self._reset_parser(), self._requests.pop().encode_head({}) + rest)

    def on_url(self, part: bytes) -> None:
        self._url += part
        self._head_bytes += len(part)

    def on_header(self, name: bytes, value: bytes) -> None:
        self._head_bytes += len(name) + len(value)
        if self._head_bytes > self.head_bytes_max:
            raise head_too_long(self._url, self.head_bytes_max)
        name, value, headers = name.lower(), value.rstrip(b" \t"), self._headers
        headers[name] = headers[name] + b"," + value if name in headers and name in _LISTS else value

    def on_headers_complete(self) -> None:
        if self._head_bytes > self.head_bytes_max:
            raise head_too_long(self._url, self.head_bytes_max)
        parser = self._parser
        assert parser is not None
        method, url, version = parser.get_method().decode(), self._url.decode("latin-1"), parser.get_http_version()
        if version == "1.0":
            self._headers.pop(b"expect", None)  # such a client would take a 100 for the final response
        check_head(method, version, self._headers)
        keep_alive = parser.should_keep_alive() and version != "1.0" and not self.server.is_draining
        self._requests.append(Request(self.peer, method, url, self._headers, keep_alive))
        self._url, self._headers = b"", {}

    def on_chunk_header(self) -> None:
        self._chunks += 1
        if self._chunks > limits.HTTP_CHUNKS_MAX:
            raise HttpRefusal(400, f"a body may have {limits.HTTP_CHUNKS_MAX} chunks")

    def on_body(self, part: bytes) -> None:
        self._unfinished_bytes = 0
        self._requests[-1].body += part

    def on_message_complete(self) -> None:
        self._head_bytes = self._chunks = self._unfinished_bytes = 0
        self._headers.clear()  # trailers
        self._requests[-1].is_complete = True
