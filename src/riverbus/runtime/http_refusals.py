"""Why an HTTP port refuses a request before any route sees it, with the statuses of RFC 9110 and RFC 9112."""

from __future__ import annotations

import re
from collections.abc import Mapping
from email.utils import formatdate
from http import HTTPMethod, HTTPStatus

import httptools

_REQUEST_LINE = re.compile(rb"(?<![A-Za-z-])([A-Za-z-]++) \S++ HTTP/1\.\d\r\n")
_TLS_HANDSHAKE = b"\x16\x03"


class HttpRefusal(Exception):
    """The last response of a connection. `text` may quote the request."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status

    def encode(self) -> bytes:
        body = f"{self}\n".encode()
        head = (
            f"HTTP/1.1 {self.status} {HTTPStatus(self.status).phrase}\r\ndate: {formatdate(usegmt=True)}\r\n"
            f"content-type: text/plain; charset=utf-8\r\ncontent-length: {len(body)}\r\nconnection: close\r\n\r\n"
        )
        return head.encode() + body


def check_head(method: str, version: str, headers: Mapping[bytes, bytes]) -> None:
    """Raises HttpRefusal if a well-formed request needs a feature that the server lacks."""
    if not version.startswith("1."):
        raise HttpRefusal(505, f"this server speaks HTTP/1.1 and HTTP/1.0, and not HTTP/{version}")
    if method == "CONNECT":
        raise HttpRefusal(501, "this server is not a proxy: it does not implement CONNECT")
    if b"expect" in headers and headers[b"expect"].lower() not in (b"100-continue", b""):
        raise HttpRefusal(417, "the only value of Expect that this server meets is 100-continue")
    if b"transfer-encoding" in headers:
        *others, last = [coding.strip() for coding in headers[b"transfer-encoding"].lower().split(b",")]
        if last != b"chunked":
            raise HttpRefusal(400, "the body's length is unknown: Transfer-Encoding must end with chunked")
        if any(others):
            raise HttpRefusal(501, "the only Transfer-Encoding that this server implements is chunked")


def head_too_long(url: bytes, bytes_max: int) -> HttpRefusal:
    """Blames the URL or the headers, whichever has more of the bytes."""
    status, culprit = (414, "the URL is") if len(url) > bytes_max // 2 else (431, "the headers are")
    return HttpRefusal(status, f"{culprit} too long: URL and headers may have {bytes_max} bytes together")


def unparsable(error: httptools.HttpParserError, data: bytes) -> HttpRefusal:
    """`data` is what the parser was reading. The result has no traceback, which would keep the connection alive."""
    if isinstance(refusal := error.__context__, HttpRefusal):  # one of the parser's callbacks raised it
        return HttpRefusal(refusal.status, str(refusal))
    if isinstance(error, httptools.HttpParserInvalidMethodError):
        if data.startswith(_TLS_HANDSHAKE):
            return HttpRefusal(400, "this port has no TLS: connect with http:// or ws://")
        for method in map(bytes.decode, _REQUEST_LINE.findall(data)):
            if method not in HTTPMethod.__members__:
                return HttpRefusal(501, f"this server does not implement the method {method[:50]}")
    if b"PRI * HTTP/2.0\r\n" in data:
        return HttpRefusal(505, "this server speaks HTTP/1.1 and HTTP/1.0, and not HTTP/2.0")
    return HttpRefusal(400, f"this is not a valid HTTP request: {error}")
