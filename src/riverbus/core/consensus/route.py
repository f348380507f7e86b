"""Carries the writes of one node or gateway to a shard's leader without duplicating them, and returns their results.

Any node accepts writes, but only the leader can propose them, and the link or the leader may fail along the way. A
route hides such failures from clients. Writes wait in the route's queue until the shard has a leader. The writes of one
turn then travel as one batch, identified by (origin, seq): the sending process and a sequence number. The sender learns
the outcome when the log entry that contains the batch is applied.

Two rules make retries safe and keep writes in order:

1. If a link may have lost batches, the route resends them under their original numbers. The leader accepts each number
   only once, and only in order (`ForwardedWrites`).
2. A leader accepts only batches that are addressed to its own term. Once an entry of a later term is applied, a batch
   that has not appeared in the log never will, so its writes can be sent to the new leader. Until then, the route sends
   the new leader nothing, because later writes could overtake earlier ones.

For example, suppose batch 7 is in flight when the leader of term 3 crashes. If the node applies the first entry of term
4 without having seen batch 7, it queues those writes again, and the clients notice only a pause. If the pause exceeds
the `Deadline`, the writes in flight fail with an unknown outcome.

In this module, a batch that has been sent and has no outcome yet is "flying", and "lands" when it leaves that set.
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
    Pairs,
    Publish,
    Receivers,
    ScriptCalls,
    Transaction,
    XReadGroup,
    argument_work,
    count_of,
)
from riverbus.core.consensus import split_transactions
from riverbus.core.consensus.batch_numbers import SEQ_MASK, RightsCheck, StaleRights
from riverbus.core.consensus.disk_watch import frees_space
from riverbus.core.consensus.flow_control import InFlightLimit
from riverbus.core.consensus.large_writes import let_small_pass
from riverbus.core.consensus.milestones import Milestones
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
_ERRORS = {error.code: error for error in (NotAccepted, DiskFull, Overloaded)}  # rejections by a leader
_REFUSALS = {error.code: error for error in (BusError, OutOfMemory, WrongType)}  # rejections by the state machine


Target = tuple[int, int]  # identifies a leader as (node, term)


class ReceiverCounter(Protocol):
    """Counts the subscribers of a message, for the reply to PUBLISH."""

    has_receivers: bool

    @property
    def receivers(self) -> Callable[[bytes, int], int]:
        """A function that returns the number of subscribers for a channel and a kind of message."""


class _Batch(msgspec.Struct, eq=False):
    """Writes that left the queue together, and are sent and logged as one unit."""

    seq: int
    sent: SentBatch
    data: bytes = b""
    submitted_at: float = 0.0  # when the batch's first write was submitted
    users_index: int | None = None
    is_refused: bool = False  # rejected by a deposed leader, so it waits for the next leader
    is_hidden: bool = False  # it may be in a part of the log that this node skipped by installing a snapshot
    is_held: bool = False  # a quorum holds it in memory
    charge_bytes: int = 0
    writes: list[Write] = []
    commands: list[Command] = []  # the commands of all `writes`, concatenated

    def unanswered(self) -> list[Write]:
        return [write for write in self.writes if not write.is_final]


@dataclass(eq=False)
class BaseRoute(ABC):
    """Queues the writes for one shard, groups them into batches, and tracks each batch until its outcome is known.

    Subclasses supply the outcomes: a node learns them from its replica, and a gateway from its feed. Methods that take
    a `seq` use only its low bits, so they also accept a batch number (batch_numbers.py).
    """

    _origin: int
    _shards: int  # the shards divide the process's limits on pending and in-flight bytes equally
    _counters: Counters
    _journal: Journal
    _rights: RightsCheck
    request_budget: RequestBudget  # shared by the whole process

    last_seq = 0  # the seq of the newest batch, without the IN_MEMORY flag; numbers are consecutive

    def __post_init__(self) -> None:
        self.why = FOR_ROUND  # what the queued writes are waiting for, for the journal; see `WAITS`
        self._pending_bytes_max = limits.NODE_INFLIGHT_BYTES_MAX // self._shards
        self._queue: deque[Write] = deque()
        self._target: Target = (0, 0)  # the leader to which all batches in flight were sent
        self._flying: dict[int, _Batch] = {}  # the batches in flight, in order, by the low bits of seq
        self._again: deque[int] = deque()  # the batches in flight that must be resent
        self._at_index: dict[int, list[int]] = {}  # for each log index, the batches that the leader proposed there
        self.applied_seq = 0  # the seq of the most recently applied batch, without the IN_MEMORY flag
        self._later_batches = Milestones()
        self._blind_until = 0  # a snapshot replaced the log up to this index, so those outcomes are unknown
        self.flying_bytes = 0
        # Withdrawn batches left a gap in the numbers, so the next batch must be the first in flight.
        self._has_hole = False
        self._pace = InFlightLimit(limits.UNDER_WAY_BYTES_MIN // self._shards)
        self.pending_bytes = 0
        self.room_bytes: float = self._pending_bytes_max  # the backpressure threshold; see `is_full`
        self.unknown_outcomes = 0
        self.is_disk_tight = False  # this node's disk is nearly full, so the leader's probably is too
        self._is_leader_full = False  # the leader reported a full disk, and has accepted nothing since that needs space

    # --- sending to the leader ----------------------------------------------------------------------------------------

    def submit(self, write: Write, now: float) -> bool:
        """Queues a write for the leader. If too many bytes are already pending, fails the write and returns False."""
        if self.pending_bytes >= self._pending_bytes_max:
            self._fail_write(write, Overloaded("too many writes of this node wait to be committed"))
            return False
        self._charged(write, now)
        exceeds_entry = write.charge_bytes > limits.ENTRY_BYTES_TARGET
        has_blocking_writes = not write.plain_count and write.tickets is not None  # they may belong to several clients
        if exceeds_entry and has_blocking_writes and len(write.commands) > 1:
            for part in self._uncharged_parts(write):
                self.submit(part, now)
        else:
            self._queue.append(write)
        return True

    def _charged(self, write: Write, submitted_at: float) -> Write:
        """Measures a write, records its submission time, and adds it to `pending_bytes`. Returns the same write."""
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
        if write.long is not None:  # its client is charged for the memory; capping the charge here lets later writes in
            write.charge_bytes = limits.ENTRY_BYTES_TARGET
        self.pending_bytes += write.charge_bytes
        return write

    def _make_long(self, write: Write) -> None:  # noqa: B027  # gateways submit no long transactions
        """Arranges for the write's transaction to be applied in steps."""

    @property
    @abstractmethod
    def _level(self) -> int: ...

    @property
    def is_full(self) -> bool:
        """True if so much is pending that new writes should wait in their connections, where they cannot time out."""
        return self.pending_bytes >= self.room_bytes

    @property
    def is_waiting(self) -> bool:
        """True if there are writes to send or batches to resend."""
        return bool(self._queue or self._again)

    @property
    def is_cutting(self) -> bool:
        """True if the queue starts with a long transaction that is not fully encoded. `next_batch` encodes one part."""
        return bool(self._queue) and self.why == FOR_ROUND and split_transactions.has_parts_left(self._queue[0])

    def queued_since(self, pending_bytes: int) -> list[Command]:
        """Returns the commands that were submitted since `pending_bytes` had this value, earlier in the same turn."""
        commands: list[Command] = []
        for write in reversed(self._queue):
            if pending_bytes >= self.pending_bytes:
                break
            pending_bytes += write.charge_bytes
            commands += write.commands
        return commands

    def send_again(self) -> None:
        """Queues all batches in flight for resending, because a link may have lost them."""
        self._again = deque(self._flying)

    def users_index(self, seq: int) -> int:
        """Returns the log index of the users' shard at which a batch's permissions were checked (`RightsCheck`).

        A resent batch carries the same index as its first copy.
        """
        batch = self._flying[seq & SEQ_MASK]
        if batch.users_index is None:
            batch.users_index = self._rights.index_for(batch.submitted_at)
        return batch.users_index

    def is_first(self, seq: int) -> bool:
        """True if this is the oldest batch in flight, so that the leader need not wait for an earlier batch."""
        return seq & SEQ_MASK == next(iter(self._flying))

    def next_batch(self, target: Target) -> tuple[int, bytes] | None:
        """Returns the seq and the encoded bytes of the next batch for the leader `target`, or None if none may be sent.

        Batches that must be resent come first. Otherwise a new batch is made from as many queued writes as fit into one
        log entry.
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
            batch = _Batch(self.last_seq + 1, SentBatch(self._journal.moment, *target, self.why))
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
            self.last_seq += 1
            self.flying_bytes += batch.charge_bytes
            return batch.seq, encoded
        self.why = FOR_ROUND
        return None

    def _fill(self, batch: _Batch) -> None:
        """Moves writes from the head of the queue into an empty batch, until the next write cannot share the batch.

        The loop runs for every write, so only the rare cases call other methods.
        """
        queue = self._queue
        taken = batch.writes
        # A leader with a full disk accepts a batch only if all of it frees space, so batch such writes separately.
        separates_removals = self.is_disk_tight or self._is_leader_full
        checked_before = self._rights.checked_before
        may_pause = True  # the entry could still pause after all the writes taken so far
        table_rows = 0
        while queue:
            write = queue[0]
            is_long = write.long is not None  # a long transaction travels alone, once all its parts are encoded
            if is_long and (taken or not self._encode_next_part(write)):
                break

            # While the write was queued, its client may have disconnected or lost a permission.
            client = write.client
            if write.is_held:
                needs_review = False  # it has already been acknowledged
            elif client is not None:
                needs_review = client.is_closed or write.submitted_at <= client.rights_changed_at
            else:
                needs_review = write.tickets is not None and write.tickets.has_changed_since(write.submitted_at)
            if needs_review and not self._review_head():
                continue

            command = write.commands[0]
            if taken:
                needs_other_users_index = taken[0].submitted_at < checked_before <= write.submitted_at
                # The leader rewrites batches of scripts but leaves other batches encoded, so do not mix the two.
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

            # Keep heavy work out of an entry that cannot pause, since it would block the loop (state/pausing.py).
            if not write.plain_count:
                kinds = map(type, write.commands)
                if may_pause:
                    may_pause = BEHIND_GATE.issuperset(kinds)
                elif not MAY_BE_HEAVY.isdisjoint(kinds):
                    break
                if type(command) in ROWS_OF:  # such a write has only one command
                    table_rows += ROWS_OF[type(command)](command)
                    if taken and table_rows > limits.MEMBER_CHANGES_MAX:
                        break

            taken.append(queue.popleft())
            batch.commands += write.commands
            batch.charge_bytes += write.charge_bytes
            if is_long:
                break

    def _encode_next_part(self, write: Write) -> bool:
        """Encodes the next part of the long transaction at the head of the queue. Returns True once all are encoded."""
        if (error := split_transactions.encode_next_part(write)) is not None:
            self._fail_write(self._queue.popleft(), error)
        return not split_transactions.has_parts_left(write)

    def _review_head(self) -> bool:
        """Checks that the client of the first queued write is still connected and still has the needed permissions.

        Returns True if the write may be sent unchanged. Otherwise the write has been failed, or split so that each
        command is checked separately.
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
        """Replaces the first queued write with one write for each of its commands."""
        singles = self._singles(self._queue.popleft())
        self._queue.extendleft(reversed(singles))

    def _encode(self, seq: int, commands: Sequence[Command], long: object = None) -> bytes | BusError:
        """Encodes commands as a batch, or returns an error if they are invalid or need a newer format version.

        The log must never contain anything that a replica cannot read, including a replica that runs the previous
        release. If `long` is a `LongTransaction`, it is logged instead of the commands.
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
        """Fails the commands that cannot be encoded, and returns the other commands to the head of the queue."""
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
        """Splits `write` into one write per command, and charges those to `pending_bytes` in its place."""
        return [self._charged(part, write.submitted_at) for part in self._uncharged_parts(write)]

    def _uncharged_parts(self, write: Write) -> Iterable[Write]:
        """Subtracts a write from `pending_bytes`, and returns one write for each of its commands."""
        self.pending_bytes -= write.charge_bytes
        return split(write, range(len(write.commands))).values()

    # --- outcomes -------------------------------------------------------------------------------------------------

    def on_proposed(self, seq: int, index: int) -> None:
        """Records that the leader proposed a batch at `index`. Fails the batch if a snapshot already covers
        that index.
        """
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
        """Handles a leader's rejection of a batch. Depending on `code`, the writes are retried or fail."""
        batch = self._flying.get(seq & SEQ_MASK)
        if batch is None:
            if code == StaleRights.code:  # the batch has timed out here, and the leader ignores the batches after it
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
            # Only the newest batch can be split and resent, because later batches would overtake any other.
            if self._is_last(batch) and _is_mixed(batch.commands):
                self._land(seq)
                self._queue.extendleft(reversed(batch.unanswered()))
                return
        self._fail(seq, _ERRORS.get(code, NotAccepted)(reason))

    def or_at_next_batch(self, done: Callable[[BusError | None], None]) -> Callable[[BusError | None], None]:
        """Returns a callback for a read index that calls `done`, unless a batch made after this call has done so.

        Such a batch calls `done` when it is applied, before its messages are delivered.
        """
        return self._later_batches.or_after(self.last_seq, done)

    def _is_last(self, batch: _Batch) -> bool:
        return batch.seq & ~IN_MEMORY == self.last_seq

    def _finish(self, batch: _Batch, results: Sequence[Reply], messages: list[int]) -> None:
        """Passes the results of an applied batch to its writes, and releases their pending bytes. Call `_land`
        first.
        """
        self.applied_seq = batch.seq & ~IN_MEMORY
        if self._later_batches.waits:
            self._later_batches.on_reached(self.applied_seq)
        while self._flying:
            oldest = next(iter(self._flying.values()))
            was_skipped = oldest.is_hidden and oldest.seq & ~IN_MEMORY <= self.applied_seq
            if not was_skipped:
                break
            self._fail(oldest.seq, OutcomeUnknown(TOO_FAR_BEHIND))  # its outcome will never arrive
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
        """Removes a batch from the batches in flight and returns it, or returns None if it is not in flight."""
        if (batch := self._flying.pop(seq & SEQ_MASK, None)) is not None:
            self.flying_bytes -= batch.charge_bytes
        return batch

    def on_entry(self, index: int, term: int) -> bool:
        """Records that an entry was applied. Returns True if writes are waiting to be sent.

        An entry of a later term proves that the batches still in flight are lost, so their writes are queued again. A
        batch that a snapshot may have hidden fails instead, because it may have been applied.
        """
        if self._at_index:
            self._at_index.pop(index, None)
        _, sent_in_term = self._target
        if self._flying and term > sent_in_term:
            self._fail_hidden()
            self._at_index.clear()
            self._take_back()
        return bool(self._queue)

    def _fail_hidden(self) -> None:
        """Fails the batches that may have been applied in a part of the log that this process has skipped."""
        for seq in [seq for seq, batch in self._flying.items() if batch.is_hidden and not batch.is_refused]:
            self._fail(seq, OutcomeUnknown(TOO_FAR_BEHIND))

    def _take_back(self, first_seq: int = 0) -> None:
        """Returns the writes of lost batches, from `first_seq` on, to the head of the queue.

        The caller must know that these batches are in no log and never will be. If a batch's rejection was lost, a
        later batch may already have been applied. The overtaken batch then fails, because a retry would reorder the
        writes.
        """
        overtaken = [seq for seq, it in self._flying.items() if first_seq <= it.seq & ~IN_MEMORY < self.applied_seq]
        for seq in overtaken:
            self._fail(seq, NotAccepted(_OVERTAKEN))
        lost = [batch for batch in self._flying.values() if batch.seq & ~IN_MEMORY >= first_seq]
        for batch in lost:
            self._land(batch.seq)
        writes = [write for batch in lost for write in batch.unanswered()]
        self._queue.extendleft(reversed(writes))

    def on_snapshot(self, index: int) -> None:
        """Handles a snapshot that replaced the log up to `index`, and may therefore hide the outcomes of batches.

        Batches known to be in the replaced entries fail with an unknown outcome. Batches whose index is not known are
        marked `is_hidden`.
        """
        self._blind_until = index
        named = {seq for seqs in self._at_index.values() for seq in seqs}
        for seq, batch in self._flying.items():
            batch.is_hidden = seq not in named
        for known in [i for i in self._at_index if i <= index]:
            for seq in self._at_index.pop(known):
                self._fail(seq, OutcomeUnknown(TOO_FAR_BEHIND))

    def on_tick(self, now: float, too_old: float, fault: BusError | None) -> None:
        """Adjusts the flow control limit, and fails the writes that were submitted at or before `too_old`.

        `fault` is the reason why nothing can be sent now, if there is one. During a fault more writes may queue up, to
        half of the memory limit for pending writes.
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
        if self._has_hole and not self._rights.is_catching_up:
            self._fail_hidden()  # the later batch that would settle them cannot be sent while they are in flight
        if self._needs_later_batch and not self._queue:
            self.submit(Write((Transaction((), ()),), lambda _: None), now)

    @property
    def _needs_later_batch(self) -> bool:
        """True if the newest batch in flight may be in a part of the log that this process has skipped.

        Only the outcome of a later batch can show that no outcome will arrive for the hidden batch. The route therefore
        sends another batch, even an empty one, and even if flow control would forbid it. Otherwise the batch's clients,
        and all clients behind them, would wait until their deadline.
        """
        return bool(self._flying) and next(reversed(self._flying.values())).is_hidden

    def _time_out(self, batch: _Batch, now: float, too_old: float, error: BusError) -> None:
        """Fails the writes of a batch that have timed out.

        The batch stays in flight while any write has time left. The failed writes are replaced with placeholders, so
        that the results still line up with the writes.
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
        """Removes a batch from the batches in flight, and fails its unanswered writes."""
        if (batch := self._land(seq)) is not None:
            for write in batch.unanswered():
                self._fail_write(write, error)

    def _fail_write(self, write: Write, error: BusError | ErrorReply) -> None:
        self.pending_bytes -= write.charge_bytes
        write.fail(error)
        self._note_refusals(write)

    def _note_refusals(self, write: Write) -> None:
        """Records a write's rejected publishes in the journal."""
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
    """The route of a node, which learns the outcomes of its batches from the node's own replica."""

    _replica: Replica
    _audience: ReceiverCounter

    _resent_seq = 0  # batches up to this seq have already been resent because of a timeout

    @property
    def _level(self) -> int:
        return self._replica.machine.level

    def _make_long(self, write: Write) -> None:
        split_transactions.make_long(write)

    def send_again(self) -> None:
        """Queues the batches in flight for resending, unless they were sent to this node itself.

        A leader's own batches cross no link and skip the duplicate check in `ForwardedWrites`, so a second copy would
        be applied twice.
        """
        if self._target[0] != self._replica.node:
            super().send_again()

    def _time_out(self, batch: _Batch, now: float, too_old: float, error: BusError) -> None:
        """Fails a batch's timed-out writes, and resends the batches that are still in flight.

        A remote leader may never have received the batch, in which case it has ignored all later batches as out of
        order.
        """
        super()._time_out(batch, now, too_old, error)
        if batch.seq & ~IN_MEMORY > self._resent_seq:
            self._resent_seq = self.last_seq  # a leader that is merely slow receives each batch at most twice
            self.send_again()

    def on_held(self, term: int, index: int) -> None:
        """Answers the writes with durability `memory` up to `index`, which a quorum holds in memory in this `term`."""
        held = [seq for logged_at, seqs in self._at_index.items() if logged_at <= index for seq in seqs]
        for seq in held:
            batch = self._flying.get(seq)
            if batch is not None and batch.sent.term == term and not batch.is_held:
                self._answer_early(batch)

    def on_applied_early(self, applied: BatchResult) -> None:
        """Answers a batch that was applied before its commit. `on_applied` is called when the batch commits."""
        if (batch := self._flying.get(applied.seq & SEQ_MASK)) is not None:
            if self._later_batches.waits:
                self._later_batches.on_reached(batch.seq & ~IN_MEMORY)
            self._answer_early(batch)
            if self._journal.is_on:
                _, messages = results_of(applied, batch.commands, self._audience)
                self._journal.add_sent(batch.seq, batch.sent, batch.writes, messages)

    def _answer_early(self, batch: _Batch) -> None:
        """Replies to a batch's publishes with durability `memory`, before the commit."""
        batch.is_held = True
        receivers = self._audience.receivers
        for write in batch.writes:
            if write.ack == MEMORY and not write.is_held:
                write.hold([Repeated(receivers(name, kind), len(some)) for name, kind, some, _ in write.commands])

    def on_applied(self, applied: BatchResult) -> None:
        """Passes the results of a committed and applied batch to its writes, which sends the replies to the clients."""
        if (batch := self._land(applied.seq)) is not None:
            marks = applied.work_marks
            if marks and marks[-1] - marks[0] > limits.MEASURED_WORK_MIN:
                _note_work(batch.writes, marks)
            results, messages = results_of(applied, batch.commands, self._audience)
            if marks and XReadGroup in map(type, batch.commands):
                for command, result in zip(batch.commands, results, strict=True):
                    if type(command) is XReadGroup and type(result) is Pairs:
                        self._counters.apps.add_entries(result[0])
            self._finish(batch, results, messages)


def results_of(
    batch: BatchResult, commands: Sequence[Command], audience: ReceiverCounter
) -> tuple[list[Reply], list[int]]:
    """Returns two lists with one item per command: the reply or BusError, and the number of messages appended."""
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
    """Converts an error reply from the state machine into the `BusError` subclass for its code."""
    code, _, reason = error.text.partition(" ")
    return _REFUSALS[code](reason)


def _note_work(writes: Sequence[Write], marks: Sequence[int]) -> None:
    """Sets each write's `work` from the batch's work marks (`BatchResult.work_marks`). Publishes have no marks."""
    start = 0
    for write in writes:
        end = start + len(write.commands) - countOf(map(type, write.commands), Publish)
        write.work = marks[end] - marks[start]
        start = end


def _is_mixed(commands: Sequence[Command]) -> bool:
    """True if some of the commands free disk space and others do not."""
    return len(set(map(frees_space, commands))) > 1
