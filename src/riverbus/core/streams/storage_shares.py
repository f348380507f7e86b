"""Rejects stream writes from a user who has used up the quota of memory or disk (user_quotas.py).

The state machine counts each app's streams exactly, but streams do not record their user. Each process therefore
estimates a user's usage by sampling the writes that it admits, much as a heap profiler samples allocations. The
probability of sampling a write grows with its size.

A sample counts toward its user from the moment the write is admitted. It stops counting if the write is rejected, or
if a later read shows that the stream no longer holds the data. This module therefore does not need to observe trimming,
expiry or FLUSHALL.

A gateway (a worker or an edge) learns from its upstream node how full the memory and disk are. Until it has that
information, the gateway rejects nothing.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import TypeAlias

import msgspec

from riverbus import limits
from riverbus.commands import StreamDelete, StreamTake, StreamWrite
from riverbus.core.delivery import cluster_query
from riverbus.core.delivery.reports import NodeReport
from riverbus.core.model.budgets import Fill
from riverbus.core.model.rules import MEMORY
from riverbus.core.ports.queries import ReadStream
from riverbus.core.sessions.registry import Registry
from riverbus.core.streams.ports import StreamSource
from riverbus.core.streams.user_quotas import User, may_take
from riverbus.core.streams.writing import Change, Outcome
from riverbus.messages import ID_MAX, BusError, MessageId, OutcomeUnknown
from riverbus.messages.http_streams import NOW, StreamFacts, StreamPage
from riverbus.messages.pusher import BadRequest
from riverbus.messages.refusals import Cause

REPORT = "storage budgets"
_REVIEW_S = 1.0
_CHECKS_PER_USER = 64  # in one review
_CHECKS_MAX = 256  # in flight
# About what the state charges, beside the strings:
_LEASED_KEY_COST = 1750  # a lease keeps the whole key in memory
_LEASE_COST = 400
_MEMORY_STREAM_COST = 1050
_WRITER_COST = 600
_DISK_STREAM_COST = 128
_PRODUCER_COST = 100
_STEP_COST = 24
_MESSAGE_COST = 24


class Sample(msgspec.Struct, eq=False):
    """A write that stands for `weight` bytes of its user."""

    ledger: Ledger
    user: User
    weight: int
    key: bytes
    ends_at_close: bool  # as a lease or a producer does
    until: MessageId | None = None  # it is held while the stream's floor is below this. None: the write is in flight

    def is_held_by(self, facts: StreamFacts | None) -> bool:
        """True unless the stream is gone, was replaced or trimmed, or has freed this by its end."""
        if facts is None or (self.ends_at_close and facts.is_closed):
            return False
        return self.until is None or facts.floor < self.until


class SampleAccount:
    """Samples and their weight. The one that was checked longest ago comes first."""

    def __init__(self) -> None:
        self.samples = OrderedDict[Sample, None]()
        self.weight = 0

    def add(self, sample: Sample) -> None:
        self.samples[sample] = None
        self.weight += sample.weight

    def remove(self, sample: Sample) -> None:
        del self.samples[sample]
        self.weight -= sample.weight

    def rotate(self, count: int) -> Iterator[Sample]:
        """Yields the first samples, and moves each to the end."""
        for sample in list(islice(self.samples, count)):
            self.samples.move_to_end(sample)
            yield sample


class Ledger:
    """What the users hold of one budget."""

    def __init__(self, title: str) -> None:
        self.title = title
        self.fill = Fill()  # as last reported, and the samples since then
        self.shares: dict[str, Fill] = {}  # likewise, by app id: how much of its equal share the app has used
        self.accounts: dict[User, SampleAccount] = {}
        self._all = SampleAccount()
        self._added = 0  # samples since the last review

    def exceeds(self, user: User, part: float = 1.0) -> bool:
        """True if a user who has an account would be refused, with only this part of the room that is free.

        If other apps have filled the budget, the quota applies to the equal share of the user's app instead.
        """
        held = min(self.accounts[user].weight, self.fill.used)
        fills = self.fill, self.shares.get(user[0], self.fill)
        return not any(may_take(held, int(part * (fill.limit - fill.used)), fill.limit) for fill in fills)

    def add(self, sample: Sample) -> None:
        self._all.add(sample)
        self.accounts.setdefault(sample.user, SampleAccount()).add(sample)
        self._added += 1
        self._count(sample.user[0], sample.weight)

    def _count(self, app_id: str, more: int) -> None:
        self.fill = Fill(self.fill.used + more, self.fill.limit)
        if (share := self.shares.get(app_id)) is not None:
            self.shares[app_id] = Fill(share.used + more, share.limit)

    def cancel(self, sample: Sample) -> None:
        """Undoes `add`, for a write that has stored nothing."""
        self.remove(sample)
        self._count(sample.user[0], -sample.weight)

    def remove(self, sample: Sample) -> None:
        self._all.remove(sample)
        self.accounts[sample.user].remove(sample)
        if not self.accounts[sample.user].samples:
            del self.accounts[sample.user]

    def due(self) -> Iterator[Sample]:
        """Yields the samples to check: two for each new one, which bounds the stale ones, and those near a refusal."""
        added, self._added = self._added, 0
        yield from self._all.rotate(2 * added)
        for user in [each for each in self.accounts if self.exceeds(each, 0.5)]:
            account = self.accounts[user] = self.accounts.pop(user)  # the others come first next time
            yield from account.rotate(_CHECKS_PER_USER)


_Cost: TypeAlias = tuple[Ledger, int, bool]  # so many bytes of a budget, and whether the stream's end frees them


class StorageShares:
    def __init__(self, registry: Registry, source: StreamSource, random: Callable[[], float]) -> None:
        self.unsettled: dict[object, list[Sample]] = {}  # of the writes in flight, by their askers
        self._registry = registry
        self._backend = registry.backend
        self._source = source
        self._random = random  # from 0 to 1
        self._memory = Ledger("the cluster's memory")
        self._disk = Ledger("the cluster's disk")
        self._checking: set[Sample] = set()
        self._is_reviewing = False
        self._writing_apps: set[str] = set()  # whose users have written since the last review

    def admit(self, user: User, command: Change, asker: object) -> None:
        """Counts a write for its user, or raises BadRequest. If `asker` is then `unsettled`, call `settle` later."""
        self._writing_apps.add(user[0])
        if not self._is_reviewing:
            self._review()
        if isinstance(command, StreamDelete) or not self._memory.fill.limit:
            return
        costs = self._costs_of(command)
        for ledger, _, _ in costs:
            if user in ledger.accounts and ledger.exceeds(user):
                raise BadRequest(Cause.STORAGE_SHARE_USED(resource=ledger.title))
        for ledger, size, ends_at_close in costs:
            interval = ledger.fill.limit // limits.SHARE_SAMPLES
            if size > interval * self._random():
                sample = Sample(ledger, user, max(size, interval), command.key, ends_at_close)
                ledger.add(sample)
                self.unsettled.setdefault(asker, []).append(sample)

    def settle(self, asker: object, command: Change, outcome: Outcome | BadRequest) -> None:
        """Notes where a sampled write is in its stream, or drops its samples if it has stored nothing."""
        has_messages = type(command) is StreamWrite and bool(command.bodies)
        for sample in self.unsettled.pop(asker, ()):
            if isinstance(outcome, OutcomeUnknown):
                sample.until = ID_MAX
            elif isinstance(outcome, Exception) or not outcome.has_appended:
                sample.ledger.cancel(sample)
            elif has_messages or outcome.tail == ID_MAX:
                sample.until = outcome.tail
            else:
                sample.until = outcome.tail.next()

    def _costs_of(self, command: StreamWrite | StreamTake) -> list[_Cost]:
        """Estimates what a write adds. An end without messages adds nothing, so it is never refused."""
        is_on_disk = self._disk.fill.limit > 0 and self._backend.view.rule_of(command.key).storage != MEMORY
        ledger = self._disk if is_on_disk else self._memory
        name = len(command.key)
        stream = _DISK_STREAM_COST + name if is_on_disk else _MEMORY_STREAM_COST + 2 * name
        if isinstance(command, StreamTake):
            strings = len(command.writer) + len(command.terms.name) + len(command.hook_channel)
            if is_on_disk:
                return [(ledger, stream, False), (self._memory, _LEASED_KEY_COST + name + strings, True)]
            return [(ledger, stream + _WRITER_COST + strings, False), (ledger, _LEASE_COST, True)]
        messages = _MESSAGE_COST * len(command.bodies) + sum(map(len, command.bodies))
        if command.verb == "create":
            return [(ledger, stream + messages, False)]
        if command.verb == "step":
            return [(self._memory, _STEP_COST, is_on_disk)]
        if not messages:
            return []
        producer = command.producer
        if producer is None or producer.seq > 0 or command.closes:
            return [(ledger, messages, False)]
        return [(ledger, messages, False), (self._memory, _PRODUCER_COST + len(producer.id), True)]

    # --- reviews: one a second, while users write or one is above the quota ------------------------------------------

    def _review(self) -> None:
        ledgers = self._memory, self._disk
        is_refusing = any(ledger.exceeds(user) for ledger in ledgers for user in ledger.accounts)
        self._is_reviewing = bool(self._writing_apps) or is_refusing
        if not self._is_reviewing:
            return
        room = (_CHECKS_MAX - len(self._checking)) // len(ledgers)
        due = dict.fromkeys(sample for ledger in ledgers for sample in islice(ledger.due(), room))
        for sample in due:
            if sample.until is not None and sample not in self._checking:
                self._checking.add(sample)
                self._source.read(ReadStream(sample.key, NOW), False, partial(self._on_checked, sample))
        apps = dict.fromkeys([*self._writing_apps, *(app_id for each in ledgers for app_id, _ in each.accounts)], "")
        self._writing_apps.clear()
        self._registry.ask_node(cluster_query.encode(cluster_query.About(REPORT, apps)), self._on_budgets)

    def _on_checked(self, sample: Sample, page: StreamPage | BusError) -> None:
        self._checking.remove(sample)
        if isinstance(page, StreamPage) and not sample.is_held_by(page.facts):
            sample.ledger.remove(sample)

    def _on_budgets(self, answers: list[bytes]) -> None:
        reports = cluster_query.decode_answers(answers, NodeReport)
        if reports and reports[0].json:
            fills = msgspec.json.decode(reports[0].json, type=dict[str, Fill])
            for budget, ledger in (("retained", self._memory), ("stored", self._disk)):
                ledger.fill, prefix = fills[budget], f"{budget} "
                ledger.shares = {it.removeprefix(prefix): fill for it, fill in fills.items() if it.startswith(prefix)}
        self._backend.schedule(self._backend.time() + _REVIEW_S, self._review)
