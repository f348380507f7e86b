"""What all HTTP ports share: the listener, the order of requests, and the limits on slow or hostile clients.

A subclass of `HttpConnection` answers the requests: runtime/pusher/dispatch.py on the edge port, and asgi.py elsewhere.
"""

from __future__ import annotations

import asyncio
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from email.utils import formatdate
from http import HTTPStatus
from math import inf
from typing import cast

from riverbus import limits
from riverbus._native import Intake, Socket
from riverbus.core.access.logins import host_of
from riverbus.runtime.clients.ports import Port
from riverbus.runtime.config.units import Address
from riverbus.runtime.descriptors import Newcomers, newcomers_max
from riverbus.runtime.listening import listen_at_first
from riverbus.runtime.security.tls import Certificates
from riverbus.wire.http import HttpRefusal, Item, MoreBody, Request, http_reader

REQUEST_DEADLINE_S = 10.0  # for a request's head, from its first byte or the start of the connection
_LINGER_S = 2.0  # a refused client has so long to finish sending, and to read the refusal
_SHUTDOWN_S = 1.0  # for requests in flight when the server closes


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
        self.intake = Intake(self.receive, sys.maxsize)
        self.on_served: Callable[[], None] = lambda: None  # after each batch of requests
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

    def receive(self, connections: Sequence[HttpConnection], batches: Sequence[Sequence[Item]], _size: int = 0) -> None:
        """Serves what the connections' readers have read in one poll."""
        try:
            for connection, items in zip(connections, batches, strict=True):
                connection.take(items)
        finally:
            self.on_served()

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
    """Serves requests one at a time while the client reads its responses.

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
        self._reader = http_reader(self.head_bytes_max)
        self._is_over = False  # no more requests are served
        self._refusal: HttpRefusal | None = None  # of the bytes that follow the last complete request
        self._is_half_closed = False
        self._is_read_paused = self._is_write_paused = False
        self._deadline = self._timer_at = inf
        self._timer: asyncio.TimerHandle | None = None

    @abstractmethod
    def serve(self, request: Request) -> None:
        """Called when it is the request's turn, and again as its body arrives. Call `finish` after the response."""

    def on_evicted(self) -> None:
        self.transport.abort()

    def on_timeout(self) -> None:
        if self._reader.is_in_request:
            self.refuse(HttpRefusal(408, f"the request has not arrived within {REQUEST_DEADLINE_S:g} s"))
        else:
            self.transport.close()

    def refuse(self, refusal: HttpRefusal) -> None:
        """Ends the connection. The incomplete request whose turn it is gets this response, unless it has one."""
        is_answered = self.is_responding or (self._requests and self._requests[0].is_answered)
        if not is_answered and not self.transport.is_closing():
            self.transport.write(_encode(refusal))
        self._close(is_sending=True)

    def _close(self, is_sending: bool) -> None:
        """If the client is still sending, a plain close resets the connection, which may cost it the last response.

        So its input is discarded for a while (RFC 9112, section 9.6).
        """
        if self._is_half_closed:
            self.transport.close()
        elif is_sending and not self.transport.is_closing() and self.transport.can_write_eof():
            self._stop_serving()
            self._pause_reading(False)
            self.set_timeout(_LINGER_S)
            self.transport.write_eof()
        else:
            self.transport.close()

    def _stop_serving(self) -> None:
        self._is_over, self._refusal = True, None
        self._reader.stop()
        self._requests.clear()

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
        self._stop_serving()
        if self._is_half_closed and not self.transport.is_closing():  # the next protocol would never learn of it
            self.transport.close()
        self._is_half_closed = False
        self._pause_reading(False)
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None

    # --- the order of requests ----------------------------------------------------------------------------------------

    def take(self, items: Sequence[Item]) -> None:
        """Adds to the requests that wait, and serves the first one if it can."""
        if self._is_over or self.transport.is_closing():
            return
        requests = self._requests
        for item in items:
            if isinstance(item, Request):
                item.keep_alive &= not self.server.is_draining
                requests.append(item)
            elif isinstance(item, MoreBody):
                requests[-1].body += item.data
                requests[-1].is_complete = item.is_last
            elif item is not None:
                self._refusal = item
        if self._refusal is not None and not self._has_complete_request:
            self.refuse(self._refusal)
            return
        if not requests:
            self._await_request()
            return
        self.is_idle, request = False, requests[0]
        is_backed_up = self._is_write_paused or request is not requests[-1] or self._reader.has_more
        if is_backed_up or self._is_read_paused:
            self._pause_reading(is_backed_up)
        if self._is_half_closed:
            self._loop.call_soon(self._end_if_starved)
        if request.is_answered:
            request.body.clear()
            if request.is_complete:
                self.finish(request)
        elif not self._is_write_paused:
            self.serve(request)

    def finish(self, request: Request) -> None:
        """The response is written."""
        request.is_answered, requests = True, self._requests
        if not request.keep_alive or self.transport.is_closing():
            self._close(is_sending=not request.is_complete or len(requests) > 1 or self._reader.is_in_request)
        elif not request.is_complete:
            self.set_timeout(REQUEST_DEADLINE_S)  # for the rest of the body, which is discarded
        elif request is not requests[-1] or self._refusal is not None:
            del requests[0]
            self.set_timeout(inf)
            self._pause_reading(True)
            self._loop.call_soon(self._go_on)  # the caller may be in the middle of applying the log
        else:
            del requests[0]
            self.is_idle = not self._reader.is_in_request
            self.set_timeout(self.server.idle_s if self.is_idle else REQUEST_DEADLINE_S)
            if self._is_read_paused or self._is_half_closed:
                self._await_request()

    def _await_request(self) -> None:
        if self.is_idle and self._reader.is_in_request:
            self.is_idle = False
            self.set_timeout(REQUEST_DEADLINE_S)
        self._pause_reading(self._reader.has_more)
        if self._reader.has_more:
            self._loop.call_soon(self._go_on)
        elif self._is_half_closed:
            self._loop.call_soon(self._end_if_starved)

    def _go_on(self) -> None:
        """Serves without new input. What the reader still holds is parsed only when no request waits."""
        may_parse = self._reader.has_more and not self._requests
        self.server.receive([self], [self._reader.receive_data(b"") if may_parse else []])

    @property
    def _has_complete_request(self) -> bool:
        return bool(self._requests) and self._requests[0].is_complete

    def _end_if_starved(self) -> None:
        """Ends a half-closed connection that waits for input. It is deferred, since TLS may still deliver some."""
        if not self._is_half_closed or self._has_complete_request or self._is_read_paused:
            return
        if self._reader.is_in_request:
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
        if isinstance(socket := transport.get_extra_info("socket"), Socket):
            socket.set_reader(self._reader, self, server.intake)
        self.set_timeout(REQUEST_DEADLINE_S)

    def connection_lost(self, error: Exception | None) -> None:
        self.transport.close()
        self.detach()

    def pause_writing(self) -> None:
        self._is_write_paused = True

    def resume_writing(self) -> None:
        self._is_write_paused = False
        self._loop.call_soon(self._go_on)

    def eof_received(self) -> bool:
        """True keeps the connection open for the responses."""
        if self.transport.is_closing():
            return False
        self._is_half_closed = True
        self._loop.call_soon(self._end_if_starved)
        return True

    def data_received(self, data: bytes) -> None:
        """A socket feeds the reader itself. It calls this with no data if the reader has more: `_go_on` gets that."""
        if data:
            self.server.receive([self], [self._reader.receive_data(data)])


def _encode(refusal: HttpRefusal) -> bytes:
    body = f"{refusal.text}\n".encode()
    head = (
        f"HTTP/1.1 {refusal.status} {HTTPStatus(refusal.status).phrase}\r\ndate: {formatdate(usegmt=True)}\r\n"
        f"content-type: text/plain; charset=utf-8\r\ncontent-length: {len(body)}\r\nconnection: close\r\n\r\n"
    )
    return head.encode() + body
