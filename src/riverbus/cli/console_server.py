"""Serves the console for a command, and passes on the browser's requests to a node that can answer.

So the console has one address, whichever node answers, and a node needs no operator's token of its own for it.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

import httpx2
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from riverbus.cli import output
from riverbus.cli.dev_node import CHANGES, Node
from riverbus.console import static_files
from riverbus.quoting import echoed
from riverbus.runtime.admin.guards import Guard
from riverbus.runtime.admin.operating import BODY_BYTES_MAX
from riverbus.runtime.asgi import asgi_server
from riverbus.runtime.config.units import Address

ANSWER_S = 8.0
_PASSED_ON = ("content-type", "cache-control", "x-content-type-options")


class Upstream(NamedTuple):
    """A node's admin endpoints. `token`: this program's own there, or "" if it needs none. None: that of who asks."""

    client: httpx2.AsyncClient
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
                return _refused(413, f"the request's body must have at most {BODY_BYTES_MAX} bytes, got more")
        for client, url, token in sorted(self._upstreams(), key=lambda each: each.url != self._last):
            given = request.headers.get("authorization", "").encode("latin-1")  # its bytes, which may be UTF-8
            said = given if token is None else token and f"Bearer {token}".encode()
            try:
                answer = await client.request(
                    request.method,
                    httpx2.URL(url + request.url.path, query=request.url.query.encode()),
                    content=bytes(body),
                    headers={b"authorization": said} if said else {},
                )
            except httpx2.ConnectError:
                continue
            except httpx2.HTTPError:  # it may have carried the request out
                if request.method == "GET":
                    continue
                return _refused(
                    503, "the node ended before it answered: check whether the request took effect before you repeat it"
                )
            self._last = url
            kept = {name: value for name, value in answer.headers.items() if name in _PASSED_ON}
            return Response(answer.content, answer.status_code, kept)
        return _refused(503, "no node answers")


def _refused(status: int, reason: str) -> Response:
    return JSONResponse({"reasons": [reason]}, status)


class DevConsole(ConsoleServer):
    """The console of `riverbus dev`: it also says which processes there are, and kills, pauses and starts them.

    Only who has the operator's token may do so. The console goes on when a node is taken away, because others answer.
    `tls`: nodes are asked by HTTPS.
    """

    def __init__(self, nodes: list[Node], guard: Guard, tls: ssl.SSLContext | None) -> None:
        self._nodes = nodes
        self._scheme = "http" if tls is None else "https"
        self._client = httpx2.AsyncClient(timeout=ANSWER_S, verify=tls or False, trust_env=False)
        routes = [Route("/api/dev", self._processes), Route("/api/dev/{change}", self._change, methods=["POST"])]
        super().__init__(guard, self._able, routes)

    async def close(self) -> None:
        await super().close()
        await self._client.aclose()

    def _able(self) -> Iterator[Upstream]:
        for state in ("running", "starting"):
            for node in self._nodes:
                if node.state == state:
                    yield Upstream(self._client, f"{self._scheme}://{node.admin}")

    async def _processes(self, request: Request) -> Response:
        return self._guard.refusal(request, False) or self._state()

    def _state(self) -> Response:
        return JSONResponse({"nodes": {str(node.id): {"state": node.state} for node in self._nodes}})

    async def _change(self, request: Request) -> Response:
        if (refusal := self._guard.refusal(request, True)) is not None:
            return refusal
        change = request.path_params["change"]
        try:
            name = (await request.json())["node"]
        except ValueError, KeyError, TypeError:
            name = None
        node = next((node for node in self._nodes if str(node.id) == name), None)
        if node is None or change not in CHANGES:
            return _refused(
                400,
                'the body must name a node of this cluster, as in {"node": "1"}, '
                f"and the path one of {', '.join(CHANGES)}, got {echoed(name)} and {echoed(change)}",
            )
        output.errors.print(f"node {node.id}: {change} requested from the console", style="dim")
        node.change(change)
        return self._state()
