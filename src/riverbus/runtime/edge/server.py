"""The port for pages and their backends (`http.listen`).

uvicorn parses requests. When one asks for a WebSocket or an event stream, its connection gets a protocol of ours, so
that an event is written to thousands of pages without a task or a copy for each. All other requests are for the HTTP
API (api.py), health checks (health.py) and the built-in app's chat (demo.py).
"""

from __future__ import annotations

import asyncio
import os
import re
import time
from collections.abc import Callable, Sequence
from functools import partial
from random import randrange
from typing import TYPE_CHECKING, Any, cast
from urllib.parse import parse_qsl, unquote

import uvicorn
from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.middleware.cors import CORSMiddleware
from uvicorn.protocols.http.httptools_impl import STATUS_LINE, RequestResponseCycle

from riverbus import limits
from riverbus.core.counters import API_CROWDED, PAGE_REFUSED, PAGES_FULL
from riverbus.core.edge import subscribing
from riverbus.core.edge.session import EdgeSession
from riverbus.core.engine import Engine
from riverbus.core.state.roster import name_of
from riverbus.edge_messages import App, Failure, Join
from riverbus.runtime.config.units import Address, Network
from riverbus.runtime.descriptors import are_short
from riverbus.runtime.edge import demo, doors, handshake, health
from riverbus.runtime.edge.api import Answer, Api
from riverbus.runtime.edge.connection import PageConnection
from riverbus.runtime.edge.handshake import Opening
from riverbus.runtime.edge.pace import Pace
from riverbus.runtime.edge.paths import split_prefix
from riverbus.runtime.http_server import HttpServer, Impatient
from riverbus.runtime.peers.newcomers import Newcomers
from riverbus.runtime.security.tls import Certificates, Gate
from riverbus.runtime.turn import Turn
from riverbus.wire import event_stream
from riverbus.wire.event_stream import EventStreamEncoder
from riverbus.wire.pusher.encoder import PusherEncoder
from riverbus.wire.pusher.reading import place
from riverbus.wire.redis.parsing import CommandError

if TYPE_CHECKING:
    from riverbus.runtime.edge.webhooks import HttpPoster

# Any origin may ask. Cookies grant nothing here: each route checks a signature or the app's origins, or is public.
_CORS = Middleware(
    CORSMiddleware,
    allow_origin_regex=".*",
    allow_methods=["GET", "HEAD", "POST"],
    allow_headers=["*"],
    allow_credentials=True,
    allow_private_network=True,
    expose_headers=["retry-after", "riverbus-ids"],
)
_H2C = re.compile(rb"\r\nupgrade: *h2c(?=\r\n)", re.IGNORECASE)
_SCHEME_AND_HOST = re.compile(rb"\A[A-Za-z]+://[^/?]*(?=/)")  # the absolute form of RFC 9112, section 3.2.2
_STREAM = re.compile("/sse/[^/]+/[^/]+")
_WEBSOCKET = re.compile(r"/app/[^/]+\Z")
_EVENTS = re.compile("/apps/[^/]+/events")
# The retry time of an event stream: each client gets its own, so they don't all return at once.
_RETRY_MS = (1000, 3000)
Take = Callable[[asyncio.Transport, Opening], bytes]
_STOPS = Failure(4200, "this node stops")
_SLICE_S = 0.1  # pages leave a node that stops in slices
_IDLE_S = 1.0  # then a kept connection ends; before that, behind an answer, when no request is on its way


class EdgeServer:
    def __init__(self, engine: Engine, turn: Turn, pages_max: int, proxies: Sequence[Network] = ()) -> None:
        """`proxies` say from where their clients come, and are believed."""
        self.turn = turn
        self.edge = engine.edge
        self.loop = asyncio.get_running_loop()
        self.pace = Pace(self.loop)
        self.pages_max = pages_max
        self.proxies = proxies
        self.is_leaving = False  # pages and backends had better go to other nodes
        self.about = {  # for the built-in app's page
            "node": name_of(engine.members.node),
            "process": os.getpid(),
            "redis": engine.access().config().get("port"),
        }
        self._poster: HttpPoster | None = None
        self._encoders: dict[str, tuple[PusherEncoder, PusherEncoder]] = {}  # by the app's key
        self.api = Api(engine, turn)
        routes = [*self.api.routes, *health.routes(engine, lambda: self.is_leaving), *demo.routes(engine, turn)]
        # These may follow a proxy's prefix. So may "/", which split_prefix tries last.
        self.patterns = [*(route.path_regex for route in routes if route.path != "/"), _STREAM]
        config = uvicorn.Config(
            Starlette(routes=routes, middleware=[_CORS]),
            http=partial(_EdgeProtocol, self, Newcomers(), limits.EDGE_REQUESTS_MAX),  # type: ignore[arg-type]
            ws="none",
            lifespan="off",
            log_config=None,
            access_log=False,
            server_header=False,
            timeout_keep_alive=75,  # backends keep connections; most proxies give them up after 60 s
            timeout_graceful_shutdown=1,
            backlog=limits.EDGE_BACKLOG,
        )
        self._server = HttpServer(config)

    def configure(self, apps: Sequence[App]) -> None:
        self.turn.enter()
        self._encoders = {
            app.key: (PusherEncoder(app.id, app.prefix), PusherEncoder(app.id, app.prefix, has_ids=True))
            for app in apps
        }
        if self._poster is None and any(app.webhooks for app in apps):
            from riverbus.runtime.edge.webhooks import HttpPoster  # the import takes a tenth of a second, and 5 MiB

            self._poster = self.edge.hooks.poster = HttpPoster(self.turn)
        self.edge.configure(apps)

    async def start(self, address: Address, certificates: Certificates | None, is_shared: bool) -> Address:
        """Raises OSError."""
        if certificates is None:
            return await self._server.start(address, None, is_shared, limits.EDGE_ACCEPTS)
        return await self._server.start(address, Gate(certificates), is_shared, limits.EDGE_ACCEPTS_SEALED)

    async def send_away(self, drain_s: float) -> None:
        """Let nobody in any more, and send the pages to other nodes, over so long a time. They come back at once."""
        self.is_leaving = True
        self._server.refuse_all()
        self.loop.call_later(_IDLE_S, self._server.close_idle)
        leaving = list(self.edge.sessions.values())
        slices = max(1, int(drain_s / _SLICE_S))
        size = -(-len(leaving) // slices)
        while leaving:
            self._end(leaving[:size])
            del leaving[:size]
            await asyncio.sleep(_SLICE_S if leaving else 0)

    def _end(self, sessions: Sequence[EdgeSession]) -> None:
        self.turn.enter()
        for session in sessions:
            session.fail(_STOPS)

    async def close(self) -> None:
        self._end(list(self.edge.sessions.values()))
        await self._server.close()
        if self._poster is not None:
            await self._poster.close()

    # --- new pages ----------------------------------------------------------------------------------------------------

    # Both return the last response of the connection. It is empty if the connection has become a session.

    def upgrade(self, transport: asyncio.Transport, request: Opening) -> bytes:
        """Opens a WebSocket, at `/app/KEY` after any path. After `/page/NAME` the client resumes by this name."""
        if refusal := handshake.websocket_refusal(request):
            return refusal
        transport.write(handshake.websocket_head(request))
        connection = PageConnection(self, transport)
        *path, folder, app_key = ["", "", *map(unquote, request.url.partition("?")[0].rstrip("/").split("/"))]
        app = self._admit(app_key if folder == "app" else "", request)
        if isinstance(app, Failure):
            connection.refuse(app)
        else:
            connection.open(app, self._encoders[app_key], request.address, path[-1] if path[-2:-1] == ["page"] else "")
        return b""

    def stream(self, route: str, transport: asyncio.Transport, request: Opening) -> bytes:
        """Opens an event stream. `route` is `/sse/KEY/CHANNEL`. A browser reconnects only after a status of 200."""
        app_key, _, channel = route.removeprefix("/sse/").partition("/")
        query = dict(parse_qsl(request.url.partition("?")[2]))
        head = handshake.stream_head(request)
        if request.method == "GET":
            head += event_stream.retry(randrange(*_RETRY_MS))
        app = self._admit(app_key, request)
        if isinstance(app, Failure):
            return handshake.refusal(request, 403, app.message) if app.code < 4100 else head
        since = request.headers.get(b"last-event-id", b"").decode("latin-1") or query.get("since")
        try:
            start = None if since is None else place(since)
        except CommandError:
            return handshake.refusal(request, 400, f"{since!r} is no id, `now` or number of events such as -50")
        if refusal := subscribing.stream_refusal(app, channel, query, time.time()):
            return handshake.refusal(request, 401, refusal)
        if request.method == "HEAD":
            return head
        transport.write(head)
        wanted = Join(channel, since=start)
        PageConnection(self, transport).listen(app, EventStreamEncoder(app.id), request.address, wanted)
        return b""

    def _admit(self, app_key: str, request: Opening) -> App | Failure:
        self.turn.enter()
        refusal = self.edge.refusal(app_key) or doors.refusal(self.edge.apps[app_key], request.headers)
        if refusal is not None:
            self.edge.registry.counters.drop(PAGE_REFUSED, request.address)
            return refusal
        if self.is_leaving:
            return _STOPS
        app = self.edge.apps[app_key]
        return self.edge.crowd(app, request.address, self.pages_max) or app


def _not_upgraded(transport: asyncio.Transport, request: Opening) -> bytes:
    return handshake.upgrade_required(request, "this path is for WebSockets: proxies must pass Upgrade and Connection")


def _nothing() -> None: ...


class _EdgeProtocol(Impatient):
    """One connection, until it becomes a page's."""

    def __init__(self, edge_server: EdgeServer, *known: Any, **more: Any) -> None:
        super().__init__(*known, **more)
        self._edge_server = edge_server
        self._api = edge_server.api
        self._take: Take | None = None  # takes the connection over once the request is complete
        self._event: RequestResponseCycle | None = None  # a request to publish an event, whose body is arriving

    def on_crowded(self) -> None:
        self._edge_server.edge.registry.counters.drop(API_CROWDED, self.client[0] if self.client else "?")

    def _should_upgrade_to_ws(self) -> bool:
        return True

    def _get_upgrade(self) -> bytes | None:
        """The parser has seen that `Connection` asks for it. uvicorn would look again, at its last line only."""
        offered = handshake.tokens(handshake.headers_of(self.headers).get(b"upgrade", b"").lower())
        return b"websocket" if b"websocket" in offered else None

    def handle_websocket_upgrade(self) -> None:
        if self.cycle is None or self.cycle.response_complete:
            self._hand_over(self._edge_server.upgrade)
        else:  # the task of an earlier request would write among the frames, or wait for ever until it may write
            self.transport.abort()

    def on_headers_complete(self) -> None:
        self.url = _SCHEME_AND_HOST.sub(b"", self.url)
        path = unquote(self.url.partition(b"?")[0].decode("latin-1"))
        self.scope["root_path"], route = split_prefix(path, self._edge_server.patterns)
        self._take = self._taker(route)
        if self._take is None:
            super().on_headers_complete()

    def _taker(self, route: str) -> Take | None:
        """None for the requests that uvicorn dispatches: ordinary ones, and WebSocket handshakes."""
        if self.parser.get_method() not in (b"GET", b"HEAD") or (self.cycle and not self.cycle.response_complete):
            return None
        if self.parser.should_upgrade() and self._should_upgrade():
            return None
        if route.startswith("/sse/"):
            return partial(self._edge_server.stream, route)
        is_routed = any(pattern.fullmatch(route) for pattern in self._edge_server.patterns)
        return _not_upgraded if not is_routed and _WEBSOCKET.search(route) else None

    def on_message_complete(self) -> None:
        if self._take is not None:
            self._hand_over(self._take)
        else:
            super().on_message_complete()

    # --- a request to publish an event is carried out at once, if it has arrived as a whole ---------------------------

    def _start_asgi_task(self, cycle: RequestResponseCycle, app: Any) -> None:
        scope = cycle.scope
        cycle.keep_alive = cycle.keep_alive and not self._edge_server.is_leaving
        is_event = scope["method"] == "POST" and _EVENTS.fullmatch(scope["path"], len(scope["root_path"]))
        if not is_event or b"origin" in dict(scope["headers"]):  # a browser needs the CORS headers
            super()._start_asgi_task(cycle, app)
        elif cycle.more_body:
            self._event = cycle
        else:
            self._take_event(cycle)

    def data_received(self, data: bytes) -> None:
        """New pages wait for their turn, and backends do not wait for them."""
        if data.startswith(b"GET "):
            self._edge_server.pace.hear(self.transport, self._receive, data)
            return
        # Java's client offers HTTP/2 with each request. The parser would then take the body for HTTP/2.
        if data.startswith(b"POST ") and (offer := _H2C.search(data, 0, data.find(b"\r\n\r\n") + 2)) is not None:
            data = data[: offer.start()] + data[offer.end() :]
        self._receive(data)

    def _receive(self, data: bytes) -> None:
        if self.transport.is_closing():
            return
        super().data_received(data)
        if self._event is not None:
            cycle, self._event = self._event, None
            self._take_event(cycle)

    def _take_event(self, cycle: RequestResponseCycle) -> None:
        scope = cast(dict[str, Any], cycle.scope)
        # uvicorn's own way waits for a client that does not read its answers.
        must_wait = cycle.more_body or cycle.disconnected or self.flow.write_paused
        if must_wait or not self._api.take_event(scope, bytes(cycle.body), partial(self._answer, cycle)):
            super()._start_asgi_task(cycle, self.app)

    def _answer(self, cycle: RequestResponseCycle, answer: Answer) -> None:
        on_response, cycle.on_response = cycle.on_response, _nothing  # it refers to this object
        if cycle.disconnected or self.transport.is_closing():
            return
        cycle.response_started = cycle.response_complete = True
        headers = "".join([f"{name}: {value}\r\n" for name, value in (answer.headers or {}).items()])
        if not cycle.keep_alive:
            headers += "connection: close\r\n"
        head = f"content-type: {answer.kind}\r\ncontent-length: {len(answer.text)}\r\n{headers}\r\n"
        defaults = b"".join([b"%b: %b\r\n" % header for header in cycle.default_headers])
        self.transport.write(STATUS_LINE[answer.status] + defaults + head.encode() + answer.text)
        if not cycle.keep_alive:
            self.transport.close()
        on_response()

    def _hand_over(self, take: Take) -> None:
        """The connection is a page's from now on. A refused one stays in line: it may never read its answer."""
        if are_short():  # no answer: over TLS, that would keep it open
            self._edge_server.edge.registry.counters.drop(PAGES_FULL, self.client[0] if self.client else "?")
            self.transport.abort()
            return
        self.connections.discard(self)
        headers = handshake.headers_of(self.headers)
        address = doors.address_of(Address(*(self.client or ("?", 0))), headers, self._edge_server.proxies)
        request = Opening(self.parser.get_method().decode(), self.url.decode("latin-1"), headers, str(address))
        self.parser = None  # type: ignore[assignment]
        if refusal := take(self.transport, request):
            self.transport.write(refusal)
            self.transport.close()
        else:
            self.leave_line()
