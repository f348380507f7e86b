"""Determines what happened to a message for each subscription on this node.

The journal does not record deliveries to subscribers that keep up, so the outcome is inferred. A subscriber received a
message if it was subscribed when the message was applied. There are two exceptions: a journal note says that the
subscriber lagged, or the subscriber's connection closed with output that never arrived.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from riverbus.core.delivery.subscriber import Subscriber
from riverbus.core.journal.journal import CaughtUp, EntryOf, GaveUp, Key, Party, RunOf, WasSubscribed, ms_of
from riverbus.core.loop.steps import Task
from riverbus.core.model.glob import Glob
from riverbus.core.observe.explain import answers
from riverbus.core.sessions.registry import Registry
from riverbus.messages import ID_MAX, ID_MIN, Kind, MessageId

SPACES: dict[int, tuple[str, ...]] = {
    Kind.PUBLISH: ("channel", "pattern", "bus"),
    Kind.SPUBLISH: ("shard", "bus"),
    Kind.XADD: (),
}


_ORDER = {"channel": 0, "shard": 0, "pattern": 1, "bus": 2}  # the order of one client's copies of a message
_NEVER = 1 << 100  # the end of something that has not ended


class Standing(NamedTuple):
    """Where a message stands: its run, and when that was applied here."""

    id: MessageId
    run: RunOf
    moment: int


class OutcomeRange(NamedTuple):
    """The messages from `first` up to, and without, `end` had the outcome `what`."""

    first: MessageId
    end: MessageId
    what: str

    def has(self, id_: MessageId) -> bool:
        return self.first <= id_ < self.end


class Subscription(NamedTuple):
    """A subscription to a channel, or to a pattern that matches it. `session` is None once the connection has ended."""

    party: Party
    key: Key
    since: int
    until: int | None
    session: Subscriber | None

    def takes(self, kind: int) -> bool:
        """True if messages of this kind go to such a subscription."""
        space, _, _ = self.key
        return space in SPACES[kind]


class Subscriptions:
    """All subscriptions to one channel that this node knows, with the notes about them."""

    def __init__(self, registry: Registry, channel: bytes) -> None:
        self._registry = registry
        self._journal = registry.journal
        self._channel = channel
        self.all: list[Subscription] = []
        self._reads: defaultdict[tuple[int, Key], list[CaughtUp]] = defaultdict(list)
        self._given_up: defaultdict[tuple[int, Key], list[tuple[MessageId, int]]] = defaultdict(list)
        # By subscription: up to here everything arrived, and from there on nothing did.
        self._bounds: dict[tuple[int, Key, int], tuple[MessageId, MessageId]] = {}
        self._cost_us = 0
        self._names: defaultdict[int, list[WasSubscribed]] = defaultdict(list)  # by party: what it had subscribed to

    def gather(self) -> Task[None]:
        """Collects the channel's present and ended subscriptions into `all`, in steps.

        One that ends between two steps is in the journal's notes, which are read last.
        """
        yield from self._gather_present()
        yield from self._gather_notes()

    def _gather_present(self) -> Task[None]:
        for key, sessions in self._registry.fanout.receiving([self._channel]):
            space, channel, pattern = key
            for session in sessions:
                yield 5
                since = session.subscribed[space].get(channel if pattern is None else pattern)
                if since is None:
                    continue
                party = session.party
                living = session if party.ended is None else None
                self.all.append(Subscription(party, key, since, party.ended, living))

    def _gather_notes(self) -> Task[None]:
        """Collects from the journal the ended subscriptions, and how far lagging subscribers have read."""
        patterns: dict[bytes, bool] = {}  # whether each matches the channel
        for note in list(self._journal.notes):
            yield 1
            if isinstance(note, CaughtUp) and self._is_of_channel(note.key):
                self._reads[id(note.party), note.key].append(note)
            elif isinstance(note, GaveUp):
                for key, after in note.cursors.items():
                    if self._is_of_channel(key):
                        self._given_up[id(note.party), key].append((after, note.moment))
            elif isinstance(note, WasSubscribed):
                if note.party.unconfirmed or note.party.ended is None:
                    self._names[id(note.party)].append(note)
                pattern = note.name if note.space == "pattern" else None
                if pattern is not None and pattern not in patterns:
                    patterns[pattern] = Glob(pattern).matches(self._channel)
                covers_channel = note.name == self._channel if pattern is None else patterns[pattern]
                if covers_channel:
                    key = (note.space, self._channel, pattern)
                    living = None if note.party.is_web_client else self._registry.by_id.get(note.party.id)
                    self.all.append(Subscription(note.party, key, note.since, note.until, living))

    def _is_of_channel(self, key: Key) -> bool:
        _, channel, _ = key
        return channel == self._channel

    def take_cost(self) -> int:
        """Returns the estimated microseconds of work since the last call."""
        cost, self._cost_us = self._cost_us, 0
        return cost

    def noted(self) -> Iterator[OutcomeRange]:
        """Yields the ranges of ids that lagging subscribers lost, got late from history, or still wait for."""
        for party, key, _, until, session in self.all:
            for read in self._reads.get((id(party), key), ()):
                kept = max(read.after, read.gap_until or ID_MIN)
                if read.after < kept:
                    yield OutcomeRange(read.after.next(), kept.next(), answers.GAP)
                if kept < read.until:
                    yield OutcomeRange(kept.next(), read.until.next(), answers.LATER)
            catch_up = session.catch_up if until is None and session is not None else None
            if catch_up is not None and (behind := catch_up.offset_in(key)) is not None:
                yield OutcomeRange(behind.next(), ID_MAX, answers.WAITING)

    def runs(self) -> Task[list[tuple[RunOf, EntryOf]]]:
        """Returns the channel's runs of messages in the journal with their log entries, as input for `outcomes`."""
        runs: list[tuple[RunOf, EntryOf]] = []
        for run, entry in self._journal.runs(self._registry.backend.shard_of(self._channel), self._channel):
            runs.append((run, entry))
            yield 5
        yield from self._narrow(runs)
        return runs

    def _narrow(self, runs: Sequence[tuple[RunOf, EntryOf]]) -> Task[None]:
        """Bisects the runs for where messages stopped arriving, for each subscriber with unconfirmed output."""
        for subscription in self.all:
            low, high = 0, len(runs) if _unconfirmed(subscription) else 0
            while low < high:
                middle = (low + high) // 2
                run, entry = runs[middle]
                what, _ = self.outcome(subscription, Standing(run.first, run, entry.moment))
                if what in (answers.AT_ONCE, answers.LATER, answers.GAP, answers.NOT_YET):
                    low = middle + 1
                else:
                    high = middle
                yield self.take_cost()

    def outcomes(self, run: RunOf, moment: int) -> Iterator[tuple[MessageId, MessageId, str]]:
        """Splits a run into ranges of ids, each with the best outcome that any subscription had for it."""
        first, end = run.first, run.last
        while first <= end:
            last = end
            what = self._best(first, run, moment)
            while self._best(last, run, moment) != what:  # halve the range until all of it had the same outcome
                last = first.plus((last.seq - first.seq) // 2)
            yield first, last, what
            first = last.plus(1)

    def _best(self, id_: MessageId, run: RunOf, moment: int) -> str:
        """Returns the best outcome that any subscription had for a message."""
        standing = Standing(id_, run, moment)
        found = [self.outcome(each, standing)[0] for each in self.all if each.takes(run.kind)]
        if all(what in answers.AWAY for what in found) and any(_was_there(each, moment) for each in self.all):
            return answers.OTHER_KIND
        return min(found, key=answers.OUTCOMES.index, default=answers.GONE)

    def outcome(self, subscription: Subscription, standing: Standing) -> tuple[str, int]:
        """Returns what became of a message for a subscription (`answers.OUTCOMES`), and the moment of that."""
        if subscription.session is not None and subscription.session.is_closed:  # since they were gathered
            ended = subscription.party.ended if subscription.until is None else subscription.until
            subscription = subscription._replace(session=None, until=ended)
        party, key, since, until, session = subscription
        id_, _, moment = standing
        self._cost_us += 5
        for read in self._reads.get((id(party), key), ()):
            if read.after < id_ <= read.until:
                if read.gap_until is not None and id_ <= read.gap_until:
                    return answers.GAP, read.moment
                return self._if_arrived(answers.LATER, subscription, standing, read.moment), read.moment
        if until is not None and moment > until:
            return answers.GONE, until
        for after, ended in self._given_up.get((id(party), key), ()):
            if after < id_ and moment <= ended:
                return answers.LEFT_BEHIND, ended
        if until is None and session is not None and session.catch_up is not None:
            behind = session.catch_up.offset_in(key)
            if behind is not None and behind < id_:
                return answers.WAITING, since
        if moment <= since:
            return answers.NOT_YET, since
        return self._if_arrived(answers.AT_ONCE, subscription, standing, moment), until or moment

    # --- what never arrived -------------------------------------------------------------------------------------------

    def _if_arrived(self, outcome: str, subscription: Subscription, standing: Standing, handed: int) -> str:
        """Returns `outcome` if the client's machine has confirmed the message, else CUT_OFF or UNDER_WAY.

        The message went to the socket at `handed`. It has arrived if all unconfirmed messages came after it.
        """
        if (unconfirmed := _unconfirmed(subscription)) is None:
            return outcome
        oldest_s, left = unconfirmed
        if ms_of(handed) < int(oldest_s * 1000):
            return outcome
        which = id(subscription.party), subscription.key, subscription.since
        arrived, lost = self._bounds.get(which, (ID_MIN, ID_MAX))
        if arrived < standing.id < lost:
            self._cost_us += 320
            for count in self._handed_after(subscription, standing, handed):
                left -= count
                if left <= 0:
                    break
            arrived, lost = (standing.id, lost) if left <= 0 else (arrived, standing.id)
            self._bounds[which] = arrived, lost
        if standing.id <= arrived:
            return outcome
        return answers.CUT_OFF if subscription.session is None else answers.UNDER_WAY

    def _handed_after(self, subscription: Subscription, standing: Standing, handed: int) -> Iterator[int]:
        """Yields the numbers of messages that followed a message in the client's output, as far as they are known.

        For a pattern, only the messages of this channel count, because the journal knows channels by their hashes.
        """
        party, own, since, _, session = subscription
        own_space, _, _ = own
        living = [] if session is None else _subscribed(session)
        for name in (*self._names[id(party)], *living):
            pattern = name.name if name.space == "pattern" else None
            if pattern is not None and not Glob(pattern).matches(self._channel):
                continue
            channel = name.name if pattern is None else self._channel
            key = (name.space, channel, pattern)
            is_own = key == own and name.since == since
            begin = standing.moment if is_own else max(handed, name.since)
            # Within one entry, this copy comes later.
            is_behind = begin == handed and _ORDER[name.space] > _ORDER[own_space]
            upto = self._offset_in(party, session, name, key)
            for run, entry in self._journal.runs(self._registry.backend.shard_of(channel), channel, begin):
                is_later = is_own or entry.moment > begin or is_behind
                if is_later and entry.moment <= name.until and name.space in SPACES[run.kind]:
                    yield _count_up_to(run, upto or ID_MAX) - _count_up_to(run, standing.id if is_own else ID_MIN)

    def _offset_in(self, party: Party, session: Subscriber | None, name: WasSubscribed, key: Key) -> MessageId | None:
        """Returns the last message that the client was handed, if it lagged at the end of this subscription, or lags
        now.
        """
        for after, ended in self._given_up.get((id(party), key), ()):
            if ended == name.until:
                return after
        if name.until < _NEVER or session is None or session.catch_up is None:
            return None
        return session.catch_up.offset_in(key)


def _was_there(subscription: Subscription, moment: int) -> bool:
    until = subscription.party.ended if subscription.until is None else subscription.until
    return subscription.since < moment <= (_NEVER if until is None else until)


def _unconfirmed(subscription: Subscription) -> tuple[float, int] | None:
    """Returns the client's `unconfirmed_messages`, now or when its connection ended."""
    session = subscription.session
    return subscription.party.unconfirmed if session is None or session.is_closed else session.unconfirmed_messages()


def _subscribed(session: Subscriber) -> list[WasSubscribed]:
    return [
        WasSubscribed(session.party, space, name, since, _NEVER)
        for space, names in session.subscribed.items()
        for name, since in names.items()
    ]


def _count_up_to(run: RunOf, id_: MessageId) -> int:
    """Returns how many messages of a run have at most this id."""
    return id_.seq - run.first.seq + 1 if run.has(id_) else run.length * (run.first < id_)
