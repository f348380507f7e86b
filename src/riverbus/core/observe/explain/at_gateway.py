"""Answers `riverbus explain` at a gateway, and merges that answer into the answer of the upstream node (explain.py).

A gateway (a worker or an edge) stores no data. Its journal contains only the messages that it was sent for the channels
that it watched, plus a separate record of its own writes. The upstream node (`home`) therefore supplies each message's
position and the complete list of messages.

If a gateway was never sent a message, its subscribers received that message only if a journal note says that they read
it from the history.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from riverbus.core.delivery.reports import Given, from_given
from riverbus.core.journal.journal import RunOf, moment_at, ms_of, published_in
from riverbus.core.loop.steps import Task
from riverbus.core.model.status import summed
from riverbus.core.observe.explain import answers
from riverbus.core.observe.explain.answers import Followed, Newest, Portion, RefusedTo, Trip, Who
from riverbus.core.observe.explain.local_journal import NEWEST, LocalJournalReader, id_of, keep_nearest
from riverbus.core.observe.explain.outcomes import OutcomeRange, Standing, Subscription, Subscriptions
from riverbus.core.sessions.registry import Registry
from riverbus.limits import EXPLAINED_MAX
from riverbus.messages import ID_MAX, ID_MIN, MessageId

REPORT = "explain gateway"


class Asked(msgspec.Struct, omit_defaults=True):
    """The home's question: about the message `id`, about a `subscriber`, or else about who published `ids`."""

    channel: bytes
    log: bytes  # the name under which the messages are stored
    now_ms: int = 0  # the home's time: an edge's clock may be wrong
    id: MessageId | None = None
    run: RunOf | None = None  # of the message, if the home knows when it was applied
    index: int = 0  # ... its entry
    applied_ms: int = 0
    subscriber: str | None = None
    ids: list[MessageId] = []


class GatewayShare(msgspec.Struct, omit_defaults=True):
    """A gateway's answer. The portions of `followed` cover only what its subscriber was there for, without counts."""

    position: int  # it has been fed the channel's shard up to this entry
    has_forgotten: bool = False
    trip: Trip | None = None
    followed: Followed | None = None
    senders: dict[str, Who] = {}  # by id
    refusals: list[RefusedTo] = []


Shares = Sequence[tuple[int, str, GatewayShare]]  # with the origin and the name of each gateway


def add_explain(registry: Registry, position: Callable[[int], int]) -> None:
    """Registers a gateway's report for `explain`. `position` returns the last entry that it was fed of a shard."""

    def report(given: Given) -> Task[GatewayShare]:
        if not registry.journal.is_on:
            raise ValueError("it keeps no journal: journal.size is 0")
        asked = from_given(given, Asked)
        return _AtGateway(registry, asked, position(registry.backend.shard_of(asked.channel))).share()

    registry.reports.add(REPORT, report)


class _AtGateway(LocalJournalReader):
    """Answers one question of the home from a gateway's journal."""

    def __init__(self, registry: Registry, asked: Asked, position: int) -> None:
        super().__init__(registry)
        self._asked = asked
        self._shard = self._backend.shard_of(asked.channel)
        self._offset_ms = asked.now_ms - int(self._backend.time() * 1000)
        self._share = GatewayShare(position)

    def _wall_ms(self, moment: int) -> int:
        return ms_of(moment) + self._offset_ms

    def share(self) -> Task[GatewayShare]:
        asked = self._asked
        share = self._share
        if asked.id is not None:
            share.trip = yield from self._trip(asked.id)
        elif asked.subscriber is not None:
            share.followed, subscriptions = yield from self._follow(asked.channel, asked.subscriber)
            share.followed.portions = yield from self._portions(subscriptions)
        else:
            share.refusals = self._refusals(asked.channel)
            yield from self._name_senders()
        return share

    # --- a message ----------------------------------------------------------------------------------------------------

    def _trip(self, id_: MessageId) -> Task[Trip]:
        """Returns who published a message at this gateway, and which subscribers got it."""
        asked = self._asked
        trip = Trip(0, 0, False, "")
        page, run = yield from self._find(published_in(self._shard), asked.log, id_)
        if page is not None and run is not None:
            trip.sent = self._sent(page, run, id_)
        page, run = yield from self._find(self._shard, asked.log, id_)
        if page is not None and run is not None:
            yield from self._deliveries(trip, asked.channel, Standing(id_, run, page.entry_of(run.at).moment))
        elif asked.run is not None and self._share.position < asked.index:
            standing = Standing(id_, asked.run, self._journal.moment + 1)
            yield from self._deliveries(trip, asked.channel, standing, _before_it_comes)
        elif asked.run is not None:
            standing = Standing(id_, asked.run, moment_at(asked.applied_ms - self._offset_ms))
            self._share.has_forgotten = self._journal.has_dropped and standing.moment <= self._journal.begun
            if not self._share.has_forgotten:
                yield from self._deliveries(trip, asked.channel, standing, _as_it_never_came)
        return trip

    def _name_senders(self) -> Task[None]:
        """Adds to the answer who published each of the asked ids at this gateway."""
        ids = self._asked.ids
        name = hash(self._asked.log)
        oldest = min(ids, default=ID_MAX)
        for page in reversed(list(self._journal.pages.get(published_in(self._shard), ()))):
            runs = list(page.runs_of(name))
            yield 40 + len(runs)
            if runs and max(run.last for run in runs) < oldest:
                return
            for run in [run for run in reversed(runs) if run.last >= oldest]:
                for id_ in filter(run.has, ids):
                    if (sent := self._sent(page, run, id_)) is not None:
                        self._share.senders[str(id_)] = sent.who
                yield 5

    # --- a subscriber -------------------------------------------------------------------------------------------------

    def _portions(self, subscriptions: Subscriptions) -> Task[list[Portion]]:
        """Returns ranges of message ids, each with one delivery outcome for these subscriptions, without counts."""
        if not subscriptions.all:
            return []
        noted = sorted(subscriptions.noted())
        fed = yield from self._fed(subscriptions, noted)
        known_from = max([some[-EXPLAINED_MAX].first for some in (fed, noted) if len(some) > EXPLAINED_MAX] or [ID_MIN])
        if self._journal.has_dropped:
            begun = MessageId(self._wall_ms(self._journal.begun), 0)
            known_from = max(known_from, min([begun, *[each.first for each in fed[:1]]]))
        fed = fed[-EXPLAINED_MAX:]
        noted = noted[-EXPLAINED_MAX:]
        cuts = sorted({cut for each in (*fed, *noted) for cut in (each.first, each.end) if cut > known_from})
        portions = [Portion(str(ID_MIN), str(known_from.previous()), 0, answers.UNKNOWN)] if known_from > ID_MIN else []
        for first, end in zip([known_from, *cuts], cuts, strict=False):
            yield (len(fed) + len(noted)) // 4
            found = [it.what for it in fed if it.has(first)] or [it.what for it in noted if it.has(first)]
            if found:
                portions.append(Portion(str(first), str(end.previous()), 0, min(found, key=answers.OUTCOMES.index)))
        return portions

    def _fed(self, subscriptions: Subscriptions, noted: list[OutcomeRange]) -> Task[list[OutcomeRange]]:
        """Returns the outcomes of the messages that came by the feed.

        Between two of them there may be others that did not, if a subscription began or a cursor was used.
        """
        beginnings = sorted(each.since for each in subscriptions.all)
        bounds = sorted(bound.previous() for each in noted for bound in (each.first, each.end))
        runs = yield from subscriptions.runs()
        found: list[OutcomeRange] = []
        before: object = None
        for run, entry in runs:
            yield subscriptions.take_cost()
            for first, last, what in subscriptions.outcomes(run, entry.moment):
                alike = what, bisect_left(beginnings, entry.moment), bisect_left(bounds, first)
                if what not in answers.AWAY:
                    found.append(OutcomeRange(found.pop().first if alike == before else first, last.next(), what))
                before = alike
        return found


def _before_it_comes(subscriptions: Subscriptions, subscription: Subscription, standing: Standing) -> tuple[str, int]:
    """Returns a subscription's outcome for a message that the feed has not reached yet."""
    if subscription.until is None:
        return answers.WAITING, subscription.since
    return subscriptions.outcome(subscription, standing)


def _as_it_never_came(subscriptions: Subscriptions, subscription: Subscription, standing: Standing) -> tuple[str, int]:
    """Returns a subscription's outcome for a message that this gateway was not fed.

    The moment is an estimate. If it falls into a subscription, it belongs just outside of the nearer end.
    """
    since = subscription.since
    until = subscription.until
    moment = standing.moment
    if since < moment and (until is None or moment <= until):
        what, when = subscriptions.outcome(subscription, standing._replace(moment=since))
        if what == answers.NOT_YET and until is not None and until - moment < moment - since:
            return answers.GONE, until
        return what, when
    return subscriptions.outcome(subscription, standing)


# --- at the home ------------------------------------------------------------------------------------------------------


def _at(who: Who, gateway: str) -> Who:
    return replace(who, gateway=gateway)


def add_to_trip(trip: Trip, shares: Shares) -> None:
    """Merges the gateways' answers about a message into the node's."""
    had = set(trip.had)
    for origin, name, share in shares:
        part = share.trip
        if share.has_forgotten or part is None:
            trip.forgetful[origin] = name
            continue
        trip.heard.append(origin)
        if trip.entry is not None and share.position < trip.entry.index:
            trip.lagging.append(name)
        sent = part.sent
        if sent is not None and (trip.sent is None or sent.sent_ms < trip.sent.sent_ms):
            leader = "" if trip.entry is None else trip.entry.leader  # a gateway does not know it
            trip.sent = replace(sent, who=_at(sent.who, name), leader=leader)
        trip.delivered = summed(trip.delivered, part.delivered)
        trip.missed += [replace(each, who=_at(each.who, name)) for each in part.missed]
        trip.left_out += part.left_out
        had.update(part.had)
    trip.had = sorted(had)
    keep_nearest(trip, 0 if trip.entry is None else trip.entry.applied_ms)


def add_to_newest(newest: Newest, shares: Shares) -> None:
    """Merges the gateways' publishers and refusals into the node's answer about a channel."""
    for _, name, share in shares:
        newest.refusals += [replace(each, who=_at(each.who, name)) for each in share.refusals]
        for brief in newest.messages:
            if (who := share.senders.get(brief.id)) is not None:
                brief.who = _at(who, name)
    newest.refusals = sorted(newest.refusals, key=lambda each: each.at_ms)[-NEWEST:]


def add_to_followed(followed: Followed, shares: Shares) -> None:
    """Merges the gateways' answers about a subscriber into the node's. `Elsewhere` merges the portions."""
    here = {each.who.id for each in followed.connections}  # a pinned connection subscribes at the node
    for _, name, share in shares:
        if (part := share.followed) is not None:
            followed.connections += [replace(each, who=_at(each.who, name)) for each in part.connections]
            followed.refusals += [replace(each, who=_at(each.who, name)) for each in part.refusals]
            followed.others += [_at(who, name) for who in part.others if who.is_web_client or who.id not in here]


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
            part = share.followed
            if part is not None and part.connections:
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
    """Returns what became of a message of the entry `index` at one gateway."""
    position = bisect_right(gateway.firsts, id_)
    if position and (stretch := gateway.stretches[position - 1]).has(id_):
        return stretch.what
    return answers.WAITING if gateway.waits_after is not None and index > gateway.waits_after else answers.GONE
