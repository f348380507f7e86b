"""Types of native/src/web/: HTTP connections, WebSocket frames, and the pieces of a backend's signature."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Self, final

@final
class Request:
    """A request whose head has arrived. Path and query are still escaped, and header names are in lower case."""

    connection: HttpConnection
    method: str
    path: str
    query: str
    headers: dict[bytes, bytes]
    is_websocket: bool
    keep_alive: bool
    body: bytes  # a copy of what has arrived, until it is taken or the request is answered
    body_bytes: int
    is_complete: bool  # the whole body has arrived
    # The status and text that it should be answered with: its bytes are refused, its deadline has passed (504 if it is
    # complete), or its client has gone. If not even its head could be read, its method and path are empty.
    fault: tuple[int, str] | None
    is_responding: bool  # between `begin` and `finish`
    is_answered: bool
    state: Any  # the server's own. It becomes None when the request is answered, or its connection has ended.
    def header(self, name: bytes) -> str:
        """Empty if it is missing."""
    def take_body(self) -> bytes: ...
    def set_deadline(self, seconds: float) -> None:
        """Replaces the connection's one deadline, while it is this request's turn."""
    def send_continue(self) -> None:
        """Asks for the body, if the client waits for that. Idempotent."""
    def begin(self, status: int, lines: tuple[str, ...]) -> None:
        """Writes only the head of a response, unless there is one. `lines` must say how the body ends."""
    def write(self, data: bytes) -> None:
        """More of the response. It is dropped after HEAD, and if the client has gone."""
    def finish(self) -> None: ...

@final
class HttpService:
    """What the connections of one server share. `serve` gets the requests of which there is news."""

    body_bytes: int  # of all requests that are not answered
    is_draining: bool  # each connection is closed after its next response
    def __new__(
        cls,
        loop: asyncio.AbstractEventLoop,
        serve: Callable[[Sequence[Request]], None],
        settings: object,  # `Settings` of runtime/http_server.py
        phrases: Mapping[int, str],
    ) -> Self: ...
    def respond(self, answers: Sequence[tuple[Request, int, tuple[str, ...], bytes]]) -> None:
        """Each has a status, header lines and a body. Only a request's first response counts.

        It adds Date, Connection, and Content-Length unless the status is 204 or 304. Raises ValueError for a line break
        in a line, and writes nothing.
        """

class HttpConnection(asyncio.Protocol):
    transport: asyncio.Transport
    request: Request | None  # whose turn it is
    held_bytes: int  # of input that is not parsed
    is_idle: bool  # all requests are answered, and no byte of the next has arrived
    is_write_paused: bool
    def __new__(cls, service: HttpService) -> Self: ...
    def receive_data(self, data: bytes) -> Request | None:
        """As `data_received`, but the caller serves the request, if there is news of it."""
    def apply_backpressure(self) -> None:
        """Call it after other code may have resumed the transport's reading."""
    def detach(self) -> None:
        """The connection speaks another protocol now. Its request counts as answered."""

@final
class Answer:
    frames: bytes  # to be written: pongs, and perhaps the frame that closes the connection; or nothing

@final
class Deflated:
    """A whole message that is still compressed."""

    payload: bytes
    is_text: bool

@final
class WebSocketReader:
    """Reads what a client sends on an open WebSocket."""

    message_bytes_max: int  # a longer message ends the connection
    allows_deflate: bool  # the client has agreed on permessage-deflate
    has_more: bool  # the last call stopped after `piece_bytes` or a `Deflated`: call again, perhaps with no data
    held_bytes: int
    is_over: bool  # the last `Answer` closes the connection, and all further input is ignored
    def __new__(cls, message_bytes_max: int, piece_bytes: int, allows_deflate: bool = False) -> Self: ...
    def receive_data(self, data: bytes) -> list[str | bytes | Deflated | Answer]:
        """Whole text and binary messages, and answers, in the order of the input. Any data gives an item."""
    def fail(self, code: int, reason: str) -> Answer:
        """Ends the input, and returns the frame that closes the connection."""
    def take_received_bytes(self) -> int:
        """How much has arrived since the last call."""

def data_frame(payload: bytes, is_text: bool = True, is_deflated: bool = False) -> bytes: ...
def close_frame(code: int, reason: str) -> bytes:
    """A reason that is too long for a control frame is cut."""

def parse_query(query: str, list_name: str) -> dict[str, str]:
    """Unescaped, with names in lower case. The values of `list_name` are joined by `&NAME=`, as they are signed."""

def sorted_query(parameters: dict[str, str], left_out: str) -> str: ...
def hmac_sha256(secret: str, text: str) -> str:
    """In hex."""
