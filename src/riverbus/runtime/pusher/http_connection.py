"""One outgoing HTTP/1.1 connection, which carries one request at a time.

The status line is read separately, before h11 parses the response, so that the status is known even if the rest of the
response is malformed. A connection is reused only if the response was complete and no further bytes followed it.

The receiver is not trusted, so each response is limited in size and in header lines, and is parsed in slices.
"""

from __future__ import annotations

import asyncio
import re
import ssl
from collections.abc import Mapping
from functools import cache
from typing import cast

import h11

from riverbus import limits

_TARGET = re.compile(r"[!-~]+")
_CONTROL = re.compile(r"[\x00-\x08\n-\x1f\x7f]")
_STATUS_LINE = re.compile(rb"HTTP/\d(?:\.\d)? {1,8}([1-9]\d\d)[ \t\r\n]")
_STATUS_LINE_BYTES = 20  # the longest match
_HEAD_END = re.compile(rb"\n\r?\n")
_SLICE_BYTES = 2048  # h11 needs up to a millisecond for a slice that consists of short header lines
_EVENTS_PER_TURN = 64  # chunks or slices of a body
_ENDED = "the connection ended before the answer was complete"
_INVALID = "its answer is not valid HTTP"


class UnsendableRequest(Exception):
    """A request cannot be expressed in HTTP. The message quotes nothing from the request."""


class BadAnswer(Exception):
    """A response is malformed, too large or incomplete. The message quotes nothing from the response."""


class HttpConnection(asyncio.Protocol):
    """For each request, call `send` and the three `read_` methods, and then `abort` unless `is_reusable` is set."""

    def __init__(self) -> None:
        self.is_reusable = False
        self.has_ended = False
        self._transport: asyncio.Transport | None = None
        self._parser = _new_parser()
        self._unread = bytearray()
        self._bytes_received = 0  # since the request was sent
        self._is_reused = False
        self._is_sloppy = False  # the receiver sends bytes that belong to no response
        self._is_paused = False
        self._changed = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        if self.is_reusable:  # no request is waiting for these bytes
            self.abort()
        elif self._transport is not None:
            self._unread += data
            self._bytes_received += len(data)
            self._changed.set()
            if len(self._unread) > limits.ANSWER_HEAD_BYTES_MAX and not self._is_paused:
                self._is_paused = True
                self._transport.pause_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_reusable, self.has_ended, self._transport = False, True, None
        self._changed.set()

    def abort(self) -> None:
        """Releases the file descriptor without waiting for the receiver."""
        if self._transport is not None:
            self._transport.abort()
        self.connection_lost(None)

    async def close(self) -> None:
        """Closes the connection once the request is sent: a receiver may answer before it has read the request."""
        if self._transport is not None:
            self._transport.close()
        while not self.has_ended:
            self._changed.clear()
            await self._changed.wait()

    async def start_tls(self, tls: ssl.SSLContext, host: str) -> None:
        """Starts TLS inside the tunnel that a proxy has just confirmed."""
        if self._transport is None:
            raise BadAnswer(_ENDED)
        self._parser = _new_parser()
        self._unread.clear()
        loop = asyncio.get_running_loop()
        self._transport = await loop.start_tls(self._transport, self, tls, server_hostname=host.rstrip("."))

    def send(self, method: str, target: str, headers: Mapping[str, str], body: bytes | None) -> None:
        """Writes a request. Raises UnsendableRequest.

        The parser needs to know only the method. Letting h11 encode the request would add a fifth to its CPU time.
        """
        if not _TARGET.fullmatch(target) or _CONTROL.search("".join(headers.values())):
            raise UnsendableRequest("its URL or the app's key contains a character that HTTP does not allow")
        self._is_reused, self.is_reusable, self._bytes_received = self.is_reusable, False, 0
        self._parser.send(_request_for(method))
        self._parser.send(h11.EndOfMessage())
        lines = "".join([f"{name}: {value}\r\n" for name, value in headers.items()])
        if self._transport is not None:
            self._transport.write(f"{method} {target} HTTP/1.1\r\n{lines}\r\n".encode() + (body or b""))

    async def read_status(self) -> int:
        """Returns the status of the final response, as soon as it has arrived. Raises BadAnswer."""
        for _ in range(limits.ANSWER_LINES_MAX):
            start, end = await self._find(_STATUS_LINE)
            status = int(self._unread[end - 4 : end - 1])
            # The excess of a body that was longer than announced can arrive after the next request was sent.
            self._is_sloppy |= start > 0
            del self._unread[:start]
            if status >= 200 or status == 101:
                return status
            _, end = await self._find(_HEAD_END)
            del self._unread[:end]
        raise BadAnswer(f"it must send fewer than {limits.ANSWER_LINES_MAX} informational responses")

    async def _find(self, pattern: re.Pattern[bytes]) -> tuple[int, int]:
        """Waits for a part of the response's head, and returns its position in the unread bytes."""
        start = 0
        while True:
            must_be_first = pattern is _STATUS_LINE and not self._is_reused
            if must_be_first and not b"HTTP/".startswith(self._unread[:_STATUS_LINE_BYTES].lstrip()[:5]):
                raise BadAnswer(_INVALID)
            if found := pattern.search(self._unread, start):
                return found.span()
            if self._bytes_received > limits.ANSWER_HEAD_BYTES_MAX:
                raise BadAnswer(f"its status must be within the first {limits.ANSWER_HEAD_BYTES_MAX} bytes")
            if self.has_ended:
                raise BadAnswer(_ENDED)
            start = max(0, len(self._unread) - _STATUS_LINE_BYTES)
            await self._wait()

    async def read_head(self) -> None:
        """Reads the headers that follow the status. Raises BadAnswer."""
        head = await self._next_event()
        if not isinstance(head, h11.Response):
            raise BadAnswer(_INVALID)
        if head.status_code in (204, 304):  # these have no body, but one that is announced may still follow
            self._is_sloppy |= any(
                name in (b"content-length", b"transfer-encoding") and value != b"0" for name, value in head.headers
            )

    async def read_body(self, body: bytearray, bytes_max: int, is_needed: bool) -> bool:
        """Appends to `body` until it ends or exceeds `bytes_max`, and returns whether it ended. Raises BadAnswer.

        Unless the body `is_needed`, it is also abandoned if it has more chunks than one turn of the loop should parse.
        """
        while True:
            for _ in range(_EVENTS_PER_TURN):
                event = await self._next_event()
                if not isinstance(event, h11.Data):
                    self._prepare_reuse()
                    return True
                body += event.data
                if len(body) > bytes_max:
                    return False
            if self._bytes_received > limits.ANSWER_HEAD_BYTES_MAX + 8 * bytes_max:  # a chunk of one byte takes six
                raise BadAnswer(_INVALID)
            if not is_needed:
                return False
            await asyncio.sleep(0)

    def _prepare_reuse(self) -> None:
        if self._transport is None or self._transport.get_write_buffer_size() or self._is_paused:
            return
        has_excess = self._is_sloppy or self._unread or self._parser.trailing_data[0]
        if not has_excess and self._parser.their_state is h11.DONE:
            self._parser.start_next_cycle()
            self.is_reusable = True

    async def _next_event(self) -> object:
        lines = 0
        try:
            while (event := self._parser.next_event()) is h11.NEED_DATA:
                if lines > limits.ANSWER_LINES_MAX:
                    raise BadAnswer(f"its answer must not have more than {limits.ANSWER_LINES_MAX} header lines")
                while not self._unread and not self.has_ended:
                    await self._wait()
                part = self._unread[:_SLICE_BYTES]
                del self._unread[:_SLICE_BYTES]
                lines += part.count(b"\n")
                self._parser.receive_data(bytes(part))  # an empty part marks the end of the connection
        except h11.RemoteProtocolError:
            raise BadAnswer(_ENDED if self._parser.trailing_data[1] else _INVALID) from None
        return event

    async def _wait(self) -> None:
        """Waits until more bytes have arrived or the connection has ended."""
        self._changed.clear()
        if self._is_paused and self._transport is not None:
            self._is_paused = False
            self._transport.resume_reading()
        await self._changed.wait()


def _new_parser() -> h11.Connection:
    return h11.Connection(h11.CLIENT, max_incomplete_event_size=limits.ANSWER_HEAD_BYTES_MAX)


@cache
def _request_for(method: str) -> h11.Request:
    return h11.Request(method=method, target="/", headers=[("Host", "")])
