"""One web client's connection: a WebSocket, or an event stream, on which it only listens.

What arrives becomes messages for its session, whose output is written to the socket.
"""

from __future__ import annotations

import asyncio
import re
import socket
from typing import TYPE_CHECKING

from riverbus import limits
from riverbus.core.pusher import subscribing
from riverbus.core.pusher.session import WebSession
from riverbus.messages.pusher import App, Failure, Join
from riverbus.runtime.clients.output import ClientSocket
from riverbus.wire.event_stream import EventStreamEncoder
from riverbus.wire.pusher.encoder import PusherEncoder
from riverbus.wire.pusher.reading import read
from riverbus.wire.pusher.websocket import WebSocket

if TYPE_CHECKING:
    from riverbus.runtime.pusher.server import PusherServer

_RESUME_NAME = re.compile(r"[A-Za-z0-9_\-]{1,64}")
_NO_RESUME = Failure(4302, "this client won't resume: the name after /page/ has up to 64 letters, digits, - and _")


class WebConnection(ClientSocket):
    """Its session's `Output`. `open` it, let it `listen`, or `refuse` it."""

    __slots__ = ("_server", "_websocket", "session")

    def __init__(self, server: PusherServer, transport: asyncio.Transport) -> None:
        self._server = server
        self._websocket: WebSocket | None = None
        self.session: WebSession | None = None
        transport.set_protocol(self)
        self.take_socket(transport)
        # A client that reads slowly holds ids, and few bytes: there may be many of them.
        transport.set_write_buffer_limits(limits.WEB_HIGH_BYTES, limits.WEB_LOW_BYTES)
        if (client_socket := transport.get_extra_info("socket")) is not None:
            client_socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, limits.WEB_HIGH_BYTES)

    def open(self, app: App, encoders: tuple[PusherEncoder, PusherEncoder], address: str, web_client: str) -> None:
        """`web_client` is the name by which the client wants to resume, or empty."""
        self._websocket = WebSocket()
        self._server.turn.enter()
        name = web_client if _RESUME_NAME.fullmatch(web_client) else ""
        self.session = self._server.pusher.open(self, encoders, app, address, web_client=name)
        self.session.greet(self._server.about if app.is_local else {})
        if name != web_client:
            self.session.fail(_NO_RESUME)

    def listen(self, app: App, encoder: EventStreamEncoder, address: str, wanted: Join) -> None:
        self._server.turn.enter()
        self.session = self._server.pusher.open(self, (encoder, encoder), app, address, is_mute=True)
        subscribing.begin(self.session, wanted, app.prefix + wanted.channel.encode())

    def refuse(self, failure: Failure) -> None:
        """Refuses with a code that says whether to reconnect. A browser could not read an HTTP error."""
        self.write(PusherEncoder("", b"").fail(failure))
        self.close()

    # --- the transport's side -----------------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        hear, size = self._server.pace.hear, limits.WEB_PIECE_BYTES
        for at in range(0, len(data), size):
            hear(self.transport, self._receive, data[at : at + size])

    def _receive(self, data: bytes) -> None:
        session, websocket = self.session, self._websocket
        if session is None or websocket is None or websocket.is_over:
            return
        self._server.turn.enter()
        self._server.pusher.registry.counters.bytes_read += len(data)
        session.traffic.received_bytes += len(data)
        messages = websocket.receive(data, session.message_bytes_max)
        if websocket.held_bytes >= limits.CLIENT_MEMORY_SMALL_BYTES:
            self._server.pusher.registry.client_memory.weigh(session)
        self.write(websocket.take_answer())
        session.handle(list(map(read, messages)))
        if websocket.is_over:
            self.close()

    def connection_lost(self, error: Exception | None) -> None:
        self._server.pace.hear(self.transport, self._end, b"")

    def _end(self, _: bytes) -> None:
        session, websocket = self.session, self._websocket
        self.session = self._websocket = None  # break the reference cycle, because nobody collects it
        if websocket is not None:
            websocket.release()
        if session is not None and not session.is_closed:
            self._server.turn.enter()
            session.on_closed()

    def pause_writing(self) -> None:
        if self.session is not None:
            self.session.on_blocked()

    def resume_writing(self) -> None:
        if self.session is not None and not self.session.is_closed:
            self._server.turn.enter()
            self.session.on_writable()

    # --- the session's side (Output) ----------------------------------------------------------------------------------

    def on_unsent(self, size: int) -> None:
        if self.session is not None and size >= limits.CLIENT_MEMORY_SMALL_BYTES:
            self._server.pusher.registry.client_memory.weigh(self.session)

    def close(self) -> None:
        if self.transport.get_write_buffer_size():  # the client may never read this
            self._server.loop.call_later(limits.CLOSE_LINGER_S, self.transport.abort)
        self.transport.close()

    def held_bytes(self) -> int:
        held = 0 if self._websocket is None else self._websocket.held_bytes
        return held + self.transport.get_write_buffer_size()
