"""Asks the kernel how many of the bytes written to a socket the client's machine has acknowledged.

Linux counts them from the beginning of the connection, and keeps the count after a reset. Because only the kernel
counts, bytes that were dropped never pass for received. Elsewhere, `QueueReceipts` goes by the send queue.

Over TLS the kernel counts encrypted bytes. `TlsReceipts` translates them.
"""

from __future__ import annotations

import asyncio
import socket

from riverbus import system


def acknowledged_bytes(client_socket: socket.socket | None) -> int:
    """Acknowledged bytes since the connection began. 0 if the socket is closed, or the kernel doesn't know."""
    if client_socket is None or client_socket.fileno() < 0:
        return 0
    try:
        return system.acknowledged_bytes(client_socket)
    except OSError:
        return 0


def _under_way(transport: asyncio.Transport) -> int | None:
    """Bytes that a TCP transport was given, and that are not acknowledged. None if that is no longer known."""
    client_socket = transport.get_extra_info("socket")
    if client_socket is None or client_socket.fileno() < 0:
        return None
    try:
        return system.queued_bytes(client_socket) + transport.get_write_buffer_size()
    except OSError:
        return None


class QueueReceipts:
    """Counts the acknowledged bytes of a plain connection where the kernel doesn't: all that have left its queue."""

    __slots__ = ("_acknowledged", "_transport")

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._acknowledged = 0

    def acknowledged_bytes(self, written: int) -> int:
        """`written` counts all bytes that the transport was ever given. A closing one may have dropped some."""
        if not self._transport.is_closing() and (under_way := _under_way(self._transport)) is not None:
            self._acknowledged = max(self._acknowledged, written - under_way)
        return self._acknowledged


class TlsReceipts:
    """Counts the acknowledged bytes of one TLS connection.

    `plain` is the transport to which the node writes, and `sealed` is the TCP transport with the encrypted bytes. The
    object remembers one moment: how many plain bytes had been written, and how many encrypted bytes they had become.
    When the client has acknowledged so many encrypted bytes, it has received the plain ones.
    """

    __slots__ = ("_acknowledged", "_mark", "_plain", "_sealed")

    def __init__(self, plain: asyncio.Transport, sealed: asyncio.Transport) -> None:
        self._plain = plain
        self._sealed = sealed
        self._acknowledged = 0
        self._mark: tuple[int, int] | None = None  # encrypted bytes, plain bytes

    def acknowledged_bytes(self, written: int) -> int:
        """`written` counts all bytes that `plain` was ever given."""
        plain, sealed = self._plain, self._sealed
        # Ask for the queue first. Bytes acknowledged between the two calls then count twice, which is on the safe side.
        if (under_way := _under_way(sealed)) is None:
            return self._acknowledged
        arrived = acknowledged_bytes(sealed.get_extra_info("socket"))
        if self._mark is not None and arrived >= self._mark[0]:
            self._acknowledged = self._mark[1]
            self._mark = None
        if plain.is_closing() or sealed.is_closing():
            return self._acknowledged  # a closing transport drops what is written
        sealed_of = max(self._acknowledged, written - plain.get_write_buffer_size())
        if not under_way:
            self._acknowledged = sealed_of
            self._mark = None
        elif self._mark is None:
            self._mark = (arrived + under_way, sealed_of)
        return self._acknowledged
