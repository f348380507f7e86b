"""HTTP responses of the Pusher port, with their CORS headers.

Any origin may send requests. Cookies grant nothing here: each route checks a signature or the app's origins, or is
public.
"""

from __future__ import annotations

import re
import time
from email.utils import formatdate
from functools import lru_cache
from http import HTTPStatus

import msgspec

from riverbus.core.pusher.publishing import BadRequest
from riverbus.messages import OutcomeUnknown
from riverbus.wire.http import Request

EVENT_STREAM = "text/event-stream"
JSON = "application/json"
_ORIGIN = re.compile(rb"[!-~]+")
UNCACHED = "cache-control: no-store"
_ANY_ORIGIN = "access-control-allow-origin: *\r\n"
_ONE_ORIGIN = (  # a browser that sends credentials does not accept `*`
    "access-control-allow-origin: {}\r\n"
    "access-control-allow-credentials: true\r\n"
    "access-control-expose-headers: retry-after, riverbus-ids\r\n"
)
_METHODS = ("GET", "HEAD", "POST")


class Response(msgspec.Struct):
    status: int
    body: bytes
    content_type: str = "text/plain; charset=utf-8"
    headers: tuple[str, ...] = ()  # lines such as "allow: GET"

    def encode(self, request: Request) -> bytes:
        head = _first_lines(self.status, self.content_type, time.time() // 1)
        for line in self.headers:
            head += f"{line}\r\n"
        origin = request.headers.get(b"origin")
        head += _ONE_ORIGIN.format(origin.decode()) if origin and _ORIGIN.fullmatch(origin) else _ANY_ORIGIN
        if self.content_type != EVENT_STREAM:  # a stream ends with its connection
            head += f"content-length: {len(self.body)}\r\n"
        head += "\r\n" if request.keep_alive else "connection: close\r\n\r\n"
        return head.encode("latin-1") + (b"" if request.method == "HEAD" else self.body)


HEALTHY = Response(200, b"OK", headers=(UNCACHED,))


@lru_cache(maxsize=16)
def _first_lines(status: int, content_type: str, now_s: float) -> str:
    phrase, date = HTTPStatus(status).phrase, formatdate(now_s, usegmt=True)
    return f"HTTP/1.1 {status} {phrase}\r\ndate: {date}\r\ncontent-type: {content_type}\r\nvary: Origin\r\n"


def text(status: int, line: str, *headers: str) -> Response:
    return Response(status, f"{line}\n".encode(errors="replace"), headers=headers)


def json(value: object, *headers: str) -> Response:
    return Response(200, msgspec.json.encode(value), JSON, headers)


def failure(error: Exception) -> Response:
    """Errors are text, as in Pusher's own API."""
    if isinstance(error, OutcomeUnknown | TimeoutError):
        return text(504, "it may be done, or not: repeat it with the same idempotency key")
    status, reason = (error.status, str(error)) if isinstance(error, BadRequest) else (503, f"not done: {error}")
    return text(status, reason, "retry-after: 1") if status in (429, 503) else text(status, reason)


def preflight(request: Request) -> Response:
    if request.header(b"access-control-request-method") not in _METHODS:
        return text(400, f"other origins may use only {', '.join(_METHODS)}")
    headers = (
        f"access-control-allow-methods: {', '.join(_METHODS)}",
        f"access-control-allow-headers: {request.header(b'access-control-request-headers')}",
        "access-control-allow-private-network: true",
        "access-control-max-age: 600",
        "vary: Access-Control-Request-Method, Access-Control-Request-Headers",
    )
    return Response(200, b"OK", headers=headers)
