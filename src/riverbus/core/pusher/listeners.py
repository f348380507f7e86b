"""Serves channels over server-sent events (SSE): authorizes the reader's channels and tracks its position.

The reader subscribes to each channel like any other Pusher client. When it reconnects, it resumes from the last SSE
event ID that it received.

With one channel, the event ID is the message ID, so all readers receive identical bytes. With several channels, the
event ID is a `Position` that covers all of them (messages/event_streams.py). A position is specific to one reader, so
`own_part` inserts it when the shared output is taken for writing.

Invariants:

- Every event ID that is written is exact. A reader that reconnects with that ID receives all later events, and no
  earlier ones.
- No event ID is written until the subscriptions to all channels have begun.
- A position contains a log time for each shard. That time advances only with events that were delivered while no
  channel was lagging, because only those events arrive in log order.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple, TypeAlias

import msgspec

from riverbus import limits
from riverbus.core.access.tokens import Grant, Tokens
from riverbus.core.delivery.catch_up import CatchUp
from riverbus.core.journal.journal import Key
from riverbus.core.ports.interfaces import ReadResult
from riverbus.core.ports.queries import AppliedTime
from riverbus.core.pusher import admissions, grants, subscribing
from riverbus.core.pusher.admissions import Admission, Admissions
from riverbus.core.pusher.grants import url_token
from riverbus.core.pusher.ports import WebSessions
from riverbus.core.pusher.session import WebSession
from riverbus.core.pusher.user_connections import OUTDATED, removal_of
from riverbus.messages import ID_MIN, SEQ_MAX, MessageId
from riverbus.messages.event_streams import Events, Position, digest_of
from riverbus.messages.pusher import CHANNEL_NAME, App, BadRequest, Event, Join
from riverbus.messages.refusals import Cause, Reason

Start: TypeAlias = Position | MessageId | int | None  # as `Join.since`, or where an earlier stream was
_JOIN_US = 40  # and one more for each event of history that is looked up
_AHEAD_MS = 1000  # an id that is further ahead of the shard's clock was invented by XADD
_REMOVED = "riverbus:removed"


class Credentials(NamedTuple):
    query: Mapping[str, str]
    auths: Sequence[str]  # all values of `auth`: a signature for each private channel, in the order of the list
    bearer: str

    def token_for(self, names: Sequence[str]) -> str:
        """Returns the token that some of these channels need, or an empty text."""
        signatures = sum(":" in auth for auth in self.auths)
        is_needed = sum(map(subscribing.is_private, names)) > signatures
        return (url_token(self.query) or self.bearer) if is_needed else ""


class Admitted(NamedTuple):
    """The names that a reader gets, each with its grant if it needs one."""

    grants: dict[str, Grant | None]
    signed_id: str = ""  # the reader's last ID, if a stream of one private channel has issued it
    is_up_to_date: bool = False  # the request has waited for a read index in the shards of all its channels

    def needs_admissions(self) -> int:
        """Returns how many channels the reader has by a credential that does not include their history."""
        return sum(grant is not None and not grant.may_read_history(name) for name, grant in self.grants.items())


def admit(tokens: Tokens, app: App, names: Sequence[str], given: Credentials, now_s: float) -> Admitted:
    """Authorizes an event stream's channels, and returns them with their grants.

    Raises BadRequest if any is refused.
    """
    access = partial(subscribing.stream_access, tokens, app, bearer=given.bearer, now_s=now_s)
    if len(names) > 1:
        _check_list(app, names)
    private = [name for name in names if subscribing.is_private(name)]
    signed = [auth for auth in given.auths if ":" in auth]
    signatures = dict(zip(private, signed[-len(private) :], strict=False))
    allowed: dict[str, Grant | None] = {}
    for name in names:
        query = {**given.query, "auth": signatures.get(name, "")} if signatures else given.query
        found = access(name, query)
        if isinstance(found, Reason):
            raise BadRequest(found if len(names) == 1 else found.about(name))
        allowed[name] = found
    return Admitted(allowed)


def check_removals(pusher: WebSessions, channels: Admitted) -> None:
    """Raises BadRequest if the reader's user was removed from all its channels. Otherwise it gets the others.

    It is also raised if a credential without a user must be replaced.
    """
    table = pusher.registry.backend.view.revocations
    for name, grant in channels.grants.items():
        if grant is not None:
            pusher.holders.on_token(grant, name)
        if reason := grants.outdated_reason(table, grant, name):
            raise BadRequest(reason)
    names = list(channels.grants)
    if all(grants.is_removed(table, channels.grants[name], name) for name in names):
        raise BadRequest(Cause.USER_REMOVED(channel=names[0]))


def _check_list(app: App, names: Sequence[str]) -> None:
    """Raises BadRequest if the channels are too many, or if their names are invalid or clash."""
    if len(names) > app.channels_max:
        remedy = "raise the app's setting channels_per_connection"
        raise BadRequest(Cause.SSE_CHANNELS_TOO_MANY(most=app.channels_max, got=len(names), remedy=remedy))
    if len(names) > limits.SSE_CHANNELS_MAX:
        raise BadRequest(
            Cause.SSE_CHANNELS_TOO_MANY(most=limits.SSE_CHANNELS_MAX, got=len(names), remedy="open a second one")
        )
    seen: dict[bytes, str] = {}
    for number, name in enumerate(names, 1):
        if not name:
            raise BadRequest(Cause.SSE_LIST_INVALID(problem=f"channel {number} of the list has no name"))
        if CHANNEL_NAME.fullmatch(name) is None:
            raise BadRequest(Cause.CHANNEL_NAME_INVALID(got=name))
        digest = digest_of(app.prefix + name.encode())
        earlier = seen.get(digest)
        if earlier == name:
            raise BadRequest(Cause.SSE_LIST_INVALID(problem=f"{name} is in the list twice"))
        if earlier is not None:
            raise BadRequest(Cause.SSE_NAMES_CLASH(one=earlier, other=name))
        seen[digest] = name


class _Mark(bytes):
    """A piece of output by which the reader gets an id without an event. It has all that is before `times`."""

    times: Mapping[int, int]


class WebListener(WebSession):
    """The session of a client that reads channels as server-sent events.

    Call `listen` first. Output that is queued together is identified by `complete_takes`, which changes once all of
    that output has been taken.
    """

    __slots__ = (
        "_admissions",
        "_began",
        "_confirmation",
        "_cut_at",
        "_has_ids",
        "_late_at",
        "_waiting",
        "position",
    )

    def __init__(self, *known: Any) -> None:
        super().__init__(*known)
        self.position: Position | None = None  # as far as the output is taken. None: there is one channel
        self._waiting: list[Join] = []  # the next one is last. It leaves when it has begun
        self._began: dict[int, int] = {}  # by shard: the time of the request, if there are several channels
        self._admissions: dict[str, Admission | None] = {}  # of its restricted channels. None: it has not begun
        self._confirmation = b""
        self._has_ids = False  # the first id is taken
        self._late_at = -1  # this output has events that came while a channel lagged
        self._cut_at = -1  # the rest of this output is left to the cursors

    # --- the channels begin -------------------------------------------------------------------------------------------

    def listen(self, channels: Admitted, start: Start, confirmation: bytes = b"", is_issued: bool = False) -> None:
        """Begins to subscribe to the channels, one after the other, from `start`. Then it sends the `confirmation`.

        `is_issued` says that `start` came from the server, as a `Position` always does.
        """
        self._confirmation = confirmation
        witnesses = self._witnesses(list(channels.grants), start, is_issued)
        listed = admissions.read_signed_list(self.app, start.proof) if isinstance(start, Position) else {}
        for name, grant in reversed(channels.grants.items()):
            if grant is not None and grant.user is not None:
                self.pusher.holders.identify(self, grant.user)
            if grants.is_removed(self.backend.view.revocations, grant, name):
                self.notify_removed(name)
                continue
            channel = self.app.prefix + name.encode()
            shard = self.backend.shard_of(channel)
            since = start.after(channel, shard) if isinstance(start, Position) else start
            floor = self._floor_of(name, grant, listed, channels.signed_id)
            self._waiting.append(Join(name, since=since or None, witness=witnesses.get(shard), floor=floor))
            if grant is not None:
                self.pusher.holders.admit(self, name, grant)
                grants.keep(self, name, grant)
        if len(channels.grants) > 1:
            shards = sorted({self.backend.shard_of(self.app.prefix + name.encode()) for name in channels.grants})
            self.position = Position(applied := self._applied_times(shards))
            self._began = {shard: max(applied[shard], self.backend.time_ms(shard)) for shard in shards}
        unproven = [self.app.prefix + wanted.channel.encode() for wanted in self._waiting if wanted.floor is None]
        if unproven and not channels.is_up_to_date:  # a lagging process would deliver events from before the request
            self.is_joining = True
            subscribing.after_read_index(self, unproven, self._on_read_index)
        else:
            self._join_next()

    def _on_read_index(self) -> None:
        self.is_joining = False
        self.want_turn()

    def _floor_of(self, name: str, grant: Grant | None, listed: Admissions, signed_id: str) -> MessageId | None:
        """Returns a channel's `Join.floor`."""
        if grant is None or not admissions.is_restricted(self, name, grant):
            return ID_MIN
        admission = listed.get(admissions.digest_of(name)) or admissions.read_signed_id(self.app, name, signed_id)
        floor = admissions.floor_of(self, name, admission)
        self._admissions[name] = None if floor is None else admission
        return floor

    def _witnesses(self, names: list[str], start: Start, is_issued: bool) -> dict[int, tuple[str, MessageId]]:
        """Returns each shard's witness (see `Join`). If any of the reader's events was lost, the newest one was too."""
        prefix, shard_of = self.app.prefix, self.backend.shard_of
        issued = []
        if isinstance(start, Position):
            issued = sorted([(start.witness_of(prefix + name.encode()), name) for name in names])
        elif isinstance(start, MessageId) and is_issued and len(names) == 1:
            issued = [(start, names[0])]
        return {shard_of(prefix + name.encode()): (name, id_) for id_, name in issued if id_ != ID_MIN}

    def _join_next(self) -> None:
        wanted = self._waiting[-1]
        channel = self.app.prefix + wanted.channel.encode()
        subscribing.begin(self, wanted, channel, partial(self._on_joined, channel))

    def _on_joined(self, channel: bytes) -> None:
        self._waiting.pop()
        if self.position is not None:
            self._note_start(self.position, channel)
        if self._confirmation and not self._waiting:
            self.send(self._confirmation)  # behind the first id, so that a reader who has it can resume

    def _note_start(self, position: Position, channel: bytes) -> None:
        """Adds to the position where a channel has begun. After the last channel, the reader gets its first id."""
        shard, history = self.backend.shard_of(channel), self.backend.history
        end = history.end(channel)
        start = (self.catch_up and self.catch_up.offset_in(("bus", channel, None))) or end
        if start.ms >= position.times[shard] or start < end:
            position.pin(channel, shard, start, is_issued=start == end)
        position.witness(digest_of(channel), shard, end)
        if (name := self.name_of(channel)) in self._admissions:
            earlier, first = self._admissions[name], position.after(channel, shard)
            self._admissions[name] = admissions.admit(
                self, name, first if earlier is None else min(first, earlier.floor)
            )
        if not self._waiting:
            if listed := {admissions.digest_of(name): each for name, each in self._admissions.items() if each}:
                position.prove(admissions.sign_list(self.app, listed))
            self._mark({})
        self.want_turn()

    def missed_since(self, channel: bytes) -> MessageId | None:
        """Returns the HTTP request's time as a message id, after which one of several channels starts, or None.

        The response has begun, so a channel that had to wait for the others gets what was published meanwhile.
        """
        shard = self.backend.shard_of(channel)
        if not self._began or self.backend.history.last_id(channel).ms > self.backend.time_ms(shard) + _AHEAD_MS:
            return None
        return MessageId(self._began[shard], SEQ_MAX)

    def resume(self) -> None:
        """Subscribes to the channels that still wait, and then continues the subscriber's other work.

        Cursors are served only when all channels have begun.
        """
        queue = self.registry.queue
        while self._waiting and not self.is_joining and not self.is_closed and not self.is_closing:
            since = self._waiting[-1].since
            self._join_next()
            queue.spend(_JOIN_US + (min(since, subscribing.HISTORY_EVENTS_MAX) if isinstance(since, int) else 0))
            if queue.left <= 0:
                return
        if not self._waiting:
            super().resume()
            self._drop_passed_cursors()

    def _drop_passed_cursors(self) -> None:
        """Ends the catch-up of quiet channels whose cursor is older than the applied time of their shard's log.

        Such a cursor is past its channel's last event, and would keep the client lagging until the next one.
        """
        catch_up, backend = self.catch_up, self.backend
        if self.position is None or catch_up is None or catch_up.is_empty:
            return
        self.registry.fanout.spill()
        if not catch_up.has_work:
            times = self._applied_times(self._began)
            if passed := {key[1] for key, after in catch_up.cursors() if after.ms < times[backend.shard_of(key[1])]}:
                catch_up.forget("bus", passed)
                self.want_turn()

    def _applied_times(self, shards: Iterable[int]) -> dict[int, int]:
        return {shard: self.backend.query(shard, AppliedTime()) for shard in shards}

    # --- withdrawals of access ----------------------------------------------------------------------------------------

    def withdraw(self, scope: str) -> None:
        """Takes away a channel, or EVERYTHING.

        The stream ends if that was its last channel, or one that has not begun. The reader comes back for the rest.
        """
        if any(wanted.channel == scope for wanted in self._waiting):
            self.end_access(OUTDATED)
            return
        super().withdraw(scope)
        if not self._waiting and not self.subscribed["bus"]:
            self.end_access(OUTDATED)

    def notify_removed(self, name: str) -> None:
        event = msgspec.json.encode(Event(_REMOVED, msgspec.Raw(msgspec.json.encode(removal_of(name)))))
        self.send(bytes(self.encoder.deliver("bus", self.app.prefix + name.encode(), None, ID_MIN, [event])))

    # --- ids ----------------------------------------------------------------------------------------------------------

    def poll(self, now: float) -> None:
        """Keeps the event stream alive, and sends a quiet one a newer event id to resume from.

        An old one would bring gaps for channels that their shard has forgotten.
        """
        super().poll(now)
        if self.position is None or self._waiting:
            return
        self.registry.fanout.spill()
        if self.is_lagging:
            self.want_turn()
        elif (times := self._applied_times(self._began)) != self.position.times:
            self._mark(times)

    def _mark(self, times: Mapping[int, int]) -> None:
        mark = _Mark()
        mark.times = times
        self.send(mark)

    def need_catch_up(self) -> CatchUp:
        if self.catch_up is None:
            self.catch_up = _CatchUp(self)
        return super().need_catch_up()

    def deliver(self, data: bytes, messages: int = 1) -> None:
        """Adds events to the output, and notes that they may be out of the log's order.

        Only cursors call this, and the fan-out for a session that lags. Other deliveries never leave the crate.
        """
        self._late_at = self.complete_takes
        super().deliver(data, messages)

    def own_part(self, frames: bytes) -> bytes:
        """Returns shared output with this reader's ids, and advances its position.

        Events whose ids can't be written now are read from history later.
        """
        position = self.position
        take = self.complete_takes
        assert position is not None
        if not isinstance(frames, Events):
            assert isinstance(frames, _Mark)
            return self._take_mark(position, frames)
        events = frames
        if not events.ids:
            return bytes(events)
        if events.shard < 0:
            self._locate(events)
        if not self._has_ids and events.ids[-1] <= position.after(events.channel, events.shard):
            return bytes(events)  # the gap before a history that was asked for
        if not self._has_ids or self._cut_at == take:
            self._cut(position, events, 0)
            return b""
        is_in_log_order = self._late_at != take
        if is_in_log_order and events.time_ms > position.times[events.shard]:
            position.advance(events.shard, events.time_ms)
        data, count = position.take(events, limits.SSE_IDS_BYTES_MAX)
        if count < len(events.ids):
            self._cut(position, events, count)
        return data

    def _take_mark(self, position: Position, mark: _Mark) -> bytes:
        self._has_ids = True
        for shard, time_ms in mark.times.items():
            if time_ms > position.times[shard] and self._cut_at != self.complete_takes:
                position.advance_without_event(shard, time_ms)
        return position.without_event()

    def _locate(self, events: Events) -> None:
        """Sets the events' shard, and their time in its log.

        An id has the log's time, unless XADD has given the channel an id in the future.
        """
        events.shard = self.backend.shard_of(events.channel)
        if events.first.ms <= self.backend.query(events.shard, AppliedTime()):
            events.time_ms = events.first.ms

    def _cut(self, position: Position, events: Events, sent: int) -> None:
        """Omits the events after the first `sent` from the queued output, and has them read from history later."""
        self.counters.apps.add_delivered(events.channel, sent - len(events.ids))
        self._cut_at = self.complete_takes
        if events.channel not in self.subscribed["bus"]:  # it was withdrawn since
            return
        self.need_catch_up().restart(("bus", events.channel, None), position.after(events.channel, events.shard))
        self.want_turn()


class _CatchUp(CatchUp):
    """A `CatchUp` that counts the bytes of event ids as read too.

    Otherwise it would read far more than a piece of output has room for.
    """

    __slots__ = ()
    _session: WebListener

    def _serve_one(self, key: Key, result: ReadResult) -> int:
        id_bytes = len(bytes(self._session.position or b""))
        return super()._serve_one(key, result) + id_bytes * sum([len(payloads) for _, _, payloads in result.runs])
