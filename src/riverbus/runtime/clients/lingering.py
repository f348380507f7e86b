"""Closes a connection so that its client can read the last reply, though the client is still sending.

If a socket is closed with unread input, the kernel resets the connection, and the client may lose the last reply. It
then takes this for a network failure, and tries again. So the node closes only its own direction first. It reads and
drops what the client still sends, up to a time and a size. TLS has its own way to end a connection, which takes as long
if the client does not answer.
"""

from __future__ import annotations

import asyncio

from riverbus import limits
from riverbus.runtime.descriptors import NEWCOMERS_RESERVED, Newcomers, newcomers_max


class Lingering:
    """All such connections of a node, at most LINGERING_MAX."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._sinks: Newcomers[_Sink] = Newcomers()

    def close(self, transport: asyncio.Transport, host: str) -> None:
        """Take over the transport. Its protocol will not be notified when the connection ends."""
        if transport.is_closing():
            return
        if len(self._sinks) >= newcomers_max(limits.LINGERING_MAX):
            self._sinks.give_up().transport.abort()
        sink = _Sink(self._sinks, transport, self._loop.call_later(limits.CLOSE_LINGER_S, transport.abort))
        self._sinks.enter(sink, host)
        transport.set_protocol(sink)
        if transport.can_write_eof():
            transport.write_eof()
            transport.resume_reading()
        else:
            transport.close()

    @property
    def count(self) -> int:
        return len(self._sinks)

    def make_room(self) -> bool:
        """Files are short, and a client comes: close a connection at once. False if there are hardly any."""
        if len(self._sinks) <= NEWCOMERS_RESERVED:
            return False
        self._sinks.give_up().transport.abort()
        return True

    def abort(self) -> None:
        for sink in self._sinks:
            sink.transport.abort()


class _Sink(asyncio.Protocol):
    def __init__(self, room: Newcomers[_Sink], transport: asyncio.Transport, deadline: asyncio.TimerHandle) -> None:
        self._room = room
        self.transport = transport
        self._deadline = deadline
        self._bytes = 0

    def data_received(self, data: bytes) -> None:
        self._bytes += len(data)
        if self._bytes > limits.LINGER_BYTES_MAX:
            self.transport.abort()

    def connection_lost(self, error: Exception | None) -> None:
        self._deadline.cancel()
        self._room.leave(self)
