"""The connection between a gateway and its home, at either end, over a Unix socket, TCP or TLS.

It implements `FeedLink` of core/ports/interfaces.py. Each frame follows its length, in four bytes with the highest
first. The other end is trusted by now: whoever needs a handshake does it first, and then calls `take_over`.

`on_lost` is called exactly once, and never from within `send` or `close`. No frame is delivered after
`close`. A large frame may take seconds on a slow link. Meanwhile the owner gets empty frames, as signs of life.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from struct import Struct

from riverbus import limits
from riverbus.runtime.peers.transport import FramedConnection

_LENGTH = Struct(">I")
NO_RECORDS = b"\x90"  # an empty array in msgpack


def _nothing(*_: object) -> None:
    pass


def framed(frame: bytes) -> bytes:
    return _LENGTH.pack(len(frame)) + frame


class FrameTooLarge(Exception):
    pass


class Frames:
    """Finds the frames in what arrives."""

    def __init__(self) -> None:
        self._held = bytearray()  # the beginning of a frame
        self._wanted = 0  # `_held` has no whole frame below this size

    @property
    def is_amid_frame(self) -> bool:
        return bool(self._held)

    def split(self, data: bytes) -> Iterator[bytes]:
        """Raises FrameTooLarge as soon as it has the length."""
        held = self._held
        if held:
            held += data
            if len(held) < self._wanted:
                return
            data = bytes(held)
            held.clear()
        at, end = 0, len(data)
        while at < end:
            size = _LENGTH.unpack_from(data, at)[0] if end - at >= _LENGTH.size else 0
            if size > limits.FEED_FRAME_BYTES_MAX:
                raise FrameTooLarge(f"a frame has {size} bytes, and at most {limits.FEED_FRAME_BYTES_MAX} are allowed")
            if (after := at + _LENGTH.size + size) > end:
                held += memoryview(data)[at:]
                self._wanted = _LENGTH.size + size
                return
            yield data[at + _LENGTH.size : after]
            at = after


class Link(FramedConnection):
    """Set the three callbacks before the event loop goes on, or before `take_over`."""

    def __init__(self) -> None:
        super().__init__()
        self.on_frame: Callable[[bytes], None] = _nothing
        self.on_lost: Callable[[str], None] = _nothing  # with the reason
        self.on_writable: Callable[[], None] = _nothing  # a backlog has drained
        self.is_lost_by_peer = False  # it has ended without `close`
        self._frames = Frames()

    def take_over(self, transport: asyncio.Transport, received: bytes = b"") -> None:
        """Go on with another protocol's connection. `received` is what that has read beyond its own end."""
        transport.set_protocol(self)
        self.connection_made(transport)
        if received:
            self.data_received(received)

    # --- the core's side (FeedLink) -----------------------------------------------------------------------------------

    def send(self, frame: bytes) -> None:
        self.write((_LENGTH.pack(len(frame)), frame), _LENGTH.size + len(frame))

    def close(self, reason: str) -> None:
        """Idempotent. The last frames, which may give the reason, still arrive if the other end reads."""
        transport = self._transport
        self.reason = self.reason or reason
        if transport is None or transport.is_closing():
            return
        if transport.get_write_buffer_size():
            transport.abort()
        else:
            transport.close()
            asyncio.get_running_loop().call_later(limits.CLOSE_LINGER_S, transport.abort)  # TLS waits for an answer

    # --- the transport's side -----------------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        try:
            for frame in () if self.reason else self._frames.split(data):
                self.on_frame(frame)
                if self.reason:
                    return
        except FrameTooLarge as error:
            self.close(str(error))
        if self._frames.is_amid_frame and not self.reason:
            self.on_frame(NO_RECORDS)

    def resume_writing(self) -> None:
        self.on_writable()

    def connection_lost(self, error: Exception | None) -> None:
        self.is_lost_by_peer = not self.reason
        self.reason = self.reason or ("the other end has closed the link" if error is None else str(error))
        on_lost = self.on_lost
        self.on_frame = self.on_lost = self.on_writable = _nothing  # nobody collects cycles (runtime/collector.py)
        self._transport = None
        self._frames = Frames()
        on_lost(self.reason)
