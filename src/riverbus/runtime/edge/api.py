"""The HTTP API for backends, as Pusher's server libraries speak it.

https://pusher.com/docs/channels/library_auth_reference/rest-api/

An event is answered when a majority of the nodes has it on disk. 503 says that it is surely not published, 504 that
this is not known. A request that has arrived is answered within a second. A stranger is refused before his body is
read.

Most requests are for one event. `take_event` carries them out without a task, a route or a `Request`: that takes a
third of the time.
"""

from __future__ import annotations

import asyncio
import re
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, NamedTuple, TypeVar
from urllib.parse import parse_qsl

import msgspec
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.routing import Route
from starlette.types import Scope

from riverbus import limits
from riverbus.core.counters import API_UNSIGNED, EVENT_LARGE, EVENTS_FAST
from riverbus.core.edge import publishing, users
from riverbus.core.edge.publishing import BadRequest, NewEvent
from riverbus.core.edge.rates import Rates
from riverbus.core.edge.signatures import is_signed_body, request_refusal
from riverbus.core.edge.traffic import AppTraffic
from riverbus.core.engine import Engine
from riverbus.edge_messages import CHANNEL_NAME, App, decode_json
from riverbus.messages import BusError, MessageId, OutcomeUnknown
from riverbus.runtime.edge.channel_info import PRESENCE, Attributes, ChannelInfo
from riverbus.runtime.edge.doors import is_foreign
from riverbus.runtime.turn import Turn

ANSWER_S = 1.0
ATTRIBUTES = ("user_count", "subscription_count", "cache")
_RETRY = {"retry-after": "1"}
_COUNTED = {401: API_UNSIGNED, 413: EVENT_LARGE, 429: EVENTS_FAST}
_PLAIN_QUERY = re.compile(r"[a-z0-9_]++=[^&=%+]*+(?:&[a-z0-9_]++=[^&=%+]*+)*+")
Body = TypeVar("Body")


class Batch(msgspec.Struct):
    batch: list[NewEvent]


_events = msgspec.json.Decoder(NewEvent)
_batches = msgspec.json.Decoder(Batch)


class Asked(NamedTuple):
    """A request of the app's backend."""

    app: App
    path: Mapping[str, str]
    query: Mapping[str, str]
    body: bytes
    idempotency_key: str
    traceparent: str


class Answer(NamedTuple):
    status: int
    text: bytes
    kind: str = "text/plain; charset=utf-8"
    headers: Mapping[str, str] | None = None


class Api:
    def __init__(self, engine: Engine, turn: Turn) -> None:
        self._engine = engine
        self._turn = turn
        self._deadlines = _Deadlines(asyncio.get_running_loop())
        self._info = ChannelInfo(engine, turn)
        self._body_bytes = 0  # the body bytes of all requests under way
        self._rates = Rates()  # the rates of messages, by the app's id
        rows: tuple[tuple[str, str, Callable[[Asked], Awaitable[Answer]]], ...] = (
            ("POST", "/apps/{app}/events", self._event),
            ("POST", "/apps/{app}/batch_events", self._batch),
            ("GET", "/apps/{app}/connections", self._connections),  # Reverb's
            ("GET", "/apps/{app}/channels", self._channels),
            ("GET", "/apps/{app}/channels/{channel}", self._channel),
            ("GET", "/apps/{app}/channels/{channel}/users", self._users),
            ("POST", "/apps/{app}/users/{user:path}/terminate_connections", self._terminate),
            ("POST", "/users/{user:path}/terminate_connections", self._terminate),  # as Python's library has it
        )
        self.routes = [self._route(*row) for row in rows]

    def _route(self, method: str, path: str, answer: Callable[[Asked], Awaitable[Answer]]) -> Route:
        async def endpoint(request: Request) -> Response:
            told = await self._answer(request, answer)
            self._count(request.scope, told)
            return Response(told.text, told.status, told.headers, told.kind)

        return Route(path, endpoint, methods=[method])

    def _count(self, scope: Scope, told: Answer) -> None:
        counters = self._engine.registry.counters
        counters.api_answers[str(told.status)] += 1
        if (reason := _COUNTED.get(told.status)) is not None:
            counters.drop(reason, scope["client"][0] if scope["client"] else "?")

    async def _answer(self, request: Request, answer: Callable[[Asked], Awaitable[Answer]]) -> Answer:
        body = bytearray()
        try:
            app, query = self._believed(request.scope, request.path_params.get("app"))
            self._engine.edge.traffic[app.id].api_requests += 1
            await self._read(request, body)
            _check_digest(query, body)
            given = (request.headers.get(name, "") for name in ("idempotency-key", "traceparent"))
            async with asyncio.timeout(ANSWER_S):
                return await answer(Asked(app, request.path_params, query, bytes(body), *given))
        except (BadRequest, BusError, TimeoutError, ClientDisconnect) as error:
            return _refusal(error)
        finally:
            self._body_bytes -= len(body)

    def _believed(self, scope: Scope, id_: str | None) -> tuple[App, dict[str, str]]:
        """The app, and the signed parameters. Raises BadRequest."""
        query = query_of(scope["query_string"].decode("latin-1"))
        apps = self._engine.edge.apps
        if id_ is None:
            app = apps.get(query.get("auth_key", ""))
        else:
            app = next((app for app in apps.values() if app.is_local or app.id == id_), None)
        if app is None:
            raise BadRequest(404, "there is no such app")
        if is_foreign(app, dict(scope["headers"])):
            raise BadRequest(403, "the built-in app is for this machine: add an [[app]] to the configuration")
        if not app.is_enabled:
            raise BadRequest(403, "this app is disabled")
        now_s = self._engine.wall_ms() / 1000
        if refusal := request_refusal(app, scope["method"], scope["path"], query, now_s, scope["root_path"]):
            raise BadRequest(401, refusal)
        return app, query

    async def _read(self, request: Request, body: bytearray) -> None:
        """Raises BadRequest."""
        try:
            async with asyncio.timeout(limits.EDGE_BODY_S):
                async for part in request.stream():
                    body += part
                    self._body_bytes += len(part)
                    if len(body) > limits.EDGE_BODY_BYTES_MAX:
                        raise BadRequest(413, f"a request has at most {limits.EDGE_BODY_BYTES_MAX} bytes")
                    if self._body_bytes > limits.EDGE_BODIES_BYTES_MAX:
                        raise BadRequest(503, "this node has too many requests under way")
        except TimeoutError:
            raise BadRequest(408, f"the request has not arrived within {limits.EDGE_BODY_S:.0f} s") from None

    # --- events -------------------------------------------------------------------------------------------------------

    def take_event(self, scope: Scope, body: bytes, answer: Callable[[Answer], None]) -> bool:
        """Does what the route for POST /apps/ID/events does. False if the request wants more than to publish."""

        traffic = AppTraffic()  # a request without a valid signature counts for no app

        def tell(outcome: Sequence[MessageId] | Exception) -> None:
            traffic.api_requests += 1
            if isinstance(outcome, Exception):
                said = _refusal(outcome)
            else:
                said = _json({}, outcome)
                traffic.published_events += len(outcome)
            self._count(scope, said)
            answer(said)

        told: Callable[[Any], None] = tell
        try:
            app, query = self._believed(scope, scope["path"].split("/")[-2])
            traffic = self._engine.edge.traffic[app.id]
            _check_digest(query, body)
            event = _decode(body, _events)
            if event.info:
                return False
            headers = dict(scope["headers"])
            event.idempotency_key = event.idempotency_key or headers.get(b"idempotency-key", b"").decode("latin-1")
            event.traceparent = event.traceparent or headers.get(b"traceparent", b"").decode("latin-1")
            self._turn.enter()
            self._spend(app, [event])
            told = self._deadlines.watch(tell)
            publishing.publish(self._engine.registry, app, [event], told)
        except BadRequest as refused:
            told(refused)
        return True

    async def _event(self, asked: Asked) -> Answer:
        event = _decode(asked.body, _events)
        ids, found = await self._publish(asked, [event])
        return _json({"channels": found[0]} if found else {}, ids)

    async def _batch(self, asked: Asked) -> Answer:
        events = _decode(asked.body, _batches).batch
        if not 0 < len(events) <= limits.EVENTS_PER_REQUEST_MAX:
            raise BadRequest(400, f"a batch has 1 to {limits.EVENTS_PER_REQUEST_MAX} events")
        ids, found = await self._publish(asked, events)
        return _json({"batch": [next(iter(each.values()), {}) for each in found]} if found else {}, ids)

    async def _publish(
        self, asked: Asked, events: Sequence[NewEvent]
    ) -> tuple[list[MessageId], list[dict[str, Attributes]]]:
        """Publishes events. Returns the ids and, if an event asks for them, the attributes of each event's channels."""
        for at, event in enumerate(events):
            if asked.idempotency_key and not event.idempotency_key:
                event.idempotency_key = f"{asked.idempotency_key}/{at}" if at else asked.idempotency_key
            event.traceparent = event.traceparent or asked.traceparent
        app, looking = asked.app, None
        self._spend(app, events)
        if any(event.info for event in events):
            wanted = [(event.targets(), _attributes(event.info or "")) for event in events]
            looks = [self._info.look_at(app, *each) for each in wanted]
            looking = asyncio.gather(*looks, return_exceptions=True)  # they don't undo what is published
        ids = await self._turn.told(publishing.publish, self._engine.registry, app, events)
        self._engine.edge.traffic[app.id].published_events += len(ids)
        found = [] if looking is None else await looking
        return ids, [{} if isinstance(each, BaseException) else each for each in found]

    def _spend(self, app: App, events: Sequence[NewEvent]) -> None:
        """Raises BadRequest if the app has published too much in this second."""
        if app.events_per_second:
            count = sum(len(event.targets()) for event in events)
            if self._rates.is_over(app.id, app.events_per_second, self._engine.time(), count):
                raise BadRequest(429, f"this app may publish {app.events_per_second} events a second at each node")

    # --- channels and users -------------------------------------------------------------------------------------------

    async def _connections(self, asked: Asked) -> Answer:
        return _json(await self._info.connections(asked.app))

    async def _channels(self, asked: Asked) -> Answer:
        prefix, attributes = asked.query.get("filter_by_prefix", ""), _attributes(asked.query.get("info", ""))
        if "user_count" in attributes and not prefix.startswith(PRESENCE):
            raise BadRequest(400, f"user_count is of presence channels: set filter_by_prefix to {PRESENCE}")
        found = await self._info.occupied(asked.app, prefix, attributes)
        if found is None:
            raise BadRequest(400, "these are too many channels for one answer: set filter_by_prefix")
        return _json({"channels": found})

    async def _channel(self, asked: Asked) -> Answer:
        name, attributes = _channel_of(asked), _attributes(asked.query.get("info", ""))
        if "user_count" in attributes and not name.startswith(PRESENCE):
            raise BadRequest(400, f"{name} is no presence channel: it has no user_count")
        found = (await self._info.look_at(asked.app, [name], {*attributes, "subscription_count"}))[name]
        occupied = {"occupied": bool(found["subscription_count"])}
        return _json(occupied | {attribute: found[attribute] for attribute in attributes})

    async def _users(self, asked: Asked) -> Answer:
        name = _channel_of(asked)
        if not name.startswith(PRESENCE):
            raise BadRequest(400, f"{name} is no presence channel: it has no users")
        return _json({"users": [{"id": user} for user in await self._info.users(asked.app, name)]})

    async def _terminate(self, asked: Asked) -> Answer:
        await self._turn.told(users.terminate, self._engine, asked.app, asked.path["user"])
        return _json({})


def query_of(text: str) -> dict[str, str]:
    """The parameters, with names in lower case. Those of an event need no decoding, so a split reads them."""
    if _PLAIN_QUERY.fullmatch(text):
        words = text.replace("&", "=").split("=")
        return dict(zip(words[::2], words[1::2], strict=True))
    return {name.lower(): value for name, value in parse_qsl(text, keep_blank_values=True)}


def _check_digest(query: Mapping[str, str], body: bytes | bytearray) -> None:
    if not is_signed_body(query, body):
        raise BadRequest(401, "body_md5 is not that of the body")


def _decode(body: bytes, decoder: msgspec.json.Decoder[Body]) -> Body:
    try:
        return decode_json(decoder, body)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise BadRequest(400, str(error)) from None


def _attributes(info: str) -> list[str]:
    attributes = [attribute.strip() for attribute in info.split(",") if attribute.strip()]
    if unknown := set(attributes).difference(ATTRIBUTES):
        raise BadRequest(400, f"info has {', '.join(ATTRIBUTES)}, and not {min(unknown)[:50]!r}")
    return attributes


def _channel_of(asked: Asked) -> str:
    name = asked.path["channel"]
    if CHANNEL_NAME.fullmatch(name) is None:
        raise BadRequest(400, f"{name!r} is no name of a channel")
    return name


def _json(answer: object, ids: Sequence[MessageId] = ()) -> Answer:
    headers = {"riverbus-ids": ", ".join(map(str, ids))} if ids else None
    return Answer(200, msgspec.json.encode(answer), "application/json", headers)


def _refusal(error: Exception) -> Answer:
    """Errors are text, as in Pusher's own API."""
    if isinstance(error, BadRequest):
        status, text = error.status, str(error)
    elif isinstance(error, OutcomeUnknown | TimeoutError):
        status, text = 504, "it may be done, or not: repeat it with the same idempotency key"
    elif isinstance(error, ClientDisconnect):
        status, text = 400, "the request has no end"
    else:
        status, text = 503, f"not done: {error}"
    return Answer(status, f"{text}\n".encode(errors="replace"), headers=_RETRY if status in (429, 503) else None)


class _Once:
    """Passes on the first outcome that it is given."""

    __slots__ = ("late_at", "tell")

    def __init__(self, tell: Callable[[Any], None], late_at: float) -> None:
        self.tell: Callable[[Any], None] | None = tell
        self.late_at = late_at

    def __call__(self, outcome: object) -> None:
        tell, self.tell = self.tell, None
        if tell is not None:
            tell(outcome)


class _Deadlines:
    """Tells requests after ANSWER_S that their outcome is unknown. One timer serves all, as timers are costly."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._line: deque[_Once] = deque()
        self._is_timed = False

    def watch(self, tell: Callable[[Any], None]) -> _Once:
        line = self._line
        while line and line[0].tell is None:
            line.popleft()
        line.append(once := _Once(tell, self._loop.time() + ANSWER_S))
        if not self._is_timed:
            self._is_timed = True
            self._loop.call_at(once.late_at, self._on_time, once.late_at)
        return once

    def _on_time(self, at: float) -> None:
        """The loop's clock may show a little less than `at`."""
        line, now = self._line, max(at, self._loop.time())
        while line and (line[0].tell is None or line[0].late_at <= now):
            line.popleft()(TimeoutError())
        self._is_timed = bool(line)
        if line:
            self._loop.call_at(line[0].late_at, self._on_time, line[0].late_at)
