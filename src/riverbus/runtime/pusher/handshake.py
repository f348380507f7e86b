"""The server's side of the WebSocket handshake (RFC 6455, section 4.2)."""

from __future__ import annotations

import re
from base64 import b64encode
from hashlib import sha1

from riverbus._native import Request
from riverbus.runtime.pusher.responses import Response, text
from riverbus.wire.pusher.extensions import agree

_SUBPROTOCOLS = ("pusher-channels-protocol-7", "pusher")  # Pusher's Swift library offers the first
_KEY = re.compile(rb"[A-Za-z0-9+/]{22}==")
_GUID = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
_UPGRADE = ("upgrade: websocket", "connection: Upgrade")


def refusal(request: Request) -> Response | None:
    """The response to an invalid handshake."""
    if not request.is_websocket:
        return _upgrade_required("this path is for WebSockets: proxies must pass Upgrade and Connection")
    if request.headers.get(b"sec-websocket-version") != b"13":
        return _upgrade_required("Sec-WebSocket-Version must be 13")
    if not _KEY.fullmatch(request.headers.get(b"sec-websocket-key", b"")):
        return text(400, "Sec-WebSocket-Key is missing, or is not 16 bytes in base64")
    return None


def _upgrade_required(reason: str) -> Response:
    return text(426, reason, *_UPGRADE, "sec-websocket-version: 13")


def compression(request: Request) -> str | Response:
    """The extension that is agreed on, which may be empty; or the response to malformed offers."""
    try:
        return agree(request.header(b"sec-websocket-extensions"), request.header(b"user-agent"))
    except ValueError as error:
        return text(400, f"Sec-WebSocket-Extensions is malformed: {error}")


def acceptance(request: Request, extension: str = "") -> bytes:
    """Accepts a valid handshake."""
    digest = sha1(request.headers[b"sec-websocket-key"] + _GUID, usedforsecurity=False).digest()
    accept = f"sec-websocket-accept: {b64encode(digest).decode()}"
    offered = map(str.strip, request.header(b"sec-websocket-protocol").split(","))
    known = [f"sec-websocket-protocol: {name}" for name in offered if name in _SUBPROTOCOLS]
    agreed = [f"sec-websocket-extensions: {extension}"] if extension else []
    return "\r\n".join(["HTTP/1.1 101 Switching Protocols", *_UPGRADE, accept, *known[:1], *agreed, "", ""]).encode()
