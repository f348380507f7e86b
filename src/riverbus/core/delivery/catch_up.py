"""Lets a subscriber read the messages that it missed from the channels' retained history.

A subscriber needs history if it resumes, if its backlog is full (subscriber.py), or if this process has skipped log
entries, for example by installing a snapshot.

For each channel in which a subscriber lags, `CatchUp` stores only a cursor: the ID after which reading continues. Until
all cursors have caught up, the fan-out passes each new message for the subscriber (a *hit*) to `on_hit`, which does one
of three things:

- If the channel already has a cursor, it does nothing, because the message will be read from history.
- If the backlog is full, it creates a cursor just before the message.
- Otherwise it delivers the message normally.

`serve` runs at the end of a turn, when every applied message has been fanned out. A cursor that reaches the end of the
history is therefore exactly where live delivery resumes, with no gap and no duplicate. Order and completeness are
guaranteed within each channel, but not across channels. If retention has dropped unread messages, the subscriber
receives a gap notification if it has asked for them, and is disconnected otherwise.

A plain Redis subscriber relies on one order across its channels, so it may catch up in one channel only. It is
disconnected as soon as it needs a second cursor, or as soon as another message would overtake its cursor.

`BUS.SUBSCRIBE ... SINCE` also creates a cursor. A cursor that is ahead of its channel, for example because the client
came from a node that was further ahead, *sleeps* until a message arrives.

If such a cursor is also ahead of the clock, and a read index confirms that this node is not lagging, the ID must come
from an earlier cluster. The subscriber then receives a gap that leads back to the channel's end. Otherwise it would
skip every message until the clock reached that ID. A lower ID may be a time that a program has made up, so it is
checked only if the client says that the server has issued it (core/pusher/subscribing.py).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING

from riverbus import limits
from riverbus.core.journal.journal import CaughtUp, GaveUp, Key
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Task
from riverbus.core.model.counters import RESTORE_GAP, TOO_MANY_CURSORS, UNSUBSCRIBED_BEHIND, WINDOW_PASSED, LostHistory
from riverbus.core.model.long_names import weight_of
from riverbus.messages import BusError, Kind, MessageId

if TYPE_CHECKING:
    from riverbus.core.delivery.subscriber import Subscriber
    from riverbus.core.ports.interfaces import ReadResult

type Pieces = Sequence[tuple[bytes, int]]  # encoded messages, each piece with its number of messages

KINDS = {
    "channel": 1 << Kind.PUBLISH,
    "pattern": 1 << Kind.PUBLISH,
    "shard": 1 << Kind.SPUBLISH,
    "bus": 1 << Kind.PUBLISH | 1 << Kind.SPUBLISH,
}  # the kinds of message that each space receives, as a mask for `History.read_after`
_CHECK_AGAIN_S = 1.0  # the delay before retrying a failed read index


@dataclass
class _FutureCursor:
    """A cursor whose ID is ahead of both its channel and the clock."""

    after: MessageId
    has_read_index: bool = False


class CatchUp:
    """The catch-up cursors of one subscriber. Created when the subscriber first needs a cursor."""

    __slots__ = ("_cursors", "_in_future", "_noted", "_pattern_cursors", "_session", "_sleeping", "_task")

    def __init__(self, session: Subscriber) -> None:
        self._session = session
        self._cursors: dict[Key, MessageId] = {}
        self._sleeping: dict[Key, MessageId] = {}  # cursors that are ahead of their channel's last ID
        self._in_future: dict[Key, _FutureCursor] = {}
        self._noted: dict[Key, CaughtUp] = {}  # the latest journal record of each cursor that has more to read
        self._task: Task[None] | None = None  # an unfinished pass of `serve`, such as one waiting for the disk
        # The weighted number of pattern cursors, sleeping or not; only a pattern can have several.
        self._pattern_cursors = 0

    @property
    def is_empty(self) -> bool:
        return not self._cursors and not self._sleeping

    @property
    def has_work(self) -> bool:
        return bool(self._cursors)

    @property
    def channel_count(self) -> int:
        """The number of channels in which the subscriber lags."""
        return len(self._cursors)

    def oldest(self) -> tuple[Key, MessageId] | None:
        """Returns the cursor that is furthest behind, among the cursors that will be served next."""
        return min(islice(self._cursors.items(), limits.BEHIND_VISITS_MAX), key=lambda each: each[1], default=None)

    @property
    def is_overfull(self) -> bool:
        """True if the subscriber's patterns lag in more channels than BEHIND_CURSORS_MAX allows."""
        return self._pattern_cursors > limits.BEHIND_CURSORS_MAX

    def on_hit(self, key: Key, first: MessageId, last: MessageId, pieces: Pieces) -> bool:
        """Delivers the live messages from `first` to `last`, or leaves them for a cursor. Returns True if delivered."""
        session = self._session
        if session.is_closed or key in self._cursors:
            return False
        if key in self._sleeping:
            self._cursors[key] = self._sleeping.pop(key)
            session.want_turn()
            return False
        if session.is_backlog_full:
            self.fall_behind(key, first.previous())
            if not session.is_blocked:
                session.want_turn()
        return self.offer(key, pieces)

    def offer(self, key: Key, pieces: Pieces) -> bool:
        """Delivers the encoded messages and returns True, unless the backlog is full or the subscriber is cut off."""
        session = self._session
        self._keep_order(key)
        if session.is_backlog_full or session.is_cut_off:
            return False
        for piece, messages in pieces:
            session.deliver(piece, messages)
        return True

    def _keep_order(self, key: Key) -> None:
        """Cuts off a plain Redis subscriber that has messages for `key` while another subscription reads history."""
        is_plain = bool(self._cursors) and key[0] != "bus" and not self._session.wants_gaps(key[0])
        if is_plain and any(other != key and other[0] != "bus" for other in self._cursors):
            self._session.cut_off(TOO_MANY_CURSORS)

    def fall_behind(self, key: Key, after: MessageId) -> None:
        """Adds a cursor that reads the channel's history from just after `after`, unless the channel already
        has one.
        """
        if not self._has_started(key, self._session.backend.shard_of(key[1])):
            return
        if key in self._sleeping:  # the state may have been replaced by a newer one, so check the cursor again
            self._cursors[key] = self._sleeping.pop(key)
        elif key not in self._cursors and not self._session.is_cut_off:
            self._keep_order(key)
            self._cursors[key] = after
            if key[0] == "pattern":
                self._pattern_cursors += weight_of(key[1])
                if self.is_overfull:
                    self._session.want_resume()  # `resume` disconnects it, because a delivery may be half done here

    def _has_started(self, key: Key, shard: int) -> bool:
        """False if the subscription is too new to have missed any of the shard's messages (starts.py)."""
        return self._session.starts is None or self._session.starts.has_started(key, shard)

    def restart(self, key: Key, after: MessageId) -> None:
        """Sets the channel's cursor to `after`, replacing any existing cursor, as a repeated BUS.SUBSCRIBE requires."""
        assert key[2] is None, "a pattern must have no offset to start from"
        self._sleeping.pop(key, None)
        self._cursors[key] = after

    def forget(self, space: str, names: set[bytes]) -> None:
        """Drops the cursors of subscriptions that have ended. Their unread messages are never delivered.

        A plain Redis client is disconnected, because it expects those messages before the confirmation.
        """
        gone: list[Key]
        for cursors in (self._cursors, self._sleeping):
            if space == "pattern":
                gone = [key for key in cursors if key[0] == space and key[2] in names]
                self._pattern_cursors -= sum(weight_of(key[1]) for key in gone)
            else:
                # Look up rather than scan, since a session may have a cursor per subscription and end them one by one.
                gone = [(space, name, None) for name in names if (space, name, None) in cursors]
            for key in gone:
                self._in_future.pop(key, None)
            given_up = {key: cursors.pop(key) for key in gone}
            if cursors is self._cursors:
                self._note_given_up(given_up)
                if gone and space != "bus" and not self._session.wants_gaps(space):
                    self._session.cut_off(UNSUBSCRIBED_BEHIND)
                else:
                    self._session.counters.dropped[UNSUBSCRIBED_BEHIND] += len(gone)
        if self.is_empty:
            self._session.want_resume()  # `resume` clears `is_lagging`

    def clear(self) -> None:
        self._note_given_up(self._cursors)
        self._cursors = {}
        self._task = None
        self._in_future.clear()
        self._noted.clear()
        self._sleeping.clear()
        self._pattern_cursors = 0

    def pause(self) -> None:
        """Abandons the reads in progress when the socket is full, since their results may be stale once it drains."""
        self._task = None

    def serve(self) -> bool:
        """Sends a lagging subscriber the next part of the history that it missed, for some of its channels.

        Returns False if it is waiting for the disk. The subscriber is resumed when that read completes.
        """
        queue = self._session.registry.queue
        task, self._task = self._task or self._round(), None
        if not queue.advance(task):
            self._task = task
        return not queue.park(self._session.want_turn)

    def _round(self) -> Task[None]:
        """Reads and delivers history for the next cursors, up to BEHIND_READ_BYTES in total.

        A cursor stays in place until its read succeeds, so that live messages cannot overtake it.
        """
        budget, volume = limits.BEHIND_READ_BYTES, self._session.registry.reads.volume
        for key in list(islice(self._cursors, limits.BEHIND_VISITS_MAX)):
            result = yield from fetching(volume, partial(self._read, key, budget), is_patient=True)
            if result is not None:
                budget -= self._serve_one(key, result)
            if budget <= 0:
                break

    def _read(self, key: Key, bytes_max: int) -> ReadResult | None:
        """Reads the history after a cursor. Returns None if the cursor no longer exists."""
        if (after := self._cursors.get(key)) is None:  # the client has unsubscribed in the meantime
            return None
        return self._session.backend.history.read_after(key[1], after, bytes_max, KINDS[key[0]])

    def _serve_one(self, key: Key, result: ReadResult) -> int:
        """Delivers the messages that were read for a cursor, and returns their size in bytes.

        A cursor that has more to read moves behind the other cursors, so that channels are served round-robin.
        """
        session = self._session
        space, channel, pattern = key
        after = self._cursors[key]
        if result.gap_until is not None:
            if not result.is_at_restore:
                self._note_gap(channel, after)
            self._report_gap(RESTORE_GAP if result.is_at_restore else WINDOW_PASSED, key, after, result.gap_until)
        if session.is_cut_off:
            return limits.BEHIND_READ_BYTES  # this ends the round
        del self._cursors[key]
        size = 0
        for _, first, payloads in result.runs:
            session.deliver(session.encoder.deliver(space, channel, pattern, first, payloads), len(payloads))
            session.counters.delivered_messages += len(payloads)
            session.counters.apps.add_delivered(channel, len(payloads))
            size += sum(map(len, payloads))
        in_future = self._in_future.pop(key, None)
        if result.more:
            self._cursors[key] = result.cursor
        elif after > session.backend.history.end(channel):
            self._on_ahead(key, after, in_future)
        elif space == "pattern":
            self._pattern_cursors -= weight_of(channel)
        self._note_read(key, after, result)
        self._on_served(key, after, result)
        return size

    def _on_ahead(self, key: Key, after: MessageId, in_future: _FutureCursor | None) -> None:
        """Puts a cursor that is ahead of its channel to sleep, or ends it with a gap if this cluster never issued its
        ID.
        """
        space, channel, _ = key
        backend = self._session.backend
        if in_future is None or in_future.after != after:
            self._sleeping[key] = after
            if space == "bus" and after.ms > backend.time_ms(backend.shard_of(channel)) + limits.RESUME_AHEAD_MS_MAX:
                self._in_future[key] = _FutureCursor(after)
                self._wake_after_read_index(key, self._in_future[key])
        elif in_future.has_read_index:
            self._report_gap(RESTORE_GAP, key, after, backend.history.end(channel))
        else:
            self._sleeping[key] = after
            self._in_future[key] = in_future

    def _wake_after_read_index(self, key: Key, cursor: _FutureCursor) -> None:
        backend = self._session.backend

        def on_read_index(error: BusError | None) -> None:
            if self._in_future.get(key) is not cursor or self._session.is_closed:
                return
            if error is not None:
                backend.schedule(backend.time() + _CHECK_AGAIN_S, partial(self._wake_after_read_index, key, cursor))
                return
            cursor.has_read_index = True
            self.fall_behind(key, cursor.after)
            self._session.want_turn()

        backend.await_read_index([backend.shard_of(key[1])], on_read_index)

    def _note_read(self, key: Key, after: MessageId, result: ReadResult) -> None:
        """Records a read of history in the journal. Consecutive reads share one record."""
        journal = self._session.registry.journal
        if not journal.is_on or result.cursor <= after:
            return
        note = self._noted.pop(key, None)
        if note is None or note.is_forgotten or note.until != after or result.gap_until is not None:
            note = CaughtUp(self._session.party, key, after, result.gap_until, result.cursor, journal.moment)
            journal.note(note)
        else:
            note.until, note.moment = result.cursor, journal.moment
        if result.more:
            self._noted[key] = note

    def _note_given_up(self, cursors: dict[Key, MessageId]) -> None:
        journal = self._session.registry.journal
        if cursors and journal.is_on:
            journal.note(GaveUp(self._session.party, cursors, journal.moment))

    def cursors(self) -> list[tuple[Key, MessageId]]:
        return [*self._cursors.items(), *self._sleeping.items()]

    def offset_in(self, key: Key) -> MessageId | None:
        """Returns the ID after which the subscriber still has to read, or None if it receives new messages live."""
        return self._cursors.get(key)

    def _note_gap(self, channel: bytes, after: MessageId) -> None:
        """Records how much history would have avoided this gap, for operators. Reads from ID 0 are not recorded."""
        session = self._session
        if after.ms:
            backend = session.backend
            needed_ms = max(0, backend.time_ms(backend.shard_of(channel)) - after.ms)
            session.counters.gaps.append(LostHistory(backend.time(), channel, needed_ms, session.label))

    def _report_gap(self, reason: str, key: Key, after: MessageId, until: MessageId) -> None:
        """Notifies the subscriber of a gap, or disconnects it if it has not asked for gap notifications."""
        session = self._session
        if not session.wants_gaps(key[0]):
            session.cut_off(reason)
        elif not session.is_cut_off:
            session.counters.drop(reason, session.label)
            self._write_gap(key, after, until)

    def _write_gap(self, key: Key, after: MessageId, until: MessageId) -> None:
        self._session.deliver(self._session.encoder.gap(*key, after, until))

    def report_forgotten(self, pattern: bytes, shard: int, after: MessageId, until: MessageId) -> None:
        """Reports a gap for a pattern, because channels that the shard has forgotten may have had unread messages."""
        if self._has_started(key := ("pattern", pattern, pattern), shard):
            self._report_gap(WINDOW_PASSED, key, after, until)

    def report_rollback(self, key: Key, live_until: MessageId) -> None:
        """Reports a gap at the subscriber's position, because messages that it has received may no longer exist."""
        at = self.offset_in(key) or live_until
        self._report_gap(RESTORE_GAP, key, at, at)

    def _on_served(self, key: Key, after: MessageId, result: ReadResult) -> None:
        """Lets a subclass record that everything up to `result.cursor` has been written or reported as a gap."""

    def invariants(self) -> None:
        assert not self._cursors.keys() & self._sleeping.keys()
        keys = (*self._cursors, *self._sleeping)
        assert self._pattern_cursors == sum(weight_of(key[1]) for key in keys if key[0] == "pattern")
        assert not self.is_overfull or self._session.is_closed or self._session.is_resumable
