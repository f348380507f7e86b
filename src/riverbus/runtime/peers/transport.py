"""What all connections between Riverbus's own processes share: those of two nodes, and those of a gateway and its home.

Each kind has its own frames, because their bytes must stay as released: see connection.py and runtime/feeds/link.py.
"""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import cast

from riverbus.limits import KIB

TLS_RECORD = re.compile(rb"[\x15\x16]\x03[\x01-\x04]")  # the first bytes of TLS, which no frame has
_JOIN_BYTES_MAX = 64 * KIB  # joining small pieces is cheaper than writing them as a vector


class FramedConnection(asyncio.Protocol):
    """Writes encoded frames, and keeps the first reason for its end. A subclass reads."""

    def __init__(self) -> None:
        self.reason = ""  # why it has ended
        self.bytes_out = 0
        self._transport: asyncio.Transport | None = None

    @property
    def is_open(self) -> bool:
        return self._transport is not None and not self.reason and not self._transport.is_closing()

    def backlog_bytes(self) -> int:
        """The bytes that are written and not yet sent."""
        return 0 if self._transport is None else self._transport.get_write_buffer_size()

    def write(self, parts: Sequence[bytes], size: int) -> int:
        """Writes encoded frames of `size` bytes in all, and returns the backlog. A closing connection drops them."""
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

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if self.reason:  # it was ended before it was made
            self._transport.abort()


def disable_nagle(transport: asyncio.BaseTransport) -> None:
    raw = transport.get_extra_info("socket")
    if raw is not None and raw.family in (socket.AF_INET, socket.AF_INET6):
        with suppress(OSError):  # macOS refuses options once the peer has reset the connection
            raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
