"""The server's side of the WebSocket handshake (RFC 6455, section 4.2)."""

from __future__ import annotations

import re
from base64 import b64encode
from hashlib import sha1

from riverbus._native import Request
from riverbus.messages.refusals import Cause, Reason
from riverbus.runtime.pusher.responses import Response, refused
from riverbus.wire.pusher.extensions import agree

_SUBPROTOCOLS = ("pusher-channels-protocol-7", "pusher")  # Pusher's Swift library offers the first
_KEY = re.compile(rb"[A-Za-z0-9+/]{22}==")
_GUID = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
_UPGRADE = ("upgrade: websocket", "connection: Upgrade")


def refusal(request: Request) -> Response | None:
    """The response to an invalid handshake."""
    if not request.is_websocket:
        return _upgrade_required(Cause.UPGRADE_MISSING())
    if request.headers.get(b"sec-websocket-version") != b"13":
        return _upgrade_required(Cause.WEBSOCKET_VERSION_UNSUPPORTED(got=request.header(b"sec-websocket-version")))
    if not _KEY.fullmatch(request.headers.get(b"sec-websocket-key", b"")):
        return refused(Cause.WEBSOCKET_KEY_INVALID())
    return None


def _upgrade_required(reason: Reason) -> Response:
    return refused(reason, *_UPGRADE, "sec-websocket-version: 13")


def compression(request: Request) -> str | Response:
    """The extension that is agreed on, which may be empty; or the response to malformed offers."""
    try:
        return agree(request.header(b"sec-websocket-extensions"), request.header(b"user-agent"))
    except ValueError as error:
        return refused(Cause.WEBSOCKET_EXTENSIONS_INVALID(problem=error))


def acceptance(request: Request, extension: str = "") -> bytes:
    """Accepts a valid handshake."""
    digest = sha1(request.headers[b"sec-websocket-key"] + _GUID, usedforsecurity=False).digest()
    accept = f"sec-websocket-accept: {b64encode(digest).decode()}"
    offered = map(str.strip, request.header(b"sec-websocket-protocol").split(","))
    known = [f"sec-websocket-protocol: {name}" for name in offered if name in _SUBPROTOCOLS]
    agreed = [f"sec-websocket-extensions: {extension}"] if extension else []
    return "\r\n".join(["HTTP/1.1 101 Switching Protocols", *_UPGRADE, accept, *known[:1], *agreed, "", ""]).encode()
