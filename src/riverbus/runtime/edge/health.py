"""Health checks for load balancers, at Reverb's and soketi's paths. The port is public, so they give no details."""

from __future__ import annotations

from collections.abc import Callable

from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response
from starlette.routing import Route

from riverbus.core.consensus.reach import missing_majority
from riverbus.core.engine import Engine

METHODS = ("GET", "OPTIONS")  # HAProxy checks with OPTIONS by default
_UNCACHED = {"cache-control": "no-store"}


def routes(engine: Engine, is_draining: Callable[[], bool]) -> list[Route]:
    async def up(request: Request) -> Response:
        return JSONResponse({"health": "OK"}, headers=_UNCACHED)

    async def ready(request: Request) -> Response:
        return PlainTextResponse("not ready", 503, _UNCACHED) if is_draining() or _is_unfit(engine) else ok()

    checks = {"/up": up, "/ready": ready, "/accept-traffic": ready}
    return [Route(path, check, methods=METHODS) for path, check in checks.items()]


def ok() -> Response:
    return PlainTextResponse("OK", headers=_UNCACHED)


def _is_unfit(engine: Engine) -> bool:
    """Unlike /readyz, this ignores elections: they affect all nodes at once, and a balancer would have none left."""
    return bool(
        engine.leaving.unready()
        or engine.regrouping.unready()
        or engine.disk.unready()
        or engine.edge.reach.is_alone
        or missing_majority([shard.replica for shard in engine.shards], engine.members, engine.links)
    )
