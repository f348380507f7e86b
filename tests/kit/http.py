"""An HTTP connection of the crate without a socket or an event loop: bytes go in, and requests and bytes come out."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from riverbus import limits
from riverbus._native import HttpConnection, HttpService, Request
from riverbus.runtime.http_server import PHRASES, Settings

SETTINGS = Settings(limits.HTTP_HEAD_BYTES_MAX, limits.API_BODY_BYTES_MAX, idle_s=75.0)


class Client:
    """It is the connection's transport, and its event loop, in which no time passes."""

    def __init__(self: Any, settings: Settings = SETTINGS) -> None:
        self.shown: list[Request] = []  # to the server
        self.received = b""
        self.is_closed = self.is_paused = False
        self._soon: list[Callable[[], None]] = []
        self.service = HttpService(self, self.shown.extend, settings, PHRASES)
        self.connection = HttpConnection(self.service)
        self.connection.connection_made(self)

    def send(self, data: bytes) -> None:
        self.connection.data_received(data)

    def answer(self, request: Request, body: bytes = b"") -> None:
        self.service.respond([(request, 200, (), body)])
        self.run()

    def run(self) -> None:
        while self._soon:
            self._soon.pop(0)()

    def time(self) -> float:
        return 0.0

    def call_soon(self, callback: Callable[[], None]) -> None:
        self._soon.append(callback)

    def call_at(self, at: float, callback: Callable[[], None]) -> Client:
        return self

    def cancel(self) -> None: ...

    def write(self, data: bytes) -> None:
        self.received += data

    def can_write_eof(self) -> bool:
        return False

    def close(self) -> None:
        self.is_closed = True

    def is_closing(self) -> bool:
        return self.is_closed

    def pause_reading(self) -> None:
        self.is_paused = True

    def resume_reading(self) -> None:
        self.is_paused = False


class Read(NamedTuple):
    method: str
    path: str
    query: str
    headers: dict[bytes, bytes]
    keep_alive: bool
    body: bytes
    is_websocket: bool
    is_complete: bool


class Refusal(NamedTuple):
    status: int
    text: str


def read(data: bytes, piece_bytes: int = 1 << 30) -> tuple[list[Read], Refusal | None]:
    """The requests in `data`, if it arrives in pieces and each is answered when it is complete."""
    client, refusal = Client(), None
    requests: dict[Request, Read] = {}
    for at in range(0, len(data), piece_bytes):
        client.send(data[at : at + piece_bytes])
        while client.shown:
            request = client.shown.pop(0)
            assert refusal is None, "nothing follows a refusal"
            assert all(each.is_complete and each.keep_alive for key, each in requests.items() if key is not request)
            refusal = None if request.fault is None else Refusal(*request.fault)
            if request.method:
                requests[request] = Read(*(getattr(request, field) for field in Read._fields))
            if refusal or request.is_complete:
                client.answer(request)
        assert client.connection.held_bytes <= SETTINGS.head_bytes
    return list(requests.values()), refusal
