"""Data structures for an app's debug log (debug_log.py): records, filters and the buffer of each watch.

A *watch* is the combination of an app and a filter. All watchers that use the same app and filter share one watch, and
each watcher has its own `Position` in it. The filter is applied before the recording limits, so that you can follow one
user in a busy app.

A watch numbers every matching record, including the records that it drops for lack of capacity. A watcher can therefore
tell from gaps in the numbers how many records were omitted.

A query lists the kinds of record that it accepts, so that a node running an older release never receives a kind that it
cannot format.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Any, NamedTuple

import msgspec

from riverbus import limits
from riverbus.core.delivery.reports import text_of
from riverbus.messages.pusher import USER_CHANNEL, App

KINDS = (
    *("connection", "subscription", "signin", "member", "refusal", "event", "webhook", "history"),
    *("stream", "append", "reader"),
)
CONNECTION, SUBSCRIPTION, SIGNIN, MEMBER, REFUSAL, EVENT, WEBHOOK, HISTORY, STREAM, APPEND, READER = KINDS
Run = tuple[bytes, int, Any, Sequence[bytes]]  # channel, kind, first id and payloads


class Subject(msgspec.Struct, frozen=True, omit_defaults=True):
    """Whom and what a record is about. In a filter, an empty field matches all."""

    channel: str = ""
    socket_id: str = ""
    user: str = ""
    member: str = ""
    stream: str = ""


class Filter(msgspec.Struct, frozen=True):
    kinds: frozenset[str] = frozenset(KINDS)
    subject: Subject = Subject()

    def first_match(self, kind: str, subjects: Sequence[Subject]) -> Subject | None:
        wanted = self.subject
        for each in subjects if kind in self.kinds else ():
            if (
                wanted.channel in ("", each.channel)
                and wanted.socket_id in ("", each.socket_id)
                and wanted.user in ("", each.user, each.member)
                and wanted.member in ("", each.member)
                and wanted.stream in ("", each.stream)
            ):
                return each
        return None


class Record(msgspec.Struct, omit_defaults=True):
    """One event in an app's debug log, as bare facts.

    The node that is asked puts them into words (runtime/admin/debug_words.py).
    """

    at_ms: int
    kind: str
    what: str
    subject: Subject
    details: dict[str, Any] = {}
    payload: bytes = b""  # the start of an event or a message, or a user's info
    gateway: str = ""  # where it happened, if a home records it for its gateway


class Position(NamedTuple):
    """How far a watcher has read at one process."""

    watch: int
    record: int
    refusal: int  # the process' newest one at that time


class LogQuery(msgspec.Struct):
    app: str
    filter: Filter
    after: dict[str, Position]  # by process: its origin in hex
    bytes_max: int = limits.DEBUG_ANSWER_BYTES


class Part(msgspec.Struct):
    """One process's answer to a poll of the debug log."""

    process: str
    position: Position
    records: list[msgspec.Raw]
    left_out: int
    has_lapsed: bool = False  # the watcher was here before, and its watch had ended
    gateway: str = ""


class AppWatch:
    def __init__(self, number: int, app: App, filter_: Filter) -> None:
        self.number = number
        self.app = app
        self.filter = filter_
        self.until = 0.0  # the end of its lease
        self.count = 0  # of the records that have matched
        self._records: deque[tuple[int, bytes]] = deque()
        self._growing: dict[str, Record] = {}  # by stream: its appends of this second, which nobody has read yet
        self._bytes = 0
        self._second = 0
        self._spent: dict[str, int] = {}  # in that second, by kind: a flood of events hides no refusal

    def has_room(self, kind: str, now: float) -> bool:
        """True if the watch may take another record of this kind in the present second."""
        if int(now) != self._second:
            self._second, self._spent = int(now), {}
            self._end_all_appends()
        return self._spent.get(kind, 0) < limits.DEBUG_RECORDS_PER_SECOND

    def add(self, record: Record) -> None:
        """Stores a record, and drops the oldest ones beyond DEBUG_WATCH_BYTES. Call `has_room` first."""
        json = msgspec.json.encode(record)
        self._spend(record.kind, len(json))
        self._store(json)

    def takes_append(self, stream: str, now: float) -> bool:
        return self.has_room(APPEND, now) or stream in self._growing

    def add_append(self, record: Record, now: float) -> None:
        """Adds an append to the unread record of its stream, or begins one. So a token costs no record."""
        stream = record.subject.stream
        earlier = self._growing.get(stream)
        if earlier is not None and (earlier.what, earlier.gateway) == (record.what, record.gateway):
            earlier.details["messages"] += record.details["messages"]
            earlier.details["length"] = record.details["length"]
        elif self.has_room(APPEND, now):
            self.end_appends(stream)
            self._spend(APPEND, len(record.payload))
            self._growing[stream] = record
        else:
            self.count += 1

    def end_appends(self, stream: str) -> None:
        """Stores the record of a stream's appends, so that later ones get another."""
        if (record := self._growing.pop(stream, None)) is not None:
            self._store(msgspec.json.encode(record))

    def _end_all_appends(self) -> None:
        for stream in list(self._growing):
            self.end_appends(stream)

    def _spend(self, kind: str, size: int) -> None:
        self._spent[kind] = self._spent.get(kind, 0) + 1 + size // limits.DEBUG_RECORD_BYTES

    def _store(self, json: bytes) -> None:
        self.count += 1
        self._records.append((self.count, json))
        self._bytes += len(json)
        while self._bytes > limits.DEBUG_WATCH_BYTES:
            self._bytes -= len(self._records.popleft()[1])

    def read(self, after: int, bytes_max: int) -> tuple[list[msgspec.Raw], int]:
        """Returns the next records, and the number up to which they reach. The last one may exceed `bytes_max`."""
        self._end_all_appends()
        found: list[msgspec.Raw] = []
        for number, json in self._records:
            if number > after:
                if bytes_max <= 0:
                    return found, number - 1
                found.append(msgspec.Raw(json))
                bytes_max -= len(json)
        return found, self.count

    def select(self, runs: Sequence[Run]) -> Sequence[Run]:
        """Returns the runs of published messages that match this debug log's app and filter, without a call for each.

        An event to a user's channel is about that user.
        """
        prefix, wanted = self.app.prefix, self.filter.subject
        name = USER_CHANNEL + wanted.user if wanted.user else wanted.channel
        wants_other_subject = wanted.socket_id or wanted.member or wanted.stream
        if EVENT not in self.filter.kinds or wants_other_subject or wanted.channel not in ("", name):
            return ()
        channel = prefix + name.encode()
        return [run for run in runs if (run[0] == channel if name else run[0].startswith(prefix))]

    def wanted_stream(self, kind: str, key: bytes) -> Subject | None:
        """Returns the subject of a record about this key, if that is a stream of the app and passes the filter."""
        if not key.startswith(self.app.stream_prefix):
            return None
        return self.filter.first_match(kind, [Subject(stream=stream_name(self.app, key))])


def stream_name(app: App, key: bytes) -> str:
    """Returns the name that a stream's key has in its app, escaped as in all reports."""
    return text_of(key.removeprefix(app.stream_prefix))
