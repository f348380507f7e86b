"""Takes one node's publishes and writes to a shard's leader, and tells each session how they ended.

They wait in a queue until the shard has a leader. Those of one turn then travel as one batch, with the number (origin,
seq). This node learns the outcome when its own replica applies the entry with that batch.

A leader puts only batches of its own term into the log. So once this node applies an entry of a later term, what it
sent before and has not seen in the log is lost for certain. That goes to the new leader, whatever became of the old
one, and clients only notice that it takes a moment. Until then the new leader gets nothing from here: later writes
would overtake earlier ones, and change the order of a client's publishes. If no such entry comes in time, the outcome
is unknown.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from itertools import chain
from typing import Any, Protocol, final

import msgspec

from riverbus import limits
from riverbus._native import Runs
from riverbus.commands import Command, Publish, PublishOnce, PublishRun, PublishRuns, Receivers, Transaction
from riverbus.core.consensus.freeing import frees_space
from riverbus.core.consensus.pace import Pace
from riverbus.core.journal.journal import FOR_NEXT_LEADER, FOR_ROOM, FOR_ROUND, Journal, asker_of
from riverbus.core.journal.pages import SentBatch
from riverbus.core.ports import Published, PublishedBundle, PublishedInMemory, Written
from riverbus.core.state.entries import IN_MEMORY, BatchBuilder, UnknownEntry, decode_batch
from riverbus.core.state.machine import Results, WriteResult
from riverbus.core.state.operations import decode_noun, encode_noun
from riverbus.core.state.work import work_of
from riverbus.messages import BusError, DiskFull, NotAccepted, OutcomeUnknown, Overloaded, Reply

_TOO_FAR_BEHIND = "the node was too far behind to see the outcome"
_ERRORS: dict[str, type[BusError]] = {error.code: error for error in (NotAccepted, DiskFull, Overloaded)}


class Audience(Protocol):
    """Counts this node's subscribers."""

    def receivers(self, channel: bytes, kind: int) -> int: ...

    def receivers_of(self, runs: Runs) -> list[int]: ...


class _Waiting(msgspec.Struct, eq=False):
    """A publish in the queue."""

    channel: bytes
    kind: int
    payloads: list[bytes]
    charge_bytes: int
    waiter: Published
    deadline: float
    bundle: list[Publish] | None = None  # it stands for these: `channel` has all their names, `payloads` all of theirs


class _WaitingForMajority(_Waiting, eq=False):
    """A publish that is answered when a majority has it in memory."""

    waiter: PublishedInMemory
    is_told: bool = False


@final
class _WaitingWrite(msgspec.Struct, eq=False):
    """A write in the queue, encoded as in the log."""

    code: int
    fields: bytes
    work: int
    charge_bytes: int
    waiter: Written
    deadline: float
    frees_space: bool


_new = tuple.__new__  # makes a noun in half the time
Target = tuple[int, int]  # a leader: node and term


class _Batch(msgspec.Struct, eq=False):
    """A batch that left the queue. `waiters[i]` wait for its i-th result.

    That is one waiter for a write. For a run of publishes it is a list of waiters, each with its place in the run.
    """

    seq: int
    sent: SentBatch
    deadline: float = 0.0  # of its first item
    is_refused: bool = False  # by a leader that led no more: the next one gets it
    is_hidden: bool = False  # it may be in the part of the log that a snapshot has replaced
    is_held: bool = False  # a majority has it in memory
    charge_bytes: int = 0
    more_work: int = 0  # than so many small writes would be
    items: list[_Waiting | _WaitingWrite] = []
    waiters: list[Any] = []  # list[tuple[Published, int]] | Written
    bundles: dict[int, int] = {}  # by the place of its first result: how many each has


class Route:
    """`next_seq` gives numbers for batches, which rise over all routes of the node."""

    def __init__(
        self,
        origin: int,
        next_seq: Callable[[], int],
        audience: Audience,
        pending_bytes_max: int,
        under_way_bytes_min: int,
        journal: Journal,
    ) -> None:
        self._journal = journal
        self.why = FOR_ROUND  # what has not left yet waits; see `WAITS`
        self._origin = origin
        self._next_seq = next_seq
        self._receivers, self._receivers_of = audience.receivers, audience.receivers_of
        self._pending_bytes_max = pending_bytes_max
        self._queue: deque[_Waiting | _WaitingWrite] = deque()
        self._returned: deque[_Waiting | _WaitingWrite] = deque()  # lost with a leader. These go before the queue
        self._target: Target = (0, 0)  # all that is flying was sent to this one
        self._flying: dict[int, _Batch] = {}  # in order of seq
        self._at_index: dict[int, list[int]] = {}  # by index of the log: the batches that the leader put there
        self._blind_until = 0  # a snapshot has replaced the log up to here
        self.flying_bytes = 0
        self._flying_work = 0  # `more_work` of those
        self._pace = Pace(under_way_bytes_min)
        self.pending_bytes = 0
        self.room_bytes: float = pending_bytes_max  # for what is pending; see `is_full`
        self.unknown_outcomes = 0
        self.is_disk_tight = False  # this node's, and so probably the leader's
        self._is_leader_full = False  # it has said so, and has accepted nothing since that takes space
        self._last_seq = 0  # of the batch that was sent last

    # --- towards the leader ---------------------------------------------------------------------------------------

    def submit(
        self,
        channel: bytes,
        kind: int,
        payloads: list[bytes],
        waiter: Published,
        deadline: float,
        waiting: type[_Waiting] = _Waiting,
        bundle: list[Publish] | None = None,
    ) -> bool:
        """False if there is no room for it. Its waiter has been told then."""
        if self.pending_bytes >= self._pending_bytes_max:
            return self._refuse(waiter, (channel, len(payloads)))
        count = len(payloads)
        body_bytes = len(payloads[0]) if count == 1 else sum(map(len, payloads))
        charge_bytes = body_bytes + limits.WRITE_BYTES * count + len(channel)
        self.pending_bytes += charge_bytes
        self._queue.append(waiting(channel, kind, payloads, charge_bytes, waiter, deadline, bundle))
        return True

    def submit_early(
        self, channel: bytes, kind: int, payloads: list[bytes], waiter: PublishedInMemory, deadline: float
    ) -> bool:
        """As `submit`, for durability `memory`. The waiter hears first that a majority has it, then how it ended."""
        return self.submit(channel, kind, payloads, waiter, deadline, _WaitingForMajority)

    def submit_bundle(self, bundle: list[Publish], waiter: PublishedBundle, deadline: float, is_early: bool) -> bool:
        """As `submit` or `submit_early` for each of these publishes, which are of one kind."""
        if self.pending_bytes >= self._pending_bytes_max:
            for each in bundle:
                self._refuse(waiter, (each.channel, len(each.payloads)))
            return False
        channels, kinds, runs, _ = zip(*bundle, strict=True)
        payloads, waiting = list(chain.from_iterable(runs)), _WaitingForMajority if is_early else _Waiting
        return self.submit(b"".join(channels), kinds[0], payloads, waiter, deadline, waiting, bundle)

    def submit_write(self, noun: Command, waiter: Written, deadline: float, stored_work: int = 0) -> bool:
        """As `submit`, for a write. It is decoded here once, as the log must have nothing that a replica can't read.

        `stored_work` is what stored data adds to its work. With much of that it gets an entry of its own.
        """
        if self.pending_bytes >= self._pending_bytes_max:
            return self._refuse(waiter, *_published_by(noun))
        code, fields = encode_noun(noun)
        try:
            if len(fields) > limits.OPERATION_BYTES_MAX:
                raise ValueError(f"it has {len(fields)} bytes, the limit is {limits.OPERATION_BYTES_MAX}")
            decode_noun(code, fields)
        except ValueError as error:
            waiter.failed(BusError(f"the command cannot be replicated: {error}"))
            return False
        work = work_of(noun)
        if stored_work:
            work += min(stored_work, limits.ENTRY_BYTES_TARGET // limits.WRITE_BYTES)
        charge_bytes = len(fields) + limits.WRITE_BYTES * work
        self.pending_bytes += charge_bytes
        self._queue.append(_WaitingWrite(code, fields, work, charge_bytes, waiter, deadline, frees_space(noun)))
        return True

    def _refuse(self, waiter: Published | Written, *published: tuple[bytes, int]) -> bool:
        self._fail_one(waiter, Overloaded("too many writes of this node wait to be committed"), *published)
        return False

    def _fail_one(self, waiter: Published | Written, error: BusError, *published: tuple[bytes, int]) -> None:
        """`published`: the channels that were to get messages, and how many."""
        for channel, count in published:
            self._journal.refuse(asker_of(waiter), "publish", (channel,), str(error), count)
        waiter.failed(error)

    @property
    def is_full(self) -> bool:
        """More writes should wait with their clients: in this queue their time would run out."""
        return self.pending_bytes >= self.room_bytes

    @property
    def is_waiting(self) -> bool:
        return bool(self._queue or self._returned)

    def next_batch(self, target: Target) -> tuple[int, bytes] | None:
        """Take as much from the queue as fits into one entry. Returns its number and the batch, or None.

        `target` is the leader that it is sent to now.
        """
        if self._flying and target != self._target:
            self.why = FOR_NEXT_LEADER
            return None
        if self.flying_bytes >= self._pace.room_bytes or self._flying_work >= limits.HEAVY_WORK:
            self.why = FOR_ROOM  # more heavy work could end up in the same entry
            return None
        self._target = target
        while self._queue or self._returned:
            batch = _Batch(self._next_seq(), _new(SentBatch, (self._journal.moment, *target, self.why)))
            builder = BatchBuilder(self._origin)
            self._fill(batch, builder)
            if batch.waiters:
                items = batch.items
                batch.deadline = items[0].deadline
                if type(items[0]) is _WaitingForMajority and all(type(each) is _WaitingForMajority for each in items):
                    batch.seq |= IN_MEMORY
                self._flying[batch.seq] = batch
                self._last_seq = batch.seq
                self.flying_bytes += batch.charge_bytes
                self._flying_work += batch.more_work
                return batch.seq, builder.finish(batch.seq)
        self.why = FOR_ROUND
        return None

    def _fill(self, batch: _Batch, builder: BatchBuilder) -> None:
        # A leader with a full disk refuses a batch unless all of it frees space, so such writes get their own.
        separates = self.is_disk_tight or self._is_leader_full
        while queue := self._returned or self._queue:
            waiting = queue[0]
            if batch.charge_bytes and batch.charge_bytes + waiting.charge_bytes > limits.ENTRY_BYTES_TARGET:
                break
            if separates and batch.items and _frees_space(waiting) != _frees_space(batch.items[0]):
                break
            queue.popleft()
            if waiting.waiter.is_abandoned():
                self.pending_bytes -= waiting.charge_bytes
                for _ in getattr(waiting, "bundle", None) or (waiting,):
                    waiting.waiter.failed(NotAccepted("the connection was closed before the command was proposed"))
                continue
            batch.items.append(waiting)
            batch.charge_bytes += waiting.charge_bytes
            if type(waiting) is _WaitingWrite:
                batch.more_work += waiting.work - 1
                builder.add_encoded(waiting.code, waiting.fields)
                batch.waiters.append(waiting.waiter)
                continue
            if waiting.bundle is not None:
                count = len(waiting.payloads)
                builder.add_runs(waiting.bundle, count, waiting.charge_bytes - limits.WRITE_BYTES * count)
                batch.bundles[len(batch.waiters)] = len(waiting.bundle)
                batch.waiters += [[(waiting.waiter, 0)]] * len(waiting.bundle)
                continue
            at, offset = builder.add_run(waiting.channel, waiting.kind, waiting.payloads)
            if at == len(batch.waiters):
                run: list[tuple[Published, int]] = []
                batch.waiters.append(run)
            run.append((waiting.waiter, offset))

    # --- outcomes -------------------------------------------------------------------------------------------------

    def on_proposed(self, seq: int, index: int) -> None:
        """The leader put the batch at `index`."""
        batch = self._flying.get(seq)
        if batch is None:
            return
        if index <= self._blind_until:
            self._fail(seq, OutcomeUnknown(_TOO_FAR_BEHIND))
            return
        batch.is_hidden = False
        self._at_index.setdefault(index, []).append(seq)

    def on_held(self, term: int, index: int) -> None:
        """A majority has the entries up to `index` in memory, as the leader of `term` has them."""
        for seq in [seq for named, seqs in self._at_index.items() if named <= index for seq in seqs]:
            batch = self._flying.get(seq)
            if batch is not None and batch.sent.term == term and not batch.is_held:
                self._answer_early(batch)

    def on_applied_early(self, seq: int, results: Results) -> None:
        """The batch is in the state machine, and not committed yet: `on_applied` follows then."""
        if (batch := self._flying.get(seq)) is not None:
            self._answer_early(batch)
            if self._journal.is_on:
                self._journal.add_sent(seq, batch.sent, batch.items, results)

    def _answer_early(self, batch: _Batch) -> None:
        batch.is_held = True
        for item in batch.items:
            if type(item) is _WaitingForMajority and not item.is_told:
                item.is_told = True
                for each in item.bundle or (item,):
                    item.waiter.held(self._receivers(each.channel, item.kind))

    def on_rejected(self, seq: int, code: str, reason: str) -> None:
        """The leader did not propose the batch, so it is in no log."""
        batch = self._flying.get(seq)
        if batch is None:
            return
        if code == NotAccepted.code:
            batch.is_refused = True
            return
        if code == DiskFull.code:
            self._is_leader_full = True
            # Only the last batch can be sent again in parts: any other would be overtaken.
            if seq == self._last_seq and len(set(map(_frees_space, batch.items))) > 1:
                del self._flying[seq]
                self.flying_bytes -= batch.charge_bytes
                self._flying_work -= batch.more_work
                self._returned.extendleft(reversed(batch.items))
                return
        self._fail(seq, _ERRORS.get(code, NotAccepted)(reason))

    def on_applied(self, seq: int, results: Results) -> None:
        """The batch is in the state machine: tell each waiter."""
        batch = self._flying.pop(seq, None)
        if batch is None:
            return
        self.pending_bytes -= batch.charge_bytes
        self.flying_bytes -= batch.charge_bytes
        self._flying_work -= batch.more_work
        self._pace.done_bytes += batch.charge_bytes
        if self._is_leader_full and seq == self._last_seq and not _frees_space(batch.items[0]):
            self._is_leader_full = False
        if self._journal.is_on:
            self._journal.add_sent(seq, batch.sent, batch.items, results)
        if isinstance(results, Runs):
            self._tell_published(batch, results)
            return
        for result, waiters in zip(results, batch.waiters, strict=True):
            if isinstance(result, WriteResult):
                waiters.written(said(result, self._receivers))
                continue
            if result.first is None:
                error = result.error or NotAccepted("refused")
                for waiter, _ in waiters:
                    self._fail_one(waiter, error, (result.run.channel, 1))
                continue
            count = self._receivers(result.run.channel, result.run.kind)
            first = result.first
            for waiter, offset in waiters:
                waiter.published(first, offset, count)

    def _tell_published(self, batch: _Batch, runs: Runs) -> None:
        firsts, counts, at = runs.firsts(), self._receivers_of(runs), 0
        while at < len(firsts):
            if at in batch.bundles:
                end = at + batch.bundles[at]
                for waiter, _ in batch.waiters[at]:
                    waiter.all_published(firsts[at:end], counts[at:end])
                at = end
            else:
                for waiter, offset in batch.waiters[at]:
                    waiter.published(firsts[at], offset, counts[at])
                at += 1

    def on_entry(self, index: int, term: int) -> bool:
        """Entry `index` is applied, and its batches' waiters know. True if others wait to be sent."""
        if self._at_index:
            self._at_index.pop(index, None)
        if self._flying and term > self._target[1]:
            self._take_back()
        return bool(self._queue or self._returned)

    def _take_back(self) -> None:
        """What is flying is lost: the next leader gets it, before all that waits."""
        for seq in [seq for seq, batch in self._flying.items() if batch.is_hidden and not batch.is_refused]:
            self._fail(seq, OutcomeUnknown(_TOO_FAR_BEHIND))
        lost = [item for batch in self._flying.values() for item in batch.items]
        self._returned.extendleft(reversed(lost))
        self._flying.clear()
        self._at_index.clear()
        self.flying_bytes = self._flying_work = 0

    def on_snapshot(self, index: int) -> None:
        """A snapshot has replaced the log up to `index`. It doesn't say which batches were in these entries."""
        self._blind_until = index
        named = {seq for seqs in self._at_index.values() for seq in seqs}
        for seq, batch in self._flying.items():
            batch.is_hidden = seq not in named
        for known in [i for i in self._at_index if i <= index]:
            for seq in self._at_index.pop(known):
                self._fail(seq, OutcomeUnknown(_TOO_FAR_BEHIND))

    def on_tick(self, now: float, fault: BusError | None) -> None:
        """`fault`: why nothing can be sent now. Then more writes may wait: up to half of what there is memory for."""
        oldest = next(iter(self._flying.values()), None)
        self._pace.on_tick(now, oldest is not None and oldest.deadline - now < limits.COMMAND_DEADLINE_S / 2)
        self.room_bytes = self._pace.room_bytes if fault is None else self._pending_bytes_max / 2
        if self.pending_bytes:
            self._expire(now, fault or NotAccepted("the shard's leader did not get to it in time; retry is safe"))

    def _expire(self, now: float, fault: BusError) -> None:
        while (queue := self._returned or self._queue) and queue[0].deadline <= now:
            waiting = queue.popleft()
            self.pending_bytes -= waiting.charge_bytes
            self._tell_failed(waiting, fault)
        # Look at all batches: what was lost and is sent again has a high number, but an early deadline.
        for batch in [batch for batch in self._flying.values() if batch.deadline <= now]:
            if batch.is_refused:
                self._fail(batch.seq, fault)
                continue
            self.unknown_outcomes += 1
            self._fail(batch.seq, OutcomeUnknown("not confirmed in time: the message may or may not be accepted"))

    def _fail(self, seq: int, error: BusError) -> None:
        batch = self._flying.pop(seq, None)
        if batch is not None:
            self.pending_bytes -= batch.charge_bytes
            self.flying_bytes -= batch.charge_bytes
            self._flying_work -= batch.more_work
            for item in batch.items:
                self._tell_failed(item, error)

    def _tell_failed(self, item: _Waiting | _WaitingWrite, error: BusError) -> None:
        if isinstance(item, _Waiting):
            for each in item.bundle or (item,):
                self._fail_one(item.waiter, error, (each.channel, len(each.payloads)))
        else:
            self._fail_one(item.waiter, error, *_published_by(decode_noun(item.code, item.fields)))

    def invariants(self) -> None:
        queued = sum(waiting.charge_bytes for waiting in (*self._returned, *self._queue))
        assert self.flying_bytes == sum(batch.charge_bytes for batch in self._flying.values())
        assert self._flying_work == sum(batch.more_work for batch in self._flying.values())
        assert self.pending_bytes == queued + self.flying_bytes
        seqs = [seq & ~IN_MEMORY for seq in self._flying]
        assert seqs == sorted(seqs)


def _frees_space(item: _Waiting | _WaitingWrite) -> bool:
    return type(item) is _WaitingWrite and item.frees_space


def _published_by(noun: object) -> list[tuple[bytes, int]]:
    """The channels to which a command publishes, and how many messages."""
    if isinstance(noun, PublishRuns):
        return list(zip(noun.channels, map(len, noun.runs), strict=True))
    if isinstance(noun, PublishRun):
        return [(noun.channel, len(noun.payloads))]
    return [(noun.channel, 1)] if isinstance(noun, PublishOnce) else []


def writes_in(batch: bytes) -> int | BusError:
    """How many messages and commands a peer's batch has, or why this version can't propose it. Raises DamagedEntry."""
    try:
        return sum([part.messages if type(part) is Runs else 1 for part in decode_batch(batch).parts])
    except UnknownEntry as unknown:
        return BusError(f"the shard's leader is of an older version: {unknown}")


def said(result: WriteResult, receivers: Callable[[bytes, int], int]) -> Reply:
    """The reply. In a transaction's reply, this node fills in how many of its subscribers each publish reaches."""
    reply = result.reply
    if not result.runs or type(reply) is not list or type(result.op.noun) is not Transaction:
        return reply
    counts = [receivers(each.run.channel, each.run.kind) if each.first is not None else 0 for each in result.runs]
    return [counts[item.run] if type(item) is Receivers else item for item in reply]
