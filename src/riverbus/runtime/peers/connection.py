"""One connection between two nodes, over TCP or TLS. It turns bytes into frames, and begins with the handshake.

Its owner is notified once when the handshake is done, then of frames, and once when the connection is lost. A link and
a snapshot transfer have different owners, so the owner may change after the handshake.

Before the end of the handshake the connection accepts no other frames. If the handshake takes too long, the connection
is dropped. `lost` is set exactly once.
"""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import Protocol, cast

from riverbus.limits import HANDSHAKE_DEADLINE_S, KIB
from riverbus.runtime.peers.handshake import Handshake, State
from riverbus.wire.peers.frame_types import Frame, Role
from riverbus.wire.peers.frames import BULK, HANDSHAKE, LINK, FrameDecoder, FrameError, encode_into

TLS_RECORD = re.compile(rb"[\x15\x16]\x03[\x01-\x04]")  # the first bytes of TLS, which no frame has
_JOIN_BYTES_MAX = 64 * KIB  # joining small pieces is cheaper than writing them as a vector


def report_failure(loop: asyncio.AbstractEventLoop, task: asyncio.Task[None]) -> None:
    """A done callback for tasks. It gives an exception to the event loop's handler, which stops the node."""
    if not task.cancelled() and (error := task.exception()) is not None:
        loop.call_exception_handler({"message": f"{task.get_name()} failed", "exception": error, "task": task})


class Owner(Protocol):
    """The object that uses a connection."""

    def on_handshake(self, connection: PeerConnection) -> None: ...

    def on_frames(self, connection: PeerConnection, frames: list[Frame]) -> None: ...

    def on_lost(self, connection: PeerConnection) -> None: ...


class PeerConnection(asyncio.Protocol):
    """`registry` contains every open connection, so that links.py can count and close them."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, handshake: Handshake, owner: Owner, registry: dict[PeerConnection, None]
    ) -> None:
        self.handshake = handshake
        self.owner = owner
        self.address = "an unknown address"
        self.reason = ""  # why it was lost
        self.bytes_in = 0
        self.bytes_out = 0
        self.heard_at = loop.time()
        self.lost: asyncio.Future[None] = loop.create_future()
        self._loop = loop
        self._registry = registry
        self._decoder = FrameDecoder(HANDSHAKE)
        self._transport: asyncio.Transport | None = None
        self._deadline: asyncio.TimerHandle | None = None
        self._is_paused = False
        self._writable: list[asyncio.Future[None]] = []

    @property
    def is_open(self) -> bool:
        return self._transport is not None and not self.reason and not self._transport.is_closing()

    @property
    def unsent_bytes(self) -> int:
        return 0 if self._transport is None else self._transport.get_write_buffer_size()

    # --- called by its owner ------------------------------------------------------------------------------------------

    def send(self, frame: Frame) -> None:
        parts: list[bytes] = []
        self.write(parts, encode_into(parts, frame))

    def write(self, parts: Sequence[bytes], size: int) -> int:
        """Write encoded frames, which have `size` bytes together, and return `unsent_bytes`.

        A closing connection drops them.
        """
        transport = self._transport
        if transport is None or self.reason or transport.is_closing():
            return self.unsent_bytes
        self.bytes_out += size
        if size <= _JOIN_BYTES_MAX:
            transport.write(b"".join(parts))
        else:
            transport.writelines(parts)
        return transport.get_write_buffer_size()

    async def wait_writable(self) -> None:
        """Returns when the transport's buffer is low, or the connection is lost."""
        while self._is_paused and self.is_open:
            waiter: asyncio.Future[None] = self._loop.create_future()
            self._writable.append(waiter)
            await waiter

    def pause_reading(self) -> None:
        if self.is_open and self._transport is not None:
            self._transport.pause_reading()

    def resume_reading(self) -> None:
        if self.is_open and self._transport is not None:
            self._transport.resume_reading()

    def drop(self, reason: str) -> None:
        """End the connection now. Unsent data is lost. `on_lost` follows in a later turn."""
        self.reason = self.reason or reason
        if self._transport is not None:
            self._transport.abort()

    def close(self, reason: str) -> None:
        """End the connection when all written data is sent, or after HANDSHAKE_DEADLINE_S."""
        self.reason = self.reason or reason
        if self._transport is not None:
            self._transport.close()
            if self._deadline is None:
                self._deadline = self._loop.call_later(HANDSHAKE_DEADLINE_S, self._on_deadline)

    # --- called by the transport --------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._registry[self] = None
        peer = transport.get_extra_info("peername")
        if isinstance(peer, tuple):
            self.address = f"{peer[0]}:{peer[1]}"
        raw = transport.get_extra_info("socket")
        if raw is not None and raw.family in (socket.AF_INET, socket.AF_INET6):
            with suppress(OSError):  # macOS refuses options once the peer has reset the connection
                raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self.reason:
            self._transport.abort()  # `drop` was called before the connection was made
            return
        self._deadline = self._loop.call_later(HANDSHAKE_DEADLINE_S, self._on_deadline)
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
            self.drop(f"it sent a bad frame: {error}")
            return
        if frames:
            self.owner.on_frames(self, frames)

    def connection_lost(self, exc: Exception | None) -> None:
        self.reason = self.reason or (f"lost: {exc}" if exc is not None else "closed by the peer")
        if self._deadline is not None:
            self._deadline.cancel()
        self._registry.pop(self, None)
        self.resume_writing()
        try:
            self.owner.on_lost(self)
        finally:
            if not self.lost.done():  # a cancelled task may have cancelled the future that it awaited
                self.lost.set_result(None)

    def pause_writing(self) -> None:
        self._is_paused = True

    def resume_writing(self) -> None:
        self._is_paused = False
        waiters, self._writable = self._writable, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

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
        assert self._deadline is not None
        self._deadline.cancel()
        self._deadline = None
        self._decoder.phase = BULK if handshake.theirs.role == Role.BULK else LINK
        self.owner.on_handshake(self)
        return self.is_open

    def _on_deadline(self) -> None:
        self._deadline = None
        self.drop(f"no handshake within {HANDSHAKE_DEADLINE_S:g} s")
