"""The three kinds of HTTP stream reader: a plain read, a long poll and a server-sent events (SSE) stream.

A reader stores only its offset, and buffers no messages. Its first page is read after a read index. A live reader then
waits in `BlockedReads` and continues from its offset each time it is woken, so it receives every message once and in
order. The end of the stream is reported in the same page as the last message. Readers that are woken together share one
page and its encoded bytes.

An SSE reader also has a `WebSession`. The session holds the reader's output, counts toward the client memory limit, and
is closed when the process drains. While the socket is full, the reader fetches nothing, so the stream itself acts as
the buffer. For the same reason, a live reader simply stops reading while the access lease is lapsed.
"""

from __future__ import annotations

from abc import abstractmethod
from functools import partial
from typing import Any, Protocol

import msgspec

from riverbus import limits
from riverbus.core.access.tokens import Grant
from riverbus.core.delivery.waiting import BlockedRead
from riverbus.core.model.shares import Shares
from riverbus.core.ports.queries import ReadStream
from riverbus.core.pusher import grants
from riverbus.core.pusher.drop_reasons import drop_reason_of
from riverbus.core.pusher.ports import OriginCheck
from riverbus.core.pusher.service import PusherService
from riverbus.core.pusher.session import WebSession
from riverbus.core.pusher.user_connections import TERMINATED, UNKNOWN_USER
from riverbus.core.pusher.watches import READER, Subject, stream_name
from riverbus.core.streams.ports import EventEncoder, ReadClient, Shared, StreamSource
from riverbus.core.streams.user_quotas import User
from riverbus.messages import BusError, Unavailable
from riverbus.messages.http_streams import NO_MARK, Start, StreamFacts, StreamPage
from riverbus.messages.pusher import App, BadRequest, Failure
from riverbus.messages.refusals import Cause, Reason
from riverbus.messages.revocations import EVERYTHING

_SHARED_MAX = 16  # distinct pages that are kept while the readers of a key are woken
_RETURN = 4200  # a `Failure` that ends the response: its client comes back
_READ_TO_END = 0, "it has read the stream to its end"
_ENTRY_US = 2


class StreamRead(msgspec.Struct):
    """A GET or HEAD that has been authorized."""

    app: App
    key: bytes
    after: Start
    grant: Grant | None = None  # None: it has the app's secret, or needs none
    cursor: int = 0  # for all its responses and events (`StreamService.cursor_after`)
    address: str = ""
    origin: str = ""  # of a browser
    mark: int = NO_MARK  # of the offset `after`
    tenant: User | None = None  # the user whose share a live reader counts for
    page_bytes: int = 0  # if less than its kind of reader takes
    has_keepalives: bool = False  # its client wants to notice a silent node within seconds
    origin_refusal: OriginCheck | None = None  # of a browser's live read

    @property
    def user(self) -> str:
        return "" if self.grant is None else self.grant.user or ""


class Readers(Protocol):
    """What readers need from the stream service. service.py implements this."""

    pusher: PusherService
    source: StreamSource
    live_readers: Shares

    def renew(self, key: bytes, facts: StreamFacts) -> None: ...


class PageReader:
    """A read that does not wait for new messages."""

    __slots__ = ("_asked_at", "backend", "client", "query", "read", "renews", "service")
    is_live = False
    mode = "plain"  # as the debug log names it
    page_bytes = limits.STREAM_PAGE_BYTES

    def __init__(self, service: Readers, read: StreamRead, client: ReadClient, renews: bool = True) -> None:
        self.service, self.read, self.renews = service, read, renews
        self.client: ReadClient | None = client  # until it has its response
        self.backend = service.pusher.registry.backend
        self.query = ReadStream(read.key, read.after, None, read.page_bytes or self.page_bytes)

    def fetch(self) -> None:
        self._asked_at = self.backend.time()
        self.ask()

    def ask(self) -> None:
        self.service.source.read(self.query, self.is_live, self._on_fetched, self.is_wanted)

    def is_wanted(self) -> bool:
        return self.client is not None and self.client.is_waiting()

    def _on_fetched(self, outcome: StreamPage | BusError) -> None:
        """Passes a fetched page or an error on, and renews the stream's TTL.

        Asks again while the source is unavailable and there is time.
        """
        now = self.backend.time()
        if not self.is_wanted():
            self.fail(BadRequest(Cause.CLIENT_GONE()))
        elif isinstance(outcome, Unavailable) and now < self._asked_at + self.backend.wait_s:
            self.backend.schedule(now + limits.STREAM_RETRY_S, self.ask)
        elif isinstance(outcome, BusError):
            self.fail(outcome)
        elif self.read.grant is not None and (lapse := self._lapse(self.read.grant)):  # revoked while the read waited
            self.fail(BadRequest(lapse))
        else:
            if self.renews and outcome.facts is not None:
                self.service.renew(self.read.key, outcome.facts)
            self.service.pusher.registry.queue.spend(_cost_us(outcome))
            is_first = self.query.incarnation is None
            if is_first and outcome.facts is not None and outcome.facts.is_foreign(self.read.after, self.read.mark):
                outcome = StreamPage("gone", outcome.facts)
            self.on_fetched(outcome)
            if is_first and self.service.pusher.debug.watches:
                self._record(outcome)

    def _lapse(self, grant: Grant) -> Reason | None:
        pusher = self.service.pusher
        read, now_s = self.read, self.backend.wall_ms() / 1000
        lapse = pusher.tokens.lapse(pusher.apps.get(read.app.key), grant, now_s)
        table = self.backend.view.revocations
        if lapse is None and table.stamp and (channel := grants.private_channel_of(read.app, read.key)):
            return grants.withdrawal_of(table, grant, channel)
        return lapse

    def _record(self, first: StreamPage) -> None:
        """Notes the reader in its app's debug log. HEAD reads no message, and a refusal has a record of its own."""
        is_head = not self.renews
        if is_head or first.status != "found":
            return
        read = self.read
        subject = Subject(user=read.user, stream=stream_name(read.app, read.key))
        details = {"address": read.address, "first_id": str(first.runs[0][1]) if first.runs else ""}
        self.service.pusher.debug.offer(read.app.id, READER, self.mode, [subject], details)

    def on_fetched(self, page: StreamPage) -> None:
        if self.client is not None:
            self.count_delivered(page)
            self.client.answer(page, None)

    def count_delivered(self, page: StreamPage) -> None:
        counters = self.service.pusher.registry.counters
        for _, _, bodies in page.runs:
            counters.delivered_messages += len(bodies)
            counters.apps.add_delivered(self.read.key, len(bodies))

    def fail(self, error: BusError | BadRequest) -> None:
        if self.client is not None:
            self.client.fail(error)


class LiveReader(PageReader, BlockedRead):
    """A reader that waits for new messages.

    It is in the queue of its key from `start` to `leave`. While it has its `client`, no session counts for it.
    """

    __slots__ = (
        "_awaits_lease",
        "_ends_at",
        "_is_fetching",
        "_lease",
        "_was_woken",
        "access_stamp",
        "channels",
        "facts",
        "queue_position",
    )
    is_live = True
    facts: StreamFacts | None  # of the last page that it went on from

    @property
    @abstractmethod
    def lasts_s(self) -> float: ...

    def start(self) -> None:
        self.channels, self.facts = (self.read.key,), None
        self._ends_at = self.backend.time() + self.lasts_s
        self._is_fetching = self._was_woken = self._awaits_lease = False
        self._lease = self.service.pusher.registry.access_lease
        self.service.pusher.count_readers(self.read.app, 1)
        if self.read.tenant:
            self.service.live_readers.add(self.read.tenant, 1)
        self.access_stamp = self.backend.view.revocations.stamp
        self.service.pusher.holders.readers[self] = None
        if (user := self._holder) is not None:
            self.service.pusher.holders.add(self.read.app.id, user, self)
        self._wait(limits.WEB_POLL_S)
        self.fetch()

    @property
    def _holder(self) -> str | None:
        """The user whose withdrawals concern this reader, or None."""
        read = self.read
        if read.user or read.grant is None:
            return read.user or None
        return None if grants.private_channel_of(read.app, read.key) is None else UNKNOWN_USER

    def _wait(self, seconds: float) -> None:
        now = self.backend.time()
        if self.read.grant is not None:
            seconds = min(seconds, self.read.grant.claims.exp - (self.backend.wall_ms() - 1) / 1000)
        self.service.pusher.registry.blocked.add(self, min(self._ends_at, now + seconds))

    def leave(self) -> None:
        """Releases the client and leaves the wait queue, when the client has gone or has all that it gets.

        Idempotent.
        """
        self.release_client()
        if self.queue_position:
            self.service.pusher.registry.blocked.waiting.remove(self.queue_position)
            self.queue_position = 0
            if self.read.tenant:
                self.service.live_readers.add(self.read.tenant, -1)
            del self.service.pusher.holders.readers[self]
            if (user := self._holder) is not None:
                self.service.pusher.holders.remove(self.read.app.id, user, self)

    def withdraw(self, scope: str) -> None:
        if scope == EVERYTHING and self.read.user:
            self.fail(BadRequest(TERMINATED.message))
        else:
            self.check_access()

    def check_access(self) -> bool:
        """Ends the reader and returns False if its credential, its origin or its app is no longer valid."""
        read = self.read
        app = self.service.pusher.apps.get(read.app.key)
        reason = None if read.grant is None else self._lapse(read.grant)
        if app is None or not app.is_enabled or app.stream_prefix != read.app.stream_prefix:
            reason = reason or Cause.APP_CHANGED()
        elif read.grant is None and not set(read.app.secrets) <= set(app.secrets):  # it may have sent that secret
            reason = Cause.APP_CHANGED()
        elif read.origin_refusal is not None and (refusal := read.origin_refusal(app)):
            reason = refusal.message
        if reason is not None:
            self.fail(BadRequest(reason))
        return reason is None

    def on_lease_regained(self) -> None:
        if self._awaits_lease:
            self._awaits_lease = False
            self.fetch()

    def is_connection_of(self, app_id: str) -> bool:
        return self.client is not None and self.read.app.id == app_id

    def release_client(self) -> ReadClient | None:
        client, self.client = self.client, None
        if client is not None:
            self.service.pusher.count_readers(self.read.app, -1)
        return client

    def fail(self, error: BusError | BadRequest) -> None:
        has_begun = self.facts is not None  # otherwise the error only refuses the request
        self.send_away(drop_reason_of(_reason_of(error).cause) if has_begun else None, error)

    def send_away(self, drop_reason: str | None, error: BusError | BadRequest) -> None:
        """Ends the reader with this error, and counts the drop reason unless it is None."""
        client = self.release_client()
        self.leave()
        if client is not None:
            if drop_reason is not None:
                self.service.pusher.registry.counters.drop(drop_reason, self.read.address)
            client.fail(error)

    # --- pages --------------------------------------------------------------------------------------------------------

    def ask(self) -> None:
        if self.queue_position:
            self._is_fetching = True
            super().ask()

    def is_wanted(self) -> bool:
        if self.client is None:
            return bool(self.queue_position)  # an event stream that has begun reads on for its session
        return self.client.is_waiting()

    def _on_fetched(self, outcome: StreamPage | BusError) -> None:
        if self._lease.is_lapsed:
            self._awaits_lease = True
        else:
            super()._on_fetched(outcome)

    def on_fetched(self, page: StreamPage) -> None:
        was_woken = self._was_woken
        self._is_fetching = self._was_woken = False
        if self.queue_position:
            if page.facts is not None:
                self.query.incarnation = page.facts.incarnation
            self.take(page, None)
        if was_woken and self.queue_position:
            self.wake(None)
        if self.queue_position and self.backend.time() >= self._ends_at:
            self.end()

    def wake(self, shared: Shared) -> None:
        if self._is_fetching:
            self._was_woken = True
            return
        if self._lease.is_lapsed:
            self._is_fetching = self._awaits_lease = True
            return
        query = self.query
        asked = query.after, query.incarnation, query.bytes_max
        page = None if shared is None else shared.get(asked)
        if page is None:
            page = self.service.source.peek(query)
            if page is None or page.status != "found":
                self.fetch()
                return
            if shared is not None and len(shared) < _SHARED_MAX:
                shared[asked] = page
            else:
                shared = None
        self.take(page, shared)

    @abstractmethod
    def take(self, page: StreamPage, shared: Shared) -> None:
        """Sends the client a page of the stream's entries after its offset, or keeps waiting for some.

        The page may have nothing new, and only a fetched one is not "found".
        """

    # --- time ---------------------------------------------------------------------------------------------------------

    def on_timeout(self) -> None:
        """Ends the reader if its token, app or time has lapsed, or else renews the stream's TTL and waits on.

        It runs every WEB_POLL_S, and more often for a short TTL: a stream does not expire under a live reader.
        """
        read = self.read
        facts = self.facts
        if not self.check_access():
            return
        if self.backend.time() >= self._ends_at:
            self.end()
        else:
            self.wait_on()
            if facts is not None:
                self.service.renew(read.key, facts)

    def wait_on(self) -> None:
        """Keeps the reader waiting for new entries, with a timeout of WEB_POLL_S or at most half the stream's TTL.

        It rejoins the wait queue before it leaves it, so that a pending wake-up for its key stays.
        """
        before, ttl_s = self.queue_position, self.facts and self.facts.ttl_s
        self._wait(min(limits.WEB_POLL_S, ttl_s / 2) if ttl_s else limits.WEB_POLL_S)
        self.service.pusher.registry.blocked.waiting.remove(before)

    def hurry(self) -> None:
        """Ends the reader as soon as it has a page: its client has stopped, or the process drains."""
        self._ends_at = self.backend.time()
        if self.facts is not None:
            self.end()

    def end(self) -> None:
        """Ends a reader whose time is over. A client that has no response yet gets 503."""
        self.fail(BadRequest(Cause.READ_TIMED_OUT()))


class LongPoll(LiveReader):
    __slots__ = ()
    mode = "long-poll"

    @property
    def lasts_s(self) -> float:
        """A long poll cannot carry keepalives, so its empty response serves as one."""
        return limits.STREAM_KEEPALIVE_POLL_S if self.read.has_keepalives else limits.STREAM_LONG_POLL_S

    def take(self, page: StreamPage, shared: Shared) -> None:
        """Answers with the page, unless the stream is open and has nothing new."""
        facts = page.facts
        if facts is None or page.status != "found" or page.runs or page.cursor != facts.tail or facts.is_closed:
            self._answer(page, shared)
            return
        is_first = self.facts is None
        self.facts = facts
        self.query.after = page.cursor
        if is_first and facts.ttl_s:
            self.wait_on()

    def end(self) -> None:
        if self.facts is None:
            super().end()
        else:
            self._answer(StreamPage("found", self.facts, [], self.facts.tail), None)

    def _answer(self, page: StreamPage, shared: Shared) -> None:
        client = self.release_client()
        self.leave()
        assert client is not None
        self.service.pusher.registry.queue.left -= _cost_us(page)
        self.count_delivered(page)
        client.answer(page, shared)


class EventReader(LiveReader):
    __slots__ = ("session",)
    mode = "sse"
    lasts_s = limits.STREAM_EVENTS_S
    page_bytes = limits.STREAM_EVENT_BYTES

    def start(self) -> None:
        self.session: EventSession | None = None
        super().start()

    def leave(self) -> None:
        super().leave()
        self.session = None  # nobody collects the cycle

    def send_away(self, drop_reason: str | None, error: BusError | BadRequest) -> None:
        """Ends the read with an error.

        If its event stream has begun, the client learns the status when it comes back.
        """
        if self.session is not None and drop_reason is not None:
            self.session.count_drop(drop_reason)
        self._close(_reason_of(error))
        super().send_away(drop_reason, error)

    def end(self) -> None:
        self._close(Cause.READ_ENDED())
        super().end()

    def _close(self, reason: Reason) -> None:
        if self.session is not None:
            self.session.fail(Failure(_RETURN, reason))

    def wake(self, shared: Shared) -> None:
        if (session := self.session) is not None and (session.is_blocked or session.wants_room):
            session.is_behind = True
        else:
            LiveReader.wake(self, shared)

    def take(self, page: StreamPage, shared: Shared) -> None:
        """Sends the page as events, and advances the offset. The first one opens the event stream."""
        session = self.session
        facts = page.facts
        query = self.query
        if facts is None or page.status != "found":
            self._refuse(page)
            return
        self.facts = facts
        if session is None:
            session = self._open(page)
            if session is None:
                return
        elif page.cursor == query.after and not facts.is_closed:
            return
        if session.is_closing:
            self.leave()
            return
        cursor = self.read.cursor
        encoded_as = id(page), cursor, session.encoder.key
        data = None if shared is None else shared.get(encoded_as)
        if data is None:
            data = session.encoder.page(page, cursor)
            session.registry.queue.left -= len(data) // limits.BYTES_PER_US
            if shared is not None and len(shared) < _SHARED_MAX:
                shared[encoded_as] = data
        session.deliver(data)
        self.count_delivered(page)
        query.after = page.cursor
        if page.cursor != facts.tail:
            session.wants_room = session.is_behind = True
        elif facts.is_closed:
            session.is_closing = True
            session.ended_by = _READ_TO_END
            self.leave()
        elif len(data) >= limits.WEB_LOW_BYTES:
            session.wants_room = True

    def _refuse(self, page: StreamPage) -> None:
        self._close(Cause.READ_INTERRUPTED())
        client = self.release_client()
        self.leave()
        if client is not None:
            client.answer(page, None)

    def _open(self, page: StreamPage) -> EventSession | None:
        client, read, pusher = self.release_client(), self.read, self.service.pusher
        if client is None or (opened := client.open_events(page)) is None:
            self.leave()
            return None
        output, encoder = opened
        kind = partial(EventSession, self)
        session = pusher.open(
            output, (encoder, encoder), read.app, read.address, origin=read.origin, is_mute=True, kind=kind
        )
        assert isinstance(session, EventSession)
        self.session = session
        client.on_session(session)
        if read.has_keepalives:
            pusher.keepalives.add(session)
        if page.facts is not None and page.facts.ttl_s:
            self.wait_on()
        return session


class EventSession(WebSession):
    """The connection of an `EventReader`."""

    __slots__ = ("is_behind", "reader")
    encoder: EventEncoder

    def __init__(self, reader: EventReader, *known: Any) -> None:
        super().__init__(*known)
        self.reader = reader
        self.is_behind = False  # there may be more to read, once there is room for it

    @property
    def transport(self) -> str:
        return "stream"

    @property
    def app_user(self) -> str:
        return self.reader.read.user

    @property
    def stream(self) -> str:
        return stream_name(self.reader.read.app, self.reader.read.key)

    def on_taken(self) -> None:
        """Asks for a turn to read on, if the reader is behind when its output is taken.

        The next turn knows whether the socket has taken the output.
        """
        self.wants_room = False
        if self.is_behind:
            self.want_turn()

    def go_on(self) -> None:
        if self.is_behind and self.reader.queue_position:
            self.is_behind = False
            self.reader.wake(None)

    def on_end(self) -> None:
        super().on_end()
        self.reader.leave()
        del self.reader  # the queue of polled sessions keeps this one for a while


def _reason_of(error: BusError | BadRequest) -> Reason:
    return error.reason if isinstance(error, BadRequest) else Cause.NOT_DONE(problem=error)


def _cost_us(page: StreamPage) -> int:
    return sum([_ENTRY_US * len(bodies) + sum(map(len, bodies)) // limits.BYTES_PER_US for _, _, bodies in page.runs])
