"""The HTTP responses that open or refuse a WebSocket (RFC 6455, section 4.2) or an event stream."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from http import HTTPStatus
from typing import NamedTuple

from websockets.utils import accept_key

_LISTS = (b"x-forwarded-for", b"sec-websocket-protocol", b"upgrade")  # headers that may take several lines
_SUBPROTOCOLS = (b"pusher-channels-protocol-7", b"pusher")  # Pusher's Swift library offers the first
_ORIGIN = re.compile(rb"[!-~]+")
_KEY = re.compile(rb"[A-Za-z0-9+/]{22}==")
_CLOSE = b"connection: close"
_UPGRADE = (b"upgrade: websocket", b"connection: Upgrade")


class Opening(NamedTuple):
    """A request for a WebSocket or an event stream. `address` is the client's."""

    method: str
    url: str
    headers: Mapping[bytes, bytes]
    address: str


def headers_of(lines: Iterable[tuple[bytes, bytes]]) -> dict[bytes, bytes]:
    headers: dict[bytes, bytes] = {}
    for name, value in lines:
        headers[name] = headers[name] + b"," + value if name in headers and name in _LISTS else value
    return headers


def tokens(header: bytes) -> list[bytes]:
    return [token.strip() for token in header.split(b",")]


def websocket_refusal(request: Opening) -> bytes:
    """The response to an invalid handshake. Empty for a valid one."""
    if request.method != "GET":
        return refusal(request, 405, "a WebSocket handshake is a GET request", b"allow: GET")
    if request.headers.get(b"sec-websocket-version") != b"13":
        return upgrade_required(request, "Sec-WebSocket-Version must be 13")
    if not _KEY.fullmatch(request.headers.get(b"sec-websocket-key", b"").strip()):
        return refusal(request, 400, "Sec-WebSocket-Key is missing, or is not 16 bytes in base64")
    return b""


def upgrade_required(request: Opening, reason: str) -> bytes:
    return refusal(request, 426, reason, *_UPGRADE, b"sec-websocket-version: 13")


def websocket_head(request: Opening) -> bytes:
    """Accepts a valid handshake. It declines extensions, since all clients get the same frames."""
    accept = accept_key(request.headers[b"sec-websocket-key"].strip().decode("latin-1")).encode()
    offered = tokens(request.headers.get(b"sec-websocket-protocol", b""))
    known = [b"sec-websocket-protocol: " + name for name in offered if name in _SUBPROTOCOLS]
    return _head(101, *_UPGRADE, b"sec-websocket-accept: " + accept, *known[:1])


def stream_head(request: Opening) -> bytes:
    unbuffered = b"cache-control: no-store", b"x-accel-buffering: no"
    return _head(200, b"content-type: text/event-stream", *unbuffered, *_cors(request), _CLOSE)


def refusal(request: Opening, status: int, reason: str, *headers: bytes) -> bytes:
    text = reason.encode(errors="replace") + b"\n"
    content = b"content-type: text/plain; charset=utf-8", b"content-length: %d" % len(text)
    return _head(status, *content, *headers, *_cors(request), _CLOSE) + (b"" if request.method == "HEAD" else text)


def _cors(request: Opening) -> tuple[bytes, ...]:
    """A browser that sends credentials does not accept `*`. doors.py decides which origins get events."""
    origin = request.headers.get(b"origin", b"")
    if not _ORIGIN.fullmatch(origin):
        return b"access-control-allow-origin: *", b"vary: Origin"
    return b"access-control-allow-origin: " + origin, b"access-control-allow-credentials: true", b"vary: Origin"


def _head(status: int, *headers: bytes) -> bytes:
    return b"\r\n".join([b"HTTP/1.1 %d %b" % (status, HTTPStatus(status).phrase.encode()), *headers, b"", b""])
