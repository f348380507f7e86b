"""The socket of one outgoing HTTP connection, on which httpcore2 speaks HTTP, TLS and the proxy's protocol.

httpcore2's own network backend resolves names in a shared thread pool, and closes TLS without close_notify. This
backend connects through outgoing.py. It also hands over a response in small slices, because the receiver is not trusted
and parsing runs on the node's event loop.
"""

# ruff: noqa: ASYNC109 - httpcore2 passes `timeout`, which is always None

from __future__ import annotations

import asyncio
import ssl
from functools import partial
from typing import cast

from httpcore2 import AsyncNetworkBackend, AsyncNetworkStream

from riverbus import limits
from riverbus.runtime import outgoing

_SLICE_BYTES = 2048  # h11 needs up to a millisecond for a slice that consists of short header lines
_UNREAD_BYTES_MAX = 64 * limits.KIB
_FLUSH_S = 0.05


class BadAnswer(Exception):
    """A response is too large. The message quotes nothing from the response."""


class HttpSocket(asyncio.Protocol, AsyncNetworkBackend, AsyncNetworkStream):
    def __init__(self) -> None:
        self.has_ended = False
        self.lines = 0  # read since the client last reset this, which it does whenever the response makes progress
        self.bytes_read = 0
        self._layers: list[asyncio.Transport] = []  # TCP, followed by TLS with the proxy and with the server
        self._unsent = b""
        self._unread = bytearray()
        self._changed = asyncio.Event()

    @property
    def is_quiet(self) -> bool:
        """Whether the connection is open, and has received nothing beyond what was read."""
        return not self.has_ended and not self._unread

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._layers.append(cast(asyncio.Transport, transport))

    def data_received(self, data: bytes) -> None:
        self._unread += data
        self._changed.set()
        if len(self._unread) > _UNREAD_BYTES_MAX and self._layers:
            self._layers[-1].pause_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        self.has_ended = True
        self._layers.clear()
        self._changed.set()

    async def connect_tcp(self, host: str, port: int, *_: object, **__: object) -> HttpSocket:
        await outgoing.connect(self, host, port, None)
        return self

    async def start_tls(
        self, ssl_context: ssl.SSLContext, server_hostname: str | None = None, timeout: float | None = None
    ) -> HttpSocket:
        self._unread.clear()  # these bytes were not authenticated
        start = partial(asyncio.get_running_loop().start_tls, server_hostname=server_hostname)
        layer = None if self.has_ended else await start(self._layers[-1], self, ssl_context)
        if layer is None or self.has_ended:
            self.close()
        else:
            self._layers.append(layer)
        return self

    async def write(self, buffer: bytes, timeout: float | None = None) -> None:
        self._unsent += buffer  # `read` sends the headers and the body in one packet

    async def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        """Returns a slice, which never extends past a blank line, so that the parser cannot read beyond the headers."""
        if self._unsent and self._layers:
            self._layers[-1].write(self._unsent)
        self._unsent = b""
        if self.lines > limits.ANSWER_LINES_MAX:
            raise BadAnswer(f"its answer must not have more than {limits.ANSWER_LINES_MAX} header lines")
        while self.is_quiet:
            self._changed.clear()
            self._layers[-1].resume_reading()
            await self._changed.wait()
        before, blank_line, _ = bytes(self._unread[: min(max_bytes, _SLICE_BYTES)]).partition(b"\r\n\r\n")
        part = before + blank_line
        del self._unread[: len(part)]
        self.lines += part.count(b"\n")
        self.bytes_read += len(part)
        return part

    async def flush(self) -> None:
        """Waits until the request has been sent, because a receiver may answer before it has read the request."""
        while any(layer.get_write_buffer_size() for layer in self._layers):  # noqa: ASYNC110 - TLS has no such event
            await asyncio.sleep(_FLUSH_S)

    def close(self) -> None:
        """Sends close_notify if there is TLS, and releases the file descriptor without waiting for the peer."""
        if self._layers:
            for layer in reversed(self._layers):
                layer.close()
            asyncio.get_running_loop().call_soon(self._layers[0].abort)
        self.connection_lost(None)

    async def aclose(self) -> None:
        self.close()
