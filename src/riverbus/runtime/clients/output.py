"""The writing half of a client connection, shared by all client protocols.

Replies and delivered messages leave the node here. One publish may be written to thousands of sockets, so the common
case avoids Python: while `direct` is set, `write_each` in the Rust extension writes to the socket itself, and calls
only `on_unsent` in this module. Otherwise output passes through `write`. For example, a client in the node's own
process has no socket (runtime/embedded/transport.py).
"""

from __future__ import annotations

import asyncio
from typing import cast

from riverbus import limits, system
from riverbus._native import SharedOutput, Socket, SocketOutput

KEEPALIVE_IDLE_S, KEEPALIVE_INTERVAL_S, KEEPALIVE_PROBES = 60, 20, 3  # detects a dead client after two minutes


class ClientSocket(SocketOutput, asyncio.Protocol):
    """Implements the `Output` protocol on a transport, except for `close` and `held_bytes`, which subclasses add."""

    __slots__ = ("socket", "transport")

    def take_socket(self, transport: asyncio.BaseTransport | Socket) -> None:
        """Adopts the transport, and sets its buffer limits and TCP keepalive. Call it before the first `write`."""
        self.transport = cast(asyncio.Transport, transport)
        self.transport.set_write_buffer_limits(limits.OUTBOX_HIGH_BYTES, limits.OUTBOX_LOW_BYTES)
        self.socket = self.direct = transport if isinstance(transport, Socket) else None
        self.unsent_bytes_min = limits.CLIENT_MEMORY_SMALL_BYTES
        if self.socket is not None:
            self.socket.restart_count()
            system.keep_alive(
                transport.get_extra_info("socket"), KEEPALIVE_IDLE_S, KEEPALIVE_INTERVAL_S, KEEPALIVE_PROBES
            )

    def share_output(self, shared: SharedOutput) -> None:
        """Lets the socket store large unsent output once for all connections that are sent the same bytes."""
        if self.socket is not None:
            self.socket.share_output(shared)

    def write(self, data: bytes) -> None:
        if data:
            self.transport.write(data)
            if (unsent := self.transport.get_write_buffer_size()) >= self.unsent_bytes_min:
                self.on_unsent(unsent)

    def on_unsent(self, size: int) -> None:
        """Called when a write leaves `size` bytes buffered for a slow client, if that is at least
        `unsent_bytes_min`.
        """

    def abort(self) -> None:
        self.transport.abort()

    def unsent_bytes(self) -> int:
        return self.transport.get_write_buffer_size()

    def shared_bytes(self) -> int:
        return 0 if self.socket is None else self.socket.shared_bytes()

    def acknowledged_bytes(self) -> int:
        return 0 if self.socket is None else self.socket.acknowledged_bytes()
