"""Closes a connection so that its client can read the last reply, though the client is still sending.

If a socket is closed with unread input, the kernel resets the connection, and the client may lose the last reply. It
then takes this for a network failure, and tries again. So the node closes only its own direction first. It reads and
drops what the client still sends, up to a time and a size.
"""

from __future__ import annotations

import asyncio

from riverbus import limits
from riverbus._native import Socket
from riverbus.core.model.request_budget import RequestBudget
from riverbus.runtime.descriptors import NEWCOMERS_RESERVED, Newcomers, newcomers_max


class Lingering:
    """The closing connections of a node whose clients may still be sending, at most LINGERING_MAX."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._sinks: Newcomers[_Sink] = Newcomers()

    def close(self, transport: Socket, host: str) -> None:
        """Take over the transport. Its protocol will not be notified when the connection ends."""
        if transport.is_closing():
            return
        if len(self._sinks) >= newcomers_max(limits.LINGERING_MAX):
            self._sinks.give_up().transport.abort()
        sink = _Sink(self._sinks, transport, self._loop.call_later(limits.CLOSE_LINGER_S, transport.abort))
        self._sinks.enter(sink, host)
        transport.set_protocol(sink)
        transport.linger(limits.LINGER_BYTES_MAX)

    def has_room_for(self, unsent_bytes: int, budget: RequestBudget) -> bool:
        """True if one more connection may keep so much output, which `limits.client_memory` does not count."""
        if unsent_bytes < limits.CLIENT_MEMORY_SMALL_BYTES:
            return True
        kept_bytes = sum(sink.transport.get_write_buffer_size() for sink in self._sinks)
        return kept_bytes + unsent_bytes <= budget.buffer_bytes(limits.LAST_OUTPUT_BYTES_MAX)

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
    def __init__(self, room: Newcomers[_Sink], transport: Socket, deadline: asyncio.TimerHandle) -> None:
        self._room = room
        self.transport = transport
        self._deadline = deadline

    def connection_lost(self, error: Exception | None) -> None:
        self._deadline.cancel()
        self._room.leave(self)
