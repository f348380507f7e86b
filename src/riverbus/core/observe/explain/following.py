"""Joins what the nodes know of one subscriber: from when to when it was there, what it got, and what it missed and why.

That takes two questions. The first is answered by each node for all messages that it knows. Where these answers change,
the messages are cut into portions, of which the second question asks for the sizes.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from riverbus.core.observe.explain import answers
from riverbus.core.observe.explain.answers import DescribedPortion, Followed, Following, Portion
from riverbus.core.observe.explain.witness import id_of
from riverbus.messages import MessageId

_decode = msgspec.json.Decoder(Followed).decode
TEXTS = {
    answers.AT_ONCE: "delivered at once",
    answers.LATER: "delivered later, from the history: it read slowly, or had been away",
    answers.UNDER_WAY: "on the way: the client's machine has not confirmed them yet",
    answers.WAITING: "waiting in the history: it reads slowly",
    answers.CUT_OFF: "lost with the connection: the client's machine had not confirmed them when it ended",
    answers.LEFT_BEHIND: "not read before it left: it read slowly",
    answers.GAP: "dropped from the history before it had read so far: it was notified of the gap",
    answers.OTHER_KIND: "not for it: SUBSCRIBE gets what PUBLISH sends, SSUBSCRIBE gets SPUBLISH, and nobody XADD",
    answers.NOT_YET: "not delivered: it was not subscribed",
    answers.GONE: "not delivered: it was not subscribed",
    answers.UNKNOWN: "not known: a node that may have served it then has started since, or does not answer",
}


class Answers:
    """The nodes' answers to the first question."""

    def __init__(self, reports: Mapping[str, Any]) -> None:
        self._followed: dict[str, Followed] = {node: _decode(raw) for node, raw in reports["nodes"].items()}
        self._silent: dict[str, str] = reports["silent"]
        portions = [portion for followed in self._followed.values() for portion in followed.portions]
        self._lasts = sorted(id_of(portion.last) for portion in portions)
        self.cuts = sorted({id_of(portion.first) for portion in portions} | {last.next() for last in self._lasts})

    def joined(self, channel: str, subscriber: str, counts: Sequence[int]) -> Following:
        """`counts` are the messages from each of `cuts` up to the next one. Raises ValueError."""
        self._check_is_one(subscriber)
        by_node = [
            ([id_of(portion.first) for portion in followed.portions], followed.portions)
            for followed in self._followed.values()
        ]
        joined: list[Portion] = []
        for cut, end, count in zip(self.cuts, self.cuts[1:], counts, strict=False):
            what = self._best([_at(firsts, portions, cut) for firsts, portions in by_node])
            last = str(max(cut, self._lasts[bisect_left(self._lasts, end) - 1]))
            if count and joined and joined[-1].what == what:
                joined[-1].count += count
                joined[-1].last = last
            elif count:
                joined.append(Portion(str(cut), last, count, what))
        nodes = self._followed.items()
        return Following(
            channel,
            subscriber,
            self._summary(subscriber, joined),
            {node: followed.connections for node, followed in nodes if followed.connections},
            [
                DescribedPortion(first=it.first, last=it.last, count=it.count, what=it.what, text=TEXTS[it.what])
                for it in joined
            ],
            {node: followed.refusals for node, followed in nodes if followed.refusals},
            {node: followed.others for node, followed in nodes if followed.others},
            self._silent,
        )

    def _check_is_one(self, subscriber: str) -> None:
        """Each node counts its clients by itself. So one id may stand for another client at each node."""
        found = {
            node: who.address
            for node, each in self._followed.items()
            for who in (*each.others, *[one.who for one in each.connections], *[one.who for one in each.refusals])
            if str(who.id) == subscriber != who.name
        }
        if len(found) > 1:
            clients = ", ".join(f"{address} at node {node}" for node, address in found.items())
            raise ValueError(f"several clients have the id {subscriber}; name one by its address: {clients}")

    def _best(self, found: Sequence[str]) -> str:
        sure = [what for what in found if what != answers.UNKNOWN]
        best = min(sure, key=answers.OUTCOMES.index, default=answers.UNKNOWN)
        if best in answers.AWAY:
            return answers.UNKNOWN if len(sure) < len(found) or self._silent else answers.GONE
        return best

    def _summary(self, subscriber: str, portions: Sequence[Portion]) -> str:
        followed = self._followed.values()
        if not portions:
            return "no message was published here in the time that the nodes remember"
        if not any(each.connections for each in followed):
            if any(each.refusals for each in followed):
                return f"{subscriber} was not allowed to subscribe"
            if any(each.others for each in followed):
                return f"{subscriber} is connected, but has not subscribed to this channel"
            return f"no client of this name or id has subscribed in the time that the nodes remember: {subscriber}"
        total = sum(each.count for each in portions)
        delivered = sum(each.count for each in portions if each.what in answers.DELIVERED)
        return f"{subscriber} got {delivered} of {total} messages"


def counts_of(reports: Mapping[str, Any]) -> list[int]:
    """The answers to the second question. A node that has forgotten messages counts fewer."""
    counted: list[list[int]] = [msgspec.json.decode(raw, type=list[int]) for raw in reports["nodes"].values()]
    return [max(counts) for counts in zip(*counted, strict=True)]


def _at(firsts: Sequence[MessageId], portions: Sequence[Portion], id_: MessageId) -> str:
    """A node's answer for a message. It doesn't know those from before its journal."""
    position = bisect_right(firsts, id_)
    return portions[position - 1].what if position else answers.UNKNOWN
