"""Serves the console for a command, and passes on the browser's requests to a node that can answer.

So the console has one address, whichever node answers, and a node needs no operator's token of its own for it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

import httpx
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from riverbus.console import static_files
from riverbus.runtime.admin.guards import Guard
from riverbus.runtime.admin.operating import BODY_BYTES_MAX
from riverbus.runtime.asgi import asgi_server
from riverbus.runtime.config.units import Address

ANSWER_S = 8.0
_PASSED_ON = ("content-type", "cache-control", "x-content-type-options")


class Upstream(NamedTuple):
    """A node's admin endpoints. `token`: this program's own there, or "" if it needs none. None: that of who asks."""

    client: httpx.AsyncClient
    url: str
    token: str | None = None


class ConsoleServer:
    """`upstreams` are those that can answer now. `guard` says who may ask for what, and `more` has further routes."""

    def __init__(self, guard: Guard, upstreams: Callable[[], Iterable[Upstream]], more: Sequence[Route] = ()) -> None:
        self._guard = guard
        self._upstreams = upstreams
        self._last = ""  # the node that answered last: it is asked first
        routes = [
            *static_files.routes(),
            Route("/api/rights", self._rights),
            *more,
            Route("/api/{path:path}", self._pass_on, methods=["GET", "POST"]),
        ]
        self._is_dev = bool(more)
        self._server = asgi_server(Starlette(routes=routes))

    async def start(self, address: Address) -> Address:
        """If the port is taken, the system chooses another one."""
        try:
            return await self._server.start(address)
        except OSError:
            return await self._server.start(address._replace(port=0))

    async def close(self) -> None:
        await self._server.close()

    async def _rights(self, request: Request) -> Response:
        rights = {**self._guard.rights(request), "is_dev": self._is_dev}
        return JSONResponse(rights, headers={"cache-control": "no-store"})

    async def _pass_on(self, request: Request) -> Response:
        if (refusal := self._guard.refusal(request, False)) is not None:
            return refusal
        body = bytearray()
        async for part in request.stream():
            body += part
            if len(body) > BODY_BYTES_MAX:
                return refused(413, f"the request is longer than {BODY_BYTES_MAX} bytes")
        for client, url, token in sorted(self._upstreams(), key=lambda each: each.url != self._last):
            said = request.headers.get("authorization") if token is None else token and f"Bearer {token}"
            try:
                answer = await client.request(
                    request.method,
                    httpx.URL(url + request.url.path, query=request.url.query.encode()),
                    content=bytes(body),
                    headers={"authorization": said} if said else {},
                )
            except httpx.ConnectError:
                continue
            except httpx.HTTPError:  # it may have carried the request out
                if request.method == "GET":
                    continue
                return refused(503, "the node ended before it answered: this may be done, or not")
            self._last = url
            kept = {name: value for name, value in answer.headers.items() if name in _PASSED_ON}
            return Response(answer.content, answer.status_code, kept)
        return refused(503, "no node answers")


def refused(status: int, reason: str) -> Response:
    return JSONResponse({"reasons": [reason]}, status)
