"""The port for pages and their backends (`http.listen`).

uvicorn parses requests. When one asks for a WebSocket or an event stream, its connection gets a protocol of ours, so
that an event is written to thousands of pages without a task or a copy for each. All other requests are for the HTTP
API (api.py) and the built-in app's page (demo.py).
"""

from __future__ import annotations

import asyncio
import os
import re
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from random import randrange
from typing import TYPE_CHECKING, Any, cast
from urllib.parse import parse_qsl, unquote

import uvicorn
from starlette.applications import Starlette
from uvicorn.protocols.http.httptools_impl import STATUS_LINE, RequestResponseCycle
from websockets.utils import accept_key

from riverbus import limits
from riverbus.core.counters import API_CROWDED, PAGE_REFUSED, PAGES_FULL
from riverbus.core.edge import subscribing
from riverbus.core.edge.session import EdgeSession
from riverbus.core.engine import Engine
from riverbus.core.state.roster import name_of
from riverbus.edge_messages import App, Failure, Join
from riverbus.runtime.config.units import Address, Network
from riverbus.runtime.descriptors import are_short
from riverbus.runtime.edge import demo, doors
from riverbus.runtime.edge.api import Answer, Api
from riverbus.runtime.edge.connection import PageConnection
from riverbus.runtime.edge.pace import Pace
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

_SWITCHED = (
    b"HTTP/1.1 101 Switching Protocols\r\nupgrade: websocket\r\nconnection: Upgrade\r\nsec-websocket-accept: %b\r\n\r\n"
)
_NO_WEBSOCKET = b"HTTP/1.1 %b\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
_NO_STREAM = (
    b"HTTP/1.1 %d Refused\r\ncontent-type: text/plain; charset=utf-8\r\naccess-control-allow-origin: *\r\n"
    b"connection: close\r\ncontent-length: %d\r\n\r\n%b"
)
_H2C = re.compile(rb"\r\nupgrade: *h2c(?=\r\n)", re.IGNORECASE)
_PAGE_NAME = re.compile(r"[A-Za-z0-9_\-]{1,64}")
_STREAM = b"/sse/"
_EVENTS = re.compile("/apps/[^/]+/events")
# The retry time of an event stream: each client gets its own, so they don't all return at once.
_RETRY_MS = (1000, 3000)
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
        config = uvicorn.Config(
            Starlette(routes=[*self.api.routes, *demo.routes(engine, turn)]),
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

    # Both return the answer that refuses the request. It is empty if the connection has become a page's.

    def upgrade(self, transport: asyncio.Transport, url: str, headers: Mapping[bytes, bytes], address: str) -> bytes:
        """A request for a WebSocket, at `/app/KEY` after any path. After `/page/NAME` the page resumes by this name."""
        key = headers.get(b"sec-websocket-key")
        if key is None or headers.get(b"sec-websocket-version") != b"13":
            return _NO_WEBSOCKET % b"426 Upgrade Required\r\nsec-websocket-version: 13"
        transport.write(_SWITCHED % accept_key(key.decode("latin-1")).encode())
        connection = PageConnection(self, transport)
        *path, folder, app_key = ["", "", *map(unquote, url.partition("?")[0].rstrip("/").split("/"))]
        app = self._admit(app_key if folder == "app" else "", headers, address)
        if isinstance(app, Failure):
            connection.refuse(app)
        else:
            page = path[-1] if path[-2:-1] == ["page"] and _PAGE_NAME.fullmatch(path[-1]) else ""
            connection.open(app, self._encoders[app_key], address, page)
        return b""

    def stream(self, transport: asyncio.Transport, url: str, headers: Mapping[bytes, bytes], address: str) -> bytes:
        """A request for an event stream, at `/sse/KEY/CHANNEL`. A browser comes back only if the answer was 200."""
        path, _, search = url.partition("?")
        app_key, _, channel = unquote(path).removeprefix(_STREAM.decode()).partition("/")
        query = dict(parse_qsl(search))
        app = self._admit(app_key, headers, address)
        if isinstance(app, Failure):
            if app.code < 4100:
                return _refusal(403, app.message)
            return event_stream.HEAD + event_stream.retry(randrange(*_RETRY_MS))
        since = headers.get(b"last-event-id", b"").decode("latin-1") or query.get("since")
        try:
            start = None if since is None else place(since)
        except CommandError:
            return _refusal(400, f"{since!r} is no id, `now` or number of events such as -50")
        if refusal := subscribing.stream_refusal(app, channel, query, time.time()):
            return _refusal(401, refusal)
        transport.write(event_stream.HEAD + event_stream.retry(randrange(*_RETRY_MS)))
        PageConnection(self, transport).listen(app, EventStreamEncoder(app.id), address, Join(channel, since=start))
        return b""

    def _admit(self, app_key: str, headers: Mapping[bytes, bytes], address: str) -> App | Failure:
        self.turn.enter()
        refusal = self.edge.refusal(app_key) or doors.refusal(self.edge.apps[app_key], headers)
        if refusal is not None:
            self.edge.registry.counters.drop(PAGE_REFUSED, address)
            return refusal
        if self.is_leaving:
            return _STOPS
        app = self.edge.apps[app_key]
        return self.edge.crowd(app, address, self.pages_max) or app


def _refusal(status: int, reason: str) -> bytes:
    text = reason.encode(errors="replace") + b"\n"
    return _NO_STREAM % (status, len(text), text)


def _nothing() -> None: ...


class _EdgeProtocol(Impatient):
    """One connection, until it becomes a page's."""

    def __init__(self, edge_server: EdgeServer, *known: Any, **more: Any) -> None:
        super().__init__(*known, **more)
        self._edge_server = edge_server
        self._api = edge_server.api
        self._is_stream = False
        self._event: RequestResponseCycle | None = None  # a request to publish an event, whose body is arriving

    def on_crowded(self) -> None:
        self._edge_server.edge.registry.counters.drop(API_CROWDED, self.client[0] if self.client else "?")

    def _should_upgrade_to_ws(self) -> bool:
        return True

    def _get_upgrade(self) -> bytes | None:
        """The parser has seen that `Connection` asks for it. uvicorn would look again, at its last line only."""
        return dict(self.headers).get(b"upgrade", b"").lower()

    def handle_websocket_upgrade(self) -> None:
        if self.cycle is None or self.cycle.response_complete:
            self._hand_over(self._edge_server.upgrade)
        else:  # the task of an earlier request would write among the frames, or wait for ever until it may write
            self.transport.abort()

    def on_headers_complete(self) -> None:
        is_idle = self.cycle is None or self.cycle.response_complete
        self._is_stream = is_idle and self.parser.get_method() == b"GET" and self.url.startswith(_STREAM)
        if not self._is_stream:
            super().on_headers_complete()

    def on_message_complete(self) -> None:
        if self._is_stream:
            self._hand_over(self._edge_server.stream)
        else:
            super().on_message_complete()

    # --- a request to publish an event is carried out at once, if it has arrived as a whole ---------------------------

    def _start_asgi_task(self, cycle: RequestResponseCycle, app: Any) -> None:
        scope = cycle.scope
        cycle.keep_alive = cycle.keep_alive and not self._edge_server.is_leaving
        if scope["method"] != "POST" or not _EVENTS.fullmatch(scope["path"]):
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

    def _hand_over(self, take: Callable[[asyncio.Transport, str, Mapping[bytes, bytes], str], bytes]) -> None:
        """The connection is a page's from now on. A refused one stays in line: it may never read its answer."""
        if are_short():  # no answer: over TLS, that would keep it open
            self._edge_server.edge.registry.counters.drop(PAGES_FULL, self.client[0] if self.client else "?")
            self.transport.abort()
            return
        self.connections.discard(self)
        headers = dict(self.headers)
        headers[b"x-forwarded-for"] = b",".join([value for name, value in self.headers if name == b"x-forwarded-for"])
        address = doors.address_of(Address(*(self.client or ("?", 0))), headers, self._edge_server.proxies)
        self.parser = None  # type: ignore[assignment]
        if refusal := take(self.transport, self.url.decode("latin-1"), headers, str(address)):
            self.transport.write(refusal)
            self.transport.close()
        else:
            self.leave_line()
