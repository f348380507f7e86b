"""Checks the readers and writers of HTTP streams (stream_workload.py) against the committed log.

A stream name can be deleted and created again, so an `Incarnation` models one stream from its creation to its deletion.
The model is built from the operations in committed entries, not from the responses to reads. The checker therefore
knows about a message before the message is acknowledged.

- S1: A reader receives the messages of one incarnation, each once and in order. It is told that it is up to date only
  if it has every message that was committed before its request.
- S2: The end of a closed stream is reported together with the last message, and never earlier.
- S3: Every 404 or 410 response is justified by the stream's history.
- S4: No append is stored twice. An acknowledged append is stored, and a rejected append is not.
- S5: While the cluster is healthy, a reader is promptly told of a new message, the end of its stream, or the stream's
  deletion.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field
from math import inf
from typing import Any, NamedTuple

from riverbus import commands
from riverbus._native import Run
from riverbus.commands import StreamVerdict, StreamWritten, written_of
from riverbus.commands.fields import decode_fields
from riverbus.core.ports.results import AppliedEntry
from riverbus.messages import ErrorReply, MessageId
from riverbus.messages.http_streams import NO_MARK
from riverbus.sim.cluster import SimCluster
from riverbus.sim.process import SimProcess

_DELETIONS = commands.StreamDelete, commands.Del, commands.Rename
_PROMPT_S = 3.0  # far below the time after which a long poll or an event stream ends by itself


@dataclass(eq=False)
class Incarnation:
    number: int
    values: list[int] = field(default_factory=list)  # a message is a number
    times: list[float] = field(default_factory=list)  # when each was committed
    trimmed: int = 0  # so many of the first are gone
    may_expire: bool = False
    closed_at: float = inf
    deleted_at: float = inf


class Cursor(NamedTuple):
    """The position that an offset stands for, in one incarnation of a stream."""

    incarnation: Incarnation
    position: int  # the number of messages before it


class Due(NamedTuple):
    """A stream when a request began. The response must not show anything older."""

    number: int  # of the incarnation, or of the next one if there was none
    length: int = 0
    trimmed: int = 0
    is_closed: bool = False
    exists: bool = False


class Page(NamedTuple):
    """A response with the status 200 or 204, or a data event with its control event."""

    values: list[int]
    offset: MessageId
    is_up_to_date: bool
    is_end: bool
    mark: int = NO_MARK  # of the offset
    attempt: int = 0  # from the header, which an event lacks


class _Operation(NamedTuple):
    op: Any
    outcome: Any
    appended: list[tuple[MessageId, bytes]]


class LoggedStream:
    def __init__(self, world: SimCluster, name: str, key: bytes) -> None:
        self.name, self.key = name, key
        self.incarnations: list[Incarnation] = []
        self.cursors: dict[MessageId, Cursor] = {}
        self._world = world
        self._stored: dict[int, Incarnation] = {}  # by value: the last incarnation that has got it
        self._repeatable: set[int] = set()  # values that a producer sends until it has an answer
        self._refused: set[int] = set()

    @property
    def incarnation(self) -> Incarnation | None:
        return self.incarnations[-1] if self.incarnations and self.incarnations[-1].deleted_at == inf else None

    def due(self) -> Due:
        if (incarnation := self.incarnation) is None:
            return Due(len(self.incarnations))
        return Due(
            incarnation.number, len(incarnation.values), incarnation.trimmed, incarnation.closed_at < inf, exists=True
        )

    def _say(self, rule: str, text: str) -> None:
        self._world.say(rule, self.name, text)

    # --- the log ------------------------------------------------------------------------------------------------------

    def on_entry(self, operations: list[_Operation], removals: int) -> None:
        """Applies one entry's operations to the model of this stream.

        A removal that no operation accounts for is an expiry. That holds for all operations of its entry.
        """
        done = [each for each in operations if _has_effect(each.op, each.outcome)]
        if removals > sum(type(each.op) in _DELETIONS for each in done):
            if self.incarnation is None or not self.incarnation.may_expire:
                self._say("S3", "the stream was removed without a cause")
            self._delete()
        for operation in done:
            self._delete() if type(operation.op) in _DELETIONS else self._write(*operation)

    def _write(self, op: Any, outcome: Any, appended: list[tuple[MessageId, bytes]]) -> None:
        written = written_of(outcome) if type(op) is commands.StreamWrite else None
        if written is not None and written.verdict is StreamVerdict.CREATED:
            assert self.incarnation is None, f"a bug in Riverbus: {self.name} was created twice"
        if self.incarnation is None and (appended or written is not None):
            self.incarnations.append(Incarnation(len(self.incarnations)))
        if (incarnation := self.incarnation) is not None:
            for id_, body in appended:
                self._append(incarnation, id_, int(decode_fields(body)[1]))
            if written is not None:
                self.cursors.setdefault(written.tail, Cursor(incarnation, len(incarnation.values)))
            self._change(incarnation, op)

    def _append(self, incarnation: Incarnation, id_: MessageId, value: int) -> None:
        earlier = self._stored.get(value)
        if earlier is incarnation or (earlier is not None and value not in self._repeatable):
            self._say("S4", f"{value} was stored twice")
        if value in self._refused:
            self._say("S4", f"{value} was stored after it was refused")
        if incarnation.closed_at < inf:
            self._say("S2", f"{value} was stored after the end")
        self._stored[value] = incarnation
        incarnation.values.append(value)
        incarnation.times.append(self._world.clock.now)
        self.cursors[id_] = Cursor(incarnation, len(incarnation.values))

    def _change(self, incarnation: Incarnation, op: Any) -> None:
        if type(op) is commands.BusClose or getattr(op, "closes", False):
            incarnation.closed_at = min(incarnation.closed_at, self._world.clock.now)
        if type(op) is commands.Expire or getattr(op, "ttl_s", None) is not None:
            incarnation.may_expire = True
        if (trim := getattr(op, "trim", None)) is not None:
            incarnation.trimmed = max(incarnation.trimmed, len(incarnation.values) - trim.maxlen)

    def _delete(self) -> None:
        if (incarnation := self.incarnation) is not None:
            incarnation.deleted_at = self._world.clock.now

    # --- writers ------------------------------------------------------------------------------------------------------

    def allow_retries(self, values: list[int]) -> None:
        """Allows these values to be stored again, because a later stream of the name does not know their producer."""
        self._repeatable.update(values)

    def on_acknowledged(self, values: list[int], last: MessageId | None) -> None:
        """Checks that the log has acknowledged values, at the id that the writer was given (S4).

        `last` is the id of the last value. A duplicate has none.
        """
        cursor = None if last is None else self.cursors.get(last)
        stored = cursor and cursor.incarnation.values[cursor.position - len(values) : cursor.position]
        if not self._stored.keys() >= set(values) or (last is not None and stored != values):
            self._say("S4", f"{values} were acknowledged with the id {last}, where the log has {stored}")

    def on_written(self, values: list[int], written: StreamWritten) -> None:
        if written.has_appended or written.verdict is StreamVerdict.DUPLICATE:
            self.on_acknowledged(values, written.tail if written.has_appended else None)
        else:
            self.on_refused(values)

    def on_refused(self, values: list[int]) -> None:
        for value in values:
            if value not in self._repeatable:
                self._refused.add(value)
                if value in self._stored:
                    self._say("S4", f"{value} was refused, and is stored")

    # --- readers ------------------------------------------------------------------------------------------------------

    def on_page(self, who: str, start: Cursor | None, is_from_now: bool, due: Due, page: Page) -> Cursor | None:
        """Checks what a reader has got against the log (S1, S2), and returns where the reader is now.

        Without a `start` it has asked for the oldest message, or for now.
        """
        if (cursor := self.cursors.get(page.offset)) is None:
            self._say("S1", f"{who} got the offset {page.offset}, which the log does not have")
            return None
        incarnation, position = cursor
        first, now = position - len(page.values), due if incarnation.number == due.number else Due(incarnation.number)
        if start is not None:
            is_at_start = start == (incarnation, first)
        else:
            is_at_start = first >= now.length if is_from_now else 0 <= first <= incarnation.trimmed
        if not is_at_start or incarnation.values[first:position] != page.values:
            at = "no offset" if start is None else f"message {start.position} of stream {start.incarnation.number}"
            self._say(
                "S1", f"{who} had {at}, and got {page.values} up to message {position} of stream {incarnation.number}"
            )
        if incarnation.number < due.number or first < now.trimmed or (page.is_up_to_date and position < now.length):
            self._say("S1", f"{who} got {page} of stream {incarnation.number}, which is older than {due}")
        if page.is_end and (incarnation.closed_at == inf or position < len(incarnation.values)):
            self._say("S2", f"{who} got the end after message {position} of {len(incarnation.values)}")
        if page.is_up_to_date and now.is_closed and not page.is_end:
            self._say("S2", f"{who} is up to date with a closed stream, and did not get the end")
        return cursor

    def on_absent(self, who: str, due: Due) -> None:
        """Checks that a client got 404 only for a stream that may have been absent (S3).

        A node's clock hides an expired key before the log removes it.
        """
        if (
            due.exists
            and (incarnation := self.incarnations[due.number]).deleted_at == inf
            and not incarnation.may_expire
        ):
            self._say("S3", f"{who} got 404, though the stream was there all the time")

    def on_gone(self, who: str, start: Cursor | None, due: Due) -> None:
        cursors = (
            [Cursor(incarnation, 0) for incarnation in self.incarnations[due.number :]] if start is None else [start]
        )
        if not any(incarnation.deleted_at < inf or incarnation.trimmed > position for incarnation, position in cursors):
            self._say("S3", f"{who} got 410, though nothing that it lacks is gone")

    def on_waiting(self, who: str, cursor: Cursor, server: SimProcess, since: float) -> bool:
        """Reports a live reader that has waited too long for news (S5), and returns True if so.

        `since` is when the reader began to listen.
        """
        incarnation, position = cursor
        news_at = min(*incarnation.times[position : position + 1], incarnation.closed_at, incarnation.deleted_at)
        waited_s = self._world.clock.now - max(since, news_at)
        if waited_s < _PROMPT_S or server.lost_because or self._world.calm.lasted_s(server) < _PROMPT_S:
            return False
        self._say("S5", f"{who} at {server} has waited for {waited_s:.1f} s for what follows message {position}")
        return True


def follow_log(streams: dict[bytes, LoggedStream], applied: AppliedEntry) -> None:
    """Gives each modelled stream its operations and removals in an entry. Call it once for each committed entry."""
    operations = defaultdict[bytes, list[_Operation]](list)
    for batch in applied.results:
        for at, op in enumerate(batch.ops):
            if (key := _key_of(op)) in streams:
                runs = batch.appended.between(at, at + 1).select()
                appended = [(first.plus(n), body) for _, _, first, bodies in runs for n, body in enumerate(bodies)]
                operations[key].append(_Operation(op, batch.outcomes[at], appended))
    for key, stream in streams.items():
        if (removals := applied.changes.count(("g", "del", key))) or key in operations:
            stream.on_entry(operations[key], removals)


def _key_of(op: Any) -> Any:
    return op.channel if type(op) is Run else op.keys[0] if type(op) is commands.Del else getattr(op, "key", None)


def _has_effect(op: Any, outcome: Any) -> bool:
    if isinstance(outcome, ErrorReply) or outcome == 0:
        return False
    return type(op) not in (commands.StreamWrite, commands.StreamDelete) or written_of(outcome).has_appended
