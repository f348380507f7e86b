"""Takes the writes of one node or gateway to a shard's leader exactly once, and hands out their results.

They wait in a queue until the shard has a leader. Those of one turn then travel as one batch, with the number (origin,
seq). The sender learns the outcome from the entry that has this batch.

If a link may have lost batches, they are sent again under their numbers: a leader takes each once, and in order
(`ForwardedWrites`). It takes only batches of its own term. So once an entry of a later term is applied, what has not
appeared in the log is lost for certain, and goes to the new leader. Until then the new leader is sent nothing: later
writes would overtake earlier ones. Clients notice only a pause. If it is too long (`Deadline`), the outcome is unknown.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from operator import countOf
from typing import Protocol

import msgspec

from riverbus import limits
from riverbus._native import size_of
from riverbus.commands import (
    Command,
    LongTransaction,
    Publish,
    Receivers,
    ScriptCalls,
    Transaction,
    argument_work,
    count_of,
)
from riverbus.core.consensus import split_transactions
from riverbus.core.consensus.batch_numbers import SEQ_MASK, RightsCheck, StaleRights
from riverbus.core.consensus.disk_watch import frees_space
from riverbus.core.consensus.flow_control import InFlightLimit
from riverbus.core.consensus.large_writes import let_small_pass
from riverbus.core.consensus.replica import Replica
from riverbus.core.journal.journal import FOR_NEXT_LEADER, FOR_ROOM, FOR_ROUND, Journal, SentBatch
from riverbus.core.model.counters import Counters
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.request_budget import RequestBudget
from riverbus.core.model.rules import MEMORY
from riverbus.core.ports.results import BatchResult
from riverbus.core.ports.writes import Write, hand_out, payloads_of, split
from riverbus.core.state.entries import CODEC, IN_MEMORY, encode_batch
from riverbus.core.state.operations import refusal_at
from riverbus.core.state.pausing import BEHIND_GATE, MAY_BE_HEAVY, ROWS_OF
from riverbus.core.state.replies import Deferred
from riverbus.messages import (
    BusError,
    DiskFull,
    ErrorReply,
    NotAccepted,
    OutcomeUnknown,
    OutOfMemory,
    Overloaded,
    Repeated,
    Reply,
    WrongType,
)

TOO_FAR_BEHIND = "the node was too far behind to see the outcome"
_OVERTAKEN = "the command was lost on its way to the leader, and retry is safe"
_ERRORS = {error.code: error for error in (NotAccepted, DiskFull, Overloaded)}  # of a leader
_REFUSALS = {error.code: error for error in (BusError, OutOfMemory, WrongType)}  # of the state


Target = tuple[int, int]  # a leader: node and term


class ReceiverCounter(Protocol):
    """Counts the subscribers that a message goes to."""

    has_receivers: bool

    @property
    def receivers(self) -> Callable[[bytes, int], int]:
        """Returns a function that counts the subscribers for a channel and a kind of message."""


class _Batch(msgspec.Struct, eq=False):
    """Writes that left the queue together."""

    seq: int
    sent: SentBatch
    data: bytes = b""
    submitted_at: float = 0.0  # of its first write
    users_index: int | None = None
    is_refused: bool = False  # by a leader that led no more: the next one gets it
    is_hidden: bool = False  # it may be in the part of the log that a snapshot has replaced
    is_held: bool = False  # a majority has it in memory
    charge_bytes: int = 0
    writes: list[Write] = []
    commands: list[Command] = []  # of all these

    def unanswered(self) -> list[Write]:
        return [write for write in self.writes if not write.is_final]


@dataclass(eq=False)
class BaseRoute(ABC):
    """Queues the writes for one shard, makes batches of them, and tracks each until its outcome is known.

    Subclasses learn the outcomes: from a replica, or from a feed.

    Where a method takes a batch's `seq`, only its low bits count, so a batch number will do (batch_numbers.py).
    """

    _origin: int
    _shards: int  # each has an equal part of what a process may have pending, and under way
    _counters: Counters
    _journal: Journal
    _rights: RightsCheck
    request_budget: RequestBudget  # of its process

    _last_seq = 0  # of the batch that was made last, without IN_MEMORY. Numbers have no holes

    def __post_init__(self) -> None:
        self.why = FOR_ROUND  # what the queued writes wait for; see `WAITS`
        self._pending_bytes_max = limits.NODE_INFLIGHT_BYTES_MAX // self._shards
        self._queue: deque[Write] = deque()
        self._target: Target = (0, 0)  # all that is flying was sent to this one
        self._flying: dict[int, _Batch] = {}  # by the low bits of seq, in order
        self._again: deque[int] = deque()  # those of them that are to be sent again
        self._at_index: dict[int, list[int]] = {}  # by index of the log: the batches that the leader put there
        self._applied_seq = 0  # of the batch that was applied last, without IN_MEMORY
        self._blind_until = 0  # a snapshot has replaced the log up to here
        self.flying_bytes = 0
        self._has_hole = False  # batches were taken back. The leader takes a later one only as the first in flight
        self._pace = InFlightLimit(limits.UNDER_WAY_BYTES_MIN // self._shards)
        self.pending_bytes = 0
        self.room_bytes: float = self._pending_bytes_max  # for what is pending; see `is_full`
        self.unknown_outcomes = 0
        self.is_disk_tight = False  # this node's, and so probably the leader's
        self._is_leader_full = False  # it has said so, and has accepted nothing since that takes space

    # --- towards the leader ---------------------------------------------------------------------------------------

    def submit(self, write: Write, now: float) -> bool:
        """Queues a write for the leader. If there is no room, fails it and returns False."""
        if self.pending_bytes >= self._pending_bytes_max:
            self._fail_write(write, Overloaded("too many writes of this node wait to be committed"))
            return False
        self._charged(write, now)
        exceeds_entry = write.charge_bytes > limits.ENTRY_BYTES_TARGET
        has_blocking_writes = not write.plain_count and write.tickets is not None  # of several clients
        if exceeds_entry and has_blocking_writes and len(write.commands) > 1:
            for part in self._uncharged_parts(write):
                self.submit(part, now)
        else:
            self._queue.append(write)
        return True

    def _charged(self, write: Write, submitted_at: float) -> Write:
        """Measures a write, stamps it with its time, and adds it to the pending bytes. Returns the same write."""
        first = write.commands[0]
        work = write.plain_count
        if type(first) is Transaction and len(first.commands) + len(first.stamps) > limits.STEPPED_FROM_WORK:
            self._make_long(write)
        if not work and write.long is None:
            write.size = sum(map(size_of, write.commands))
            work = max(sum(map(count_of, write.commands)), argument_work(write.commands))
            if work > limits.STEPPED_FROM_WORK:
                self._make_long(write)
        write.submitted_at = submitted_at
        write.charge_bytes = write.size + limits.WRITE_BYTES * work
        if write.long is not None:  # its client is charged for its memory. Here it leaves room for those behind it
            write.charge_bytes = limits.ENTRY_BYTES_TARGET
        self.pending_bytes += write.charge_bytes
        return write

    def _make_long(self, write: Write) -> None:  # noqa: B027 - a gateway submits no long ones
        """Has the write's transaction applied in steps."""

    @property
    @abstractmethod
    def _level(self) -> int: ...

    @property
    def is_full(self) -> bool:
        """True if so much is pending that more writes should wait with their clients, where no time runs out."""
        return self.pending_bytes >= self.room_bytes

    @property
    def is_waiting(self) -> bool:
        """True if there are writes to send, or batches to send again."""
        return bool(self._queue or self._again)

    @property
    def is_cutting(self) -> bool:
        """True if the first queued write is a long transaction with parts left. Each `next_batch` encodes one."""
        return bool(self._queue) and self.why == FOR_ROUND and split_transactions.has_parts_left(self._queue[0])

    def send_again(self) -> None:
        """Queues all batches in flight to be sent once more, because a link may have lost them."""
        self._again = deque(self._flying)

    def users_index(self, seq: int) -> int:
        """Returns the index of the users' log by which a batch's rights were checked (`RightsCheck`).

        Every copy of a batch has the index with which it was first sent.
        """
        batch = self._flying[seq & SEQ_MASK]
        if batch.users_index is None:
            batch.users_index = self._rights.index_for(batch.submitted_at)
        return batch.users_index

    def is_first(self, seq: int) -> bool:
        """True if this is the oldest batch in flight, so that the leader need not wait for an earlier one."""
        return seq & SEQ_MASK == next(iter(self._flying))

    def next_batch(self, target: Target) -> tuple[int, bytes] | None:
        """Returns the number and the bytes of the next batch to send, or None if nothing may go now.

        That is a batch to send again, or else as much from the queue as fits into one entry.

        `target` is the leader that it is sent to now.
        """
        if self._flying and target != self._target:
            self._again.clear()
            self.why = FOR_NEXT_LEADER
            return None
        while self._again:
            if (batch := self._flying.get(self._again.popleft())) is not None:
                return batch.seq, batch.data
        if self._has_hole and (self._flying or self._rights.is_catching_up):
            return None
        self._has_hole = False
        is_window_full = self.flying_bytes >= self._pace.room_bytes
        if is_window_full and not self._needs_later_batch:
            self.why = FOR_ROOM
            return None
        self._target = target
        while self._queue:
            batch = _Batch(self._last_seq + 1, SentBatch(self._journal.moment, *target, self.why))
            self._fill(batch)
            writes = batch.writes
            if not writes:
                break
            first = writes[0]
            if first.ack == MEMORY and all(each.ack == MEMORY for each in writes):
                batch.seq |= IN_MEMORY
            encoded = self._encode(batch.seq, batch.commands, first.long)
            if isinstance(encoded, BusError):
                self._refuse_invalid(writes)
                continue
            batch.data = encoded
            batch.submitted_at = first.submitted_at
            self._flying[batch.seq & SEQ_MASK] = batch
            self._last_seq += 1
            self.flying_bytes += batch.charge_bytes
            return batch.seq, encoded
        self.why = FOR_ROUND
        return None

    def _fill(self, batch: _Batch) -> None:
        """Moves writes from the head of the queue into an empty batch, until the next one may not share it.

        It runs for every write, so only the rare cases are calls.
        """
        queue = self._queue
        taken = batch.writes
        # A leader with a full disk refuses a batch unless all of it frees space, so such writes get their own.
        separates_removals = self.is_disk_tight or self._is_leader_full
        checked_before = self._rights.checked_before
        may_pause = True  # an entry can pause after all that is taken so far
        table_rows = 0
        while queue:
            write = queue[0]
            is_long = write.long is not None  # then it travels alone, once all its parts are encoded
            if is_long and (taken or not self._encode_next_part(write)):
                break

            # While the write waited, its client may have left, or lost a right.
            client = write.client
            if write.is_held:
                needs_review = False  # it is acknowledged already
            elif client is not None:
                needs_review = client.is_closed or write.submitted_at <= client.rights_changed_at
            else:
                needs_review = write.tickets is not None and write.tickets.has_changed_since(write.submitted_at)
            if needs_review and not self._review_head():
                continue

            command = write.commands[0]
            if taken:
                needs_other_users_index = taken[0].submitted_at < checked_before <= write.submitted_at
                # The leader rewrites a batch of scripts, and leaves all others encoded.
                would_mix_scripts = (type(command) is ScriptCalls) != (type(batch.commands[0]) is ScriptCalls)
                if needs_other_users_index or would_mix_scripts:
                    break
            if separates_removals and _is_mixed(write.commands):
                self._split_head()
                continue
            if taken:
                would_mix_removals = separates_removals and _is_mixed((command, batch.commands[0]))
                would_be_too_large = batch.charge_bytes + write.charge_bytes > limits.ENTRY_BYTES_TARGET
                if would_mix_removals or would_be_too_large:
                    break

            # Applying the entry must not hold up a turn for long (state/pausing.py).
            if not write.plain_count:
                kinds = map(type, write.commands)
                if may_pause:
                    may_pause = BEHIND_GATE.issuperset(kinds)
                elif not MAY_BE_HEAVY.isdisjoint(kinds):
                    break
                if type(command) in ROWS_OF:  # such a write has one command
                    table_rows += ROWS_OF[type(command)](command)
                    if taken and table_rows > limits.MEMBER_CHANGES_MAX:
                        break

            taken.append(queue.popleft())
            batch.commands += write.commands
            batch.charge_bytes += write.charge_bytes
            if is_long:
                break

    def _encode_next_part(self, write: Write) -> bool:
        """Encodes the next part of the first write in the queue, a long transaction. True if all were encoded."""
        if (error := split_transactions.encode_next_part(write)) is not None:
            self._fail_write(self._queue.popleft(), error)
        return not split_transactions.has_parts_left(write)

    def _review_head(self) -> bool:
        """Checks that the first queued write still has its client and its rights. True if it may go as it is.

        Otherwise it has failed, or is split so that each command is checked alone.
        """
        write = self._queue[0]
        client = write.client
        if client is not None and client.is_closed:
            self._queue.popleft()
            self.pending_bytes -= write.charge_bytes
            write.fail(NotAccepted("the connection was closed before the command was proposed"))
            return False
        if client is None or len(write.commands) > 1:
            self._split_head()
            return False
        refusal = client.refusal_of(write.commands[0])
        if refusal is not None:
            self._fail_write(self._queue.popleft(), refusal)
        return refusal is None

    def _split_head(self) -> None:
        """Replaces the first queued write by one write for each of its commands."""
        singles = self._singles(self._queue.popleft())
        self._queue.extendleft(reversed(singles))

    def _encode(self, seq: int, commands: Sequence[Command], long: object = None) -> bytes | BusError:
        """Returns the commands as an encoded batch, or an error if they are invalid or need a higher level.

        The log must have nothing that a replica can't read, not even one of the release before. If `long` is a
        `LongTransaction`, the log gets it instead of the commands.
        """
        level = self._level
        if level < LEVEL and (refusal := refusal_at(level, *commands)) is not None:
            return refusal
        logged = [long] if type(long) is LongTransaction else commands
        try:
            return encode_batch(self._origin, seq, logged, limits.OPERATION_BYTES_MAX)
        except ValueError as error:
            return BusError(f"the command cannot be replicated: {error}")

    def _refuse_invalid(self, writes: list[Write]) -> None:
        """Fails the commands that can't be encoded, and puts the others back."""
        valid = []
        singles = [single for each in writes for single in self._singles(each)]
        for write in singles:
            encoded = self._encode(0, write.commands)
            if isinstance(encoded, BusError):
                self._fail_write(write, encoded)
            else:
                valid.append(write)
        self._queue.extendleft(reversed(valid))

    def _singles(self, write: Write) -> list[Write]:
        """Returns one write for each command of `write`, and charges those instead of it."""
        return [self._charged(part, write.submitted_at) for part in self._uncharged_parts(write)]

    def _uncharged_parts(self, write: Write) -> Iterable[Write]:
        """Takes a write out of the pending bytes, and returns one write for each of its commands."""
        self.pending_bytes -= write.charge_bytes
        return split(write, range(len(write.commands))).values()

    # --- outcomes -------------------------------------------------------------------------------------------------

    def on_proposed(self, seq: int, index: int) -> None:
        """Notes that the leader put a batch at `index`. Fails the batch if a snapshot has replaced that entry."""
        seq &= SEQ_MASK
        batch = self._flying.get(seq)
        if batch is None:
            return
        if index <= self._blind_until:
            self._fail(seq, OutcomeUnknown(TOO_FAR_BEHIND))
            return
        batch.is_hidden = False
        self._at_index.setdefault(index, []).append(seq)

    def on_rejected(self, seq: int, code: str, reason: str) -> None:
        """Handles a leader's refusal of a batch: its writes are sent again or fail, depending on `code`."""
        batch = self._flying.get(seq & SEQ_MASK)
        if batch is None:
            if code == StaleRights.code:  # it has run out of time, and the leader ignores those behind it
                self.send_again()
            return
        if code == NotAccepted.code:
            batch.is_refused = True
            return
        if code == StaleRights.code:
            self._take_back(batch.seq & ~IN_MEMORY)
            self._has_hole = True
            self._rights.catch_up()
            return
        if code == DiskFull.code:
            self._is_leader_full = True
            # Only the last batch can be sent again in parts: any other would be overtaken.
            if self._is_last(batch) and _is_mixed(batch.commands):
                self._land(seq)
                self._queue.extendleft(reversed(batch.unanswered()))
                return
        self._fail(seq, _ERRORS.get(code, NotAccepted)(reason))

    def _is_last(self, batch: _Batch) -> bool:
        return batch.seq & ~IN_MEMORY == self._last_seq

    def _finish(self, batch: _Batch, results: Sequence[Reply], messages: list[int]) -> None:
        """Gives the writes of an applied batch their results, and frees their room. Call `_land` first."""
        self._applied_seq = batch.seq & ~IN_MEMORY
        while self._flying:
            oldest = next(iter(self._flying.values()))
            was_skipped = oldest.is_hidden and oldest.seq & ~IN_MEMORY <= self._applied_seq
            if not was_skipped:
                break
            self._fail(oldest.seq, OutcomeUnknown(TOO_FAR_BEHIND))  # no outcome will come for it
        self.pending_bytes -= batch.charge_bytes
        self._pace.done_bytes += batch.charge_bytes
        if batch.charge_bytes >= limits.LARGE_WRITE_BYTES:
            let_small_pass(self._queue)
        if self._is_leader_full and self._is_last(batch) and not frees_space(batch.commands[0]):
            self._is_leader_full = False
        if self._journal.is_on:
            self._journal.add_sent(batch.seq, batch.sent, batch.writes, messages)
        hand_out(batch.writes, results, messages, self._counters)
        if batch.writes[0].may_have_errors:
            for write in batch.writes:
                self._note_refusals(write)

    def _land(self, seq: int) -> _Batch | None:
        """Removes a batch from those in flight, and returns it. None if it is not in flight."""
        if (batch := self._flying.pop(seq & SEQ_MASK, None)) is not None:
            self.flying_bytes -= batch.charge_bytes
        return batch

    def on_entry(self, index: int, term: int) -> bool:
        """Notes that an entry is applied, and returns True if writes wait to be sent.

        An entry of a later term shows that the batches still in flight are lost, so they are queued again.
        """
        if self._at_index:
            self._at_index.pop(index, None)
        _, sent_in_term = self._target
        if self._flying and term > sent_in_term:
            maybe_applied = [seq for seq, batch in self._flying.items() if batch.is_hidden and not batch.is_refused]
            for seq in maybe_applied:
                self._fail(seq, OutcomeUnknown(TOO_FAR_BEHIND))
            self._at_index.clear()
            self._take_back()
        return bool(self._queue)

    def _take_back(self, first_seq: int = 0) -> None:
        """Puts the writes of lost batches, from `first_seq` on, back at the head of the queue.

        These batches must be in no log, now or later.

        A later batch may have overtaken one whose refusal was lost. That one fails, or it would be out of order.
        """
        overtaken = [seq for seq, it in self._flying.items() if first_seq <= it.seq & ~IN_MEMORY < self._applied_seq]
        for seq in overtaken:
            self._fail(seq, NotAccepted(_OVERTAKEN))
        lost = [batch for batch in self._flying.values() if batch.seq & ~IN_MEMORY >= first_seq]
        for batch in lost:
            self._land(batch.seq)
        writes = [write for batch in lost for write in batch.unanswered()]
        self._queue.extendleft(reversed(writes))

    def on_snapshot(self, index: int) -> None:
        """Fails or marks the batches whose outcome may be hidden by a snapshot that replaced the log up to `index`."""
        self._blind_until = index
        named = {seq for seqs in self._at_index.values() for seq in seqs}
        for seq, batch in self._flying.items():
            batch.is_hidden = seq not in named
        for known in [i for i in self._at_index if i <= index]:
            for seq in self._at_index.pop(known):
                self._fail(seq, OutcomeUnknown(TOO_FAR_BEHIND))

    def on_tick(self, now: float, too_old: float, fault: BusError | None) -> None:
        """Fails the writes that were submitted at or before `too_old`.

        `fault`: why nothing can be sent now. Then more writes may wait: up to half of what there is memory for.
        """
        oldest = next(iter(self._flying.values()), None)
        is_late = oldest is not None and now - oldest.submitted_at > 2 * limits.UNDER_WAY_S
        self._pace.on_tick(now, is_late, self.request_budget.under_way_bytes / self._shards)
        self.room_bytes = self._pace.room_bytes if fault is None else self._pending_bytes_max / 2
        if not self.pending_bytes:
            return
        fault = fault or NotAccepted("the shard's leader did not get to it in time; retry is safe")
        while self._queue and self._queue[0].submitted_at <= too_old:
            self._fail_write(self._queue.popleft(), fault)
        unknown = OutcomeUnknown("not confirmed in time: the message may or may not be accepted")
        for batch in [batch for batch in self._flying.values() if batch.submitted_at <= too_old]:
            self._time_out(batch, now, too_old, fault if batch.is_refused else unknown)
        if self._needs_later_batch and not self._queue:
            self.submit(Write((Transaction((), ()),), lambda _: None), now)

    @property
    def _needs_later_batch(self) -> bool:
        """True if the last batch in flight may be in a part of the log that this process has skipped.

        Only the outcome of a later batch shows that none will come for it. So one follows, even if it has nothing to
        write or the window is full. Otherwise these clients, and all behind them, would wait until their deadline.
        """
        return bool(self._flying) and next(reversed(self._flying.values())).is_hidden

    def _time_out(self, batch: _Batch, now: float, too_old: float, error: BusError) -> None:
        """Fails those writes of a batch whose time has run out.

        The batch stays in flight while a write has time left. Placeholders take the results of the others.
        """
        late = [write for write in batch.unanswered() if write.submitted_at <= min(too_old, now - write.grace_s)]
        if late and not batch.is_refused:
            self.unknown_outcomes += 1
        if len(late) == len(batch.unanswered()):
            self._fail(batch.seq, error)
            return
        placeholders = {
            write: Write(write.commands, lambda _: None, is_final=True, submitted_at=write.submitted_at)
            for write in late
        }
        batch.writes = [placeholders.get(write, write) for write in batch.writes]
        for write in late:
            batch.charge_bytes -= write.charge_bytes
            self.flying_bytes -= write.charge_bytes
            self._fail_write(write, error)

    def _fail(self, seq: int, error: BusError) -> None:
        """Removes a batch from those in flight, and fails its unanswered writes."""
        if (batch := self._land(seq)) is not None:
            for write in batch.unanswered():
                self._fail_write(write, error)

    def _fail_write(self, write: Write, error: BusError | ErrorReply) -> None:
        self.pending_bytes -= write.charge_bytes
        write.fail(error)
        self._note_refusals(write)

    def _note_refusals(self, write: Write) -> None:
        """Records a write's refused publishes in the journal."""
        for by, command, result in zip(write.senders(), write.commands, write.results, strict=True):
            if not isinstance(result, BusError):
                continue
            if payloads := payloads_of(command):
                self._journal.refuse(by, "publish", command[:1], str(result), len(payloads))

    def invariants(self) -> None:
        queued = sum(write.charge_bytes for write in self._queue)
        assert self.flying_bytes == sum(batch.charge_bytes for batch in self._flying.values())
        assert self.pending_bytes == queued + self.flying_bytes
        seqs = [batch.seq & ~IN_MEMORY for batch in self._flying.values()]
        assert seqs == sorted(seqs)


@dataclass(eq=False)
class Route(BaseRoute):
    """Takes a node's writes to a shard's leader, and learns their outcomes from the node's own replica."""

    _replica: Replica
    _audience: ReceiverCounter

    _resent_seq = 0  # the batches up to this one were sent again, because an earlier one was late

    @property
    def _level(self) -> int:
        return self._replica.machine.level

    def _make_long(self, write: Write) -> None:
        split_transactions.make_long(write)

    def send_again(self) -> None:
        """Queues the batches in flight to be sent once more, unless this node is their leader.

        A leader's own batches cross no link, and do not pass `ForwardedWrites`: a second copy would be applied too.
        """
        if self._target[0] != self._replica.node:
            super().send_again()

    def _time_out(self, batch: _Batch, now: float, too_old: float, error: BusError) -> None:
        """Fails a batch's late writes, and sends what is still in flight once more.

        Another node that leads may never have got the batch. Then it has ignored all that came behind it.
        """
        super()._time_out(batch, now, too_old, error)
        if batch.seq & ~IN_MEMORY > self._resent_seq:
            self._resent_seq = self._last_seq  # so a leader that is only slow gets each batch at most twice
            self.send_again()

    def on_held(self, term: int, index: int) -> None:
        """Answers the writes of durability `memory` up to `index`, which a majority has in memory in this `term`."""
        held = [seq for logged_at, seqs in self._at_index.items() if logged_at <= index for seq in seqs]
        for seq in held:
            batch = self._flying.get(seq)
            if batch is not None and batch.sent.term == term and not batch.is_held:
                self._answer_early(batch)

    def on_applied_early(self, applied: BatchResult) -> None:
        """Answers a batch that is applied and not committed yet. `on_applied` follows at its commit."""
        if (batch := self._flying.get(applied.seq & SEQ_MASK)) is not None:
            self._answer_early(batch)
            if self._journal.is_on:
                _, messages = results_of(applied, batch.commands, self._audience)
                self._journal.add_sent(batch.seq, batch.sent, batch.writes, messages)

    def _answer_early(self, batch: _Batch) -> None:
        """Gives a batch's publishes of durability `memory` their replies, before the commit."""
        batch.is_held = True
        receivers = self._audience.receivers
        for write in batch.writes:
            if write.ack == MEMORY and not write.is_held:
                write.hold([Repeated(receivers(name, kind), len(some)) for name, kind, some, _ in write.commands])

    def on_applied(self, applied: BatchResult) -> None:
        """Gives the writes of a committed and applied batch their results."""
        if (batch := self._land(applied.seq)) is not None:
            marks = applied.work_marks
            if marks and marks[-1] - marks[0] > limits.MEASURED_WORK_MIN:
                _note_work(batch.writes, marks)
            results, messages = results_of(applied, batch.commands, self._audience)
            self._finish(batch, results, messages)


def results_of(
    batch: BatchResult, commands: Sequence[Command], audience: ReceiverCounter
) -> tuple[list[Reply], list[int]]:
    """Returns for each command its reply or a BusError, and how many messages it has appended."""
    receivers = audience.receivers if audience.has_receivers else None
    replies, messages = CODEC.results(commands, batch.outcomes, batch.appended, receivers, refusal_of)
    if Deferred in map(type, batch.outcomes):
        for at, outcome in enumerate(replies):
            if type(outcome) is not Deferred:
                continue
            reply = outcome.render()
            if type(commands[at]) is Transaction and type(reply) is list and Receivers in map(type, reply):
                reply = [(receivers(*it) if receivers else 0) if type(it) is Receivers else it for it in reply]
            replies[at] = reply
    return replies, messages


def refusal_of(error: ErrorReply) -> BusError:
    """Converts an error reply of the state machine into the `BusError` of its code."""
    code, _, reason = error.text.partition(" ")
    return _REFUSALS[code](reason)


def _note_work(writes: Sequence[Write], marks: Sequence[int]) -> None:
    """Gives each write of a batch the work that it has done. Publishes have no marks."""
    start = 0
    for write in writes:
        end = start + len(write.commands) - countOf(map(type, write.commands), Publish)
        write.work = marks[end] - marks[start]
        start = end


def _is_mixed(commands: Sequence[Command]) -> bool:
    """True if some of the commands free space, and others don't."""
    return len(set(map(frees_space, commands))) > 1
