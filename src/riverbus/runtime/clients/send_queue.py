"""Asks the kernel how many of the bytes written to a socket the client's machine has acknowledged.

The answer is `tcpi_bytes_acked` of TCP_INFO (tcp(7)), which counts from the beginning of the connection and keeps its
value after a reset. Because only the kernel counts, bytes that were dropped never pass for received.

Over TLS the kernel counts encrypted bytes. `TlsReceipts` translates them.
"""

from __future__ import annotations

import asyncio
import fcntl
import socket
import struct
import termios

_ACKNOWLEDGED = struct.Struct("=Q")
_ACKNOWLEDGED_AT = 120  # the offset of tcpi_bytes_acked in struct tcp_info (linux/tcp.h)
_INFO_BYTES = _ACKNOWLEDGED_AT + _ACKNOWLEDGED.size
_QUEUED = struct.Struct("i")


def acknowledged_bytes(client_socket: socket.socket | None) -> int:
    """Acknowledged bytes since the connection began. 0 if the socket is closed, or the kernel doesn't know."""
    if client_socket is None or client_socket.fileno() < 0:
        return 0
    try:
        info = client_socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO_BYTES)
    except OSError:
        return 0
    return int(_ACKNOWLEDGED.unpack_from(info, _ACKNOWLEDGED_AT)[0]) if len(info) == _INFO_BYTES else 0


def _queued_bytes(client_socket: socket.socket) -> int:
    """Bytes in the kernel's send queue that are not acknowledged (SIOCOUTQ). Raises OSError."""
    return int(_QUEUED.unpack(fcntl.ioctl(client_socket.fileno(), termios.TIOCOUTQ, bytes(_QUEUED.size)))[0])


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
        client_socket = sealed.get_extra_info("socket")
        if client_socket is None or client_socket.fileno() < 0:
            return self._acknowledged
        # Ask for the queue first. Bytes acknowledged between the two calls then count twice, which is on the safe side.
        under_way = _queued_bytes(client_socket) + sealed.get_write_buffer_size()
        arrived = acknowledged_bytes(client_socket)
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
