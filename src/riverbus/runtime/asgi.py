"""Serves an ASGI application with uvicorn, for the admin endpoints and the console.

uvicorn limits neither heads, chunks nor pipelining, and expects a proxy in front of it. `HttpConnection` takes that
role: it applies the limits, and forwards one request at a time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from email.utils import formatdate
from functools import partial
from math import inf
from typing import cast

import uvicorn
from starlette.requests import ClientDisconnect
from starlette.types import ASGIApp, Message, Receive, Scope, Send
from uvicorn.server import ServerState

from riverbus.limits import ADMIN_HEAD_BYTES_MAX
from riverbus.runtime.http_server import REQUEST_DEADLINE_S, HttpConnection, HttpServer
from riverbus.wire.http import HttpRefusal, Request

CONNECTIONS_MAX = 64
_IDLE_S = 5.0


def asgi_server(app: ASGIApp) -> HttpServer:
    async def run(scope: Scope, receive: Receive, send: Send) -> None:
        connection = scope["state"]["connection"]
        with suppress(ClientDisconnect):  # the body will never be complete
            await app(scope, partial(connection.receive, receive), partial(connection.send, send))

    config = uvicorn.Config(
        run,
        http="httptools",
        ws="none",
        lifespan="off",
        log_config=None,
        access_log=False,
        timeout_keep_alive=60,  # never reached: the timeouts of HttpConnection are shorter
    )
    config.load()
    return HttpServer(partial(_Connection, config), CONNECTIONS_MAX, _IDLE_S)


def exempt_from_eviction(scope: Scope) -> None:
    """The connection of this request is never closed to make room for others."""
    if (connection := scope.get("state", {}).get("connection")) is not None:
        connection.server.evictable.leave(connection)


class _Connection(HttpConnection):
    head_bytes_max = ADMIN_HEAD_BYTES_MAX

    def __init__(self, config: uvicorn.Config, server: HttpServer) -> None:
        super().__init__(server)
        self._state = ServerState()
        self._state.tasks = server.tasks
        self._new_upstream = partial(cast(Callable[..., asyncio.Protocol], config.http_protocol_class), config)
        self._upstream = asyncio.Protocol()
        self._request: Request | None = None  # the one that uvicorn has
        self._is_forwarding = False  # uvicorn waits for more of the body

    def serve(self, request: Request) -> None:
        self.set_timeout(inf if request.is_complete else REQUEST_DEADLINE_S)
        if request is not self._request:
            self._request, self._is_forwarding = request, True
            self._state.default_headers = [(b"date", formatdate(usegmt=True).encode())]
            framing = {b"content-length": None, b"transfer-encoding": b"chunked"}
            self._upstream.data_received(request.encode_head(framing))
        if request.body and not self.transport.is_closing():
            self._upstream.data_received(b"%x\r\n%b\r\n" % (len(request.body), bytes(request.body)))
            request.body.clear()
        if request.is_complete:
            self._end_body()

    def _end_body(self) -> None:
        if self._is_forwarding and not self.transport.is_closing():
            self._is_forwarding = False
            self._upstream.data_received(b"0\r\n\r\n")

    def refuse(self, refusal: HttpRefusal) -> None:
        super().refuse(refusal)
        if self._is_forwarding:
            self._close_upstream()

    async def receive(self, receive: Receive) -> Message:
        """Wraps the application's `receive`, in which uvicorn resumes reading."""
        message = await receive()
        self.restore_backpressure()
        return message

    async def send(self, send: Send, message: Message) -> None:
        """Wraps the application's `send`, to learn when a response begins and ends."""
        if self.transport.is_closing():
            self._close_upstream()  # or it would write to a closed transport
        self.is_responding = True
        await send(message)
        if message["type"] == "http.response.body" and not message.get("more_body"):
            assert self._request is not None
            self.is_responding = False
            self._end_body()
            self.finish(self._request)

    def _close_upstream(self) -> None:
        upstream, self._upstream = self._upstream, asyncio.Protocol()
        upstream.connection_lost(None)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._upstream = self._new_upstream(server_state=self._state, app_state={"connection": self})
        self._upstream.connection_made(transport)

    def connection_lost(self, error: Exception | None) -> None:
        super().connection_lost(error)
        self._close_upstream()

    def pause_writing(self) -> None:
        super().pause_writing()
        self._upstream.pause_writing()

    def resume_writing(self) -> None:
        super().resume_writing()
        self._upstream.resume_writing()
