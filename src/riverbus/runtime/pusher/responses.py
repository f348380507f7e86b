"""HTTP responses of the Pusher port, with their CORS headers.

Any origin may send requests. Cookies grant nothing here: each route checks a signature or the app's origins, or is
public.
"""

from __future__ import annotations

import re

import msgspec

from riverbus._native import Request
from riverbus.core.pusher.publishing import BadRequest, PartlyRefused
from riverbus.messages import OutcomeUnknown, OutOfMemory, names_app
from riverbus.messages.refusals import Cause, Reason

EVENT_STREAM = "text/event-stream"
JSON = "application/json"
ERROR_HEADER = "riverbus-error"
_ORIGIN = re.compile(rb"[!-~]+")
UNCACHED = "cache-control: no-store"
_ANY_ORIGIN = ("vary: Origin", "access-control-allow-origin: *")
_CREDENTIALS = (
    "access-control-allow-credentials: true",
    f"access-control-expose-headers: retry-after, riverbus-ids, {ERROR_HEADER}",
)
_METHODS = ("GET", "HEAD", "POST")


class Response(msgspec.Struct):
    status: int
    body: bytes
    content_type: str = "text/plain; charset=utf-8"
    headers: tuple[str, ...] = ()  # lines such as "allow: GET"
    reason: Reason | None = None  # of a refusal

    @classmethod
    def refused(cls, reason: Reason, *headers: str) -> Response:
        """Returns a refusal with its code in a header. Its body is plain text, as in Pusher's own API."""
        body = f"{reason}\n".encode(errors="replace")
        return cls(reason.cause.status, body, headers=(*headers, error_header(reason)), reason=reason)

    def lines(self, request: Request) -> tuple[str, ...]:
        """Returns the response's header lines, with those of CORS.

        A browser that sends credentials does not accept `*` for its origin.
        """
        cors: tuple[str, ...] = _ANY_ORIGIN
        if (origin := request.headers.get(b"origin")) and _ORIGIN.fullmatch(origin):
            cors = ("vary: Origin", f"access-control-allow-origin: {origin.decode()}", *_CREDENTIALS)
        return (f"content-type: {self.content_type}", *self.headers, *cors)


HEALTHY = Response(200, b"OK", headers=(UNCACHED,))
refused = Response.refused


def error_header(reason: Reason) -> str:
    return f"{ERROR_HEADER}: {reason.cause.code}"


def text(status: int, line: str, *headers: str) -> Response:
    return Response(status, f"{line}\n".encode(errors="replace"), headers=headers)


def json(value: object, *headers: str) -> Response:
    return Response(200, msgspec.json.encode(value), JSON, headers)


def failure(error: Exception) -> Response:
    """Returns the response for an error."""
    if isinstance(error, OutOfMemory) and names_app(error):
        return refused(Cause.STORAGE_FULL(problem=error))
    if isinstance(error, PartlyRefused):
        return refused(Cause.STORAGE_FULL_MIDWAY(problem=error.reason))
    if isinstance(error, OutcomeUnknown | TimeoutError):
        return refused(Cause.OUTCOME_UNKNOWN())
    reason = error.reason if isinstance(error, BadRequest) else Cause.NOT_DONE(problem=error)
    return refused(reason, "retry-after: 1") if reason.cause.status in (429, 503) else refused(reason)


def preflight(request: Request, methods: tuple[str, ...] = _METHODS) -> Response:
    if request.header(b"access-control-request-method") not in methods:
        return refused(Cause.PREFLIGHT_REFUSED(methods=", ".join(methods)))
    headers = (
        f"access-control-allow-methods: {', '.join(methods)}",
        f"access-control-allow-headers: {request.header(b'access-control-request-headers')}",
        "access-control-allow-private-network: true",
        "access-control-max-age: 600",
        "vary: Access-Control-Request-Method, Access-Control-Request-Headers",
    )
    return Response(200, b"OK", headers=headers)
