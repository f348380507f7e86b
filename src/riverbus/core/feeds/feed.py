"""The node's end of the link to one gateway.

A `Feed` handles the records that the gateway sends, and sends the gateway one frame per event loop iteration.

Changes to the gateway's subscriptions (its *interests*) take time to apply, so they are queued, and later requests wait
behind them.

A request that reads the state is answered only while the feed is *live*, which means that every applied entry has been
sent. Each answer is therefore consistent with the entries that the gateway has received.

While the link is congested, only small answers are sent. The gateway limits how many of them can be outstanding.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from riverbus import limits
from riverbus._native import BadMessage
from riverbus.commands import Publish
from riverbus.core.access.rules import text_of
from riverbus.core.delivery.lease_calls import LeaseCall
from riverbus.core.feeds.cursor import FeedCursor, Watches, room_of
from riverbus.core.feeds.proxies import LIVENESS_CHECK
from riverbus.core.feeds.revocations import RevocationsCursor
from riverbus.core.feeds.tails import answer_to, page_for
from riverbus.core.loop.cold_reads import IsWanted, always_wanted, fetching, while_wanted
from riverbus.core.loop.meter import FEED_FIXED_S
from riverbus.core.loop.steps import Task
from riverbus.core.model.levels import too_old
from riverbus.core.model.rules import NONE
from riverbus.core.ports.writes import Write
from riverbus.core.state.entries import DamagedEntry
from riverbus.messages import BusError, ErrorReply, Status
from riverbus.messages import feed as records
from riverbus.messages.http_streams import LeaseNews
from riverbus.messages.peer import bad_frame

if TYPE_CHECKING:
    from riverbus.core.feeds.feeds import Feeds
    from riverbus.core.feeds.ring import Ring
    from riverbus.core.ports.interfaces import Done, FeedLink

_decode = msgspec.msgpack.Decoder(list[records.ToHome]).decode
_AHEAD_TICKS = 20  # a gateway that stays ahead of an up-to-date home for so long has seen entries that were lost
_REQUEST_US, _MEMBER_US, _EVENT_US = 20, 3, 3
_ENTRIES_AT_ONCE = 32  # a feed that is further behind catches up at the end of a turn, within its budget


class Feed:
    """The home's end of the link to one gateway."""

    def __init__(self, host: Feeds, number: int, link: FeedLink, name: str, is_worker: bool) -> None:
        self._host = host
        self._registry = host.registry
        self._backend = host.registry.backend
        self.number = number
        self.link = link
        self.name = name
        self.is_worker = is_worker
        self.address = ""  # where the link comes from; the runtime sets it for an edge
        self.origin = 0  # until it has attached
        self.is_closed = False
        self._wake = partial(host.awake.setdefault, number, None)
        self.frame = records.Frame(self._wake)
        self.watches = Watches(host.registry.fanout, host.tails)
        self.proxies = host.new_proxies(self._wake, self.frame, not is_worker)
        self.cursor: FeedCursor | None = None  # until it has resumed
        self.view: records.View | None = None  # the last one that it got
        self.revoked = RevocationsCursor()
        self.first_batches: dict[int, int] = {}  # by shard: the number of the first batch that it has submitted
        self._backlog: deque[records.Interest | records.Resume | records.Request] = deque()
        self._is_working = False  # a task works on `_backlog`
        self._asked: deque[Callable[[], object]] = deque()  # these wait until the feed is live
        self._answering_us = 0  # what their answers have cost in this turn
        self._has_new_watches = self._is_skipping = self._is_up_to_date = False
        self._silent_ticks = self._ahead_ticks = 0
        self._fed_until = self._backend.time()  # it has been sent all that was applied before this time

    @property
    def is_live(self) -> bool:
        return self.cursor is not None and self.cursor.is_live

    @property
    def lacking(self) -> Collection[int]:
        """Returns the shards in which the gateway is ahead, unless this node is known to have all that is committed."""
        return () if self.cursor is None or self._is_up_to_date else self.cursor.ahead

    @property
    def lags_in_users(self) -> bool:
        """True if the gateway has yet to get a change of users. A view or a login must not get there before it."""
        return self.cursor is not None and self.cursor.lags_in_users

    @property
    def behind_s(self) -> float:
        """Returns for how long the feed has lagged, by the last tick."""
        return 0.0 if self.is_live else self._backend.time() - self._fed_until

    @property
    def is_idle(self) -> bool:
        """True if the feed has nothing to do until the next input or entry."""
        return self.is_live and not (self._asked or self._backlog or self.proxies.ready or self.proxies.hung_up)

    @property
    def room_bytes(self) -> int:
        """Returns how large this turn's frame may be."""
        return limits.FEED_BACKLOG_BYTES - self.link.backlog_bytes()

    @property
    def has_room(self) -> bool:
        return len(self.frame.data) < self.room_bytes

    def has_proxy(self, client: int) -> bool:
        return client in self.proxies.by_client

    # --- the link ---------------------------------------------------------------------------------------------------

    def on_frame(self, frame: bytes) -> None:
        """Handles the records in a frame from the gateway. Closes the link if they are invalid or too many wait."""
        meter = self._registry.queue.meter
        started = meter.clock()
        self._silent_ticks = 0
        try:
            for record in _decode(frame):
                if self.is_closed:
                    return
                self._on_record(record)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError, BadMessage, DamagedEntry) as error:
            self.close(bad_frame(error))
        if len(self._backlog) + len(self._asked) > limits.FEED_REQUESTS_MAX:
            self.close(f"more than {limits.FEED_REQUESTS_MAX} of its requests are pending")
        if self._backlog and not self._is_working:
            self._is_working = True
            if not self._registry.queue.advance(task := self._work()):
                self._registry.spawn(task)
        meter.feeding_s += max(0.0, meter.clock() - started - FEED_FIXED_S)

    def close(self, reason: str) -> None:
        """Ends the link, and sends the reason to the gateway if the link can still carry it."""
        if not self.is_closed:
            self.on_closed()
            self.frame.add(records.Dismissal(reason))
            self.link.send(self.frame.take())
            self.link.close(reason)

    def on_closed(self) -> None:
        """Releases the requests, proxies and watches of a link that has ended."""
        if self.is_closed:
            return
        self.is_closed = True
        self._backlog.clear()
        self._asked.clear()
        self.frame.take()
        self.proxies.release_all()
        self._host.detach(self)
        if not self._registry.queue.advance(task := self.watches.clear()):
            self._registry.spawn(task)

    def on_tick(self) -> None:
        """Measures the feed's lag, closes a silent link, and checks on a gateway that stays ahead of this node."""
        self._silent_ticks += 1
        if self.is_live:
            self._fed_until = self._backend.time()
        elif self.cursor is not None and (entry := self._host.ring.entries.get(self.cursor.number)) is not None:
            self._fed_until = entry.at
        most_s = limits.WORKER_SILENT_S if self.is_worker else limits.GATEWAY_SILENT_S
        if self._silent_ticks * limits.TICK_S > most_s:
            self.close(f"the gateway was silent for {most_s:g} s")
        elif (cursor := self.cursor) is not None and cursor.ahead:
            self._ahead_ticks += 1
            if not self._ahead_ticks % _AHEAD_TICKS:
                self._backend.await_strict_read_index(cursor.ahead, partial(_give_up_ahead, cursor, self._host.ring))

    # --- records ----------------------------------------------------------------------------------------------------

    def _on_record(self, record: records.ToHome) -> None:
        if not self.origin:
            self._on_attach(record)
        elif type(record) is records.Submit:
            self._host.submit(self, record)
        elif type(record) is records.Commands:
            run = partial(self.proxies.run, self.proxies.of(record.client), record)
            if record.subscriptions:
                self._asked.append(run)
            else:
                run()
            self._wake()
        else:
            self._wake()
            self._on_rare(record)

    def _on_attach(self, record: records.ToHome) -> None:
        """Accepts or refuses a gateway by its first record. Raises BadMessage."""
        if not isinstance(record, records.Attach):
            raise BadMessage(f"the first record must be Attach, got {type(record).__name__}")
        if record.version != records.VERSION:
            self.close(
                f"the gateway speaks version {record.version} of the feed, and this node version {records.VERSION}"
            )
        elif not record.origin:
            raise BadMessage("Attach must have an origin")
        elif reason := too_old("the edge", record.level):
            self.close(reason)
        else:
            self.origin = record.origin
            self.revoked = RevocationsCursor(record.revoked)
            self._host.attach(self)

    def _on_rare(self, record: records.ToHome) -> None:
        """Dispatches a gateway's record, other than `Submit` and `Commands`, to its handler. Raises BadMessage."""
        registry = self._registry
        match record:
            case records.PublishEphemeral():
                self._publish_ephemeral(record)
            case records.ReadTails():
                self._read_tails(record)
            case records.ForgetTails(names):
                self.watches.forget_tails(names)
            case records.Interest() | records.Resume() | records.Request():
                self._backlog.append(record)
            case records.Receipt():
                self.proxies.of(record.client).on_receipt(record)
            case records.OpenProxy():
                self.proxies.open(record)
            case records.EndProxy():
                self.proxies.end(record)
            case records.Monitored(line):
                registry.monitors.broadcast(Status(" ".join(line.splitlines())))
            case records.Denied(reason, context, what, user, client_line):
                registry.users.log.add(
                    reason,
                    context,
                    what,
                    user=text_of(user),
                    client=text_of(client_line),
                    now=self._backend.time(),
                    wall_ms=self._backend.wall_ms(),
                )
            case records.Reported(poll, report):
                registry.gateways.on_report(self, poll, report)
            case records.Answer(number) if number == LIVENESS_CHECK:
                self.proxies.on_liveness_answer()
            case records.Answer():
                self._host.on_answer(self, record)
            case _:
                raise BadMessage(f"{type(record).__name__} is out of place")

    def _publish_ephemeral(self, request: records.PublishEphemeral) -> None:
        """Publishes a gateway's ephemeral messages, and answers with their numbers of receivers.

        The answer precedes the messages. The gateway counts them as published.
        """
        receivers = [self._registry.fanout.receivers(channel, kind) for channel, kind, _ in request.publishes]
        self._answer(request, receivers)
        self._backend.submit(Write([Publish(*each) for each in request.publishes], lambda _: None, ack=NONE))
        self._registry.counters.published_messages -= sum(len(payloads) for _, _, payloads in request.publishes)

    def _work(self) -> Task[None]:
        """Handles the gateway's queued subscription changes and requests in order, over several turns if need be."""
        try:
            while self._backlog:
                record = self._backlog.popleft()
                if isinstance(record, records.Interest):
                    self._has_new_watches = True
                    for count in record.counts:
                        if not self.is_closed:
                            yield self.watches.set(*count)
                elif isinstance(record, records.Resume):
                    self._resume(record)
                else:
                    self._on_request(record)
                    yield 1
        except BadMessage as error:
            self.close(bad_frame(error))
        self._is_working = False

    def _resume(self, resume: records.Resume) -> None:
        """Starts the feed at the positions that the gateway has reached. Raises BadMessage."""
        shards = [each.shard for each in resume.positions]
        if self.cursor is not None or (shards and shards != list(self._backend.view.shards)):
            raise BadMessage("it resumes twice, or has other shards")
        self.cursor = FeedCursor(
            self._host.ring,
            self._registry,
            watches=self.watches,
            frame=self.frame,
            origin=self.origin,
            revoked=self.revoked,
            positions=resume.positions,
        )
        if self.cursor.ahead:
            self._backend.await_strict_read_index(list(self.cursor.ahead), self._on_up_to_date)

    def _on_up_to_date(self, error: BusError | None) -> None:
        if error is None:
            self._is_up_to_date = self._host.has_news = True

    # --- requests ---------------------------------------------------------------------------------------------------

    def _on_request(self, request: records.Request) -> None:
        """Starts to answer a gateway's request. A read of the state waits until the feed is live. Raises BadMessage."""
        backend = self._backend
        match request:
            case records.Sync():
                self._asked.append(partial(self._answer, request, None))
            case records.ReadMembers():
                self._asked.append(partial(self._read_members, request))
            case records.ReadHistory():
                self._asked.append(partial(self._read, request, partial(self._history, request)))
            case records.ReadHistoryPage():
                self._asked.append(partial(self._read_history_page, request, self._until_timeout()))
            case records.ReadPage(_, key):
                self._check_tails()
                read = partial(page_for, self._registry, request)
                tails = [key] if request.follows else []
                self._asked.append(partial(self._read, request, read, tails, self._until_timeout()))
            case records.RenewLease(_, key, renewal):
                LeaseCall(self._registry, key, renewal, partial(self._on_lease_news, request)).start()
            case records.ReadKeys(_, source, kid):
                self._host.provider_keys.read(source, kid, partial(self._answer, request))
            case records.FindStreams(_, channels):
                self._asked.append(
                    partial(self._read, request, lambda: [backend.history.is_stream(name, True) for name in channels])
                )
            case records.ReadIndex(_, shards) if shards and max(shards) < len(backend.view.shards):
                self._registry.gateways.on_lease_request(self)
                done: Done = partial(self._on_read_index, request)
                if len(shards) == 1:  # it may be the start point of subscriptions
                    done = self._host.or_at_next_entry(shards[0], done)
                backend.await_strict_read_index(shards, done)
            case records.AskCluster(_, question, is_for_home):
                ask = self._registry.ask_node if is_for_home else self._registry.ask_cluster
                ask(question, partial(self._on_cluster_answers, request))
            case _:
                raise BadMessage("a read index must name a shard that exists")

    def _until_timeout(self) -> IsWanted:
        """Returns a test of whether the HTTP request behind a read that arrives now may still be waiting.

        A gateway does not say when its client leaves. But no request waits for more than twice as long as a command.
        """
        backend = self._backend
        asked_at = backend.time()
        return lambda: not self.is_closed and backend.time() < asked_at + 2 * backend.wait_s

    def _read_members(self, request: records.ReadMembers) -> None:
        room = room_of(self._backend, request.channel, request.start, request.count)
        self._answering_us += _MEMBER_US * len(room)
        self._answer(request, room)

    def _read_history_page(self, request: records.ReadHistoryPage, is_wanted: IsWanted) -> None:
        """Answers with a page for a backend. The gateway keeps nothing of it, so the feed may have gone on by then."""
        self._answering_us += _EVENT_US * request.query.limit
        self._registry.reads.run(
            while_wanted(self._backend.history.page(request.channel, request.query), is_wanted),
            lambda page: self._when_live(partial(self._answer, request, page)),
            lambda error: self._answer(request, None, error.text),
        )

    def _read_tails(self, request: records.ReadTails) -> None:
        """Answers with the states of some streams, after a read index if one is asked for, and follows them."""

        def read() -> None:
            self._read(request, partial(answer_to, self._registry, request), request.names)

        def on_read_index(error: BusError | None) -> None:
            if error is None:
                self._when_live(read)
            else:
                self._answer(request, None, error.reason)

        if max(request.shards, default=0) >= len(self._backend.view.shards):
            raise BadMessage("a read index must name a shard that exists")
        self._check_tails()
        if request.shards:
            self._backend.await_read_index(request.shards, on_read_index)
        else:
            on_read_index(None)

    def _check_tails(self) -> None:
        if len(self.watches.tails) > limits.FEED_TAILS_MAX:
            raise BadMessage(f"it follows more than {limits.FEED_TAILS_MAX} streams")

    def _answer(self, request: records.Request, value: object, error: object = "") -> None:
        if not self.is_closed:
            self.frame.add(records.answer_of(request.number, value, str(error).encode(errors="replace").decode()))

    def _on_lease_news(self, request: records.Request, news: LeaseNews | BusError) -> None:
        if isinstance(news, BusError):
            self._answer(request, None, news.reason)
        else:
            self._when_live(partial(self._answer, request, news))

    def _on_cluster_answers(self, request: records.Request, answers: list[bytes]) -> None:
        if self.has_room:
            self._answer(request, answers)
        else:
            self._when_live(partial(self._answer, request, answers))

    def _on_read_index(self, request: records.Request, error: BusError | None) -> None:
        """Answers before any later entry if the feed keeps up, so that new subscriptions at the gateway receive it."""
        if error is not None:
            self._answer(request, None, error.reason)
        elif self._catch_up_now():
            self._answer(request, None)
            self._wake()
        else:
            self._when_live(partial(self._answer, request, None))

    def _catch_up_now(self) -> bool:
        """Adds the entries of this turn to the frame. Returns False if the feed has more to do, or no room."""
        cursor = self.cursor
        if cursor is None or self.is_closed or self._host.ring.next - cursor.number > _ENTRIES_AT_ONCE:
            return False
        cursor.read(self.room_bytes)
        if not cursor.is_live or not self.has_room:
            return False
        self._send_passed(cursor)
        return True

    def _send_passed(self, cursor: FeedCursor) -> None:
        if self._has_new_watches:
            self._has_new_watches = False
            cursor.send_passed()

    def _when_live(self, step: Callable[[], object]) -> None:
        """Queues a step for the end of a turn in which the gateway has been fed all that is applied."""
        if not self.is_closed:
            self._asked.append(step)
            self._wake()

    def _history(self, request: records.ReadHistory) -> object:
        """Returns a channel's last id, its end, and the messages that the gateway has asked for."""
        history = self._backend.history
        channel = request.channel
        messages = request.after and history.read_after(channel, request.after, limits.BEHIND_READ_BYTES, request.kinds)
        newest = history.newest(channel, request.newest) if request.newest else []
        newest[1:] = [message._replace(body=b"") for message in newest[1:]]
        answer = history.last_id(channel), history.end(channel), messages, newest
        return answer if request.checked is None else (*answer, history.is_unknown(channel, request.checked))

    def _read(
        self,
        request: records.Request,
        read: Callable[[], object],
        tails: Collection[bytes] = (),
        is_wanted: IsWanted = always_wanted,
    ) -> None:
        """Answers a request with the result of `read`, which is repeated if the feed is not live by then.

        While it waits for the disk, entries are applied. The gateway must get those first.

        The `tails` are fed from the answer on. A page is for a request over HTTP, which fails if the disk is stuck.
        """

        def done(value: object) -> None:
            if self.is_closed or self.cursor is None:
                return
            self.cursor.read(self.room_bytes)
            if self.is_live and self.has_room:
                self._answer(request, value)
                self.watches.follow_tails(tails)
                if type(request) is records.ReadPage:
                    self.watches.follow_expiry(request.key)
            else:
                self._when_live(partial(self._read, request, read, tails, is_wanted))

        def failed(error: ErrorReply) -> None:
            self._answer(request, None, error.text)

        reads = self._registry.reads
        reading = fetching(reads.volume, read, is_patient=type(request) is not records.ReadPage)
        reads.run(while_wanted(reading, is_wanted), done, failed)

    # --- the end of a turn ------------------------------------------------------------------------------------------

    def end_turn(self) -> bool:
        """Adds newly applied entries, then answers to requests, to the gateway's frame. True if work remains."""
        if (cursor := self.cursor) is None:
            return False
        room_bytes = self.room_bytes
        has_more = cursor.read(room_bytes)
        if cursor.lost and not self._is_skipping and room_bytes > 0:
            self._is_skipping = True
            self._registry.spawn(self._skip(cursor))
        if not self._asked or not cursor.is_live:
            return has_more
        self._send_passed(cursor)
        self._answering_us = 0
        while self._asked and self._answering_us < limits.QUANTUM_US and len(self.frame.data) < room_bytes:
            self._answering_us += _REQUEST_US
            self._asked.popleft()()
        cursor.send_positions()
        return bool(self._asked) and room_bytes > 0

    def _skip(self, cursor: FeedCursor) -> Task[None]:
        try:
            while cursor.lost and not self.is_closed:
                yield from cursor.skip(min(cursor.lost), self._host.views)
        except OSError as error:
            self.close(self._registry.reads.report(error).text.removeprefix("ERR "))
        self._is_skipping = False

    def flush(self) -> bool:
        """Sends the gateway its pending records and its proxies' output. True if more can be sent in another turn."""
        proxies = self.proxies
        if proxies.ready or proxies.hung_up:
            proxies.send(0 if self.lags_in_users else self.room_bytes)
        if not self.frame.count:
            return False
        if self.cursor is not None:
            self.cursor.send_positions()
        if self.link.backlog_bytes() + len(self.frame.data) > limits.FEED_FRAME_BYTES_MAX:
            self.close(f"more than {limits.FEED_FRAME_BYTES_MAX} bytes are queued for the gateway")
            return False
        self.link.send(self.frame.take())
        is_behind = self.cursor is not None and self.cursor.number < self._host.ring.next and not self._is_skipping
        return (is_behind or bool(proxies.ready)) and self.room_bytes > 0


def _give_up_ahead(cursor: FeedCursor, ring: Ring, error: BusError | None) -> None:
    """Makes the feed skip to this node's position in each shard where the gateway is ahead even after a read index."""
    if error is None:
        cursor.lost |= {shard for shard in cursor.ahead if cursor.positions[shard].index > ring.ends[shard].index}
