"""One web client's connection: a WebSocket, or an event stream, on which it only listens.

What arrives becomes messages for its session, whose output is written to the socket.
"""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import Sequence
from typing import TYPE_CHECKING

from riverbus import limits
from riverbus._native import Answer, WebSocketReader
from riverbus.core.model.counters import WEB_OVERSIZED
from riverbus.core.model.tenants import OUTSIDE
from riverbus.core.pusher.listeners import Admitted, Start, WebListener
from riverbus.core.pusher.session import WebSession
from riverbus.messages.pusher import App, Failure, failure_of
from riverbus.messages.refusals import Cause
from riverbus.runtime.clients.output import ClientSocket
from riverbus.wire.event_stream import EventStreamEncoder
from riverbus.wire.pusher.deflate import Deflater, Item, inflated
from riverbus.wire.pusher.encoder import PusherEncoder
from riverbus.wire.pusher.reading import read

if TYPE_CHECKING:
    from riverbus.runtime.pusher.server import PusherServer

_TOO_LARGE = 1009  # a close code
_RESUME_NAME = re.compile(r"[A-Za-z0-9_\-]{1,64}")
_NO_RESUME = failure_of(Cause.RESUME_NAME_INVALID())


class WebConnection(ClientSocket):
    """A web client's connection, and its session's `Output`. Begin with `open`, `listen` or `refuse`."""

    __slots__ = ("_reader", "_server", "_unheard", "session")

    def __init__(self, server: PusherServer, transport: asyncio.Transport) -> None:
        self._server = server
        self._reader: WebSocketReader | None = None
        self._unheard: Sequence[Item] = ()  # these wait for their turn
        self.session: WebSession | None = None
        transport.set_protocol(self)
        self.take_socket(transport)
        self.share_output(server.pusher.registry.client_memory.shared_output)
        # A client that reads slowly holds ids, and few bytes: there may be many of them.
        transport.set_write_buffer_limits(limits.WEB_HIGH_BYTES, limits.WEB_LOW_BYTES)
        if (client_socket := transport.get_extra_info("socket")) is not None:
            client_socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, limits.WEB_HIGH_BYTES)

    def open(
        self,
        app: App,
        encoders: tuple[PusherEncoder, PusherEncoder],
        address: str,
        web_client: str,
        origin: str,
        deflater: Deflater | None,
    ) -> WebSession:
        """Opens a session for a WebSocket client, and greets it.

        `web_client` is the name by which the client wants to resume, or empty. `deflater` is None without compression.
        """
        if deflater is not None:
            encoders = encoders[0].deflating(deflater), encoders[1].deflating(deflater)
        self._reader = WebSocketReader(limits.WEB_MESSAGE_BYTES_MAX, limits.WEB_PIECE_BYTES, deflater is not None)
        if self.socket is not None:
            self.socket.set_reader(self._reader, self, self._server.intake)
        self._server.turn.enter()
        name = web_client if _RESUME_NAME.fullmatch(web_client) else ""
        self.session = self._server.pusher.open(self, encoders, app, address, origin=origin, web_client=name)
        self.session.greet(self._server.about if app.is_local else {})
        if name != web_client:
            self.session.fail(_NO_RESUME)
        return self.session

    def listen(
        self,
        app: App,
        encoder: EventStreamEncoder,
        address: str,
        origin: str,
        channels: Admitted,
        start: Start,
        is_issued: bool,
    ) -> WebSession:
        self._server.turn.enter()
        self.session = self._server.pusher.open(
            self, (encoder, encoder), app, address, origin=origin, is_mute=True, kind=WebListener
        )
        assert isinstance(self.session, WebListener)
        self.session.listen(channels, start, encoder.confirmation, is_issued)
        return self.session

    def refuse(self, failure: Failure) -> None:
        """Refuses with a code that says whether to reconnect. A browser could not read an HTTP error."""
        self.write(PusherEncoder("", b"").fail(failure))
        self.close()

    def update_limit(self) -> None:
        """Sets the longest message that the client may send, by its subscriptions and its app's settings."""
        if self._reader is not None and self.session is not None:
            self._reader.message_bytes_max = self.session.message_bytes_max

    # --- the transport's side -----------------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        """Feeds received bytes to the WebSocket reader.

        A socket of the crate feeds the reader itself. It calls this with no data if the reader has more: `_hear` gets
        that.
        """
        if data and self._reader is not None:
            self.take(self._reader.receive_data(data))

    def take(self, items: Sequence[Item]) -> None:
        """Queues the items that the WebSocket reader has parsed, and handles them when the pace allows."""
        self._unheard = [*self._unheard, *items] if self._unheard else items
        app_id = OUTSIDE if self.session is None else self.session.app.id
        self._server.scheduler.submit(self.transport, self._hear, app_id)

    def _hear(self) -> bool:
        """Handles one piece of the input. True if there is more."""
        session, reader, items = self.session, self._reader, self._unheard
        self._unheard = ()
        if session is None or reader is None:
            return False
        self._server.turn.enter()
        registry, size = self._server.pusher.registry, reader.take_received_bytes()
        registry.counters.bytes_read += size
        session.traffic.received_bytes += size
        if reader.held_bytes >= limits.CLIENT_MEMORY_SMALL_BYTES:
            registry.client_memory.weigh(session)
        if reader.allows_deflate:  # inflating counts toward the pace here, and a piece has one compressed message
            items = inflated(items, reader)
        answers = b"".join([item.frames for item in items if isinstance(item, Answer)])
        if not reader.is_over:
            self.write(answers)
        session.handle([read(item) for item in items if isinstance(item, (str, bytes))])
        self.update_limit()
        if reader.is_over:
            self._reader = None
            self._close_with(session, answers)
        elif reader.has_more:
            self._unheard = reader.receive_data(b"")
            return True
        return False

    def _close_with(self, session: WebSession, frames: bytes) -> None:
        """Ends the WebSocket with the reader's last frames, or with an error that stops a loop of reconnects."""
        code, reason = _closing(frames)
        if code == _TOO_LARGE:
            session.count_drop(WEB_OVERSIZED)
            is_looping = self._server.oversized.note(session.address, session.began_at, session.backend.time())
            if is_looping:
                session.fail(failure_of(Cause.FIRST_MESSAGE_TOO_LARGE(problem=reason)), "message")
                return
        self.write(frames)
        session.on_close_frame(code, reason)
        self.close()

    def connection_lost(self, error: Exception | None) -> None:
        app_id = OUTSIDE if self.session is None else self.session.app.id
        self._server.scheduler.submit(self.transport, self._end, app_id)

    def _end(self) -> None:
        session = self.session
        self.session = self._reader = None  # break the reference cycle, because nobody collects it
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
        held = 0 if self._reader is None else self._reader.held_bytes
        return held + self.unsent_bytes() - self.shared_bytes()


def _closing(frames: bytes) -> tuple[int, str]:
    """The code and the reason of the last of these control frames, which closes the connection."""
    at, payload = 0, b""
    while at < len(frames):
        payload = frames[at + 2 : (at := at + 2 + frames[at + 1])]
    return int.from_bytes(payload[:2]), payload[2:].decode(errors="replace")


def receive(connections: Sequence[WebConnection], batches: Sequence[Sequence[Item]], _size: int) -> None:
    """Gives each WebSocket connection the items that its reader has parsed in one poll."""
    for connection, items in zip(connections, batches, strict=True):
        connection.take(items)
