"""The HTTP server for operators and their tools: /livez, /readyz, /metrics, /status, the table in operating.py, and
the console (console/).

It answers on the admin port, and on a socket in the node's data directory. Tokens are bearer tokens
(`Authorization: Bearer ...`); guards.py says who needs which. Health checks never need one, because load balancers make
them.

Strangers can't keep health checks out. If there are too many connections, the oldest makes room for a new one
(descriptors.py). Each turn of the event loop begins at most one request of each kind, and health checks are a kind
of their own.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec
from prometheus_client import CONTENT_TYPE_LATEST
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response
from starlette.routing import BaseRoute, Match, Route
from starlette.types import ASGIApp, Receive, Scope, Send

from riverbus.console import static_files
from riverbus.core.model.status import Status
from riverbus.limits import HTTP_BACKLOG
from riverbus.messages import BusError
from riverbus.runtime.admin.guards import Guard
from riverbus.runtime.admin.local_socket import SOCKET_NAME, bind_in
from riverbus.runtime.admin.operating import OPERATIONS, Operation, answer
from riverbus.runtime.asgi import asgi_server, exempt_from_eviction
from riverbus.runtime.config.units import Address
from riverbus.runtime.security.tls import Certificates

if TYPE_CHECKING:
    from riverbus.runtime.admin_node import AdminNode
    from riverbus.runtime.process import Service

CHECKS = ("/livez", "/readyz")
FOR_ALL = (*CHECKS, "/api/rights")  # these paths need no token
Prepare = Callable[[], Awaitable[None]]
Answer = Callable[[Request], Awaitable[Response]]
RenderMetrics = Callable[[], Iterable[bytes]]


def _route(path: str, answer: Answer, guard: Guard, prepare: Prepare | None = None) -> Route:
    # It is async because starlette would run a plain function in another thread than the engine.
    async def endpoint(request: Request) -> Response:
        if path not in FOR_ALL and (refusal := guard.refusal(request, False)) is not None:
            return refusal
        if prepare is not None:
            await prepare()
        return await answer(request)

    return Route(path, endpoint, methods=["GET"])


def _monitoring(
    source: Service, render_metrics: RenderMetrics, guard: Guard, refresh: Prepare | None = None
) -> list[Route]:
    async def livez(request: Request) -> Response:
        return JSONResponse({"live": True})

    async def readyz(request: Request) -> Response:
        reasons, may_read = source.unready(), guard.may_read(request)
        found = guard.shown(request, {"reasons": reasons, "warnings": source.warnings() if may_read else {}})
        answer: dict[str, object] = {"ready": not reasons, "reasons": found["reasons"]}
        if may_read:
            answer["warnings"] = list(found["warnings"].values())
        # A query, because older releases ignore it: one probe serves before and after an upgrade.
        is_excused = request.query_params.get("allow") == "full-disks" and source.is_last_resort()
        return JSONResponse(answer, 503 if reasons and not is_excused else 200)

    async def status(request: Request) -> Response:
        return Response(msgspec.json.encode(guard.shown(request, source.status())), media_type="application/json")

    async def metrics(request: Request) -> Response:
        parts = []
        for part in render_metrics():
            parts.append(part)
            await asyncio.sleep(0)
        return Response(b"".join(parts), media_type=CONTENT_TYPE_LATEST)

    checks = [_route("/livez", livez, guard), _route("/readyz", readyz, guard)]
    return [*checks, _route("/status", status, guard, refresh), _route("/metrics", metrics, guard, refresh)]


def application(source: AdminNode, render_metrics: RenderMetrics, guard: Guard) -> Starlette:
    async def refresh() -> None:
        if isinstance(status := source.status(), Status) and status.gateways.workers:
            with suppress(BusError):  # the node stops
                await source.about("refresh", {}, is_alone=True)
        await asyncio.sleep(0)  # the answer takes another status, and each takes milliseconds

    async def rights(request: Request) -> Response:
        return JSONResponse(guard.rights(request), headers={"cache-control": "no-store"})

    def operation_route(operation: Operation) -> Route:
        async def endpoint(request: Request) -> Response:
            if guard.may_operate(request):
                exempt_from_eviction(request.scope)  # a backup may take minutes
            return guard.refusal(request, operation.needs_operator) or await answer(operation, source, request, guard)

        return Route(operation.path, endpoint, methods=[operation.method])

    routes = _monitoring(source, render_metrics, guard, refresh)
    routes += [*map(operation_route, OPERATIONS), _route("/api/rights", rights, guard)]
    return _served(routes, static_files.routes())


def edge_application(source: Service, render_metrics: RenderMetrics, guard: Guard) -> Starlette:
    """Builds an edge's admin application: health checks, /status and /metrics. Its home reports all else."""
    return _served(_monitoring(source, render_metrics, guard))


def _served(routes: list[Route], unlisted: Sequence[BaseRoute] = ()) -> Starlette:
    paths = ", ".join(dict.fromkeys(each.path for each in routes))

    async def not_found(request: Request, error: Exception) -> Response:
        return PlainTextResponse(f"no such path; there are {paths}\n", 404)

    async def wrong_method(request: Request, error: Exception) -> Response:
        """Responds with 405 and all methods of the path. Starlette would name only those of its first route."""
        found = [each for each in request.app.routes if each.matches(request.scope)[0] is not Match.NONE]
        allowed = ", ".join(sorted({method for each in found for method in each.methods}))
        return PlainTextResponse(f"this path allows only {allowed}\n", 405, {"allow": allowed})

    handlers: dict[Any, Callable[[Request, Exception], Awaitable[Response]]] = {404: not_found, 405: wrong_method}
    return Starlette(routes=[*routes, *unlisted], exception_handlers=handlers)


class _Queued:
    """Lets requests begin one after the other, each in a turn of its own. Health checks have their own line."""

    def __init__(self, served: ASGIApp) -> None:
        self._served = served
        self._checks, self._others = asyncio.Lock(), asyncio.Lock()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async with self._checks if scope["path"] in CHECKS else self._others:
            await asyncio.sleep(0)  # the lock ends before the answer: a client that reads nothing must not hold it
        await self._served(scope, receive, send)


class AdminServer:
    """Serves an application at one address: a port or a socket."""

    def __init__(self, served: Starlette) -> None:
        self._server = asgi_server(_Queued(served))
        self._file: Path | None = None

    async def start(self, address: Address, certificates: Certificates | None = None) -> Address:
        """Listens at an address, and returns the bound address.

        If the port was 0, the system has chosen one. Certificates turn HTTPS on.

        Raises OSError.
        """
        return await self._server.start(address, certificates)

    async def start_in(self, data: Path) -> None:
        """Listen on a socket in the data directory, which only this user can open. Raises OSError."""
        listening = bind_in(data)
        self._file = data / SOCKET_NAME
        self._server.port().listen(listening, HTTP_BACKLOG)

    async def close(self) -> None:
        await self._server.close()
        if self._file is not None:
            self._file.unlink(missing_ok=True)
