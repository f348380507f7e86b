"""One connection between two nodes, over TCP or TLS. It turns bytes into frames, and begins with the handshake.

Its owner is notified once when the handshake is done, then of frames, and once when the connection is lost. A link and
a snapshot transfer have different owners, so the owner may change after the handshake.

Before the end of the handshake the connection accepts no other frames. If the handshake takes too long, the connection
is dropped. `lost` is set exactly once.
"""

from __future__ import annotations

import asyncio
from typing import Protocol

from riverbus.limits import HANDSHAKE_DEADLINE_S
from riverbus.runtime.peers.handshake import Handshake, State
from riverbus.runtime.peers.transport import TLS_RECORD, FramedConnection, disable_nagle
from riverbus.wire.peers.frame_types import Frame, Role
from riverbus.wire.peers.frames import BULK, HANDSHAKE, LINK, FrameDecoder, FrameError, encode_into


def report_failure(loop: asyncio.AbstractEventLoop, task: asyncio.Task[None]) -> None:
    """A done callback for tasks. It gives an exception to the event loop's handler, which stops the node."""
    if not task.cancelled() and (error := task.exception()) is not None:
        loop.call_exception_handler({"message": f"{task.get_name()} failed", "exception": error, "task": task})


class Owner(Protocol):
    """The object that uses a connection."""

    def on_handshake(self, connection: PeerConnection) -> None: ...

    def on_frames(self, connection: PeerConnection, frames: list[Frame]) -> None: ...

    def on_lost(self, connection: PeerConnection) -> None: ...


class PeerConnection(FramedConnection):
    """`registry` contains every open connection, so that links.py can count and close them."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, handshake: Handshake, owner: Owner, registry: dict[PeerConnection, None]
    ) -> None:
        super().__init__()
        self.handshake = handshake
        self.owner = owner
        self.address = "an unknown address"
        self.bytes_in = 0
        self.heard_at = loop.time()
        self.lost: asyncio.Future[None] = loop.create_future()
        self._loop = loop
        self._registry = registry
        self._decoder = FrameDecoder(HANDSHAKE)
        self._deadline: asyncio.TimerHandle | None = None
        self._is_paused = False
        self._writable: list[asyncio.Future[None]] = []

    # --- called by its owner ------------------------------------------------------------------------------------------

    def send(self, frame: Frame) -> None:
        parts: list[bytes] = []
        self.write(parts, encode_into(parts, frame))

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

    def close(self, reason: str) -> None:
        """End the connection when all written data is sent, or after HANDSHAKE_DEADLINE_S."""
        self.reason = self.reason or reason
        if self._transport is not None:
            self._transport.close()
            if self._deadline is None:
                self._deadline = self._loop.call_later(HANDSHAKE_DEADLINE_S, self._on_deadline)

    # --- called by the transport --------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._registry[self] = None
        if isinstance(peer := transport.get_extra_info("peername"), tuple):
            self.address = f"{peer[0]}:{peer[1]}"
        disable_nagle(transport)
        super().connection_made(transport)
        if self.reason:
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
