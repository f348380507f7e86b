"""Streams over HTTP at `/streams/KEY/NAME`: the Durable Streams protocol, on the Pusher port of any process.

https://github.com/durable-streams/durable-streams/blob/main/PROTOCOL.md

A request for a stream is authorized before its body is read, and whether or not the stream exists. The query may hold a
token, so it appears in no response and no log. The writes of one poll are one batch. core/streams/ decides the rest.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import inf
from random import random, randrange
from typing import Protocol
from urllib.parse import quote

from msgspec import UNSET

from riverbus import limits
from riverbus._native import Request
from riverbus.commands import StreamDelete, StreamTake, StreamVerdict, StreamWrite
from riverbus.core.access.tokens import bearer_of
from riverbus.core.model.counters import WEB_FULL, WEB_REFUSED, WEB_UNSIGNED
from riverbus.core.ports.interfaces import Output
from riverbus.core.pusher.event_gate import too_fast
from riverbus.core.pusher.session import WebSession
from riverbus.core.streams.ports import EventEncoder, Shared
from riverbus.core.streams.reading import LiveReader, StreamRead
from riverbus.core.streams.service import MissingRight
from riverbus.core.streams.storage_shares import StorageShares
from riverbus.core.streams.user_quotas import may_wait, user_of
from riverbus.core.streams.writing import Change, Outcome, PendingWrite, Writes
from riverbus.messages import BusError
from riverbus.messages.http_streams import NOW, LeaseRequest, StreamPage
from riverbus.messages.pusher import App, BadRequest
from riverbus.messages.refusals import Cause, Reason
from riverbus.runtime.http_server import connection_of
from riverbus.runtime.pusher import origins
from riverbus.runtime.pusher.dispatch import (
    GET,
    Exchange,
    Port,
    Route,
    Target,
    confirm_apps,
    holds_lease,
    is_prefix,
    one_by_one,
    overload_error,
    respond,
    token_error,
)
from riverbus.runtime.pusher.responses import EVENT_STREAM, Response, error_header
from riverbus.runtime.streams import responses
from riverbus.runtime.streams.batch_reads import BatchReads
from riverbus.runtime.streams.writers import Renewals, response_of
from riverbus.runtime.turn import Core, Turn
from riverbus.wire import event_stream
from riverbus.wire.streams import requests, writers
from riverbus.wire.streams.pages import PageEncoder
from riverbus.wire.streams.requests import ENDED

FOLDER = "/streams/"
NO_APP = responses.refused(Cause.STREAM_APP_UNKNOWN())
_PATH = "/streams/{key}/{name}"
_APP_PATH = "/streams/{key}/"
_ALLOWED = ", ".join(responses.METHODS)
_WRONG_METHOD = responses.refused(Cause.METHOD_NOT_ALLOWED(methods=_ALLOWED), f"allow: {_ALLOWED}")
_DESTINATIONS = (b"empty", b"document")  # of `fetch` and `EventSource`; and of a link, which only downloads
# How long an `EventSource` waits before it comes back, each for its own time. The first may interrupt an answer.
_RESUME_MS, _REFUSED_MS = (100, 500), (1000, 3000)
_ENCODER = PageEncoder("streams")
_SHARED_MAX = 32
_IN_PATHS = "/%:@!$&'()*+,;="
_DONE = StreamVerdict.DONE  # an enum lookup takes as long as a call


class SessionOutput(Output, Protocol):
    session: WebSession | None


class StreamPort(Port, Protocol):
    """What the routes of streams need of the Pusher port. runtime/pusher/server.py implements this."""

    turn: Turn
    web_clients_max: int

    def has_file_for(self, exchange: Exchange) -> bool: ...

    def weigh(self, exchange: Exchange) -> None: ...

    def take_over(self, request: Request) -> SessionOutput: ...


def _is_stop(request: Request) -> bool:
    """True if a request with Stream-Closed can do nothing but close its stream. Its body need not have arrived."""
    headers = request.headers
    has_body = b"transfer-encoding" in headers or headers.get(b"content-length", b"0") != b"0"
    is_of_writer = writers.ACTION in headers or b"producer-id" in headers
    return request.method == "POST" and not has_body and not is_of_writer


def _is_newcomer(exchange: Exchange) -> bool:
    """True for a reader's first event stream. Each ends after STREAM_EVENTS_S, and the next must follow at once."""
    is_continued = "cursor" in exchange.query or b"last-event-id" in exchange.request.headers
    return exchange.query.get("live") == "sse" and not is_continued


class StreamRoutes:
    def __init__(self, server: StreamPort, core: Core) -> None:
        self.server = server
        self._core = core
        self._pusher = core.pusher
        self._writes = Writes[Exchange](core.registry, self._on_written)
        self._renewals = Renewals(core)
        self._shares = StorageShares(core.registry, core.streams.source, random)
        self.waiting: dict[_Get, None] = {}  # live readers that have no response yet
        # A request may be repeated for as long as a command may wait, and its last attempt may wait as long again.
        reads = Route(_PATH, GET, one_by_one(self._read), 0, self._authorize, failure=responses.failure, waits=2)
        reads.is_newcomer = _is_newcomer
        body_max = limits.STREAM_BODY_BYTES_MAX
        writes = Route(_PATH, (), self._write, body_max, self._authorize, None, True, responses.failure, waits=2)
        self._routes = {method: reads if method in GET else writes for method in responses.METHODS}
        self._batches = BatchReads(core, self._admit, server.weigh)
        begin, batch_max = one_by_one(self._batches.begin), limits.STREAM_BATCH_BYTES_MAX
        self._batch_route = Route(_APP_PATH, (), begin, batch_max, self._authorize, failure=responses.failure, waits=2)
        self._wrong_method = Route(_PATH, (), one_by_one(lambda _: _WRONG_METHOD))

    def find(self, request: Request) -> Target | None:
        """Returns the target of a request for a stream of a known app, or None for any other path.

        `/streams` may also be a proxy's prefix, as in `/streams/apps/1/events`: so an app's key must follow it.
        """
        path, at = request.path, -1
        while (at := path.find(FOLDER, at + 1)) >= 0 and (not at or is_prefix(path[:at])):
            key, _, name = path[at + len(FOLDER) :].partition("/")
            if key in self._pusher.apps:
                if not name and request.method == "POST":
                    return Target(self._batch_route, params={"key": key})
                return Target(self._routes.get(request.method, self._wrong_method), params={"key": key, "name": name})
        return None

    def end_waiting(self) -> None:
        """Answers the waiting long polls and lease renewals now, for a drain.

        Event streams are sessions, which end like those of all web clients.
        """
        self.server.turn.enter()
        self._renewals.end_all()
        self._batches.hurry_all()
        for client in list(self.waiting):
            if client.reader is not None:
                client.reader.hurry()

    def _authorize(self, exchange: Exchange) -> None:
        """Checks a request's app, origin and token, and notes its stream and grant in the exchange.

        Raises BadRequest.
        """
        request, params = exchange.request, exchange.target.params
        app, headers = self._pusher.apps[params["key"]], request.headers
        if not app.is_enabled:
            confirm_apps(exchange)
            raise BadRequest(Cause.APP_DISABLED())
        is_checked = b"origin" in headers or (app.is_local and origins.is_foreign(app, headers))
        if is_checked and (refusal := origins.refusal(app, headers)):
            self._count_refusal(WEB_REFUSED, exchange)
            raise BadRequest(refusal.message)
        if headers.get(b"sec-fetch-dest", b"empty") not in _DESTINATIONS:
            raise BadRequest(Cause.STREAM_EMBEDDED())
        if not self.server.turn.has_begun:
            self.server.turn.enter()  # the lease and tokens need the time
        is_fresh = self._core.time() < self._pusher.registry.access_lease.fresh_until  # this saves three calls
        if not is_fresh and not holds_lease(exchange, self._core.wait_s):
            self._refuse_for_now(exchange, Cause.APP_UNCONFIRMED())
        if exchange.target.route is self._batch_route:
            return  # its names and tokens are in its body
        (name, key), writes = requests.read_name(app, params["name"]), request.method not in GET
        query = requests.read_query(request.query) if request.query else {}
        bearer = bearer_of(headers.get(b"authorization", b""))
        if app.provider is not UNSET:
            self._await_token(exchange, app, query, bearer)
        is_stop = b"stream-closed" in headers and _is_stop(request)
        try:
            grant = self._core.streams.authorize(app, name, writes, bearer, query.get("token"), is_stop)
        except BadRequest as error:
            if isinstance(error, MissingRight):
                exchange.subject = key, error.grant  # the debug log names its user
            if not writes:  # a write's route counts its own
                self._count_refusal(WEB_UNSIGNED, exchange)
            raise
        exchange.app, exchange.query, exchange.subject = app, query, (key, grant)

    def _await_token(self, exchange: Exchange, app: App, query: Mapping[str, str], bearer: bytes | None) -> None:
        """Lets a request wait for its identity provider's keys. Raises BadRequest if they can't be had."""
        token = query.get("token", "") if bearer is None else bearer.decode("latin-1")
        if reason := token_error(exchange, app, token):
            self._refuse_for_now(exchange, reason)

    def _refuse_for_now(self, exchange: Exchange, reason: Reason) -> None:
        """Responds in a way that an EventSource retries, and raises BadRequest."""
        error = BadRequest(reason)
        _Get(self, exchange, requests.read_query(exchange.request.query).get("live", "")).fail(error)
        raise error

    def _count_refusal(self, reason: str, exchange: Exchange) -> None:
        self._pusher.registry.counters.drop(reason, self.server.address_of(exchange).host)

    # --- writes -------------------------------------------------------------------------------------------------------

    def _write(self, exchanges: Sequence[Exchange]) -> None:
        self.server.turn.enter()
        for exchange in exchanges:
            try:
                self._add_write(exchange)
            except Exception as error:  # noqa: BLE001 - it costs only this request
                exchange.fail(error)
        self._writes.submit()

    def _add_write(self, exchange: Exchange) -> None:
        """Reads a request, and adds it to the batch. Raises BadRequest."""
        request, app, (key, grant) = exchange.request, exchange.app, exchange.subject
        user = None if grant is None else user_of(app, grant)
        command: Change | LeaseRequest
        if request.method == "DELETE":
            command = StreamDelete(key)
        elif writers.ACTION in request.headers:
            command = self._read_of_writer(exchange, key)
        else:
            read = requests.read_append if request.method == "POST" else requests.read_create
            command = read(app, key, request.headers, request.body)
        if isinstance(command, LeaseRequest):
            self._renewals.begin(exchange, key, command, user, self.server.http.service.is_draining)
            return
        most = app.events_per_second
        if most and self._pusher.event_rates.is_over(app.id, most, self._core.time()):
            raise BadRequest(too_fast(app))
        if user is not None:
            self._shares.admit(user, command, exchange)
        try:
            self._writes.add(command, exchange)
        except BadRequest as refusal:
            self._shares.settle(exchange, command, refusal)
            raise

    def _read_of_writer(self, exchange: Exchange, key: bytes) -> Change | LeaseRequest:
        request = exchange.request
        if request.method != "POST":
            raise BadRequest(
                Cause.WRITER_REQUEST_INVALID(
                    problem=f"a request with Stream-Writer must be a POST, got {request.method}"
                )
            )
        command = writers.read_request(exchange.app, key, request.headers, request.body)
        if isinstance(command, StreamTake):
            return self._pusher.with_hooks(command.at_level(self._core.registry.backend.view.level))
        return command

    def _on_written(self, attempts: Sequence[PendingWrite[Exchange]], outcomes: Sequence[Outcome]) -> None:
        exchanges, answers = [], []
        for attempt, outcome in zip(attempts, outcomes, strict=True):
            exchanges.append(exchange := attempt.asker)
            if exchange in self._shares.unsettled:
                self._shares.settle(exchange, attempt.command, outcome)
            if isinstance(outcome, BusError):
                answers.append(responses.failure(outcome))
                continue
            command = attempt.command
            if writers.ACTION in exchange.request.headers and type(command) is not StreamDelete:
                response = response_of(command, outcome, self._core.registry.backend.shard_of(command.key))
            else:
                response = responses.of_write(command, outcome)
            answers.append(response)
            if type(command) is StreamWrite and outcome.verdict <= _DONE:
                self._pusher.traffic[exchange.app.id].stream_messages += len(command.bodies)
            if response.status == 201:
                response.headers += (f"location: {_url_of(exchange.request)}",)
        respond(exchanges, answers)

    # --- reads --------------------------------------------------------------------------------------------------------

    def _read(self, exchange: Exchange) -> Response | None:
        """Begins a read of a stream: HEAD, a plain GET, a long poll or server-sent events.

        Raises BadRequest, or BusError.
        """
        request, streams, (key, grant) = exchange.request, self._core.streams, exchange.subject
        self.server.turn.enter()
        if request.method == "HEAD":
            streams.read(StreamRead(exchange.app, key, NOW), _Get(self, exchange, "head"), renews=False)
            return None
        last_event_id = request.header(b"last-event-id")
        live, after, cursor, mark = requests.read_reading(exchange.query, last_event_id.removesuffix(ENDED))
        if live == "sse" and last_event_id.endswith(ENDED):
            return responses.StreamResponse(204, b"", "")  # this stops an EventSource
        cursor = streams.cursor_after(cursor)
        client = _Get(self, exchange, live, cursor if live else None, has_tag=after != NOW)
        if not live:
            address = str(self.server.address_of(exchange)) if self._pusher.debug.watches else ""
            streams.read(StreamRead(exchange.app, key, after, grant, address=address, mark=mark), client)
            return None
        address = str(self.server.address_of(exchange))
        read = StreamRead(exchange.app, key, after, grant, cursor, address, request.header(b"origin"), mark)
        read.has_keepalives = event_stream.read_flag(exchange.query, "keepalive")
        try:
            self._admit(exchange, read, is_new=live == "sse")
            client.hold(streams.follow(read, client, as_events=live == "sse"))
        except (BadRequest, BusError) as error:
            client.fail(error)
        if client.reader is not None and self.server.http.service.is_draining:
            client.reader.hurry()
        return None

    def _admit(self, exchange: Exchange, read: StreamRead, is_new: bool = False) -> None:
        """Sets a live reader's tenant, or raises BadRequest if there is no room. It counts as a connection."""
        if b"origin" in exchange.request.headers:
            read.origin_refusal = origins.check_of(exchange.request.headers)
            if refusal := read.origin_refusal(self._pusher.apps.get(read.app.key, read.app)):  # it may have changed
                raise BadRequest(refusal.message)
        if read.user and read.app.stream_shares is not False:  # a token without a user may be that of a whole audience
            read.tenant = read.app.id, read.user
        if overload := overload_error(exchange, read.address):
            raise BadRequest(overload)
        if not self.server.has_file_for(exchange):
            self._count_refusal(WEB_FULL, exchange)
            exchange.request.keep_alive = False
            raise BadRequest(Cause.NODE_OUT_OF_FILES())
        pusher, limit = self._pusher, self.server.web_clients_max
        if read.tenant:  # before `crowd`, which may displace another client for this one
            held, of_app = self._core.streams.live_readers.held_by(read.tenant), pusher.connections_of(read.app.id)
            if not may_wait(held, of_app, pusher.connection_count, limit, pusher.app_count):
                self._count_refusal(WEB_FULL, exchange)
                raise BadRequest(Cause.READER_SHARE_USED())
        if refusal := pusher.crowd(read.app, read.address, limit, is_new, exchange.lacks_file):
            raise BadRequest(refusal.message)


class _Get:
    """Turns the result of one read of a stream into its HTTP response. Implements `ReadClient`."""

    __slots__ = ("_connection", "_cursor", "_exchange", "_has_tag", "_mode", "_routes", "reader")

    def __init__(
        self, routes: StreamRoutes, exchange: Exchange, mode: str, cursor: int | None = None, has_tag: bool = False
    ) -> None:
        self._routes, self._exchange, self._mode, self._cursor, self._has_tag = routes, exchange, mode, cursor, has_tag
        self.reader: LiveReader | None = None

    def hold(self, reader: LiveReader) -> None:
        """Keeps the request open while its live reader waits.

        The reader has its own deadline and quota, so its connection must not time out or be evicted.
        """
        if reader.client is not None:
            self.reader, self._routes.waiting[self] = reader, None
            self._exchange.request.set_deadline(inf)
            connection_of(self._exchange.request).hold(self._on_gone)

    def _release(self) -> None:
        if self.reader is not None:
            self.reader = None
            del self._routes.waiting[self]
            connection_of(self._exchange.request).release()

    def _on_gone(self) -> None:
        """Ends the reader's wait when its client leaves.

        A client that has only closed its own side still gets an answer.
        """
        if self.reader is not None:
            self._routes.server.turn.enter()
            self.reader.hurry()

    def is_waiting(self) -> bool:
        return self._exchange.is_waiting()

    def answer(self, page: StreamPage, shared: Shared) -> None:
        self._release()
        exchange, request = self._exchange, self._exchange.request
        key, _ = exchange.subject
        response: Response | None
        if self._mode == "head":
            response = responses.of_head(key, page)
            request.begin(response.status, response.lines(request))  # without a length, which would be that of GET
            request.finish()
            return
        asked = id(page), self._cursor, self._has_tag
        if shared is None or (response := shared.get(asked)) is None:
            response = responses.of_page(key, page, self._cursor, self._has_tag)
            if shared is not None and len(shared) < _SHARED_MAX:
                shared[asked] = response
        if b"if-none-match" in request.headers:
            response = responses.unless_known(response, request.header(b"if-none-match"))
        exchange.respond(response)
        self._routes.server.pusher.traffic[exchange.app.id].sent_bytes += len(response.body)
        if len(response.body) >= limits.CLIENT_MEMORY_SMALL_BYTES:
            self._routes.server.weigh(exchange)

    def fail(self, error: Exception) -> None:
        """Responds with an error.

        An `EventSource` gives up at any status but 200. So it gets an empty stream if it should try again.
        """
        self._release()
        request, response = self._exchange.request, responses.failure(error)
        if self._mode == "sse" and response.status in (429, 503) and _is_event_source(request):
            assert response.reason is not None
            self._routes.server.on_refused(self._exchange, response.reason)
            request.keep_alive = False
            request.begin(200, (*responses.of_events(None).lines(request), error_header(response.reason)))
            request.write(b": %b%b" % (response.body, event_stream.retry(randrange(*_REFUSED_MS))))
            request.finish()
        else:
            self._exchange.respond(response)

    def open_events(self, page: StreamPage) -> tuple[Output, EventEncoder] | None:
        """Begins a response of server-sent events, and returns its output and encoder.

        Returns None if the client has left, or has a response already. The response has no length, and ends with its
        connection.
        """
        request = self._exchange.request
        self._release()
        if not self.is_waiting():
            return None
        request.keep_alive = False
        request.begin(200, responses.of_events(page.facts).lines(request))
        request.write(event_stream.retry(randrange(*_RESUME_MS))[:-1])  # a line of the first event, not an event
        self._connection = self._routes.server.take_over(request)
        return self._connection, _ENCODER

    def on_session(self, session: WebSession) -> None:
        self._connection.session = session


def _is_event_source(request: Request) -> bool:
    """True for an `EventSource`. PyPI's client has the same Accept, but would take an empty stream for the end."""
    return request.header(b"accept") == EVENT_STREAM and request.header(b"cache-control") == "no-cache"


def _url_of(request: Request) -> str:
    """Returns the URL by which the client has made a request, without the query.

    A client that lies about its proxy only misleads itself.
    """
    is_secure = request.connection.transport.get_extra_info("sslcontext")
    scheme = "https" if is_secure or request.header(b"x-forwarded-proto") == "https" else "http"
    host = quote(request.header(b"host"), safe=":[]") or "localhost"
    return f"{scheme}://{host}{quote(request.path, safe=_IN_PATHS)}"
