"""One outgoing HTTP/1.1 connection, which carries one request at a time. h11 parses the responses.

The receiver is not trusted and parsing runs on the node's event loop, so a response is limited in size and in header
lines, and is parsed in small slices. Beyond those limits, only the status line is read, which is all that a webhook's
outcome depends on.
"""

from __future__ import annotations

import asyncio
import re
import ssl
from collections.abc import Mapping
from contextlib import suppress
from functools import cache
from http import HTTPStatus
from typing import cast

import h11

from riverbus import limits

_TARGET = re.compile(r"[!-~]+")
_CONTROL = re.compile(r"[\x00-\x08\n-\x1f\x7f]")
_SLICE_BYTES = 2048  # h11 needs up to a millisecond for a slice that consists of short header lines
_UNREAD_BYTES_MAX = 64 * limits.KIB
_FLUSH_S = 0.05
_WITHOUT_BODY = (204, 304)
_BODY_HEADERS = (b"content-length", b"transfer-encoding")
_UNREADABLE: dict[int, str] = {  # by the hint in h11's error
    HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE: (
        f"its answer must not have more than {limits.ANSWER_LINES_MAX} header lines, "
        f"or {limits.ANSWER_HEAD_BYTES_MAX} bytes of them"
    ),
    HTTPStatus.NOT_IMPLEMENTED: "its answer must have no transfer coding other than chunked",
}


class BadAnswer(Exception):
    """A response may be valid, but cannot be read. The message quotes nothing from the response.

    `status` is that of the final response, or 0 if it is unknown.
    """

    def __init__(self, message: str, status: int = 0) -> None:
        super().__init__(message)
        self.status = status


class HttpConnection(asyncio.Protocol):
    """For each request, call `ask`, then `read` until it returns None, and then `finish`. Or call `close`.

    `ask` and `read` raise BadAnswer and h11's protocol errors.
    """

    def __init__(self) -> None:
        self._has_ended = False
        self._layers: list[asyncio.Transport] = []  # TCP, followed by TLS with the proxy and with the server
        self._parser = _new_parser()
        self._unread = bytearray()
        self._lines = 0  # parsed since the response last made progress
        self._start = b""  # the first bytes of the response whose head is being parsed
        self._may_have_excess = False  # bytes may follow that the parser would mistake for the next response
        self._changed = asyncio.Event()

    @property
    def is_reusable(self) -> bool:
        """Whether the last response has ended cleanly, and nothing has happened since."""
        return self._parser.our_state is h11.IDLE and bool(self._layers) and not self._unread

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._layers.append(cast(asyncio.Transport, transport))

    def data_received(self, data: bytes) -> None:
        self._unread += data
        self._changed.set()
        if len(self._unread) > _UNREAD_BYTES_MAX and self._layers:
            self._layers[-1].pause_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        self._has_ended = True
        self._layers.clear()
        self._changed.set()

    async def start_tls(self, tls: ssl.SSLContext, host: str) -> None:
        self._parser = _new_parser()
        self._unread.clear()  # these bytes were not authenticated
        if self._has_ended:
            return
        loop = asyncio.get_running_loop()
        layer = await loop.start_tls(self._layers[-1], self, tls, server_hostname=host.rstrip("."))
        if layer is None or not self._layers:
            self.close()
        else:
            self._layers.append(layer)

    async def ask(self, method: str, target: str, headers: Mapping[str, str], body: bytes | None) -> int:
        """Sends a request, and returns the status of the final response once its headers have arrived.

        The parser is told only the method, because letting h11 encode a request adds a quarter to its CPU time.
        """
        if not _TARGET.fullmatch(target) or _CONTROL.search("".join(headers.values())):
            raise h11.LocalProtocolError("illegal character in the request")
        self._parser.send(_request_for(method))
        self._parser.send(h11.EndOfMessage())
        lines = "".join([f"{name}: {value}\r\n" for name, value in headers.items()])
        if self._layers:
            self._layers[-1].write(f"{method} {target} HTTP/1.1\r\n{lines}\r\n".encode() + (body or b""))
        head = await self._final_head()
        self._may_have_excess = head.status_code in _WITHOUT_BODY and any(
            name in _BODY_HEADERS and value != b"0" for name, value in head.headers
        )
        return head.status_code

    async def _final_head(self) -> h11.Response:
        """Skips informational responses, and returns the head of the response that follows them."""
        for _ in range(limits.ANSWER_INTERIM_MAX + 1):
            self._lines, self._start = 0, self._parser.trailing_data[0]
            try:
                head = await self._next_event()
            except h11.RemoteProtocolError as error:
                if error.error_status_hint not in _UNREADABLE:
                    raise
                raise BadAnswer(_UNREADABLE[error.error_status_hint], _status_in(self._start)) from None
            if isinstance(head, h11.Response):
                return head
            await asyncio.sleep(0)
        raise BadAnswer(f"its answer must not follow more than {limits.ANSWER_INTERIM_MAX} informational responses")

    async def read(self) -> bytes | None:
        """Returns the next piece of the response's body, or None at its end."""
        self._lines = 0
        event = await self._next_event()
        return event.data if isinstance(event, h11.Data) else None

    async def _next_event(self) -> object:
        while (event := self._parser.next_event()) is h11.NEED_DATA:
            if self._lines > limits.ANSWER_LINES_MAX:
                raise h11.RemoteProtocolError("too many lines", HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE)
            while not self._unread and not self._has_ended:
                self._changed.clear()
                self._layers[-1].resume_reading()
                await self._changed.wait()
            part = bytes(self._unread[:_SLICE_BYTES])
            del self._unread[:_SLICE_BYTES]
            if len(self._start) < _SLICE_BYTES:
                self._start += part
            self._lines += part.count(b"\n")
            self._parser.receive_data(part)  # an empty part marks the end of the connection
        return event

    async def finish(self) -> None:
        """Waits until the request has been sent, because a receiver may answer before it has read the request."""
        while any(layer.get_write_buffer_size() for layer in self._layers):  # noqa: ASYNC110 - TLS has no such event
            await asyncio.sleep(_FLUSH_S)
        parser = self._parser
        has_excess = self._may_have_excess or parser.trailing_data[0]
        if parser.our_state is parser.their_state is h11.DONE and not has_excess:
            parser.start_next_cycle()

    def close(self) -> None:
        """Sends close_notify if there is TLS, and releases the file descriptor without waiting for the peer."""
        if self._layers:
            for layer in reversed(self._layers):
                layer.close()
            asyncio.get_running_loop().call_soon(self._layers[0].abort)
        self.connection_lost(None)


def _new_parser() -> h11.Connection:
    return h11.Connection(h11.CLIENT, max_incomplete_event_size=limits.ANSWER_HEAD_BYTES_MAX)


def _status_in(start: bytes) -> int:
    """Returns the status in a response's first line, or 0 if that is not the valid line of a final response."""
    parser = _new_parser()
    parser.send(_request_for("GET"))
    parser.receive_data(start.partition(b"\n")[0] + b"\n\r\n")
    with suppress(h11.RemoteProtocolError):
        if isinstance(head := parser.next_event(), h11.Response):
            return head.status_code
    return 0


@cache
def _request_for(method: str) -> h11.Request:
    return h11.Request(method=method, target="/", headers=[("Host", "")])
