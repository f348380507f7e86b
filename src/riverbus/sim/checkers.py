"""Checks the history of what clients observed against the guarantees of the bus.

`check(events)` applies rules C1 to C10, C22, C35 and C36 to one history and returns the violations. simulator.md
defines the rule numbers. Each rule is a function, and has a test with a deliberately planted violation. The simulator
and the tests that use real processes share these rules.

Every published value is unique within its channel, so a message can be recognized wherever it appears. Some events
carry no message ID, such as the reply to PUBLISH or a delivery to a plain Redis subscriber. The checker assigns these
events the ID under which another event saw the same value. All events in a history are timed by the same clock.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from math import inf
from typing import Literal, NamedTuple

from riverbus.limits import PUBLISH_WINDOW_MS_MAX
from riverbus.messages import ID_MIN, MessageId
from riverbus.sim.subscriber_checker import everything_or_disconnected, nothing_earlier

Operation = Literal[
    "publish",  # one publish: value, result, and its id if the reply had one
    "read_all",  # a full-range read of the channel began (invoked) and ended (done); `client` names this one read
    "read",  # one message of that read, in the order read
    "subscribe",  # a session's position: what is delivered next is the first message after `id`. Without an id it goes
    # on after what it got last, or after something earlier
    "deliver",  # one message to a session, in the order received
    "end",  # the connection of a plain subscriber has closed (subscriber_checker.py)
    "gap",  # the session was notified that messages in (after, id] are gone; `value` is set if that concerns a pattern
]
Action = Literal["add", "remove", "pop", "move", "read"]
Result = Literal["ok", "fail", "info"]  # fail: surely without effect; info: not known

_CERTAINTY = {"fail": 0, "info": 1, "ok": 2}  # how certain it is that an operation had an effect
TWIN = " of twin "  # in the name of a session: behind the name that it shares with others
REPORTED_MAX = 10  # violations of one rule that are spelled out; the rest is counted


class Event(NamedTuple):
    invoked: float
    done: float
    client: str
    operation: Operation
    channel: str
    value: Hashable = None
    result: Result = "ok"
    id: MessageId | None = None
    node: int = 0
    after: MessageId | None = None  # a gap begins after it; for a read_all, a rule trimmed the history up to here
    key: str | None = None  # idempotency key of a publish
    is_early: bool = False  # acknowledged under durability memory, maybe before it was committed


@dataclass
class Access:
    """A command to a collection. It is recorded when it is sent.

    An addition or removal names its `elements`; the others get them as a reply.
    """

    key: str
    action: Action
    elements: tuple[bytes, ...]
    invoked: float
    done: float = inf  # stays so unless the result is ok
    result: Result = "info"
    is_ordered: bool = False
    client: str = ""  # the commands that it sends at one time are a pipeline


class Audit(NamedTuple):
    """An operation with `writes` writes has ended. One atomic read after that has found `found` of them done."""

    name: str
    result: Result
    writes: int
    found: int
    serial: int | None = None  # what it got from the counter that all clients increment
    times: int = 1  # how often it has taken effect, if it has


class Violation(NamedTuple):
    rule: str
    channel: str
    text: str

    def __str__(self) -> str:
        return f"{self.rule} {self.channel}: {self.text}"


# A delivery that is not the next after the session's position: (session, position, event, is_first, missing).
Skip = tuple[str, MessageId, Event, bool, int]


@dataclass
class ChannelHistory:
    """The events of one channel, indexed. `order` has all ids that anybody saw, sorted."""

    name: str
    publishes: list[Event] = field(default_factory=list)
    reads: dict[str, list[Event]] = field(default_factory=lambda: defaultdict(list))  # by the read's client
    full_reads: list[Event] = field(default_factory=list)
    sessions: dict[str, list[Event]] = field(default_factory=lambda: defaultdict(list))
    values: dict[MessageId, list[Hashable]] = field(default_factory=lambda: defaultdict(list))  # distinct ones
    ids: dict[Hashable, list[MessageId]] = field(default_factory=lambda: defaultdict(list))  # distinct ones
    attempts: dict[Hashable, int] = field(default_factory=lambda: defaultdict(int))  # publishes that may have an effect
    order: list[MessageId] = field(default_factory=list)
    keyed: dict[str, int] = field(default_factory=dict)  # by key: the position of its publish in `publishes`
    retried: set[Hashable] = field(default_factory=set)  # the values that were retried under their key
    skips: list[Skip] = field(default_factory=list)  # the skips of sessions

    def add(self, event: Event) -> None:
        _, _, client, operation, _, value, result, id_, _, _, key, _ = event
        if operation == "read":
            self.reads[client].append(event)
        elif operation == "publish":
            if key is not None and key in self.keyed:
                self._add_attempt(event, self.keyed[key])
            else:
                if key is not None:
                    self.keyed[key] = len(self.publishes)
                self.publishes.append(event)
                self.attempts[value] += result != "fail"
        elif operation == "read_all":
            self.full_reads.append(event)
        else:
            self.sessions[client].append(event)
        if id_ is None or operation not in ("publish", "read", "deliver"):
            return
        if value not in (values := self.values[id_]):
            values.append(value)
            self.ids[value].append(id_)  # the same pairs the other way round: it is not there either

    def _add_attempt(self, event: Event, at: int) -> None:
        """All attempts with one key are one publish, from the first start to the first answer that has the key."""
        known = self.publishes[at]
        self.retried.add(event.value)
        self.attempts[event.value] |= event.result != "fail"
        better = known if _CERTAINTY[known.result] >= _CERTAINTY[event.result] else event
        self.publishes[at] = better._replace(invoked=min(known.invoked, event.invoked))

    def id_of(self, event: Event) -> MessageId | None:
        """The event's own id, or the one under which its value was seen elsewhere. A retry may have had another id."""
        if event.id is not None:
            return event.id
        ids = self.ids.get(event.value)
        return ids[0] if ids else None

    def sure_id_of(self, event: Event) -> MessageId | None:
        """Like `id_of`, but None if the value may have been published twice: then no id is surely this event's."""
        if (id_ := event.id) is not None:
            return id_
        return None if self.may_be_stored_twice(event.value) else self.id_of(event)

    def may_be_stored_twice(self, value: Hashable) -> bool:
        """True if the value was retried without an idempotency key, or when its key had expired by the log's time."""
        if self.attempts[value] > 1:
            return True
        ids = self.ids.get(value)
        if not ids or value not in self.retried:
            return False
        return max(ids).ms - min(ids).ms >= PUBLISH_WINDOW_MS_MAX

    def read_values(self, full_read: Event) -> set[Hashable]:
        return {event.value for event in self.reads.get(full_read.client, ())}


Checker = Callable[[ChannelHistory], Iterator[str]]


def check(events: Iterable[Event]) -> list[Violation]:
    """Every violation of these rules: at most `REPORTED_MAX` for a rule and a channel, and the number of the others."""
    channels: dict[str, ChannelHistory] = {}
    for event in events:
        if (history := channels.get(event.channel)) is None:
            history = channels[event.channel] = ChannelHistory(event.channel)
        history.add(event)
    found: list[Violation] = []
    for history in channels.values():
        history.order = sorted(history.values)
        history.skips = list(_skips(history))
        for rule, checker in CHECKERS.items():
            found += violations_of(rule, history.name, checker(history))
    return found


def violations_of(rule: str, channel: str, found: Iterable[str]) -> list[Violation]:
    texts = list(found)
    if len(texts) > REPORTED_MAX:
        texts[REPORTED_MAX:] = [f"... and {len(texts) - REPORTED_MAX} more"]
    return [Violation(rule, channel, text) for text in texts]


# --- publishes against reads ------------------------------------------------------------------------------------------


def lost(history: ChannelHistory) -> Iterator[str]:
    """C1: every full-range read that began after the last publish ended has every acknowledged message."""
    acked = [event for event in history.publishes if event.result == "ok"]
    values = [event.value for event in acked]
    if not acked:
        return
    ended = max(event.done for event in history.publishes)
    final_reads = [read for read in history.full_reads if read.result == "ok" and read.invoked >= ended]
    if not final_reads:
        yield "no full-range read was made after the last publish: nothing is proven"
    for read in final_reads:
        seen = history.read_values(read)
        missing = [
            at
            for at, value in enumerate(values)
            if value not in seen and not _is_trimmed(history.id_of(acked[at]), read)
        ]
        if missing:
            first, last = missing[0], missing[-1]
            yield (
                f"{len(missing)} of {len(acked)} acknowledged not read by {read.client}, "
                f"{_where(missing, len(acked))}: from {_publish(acked[first])} to {_publish(acked[last])}"
            )


def phantom(history: ChannelHistory) -> Iterator[str]:
    """C2: every value that was read or delivered was published, by a publish that may have succeeded."""
    possible = {event.value for event in history.publishes if event.result != "fail"}
    failed = {event.value for event in history.publishes} - possible
    reported: set[Hashable] = set()
    for event in _seen(history):
        if event.value not in possible and event.value not in reported:
            reported.add(event.value)
            why = "whose publish failed" if event.value in failed else "that nobody published"
            yield f"{event.client} got {event.value!r} at {event.id}, {why}"


def duplicate(history: ChannelHistory) -> Iterator[str]:
    """C3: a value has at most one id for each publish of it. Publishes with the same key count as one.

    A key is known for a day of the log's time. One or two nodes believe a clock that is set forward by more.
    """
    effects: dict[Hashable, set[object]] = defaultdict(set)
    for at, event in enumerate(history.publishes):
        if event.result != "fail":
            effects[event.value].add(at if event.key is None else event.key)
    for value, ids in history.ids.items():
        newest_ms = max(ids).ms
        if sum(id_.ms > newest_ms - PUBLISH_WINDOW_MS_MAX for id_ in ids) > max(1, len(effects[value])):
            yield f"{value!r} has {len(ids)} ids: {', '.join(map(str, sorted(ids)[:4]))}"
    for reader, events in history.reads.items():
        yield from _repeated(reader, events, effects)


def agreement(history: ChannelHistory) -> Iterator[str]:
    """C4: an id means the same value in all acknowledgements, at all readers and nodes, at all times."""
    for id_, values in history.values.items():
        if len(values) > 1:
            yield f"{id_} is " + " and ".join(repr(value) for value in values[:4])


def order(history: ChannelHistory) -> Iterator[str]:
    """C5: each reader's ids rise. An id has one value (C4) and a value one id (C3), so no two readers disagree."""
    for reader, events in (*history.reads.items(), *history.sessions.items()):
        last: tuple[MessageId, Hashable] | None = None
        for event in events:
            if event.operation == "subscribe":
                last = None
            if event.operation not in ("read", "deliver"):
                continue
            id_ = event.id or history.sure_id_of(event)
            if id_ is None:
                continue
            if last is not None and id_ <= last[0]:
                yield f"{reader} got {event.value!r} at {id_} after {last[1]!r} at {last[0]}"
            last = (id_, event.value)


# --- sessions ---------------------------------------------------------------------------------------------------------


def gap(history: ChannelHistory) -> Iterator[str]:
    """C6: messages that follow each other at a session also do so in the channel, unless a marker names the gap."""
    for session, position, event, is_first, missing in history.skips:
        if not is_first:
            yield f"{session} got {event.id} after {position} and missed {missing} between, without a marker"


def resume(history: ChannelHistory) -> Iterator[str]:
    """C7: after a subscription from k comes the channel's next message after k, or a marker that says why not."""
    for session, position, event, is_first, missing in history.skips:
        if is_first:
            yield f"{session} subscribed from {position} and got {event.id} first: {missing} were skipped"


def together(history: ChannelHistory) -> Iterator[str]:
    """C22: the sessions of one name together miss no message after the first one that they got.

    A marker of a gap counts as the messages that it names.
    """
    sharing: dict[str, list[Event]] = defaultdict(list)
    for session, events in history.sessions.items():
        name, is_twin, _ = session.partition(TWIN)
        if is_twin:
            sharing[name] += events
    for name, events in sharing.items():
        delivered = [event for event in events if event.operation == "deliver"]
        sure = [id_ for event in delivered if (id_ := history.sure_id_of(event)) is not None]
        first, last = min(sure, default=ID_MIN), max(sure, default=ID_MIN)
        got = {id_ for event in delivered for id_ in history.ids.get(event.value, ())}
        gaps = [(event.after or ID_MIN, event.id or ID_MIN) for event in events if event.operation == "gap"]
        missing = [id_ for id_ in history.order if first < id_ < last and id_ not in got]
        missing = [id_ for id_ in missing if not any(after < id_ <= until for after, until in gaps)]
        if missing:
            yield f"no connection of {name} got {len(missing)} messages from {missing[0]} to {missing[-1]}"


# --- time -------------------------------------------------------------------------------------------------------------


def real_time(history: ChannelHistory) -> Iterator[str]:
    """C8: a message that was acknowledged before another publish began has the lower id."""
    by_invoked = sorted((event for event in history.publishes if event.result != "fail"), key=lambda e: e.invoked)
    by_done = sorted((event for event in by_invoked if event.result == "ok"), key=lambda e: e.done)
    highest: tuple[MessageId, Event] | None = None
    at = 0
    for event in by_invoked:
        while at < len(by_done) and by_done[at].done < event.invoked:
            acked_id = history.sure_id_of(by_done[at])
            if acked_id is not None and (highest is None or acked_id > highest[0]):
                highest = (acked_id, by_done[at])
            at += 1
        id_ = history.sure_id_of(event)
        if highest is not None and id_ is not None and id_ <= highest[0]:
            earlier = f"{_publish(highest[1])} was acknowledged at {highest[0]}"
            yield f"{_publish(event)} has {id_}, but began after {earlier}"


def session_order(history: ChannelHistory) -> Iterator[str]:
    """C9: the acknowledged publishes of a client have rising ids in the order of sending. Retries are left out."""
    last: dict[str, tuple[MessageId, Event]] = {}
    for event in history.publishes:
        id_ = history.sure_id_of(event)
        if event.result != "ok" or id_ is None or event.value in history.retried:
            continue
        before = last.get(event.client)
        if before is not None and id_ <= before[0]:
            yield f"{_publish(event)} has {id_}, below {_publish(before[1])} at {before[0]} which was sent earlier"
        last[event.client] = (id_, event)


def freshness(history: ChannelHistory) -> Iterator[str]:
    """C10: a full-range read that began after an acknowledgement has the message, unless the reply came early."""
    certain = [event for event in history.publishes if event.result == "ok" and not event.is_early]
    by_done = sorted(certain, key=lambda e: e.done)
    done, values = [event.done for event in by_done], [event.value for event in by_done]
    for read in history.full_reads:
        if read.result != "ok":
            continue
        seen = history.read_values(read)
        acked = bisect_left(done, read.invoked)  # so many were acknowledged before the read began
        for event in [by_done[at] for at in range(acked) if values[at] not in seen]:
            if not _is_trimmed(history.id_of(event), read):
                yield f"{read.client} on node {read.node} did not see {_publish(event)}, acknowledged before it began"


CHECKERS: dict[str, Checker] = {
    "C1": lost,
    "C2": phantom,
    "C3": duplicate,
    "C4": agreement,
    "C5": order,
    "C6": gap,
    "C7": resume,
    "C8": real_time,
    "C9": session_order,
    "C10": freshness,
    "C22": together,
    "C35": everything_or_disconnected,
    "C36": nothing_earlier,
}


# --- helpers ----------------------------------------------------------------------------------------------------------


def _seen(history: ChannelHistory) -> Iterator[Event]:
    for events in (*history.reads.values(), *history.sessions.values()):
        yield from (event for event in events if event.operation in ("read", "deliver"))


def _skips(history: ChannelHistory) -> Iterator[Skip]:
    ranks = {id_: rank for rank, id_ in enumerate(history.order)}
    for session, events in history.sessions.items():
        position: MessageId | None = None
        is_first = True
        for event in events:
            operation, id_ = event.operation, event.id
            if id_ is None and operation == "deliver":
                id_ = history.sure_id_of(event)
            if operation == "subscribe":
                position, is_first = id_ or position, True
            elif operation == "gap":
                # A pattern's gap may be another shard's, so it does not show where a twin has left this channel.
                if position is not None or event.value is None or TWIN not in session:
                    position = max(position or ID_MIN, id_ or ID_MIN)
            elif id_ is not None:
                if position is not None and id_ > position:
                    missing = ranks[id_] - bisect_right(history.order, position)
                    if missing:
                        yield session, position, event._replace(id=id_), is_first, missing
                position, is_first = id_, False
            elif history.may_be_stored_twice(event.value):
                position = None  # it may be any of several


def _repeated(reader: str, events: list[Event], effects: dict[Hashable, set[object]]) -> Iterator[str]:
    """Yields a text for each value without an id that one read has more often than it may have been published."""
    counts = Counter(event.value for event in events if event.id is None)
    for value, count in counts.items():
        if count > max(1, len(effects[value])):
            yield f"{reader} read {value!r} {count} times"


def _is_trimmed(id_: MessageId | None, read: Event) -> bool:
    return read.after is not None and id_ is not None and id_ <= read.after


def _where(missing: list[int], total: int) -> str:
    """Which part of the acknowledged messages is missing. The pattern of a loss helps to find its cause."""
    is_run = all(b == a + 1 for a, b in pairwise(missing))
    if len(missing) == total:
        return "everything"
    if is_run and missing[0] == 0:
        return "a prefix"
    if is_run and missing[-1] == total - 1:
        return "a postfix"
    return "in the middle"


def _publish(event: Event) -> str:
    return f"{event.value!r} (client {event.client}, node {event.node})"
