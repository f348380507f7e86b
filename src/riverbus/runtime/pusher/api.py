"""The HTTP API for backends, as Pusher's server libraries speak it.

https://pusher.com/docs/channels/library_auth_reference/rest-api/

An event is answered when a majority of the nodes has it on disk. 503 says that it is surely not published, 504 that
this is not known. A request that has arrived is answered within a second. The signature is checked before the body is
read.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import TypeVar

import msgspec

from riverbus import limits
from riverbus._native import parse_query
from riverbus.core.pusher import admissions, publishing
from riverbus.core.pusher.event_gate import too_fast
from riverbus.core.pusher.publishing import BadRequest, NewEvent, Publications
from riverbus.core.pusher.signatures import is_signed_body, request_refusal
from riverbus.core.pusher.subscribing import is_private
from riverbus.core.pusher.withdrawals import withdraw
from riverbus.messages import BusError
from riverbus.messages.pusher import CHANNEL_NAME, App, decode_json, is_target
from riverbus.messages.refusals import Cause
from riverbus.messages.revocations import EVERYTHING, ONLY_TOKENS
from riverbus.runtime.pusher.channel_info import PRESENCE, ChannelInfo
from riverbus.runtime.pusher.dispatch import (
    GET,
    POST,
    Exchange,
    Handler,
    Route,
    confirm_apps,
    one_by_one,
    respond,
    respond_later,
)
from riverbus.runtime.pusher.origins import is_foreign
from riverbus.runtime.pusher.responses import JSON, UNCACHED, Response, failure, json, text
from riverbus.runtime.turn import Core, Turn
from riverbus.wire.content import unread_encoding
from riverbus.wire.pusher import history

ATTRIBUTES = ("user_count", "subscription_count", "cache")
_CHANNELS = "channels[]"  # a list in a query; its values stay joined as they are signed
_EVENT_FIELDS = frozenset((*NewEvent.__struct_fields__, _CHANNELS))
_ACCEPTED = text(202, "202 ACCEPTED")  # early libraries compare the body
_WAITS = 3  # a withdrawal waits for its write, for a read index, and for the other processes
Body = TypeVar("Body")


class Batch(msgspec.Struct):
    batch: list[NewEvent]


_events = msgspec.json.Decoder(NewEvent)
_batches = msgspec.json.Decoder(Batch)
_objects = msgspec.json.Decoder(dict[str, object])


class Api:
    def __init__(self, core: Core, turn: Turn) -> None:
        self._core = core
        self._turn = turn
        self._publications = Publications(core.registry, self._on_published)
        self.info = ChannelInfo(core, turn)
        self._rates = core.pusher.event_rates
        rows: tuple[tuple[Sequence[str], str, Handler], ...] = (
            (POST, "/apps/{app}/events", partial(self._publish, _event)),
            (POST, "/apps/{app}/batch_events", partial(self._publish, _batch)),
            (GET, "/apps/{app}/connections", one_by_one(self._connections)),  # Reverb's
            (GET, "/apps/{app}/channels", one_by_one(self._channels)),
            (GET, "/apps/{app}/channels/{channel}", one_by_one(self._channel)),
            (GET, "/apps/{app}/channels/{channel}/users", one_by_one(self._users)),
            (GET, "/apps/{app}/channels/{channel}/history", one_by_one(self._history)),  # Sockudo's
            (GET, "/channels/{channel}/history", one_by_one(self._history)),
            (POST, "/apps/{app}/channels/{channel}/events", one_by_one(self._channel_event)),
        )
        withdrawals = (
            (POST, "/apps/{app}/users/{user:path}/revoke_tokens", one_by_one(self._revoke)),
            (POST, "/users/{user:path}/revoke_tokens", one_by_one(self._revoke)),
            (POST, "/apps/{app}/users/{user:path}/terminate_connections", one_by_one(self._terminate)),
            (POST, "/users/{user:path}/terminate_connections", one_by_one(self._terminate)),  # Python's library uses it
            (POST, "/apps/{app}/channels/{channel}/users/{user:path}/remove", one_by_one(self._remove)),
            (POST, "/channels/{channel}/users/{user:path}/remove", one_by_one(self._remove)),
        )
        self.routes = [self._signed_route(*row) for row in rows]
        self.routes += [self._signed_route(*row, waits=_WAITS) for row in withdrawals]

    def _signed_route(self, methods: Sequence[str], path: str, handle: Handler, waits: int = 1) -> Route:
        body_max = limits.API_BODY_BYTES_MAX
        return Route(path, methods, handle, body_max, self._authorize, _verify, is_counted=True, waits=waits)

    def _authorize(self, exchange: Exchange) -> None:
        """Finds the app, and checks the signature. Raises BadRequest."""
        request, target, core = exchange.request, exchange.target, self._core
        query, id_ = parse_query(request.query, _CHANNELS), target.params.get("app")
        pusher, key = core.pusher, query.get("auth_key", "")
        # By its id, or else by its key. The built-in app takes any unused id.
        app = pusher.apps.get(key) if id_ is None else pusher.by_id.get(id_) or pusher.built_in
        if app is None or not app.is_enabled or (app.is_local and key not in ("", app.key)):
            confirm_apps(exchange)
        if app is None:
            raise BadRequest(Cause.APP_ID_UNKNOWN())
        if app.is_local and is_foreign(app, request.headers):
            raise BadRequest(Cause.APP_ONLY_LOCAL())
        if not app.is_enabled:
            raise BadRequest(Cause.APP_DISABLED())
        if refusal := request_refusal(app, request.method, target.spellings, query, core.wall_ms() / 1000):
            raise BadRequest(refusal)
        core.pusher.traffic[app.id].api_requests += 1
        exchange.app, exchange.query = app, query

    # --- events -------------------------------------------------------------------------------------------------------

    def _publish(self, read: Callable[[Exchange], list[NewEvent]], exchanges: Sequence[Exchange]) -> None:
        self._turn.enter()
        for exchange in exchanges:
            try:
                events = read(exchange)
                if self._admit(exchange, events):
                    respond_later(exchange, self._publish_with_info(exchange.app, events, is_batch=read is _batch))
                else:
                    self._publications.add(exchange.app, events, exchange)
            except Exception as error:  # noqa: BLE001 - it costs only this request
                exchange.fail(error)
        self._publications.submit()

    def _on_published(self, exchanges: Sequence[Exchange], outcomes: Sequence[list[bytes] | BusError]) -> None:
        receipts = [
            self._receipt(outcome) if isinstance(outcome, list) else failure(outcome)
            for exchange, outcome in zip(exchanges, outcomes, strict=True)
        ]
        respond(exchanges, receipts)

    async def _channel_event(self, exchange: Exchange) -> Response:
        """Publishes the request's body as the data of one event, to the channel in its path.

        Pusher has deprecated this route, and still serves it.
        """
        _check_encoding(exchange)
        try:
            data = exchange.request.body.decode()
        except UnicodeDecodeError:
            raise BadRequest(Cause.EVENT_NOT_TEXT()) from None
        name, socket_id = exchange.query.get("name", ""), exchange.query.get("socket_id")
        events = [NewEvent(name, data, channel=exchange.target.params["channel"], socket_id=socket_id)]
        self._turn.enter()
        self._admit(exchange, events)
        ids = await self._turn.call(publishing.publish, self._core.registry, exchange.app, events)
        return msgspec.structs.replace(_ACCEPTED, headers=self._receipt(ids).headers)

    def _admit(self, exchange: Exchange, events: Sequence[NewEvent]) -> bool:
        """Applies the request's headers and the app's rate. True if an event asks for `info`. Raises BadRequest."""
        request, app, wants_info = exchange.request, exchange.app, False
        if b"idempotency-key" in request.headers or b"traceparent" in request.headers:
            _apply_headers(events, request.header(b"idempotency-key"), request.header(b"traceparent"))
        for event in events:
            if event.info:
                wants_info = True
        if app.events_per_second:
            count = sum(len(event.targets()) for event in events)
            if self._rates.is_over(app.id, app.events_per_second, self._core.time(), count):
                raise BadRequest(too_fast(app))
        return wants_info

    async def publish(self, app: App, event: NewEvent) -> list[bytes]:
        """Publishes an operator's event as the app's backend would, and returns its ids.

        Raises BadRequest, BusError.
        """
        self._turn.enter()
        if not app.is_enabled:
            raise BadRequest(Cause.APP_DISABLED())
        if self._rates.is_over(app.id, app.events_per_second, self._core.time(), len(event.targets())):
            raise BadRequest(too_fast(app))
        ids: list[bytes] = await self._turn.call(publishing.publish, self._core.registry, app, [event])
        return ids

    async def _publish_with_info(self, app: App, events: Sequence[NewEvent], is_batch: bool) -> Response:
        """Asks the nodes for the attributes of each event's channels meanwhile. If that fails, the events stand."""
        wanted = [(event.targets(), _attributes(event.info or "")) for event in events]
        queries = asyncio.gather(*[self.info.check(app, *each) for each in wanted], return_exceptions=True)
        ids = await self._turn.call(publishing.publish, self._core.registry, app, events)
        found = [{} if isinstance(each, BaseException) else each for each in await queries]
        info = {"batch": [next(iter(each.values()), {}) for each in found]} if is_batch else {"channels": found[0]}
        return self._receipt(ids, msgspec.json.encode(info))

    def _receipt(self, ids: Sequence[bytes], body: bytes = b"{}") -> Response:
        return Response(200, body, JSON, (f"riverbus-ids: {b', '.join(ids).decode()}",))

    # --- channels and users -------------------------------------------------------------------------------------------

    async def _connections(self, exchange: Exchange) -> Response:
        return json(await self.info.connections(exchange.app))

    async def _channels(self, exchange: Exchange) -> Response:
        prefix, attributes = exchange.query.get("filter_by_prefix", ""), _attributes(exchange.query.get("info", ""))
        if "user_count" in attributes and not prefix.startswith(PRESENCE):
            raise BadRequest(
                Cause.PARAMETER_INVALID(name="filter_by_prefix", rule=f"{PRESENCE}... for user_count", got=prefix)
            )
        found = await self.info.occupied(exchange.app, prefix, attributes)
        if found is None:
            raise BadRequest(Cause.CHANNELS_NEED_PREFIX())
        return json({"channels": found})

    async def _channel(self, exchange: Exchange) -> Response:
        name, attributes = _channel_of(exchange), _attributes(exchange.query.get("info", ""))
        if "user_count" in attributes and not name.startswith(PRESENCE):
            raise BadRequest(Cause.CHANNEL_NOT_PRESENCE(channel=name, wanted="user_count"))
        found = (await self.info.check(exchange.app, [name], {*attributes, "subscription_count"}))[name]
        occupied = {"occupied": bool(found["subscription_count"])}
        return json(occupied | {attribute: found[attribute] for attribute in attributes})

    async def _history(self, exchange: Exchange) -> Response:
        name = exchange.target.params["channel"]
        if not is_target(name):
            raise BadRequest(Cause.CHANNEL_NAME_INVALID(got=name))
        query = history.read_query(exchange.query)
        page = await self.info.history(exchange.app, name, query)
        write_id = admissions.id_writer(self._core.pusher, exchange.app.id, name)
        return json(history.page_json(name, query, page, write_id), UNCACHED)

    async def _users(self, exchange: Exchange) -> Response:
        name = _channel_of(exchange)
        if not name.startswith(PRESENCE):
            raise BadRequest(Cause.CHANNEL_NOT_PRESENCE(channel=name, wanted="users"))
        return json({"users": [{"id": user} for user in await self.info.members(exchange.app, name)]})

    async def _terminate(self, exchange: Exchange) -> Response:
        user = exchange.target.params["user"]
        if not 0 < len(user) <= limits.WEB_USER_LENGTH_MAX:
            return json({})  # no connection has such a user
        return await self._withdraw(exchange, user, EVERYTHING)

    async def _remove(self, exchange: Exchange) -> Response:
        name = _channel_of(exchange)
        if not is_private(name):
            raise BadRequest(Cause.CHANNEL_PUBLIC(channel=name))
        return await self._withdraw(exchange, _user_of(exchange), name)

    async def _withdraw(self, exchange: Exchange, user: str, scope: str) -> Response:
        """Takes access away, and responds with 200 only if the access has ended in every process."""
        await self._turn.call(withdraw, self._core.pusher, exchange.app, user, scope, _sent_s(exchange))
        return json({})

    async def _revoke(self, exchange: Exchange) -> Response:
        return await self._withdraw(exchange, _user_of(exchange), ONLY_TOKENS)


def _user_of(exchange: Exchange) -> str:
    user = exchange.target.params["user"]
    if not 0 < len(user) <= limits.WEB_USER_LENGTH_MAX:
        raise BadRequest(Cause.USER_ID_INVALID(most=limits.WEB_USER_LENGTH_MAX, got=len(user)))
    return user


def _sent_s(exchange: Exchange) -> int:
    return int(exchange.query["auth_timestamp"][:20])


def acknowledge(exchange: Exchange, outcome: object) -> None:
    """Responds to a write that has no result to report."""
    exchange.respond(failure(outcome) if isinstance(outcome, BusError) else json({}))


def _apply_headers(events: Sequence[NewEvent], key: str, traceparent: str) -> None:
    """Gives the request's idempotency key and traceparent to the events that have none of their own."""
    for at, event in enumerate(events):
        if key and not event.idempotency_key:
            event.idempotency_key = f"{key}/{at}" if at else key
        event.traceparent = event.traceparent or traceparent


def _event(exchange: Exchange) -> list[NewEvent]:
    """Reads the single event of a request, from its body or its query. Raises BadRequest."""
    return [decode(exchange, _events) if _EVENT_FIELDS.isdisjoint(exchange.query) else _event_of_query(exchange)]


def _batch(exchange: Exchange) -> list[NewEvent]:
    """Reads the events of a batch request, and checks their number. Raises BadRequest."""
    events = decode(exchange, _batches).batch
    if not 0 < len(events) <= limits.EVENTS_PER_REQUEST_MAX:
        raise BadRequest(Cause.EVENT_BATCH_INVALID(most=limits.EVENTS_PER_REQUEST_MAX, got=len(events)))
    return events


def _event_of_query(exchange: Exchange) -> NewEvent:
    """Reads an event whose fields are in the query, as Pusher allows.

    Fields of the body override them. Raises BadRequest.
    """
    fields: dict[str, object] = dict(exchange.query)
    if _CHANNELS in exchange.query:
        fields["channels"] = exchange.query[_CHANNELS].split(f"&{_CHANNELS}=")
    if exchange.request.body_bytes:
        body = decode(exchange, _objects)
        fields |= {name: value for name, value in body.items() if value is not None}
    try:
        return msgspec.convert(fields, NewEvent)
    except msgspec.ValidationError as error:
        raise BadRequest(Cause.BODY_INVALID(problem=error)) from None


def _verify(exchange: Exchange) -> None:
    """Checks the body against its signed digest. Raises BadRequest."""
    request = exchange.request
    if is_signed_body(exchange.query, request.body):
        return
    if request.method in POST and request.headers.keys().isdisjoint((b"content-length", b"transfer-encoding")):
        raise BadRequest(Cause.LENGTH_MISSING())
    raise BadRequest(
        Cause.BODY_MD5_WRONG() if "body_md5" in exchange.query else Cause.SIGNATURE_MISSING(name="body_md5")
    )


def decode(exchange: Exchange, decoder: msgspec.json.Decoder[Body]) -> Body:
    """The JSON body. Raises BadRequest."""
    try:
        return decode_json(decoder, exchange.request.body)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        _check_encoding(exchange)  # only now: a body that parses is plain JSON, whatever its headers say
        raise BadRequest(Cause.BODY_INVALID(problem=error)) from None


def _check_encoding(exchange: Exchange) -> None:
    """Raises BadRequest if the headers say that the body is not plain UTF-8."""
    if reason := unread_encoding(exchange.request.headers, exchange.request.body):
        raise BadRequest(Cause.BODY_ENCODING_UNSUPPORTED(problem=reason))


def _attributes(info: str) -> list[str]:
    attributes = [attribute.strip() for attribute in info.split(",") if attribute.strip()]
    if unknown := set(attributes).difference(ATTRIBUTES):
        raise BadRequest(
            Cause.PARAMETER_INVALID(name="info", rule=f"a list of {', '.join(ATTRIBUTES)}", got=min(unknown))
        )
    return attributes


def _channel_of(exchange: Exchange) -> str:
    name = exchange.target.params["channel"]
    if CHANNEL_NAME.fullmatch(name) is None:
        raise BadRequest(Cause.CHANNEL_NAME_INVALID(got=name))
    return name
