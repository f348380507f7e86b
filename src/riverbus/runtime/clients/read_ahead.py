"""Reads the input of a client that sends its whole pipeline before it reads a reply, as redis-py does.

Backpressure alone would deadlock: the node stops reading until its replies are read, and the client does not read until
it has sent everything. Redis executes it all and buffers the replies. Here the input is buffered instead, as raw bytes,
because a small command may have a large reply. It counts in `limits.client_memory`.

A client that reads while it sends keeps its backpressure. Only one that has read nothing for a while is read ahead.
"""

from __future__ import annotations

import asyncio
from collections import deque

from riverbus import limits
from riverbus.core.sessions.session import Session

_JOINED_BYTES = 16 * limits.KIB  # a smaller piece is joined with the next: each piece costs an object and a turn


class ReadAhead:
    """The unparsed input of one connection, in order. `size` is its bytes."""

    __slots__ = ("_acknowledged_bytes", "_pieces", "_session", "_timer", "_transport", "size")

    def __init__(self, session: Session, transport: asyncio.Transport) -> None:
        self._session = session
        self._transport = transport
        self._pieces: deque[bytes] = deque()
        self.size = 0
        self._timer: asyncio.TimerHandle | None = None
        self._acknowledged_bytes = 0  # of the output, when the timer was set

    def watch(self) -> None:
        """Resumes the paused socket once the client has read nothing for READ_AHEAD_AFTER_S. Idempotent."""
        if self._timer is None and self._session.is_blocked and not self._transport.is_reading():
            self._acknowledged_bytes = self._session.output.acknowledged_bytes()
            self._timer = asyncio.get_running_loop().call_later(limits.READ_AHEAD_AFTER_S, self._on_timer)

    def stop_watching(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def add(self, data: bytes) -> None:
        """Keeps a piece of input, and pauses the socket if the client has begun to read."""
        self.size += len(data)
        if self._pieces and len(self._pieces[-1]) < _JOINED_BYTES:
            self._pieces[-1] += data
        else:
            self._pieces.append(data)
        if not self._is_stalled():
            self._transport.pause_reading()

    def take(self) -> bytes:
        """Removes and returns the oldest piece. There must be one."""
        piece = self._pieces.popleft()
        self.size -= len(piece)
        return piece

    def _is_stalled(self) -> bool:
        return self._session.is_blocked and self._session.output.acknowledged_bytes() == self._acknowledged_bytes

    def _on_timer(self) -> None:
        self._timer = None
        if self._is_stalled():
            self._transport.resume_reading()
        else:
            self.watch()
