"""Connections between Riverbus's own processes: those of two nodes, and those of a gateway and its home.

`FramedConnection` writes and ends them all. Each kind reads its own frames, because their bytes must stay as released:
see `PeerConnection` and runtime/feeds/link.py.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, cast

from riverbus import limits
from riverbus.messages.peer import bad_frame
from riverbus.runtime.peers.handshake import TLS_RECORD, Handshake, State
from riverbus.wire.peers.frame_types import Frame, Role
from riverbus.wire.peers.frames import BULK, HANDSHAKE, LINK, FrameDecoder, FrameError, encode_into

_JOIN_BYTES_MAX = 64 * limits.KIB  # joining small pieces is cheaper than writing them as a vector
_NOT_A_NODE = "it does not speak the protocol between nodes: check that only nodes use the peer port"


class FramedConnection(asyncio.Protocol):
    """Writes encoded frames, has a deadline for its login and its end, and keeps the first reason for its end."""

    linger_s: float  # for the last frames to leave after `close`

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.reason = ""  # why it has ended
        self.bytes_out = 0
        self._loop = loop
        self._transport: asyncio.Transport | None = None
        self._deadline: asyncio.TimerHandle | None = None

    @property
    def is_open(self) -> bool:
        return self._transport is not None and not self.reason and not self._transport.is_closing()

    def backlog_bytes(self) -> int:
        """The bytes that are written and not yet sent."""
        return 0 if self._transport is None else self._transport.get_write_buffer_size()

    def write(self, parts: Sequence[bytes], size: int) -> int:
        """Writes encoded frames with a total of `size` bytes, and returns how many bytes are still buffered afterwards.

        If the connection is closing, the frames are dropped.
        """
        transport = self._transport
        if transport is None or self.reason or transport.is_closing():
            return self.backlog_bytes()
        self.bytes_out += size
        if size <= _JOIN_BYTES_MAX:
            transport.write(b"".join(parts))
        else:
            transport.writelines(parts)
        return transport.get_write_buffer_size()

    def drop(self, reason: str) -> None:
        """Ends the connection now, and loses its backlog. `connection_lost` follows in a later turn."""
        self.reason = self.reason or reason
        if self._transport is not None:
            self._transport.abort()

    def close(self, reason: str) -> None:
        """Ends the connection when all written data is sent, or after `linger_s`."""
        self.reason = self.reason or reason
        if self._transport is not None:
            self._transport.close()
            if self._deadline is None:
                self._deadline = self._loop.call_later(self.linger_s, self.drop, reason)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        raw = transport.get_extra_info("socket")
        if raw is not None and raw.family in (socket.AF_INET, socket.AF_INET6):
            with suppress(OSError):  # macOS refuses options once the peer has reset the connection
                raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self.reason:  # it was ended before it was made
            self._transport.abort()

    def _await_login(self, word: str) -> None:
        """Drops the connection unless `_cancel_deadline` is called in time. `word` is for the reason."""
        seconds = limits.HANDSHAKE_DEADLINE_S
        self._deadline = self._loop.call_later(seconds, self.drop, f"no {word} within {seconds:g} s")

    def _cancel_deadline(self) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None


def report_failure(loop: asyncio.AbstractEventLoop, task: asyncio.Task[None]) -> None:
    """A done callback for tasks. It gives an exception to the event loop's handler, which stops the node."""
    if not task.cancelled() and (error := task.exception()) is not None:
        loop.call_exception_handler({"message": f"{task.get_name()} failed", "exception": error, "task": task})


def spawn(loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
    """Starts a task whose failure stops the process."""
    task = loop.create_task(work, name=name)
    task.add_done_callback(partial(report_failure, loop))
    return task


class Owner:
    """Uses a connection. It is notified once when the handshake is done, then of frames, and once of the end."""

    def on_handshake(self, connection: PeerConnection) -> None: ...

    def on_frames(self, connection: PeerConnection, frames: list[Frame]) -> None: ...

    def on_large_frame(self, connection: PeerConnection) -> None:
        """Called for each further piece of a large frame."""

    def on_lost(self, connection: PeerConnection) -> None: ...


class PeerConnection(FramedConnection):
    """One connection between two nodes, over TCP or TLS. Until its handshake is done, it accepts no other frames.

    A link and a snapshot transfer have different owners, so the owner may change after the handshake. `lost` is set
    exactly once. `registry` contains every open connection, so that links.py can count and close them.
    """

    linger_s = limits.HANDSHAKE_DEADLINE_S

    def __init__(
        self, loop: asyncio.AbstractEventLoop, handshake: Handshake, owner: Owner, registry: dict[PeerConnection, None]
    ) -> None:
        super().__init__(loop)
        self.handshake = handshake
        self.owner = owner
        self.address = "an unknown address"
        self.bytes_in = 0
        self.heard_at = loop.time()
        self.lost: asyncio.Future[None] = loop.create_future()
        self._registry = registry
        self._decoder = FrameDecoder(HANDSHAKE)
        self._is_writable = asyncio.Event()
        self._is_writable.set()

    # --- called by its owner ------------------------------------------------------------------------------------------

    def send(self, frame: Frame) -> None:
        parts: list[bytes] = []
        self.write(parts, encode_into(parts, frame))

    async def wait_writable(self) -> None:
        """Returns when the transport's buffer is low, or the connection is lost."""
        while not self._is_writable.is_set() and self.is_open:
            await self._is_writable.wait()

    def pause_reading(self) -> None:
        if self.is_open and self._transport is not None:
            self._transport.pause_reading()

    def resume_reading(self) -> None:
        if self.is_open and self._transport is not None:
            self._transport.resume_reading()

    # --- called by the transport --------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._registry[self] = None
        if isinstance(peer := transport.get_extra_info("peername"), tuple):
            self.address = f"{peer[0]}:{peer[1]}"
        super().connection_made(transport)
        if self.reason:
            return
        self._await_login("handshake")
        for frame in self.handshake.start():
            self.send(frame)

    def data_received(self, data: bytes) -> None:
        if self.reason:
            return
        is_first, decoder = not self.bytes_in, self._decoder
        self.bytes_in += len(data)
        if is_first and TLS_RECORD.match(data):
            self.drop("it speaks TLS and this node does not: set peer.tls on both nodes or on neither")
            return
        self.heard_at = self._loop.time()
        decoder.feed(data)
        try:
            if decoder.phase is HANDSHAKE and not self._shake_hands():
                return
            frames = decoder.drain()
        except FrameError as error:
            self.drop(_NOT_A_NODE if is_first and self.handshake.theirs is None else f"it sent {bad_frame(error)}")
            return
        if frames:
            self.owner.on_frames(self, frames)
        elif decoder.needed_bytes >= limits.LARGE_WRITE_BYTES:
            self.owner.on_large_frame(self)

    def connection_lost(self, exc: Exception | None) -> None:
        self.reason = self.reason or (f"lost: {exc}" if exc is not None else "closed by the peer")
        self._cancel_deadline()
        self._registry.pop(self, None)
        self.resume_writing()
        try:
            self.owner.on_lost(self)
        finally:
            if not self.lost.done():  # a cancelled task may have cancelled the future that it awaited
                self.lost.set_result(None)

    def pause_writing(self) -> None:
        self._is_writable.clear()

    def resume_writing(self) -> None:
        self._is_writable.set()

    def _shake_hands(self) -> bool:
        """Continue the handshake. True if it is done and the connection is open."""
        handshake = self.handshake
        while not handshake.is_over:
            frame = self._decoder.next()
            if frame is None:
                return False
            for answer in handshake.receive(frame):
                self.send(answer)
        if handshake.state is State.REFUSED:
            assert handshake.verdict is not None
            self.close(f"refused: {handshake.verdict.reason}")
            return False
        assert handshake.theirs is not None
        self._cancel_deadline()
        self._decoder.phase = BULK if handshake.theirs.role == Role.BULK else LINK
        self.owner.on_handshake(self)
        return self.is_open
