"""The connection between a gateway and its home, at either end, over a Unix socket, TCP or TLS.

It implements `FeedLink` of core/ports/interfaces.py. Each frame follows its length, in four bytes with the highest
first. An edge's link begins with a login (login.py). A worker's needs none.

`on_lost` is called exactly once, and never from within `send` or `close`. It follows `close` in the next turn, without
waiting for the other end, which may be silent. No frame is delivered after `close`.

A large frame may take seconds on a slow link. Meanwhile the owner gets empty frames, as signs of life.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from struct import Struct
from typing import cast

from riverbus import limits
from riverbus.runtime.config.units import Address
from riverbus.runtime.feeds.login import Login, LoginError, Unfinished
from riverbus.runtime.peers.connection import FramedConnection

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
        """Yields the frames that `data` completes, and keeps the rest.

        Raises FrameTooLarge as soon as it has read a length above the limit.
        """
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
                raise FrameTooLarge(
                    f"a frame between a node and its gateway must have at most {limits.FEED_FRAME_BYTES_MAX} bytes, "
                    f"got {size}"
                )
            if (after := at + _LENGTH.size + size) > end:
                held += memoryview(data)[at:]
                self._wanted = _LENGTH.size + size
                return
            yield data[at + _LENGTH.size : after]
            at = after


class Link(FramedConnection):
    """The connection between a gateway and its home, at either end.

    With `new_login`, it calls `on_login` once. If that gets no error, the owner may call `open`.
    """

    linger_s = limits.CLOSE_LINGER_S  # TLS waits for an answer

    def __init__(
        self,
        new_login: Callable[[Callable[[bytes], None]], Login] | None = None,
        on_login: Callable[[Link, LoginError | None], None] = _nothing,
        on_made: Callable[[Link], None] = _nothing,
    ) -> None:
        super().__init__(asyncio.get_running_loop())
        self.address = "?"
        self.login: Login
        self.is_lost_by_peer = False  # it has ended without `close`
        self._new_login = new_login  # None once frames may come
        self._on_login = None if new_login is None else on_login  # None once the login has ended
        self._on_made = on_made
        self._on_frame: Callable[[bytes], None] = _nothing
        self._on_lost: Callable[[str], None] = _nothing
        self._on_writable: Callable[[], None] = _nothing
        self._frames = Frames()

    def open(
        self, on_frame: Callable[[bytes], None], on_lost: Callable[[str], None], on_writable: Callable[[], None]
    ) -> None:
        """Begins to pass frames to `on_frame`.

        Call it before the event loop goes on. `on_lost` gets the reason; `on_writable`: a backlog has drained.
        """
        self._on_frame, self._on_lost, self._on_writable = on_frame, on_lost, on_writable
        self._new_login = None

    # --- the core's side (FeedLink) -----------------------------------------------------------------------------------

    def send(self, frame: bytes) -> None:
        self.write((_LENGTH.pack(len(frame)), frame), _LENGTH.size + len(frame))

    def close(self, reason: str) -> None:
        """Closes the link, or drops it if it has a backlog.

        Idempotent. The last frames, which may give the reason, still arrive if the other end reads.
        """
        if not self.is_open:
            self.reason = self.reason or reason
        elif self.backlog_bytes():
            self.drop(reason)
        else:
            super().close(reason)
            self._loop.call_soon(self._release)

    def drop(self, reason: str) -> None:
        super().drop(reason)
        self._end_login(LoginError(reason))

    # --- the transport's side -----------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        if isinstance(peer := transport.get_extra_info("peername"), tuple):
            self.address = str(Address(*peer[:2]))
        if self._new_login is not None:
            self._await_login("login")
            self.login = self._new_login(cast(asyncio.Transport, transport).write)
            self._on_made(self)
            self.login.start()

    def data_received(self, data: bytes) -> None:
        if self._new_login is not None:
            self._log_in(data)
            return
        try:
            for frame in () if self.reason else self._frames.split(data):
                self._on_frame(frame)
                if self.reason:
                    return
        except FrameTooLarge as error:
            self.close(str(error))
        if self._frames.is_amid_frame and not self.reason:
            self._on_frame(NO_RECORDS)

    def resume_writing(self) -> None:
        self._on_writable()

    def connection_lost(self, error: Exception | None) -> None:
        self._cancel_deadline()
        if self._on_login is not None:
            closed = f"the {self.login.other_title} closed the connection"
            self._end_login(Unfinished(f"{closed}: {error}" if error else closed))
        self.is_lost_by_peer = not self.reason
        self.reason = self.reason or ("the other end has closed the link" if error is None else str(error))
        self._transport = None
        self._release()

    def _release(self) -> None:
        """Tells the owner that the link has ended, unless the owner knows already."""
        on_lost = self._on_lost
        self.open(_nothing, _nothing, _nothing)  # nobody collects cycles (runtime/collector.py)
        self._frames = Frames()
        on_lost(self.reason)

    def _log_in(self, data: bytes) -> None:
        if self._on_login is None:
            self.drop("the other side has to wait for its turn, or was refused")
            return
        try:
            self.login.receive(data)
        except LoginError as error:
            self._cancel_deadline()
            super().close(str(error))  # behind the refusal
            self._end_login(error.with_traceback(None))
            return
        if self.login.is_done:
            self._cancel_deadline()
            self._end_login(None)

    def _end_login(self, error: LoginError | None) -> None:
        if (on_login := self._on_login) is not None:
            self._on_login = None
            on_login(self, error)
