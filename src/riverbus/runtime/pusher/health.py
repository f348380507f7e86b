"""Health checks for load balancers, at Reverb's and soketi's paths. The port is public, so they give no details."""

from __future__ import annotations

from collections.abc import Callable

from riverbus.runtime.pusher.responses import Response, json
from riverbus.runtime.pusher.routing import GET, Route
from riverbus.runtime.turning import Core

METHODS = (*GET, "OPTIONS")  # HAProxy checks with OPTIONS by default
_UNCACHED = ("cache-control: no-store",)
OK = Response(200, b"OK", headers=_UNCACHED)


def routes(core: Core, is_draining: Callable[[], bool]) -> list[Route]:
    def ready(_: object) -> Response:
        return Response(503, b"not ready", headers=_UNCACHED) if is_draining() or core.is_unfit() else OK

    return [
        Route("/up", METHODS, lambda _: json({"health": "OK"}, *_UNCACHED)),
        Route("/ready", METHODS, ready),
        Route("/accept-traffic", METHODS, ready),
    ]
