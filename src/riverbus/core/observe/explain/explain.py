"""Implements a node's `explain` report (core/delivery/reports.py), which answers questions about past messages.

`riverbus explain` requests the report. The type of the answer (answers.py) depends on the question:

- A `channel` alone returns `Newest`, the channel's latest messages.
- A message `id` returns `Trip`, which describes what happened to that message.
- A `subscriber` returns `Followed`, which describes what that subscriber received and missed.

A node's answer includes the answers of its gateways (at_gateway.py). joining.py combines the answers of all nodes.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING

from riverbus._native import ENTRY_NORMAL, Log, Run
from riverbus.commands import (
    OutboxPart,
    Publish,
    PublishOnce,
    PublishRun,
    PublishRuns,
    StreamWrite,
    Transaction,
    XAdd,
    keys_of,
)
from riverbus.core.delivery.catch_up import KINDS
from riverbus.core.delivery.reports import Given, as_given, ask_gateways, name_of_text, text_of
from riverbus.core.journal.journal import EntryPage, RunOf, ms_of
from riverbus.core.local.state import machine_of
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Task
from riverbus.core.model.membership import name_of
from riverbus.core.observe.explain import answers
from riverbus.core.observe.explain.answers import Brief, Followed, Newest, Portion, SeenEntry, Trip
from riverbus.core.observe.explain.at_gateway import (
    REPORT,
    Asked,
    Elsewhere,
    GatewayShare,
    Shares,
    add_to_followed,
    add_to_newest,
    add_to_trip,
)
from riverbus.core.observe.explain.local_journal import NEWEST, LocalJournalReader, id_of
from riverbus.core.observe.explain.outcomes import Standing, Subscriptions
from riverbus.core.state.entries import ENTRY, decode_entry
from riverbus.core.state.long_transactions import opened
from riverbus.limits import EXPLAINED_MAX
from riverbus.messages import ID_MAX, ID_MIN, Kind, MessageId

if TYPE_CHECKING:
    from riverbus.core.consensus.clocks import Clocks
    from riverbus.core.consensus.shard import Shard
    from riverbus.core.sessions.registry import Registry

_SHOWN_BYTES = 60


class Explain(LocalJournalReader):
    """Answers `riverbus explain` from a node's journal and log, and from its gateways."""

    def __init__(self, registry: Registry, shards: Sequence[Shard], clocks: Clocks, log: Log) -> None:
        super().__init__(registry)
        self._shards = shards
        self._clocks = clocks
        self._log = log

    def report(self, given: Given) -> Task[object]:
        """Returns the task that answers a question about a channel, a message or a subscriber. Raises ValueError."""
        if not self._journal.is_on:
            raise ValueError("this node keeps no journal: journal.size is 0")
        if not given.get("channel"):
            raise ValueError("channel must be the name of a channel, got nothing")
        if given.get("subscriber") == "":
            raise ValueError("the subscriber must be a client's name, its id or address in CLIENT LIST, or a socket id")
        channel = name_of_text(given["channel"])
        if "id" in given:
            return self._trip(channel, id_of(given["id"]))
        if "cuts" in given:
            return self._counts(channel, [id_of(text) for text in given["cuts"].split(",")])
        return self._followed(channel, given["subscriber"]) if "subscriber" in given else self._newest(channel)

    def _wall_ms(self, moment: int) -> int:
        ahead_ms = self._clocks.ahead_ms(self._backend.topology().node)
        return self._backend.wall_ms() - ahead_ms - int(self._backend.time() * 1000) + ms_of(moment)

    def _trip(self, channel: bytes, id_: MessageId) -> Task[Trip]:
        """Returns what this node and its gateways know of one message."""
        shard = self._backend.shard_of(channel)
        journal = self._journal
        machine = self._shards[shard].replica.machine
        kept_in = [each for each in (channel, machine.store.log_name(channel)) if machine.range(each, id_, id_)]
        log = kept_in[0] if kept_in else machine.shown_log(channel)
        is_kept = bool(kept_in)
        begins = self._wall_ms(journal.begun)
        leaver = self._wall_ms(journal.noted_since)
        trip = Trip(begins, leaver, is_kept, str(machine.last_id(log)))
        page, run = yield from self._find(shard, channel, id_)
        asked = Asked(channel, channel if page is not None else log, id=id_)
        if page is None and log != channel:
            page, run = yield from self._find(shard, log, id_)
        if page is not None and run is not None:
            trip.entry = self._entry(shard, page, run)
            trip.sent = self._sent(page, run, id_)
            moment = page.entry_of(run.at).moment
            yield from self._deliveries(trip, channel, Standing(id_, run, moment))
            if not trip.entry.is_older:
                asked.run = run
                asked.index = trip.entry.index
                asked.applied_ms = trip.entry.applied_ms
                trip.forgetful = self._ended_since(moment)
        elif run is None and id_ <= machine.last_id(log) and (found := _in_log(self._log, shard, channel, id_)):
            trip.entry = SeenEntry(shard, *found, id_.ms, id_.ms, is_older=True)
        add_to_trip(trip, (yield from self._ask(asked)))
        if not is_kept and answers.WAITING in trip.delivered:
            trip.delivered[answers.GAP] = trip.delivered.get(answers.GAP, 0) + trip.delivered.pop(answers.WAITING)
            for missed in trip.missed:
                missed.what = answers.GAP if missed.what == answers.WAITING else missed.what
        return trip

    def _entry(self, shard: int, page: EntryPage, run: RunOf) -> SeenEntry:
        """Returns the log entry of a run, with the times at which it was proposed, stored and applied."""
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

    # --- a channel, and one subscriber --------------------------------------------------------------------------------

    def _newest(self, channel: bytes) -> Task[Newest]:
        """Returns a channel's newest messages and refusals."""
        registry = self._registry
        volume = self._registry.reads.volume
        log = yield from fetching(volume, lambda: machine_of(registry, channel).shown_log(channel))
        shard = self._backend.shard_of(channel)
        name = hash(log)
        newest: list[Brief] = []
        for page in reversed(list(self._journal.pages.get(shard, ()))):
            yield 40
            for run in reversed(list(page.runs_of(name))):
                wanted = NEWEST - len(newest)
                for offset in reversed(range(max(0, run.length - wanted), run.length)):
                    brief = partial(self._brief, channel, page, run, run.first.plus(offset))
                    newest.append((yield from fetching(volume, brief)))
            if len(newest) >= NEWEST:
                break
        found = Newest(newest, self._refusals(channel))
        add_to_newest(found, (yield from self._ask(Asked(channel, log, ids=[id_of(each.id) for each in newest]))))
        return found

    def _brief(self, channel: bytes, page: EntryPage, run: RunOf, id_: MessageId) -> Brief:
        sent = self._sent(page, run, id_)
        kept = machine_of(self._registry, channel).range(channel, id_, id_)
        text = text_of(kept[0].body[:_SHOWN_BYTES]) if kept and kept[0].kind != Kind.XADD else ""
        at_ms = self._wall_ms(page.entry_of(run.at).moment)
        return Brief(str(id_), at_ms, run.bytes // run.length, None if sent is None else sent.who, text)

    def _counts(self, channel: bytes, cuts: Sequence[MessageId]) -> Task[list[int]]:
        """Returns how many messages there are from each of these ids, which rise, up to the next one."""
        counts = [0] * len(cuts)
        for run, _ in self._journal.runs(self._backend.shard_of(channel), channel):
            yield 5
            first = run.first
            while first <= run.last and (position := bisect_right(cuts, first)):
                end = min(cuts[position] if position < len(cuts) else ID_MAX, run.last.plus(1))
                counts[position - 1] += end.seq - first.seq if end.ms == first.ms else run.last.seq + 1 - first.seq
                first = end if end.ms == first.ms else run.last.plus(1)
        return counts

    def _followed(self, channel: bytes, subscriber: str) -> Task[Followed]:
        """Returns what one subscriber got and missed, here and at the gateways."""
        shares = yield from self._ask(Asked(channel, channel, subscriber=subscriber))
        followed, subscriptions = yield from self._follow(channel, subscriber)
        add_to_followed(followed, shares)
        followed.portions = yield from self._portions(channel, subscriptions, Elsewhere(shares))
        return followed

    def _portions(self, channel: bytes, subscriptions: Subscriptions, elsewhere: Elsewhere) -> Task[list[Portion]]:
        """Returns the channel's messages as ranges that had one outcome for the subscriber."""
        replayed = self._journal.replayed.get(self._backend.shard_of(channel), 0)
        portions: list[Portion] = []
        read = partial(self._backend.history.read_after, channel, ID_MIN, 1, KINDS["bus"])
        dropped_until = (yield from fetching(self._registry.reads.volume, read)).gap_until or ID_MIN
        for run, entry in (yield from subscriptions.runs()):
            yield subscriptions.take_cost()
            found = [
                it for here in subscriptions.outcomes(run, entry.moment) for it in elsewhere.best(*here, entry.number)
            ]
            for first, last, what in _with_gaps(found, dropped_until):
                if what in answers.AWAY and (entry.number <= replayed or self._ended_since(entry.moment)):
                    what = answers.UNKNOWN
                count = last.seq - first.seq + 1
                if portions and portions[-1].what == what:
                    portions[-1].last = str(last)
                    portions[-1].count += count
                else:
                    portions.append(Portion(str(first), str(last), count, what))
        return portions[-EXPLAINED_MAX:]

    # --- gateways -----------------------------------------------------------------------------------------------------

    def _ask(self, asked: Asked) -> Task[Shares]:
        asked.now_ms = self._wall_ms(self._journal.moment)
        return (yield from ask_gateways(REPORT, as_given(asked), GatewayShare))

    def _ended_since(self, moment: int) -> dict[int, str]:
        """Returns the names of the gateways, by origin, that were linked at that moment and are not now."""
        at = ms_of(moment) / 1000
        gateways = self._registry.gateways
        return {
            each.origin: each.title
            for each in gateways.ended
            if each.since - 0.001 <= at <= each.until and each.origin not in gateways.linked
        }


def _with_gaps(
    outcomes: Iterable[tuple[MessageId, MessageId, str]], dropped_until: MessageId
) -> Iterator[tuple[MessageId, MessageId, str]]:
    """Turns the messages that a subscriber has yet to read into a gap, as far as the history has dropped them."""
    for first, last, what in outcomes:
        if what != answers.WAITING or dropped_until < first:
            yield first, last, what
        else:
            yield first, min(last, dropped_until), answers.GAP
            if dropped_until < last:
                yield dropped_until.next(), last, what


def _in_log(log: Log, shard: int, channel: bytes, id_: MessageId) -> tuple[int, int] | None:
    """Returns the index and term of the first log entry of the id's time that publishes to the channel.

    This finds a message that is older than the journal, as after a restart. Several entries may have the same
    millisecond. Then the message is in one of them.
    """
    indexes = range(log.first_index(shard), log.commit_index(shard) + 1)
    for index in indexes[bisect_left(indexes, id_.ms, key=lambda index: _time_ms(log, shard, index)) :]:
        term, kind, data = log.entry(shard, index)
        if kind != ENTRY_NORMAL or not data:
            continue
        entry = decode_entry(data)
        if entry.time_ms > id_.ms:
            break
        if any(_publishes(opened(op), channel) for batch in entry.batches for op in batch.ops):
            return index, term
    return None


def _time_ms(log: Log, shard: int, index: int) -> int:
    """Returns the time of an entry.

    An entry that Raft itself makes has none, so the time of the next entry is taken.
    """
    last = log.commit_index(shard)
    while index <= last:
        _, kind, data = log.entry(shard, index)
        if kind == ENTRY_NORMAL and data:
            _, time_ms, _ = ENTRY.unpack_from(data)
            return int(time_ms)
        index += 1
    return 1 << 64


def _publishes(op: object, channel: bytes) -> bool:
    if isinstance(op, Transaction):
        return any(_publishes(each, channel) for each in op.commands)
    if isinstance(op, Publish | PublishOnce | PublishRun | PublishRuns | XAdd):
        return channel in keys_of(op)
    if isinstance(op, OutboxPart):
        return any(run.channel == channel for run in op.runs)
    if isinstance(op, StreamWrite):
        return op.key == channel and bool(op.bodies)
    return isinstance(op, Run) and op.channel == channel
