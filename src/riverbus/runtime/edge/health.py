"""Health checks for load balancers, at Reverb's and soketi's paths. The port is public, so they give no details."""

from __future__ import annotations

from collections.abc import Callable

from riverbus.core.consensus.reach import missing_majority
from riverbus.core.engine import Engine
from riverbus.runtime.edge.responses import Response, json
from riverbus.runtime.edge.routing import GET, Route

METHODS = (*GET, "OPTIONS")  # HAProxy checks with OPTIONS by default
_UNCACHED = ("cache-control: no-store",)
OK = Response(200, b"OK", headers=_UNCACHED)


def routes(engine: Engine, is_draining: Callable[[], bool]) -> list[Route]:
    def ready(_: object) -> Response:
        return Response(503, b"not ready", headers=_UNCACHED) if is_draining() or _is_unfit(engine) else OK

    return [
        Route("/up", METHODS, lambda _: json({"health": "OK"}, *_UNCACHED)),
        Route("/ready", METHODS, ready),
        Route("/accept-traffic", METHODS, ready),
    ]


def _is_unfit(engine: Engine) -> bool:
    """Unlike /readyz, this ignores elections: they affect all nodes at once, and a balancer would have none left."""
    return bool(
        engine.leaving.unready()
        or engine.regrouping.unready()
        or engine.disk.unready()
        or engine.edge.reach.is_alone
        or missing_majority([shard.replica for shard in engine.shards], engine.members, engine.links)
    )
