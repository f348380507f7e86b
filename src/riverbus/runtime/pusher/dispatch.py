"""Takes each request of the Pusher port through the same steps: route, authorize, read the body, handle, respond.

The steps are callbacks. Only a handler that is a coroutine gets a task.

A proxy may leave its prefix on a path: `/ws/apps/1/events` is routed as `/apps/1/events`.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import lru_cache, partial
from math import inf
from typing import NamedTuple, Protocol
from urllib.parse import unquote

import msgspec
import structlog
from starlette.routing import compile_path

from riverbus import limits
from riverbus.core.model.counters import API_CROWDED
from riverbus.core.pusher.publishing import BadRequest
from riverbus.core.pusher.service import PusherService
from riverbus.messages import BusError
from riverbus.messages.pusher import App
from riverbus.runtime.config.units import Address
from riverbus.runtime.http_server import HttpConnection, HttpServer
from riverbus.runtime.pusher import responses
from riverbus.runtime.pusher.pace import Pace
from riverbus.runtime.pusher.responses import Response
from riverbus.wire.http import HttpRefusal, Request

ANSWER_S = 1.0  # if a handler takes so much longer than a command may wait, the client gets a 504
GET = ("GET", "HEAD")
POST = ("POST",)
PROBE = (*GET, "OPTIONS")  # for health checks: HAProxy uses OPTIONS by default
PREFIX_SEGMENTS_MAX = 8  # each costs an attempt with every route
_PATHS_CACHED = 32  # backends repeat a few paths
_OF_AN_APP = re.compile("/(?:apps?|sse)/[^/]")  # a wrong path of these must not pass for a prefix
log = structlog.get_logger()

# A handler that returns None calls `Exchange.respond` later. It may raise BadRequest or BusError.
Handler = Callable[["Exchange"], Response | Awaitable[Response] | None]


class Route(NamedTuple):
    path: str
    methods: Sequence[str]
    handle: Handler
    body_max: int = 0  # with 0, the handler does not wait for the body
    authorize: Callable[[Exchange], None] | None = None  # runs before the body is read, and raises BadRequest
    observe: Callable[[Exchange, Response], None] | None = None  # sees every response, errors too


class Target(msgspec.Struct, frozen=True):
    """What a request's path leads to."""

    route: Route
    path: str = ""  # unescaped
    prefix: str = ""  # of the path, left there by a proxy
    params: Mapping[str, str] = {}
    # Libraries sign the path with or without a proxy's prefix, and with or without its percent escapes.
    spellings: Sequence[str] = ()


class Router:
    def __init__(self, routes: Sequence[Route], missing: Route) -> None:
        """`missing` is the route of all other paths."""
        self._missing = missing
        self.find = lru_cache(_PATHS_CACHED)(self._find)
        self._patterns = [(compile_path(route.path)[0], route) for route in routes if route.path != "/"]
        self._root = next(route for route in routes if route.path == "/")

    def match(self, path: str) -> tuple[Route, dict[str, str]] | None:
        """The route of a path without a prefix, and its parameters."""
        for pattern, route in self._patterns:
            if found := pattern.fullmatch(path):
                return route, found.groupdict()
        return None

    def _find(self, escaped: str) -> Target:
        prefix, route, params = self._split(path := unquote(escaped))
        spellings = dict.fromkeys((path.removeprefix(prefix), path, escaped.removeprefix(prefix), escaped))
        return Target(route, path, prefix, params, tuple(spellings))

    def _split(self, path: str) -> tuple[str, Route, dict[str, str]]:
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
        return "", self._missing, {}


class Port(Protocol):
    """What the connections of the Pusher port share (server.py)."""

    pusher: PusherService
    pace: Pace
    body_bytes: int

    def route(self, request: Request) -> Target: ...

    def address_of(self, exchange: Exchange) -> Address: ...


class Exchange:
    """A request on its way to a response."""

    __slots__ = ("app", "body_bytes", "connection", "is_dispatched", "query", "request", "target")
    app: App  # the route's `authorize` sets these two
    query: dict[str, str]

    def __init__(self, connection: PusherConnection, request: Request, target: Target) -> None:
        self.connection = connection
        self.request = request
        self.target = target
        self.body_bytes = 0  # its share of `Port.body_bytes`
        self.is_dispatched = False

    def respond(self, response: Response, unsent: dict[asyncio.Transport, bytes] | None = None) -> None:
        """Only the first response counts: a handler's may come after the deadline.

        It may be left in `unsent`, which the caller writes before it returns to the event loop.
        """
        request, connection = self.request, self.connection
        if request.is_answered:
            return
        connection.exchange = None
        connection.port.body_bytes -= self.body_bytes
        if (observe := self.target.route.observe) is not None:
            observe(self, response)
        if unsent is not None and request.keep_alive:
            unsent[connection.transport] = response.encode(request)
        else:
            connection.transport.write(response.encode(request))
        request.body.clear()
        connection.finish(request)

    def fail(self, error: Exception) -> None:
        if isinstance(error, BadRequest | BusError | TimeoutError):
            self.respond(responses.failure(error))
        else:
            log.error("an HTTP request failed", route=self.target.route.path, exc_info=error)
            self.request.keep_alive = False
            self.respond(responses.text(500, "Internal Server Error"))


class PusherConnection(HttpConnection):
    """A connection to the Pusher port, until it becomes a WebSocket or an event stream."""

    def __init__(self, port: Port, server: HttpServer) -> None:
        super().__init__(server)
        self.port = port
        self.exchange: Exchange | None = None

    def serve(self, request: Request) -> None:
        port, exchange = self.port, self.exchange
        is_new = exchange is None
        if exchange is None:
            exchange = self.exchange = Exchange(self, request, port.route(request))
        elif exchange.is_dispatched:
            return
        route = exchange.target.route
        try:
            if is_new and route.authorize is not None:
                route.authorize(exchange)
            if route.body_max:
                if is_new and not request.is_complete:
                    self._await_body(request, route)
                size = len(request.body)
                port.body_bytes += size - exchange.body_bytes
                exchange.body_bytes = size
                if size > route.body_max:
                    raise _too_large(route)
                if port.body_bytes > limits.API_BODIES_BYTES_MAX:
                    raise BadRequest(503, "this node has too many requests under way")
                if not request.is_complete:
                    return
        except Exception as error:  # noqa: BLE001 - no request may stop the node
            exchange.fail(error)
            return
        exchange.is_dispatched = True
        if request.method == "GET":  # a storm of new clients is paced, and backends that publish do not wait for it
            self.set_timeout(inf)
            port.pace.hear(self.transport, partial(self._handle_paced, exchange))
        else:
            self._handle(exchange)

    def _await_body(self, request: Request, route: Route) -> None:
        """Raises BadRequest."""
        if int(request.headers.get(b"content-length", b"").lstrip(b"0") or 0) > route.body_max:
            raise _too_large(route)
        self.set_timeout(limits.API_BODY_S)
        if request.header(b"expect").lower() == "100-continue":
            self.transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")

    def _handle_paced(self, exchange: Exchange) -> None:
        self.restore_backpressure()  # `Pace` resumes reading
        if self.transport.is_closing() or exchange.request.is_answered:
            exchange.fail(BadRequest(400, "the client has gone"))
        else:
            self._handle(exchange)

    def _handle(self, exchange: Exchange) -> None:
        try:
            response = exchange.target.route.handle(exchange)
        except Exception as error:  # noqa: BLE001
            exchange.fail(error)
            return
        timeout_s = self.port.pusher.registry.backend.wait_s + ANSWER_S
        if isinstance(response, Response):
            exchange.respond(response)
        elif response is not None:
            self.set_timeout(inf)
            task = self._loop.create_task(_respond_with(exchange, response, timeout_s))
            self.server.tasks.add(task)
            task.add_done_callback(self.server.tasks.discard)
        elif self.exchange is exchange:
            self.set_timeout(timeout_s)

    def on_timeout(self) -> None:
        if self.exchange is None:
            super().on_timeout()
        elif self.exchange.is_dispatched:
            self.exchange.fail(TimeoutError())
        else:
            self.refuse(HttpRefusal(408, f"the request's body has not arrived within {limits.API_BODY_S:g} s"))

    def refuse(self, refusal: HttpRefusal) -> None:
        if self.exchange is None:
            super().refuse(refusal)
        else:
            self.exchange.request.keep_alive = False
            self.exchange.fail(BadRequest(refusal.status, refusal.text))

    def on_evicted(self) -> None:
        self.port.pusher.registry.counters.drop(API_CROWDED, self.peer.host)
        super().on_evicted()

    def detach(self) -> None:
        if self.exchange is not None and not self.exchange.is_dispatched:
            self.exchange.fail(BadRequest(400, "the request has no end"))
        self.exchange = None
        super().detach()


def _too_large(route: Route) -> BadRequest:
    return BadRequest(413, f"a request's body has at most {route.body_max} bytes")


async def _respond_with(exchange: Exchange, response: Awaitable[Response], timeout_s: float) -> None:
    try:
        async with asyncio.timeout(timeout_s):
            exchange.respond(await response)
    except Exception as error:  # noqa: BLE001
        exchange.fail(error)
