"""Takes the requests of the Pusher port through the same steps: route, authorize, read the body, handle, respond.

A route's handler gets all its requests of one poll at once. Only one that is a coroutine gets a task for each.

A process that is behind may not know a new app. So a request is refused for its app only after a read index, for which
it waits. Then it begins again. So does a request whose token has to wait for its identity provider's keys, and
an event stream that starts with the newest events.

A request may wait as long as a command. So its deadline moves while a shard works on long entries.

A proxy may leave its prefix on a path: `/ws/apps/1/events` is routed as `/apps/1/events`.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from math import inf
from typing import Any, Protocol, TypeAlias, cast
from urllib.parse import unquote

import msgspec
import structlog
from starlette.routing import compile_path

from riverbus import limits
from riverbus._native import Request
from riverbus.core.delivery.starts import shards_of
from riverbus.core.model.counters import API_UNSIGNED, EVENT_LARGE, EVENTS_FAST, WEB_OVERLOADED
from riverbus.core.model.shares import Shares, room_of
from riverbus.core.model.tenants import OUTSIDE
from riverbus.core.pusher.publishing import BadRequest
from riverbus.core.pusher.service import PusherService
from riverbus.messages import BusError
from riverbus.messages.pusher import App
from riverbus.messages.refusals import Cause, Reason
from riverbus.runtime.clients.passive_checks import ProxyWatch
from riverbus.runtime.config.units import Address
from riverbus.runtime.http_server import HttpServer, connection_of
from riverbus.runtime.pusher import responses
from riverbus.runtime.pusher.input_scheduler import InputScheduler
from riverbus.runtime.pusher.request_scheduler import RequestScheduler
from riverbus.runtime.pusher.responses import Response
from riverbus.runtime.turn import Turn

ANSWER_S = 1.0  # if a handler takes so much longer than a command may wait, the client gets a 504
GET = ("GET", "HEAD")
POST = ("POST",)
HEALTH_CHECK = (*GET, "OPTIONS")  # for health checks: HAProxy uses OPTIONS by default
PREFIX_SEGMENTS_MAX = 8  # each costs an attempt with every route
_PATHS_CACHED = 4 * limits.APPS_MAX  # each app's backend repeats a few paths
CACHED_PATH_LENGTH_MAX = 128  # so that those paths take a few megabytes at most
_SMALL_BODY_BYTES = limits.API_BODIES_BYTES_MAX // limits.API_REQUESTS_MAX  # such bodies can't fill their budget
_OF_AN_APP = re.compile("/(?:apps?|sse)/[^/]")  # a wrong path of these must not pass for a prefix
_DROPS = {401: API_UNSIGNED, 413: EVENT_LARGE, 429: EVENTS_FAST}
# The crate words what is wrong with a request's bytes, and gives a status.
FAULTS = {
    cause.status: cause
    for cause in (
        Cause.HTTP_INVALID,
        Cause.HTTP_TOO_SLOW,
        Cause.URL_TOO_LONG,
        Cause.EXPECT_UNSUPPORTED,
        Cause.HEADERS_TOO_LONG,
        Cause.INTERNAL_ERROR,
        Cause.HTTP_UNSUPPORTED,
        Cause.HTTP_VERSION_UNSUPPORTED,
    )
}
log = structlog.get_logger()

# It responds to each exchange, now or later.
Handler: TypeAlias = Callable[[Sequence["Exchange"]], None]
# For `one_by_one`. If it returns None, it calls `Exchange.respond` later. It may raise BadRequest or BusError.
Responder: TypeAlias = Callable[["Exchange"], Response | Awaitable[Response] | None]


@dataclass(eq=False, slots=True)
class Route:
    path: str
    methods: Sequence[str]
    handle: Handler
    body_max: int = 0  # with 0, the handler does not wait for the body
    authorize: Callable[[Exchange], None] | None = None  # runs before the body is read, and raises BadRequest
    verify: Callable[[Exchange], None] | None = None  # runs when the body is complete, and raises BadRequest
    is_counted: bool = False  # its responses, errors too, count as those of the API
    failure: Callable[[Exception], Response] = responses.failure
    waits: int = 1  # how many times its handler may wait as long as a command may
    # Whether a GET asks for a lasting connection, and so waits behind others. Its handler must call `overload_error`.
    is_newcomer: Callable[[Exchange], bool] | None = None

    def serve(self, exchanges: Sequence[Exchange]) -> None:
        try:
            self.handle(exchanges)
        except Exception as error:  # noqa: BLE001
            for exchange in exchanges:
                exchange.fail(error)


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
        """Compiles the routes' paths. `missing` is the route of all other paths."""
        self._missing = missing
        self.find_short = lru_cache(_PATHS_CACHED)(self.find)
        self._patterns = [(compile_path(route.path)[0], route) for route in routes if route.path != "/"]
        self._root = next(route for route in routes if route.path == "/")

    def match(self, path: str) -> tuple[Route, dict[str, str]] | None:
        """The route of a path without a prefix, and its parameters."""
        for pattern, route in self._patterns:
            if found := pattern.fullmatch(path):
                return route, found.groupdict()
        return None

    def find(self, escaped: str) -> Target:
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
        is_folder = path.endswith("/") and is_prefix(path[:-1])
        if is_folder and not self.match(path[path.rfind("/", 0, -1) : -1]):  # unlike /ready/
            return path[:-1], self._root, {}
        return "", self._missing, {}


def is_prefix(path: str) -> bool:
    """Can a proxy have left this in front of a route?"""
    return path.count("/") <= PREFIX_SEGMENTS_MAX and not _OF_AN_APP.search(path)


class Port(Protocol):
    """What the requests of the Pusher port share (server.py)."""

    http: HttpServer
    proxy_watch: ProxyWatch
    pusher: PusherService
    scheduler: InputScheduler
    requests: RequestScheduler
    bodies: Shares  # the bytes of large bodies whose requests have no response yet
    turn: Turn

    def route(self, request: Request) -> Target: ...

    def screen(self, exchange: Exchange) -> None: ...

    def address_of(self, exchange: Exchange) -> Address: ...

    def app_asked_for(self, exchange: Exchange) -> App | None: ...

    def on_refused(self, exchange: Exchange, reason: Reason) -> None: ...


class _MayBeBehind(Exception):
    """Raised if this process may not know the newest apps, so that the request waits for a read index.

    Its argument, if any, says for how many seconds a process without an access lease should keep trying.
    """


class _TokenNotReady(Exception):
    """Raised with an app and a token, so that the request waits until that token can be judged."""


class _MayLackEvents(Exception):
    """Raised with a list of shards, so that the request waits for their read indexes."""


_NOWHERE = Target(Route("", (), lambda _: None))  # of a request that is refused before it is routed


class Exchange(msgspec.Struct, eq=False):
    """A request on its way to a response."""

    port: Port
    request: Request
    target: Target
    app: App = cast("App", None)  # the route's `authorize` sets these three
    query: dict[str, str] = {}
    subject: Any = None  # what the request is about, if its route needs that
    is_authorized: bool = False
    is_dispatched: bool = False
    has_caught_up: bool | None = None  # whether it got the read index for which it has waited
    has_all_events: bool | None = None  # likewise, for the shards of its channels
    has_queued: bool = False  # as a newcomer. If it begins again, it does not wait a second time
    is_turned_away: bool = False
    has_awaited_token: bool = False
    token_error: Reason | None = None  # why its token can't be judged even then
    wait_s: float = 0.0  # the wait of commands that its deadline allows for
    counted_bytes: int = 0  # in `Port.bodies`
    is_queued: bool = False  # it waits in `Port.requests`
    is_charged: bool = False  # it holds a part of the window there
    lacks_file: bool = False  # file descriptors are short, so it needs the place of another app's client

    def is_waiting(self) -> bool:
        """True until the request has a response, such as a 504, or its connection is lost."""
        return not self.request.is_answered and not self.request.connection.transport.is_closing()

    def respond(self, response: Response) -> None:
        respond([self], [response])

    def fail(self, error: Exception) -> None:
        if isinstance(error, BadRequest | BusError | TimeoutError):
            self.respond(self.target.route.failure(error))
        elif isinstance(error, _MayBeBehind | _TokenNotReady | _MayLackEvents):
            self.is_dispatched = True
            self.request.set_deadline(inf)
            self.request.connection.transport.pause_reading()  # nobody has signed for its body
            self.port.http.spawn(_WAITS[type(error)](self, *error.args))
        else:
            log.error("an HTTP request failed", route=self.target.route.path, exc_info=error)
            self.request.keep_alive = False
            self.respond(responses.refused(Cause.INTERNAL_ERROR(problem="Internal Server Error")))


class _Newcomer:
    """A request for a WebSocket or an event stream, until its turn. Its connection is read, to see if it leaves."""

    __slots__ = ("_app_id", "_connection", "_exchange")

    def __init__(self, exchange: Exchange) -> None:
        self._exchange = exchange
        self._connection = connection_of(exchange.request)
        app = exchange.port.app_asked_for(exchange)
        self._app_id = OUTSIDE if app is None else app.id

    def arrive(self) -> None:
        self._exchange.has_queued = True
        self._connection.watch(self._on_gone)
        self._exchange.port.scheduler.arrive(self, self._app_id)

    def admit(self) -> None:
        self._end_wait()

    def turn_away(self) -> None:
        self._exchange.is_turned_away = True
        self._end_wait()  # its handler knows which refusal makes the client come back

    def _end_wait(self) -> None:
        self._connection.watch(None)
        _handle_paced(self._exchange)

    def _on_gone(self) -> None:
        self._connection.watch(None)
        self._exchange.port.scheduler.leave(self, self._app_id)
        self._exchange.fail(BadRequest(Cause.CLIENT_GONE()))


def serve(port: Port, requests: Sequence[Request]) -> None:
    """Routes the requests that are new or have changed, and handles the ready ones in a batch for each route."""
    batches: dict[Route, list[Exchange]] = {}
    for request in requests:
        if request.fault is not None:
            _on_fault(request.state or Exchange(port, request, _NOWHERE), *request.fault)
            continue
        if (exchange := request.state) is None:
            exchange = request.state = Exchange(port, request, port.route(request))
            if port.proxy_watch.is_due:
                port.screen(exchange)
        if not exchange.is_dispatched:
            batches.setdefault(exchange.target.route, []).append(exchange)
    for route, exchanges in batches.items():
        if not (ready := _admit(port, route, exchanges)):
            continue
        if route.is_counted and port.pusher.app_count > 1:
            port.requests.submit(ready)
        else:
            route.serve(ready)


def knows_apps(exchange: Exchange) -> bool:
    """Does this process know all changes of apps from before the request? Ask before anything is written or counted.

    The first call raises an exception for `Exchange.fail`, and the request begins again when there is an answer.
    """
    if exchange.has_caught_up is None:
        raise _MayBeBehind
    return exchange.has_caught_up


def confirm_apps(exchange: Exchange) -> None:
    """Like `knows_apps`. Raises BadRequest if it does not."""
    if not knows_apps(exchange):
        raise BadRequest(Cause.APP_UNCONFIRMED())


def holds_lease(exchange: Exchange, patience_s: float = 0.0) -> bool:
    """True if this process knows all changes of access that it must (core/sessions/access_lease.py).

    Call it within a turn. Like `knows_apps`, it may raise an exception so that the request waits for a read index.
    A failed read index is retried for `patience_s`.
    """
    lease = exchange.port.pusher.registry.access_lease
    if lease.use():
        return True
    if exchange.has_caught_up is None:
        raise _MayBeBehind(patience_s)
    return lease.is_held


def token_error(exchange: Exchange, app: App, token: str) -> Reason | None:
    """Returns why a request's token can't be judged now, or None. Call it within a turn.

    If the token has to wait, this raises an exception for `Exchange.fail`, and the request begins again afterwards.
    """
    if not exchange.has_awaited_token and not exchange.port.pusher.token_waits.is_ready(app, token):
        raise _TokenNotReady(app, token)
    return exchange.token_error


def has_all_events(exchange: Exchange, channels: Iterable[bytes]) -> bool:
    """True if this process has every event of these channels that was acknowledged before the request.

    Like `knows_apps`, it may raise an exception so that the request waits for a read index.
    """
    backend = exchange.port.pusher.registry.backend
    shards = sorted({shard for channel in channels for shard in shards_of(backend, "bus", channel)})
    if shards and exchange.has_all_events is None:
        raise _MayLackEvents(shards)
    return exchange.has_all_events is not False


def overload_error(exchange: Exchange, address: str) -> Reason | None:
    """Counts and returns the refusal of a newcomer for which this process has no time. Returns None for others."""
    if not exchange.is_turned_away:
        return None
    exchange.port.pusher.registry.counters.drop(WEB_OVERLOADED, address)
    return Cause.NODE_OVERLOADED()


async def _wait_for_token(exchange: Exchange, app: App, token: str) -> None:
    port = exchange.port
    exchange.token_error = await port.turn.call(port.pusher.token_waits.wait, app, token)
    exchange.has_awaited_token = True
    _begin_again(exchange)


async def _catch_up(exchange: Exchange, patience_s: float = 0.0) -> None:
    pusher, loop = exchange.port.pusher, asyncio.get_running_loop()
    give_up_at = loop.time() + patience_s
    while exchange.has_caught_up is None:
        try:
            await exchange.port.turn.call(pusher.catch_up)
            exchange.has_caught_up = True
        except BusError:
            if loop.time() >= give_up_at or pusher.registry.access_lease.is_held or not exchange.is_waiting():
                exchange.has_caught_up = False
            else:
                await asyncio.sleep(limits.STREAM_RETRY_S)
    _begin_again(exchange)


async def _wait_for_events(exchange: Exchange, shards: list[int]) -> None:
    port = exchange.port
    try:
        await port.turn.call(port.pusher.registry.backend.await_read_index, shards)
        exchange.has_all_events = True
    except BusError:
        exchange.has_all_events = False
    _begin_again(exchange)


_WAITS: dict[type[Exception], Callable[..., Coroutine[Any, Any, None]]] = {
    _MayBeBehind: _catch_up,
    _TokenNotReady: _wait_for_token,
    _MayLackEvents: _wait_for_events,
}


def _begin_again(exchange: Exchange) -> None:
    port, request = exchange.port, exchange.request
    _count_body(exchange, 0)
    if not request.connection.transport.is_closing():
        request.connection.transport.resume_reading()
        request.connection.apply_backpressure()
    if not request.is_answered:
        request.state = Exchange(
            port,
            request,
            port.route(request),
            has_caught_up=exchange.has_caught_up,
            has_all_events=exchange.has_all_events,
            has_queued=exchange.has_queued,
            has_awaited_token=exchange.has_awaited_token,
            token_error=exchange.token_error,
        )
        serve(port, [request])


def respond(exchanges: Sequence[Exchange], outcomes: Sequence[Response]) -> None:
    """Sends each request its response, and counts it.

    Only the first response to a request counts: a handler's may come after the deadline.
    """
    port, answers = exchanges[0].port, []
    counters = port.pusher.registry.counters
    for exchange, response in zip(exchanges, outcomes, strict=True):
        request, status = exchange.request, response.status
        if exchange.counted_bytes:
            _count_body(exchange, 0)
        if exchange.is_charged:
            port.requests.release(exchange)
        if exchange.target.route.is_counted and not request.is_answered:
            counters.api_answers[f"{status}"] += 1
            if status in _DROPS:
                counters.drop(_DROPS[status], port.address_of(exchange).host)
        if response.reason is not None and not request.is_answered:
            port.on_refused(exchange, response.reason)
        answers.append((request, status, response.lines(request), response.body))
    port.http.service.respond(answers)


def one_by_one(responder: Responder) -> Handler:
    """Makes a handler of batches that calls `responder` for each request.

    It is for a route whose requests have no work in common.
    """

    def handle(exchanges: Sequence[Exchange]) -> None:
        for exchange in exchanges:
            try:
                if isinstance(response := responder(exchange), Response):
                    exchange.respond(response)
                elif response is not None:
                    respond_later(exchange, response)
            except Exception as error:  # noqa: BLE001 - no request may stop the node
                exchange.fail(error)

    return handle


def respond_later(exchange: Exchange, response: Awaitable[Response]) -> None:
    exchange.request.set_deadline(inf)  # the task keeps the time, also for a client that has gone
    exchange.port.http.spawn(_respond_with(exchange, response))


def _admit(port: Port, route: Route, exchanges: Sequence[Exchange]) -> list[Exchange]:
    """Authorizes a route's requests, and returns those that can be handled now.

    The others are refused, or wait for their bodies or their turn.
    """
    wait_s = port.pusher.registry.backend.wait_s
    service, answer_s, ready = port.http.service, _answer_s(route, wait_s), []
    is_shared = port.pusher.app_count > 1
    for exchange in exchanges:
        request, is_new = exchange.request, not exchange.is_authorized
        try:
            if is_new and route.authorize is not None:
                route.authorize(exchange)
                if is_shared and exchange.app and not (connection := connection_of(request)).app_id:
                    connection.charge_to(exchange.app.id)
            exchange.is_authorized = True
            if route.body_max:
                if is_new and not request.is_complete:
                    _await_body(request, route)
                if request.body_bytes > route.body_max:
                    raise _too_large(route)
                if request.body_bytes > _SMALL_BODY_BYTES or service.body_bytes > limits.API_BODIES_BYTES_MAX:
                    _admit_body(exchange)
                if not request.is_complete:
                    continue
            if route.verify is not None:
                route.verify(exchange)
        except Exception as error:  # noqa: BLE001
            exchange.fail(error)
            continue
        exchange.is_dispatched = True
        exchange.wait_s = wait_s
        # A crowd of new clients is paced, and neither publishes nor health checks wait for it.
        if request.method == "GET" and route.methods != HEALTH_CHECK:
            request.set_deadline(inf)
            if route.is_newcomer is not None and route.is_newcomer(exchange) and not exchange.has_queued:
                _Newcomer(exchange).arrive()
            else:
                act = partial(_handle_paced, exchange)
                port.scheduler.submit(request.connection.transport, act, _app_id_of(exchange))
        else:
            request.set_deadline(answer_s)
            ready.append(exchange)
    return ready


def _admit_body(exchange: Exchange) -> None:
    """Counts what has arrived of a request's body. Raises BadRequest if its app has no room for that."""
    port, size = exchange.port, exchange.request.body_bytes
    _count_body(exchange, size)
    held, total = port.bodies.held_by(_app_id_of(exchange)) - size, port.http.service.body_bytes - size
    if size > room_of(held, total, limits.API_BODIES_BYTES_MAX, port.pusher.app_count):
        raise BadRequest(Cause.NODE_BUSY())


def _count_body(exchange: Exchange, size: int) -> None:
    exchange.port.bodies.add(_app_id_of(exchange), size - exchange.counted_bytes)
    exchange.counted_bytes = size


def _app_id_of(exchange: Exchange) -> str:
    return exchange.app.id if exchange.app else OUTSIDE


def _await_body(request: Request, route: Route) -> None:
    """Sets the deadline for a request's body, and lets the client send it. Raises BadRequest if it is too large."""
    if int(request.headers.get(b"content-length", b"").lstrip(b"0") or 0) > route.body_max:
        raise _too_large(route)
    request.set_deadline(limits.API_BODY_S)
    request.send_continue()


def _handle_paced(exchange: Exchange) -> None:
    request = exchange.request
    request.connection.apply_backpressure()  # `InputScheduler` resumes reading
    if not exchange.is_waiting():
        exchange.fail(BadRequest(Cause.CLIENT_GONE()))
    else:
        request.set_deadline(_answer_s(exchange.target.route, exchange.wait_s))
        exchange.target.route.serve([exchange])


def _on_fault(exchange: Exchange, status: int, text: str) -> None:
    """Responds with an error to a request that is malformed or has timed out.

    If the client has left and a handler has the request, the handler goes on, and its response is counted.
    """
    is_late = status == 504 and exchange.is_dispatched
    if is_late and exchange.is_queued:
        exchange.port.requests.give_up(exchange)
    elif is_late and (more_s := _extend(exchange)):
        exchange.request.set_deadline(more_s)
    elif not exchange.is_dispatched or not exchange.request.connection.transport.is_closing():
        exchange.fail(TimeoutError() if status == 504 else BadRequest(FAULTS[status](problem=text)))


def _answer_s(route: Route, wait_s: float) -> float:
    return route.waits * wait_s + ANSWER_S


def _extend(exchange: Exchange) -> float:
    """Gives a late request the seconds by which the wait of commands has grown, and returns them."""
    before_s = exchange.wait_s
    exchange.wait_s = max(before_s, exchange.port.pusher.registry.backend.wait_s)
    return exchange.wait_s - before_s


def _too_large(route: Route) -> BadRequest:
    return BadRequest(Cause.BODY_TOO_LARGE(most=route.body_max))


async def _respond_with(exchange: Exchange, response: Awaitable[Response]) -> None:
    """Responds with the result of a handler's coroutine, or cancels that at the request's deadline."""
    handling = asyncio.ensure_future(response)
    left_s = _answer_s(exchange.target.route, exchange.wait_s)
    try:
        while left_s and not handling.done():
            await asyncio.wait([handling], timeout=left_s)
            left_s = _extend(exchange)
        if handling.done():
            exchange.respond(handling.result())
        else:
            exchange.fail(TimeoutError())
    except Exception as error:  # noqa: BLE001
        exchange.fail(error)
    finally:
        handling.cancel()
