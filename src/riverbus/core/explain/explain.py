"""Answers questions about past messages: the topic `explain` (core/delivery/topics.py). `riverbus explain` asks for it.

A `channel` alone is answered by `Newest`, an `id` by `Trip`, and a `subscriber` by `Followed`: see answers.py. life.py
and following.py join the answers of all nodes.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from functools import partial
from math import inf
from typing import TYPE_CHECKING

from riverbus.core.cold_reads import fetching
from riverbus.core.delivery.topics import Given, name_of_text, shown, text_of
from riverbus.core.explain import answers
from riverbus.core.explain.answers import (
    Brief,
    Connection,
    Followed,
    Missed,
    Newest,
    Portion,
    RefusedTo,
    SeenEntry,
    Sent,
    Trip,
    Who,
    digest_of,
)
from riverbus.core.explain.old_entries import in_log
from riverbus.core.explain.outcomes import SPACES, Standing, Subscription, Subscriptions
from riverbus.core.glob import Glob
from riverbus.core.journal.journal import WAITS, ms_of
from riverbus.core.journal.notes import Party, WasRefused
from riverbus.core.journal.pages import EntryOf, EntryPage, RunOf
from riverbus.core.local.state import machine_of
from riverbus.core.roster import name_of
from riverbus.core.steps import Task
from riverbus.limits import EXPLAINED_MAX
from riverbus.messages import ID_MAX, Kind, MessageId

if TYPE_CHECKING:
    from riverbus._native import Log
    from riverbus.core.consensus.clocks import Clocks
    from riverbus.core.consensus.shard import Shard
    from riverbus.core.sessions.registry import Registry


_NEWEST = 20
_SHOWN_BYTES = 60


def id_of(text: str) -> MessageId:
    """Raises ValueError."""
    ms, _, seq = text.partition("-")
    if not (ms.isdecimal() and ms.isascii() and (seq or "0").isdecimal() and len(text) <= 41):
        raise ValueError(f"{text[:60]!r} is no id of a message: it looks like 1700000000000-0")
    return MessageId(int(ms), int(seq or 0))


class Explain:
    def __init__(self, registry: Registry, shards: Sequence[Shard], clocks: Clocks, log: Log) -> None:
        self._registry = registry
        self._backend = registry.backend
        self._journal = registry.journal
        self._shards = shards
        self._clocks = clocks
        self._log = log

    def tell(self, given: Given) -> Task[object]:
        """Raises ValueError."""
        if not self._journal.is_on:
            raise ValueError("this node keeps no journal: journal.size is 0")
        if not given.get("channel"):
            raise ValueError("name a channel")
        if given.get("subscriber") == "":
            raise ValueError("name a subscriber: a client's name, or its id or address in CLIENT LIST")
        channel = name_of_text(given["channel"])
        if "id" in given:
            return self._trip(channel, id_of(given["id"]))
        if "cuts" in given:
            return self._counts(channel, [id_of(text) for text in given["cuts"].split(",")])
        return self._followed(channel, given["subscriber"]) if "subscriber" in given else self._newest(channel)

    def _wall_ms(self, moment: int) -> int:
        """A moment as Unix milliseconds, by the clocks of the majority as far as this node knows them."""
        ahead_ms = self._clocks.ahead_ms(self._backend.topology().node)
        return self._backend.wall_ms() - ahead_ms - int(self._backend.time() * 1000) + ms_of(moment)

    def _trip(self, channel: bytes, id_: MessageId) -> Task[Trip]:
        shard, journal = self._backend.shard_of(channel), self._journal
        machine = self._shards[shard].replica.machine
        kept_in = [each for each in (channel, machine.log_name(channel)) if machine.range(each, id_, id_)]
        log, is_kept = kept_in[0] if kept_in else machine.shown_log(channel), bool(kept_in)
        begins, leaver = self._wall_ms(journal.begun), self._wall_ms(journal.noted_since)
        trip = Trip(begins, leaver, is_kept, str(machine.last_id(log)))
        page, run = yield from self._find(shard, channel, id_)
        if page is None and log != channel:
            page, run = yield from self._find(shard, log, id_)
        if page is not None and run is not None:
            trip.entry = self._entry(shard, page, run)
            trip.sent = self._sent(page, run, id_)
            yield from self._deliveries(trip, channel, Standing(id_, run, page.entry_of(run.at).moment))
        elif run is None and id_ <= machine.last_id(log) and (found := in_log(self._log, shard, channel, id_)):
            trip.entry = SeenEntry(shard, *found, id_.ms, id_.ms, is_older=True)
        return trip

    def _find(self, shard: int, channel: bytes, id_: MessageId) -> Task[tuple[EntryPage | None, RunOf | None]]:
        """Searches the newest pages first, because most people ask about new messages.

        A run without a page is an earlier one: the journal reaches back beyond this id, and no message has it.
        """
        name = hash(channel)
        earlier: RunOf | None = None
        for page in reversed(list(self._journal.pages.get(shard, ()))):
            yield 40
            for run in page.runs_of(name):
                if run.has(id_):
                    return page, run
                if run.first < id_:
                    earlier = run
        return None, earlier

    def _entry(self, shard: int, page: EntryPage, run: RunOf) -> SeenEntry:
        index, moment, term, time_ms, is_early = page.entry_of(run.at)
        now_ms = self._backend.wall_ms() - self._clocks.ahead_ms(self._backend.topology().node)
        proposed_ms = time_ms + now_ms - self._backend.time_ms(shard)
        leader = self._journal.leaders.get((shard, term), 0)
        entry = SeenEntry(shard, index, term, proposed_ms, self._wall_ms(moment), name_of(leader) if leader else "")
        entry.is_early = is_early
        if index <= self._journal.replayed.get(shard, 0):
            entry.is_older = True
        elif (on_disk := self._journal.disk_moment(shard, index, moment)) is not None:
            entry.on_disk_ms = self._wall_ms(on_disk)
        return entry

    def _sent(self, page: EntryPage, run: RunOf, id_: MessageId) -> Sent | None:
        if (found := page.sent_of(run, id_)) is None:
            return None
        batch, by, waited_ms = found
        sent_ms = self._wall_ms(batch.moment)
        why = WAITS[batch.why] if waited_ms else ""
        return Sent(self._who(by), sent_ms - waited_ms, sent_ms, name_of(batch.leader), why, run.length - 1)

    def _deliveries(self, trip: Trip, channel: bytes, standing: Standing) -> Task[None]:
        subscriptions = Subscriptions(self._registry, channel)
        yield from subscriptions.gather()
        had: set[int] = set()
        missed: list[tuple[int, Missed]] = []  # by how long before or after the message somebody was there
        allowed: dict[int, float] = {}  # by session: it was subscribed until this moment, in spite of earlier refusals
        for subscription in subscriptions.all:
            yield subscriptions.take_cost()
            if subscription.key[0] not in SPACES[standing.run.kind]:
                continue
            outcome, moment = subscriptions.outcome(subscription, standing)
            who, is_away = who_of(subscription.party), outcome in answers.AWAY
            if outcome != answers.NOT_YET and not who.is_page:
                allowed[who.id] = max(allowed.get(who.id, 0), moment if is_away else inf)
            if not is_away:
                trip.delivered[outcome] = trip.delivered.get(outcome, 0) + 1
            if outcome not in answers.DELIVERED:
                distance = abs(moment - standing.moment) if is_away else -1
                missed.append((distance, Missed(who, outcome, self._wall_ms(moment), why=subscription.party.why)))
            elif who.name:
                had.add(digest_of(who))
        for refusal in self._journal.refusals:
            if _is_about(refusal, channel) and refusal.until >= allowed.get(refusal.by, 0):
                at_ms = self._wall_ms(refusal.until)
                missed.append((-1, Missed(self._who(refusal.by), answers.REFUSED, at_ms, why=shown(refusal.error))))
        missed.sort(key=lambda each: each[0])
        trip.had = sorted(had)
        trip.missed = [each for _, each in missed[:EXPLAINED_MAX]]
        trip.left_out = len(missed) - len(trip.missed)

    # --- a channel, and one subscriber --------------------------------------------------------------------------------

    def _newest(self, channel: bytes) -> Task[Newest]:
        registry, volume = self._registry, self._registry.reads.volume
        log = yield from fetching(volume, lambda: machine_of(registry, channel).shown_log(channel))
        shard, name = self._backend.shard_of(channel), hash(log)
        newest: list[Brief] = []
        for page in reversed(list(self._journal.pages.get(shard, ()))):
            yield 40
            for run in reversed(list(page.runs_of(name))):
                for place in range(run.length - 1, max(-1, run.length - 1 - _NEWEST + len(newest)), -1):
                    brief = partial(self._brief, channel, page, run, run.first.plus(place))
                    newest.append((yield from fetching(volume, brief)))
            if len(newest) >= _NEWEST:
                break
        refusals = [self._refusal(each) for each in self._journal.refusals if channel in each.names]
        return Newest(newest, refusals[-_NEWEST:])

    def _brief(self, channel: bytes, page: EntryPage, run: RunOf, id_: MessageId) -> Brief:
        sent = self._sent(page, run, id_)
        kept = machine_of(self._registry, channel).range(channel, id_, id_)
        text = text_of(kept[0].body[:_SHOWN_BYTES]) if kept and kept[0].kind != Kind.XADD else ""
        at_ms = self._wall_ms(page.entry_of(run.at).moment)
        return Brief(str(id_), at_ms, run.bytes // run.length, None if sent is None else sent.who, text)

    def _refusal(self, refusal: WasRefused) -> RefusedTo:
        at_ms = self._wall_ms(refusal.until)
        return RefusedTo(self._who(refusal.by), refusal.command, shown(refusal.error), at_ms, refusal.count)

    def _counts(self, channel: bytes, cuts: Sequence[MessageId]) -> Task[list[int]]:
        """How many messages there are from each of these ids, which rise, up to the next one."""
        counts = [0] * len(cuts)
        for run, _ in self._journal.runs(self._backend.shard_of(channel), channel):
            yield 5
            first = run.first
            while first <= run.last and (place := bisect_right(cuts, first)):
                end = min(cuts[place] if place < len(cuts) else ID_MAX, run.last.plus(1))
                counts[place - 1] += end.seq - first.seq if end.ms == first.ms else run.last.seq + 1 - first.seq
                first = end if end.ms == first.ms else run.last.plus(1)
        return counts

    def _followed(self, channel: bytes, subscriber: str) -> Task[Followed]:
        subscriptions = Subscriptions(self._registry, channel)
        yield from subscriptions.gather()
        subscriptions.keep(lambda party: subscriber in (party.name, party.shown_id, party.address))
        followed = Followed(
            [self._connection(each) for each in subscriptions.all],
            (yield from self._portions(channel, subscriptions)),
            [self._refusal(each) for each in self._journal.refusals if self._is_of(each, channel, subscriber)],
        )
        known = {each.party.id for each in subscriptions.all}
        for session in list(self._registry.by_id.values()):
            yield 1
            names = (session.name.decode(errors="replace"), str(session.id), session.address)
            if session.id not in known and subscriber in names:
                followed.others.append(who_of(session.party))
        return followed

    def _is_of(self, refusal: WasRefused, channel: bytes, subscriber: str) -> bool:
        who = self._who(refusal.by)
        return _is_about(refusal, channel) and subscriber in (who.name, str(who.id), who.address)

    def _connection(self, subscription: Subscription) -> Connection:
        party, (_, channel, pattern), since, until, _ = subscription
        until_ms = None if until is None else self._wall_ms(until)
        return Connection(who_of(party), text_of(pattern or channel), self._wall_ms(since), until_ms, party.why)

    def _portions(self, channel: bytes, subscriptions: Subscriptions) -> Task[list[Portion]]:
        shard = self._backend.shard_of(channel)
        replayed = self._journal.replayed.get(shard, 0)
        portions: list[Portion] = []
        runs: list[tuple[RunOf, EntryOf]] = []
        for run, entry in self._journal.runs(shard, channel):
            runs.append((run, entry))
            yield 5
        yield from subscriptions.narrow(runs)
        for run, entry in runs:
            yield subscriptions.take_cost()
            for first, last, what in subscriptions.outcomes(run, entry.moment):
                if what in answers.AWAY and entry.number <= replayed:
                    what = answers.UNKNOWN
                count = last.seq - first.seq + 1
                if portions and portions[-1].what == what:
                    portions[-1].last = str(last)
                    portions[-1].count += count
                else:
                    portions.append(Portion(str(first), str(last), count, what))
        return portions[-EXPLAINED_MAX:]

    def _who(self, by: int) -> Who:
        session = self._registry.by_id.get(by)
        party = self._journal.parties.get(by) if session is None else session.party
        return Who(by) if party is None else who_of(party)


def _is_about(refusal: WasRefused, channel: bytes) -> bool:
    """Was the refused command a subscription to the channel?"""
    if refusal.command == "psubscribe":
        return any(Glob(pattern).matches(channel) for pattern in refusal.names)
    return refusal.command in ("subscribe", "ssubscribe", "bus.subscribe") and channel in refusal.names


def who_of(party: Party) -> Who:
    return Who(party.id, party.name, shown(party.user), party.address, party.is_page)
