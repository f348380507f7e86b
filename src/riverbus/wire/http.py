"""The items that an HTTP connection's bytes become. native/src/web/ reads them, and has the limits and refusals."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeAlias

import msgspec

from riverbus import limits
from riverbus._native import HttpReader


class Request(msgspec.Struct):
    """A request whose head has arrived. Path and query are still escaped, and header names are in lower case."""

    method: str
    path: str
    query: str
    headers: dict[bytes, bytes]
    keep_alive: bool
    body: bytearray
    is_websocket: bool
    is_complete: bool  # the whole body has arrived
    is_answered: bool = False

    def header(self, name: bytes) -> str:
        return self.headers.get(name, b"").decode("latin-1")

    def tokens(self, name: bytes) -> list[str]:
        return [token.strip() for token in self.header(name).split(",")]

    def encode_head(self, changes: Mapping[bytes, bytes | None]) -> bytes:
        """The head for another parser, with no offer of an upgrade. A change to None removes the header."""
        headers = {**self.headers, b"upgrade": None, b"connection": None if self.keep_alive else b"close", **changes}
        lines = [b"%b: %b\r\n" % (name, value) for name, value in headers.items() if value is not None]
        url = f"{self.path}?{self.query}" if self.query else self.path
        return f"{self.method} {url} HTTP/1.1\r\n".encode() + b"".join(lines) + b"\r\n"


class MoreBody(msgspec.Struct):
    """More of the last request's body."""

    data: bytearray
    is_last: bool


class HttpRefusal(msgspec.Struct):
    """The last response of a connection. `text` may quote the request."""

    status: int
    text: str


Item: TypeAlias = Request | MoreBody | HttpRefusal | None  # None: a head has begun, and its deadline runs
_KINDS = (Request, MoreBody, HttpRefusal)


def http_reader(head_bytes_max: int) -> HttpReader[Item]:
    return HttpReader(_KINDS, head_bytes_max, limits.HTTP_CHUNKS_MAX, limits.HTTP_PIECE_BYTES)
