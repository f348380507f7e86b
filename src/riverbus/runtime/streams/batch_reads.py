"""Batch reads: `POST /streams/KEY/` reads several streams, so that a browser needs no connection for each.

Each read is an ordinary plain read or long poll, with its own token, quota and status. The first result hurries the
others. A read that is too late for the response, or that finds it full, has no result, and its client asks again.
Such a read stops, and so do all when the request times out or its client leaves.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf

from riverbus import limits
from riverbus.core.access.tokens import Grant, bearer_of
from riverbus.core.model.counters import WEB_UNSIGNED
from riverbus.core.pusher.session import WebSession
from riverbus.core.streams.ports import Shared
from riverbus.core.streams.reading import LiveReader, StreamRead
from riverbus.messages import BusError
from riverbus.messages.http_streams import StreamPage
from riverbus.messages.pusher import App, BadRequest
from riverbus.messages.refusals import Cause
from riverbus.runtime.http_server import connection_of
from riverbus.runtime.pusher.dispatch import Exchange
from riverbus.runtime.pusher.responses import ERROR_HEADER, JSON, Response
from riverbus.runtime.streams import responses
from riverbus.runtime.turn import Core
from riverbus.wire.event_stream import read_flag
from riverbus.wire.streams import requests
from riverbus.wire.streams.batch_reads import Read, Result, encode_results, read_batch
from riverbus.wire.streams.pages import format_of


class BatchReads:
    """The batch reads of a port. `admit` raises BadRequest if there is no room for a live reader."""

    def __init__(
        self, core: Core, admit: Callable[[Exchange, StreamRead], None], weigh: Callable[[Exchange], None]
    ) -> None:
        self._core = core
        self._admit = admit
        self._weigh = weigh
        self._open: dict[BatchRead, None] = {}

    def begin(self, exchange: Exchange) -> None:
        """Starts the reads of a request whose app and origin have been checked. Raises BadRequest."""
        request, port = exchange.request, exchange.port
        port.turn.enter()
        query = requests.read_query(request.query)
        live, has_keepalives = query.get("live", ""), read_flag(query, "keepalive")
        if live not in ("", "long-poll"):
            raise BadRequest(Cause.STREAM_QUERY_INVALID(name="live", rule="long-poll in a batch read"))
        app = self._core.pusher.apps.get(exchange.target.params["key"])
        if app is None or not app.is_enabled:  # since the request's head arrived
            raise BadRequest(Cause.APP_CHANGED())
        asked = read_batch(request.body)
        batch = BatchRead(exchange, app, len(asked.reads), self._respond)
        self._open[batch] = None
        default = bearer_of(request.headers.get(b"authorization", b""))
        for index, entry in enumerate(asked.reads):
            bearer = default if entry.token is None else asked.tokens[entry.token].encode()
            try:
                read = self._authorized(batch, entry, bearer)
                read.has_keepalives = has_keepalives
                self._start(batch, index, read, is_live=bool(live))
            except (BadRequest, BusError) as error:
                batch.settle(index, responses.failure(error))
        batch.hold()
        if port.http.service.is_draining:
            batch.hurry()

    def hurry_all(self) -> None:
        for batch in list(self._open):
            batch.hurry()

    def _authorized(self, batch: BatchRead, entry: Read, bearer: bytes | None) -> StreamRead:
        """Checks one entry of a batch, and returns its read. Raises BadRequest."""
        name, key = requests.read_name(batch.app, entry.name)
        grant = self._grant(batch, name, bearer)
        after, mark = requests.read_offset(entry.offset.removesuffix(requests.ENDED), "offset")
        address = str(batch.address)
        return StreamRead(batch.app, key, after, grant, address=address, mark=mark, page_bytes=batch.page_bytes)

    def _grant(self, batch: BatchRead, name: str, bearer: bytes | None) -> Grant | None:
        pusher = self._core.pusher
        if bearer and not pusher.token_waits.is_ready(batch.app, bearer.decode("latin-1")):
            raise BadRequest(Cause.BATCH_TOKEN_PENDING())
        try:
            return self._core.streams.authorize(batch.app, name, False, bearer, None)
        except BadRequest:
            pusher.registry.counters.drop(WEB_UNSIGNED, batch.address.host)
            raise

    def _start(self, batch: BatchRead, index: int, read: StreamRead, is_live: bool) -> None:
        streams = self._core.streams
        if not batch.takes_pages:
            batch.settle(index, None)
        elif is_live:
            self._admit(batch.exchange, read)
            member = BatchMember(batch, index, read.key, streams.cursor_after(-1))
            batch.readers.append(streams.follow(read, member, as_events=False))
        else:
            streams.read(read, BatchMember(batch, index, read.key, None))

    def _respond(self, batch: BatchRead, response: Response) -> None:
        del self._open[batch]
        batch.exchange.respond(response)
        self._core.pusher.traffic[batch.app.id].sent_bytes += len(response.body)
        if len(response.body) >= limits.CLIENT_MEMORY_SMALL_BYTES:
            self._weigh(batch.exchange)


class BatchRead:
    """One request. `on_end` gets it once, with the response to send."""

    def __init__(self, exchange: Exchange, app: App, size: int, on_end: Callable[[BatchRead, Response], None]) -> None:
        self.exchange = exchange
        self.app = app
        self.address = exchange.port.address_of(exchange)
        self.page_bytes = max(limits.STREAM_PAGE_BYTES // size, limits.STREAM_EVENT_BYTES)
        self.readers: list[LiveReader] = []
        self._on_end = on_end
        self._clock = exchange.port.pusher.registry.backend
        self._results: list[Result | None] = [None] * size
        self._pending = size
        self._room_bytes = limits.STREAM_PAGE_BYTES
        self._has_ended = False

    @property
    def takes_pages(self) -> bool:
        return self._room_bytes > 0 and not self._has_ended and self.exchange.is_waiting()

    def hold(self) -> None:
        """Watches for the client to leave, and keeps the request open while its live readers wait.

        They have their own deadlines and quotas.
        """
        if self._has_ended:
            return
        connection = connection_of(self.exchange.request)
        if self.readers:
            self.exchange.request.set_deadline(inf)
            connection.hold(self._on_gone)
        else:
            connection.watch(self._on_gone)

    def settle(self, index: int, response: Response | None) -> None:
        """Takes the outcome of one read, and ends the batch after the last."""
        if self._has_ended:
            return
        is_first = self._pending == len(self._results)
        self._pending -= 1
        if response is not None:
            self._results[index] = _result_of(response)
            self._room_bytes -= len(response.body)
        if not self._pending:
            self._end()
        elif is_first:
            self._clock.schedule(self._clock.time(), self.hurry)  # after the readers that are being started or woken

    def hurry(self) -> None:
        """Ends the batch when each read has a page, or has had its time to get one."""
        for reader in self.readers:
            if reader.client is not None:
                reader.hurry()
        if not self._has_ended:
            self._clock.schedule(self._clock.time() + limits.STREAM_BATCH_GRACE_S, self._end)

    def _on_gone(self) -> None:
        self.exchange.port.turn.enter()
        self.hurry()

    def _end(self) -> None:
        if self._has_ended:
            return
        self._has_ended = True
        connection = connection_of(self.exchange.request)
        if self.readers:
            connection.release()
        else:
            connection.watch(None)  # no later request has it: a 504 closes the connection
        for reader in self.readers:
            reader.leave()
        body = encode_results(self._results)
        self._results.clear()  # a timer may still refer to the batch
        self._on_end(self, responses.StreamResponse(200, body, JSON))


@dataclass(slots=True)
class BatchMember:
    """Passes the outcome of one read to its batch. Implements `ReadClient`."""

    batch: BatchRead
    index: int
    key: bytes
    cursor: int | None  # of a long poll

    def is_waiting(self) -> bool:
        return self.batch.takes_pages

    def answer(self, page: StreamPage, shared: Shared) -> None:
        if page.facts is not None and format_of(page.facts.content_type) != "json":
            self.fail(BadRequest(Cause.BATCH_READ_NOT_JSON(content_type=page.facts.content_type.decode())))
        elif self.batch.takes_pages:
            self.batch.settle(self.index, responses.of_page(self.key, page, self.cursor, has_tag=False))
        else:
            self.batch.settle(self.index, None)

    def fail(self, error: Exception) -> None:
        self.batch.settle(self.index, responses.failure(error) if self.is_waiting() else None)

    def open_events(self, page: StreamPage) -> None:
        raise AssertionError("a batch read has begun an event stream: this is a bug in Riverbus")

    def on_session(self, session: WebSession) -> None:
        raise AssertionError("a batch read has begun an event stream: this is a bug in Riverbus")


def _result_of(response: Response) -> Result:
    headers = dict(line.split(": ", 1) for line in response.headers if line.startswith(("stream-", ERROR_HEADER)))
    if response.content_type:
        headers["content-type"] = response.content_type
    return Result(response.status, headers, response.body.decode(errors="replace"))
