"""Combines the nodes' answers about a message or a subscriber into the response of /api/explain.

The `reports` parameter contains the nodes' answers, as collected by `joined` in core/delivery/reports.py. Each step and
each outcome in the response has both a machine-readable code (`what`) and a sentence for people.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from riverbus.core.observe.explain import answers
from riverbus.core.observe.explain.answers import Absent, DescribedPortion, Missed, Portion, SeenEntry, Step, Trip
from riverbus.core.observe.explain.local_journal import id_of
from riverbus.messages import MessageId

_decode_trip = msgspec.json.Decoder(Trip).decode
_decode_followed = msgspec.json.Decoder(answers.Followed).decode


class _Away(NamedTuple):
    """One node's report that a client was not subscribed when the message came."""

    node: str
    missed: Missed


def timeline_of(channel: str, id_: str, reports: Mapping[str, Any]) -> answers.Timeline:
    """Returns a message's steps in order, and the subscribers that missed it."""
    trips = {node: _decode_trip(raw) for node, raw in reports["nodes"].items()}
    entries = {node: trip.entry for node, trip in trips.items() if trip.entry is not None}
    leader = max([entry.leader for entry in entries.values()], default="")
    steps = _steps(trips, entries, leader)
    first_ms = steps[0].at_ms if steps else 0
    entry = next(iter(entries.values()), None)
    behind = [node for node, trip in trips.items() if trip.entry is None and id_of(trip.last_id) < id_of(id_)]
    past = _forgetful(trips, behind)
    unsure = [*behind, *past, *reports["silent"]]
    behind += [f"{node}/{name}" for node, trip in trips.items() for name in trip.lagging]
    is_under_way = any(what in trip.delivered for trip in trips.values() for what in answers.PENDING)
    missed = [] if entry is None else list(_absent(trips, first_ms, unsure))
    return answers.Timeline(
        channel=channel,
        id=id_,
        is_known=bool(entries),
        is_kept=any(trip.is_kept for trip in trips.values()),
        is_settled=not (reports["silent"] or behind or is_under_way),
        summary=_summary(trips, entries, missed, unsure),
        entry={} if entry is None else {"shard": entry.shard, "index": entry.index, "term": entry.term},
        leader=leader,
        steps=steps,
        deliveries={node: trip.delivered for node, trip in trips.items() if trip.entry is not None},
        missed=missed,
        left_out=sum(trip.left_out for trip in trips.values()),
        remarks=list(_remarks(trips, behind, past)) if entries else [],
        silent=reports["silent"],
    )


def _forgetful(trips: Mapping[str, Trip], behind: Sequence[str]) -> list[str]:
    """Returns the nodes and gateways that no longer know whom they gave the message. Those `behind` never had it."""
    nodes = [node for node, trip in trips.items() if node not in behind and (trip.entry is None or trip.entry.is_older)]
    heard = {origin for trip in trips.values() for origin in trip.heard}  # an edge may have another home now
    gateways = [
        f"{node}/{name}" for node, it in trips.items() for origin, name in it.forgetful.items() if origin not in heard
    ]
    return nodes + gateways


def _steps(trips: Mapping[str, Trip], entries: Mapping[str, SeenEntry], leader: str) -> list[Step]:
    """Returns the steps from a message's receipt to its apply on each node, ordered by time."""
    found: list[Step] = []
    floor = 0  # no step comes before its cause, whatever the nodes' clocks say

    def add(at_ms: int, node: str, what: str, text: str) -> int:
        found.append(Step(0, max(at_ms, floor), node, what, text))
        return found[-1].at_ms

    origin = next((node for node, trip in trips.items() if trip.sent is not None), "")
    if origin and (sent := trips[origin].sent) is not None:
        floor = add(sent.received_ms, origin, "received", f"{answers.described(sent.who)} published it")
        if sent.why:
            floor = add(sent.sent_ms, origin, "waited", f"waited {sent.sent_ms - sent.received_ms} ms: {sent.why}")
        if sent.leader not in (origin, ""):
            floor = add(sent.sent_ms, origin, "sent", f"sent to node {sent.leader}, the shard's leader")
    if leader:
        entry = next(entry for entry in entries.values() if entry.leader)
        text = f"proposed as entry {entry.index} of shard {entry.shard}, in term {entry.term}"
        floor = add(entry.proposed_ms, leader, "proposed", text)
    for node, entry in entries.items():
        if entry.is_older:
            continue
        if entry.on_disk_ms is not None:
            add(entry.on_disk_ms, node, "on_disk", "on disk")
        text = "in the memory of a majority, and applied" if entry.is_early else "committed and applied"
        add(entry.applied_ms, node, "applied", f"{text}: the publisher is answered" if node == origin else text)
    found.sort(key=lambda step: step.at_ms)
    for step in found:
        step.after_ms = step.at_ms - found[0].at_ms
    return found


def _absent(trips: Mapping[str, Trip], first_ms: int, unsure: Sequence[str]) -> Iterator[Absent]:
    """Yields the subscribers that missed a message, each with the reason.

    `unsure` are the nodes that can't say which of their subscribers have the message.
    """
    had = {digest for trip in trips.values() for digest in trip.had}
    gone = [each for trip in trips.values() for each in trip.missed if each.what == answers.GONE]
    left: dict[object, int] = {
        answers.digest_of(each.who): each.at_ms for each in sorted(gone, key=lambda each: each.at_ms)
    }
    listed: set[object] = set()
    away: dict[object, _Away] = {}
    for node, trip in trips.items():
        for at, missed in enumerate(trip.missed):
            digest = answers.digest_of(missed.who) if missed.who.name else (node, at)
            if missed.what == answers.REFUSED and missed.at_ms < left.get(digest, 0):
                continue  # it was subscribed after this refusal, by another connection
            if missed.what not in answers.AWAY:
                text = text_of(missed, first_ms)
                listed.add(digest)
                yield Absent(node, missed.who, missed.what, text, has_elsewhere=digest in had)
            elif digest not in had:
                away[digest] = _nearer(away.get(digest), _Away(node, missed))
    for node, missed in [away[digest] for digest in away if digest not in listed]:
        what, text = missed.what, text_of(missed, first_ms)
        if unsure:
            what, text = answers.UNKNOWN, f"{text}. Node {' or '.join(unsure)} may have served it then"
        yield Absent(node, missed.who, what, text)


def _nearer(known: _Away | None, new: _Away) -> _Away:
    """Joins two reports of a client that was away: when it left last, and when it came back."""
    if known is None:
        return new
    gone = [each for each in (known, new) if each.missed.what == answers.GONE]
    if not gone:
        return min(known, new, key=lambda each: each.missed.at_ms)
    backs = [each.back_ms if each.what == answers.GONE else each.at_ms for _, each in (known, new)]
    node, last = max(gone, key=lambda each: each.missed.at_ms)
    last.back_ms = min([ms for ms in backs if ms is not None], default=None)
    return _Away(node, last)


def text_of(missed: Missed, first_ms: int) -> str:
    """Returns the sentence that says why a subscriber did not get the message."""
    after = _span(missed.at_ms - first_ms)
    ended = f", which the node ended: {missed.why}" if missed.why else ""
    match missed.what:
        case answers.UNDER_WAY:
            return "is on its way: the client's machine has not confirmed it yet"
        case answers.WAITING:
            return "reads slowly: the message waits for it in the history"
        case answers.CUT_OFF:
            return (
                f"was cut off: its connection{ended} ended {after} later, and its machine had not confirmed the message"
            )
        case answers.LEFT_BEHIND:
            return f"read slowly, and had not come so far when it left {after} later{ended}"
        case answers.GAP:
            return "read slowly: the history dropped the message first. It is notified of the gap, or disconnected"
        case answers.REFUSED:
            return f"was not allowed to subscribe: {missed.why}"
        case answers.NOT_YET:
            return f"was not subscribed: it subscribed {after} later"
    back = "" if missed.back_ms is None else f", and came back {_span(missed.back_ms - first_ms)} later"
    return f"was not subscribed: it had left {_span(first_ms - missed.at_ms)} before{ended}{back}"


def _summary(
    trips: Mapping[str, Trip], entries: Mapping[str, SeenEntry], missed: Sequence[Absent], unsure: Sequence[str]
) -> str:
    if entries and all(entry.is_older for entry in entries.values()):
        return "the message is in the log, and older than all that the nodes remember of subscribers"
    if entries:
        delivered = sum(trip.delivered.get(what, 0) for trip in trips.values() for what in answers.DELIVERED)
        count = len(
            {(each.node, each.who) for each in missed if not each.has_elsewhere and each.what != answers.UNKNOWN}
        )
        subscribers = "1 subscriber" if delivered == 1 else f"{delivered} subscribers"
        more = f", and perhaps to more at node {' and '.join(unsure)}" if unsure else ""
        return f"delivered to {subscribers}{more}" + (f"; {count} did not get it" if count else "")
    if any(trip.is_kept for trip in trips.values()):
        return "the message is in the history, and older than all that the nodes remember"
    last = max((trip.last_id for trip in trips.values()), key=id_of, default="")
    return f"no message has this id, or it is older than all that the nodes remember. The channel's last id is {last}"


def _remarks(trips: Mapping[str, Trip], behind: Sequence[str], past: Sequence[str]) -> Iterator[str]:
    """Yields a sentence for each thing that the nodes can't say about the message."""
    for node in behind:
        yield f"node {node} has not applied the message yet"
    for node in past:
        yield f"node {node} has forgotten whom it gave the message: it has started since, or it is long ago"
    if trips and not any(trip.sent for trip in trips.values()):
        yield "no node that answers remembers who published it"


def _span(ms: int) -> str:
    """Formats a duration: `350 ms`, `2.4 s`, `3 min`."""
    ms = max(0, ms)
    if ms < 1000:
        return f"{ms} ms"
    return f"{ms / 1000:.1f} s" if ms < 120_000 else f"{ms // 60_000} min"


# --- one subscriber ---------------------------------------------------------------------------------------------------


TEXTS = {
    answers.AT_ONCE: "delivered at once",
    answers.LATER: "delivered later, from the history: it read slowly, or had been away",
    answers.UNDER_WAY: "on the way: the client's machine has not confirmed them yet",
    answers.WAITING: "waiting in the history: it reads slowly",
    answers.CUT_OFF: "perhaps lost with the connection: the client's machine had not confirmed them when it ended",
    answers.LEFT_BEHIND: "not read before its subscription ended: it read slowly",
    answers.GAP: "dropped from the history before it had read so far: it is notified of the gap, or disconnected",
    answers.OTHER_KIND: "not for it: SUBSCRIBE gets what PUBLISH sends, SSUBSCRIBE gets SPUBLISH, and nobody XADD",
    answers.NOT_YET: "not delivered: it was not subscribed",
    answers.GONE: "not delivered: it was not subscribed",
    answers.UNKNOWN: "not known: a node that may have served it then has started since, or does not answer",
}


class Answers:
    """Joins what the nodes know of one subscriber: from when to when it was there, what it got, what it missed and why.

    That takes two questions. The first is answered by each node for all messages that it knows: these are `reports`.
    Where the answers change, the messages are cut into portions, of which the second question asks for the sizes.
    """

    def __init__(self, reports: Mapping[str, Any]) -> None:
        self._followed: dict[str, answers.Followed] = {
            node: _decode_followed(raw) for node, raw in reports["nodes"].items()
        }
        self._silent: dict[str, str] = reports["silent"]
        portions = [portion for followed in self._followed.values() for portion in followed.portions]
        self._lasts = sorted(id_of(portion.last) for portion in portions)
        self.cuts = sorted({id_of(portion.first) for portion in portions} | {last.next() for last in self._lasts})

    def joined(self, channel: str, subscriber: str, counts: Sequence[int]) -> answers.Following:
        """Returns one answer about the subscriber, made of all nodes' answers.

        `counts` are the messages from each of `cuts` up to the next one.
        """
        by_node = [
            ([id_of(portion.first) for portion in followed.portions], followed.portions)
            for followed in self._followed.values()
        ]
        joined: list[DescribedPortion] = []
        for cut, end, count in zip(self.cuts, self.cuts[1:], counts, strict=False):
            what = self._best([_at(firsts, portions, cut) for firsts, portions in by_node])
            last = str(max(cut, self._lasts[bisect_left(self._lasts, end) - 1]))
            if count and joined and joined[-1].what == what:
                joined[-1].count += count
                joined[-1].last = last
            elif count:
                joined.append(DescribedPortion(str(cut), last, count, what, TEXTS[what]))
        nodes = self._followed.items()
        return answers.Following(
            channel=channel,
            subscriber=subscriber,
            summary=self._summary(subscriber, joined),
            connections={node: followed.connections for node, followed in nodes if followed.connections},
            portions=joined,
            refusals={node: followed.refusals for node, followed in nodes if followed.refusals},
            others={node: followed.others for node, followed in nodes if followed.others},
            silent=self._silent,
        )

    def _best(self, found: Sequence[str]) -> str:
        """Returns the best of the nodes' outcomes. An absence is certain only if every node knows."""
        sure = [what for what in found if what != answers.UNKNOWN]
        best = min(sure, key=answers.OUTCOMES.index, default=answers.UNKNOWN)
        if best in answers.AWAY:
            return answers.UNKNOWN if len(sure) < len(found) or self._silent else answers.GONE
        return best

    def _summary(self, subscriber: str, portions: Sequence[Portion]) -> str:
        followed = self._followed.values()
        was_subscribed = any(each.connections for each in followed)
        if not was_subscribed and any(each.refusals for each in followed):
            return f"{subscriber} was not allowed to subscribe"
        if not portions:
            return "no message was published here in the time that the nodes remember"
        if not was_subscribed:
            if any(each.others for each in followed):
                return f"{subscriber} is connected, but has not subscribed to this channel"
            if self._silent:
                return f"nothing is known about {subscriber}, but it may be at node {' or '.join(self._silent)}"
            return f"no client of this name or id has subscribed in the time that the nodes remember: {subscriber}"
        total = sum(each.count for each in portions)
        delivered = sum(each.count for each in portions if each.what in answers.DELIVERED)
        unsure = sum(each.count for each in portions if each.what == answers.CUT_OFF)
        more = f", and perhaps some of the {unsure} that were unconfirmed when its connection ended" if unsure else ""
        return f"{subscriber} got {delivered} of {total} messages{more}"


def counts_of(reports: Mapping[str, Any]) -> list[int]:
    """Returns for each range of ids the highest number of messages that any node reports.

    A node that has forgotten messages counts fewer.
    """
    counted: list[list[int]] = [msgspec.json.decode(raw, type=list[int]) for raw in reports["nodes"].values()]
    return [max(counts) for counts in zip(*counted, strict=True)]


def _at(firsts: Sequence[MessageId], portions: Sequence[Portion], id_: MessageId) -> str:
    """Returns the delivery outcome that a node reports for a message. It is unknown before the node's journal."""
    position = bisect_right(firsts, id_)
    return portions[position - 1].what if position else answers.UNKNOWN
