"""How a node writes to a client's socket, whatever protocol the client speaks.

While the transport's buffer is empty, the connection writes to the socket itself. That is quicker than transport.write,
and a fan-out consists mostly of this call. `write_each` does it for many clients in one call of the native crate.

The descriptor may be written only until the transport begins to close. After that its number may belong to another
connection.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Sequence
from typing import cast

from riverbus import limits, system
from riverbus._native import send_each
from riverbus.core.ports.interfaces import Output
from riverbus.runtime.clients.send_queue import QueueReceipts, TlsReceipts, acknowledged_bytes
from riverbus.runtime.clients.sockets import tune
from riverbus.runtime.security.tls import sealed_transport

_MANY = 4


class ClientSocket(asyncio.Protocol):
    """The part of a connection that writes; an `Output` but for `close` and `held_bytes`."""

    __slots__ = ("_descriptor", "_is_direct", "_receipts", "_written_bytes", "is_ending", "transport")

    def __init__(self) -> None:
        self._descriptor = -1
        self._is_direct = False  # the transport's buffer is empty, so the socket may be written
        self._written_bytes = 0  # bytes given to the transport: with receipts, all of them
        self._receipts: TlsReceipts | QueueReceipts | None = None
        self.is_ending = False  # the node stops: the connection ends behind the next reply (drain.py)
        self.transport: asyncio.Transport

    def take_socket(self, transport: asyncio.BaseTransport) -> None:
        """Call it before the first `write`."""
        self.transport = cast(asyncio.Transport, transport)
        self.transport.set_write_buffer_limits(limits.OUTBOX_HIGH_BYTES, limits.OUTBOX_LOW_BYTES)
        client_socket: socket.socket | None = transport.get_extra_info("socket")
        if client_socket is None:  # a client in the node's own process has none
            return
        tune(client_socket)
        if transport.get_extra_info("sslcontext") is not None:
            self._receipts = TlsReceipts(self.transport, sealed_transport(self.transport))
            return
        self._descriptor = client_socket.fileno()
        self._receipts = None if system.COUNTS_ACKNOWLEDGED else QueueReceipts(self.transport)
        self._is_direct = self._receipts is None  # direct writes are not counted

    def write(self, data: bytes) -> None:
        transport = self.transport
        if not data or transport.is_closing():
            return
        if self.is_ending:
            self.on_last_write()
        if not self._is_direct:
            transport.write(data)
            self._written_bytes += len(data)
            unsent = transport.get_write_buffer_size()
            self._is_direct = self._descriptor >= 0 and unsent == 0 and self._receipts is None
            self.on_unsent(unsent)
            return
        try:
            sent = os.write(self._descriptor, data)
        except BlockingIOError:
            sent = 0
        except OSError:
            sent = -1
        if sent < len(data):
            self._on_sent(data, sent)

    def _on_sent(self, data: bytes, sent: int) -> None:
        """The socket did not take all of it. -1: it is broken."""
        if sent < 0:
            self.transport.abort()
            return
        self._is_direct = False
        self.transport.write(memoryview(data)[sent:])
        self.on_unsent(len(data) - sent)

    def on_last_write(self) -> None:
        """Called before a write that may be the last one."""

    def on_unsent(self, size: int) -> None:
        """The client reads slowly: so many bytes wait for it."""

    def abort(self) -> None:
        self.transport.abort()

    def unsent_bytes(self) -> int:
        return self.transport.get_write_buffer_size()

    def acknowledged_bytes(self) -> int:
        if self._receipts is not None:
            return self._receipts.acknowledged_bytes(self._written_bytes)
        return acknowledged_bytes(self.transport.get_extra_info("socket"))


def write_each(outputs: Sequence[Output], pieces: Sequence[bytes]) -> None:
    """Does the same as calling `write` of each output with its piece. Those of proxy sessions are no sockets."""
    if len(outputs) < _MANY:
        for output, piece in zip(outputs, pieces, strict=True):
            output.write(piece)
        return
    direct: list[ClientSocket] = []
    descriptors: list[int] = []
    data: list[bytes] = []
    for output, piece in zip(outputs, pieces, strict=True):
        if (
            isinstance(output, ClientSocket)
            and output._is_direct
            and not output.is_ending
            and not output.transport.is_closing()
        ):
            direct.append(output)
            descriptors.append(output._descriptor)
            data.append(piece)
        else:
            output.write(piece)
    for at, sent in send_each(descriptors, data):
        direct[at]._on_sent(data[at], sent)
