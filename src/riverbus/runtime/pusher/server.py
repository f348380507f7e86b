"""The Pusher port (`http.listen`), for WebSocket clients, event streams and their backends.

A connection that asks for a WebSocket or an event stream changes its protocol (connection.py), so that an event is
written to thousands of clients without a task or a copy for each. All other requests are for the HTTP API (api.py),
streams (runtime/streams/), health checks and the built-in app's chat (demo.py).
"""

from __future__ import annotations

import asyncio
import re
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from math import inf
from random import randrange
from urllib.parse import parse_qsl, unquote

from msgspec.structs import replace

from riverbus import limits
from riverbus._native import Intake, Request
from riverbus.core.access.tokens import bearer_of
from riverbus.core.model.counters import API_CROWDED, CLIENTS_MEMORY, NODE_UNFIT, WEB_FULL, WEB_OVERSIZED, WEB_REFUSED
from riverbus.core.model.membership import name_of
from riverbus.core.model.shares import Shares
from riverbus.core.model.tenants import OUTSIDE
from riverbus.core.pusher import admissions, displacement, grants, listeners
from riverbus.core.pusher.listeners import Admitted, Credentials
from riverbus.core.pusher.session import WebSession
from riverbus.messages.event_streams import id_bytes_max
from riverbus.messages.pusher import App, BadRequest, Failure, failure_of
from riverbus.messages.refusals import Cause, Reason
from riverbus.runtime.clients.balancers import Balancers
from riverbus.runtime.clients.passive_checks import Observation, PortSwitch, ProxyWatch, switch_ports
from riverbus.runtime.config.added_apps import read_app
from riverbus.runtime.config.sections import Config
from riverbus.runtime.config.units import Address, Network
from riverbus.runtime.descriptors import are_short
from riverbus.runtime.http_server import HttpServer, Settings, connection_of
from riverbus.runtime.pusher import demo, dispatch, handshake, origins, refusals
from riverbus.runtime.pusher.api import Api
from riverbus.runtime.pusher.connection import WebConnection, receive
from riverbus.runtime.pusher.dispatch import GET, HEALTH_CHECK, Exchange, Handler, Route, Router, Target, one_by_one
from riverbus.runtime.pusher.drain import Period, end_gradually, period_of
from riverbus.runtime.pusher.input_scheduler import InputScheduler
from riverbus.runtime.pusher.jwks import JwksFetcher
from riverbus.runtime.pusher.oversized import OversizedStarts
from riverbus.runtime.pusher.request_scheduler import RequestScheduler
from riverbus.runtime.pusher.responses import (
    EVENT_STREAM,
    HEALTHY,
    UNCACHED,
    Response,
    error_header,
    json,
    preflight,
    refused,
    text,
)
from riverbus.runtime.pusher.webhooks import HttpPoster
from riverbus.runtime.security.tls import Certificates
from riverbus.runtime.streams.responses import METHODS
from riverbus.runtime.streams.responses import failure as stream_failure
from riverbus.runtime.streams.routes import FOLDER, NO_APP, StreamRoutes
from riverbus.runtime.turn import Core, Turn
from riverbus.wire import event_stream
from riverbus.wire.pusher.deflate import Deflater
from riverbus.wire.pusher.encoder import PusherEncoder, encoders_for

_WEBSOCKET = re.compile(r"/app/[^/]+\Z")
# The retry time of an event stream: each client gets its own, so they don't all return at once.
_RETRY_MS = (1000, 3000)
_STREAM = Response(200, b"", EVENT_STREAM, (f"{UNCACHED}, no-transform", "x-accel-buffering: no"))
# Most proxies give up an idle connection after 60 s.
_SETTINGS = Settings(
    limits.HTTP_HEAD_BYTES_MAX, max(limits.API_BODY_BYTES_MAX, limits.STREAM_BODY_BYTES_MAX), idle_s=75.0
)
_NO_ROUTE = refused(Cause.PATH_UNKNOWN())
_NOT_READY = replace(refused(Cause.NODE_NOT_READY(), UNCACHED), body=b"not ready")  # probes may compare it
_MISSING = Route("", (), one_by_one(lambda _: _NO_ROUTE))
_STOPS = failure_of(Cause.NODE_STOPS())
_HEAD_TOO_LONG = (414, 431)
_UNAVAILABLE = (503, 504)
_NO_ROOM = 507
_ABOUT_S = 1.0
_IDLE_S = 1.0  # a draining node then closes idle HTTP connections; until then, it closes each after a response


class PusherServer:
    def __init__(
        self,
        core: Core,
        turn: Turn,
        web_clients_max: int,
        proxies: Sequence[Network] = (),
        *,
        posts_hooks: bool = True,
        compresses: bool = False,
        has_balancers: bool = False,
    ) -> None:
        """Makes the server and its routes.

        The X-Forwarded-For headers of `proxies` are trusted. Only nodes post webhooks, and fetch providers' keys.
        `has_balancers` means that the port expects the PROXY protocol.
        """
        self._core = core
        self._posts_hooks = posts_hooks
        self.turn = turn
        self.pusher = core.pusher
        self.loop = asyncio.get_running_loop()
        self.scheduler = InputScheduler(self.loop, self.pusher.events_in_flight, lambda: self.pusher.app_count)
        self.requests = RequestScheduler(self.loop, core)
        self.bodies = Shares()
        self.oversized = OversizedStarts()
        self.intake = Intake(receive, sys.maxsize)  # of the WebSockets
        self.web_clients_max = web_clients_max
        self.proxies = proxies
        self._deflater = Deflater(self.loop.call_soon) if compresses else None
        self.is_about_to_drain = False
        self._is_ending_sessions = False  # the drain has begun to disconnect browsers
        self.proxy_watch = ProxyWatch(self.loop.time, has_balancers)
        self.observation = Observation()  # as of the last tick
        self._refuses_connections = False
        serve = partial(dispatch.serve, self)
        self.http = HttpServer(serve, _SETTINGS, limits.API_REQUESTS_MAX, self._on_evicted, answers_plain_checks=True)
        self._about: dict[str, object] = {}
        self._about_until = -inf
        self._poster: HttpPoster | None = None
        self._jwks = JwksFetcher(turn)
        if posts_hooks:
            self.pusher.provider_keys.fetch = self._jwks.fetch
        self._encoders: dict[str, tuple[PusherEncoder, PusherEncoder]] = {}  # by the app's key
        open_websockets = one_by_one(partial(self._hand_over, self._open_websocket))
        open_streams = one_by_one(partial(self._hand_over, self._open_stream))
        self._websocket = Route("/app/{key}", GET, open_websockets, is_newcomer=lambda _: True)
        self._stream = Route("/sse/{key}/{channel}", GET, open_streams, is_newcomer=lambda _: True)
        demos = demo.routes(core, turn, lambda: self.about)
        checks = [  # at Reverb's and soketi's paths. The port is public, so they give no details.
            Route("/up", HEALTH_CHECK, one_by_one(lambda _: json({"health": "OK"}, UNCACHED))),
            Route("/ready", HEALTH_CHECK, one_by_one(self._readiness)),
            Route("/accept-traffic", HEALTH_CHECK, one_by_one(self._readiness)),
        ]
        for route in (*checks, *demos):
            if route.methods == HEALTH_CHECK:
                route.handle = partial(self._answer_checks, route.handle)
        self.api = Api(core, turn)
        self._router = Router([*self.api.routes, *checks, *demos, self._stream], _MISSING)
        self._streams = StreamRoutes(self, core)
        self.pusher.on_apps, self.pusher.added.read = self._on_apps, read_app
        self._on_apps(list(self.pusher.apps), ())

    @property
    def about(self) -> dict[str, object]:
        """Returns the node's name, process id and Redis port, for the demos. A gateway names its present home."""
        if (now := self.loop.time()) >= self._about_until:
            shown, node = self._core.access().config(), name_of(self._core.topology().node)
            self._about = {"node": node, "process": int(shown.get("process-id", 0)), "redis": shown.get("port")}
            self._about_until = now + _ABOUT_S
        return self._about

    def configure(self, apps: Sequence[App]) -> None:
        self.turn.enter()
        self.pusher.configure(apps)

    def _on_apps(self, keys: Sequence[str], sessions: Sequence[WebSession]) -> None:
        for key in keys:
            if (app := self.pusher.apps.get(key)) is None:
                self._encoders.pop(key, None)
                continue
            self._encoders[key] = encoders_for(app, partial(admissions.id_writer, self.pusher, app.id))
            if app.webhooks and self._posts_hooks and self._poster is None:
                self._poster = self.pusher.hooks.poster = HttpPoster(self.turn)
        for session in sessions:
            if session.is_let_in and isinstance(session.output, WebConnection):
                session.output.update_limit()

    async def start(
        self, address: Address, certificates: Certificates | None, is_shared: bool, balancers: Balancers | None = None
    ) -> Address:
        """Listens for web clients and backends, and returns the bound address. Raises OSError."""
        return await self.http.start(address, certificates, is_shared, balancers)

    async def drain(self, config: Config, redis_drain: Awaitable[None]) -> None:
        await self.send_away(period_of(config, len(self.pusher.sessions)), config.http.drain_delay / 1000, redis_drain)

    async def send_away(self, period: Period, delay_s: float = 0, redis_drain: Awaitable[None] | None = None) -> None:
        """Stops accepting clients, and disconnects the present ones over `period`. They reconnect at once.

        A `delay_s` means that a proxy polls /ready. The check then fails for that long first, because a proxy may not
        repeat a POST that has met a closing port. The port also stays open until the browsers have left and
        `redis_drain` is done, because a proxy would take a closed port for a dead node and disconnect all clients.
        """
        if delay_s:
            self.is_about_to_drain = True
            await asyncio.sleep(delay_s)
            await self._end_gradually(period)
            if redis_drain is not None:
                await redis_drain
        self.http.drain()
        self._streams.end_waiting()
        self.loop.call_later(_IDLE_S, self.http.close_idle)
        answers_until = self.loop.time() + min(period.shortest_s, _IDLE_S)
        await self._end_gradually(period)
        # A backend's next request may be on its way, on a connection that it keeps alive.
        await self.http.wait_empty(answers_until - self.loop.time())

    async def _end_gradually(self, period: Period) -> None:
        self._is_ending_sessions = self.proxy_watch.is_due = True
        await end_gradually(list(self.pusher.sessions.values()), period, self._end, self._count_elsewhere)

    async def _count_elsewhere(self, app: App) -> int:
        everywhere, _ = await self.api.info.count_connections(app)
        return everywhere - self.pusher.traffic[app.id].connected

    def _end(self, sessions: Sequence[WebSession]) -> None:
        self.turn.enter()
        for session in sessions:
            session.fail(_STOPS)

    async def close(self) -> None:
        self._end(list(self.pusher.sessions.values()))
        self._streams.end_waiting()
        await self.http.close()
        await self._jwks.close()
        if self._poster is not None:
            await self._poster.close()

    def _on_evicted(self, peer: Address) -> None:
        self.pusher.registry.counters.drop(API_CROWDED, peer.host)

    def on_refused(self, exchange: Exchange, reason: Reason) -> None:
        status = reason.cause.status
        if not self.turn.has_begun:
            self.turn.enter()  # for the time
        if status in _HEAD_TOO_LONG:
            self.pusher.registry.counters.drop(WEB_OVERSIZED, self.address_of(exchange).host)
        elif status in (*_UNAVAILABLE, _NO_ROOM):
            self._send_elsewhere(exchange, status)
        refusals.note(exchange, status, reason)

    def _send_elsewhere(self, exchange: Exchange, status: int) -> None:
        """Closes the connection after a failure that another node may not have.

        A TCP balancer chooses a node only for a new connection. So a process that is not ready closes its idle ones
        too: a writer's lease would lapse while it tried each connection of its pool.
        """
        is_unavailable = status in _UNAVAILABLE
        is_unfit = self._core.is_unfit()
        if is_unavailable or is_unfit:
            exchange.request.keep_alive = False
        is_check = exchange.target.route.methods == HEALTH_CHECK  # it also fails at a node that still serves reads
        if is_unavailable and is_unfit and not is_check:
            self.http.close_idle_soon()

    def weigh(self, exchange: Exchange) -> None:
        """Counts a large response as unread, and aborts connections if too much is unread.

        Call it after the response.
        """
        app = self.app_asked_for(exchange)
        for connection in self.http.unread.add(connection_of(exchange.request), OUTSIDE if app is None else app.id):
            self.pusher.registry.counters.drop(CLIENTS_MEMORY, connection.peer.host)
            connection.transport.abort()

    # --- proxies without active health checks (clients/passive_checks.py) ---------------------------------------------

    def on_tick(self, resp: Sequence[PortSwitch]) -> None:
        """Makes the HTTP port and the Redis ports in `resp` refuse or accept connections, as the fitness requires."""
        watch, is_unfit = self.proxy_watch, self.pusher.registry.listeners.are_unwanted
        self.observation, watch.is_due = watch.observation._replace(is_unfit=is_unfit), True
        refuses = switch_ports(is_unfit, [self.observation], self.http.switches, resp)
        if refuses and not self._refuses_connections:
            self.http.close_idle()  # a proxy cannot retry a POST that it has sent on one of these connections
        self._refuses_connections = refuses

    def screen(self, exchange: Exchange) -> None:
        """Closes a new request's connection without a response, if its proxy should choose another node.

        A draining process does so only for browsers that it would disconnect again, and still serves other requests.
        """
        request, route = exchange.request, exchange.target.route
        if route.methods == HEALTH_CHECK:
            return
        is_unfit = self.pusher.registry.listeners.are_unwanted
        if not self.proxy_watch.inspect(request, is_unfit or self._is_ending_sessions):
            return
        if is_unfit or (self._is_ending_sessions and route in (self._websocket, self._stream)):
            self.turn.enter()
            self.pusher.registry.counters.drop(NODE_UNFIT, self.address_of(exchange).host)
            reason = Cause.NO_MAJORITY() if is_unfit else Cause.NODE_STOPS()
            refusals.note(exchange, failure_of(reason).code, reason)
            exchange.is_dispatched = True
            request.connection.transport.abort()

    def _answer_checks(self, handle: Handler, exchanges: Sequence[Exchange]) -> None:
        for exchange in exchanges:
            self.proxy_watch.on_health_check(exchange.request)
        handle(exchanges)

    # --- routing ------------------------------------------------------------------------------------------------------

    def route(self, request: Request) -> Target:
        if request.is_websocket:
            return Target(self._websocket)
        if request.method == "OPTIONS" and {b"origin", b"access-control-request-method"} <= request.headers.keys():
            return Target(_constant(preflight(request, METHODS) if FOLDER in request.path else preflight(request)))
        if FOLDER in request.path and (of_stream := self._streams.find(request)) is not None:
            return of_stream
        path = request.path
        target = (self._router.find_short if len(path) <= dispatch.CACHED_PATH_LENGTH_MAX else self._router.find)(path)
        if request.method in target.route.methods:
            return target
        return replace(target, route=self._explaining(request, target.path, target.route))

    def _explaining(self, request: Request, path: str, route: Route) -> Route:
        """A route that says what is wrong with the path or the method."""
        if route is _MISSING and path.startswith("/sse/"):
            route = self._stream
        elif route is _MISSING and _WEBSOCKET.search(path):
            route = self._websocket
        if route is not _MISSING:
            return route if request.method in route.methods else _constant(_wrong_method(route))
        if request.path.endswith("/") and self._router.match(path.rstrip("/")):
            if grants.url_token(dict(parse_qsl(request.query))):  # proxies log a redirect's location
                return _constant(refused(Cause.PATH_ENDS_WITH_SLASH()))
            location = f"{request.path.rstrip('/')}?{request.query}".removesuffix("?")
            return _constant(text(307, "Temporary Redirect", f"location: {location}"))
        if FOLDER not in path:
            return _MISSING
        return _without_app(NO_APP if path.startswith(FOLDER) else _NO_ROUTE)

    def _readiness(self, exchange: Exchange) -> Response:
        allows_full_disks = ("allow", "full-disks") in parse_qsl(exchange.request.query)
        is_fit = not self._core.is_unfit() or (allows_full_disks and self._core.is_last_resort())
        is_ready = is_fit and not self.is_about_to_drain and not self.http.service.is_draining
        return HEALTHY if is_ready else _NOT_READY

    def address_of(self, exchange: Exchange) -> Address:
        return origins.address_of(connection_of(exchange.request).peer, exchange.request.headers, self.proxies)

    # --- WebSockets and event streams ---------------------------------------------------------------------------------

    def app_asked_for(self, exchange: Exchange) -> App | None:
        """Returns the app that a request names, even if the request is not authorized yet."""
        return exchange.app or self.pusher.apps.get(self._key_of(exchange))

    def _key_of(self, exchange: Exchange) -> str:
        if exchange.target.route is self._stream:
            return exchange.target.path.removeprefix(f"{exchange.target.prefix}/sse/").partition("/")[0]
        if "key" in exchange.target.params:
            return exchange.target.params["key"]
        folder, key = ["", *exchange.request.path.rstrip("/").split("/")][-2:]
        return unquote(key) if unquote(folder) == "app" else ""

    def has_file_for(self, exchange: Exchange) -> bool:
        """True if a lasting connection can have a file descriptor, perhaps that of a larger app's client."""
        exchange.lacks_file = are_short()
        if not exchange.lacks_file:
            return True
        app = self.app_asked_for(exchange)
        return app is not None and displacement.larger_app(self.pusher, app, must_be_here=True) is not None

    def _hand_over(self, open_: Callable[[Exchange, str], Response | None], exchange: Exchange) -> Response | None:
        """Gives a request's connection to `open_`, or aborts it if file descriptors are short.

        `open_` takes the connection over, or returns its last response. Until that is read, it can be evicted.
        """
        exchange.request.keep_alive = False
        if not self.has_file_for(exchange):  # no answer: over TLS, that would keep it open
            self.pusher.registry.counters.drop(WEB_FULL, connection_of(exchange.request).peer.host)
            self.on_refused(exchange, Cause.NODE_OUT_OF_FILES())
            exchange.request.connection.transport.abort()
            return None
        return open_(exchange, str(self.address_of(exchange)))

    def _open_websocket(self, exchange: Exchange, address: str) -> Response | None:
        """Accepts or refuses a WebSocket at `/app/KEY`, after any path.

        After `/page/NAME` the client resumes by this name.
        """
        request, transport = exchange.request, exchange.request.connection.transport
        if refusal := handshake.refusal(request):
            return refusal
        extension = "" if self._deflater is None else handshake.compression(request)
        if isinstance(extension, Response):
            return extension
        path = [*map(unquote, request.path.rstrip("/").split("/")[:-2])]
        app = self._admit(self._key_of(exchange), request, address)
        transport.write(handshake.acceptance(request, extension))
        connection = WebConnection(self, transport)
        if isinstance(app, Failure):
            refusals.note(exchange, app.code, app.message)
            connection.refuse(app)
        else:
            name = path[-1] if path[-2:-1] == ["page"] else ""
            deflater = self._deflater if extension else None
            session = connection.open(app, self._encoders[app.key], address, name, request.header(b"origin"), deflater)
            session.origin_refusal = origins.check_of(request.headers)
        request.connection.detach()
        return None

    def _open_stream(self, exchange: Exchange, address: str) -> Response | None:
        """Accepts or refuses an event stream at `/sse/KEY/CHANNEL,CHANNEL`.

        A browser reconnects only after a status of 200. Raises BadRequest.
        """
        request, transport = exchange.request, exchange.request.connection.transport
        app_key, _, rest = exchange.target.path.removeprefix(f"{exchange.target.prefix}/sse/").partition("/")
        app = self._admit(app_key, request, address)
        if isinstance(app, Failure):
            if app.code < 4100:
                return refused(app.message)
            refusals.note(exchange, app.code, app.message)
            _begin_stream(request, is_over=True, headers=(error_header(app.message),))
            return None
        query = dict(pairs := parse_qsl(request.query))
        ids = request.header(b"last-event-id"), query.get("since")
        start, is_issued = event_stream.start_of(*ids)
        has_envelopes = event_stream.read_flag(query, "envelope")
        has_keepalives = event_stream.read_flag(query, "keepalive")
        bearer = bearer_of(request.headers.get(b"authorization", b"")) or b""
        given = Credentials(query, [value for name, value in pairs if name == "auth"], bearer.decode("latin-1"))
        names = [rest] if "/" in rest or not rest else event_stream.read_names(request.path.rpartition("/")[2])
        if error := dispatch.token_error(exchange, app, given.token_for(names)):
            refusals.note(exchange, error.cause.status, error)
            _begin_stream(request, is_over=True, comment=error, headers=(error_header(error),))
            return None
        channels = listeners.admit(self.pusher.tokens, app, names, given, time.time())
        channels = channels._replace(signed_id=event_stream.signed_id_of(*ids))
        listeners.check_removals(self.pusher, channels)
        self._check_room(request, channels)
        # The head tells a browser that the stream has begun, so the read index must come before it.
        if request.method == "GET" and (start is None or isinstance(start, int)):
            if not dispatch.has_all_events(exchange, [app.prefix + name.encode() for name in channels.grants]):
                self.pusher.registry.counters.drop(NODE_UNFIT, address)
                _begin_stream(request, is_over=True, headers=(error_header(Cause.NO_MAJORITY()),))
                return None
            channels = channels._replace(is_up_to_date=True)
        _begin_stream(request, is_over=request.method == "HEAD")
        if not request.is_answered:
            id_writers = partial(admissions.id_writer, self.pusher, app.id)
            encoder = event_stream.encoder_for(app, len(channels.grants), has_envelopes, id_writers)
            origin = request.header(b"origin")
            session = WebConnection(self, transport).listen(app, encoder, address, origin, channels, start, is_issued)
            session.origin_refusal = origins.check_of(request.headers)
            if has_keepalives:
                self.pusher.keepalives.add(session)
            request.connection.detach()
        return None

    def _check_room(self, request: Request, channels: Admitted) -> None:
        """Refuses a stream now that could not come back with its longest id. Raises BadRequest."""
        count, shards = len(channels.grants), len(self.pusher.registry.backend.view.shards)
        id_bytes = id_bytes_max(count, shards, channels.needs_admissions())
        most = limits.HTTP_HEAD_BYTES_MAX - limits.SSE_HEADERS_BYTES - id_bytes
        if count > 1 and len(request.path) + len(request.query) > most:
            raise BadRequest(Cause.SSE_URL_TOO_LONG(most=most))

    def take_over(self, request: Request) -> WebConnection:
        """Turns a request's connection into an event stream.

        The response's head must be written already. The new connection still needs its session.
        """
        connection = WebConnection(self, request.connection.transport)
        request.connection.detach()
        return connection

    def _admit(self, app_key: str, request: Request, address: str) -> App | Failure:
        self.turn.enter()
        if overload := dispatch.overload_error(request.state, address):
            return failure_of(overload)
        refusal = self.pusher.refusal(app_key) or origins.refusal(self.pusher.apps[app_key], request.headers)
        if refusal is not None:
            if refusal.code in (4001, 4003) and not dispatch.knows_apps(request.state):
                refusal = failure_of(Cause.APP_UNCONFIRMED())
            self.pusher.registry.counters.drop(WEB_REFUSED, address)
            return refusal
        if self.http.service.is_draining:
            return _STOPS
        if not dispatch.holds_lease(request.state):
            self.pusher.registry.counters.drop(WEB_REFUSED, address)
            return failure_of(Cause.NO_MAJORITY())
        app = self.pusher.apps[app_key]
        # A request that has waited was counted before its wait.
        is_new = not request.state.has_awaited_token and request.state.has_all_events is None
        return self.pusher.crowd(app, address, self.web_clients_max, is_new, request.state.lacks_file) or app


def _begin_stream(request: Request, is_over: bool, comment: str = "", headers: Sequence[str] = ()) -> None:
    """Writes an event stream's head and retry time, and ends it there if `is_over`.

    The response has no length, and ends with its connection.
    """
    request.begin(200, (*_STREAM.lines(request), *headers))
    if comment:
        request.write(f": {comment}\n".encode())
    request.write(event_stream.retry(randrange(*_RETRY_MS)))
    if is_over:
        request.finish()


def _wrong_method(route: Route) -> Response:
    allowed = ", ".join(route.methods)
    return refused(Cause.METHOD_NOT_ALLOWED(methods=allowed), f"allow: {allowed}")


def _without_app(response: Response) -> Route:
    """Makes a route that gives this response for the streams of an app that this process does not know."""
    return Route("", (), one_by_one(lambda _: response), authorize=dispatch.confirm_apps, failure=stream_failure)


def _constant(response: Response) -> Route:
    return Route("", (), one_by_one(lambda _: response))
