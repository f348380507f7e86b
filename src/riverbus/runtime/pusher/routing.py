"""The routes of the Pusher port. A proxy may leave its prefix on a path: `/ws/apps/1/events` is `/apps/1/events`."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, NamedTuple

from starlette.routing import compile_path

from riverbus.runtime.pusher.responses import Response

if TYPE_CHECKING:
    from riverbus.runtime.pusher.dispatch import Exchange

GET = ("GET", "HEAD")
POST = ("POST",)
PREFIX_SEGMENTS_MAX = 8  # each costs an attempt with every route
_OF_AN_APP = re.compile("/(?:apps?|sse)/[^/]")  # a wrong path of these must not pass for a prefix

# A handler that returns None calls `Exchange.respond` later. It may raise BadRequest or BusError.
Handler = Callable[["Exchange"], Response | Awaitable[Response] | None]


class Route(NamedTuple):
    path: str
    methods: Sequence[str]
    handle: Handler
    body_max: int = 0  # with 0, the handler does not wait for the body
    authorize: Callable[[Exchange], None] | None = None  # runs before the body is read, and raises BadRequest
    observe: Callable[[Exchange, Response], None] | None = None  # sees every response, errors too


class Router:
    def __init__(self, routes: Sequence[Route]) -> None:
        self._patterns = [(compile_path(route.path)[0], route) for route in routes if route.path != "/"]
        self._root = next(route for route in routes if route.path == "/")

    def match(self, path: str) -> tuple[Route, dict[str, str]] | None:
        """The route of a path without a prefix, and its parameters."""
        for pattern, route in self._patterns:
            if found := pattern.fullmatch(path):
                return route, found.groupdict()
        return None

    def find(self, path: str) -> tuple[str, Route | None, dict[str, str]]:
        """The shortest prefix that a route follows, the route, and its parameters."""
        at = 0
        for _ in range(PREFIX_SEGMENTS_MAX + 1):
            if found := self.match(path[at:]):
                return path[:at], *found
            if (at := path.find("/", at + 1)) < 0:
                break
        is_prefix = path.endswith("/") and path.count("/") <= PREFIX_SEGMENTS_MAX + 1 and not _OF_AN_APP.search(path)
        if is_prefix and not self.match(path[path.rfind("/", 0, -1) : -1]):  # unlike /ready/
            return path[:-1], self._root, {}
        return "", None, {}
