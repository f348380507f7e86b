"""Adds the answers of a node's gateways (at_gateway.py) to the node's own."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from riverbus.core.model.status import summed
from riverbus.core.observe.explain import answers
from riverbus.core.observe.explain.answers import Followed, Newest, Trip, Who
from riverbus.core.observe.explain.at_gateway import GatewayShare
from riverbus.core.observe.explain.outcomes import OutcomeRange
from riverbus.core.observe.explain.witness import NEWEST, id_of, keep_nearest
from riverbus.messages import ID_MAX, MessageId

Shares = Sequence[tuple[int, str, GatewayShare]]  # with the origin and the name of each gateway


def _at(who: Who, gateway: str) -> Who:
    return replace(who, gateway=gateway)


def add_to_trip(trip: Trip, shares: Shares) -> None:
    had = set(trip.had)
    for origin, name, share in shares:
        if share.has_forgotten or (part := share.trip) is None:
            trip.forgetful[origin] = name
            continue
        trip.heard.append(origin)
        if trip.entry is not None and share.position < trip.entry.index:
            trip.lagging.append(name)
        if (sent := part.sent) is not None and (trip.sent is None or sent.sent_ms < trip.sent.sent_ms):
            leader = "" if trip.entry is None else trip.entry.leader  # a gateway does not know it
            trip.sent = replace(sent, who=_at(sent.who, name), leader=leader)
        trip.delivered = summed(trip.delivered, part.delivered)
        trip.missed += [replace(each, who=_at(each.who, name)) for each in part.missed]
        trip.left_out += part.left_out
        had.update(part.had)
    trip.had = sorted(had)
    keep_nearest(trip, 0 if trip.entry is None else trip.entry.applied_ms)


def add_to_newest(newest: Newest, shares: Shares) -> None:
    for _, name, share in shares:
        newest.refusals += [replace(each, who=_at(each.who, name)) for each in share.refusals]
        for brief in newest.messages:
            if (who := share.senders.get(brief.id)) is not None:
                brief.who = _at(who, name)
    newest.refusals = sorted(newest.refusals, key=lambda each: each.at_ms)[-NEWEST:]


def add_to_followed(followed: Followed, shares: Shares) -> None:
    """All but the portions, for which there is `Elsewhere`."""
    here = {each.who.id for each in followed.connections}  # a pinned connection subscribes at the node
    for _, name, share in shares:
        if (part := share.followed) is not None:
            followed.connections += [replace(each, who=_at(each.who, name)) for each in part.connections]
            followed.refusals += [replace(each, who=_at(each.who, name)) for each in part.refusals]
            followed.others += [_at(who, name) for who in part.others if who.id not in here]


class _OfOne(NamedTuple):
    firsts: list[MessageId]
    stretches: list[OutcomeRange]
    waits_after: int | None  # the subscriber is there, and waits for the entries after this one


class Elsewhere:
    """What became of messages for one subscriber, at the gateways that know it."""

    def __init__(self, shares: Shares) -> None:
        self._gateways: list[_OfOne] = []
        cuts = {ID_MAX}
        for _, _, share in shares:
            if (part := share.followed) is not None and part.connections:
                some = [OutcomeRange(id_of(it.first), id_of(it.last).next(), it.what) for it in part.portions]
                is_there = any(each.until_ms is None for each in part.connections)
                self._gateways.append(_OfOne([it.first for it in some], some, share.position if is_there else None))
                cuts.update(cut for each in some for cut in (each.first, each.end))
        self._cuts = sorted(cuts)

    def best(
        self, first: MessageId, last: MessageId, what: str, index: int
    ) -> Iterator[tuple[MessageId, MessageId, str]]:
        """Splits messages of the entry `index`, whose outcome at the node is `what`, by their best outcome anywhere."""
        if not self._gateways:
            yield first, last, what
        while self._gateways and first <= last:
            until = min(last, self._cuts[bisect_right(self._cuts, first)].previous())
            found = {what, *(_outcome(each, first, index) for each in self._gateways)}
            best = min(found - {answers.UNKNOWN}, key=answers.OUTCOMES.index)
            yield first, until, answers.UNKNOWN if best in answers.AWAY and answers.UNKNOWN in found else best
            first = until.next()


def _outcome(gateway: _OfOne, id_: MessageId, index: int) -> str:
    position = bisect_right(gateway.firsts, id_)
    if position and (stretch := gateway.stretches[position - 1]).has(id_):
        return stretch.what
    return answers.WAITING if gateway.waits_after is not None and index > gateway.waits_after else answers.GONE
