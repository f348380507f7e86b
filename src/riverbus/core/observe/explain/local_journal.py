"""Reads what one process, either a node or a gateway, has recorded in its journal about its own clients."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from math import inf

from riverbus.core.delivery.reports import shown, text_of
from riverbus.core.journal.journal import WAITS, EntryPage, Party, RunOf, WasRefused
from riverbus.core.journal.web_refusals import WebRefusal
from riverbus.core.loop.steps import Task
from riverbus.core.model.glob import Glob
from riverbus.core.model.membership import name_of
from riverbus.core.observe.explain import answers
from riverbus.core.observe.explain.answers import Connection, Followed, Missed, RefusedTo, Sent, Trip, Who, digest_of
from riverbus.core.observe.explain.outcomes import Standing, Subscription, Subscriptions
from riverbus.core.sessions.registry import Registry
from riverbus.limits import EXPLAINED_MAX
from riverbus.messages import MessageId
from riverbus.quoting import echoed

NEWEST = 20
_ID_LENGTH_MAX = 41  # two numbers of 64 bits, and a hyphen
Judge = Callable[[Subscriptions, Subscription, Standing], tuple[str, int]]


def id_of(text: str) -> MessageId:
    """Parses the id of a message. Raises ValueError."""
    ms, _, seq = text.partition("-")
    has_numbers = ms.isdecimal() and ms.isascii() and (seq or "0").isdecimal()
    if not has_numbers or len(text) > _ID_LENGTH_MAX:
        raise ValueError(f"a message's id must look like 1700000000000-0, got {echoed(text)}")
    return MessageId(int(ms), int(seq or 0))


class LocalJournalReader(ABC):
    """Reads from one process's journal what its clients have published, got and been refused."""

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._backend = registry.backend
        self._journal = registry.journal

    @abstractmethod
    def _wall_ms(self, moment: int) -> int:
        """Returns a moment as Unix milliseconds, by the clocks of the majority of the nodes."""

    # --- a message ----------------------------------------------------------------------------------------------------

    def _find(self, shard: int, channel: bytes, id_: MessageId) -> Task[tuple[EntryPage | None, RunOf | None]]:
        """Returns the journal's page and run that hold a message. It searches the newest pages first.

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

    def _sent(self, page: EntryPage, run: RunOf, id_: MessageId) -> Sent | None:
        """Returns who published a message and when, or None if that did not happen in this process."""
        if (found := page.sent_of(run, id_)) is None:
            return None
        batch, by, waited_ms = found
        sent_ms = self._wall_ms(batch.moment)
        why = WAITS[batch.why] if waited_ms else ""
        return Sent(self._who(by), sent_ms - waited_ms, sent_ms, name_of(batch.leader), why, run.length - 1)

    def _deliveries(
        self, trip: Trip, channel: bytes, standing: Standing, judge: Judge = Subscriptions.outcome
    ) -> Task[None]:
        """Adds to `trip` how many subscribers got the message, and who missed it or was refused."""
        subscriptions = Subscriptions(self._registry, channel)
        yield from subscriptions.gather()
        had: set[int] = set()
        # By session or socket id: it was subscribed until this moment, in spite of earlier refusals.
        allowed: dict[int | str, float] = {}
        for subscription in subscriptions.all:
            yield subscriptions.take_cost()
            if not subscription.takes(standing.run.kind):
                continue
            outcome, moment = judge(subscriptions, subscription, standing)
            who = who_of(subscription.party)
            is_away = outcome in answers.AWAY
            if outcome != answers.NOT_YET:
                key = who.name if who.is_web_client else who.id
                allowed[key] = max(allowed.get(key, 0), moment if is_away else inf)
            if is_away and moment == subscription.party.handed_over:
                continue  # the other of the two processes knows
            if not is_away:
                trip.delivered[outcome] = trip.delivered.get(outcome, 0) + 1
            if outcome not in answers.DELIVERED:
                trip.missed.append(Missed(who, outcome, self._wall_ms(moment), why=subscription.party.why))
            elif who.name:
                had.add(digest_of(who))
        for refusal in self._journal.refusals:
            if _is_about(refusal, channel) and refusal.until >= allowed.get(refusal.by, 0):
                at_ms = self._wall_ms(refusal.until)
                trip.missed.append(Missed(self._who(refusal.by), answers.REFUSED, at_ms, why=shown(refusal.error)))
        for each in self._kept_out(channel):
            if each.moment >= allowed.get(each.socket_id, 0):
                trip.missed.append(Missed(_browser(each), answers.REFUSED, self._wall_ms(each.moment), why=each.reason))
        trip.had = sorted(had)
        keep_nearest(trip, self._wall_ms(standing.moment))

    # --- a channel, and one subscriber --------------------------------------------------------------------------------

    def _refusals(self, channel: bytes) -> list[RefusedTo]:
        found = [self._refusal(each) for each in self._journal.refusals if channel in each.names]
        return sorted([*found, *map(self._web_refusal, self._kept_out(channel))], key=lambda it: it.at_ms)[-NEWEST:]

    def _kept_out(self, channel: bytes) -> list[WebRefusal]:
        """Returns the refusals that kept web clients out of the channel."""
        return [each for each in self._journal.web_refusals if each.keeps_out_of(channel)]

    def _web_refusal(self, refusal: WebRefusal) -> RefusedTo:
        return RefusedTo(_browser(refusal), "subscribe", refusal.reason, self._wall_ms(refusal.moment), refusal.count)

    def _refusal(self, refusal: WasRefused) -> RefusedTo:
        at_ms = self._wall_ms(refusal.until)
        return RefusedTo(self._who(refusal.by), refusal.command, shown(refusal.error), at_ms, refusal.count)

    def _follow(self, channel: bytes, subscriber: str) -> Task[tuple[Followed, Subscriptions]]:
        """Returns a report of a subscriber's connections and refusals on a channel, and its subscriptions to it.

        The report still lacks the delivery outcomes, which follow from those subscriptions.
        """
        subscriptions = Subscriptions(self._registry, channel)
        yield from subscriptions.gather()
        subscriptions.all = [
            it for it in subscriptions.all if subscriber in (it.party.name, it.party.shown_id, it.party.address)
        ]
        followed = Followed(
            [self._connection(each) for each in subscriptions.all],
            refusals=[self._refusal(each) for each in self._journal.refusals if self._is_of(each, channel, subscriber)],
        )
        kept_out = [each for each in self._kept_out(channel) if subscriber in (each.socket_id, each.address)]
        followed.refusals += map(self._web_refusal, kept_out)
        if not subscriptions.all and (browser := self._registry.web_clients.get(subscriber)) is not None:
            followed.others.append(who_of(browser.party))
        known = {each.party.id for each in subscriptions.all if not each.party.is_web_client}
        for session in list(self._registry.by_id.values()):
            yield 1
            names = (session.name.decode(errors="replace"), str(session.id), session.address)
            if session.id not in known and subscriber in names and not session.is_proxy:
                followed.others.append(who_of(session.party))
        return followed, subscriptions

    def _is_of(self, refusal: WasRefused, channel: bytes, subscriber: str) -> bool:
        """True if the refused command was this subscriber's subscription to the channel."""
        who = self._who(refusal.by)
        return _is_about(refusal, channel) and subscriber in (who.name, str(who.id), who.address)

    def _connection(self, subscription: Subscription) -> Connection:
        party, (_, channel, pattern), since, until, _ = subscription
        until_ms = None if until is None else self._wall_ms(until)
        return Connection(who_of(party), text_of(pattern or channel), self._wall_ms(since), until_ms, party.why)

    def _who(self, by: int) -> Who:
        session = self._registry.by_id.get(by)
        party = self._journal.parties.get(by) if session is None else session.party
        return Who(by) if party is None else who_of(party)


def keep_nearest(trip: Trip, at_ms: int) -> None:
    """Cuts `trip.missed` to EXPLAINED_MAX. It keeps the subscribers that were there at `at_ms`, or nearly so."""
    trip.missed.sort(key=lambda each: abs(each.at_ms - at_ms) if each.what in answers.AWAY else -1)
    trip.left_out += max(0, len(trip.missed) - EXPLAINED_MAX)
    del trip.missed[EXPLAINED_MAX:]


def _is_about(refusal: WasRefused, channel: bytes) -> bool:
    """True if the refused command was a subscription to the channel."""
    if refusal.command == "psubscribe":
        return any(Glob(pattern).matches(channel) for pattern in refusal.names)
    return refusal.command in ("subscribe", "ssubscribe", "bus.subscribe") and channel in refusal.names


def _browser(refusal: WebRefusal) -> Who:
    return Who(refusal.session, refusal.socket_id, refusal.app, refusal.address, is_web_client=True)


def who_of(party: Party) -> Who:
    return Who(party.id, party.name, shown(party.user), party.address, party.is_web_client)
