"""Drives a node's Raft groups, one per shard, and applies the entries that they commit.

Raft itself is raft-rs, inside the Rust extension. `Replicas` drives all groups together, so that they share log flushes
and peer writes. Each `Replica` proposes entries for one shard and applies them to that shard's state machine.

A leader receives batches of writes through `submit`, and `propose` packs the batches of one turn into as few entries as
their size allows. Durability then depends on the following order of steps:

1. After each input (a tick, a message, a proposal, a read barrier or a completed flush), `advance` processes what Raft
   has ready. It queues entries and hard state for the log, and applies committed entries within the turn's budget. It
   also sends the leader's messages, which need not wait for the leader's own disk (Raft thesis, section 10.2.1).
2. At the end of the turn, the engine flushes the log once for all shards. The queued data becomes one numbered *log
   batch* (not to be confused with a batch of writes), and the log's thread makes log batches durable in order.
3. When a log batch is on disk, `Groups.persisted` releases the messages that had to wait for it, which on a follower is
   every message. Only then does a replica count itself toward the quorum for its entries.

A committed entry is therefore persisted on a quorum. Only entries with durability `memory` are applied before their
commit, which the code calls "early" (memory_acks.py).

An entry with a lot of work pauses, and each turn applies one step of it (state/work.py). Reads of the shard are blocked
at the store's *gate* meanwhile. After such an entry the replica *rests*: it applies nothing until the blocked reads
have run, because the next entry could block them again.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple, Protocol, cast

from riverbus import limits
from riverbus._native import ENTRY_CONF_CHANGE, LEADER, Groups, Log, NotLeader, ProposalDropped, Raft, Ready
from riverbus.commands import LongTransaction
from riverbus.core.consensus.batch_numbers import IS_BATCH_NUMBER
from riverbus.core.consensus.members import Electorate
from riverbus.core.consensus.prefetch import BrokenState, Prefetcher
from riverbus.core.loop.meter import ENTRY_FIXED_S, LoopMeter
from riverbus.core.ports.interfaces import Clock, Links
from riverbus.core.ports.results import AppliedEntry
from riverbus.core.state.entries import BATCH, SCRIPTS_OP, encode_entry, operations_in
from riverbus.core.state.failed_operations import PROCEDURE
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.pausing import BEHIND_GATE, MAY_BE_HEAVY, ON_TABLES, ROWS_OF
from riverbus.messages import NotAccepted, Overloaded
from riverbus.messages.peer import Proposed, Rejected

_ENTRY_FRAMING_BYTES = 32  # the approximate overhead of one entry in the log
_new = tuple.__new__  # creates a named tuple in half the time of its constructor
_ABSENT_KEY = b"unused"  # a log metadata key that never has a value


class SpeculativeEntry(NamedTuple):
    """An entry that has been applied but not yet committed. See `EarlyApplier`."""

    term: int
    applied: AppliedEntry
    hash_before: bytes


class LogBatches:
    """Hands log batches to the log's writer thread, and tracks which are on disk. All shards share one instance."""

    def __init__(self, log: Log, clock: Clock) -> None:
        """Flushes what the log has buffered so far, and blocks until that is on disk."""
        self._log = log
        self._clock = clock
        self.flushed = log.flush()  # the number of the last batch handed to the writer thread
        log.sync()
        self.completed = log.completed()  # the number of the last batch that is on disk

    def flush(self) -> None:
        """Hands everything written since the last flush to the log's thread, as one batch."""
        self.flushed = self._log.flush()

    def poll(self) -> bool:
        """Updates `completed`, and returns True if more batches are on disk. Raises LogError if the disk has failed."""
        before = self.completed
        self.completed = self._log.completed()
        return self.completed != before

    def persist_commit_indexes(self, done: Callable[[bool], None]) -> None:
        """Persists the shards' commit indexes, so that a restart replays everything that is committed now.

        `done` receives True on success, or False if the write takes longer than LOG_SYNC_WAIT_S.
        """
        self._await_batch(self._force_batch(), self._clock.time() + limits.LOG_SYNC_WAIT_S, done)

    def _force_batch(self) -> int:
        """Forces the next flush to write a batch, and returns that batch's number.

        Raft can relearn a commit index, so the log never syncs for a commit index alone and waits for other data
        instead. Deleting a key that never exists supplies such data without changing anything.
        """
        self._log.put_meta(0, _ABSENT_KEY, None)
        return self.flushed + 1

    def _await_batch(self, batch: int, deadline: float, done: Callable[[bool], None]) -> None:
        """Calls `done` with whether the batch reached the disk before the deadline.

        It polls, so that ordinary flushes need not check a list of waiters.
        """
        now = self._clock.time()
        is_on_disk = self.completed >= batch
        if is_on_disk or now >= deadline:
            done(is_on_disk)
        else:
            self._clock.schedule(now + limits.LOG_SYNC_POLL_S, partial(self._await_batch, batch, deadline, done))


class Host(Protocol):
    """The callbacks through which a replica uses its node. turn/host.py implements them."""

    replicas: Replicas
    batches: LogBatches
    meter: LoopMeter
    wants_events: Callable[[], bool]  # see `AppliedEntries.wants_events`

    def mark(self, shard: int) -> None:
        """Records that the shard has work for the end of the turn."""

    def may_apply(self, shard: int) -> bool:
        """True if this turn has budget for another entry. If not, the host calls `apply_rest` in the next turn."""

    def apply_later(self, shard: int) -> None:
        """Schedules `apply_rest` for the end of a turn, to apply the shard's waiting committed entries."""

    def on_long_entry(self) -> None:
        """Reports that an entry spans several turns. Commands that read the state before writing must wait for it."""

    def on_applied(self, replica: Replica, index: int, applied: AppliedEntry) -> None:
        """Receives the results of an entry that was just applied, in order to send replies and deliver messages.

        If `index` is above `replica.applied_index`, the entry was applied before its commit, and either `on_committed`
        or `on_rewound` follows.
        """

    def on_committed(self, replica: Replica, index: int, applied: AppliedEntry) -> None: ...

    def on_rewound(self, replica: Replica, old: StateMachine) -> None: ...

    def on_proposed(self, shard: int, seq: int, index: int) -> None: ...

    def on_rejected(self, shard: int, seq: int, code: str, reason: str) -> None: ...

    def on_read_ready(self, shard: int, context: bytes, index: int) -> None: ...

    def on_leader(self, replica: Replica) -> None: ...

    def on_handover(self, shard: int) -> None:
        """Reports that a leadership transfer has begun, before any of the transfer's messages is sent."""

    def on_snapshot_installed(self, replica: Replica, old: StateMachine) -> None: ...


class Replicas:
    """Drives the Raft groups of all replicas on a node. Pass inputs to `groups`, and then call `advance`."""

    def __init__(self, replicas: Sequence[Replica], links: Links) -> None:
        self.groups = Groups([replica.raft for replica in replicas])
        self._replicas = replicas
        self._links = links
        self._is_acting = False
        self.resting: list[Replica] = []

    def end_rests(self) -> None:
        """Lets the replicas that are resting after a long entry apply entries again. Call it after the turn's tasks.

        No rest ends while a task is still waiting at any gate, because some tasks need all gates open at once. A
        replica whose gate was closed for GATED_TICKS_MAX consecutive ticks rests until the next tick, because
        snapshots, flushes and sweeps can begin only at a tick.
        """
        if any(replica.machine.store.gate.is_awaited for replica in self._replicas):
            return
        for replica in [each for each in self.resting if each.gated_ticks < limits.GATED_TICKS_MAX]:
            self.resting.remove(replica)
            replica.wake()

    def send_persisted(self) -> None:
        """Sends the messages that were waiting for the disk. Call it before applying entries, since peers are
        waiting.
        """
        for peer, message in self.groups.outgoing():
            self._links.send(peer, message)
        self._links.flush()

    def advance(self) -> None:
        """Sends the messages that Raft has ready, and lets each replica act on its `Ready`, until no work is left."""
        if self._is_acting:
            return  # a reentrant call: the outer loop finishes the older work first, and then picks up the new work
        links, replicas = self._links, self._replicas
        while (work := self.groups.take()) is not None:
            outgoing, news = work
            for peer, message in outgoing:
                links.send(peer, message)
            if not news:
                return
            if outgoing and len(replicas) == 1 and news[0][1].committed and replicas[0].is_leader:
                links.flush()  # so that followers apply in parallel; several shards share a later write instead
            self._is_acting = True
            for shard, ready in news:
                replicas[shard].act_on(ready)
            self._is_acting = False


@dataclass(eq=False)
class Replica:
    """One shard's Raft node and state machine on this node. It proposes batches and applies committed entries."""

    shard: int
    node: int
    raft: Raft
    machine: StateMachine
    _links: Links
    _host: Host
    _take_restored: Callable[[int], StateMachine]
    state_at: Callable[[int], StateMachine]  # rebuilds the state as of a committed entry from disk
    _new_prefetcher: Callable[[StateMachine], Prefetcher]

    def __post_init__(self) -> None:
        self.prefetcher = self._new_prefetcher(self.machine)
        self.role = 0
        self.is_leader = False
        self.term = 0
        self.leader = 0  # the leader's node ID, or 0 while it is unknown
        self.applied_index = self.machine.applied_index  # the last applied committed entry; `early` may hold later ones
        self.early: deque[SpeculativeEntry] = deque()
        self.is_stalled = self._is_paused = False
        self.is_early_paused = False  # a snapshot is waiting for a state without uncommitted entries
        # (index, running hash) for every HASH_EVERY-th entry.
        self.hashes: deque[tuple[int, bytes]] = deque(maxlen=limits.HASHES_MAX)
        self.applied_term = 0  # the term of the entry at `applied_index`
        self.logged_bytes = 0  # bytes of entries applied since startup, which determine when a snapshot is due
        self.has_committed_in_term = False
        self.proposed_index = 0  # the index of the last entry that this replica proposed
        # On the leader: for each peer, the last entry with a batch from that peer.
        self.proposed_for: dict[int, int] = {}
        self.electorate = self._read_electorate()
        self._former: set[int] = set()  # the peers before the last membership change
        self._changed_in = 0  # the log batch that contains that change
        self._committed: deque[tuple[int, int, int, bytes]] = deque()  # committed entries that are not applied yet
        self._committed_bytes = 0
        self._may_step = False  # a paused entry continues only at the end of a turn
        self.gated_ticks = 0  # the number of consecutive ticks at which an entry was paused
        self.submitted: list[tuple[int | None, int, bytes]] = []
        self.has_scripts = False  # `submitted` contains scripts; see drafting.py
        self.may_have_large = False  # `submitted` may contain a large batch; see large_writes.py
        self.large_index = 0  # the index of the last large entry that this replica proposed in this term
        self._wants_clock_entry = False
        self.is_transferring = False  # leadership is being transferred, and Raft accepts no proposals meanwhile

    @property
    def awaits_batch(self) -> int:
        """The number of the last log batch that contains data from this replica."""
        return self._host.replicas.groups.awaited_batch(self.shard)

    @property
    def relied_on(self) -> set[int]:
        """The peers whose votes may count. This includes former peers until the membership change is on this disk."""
        is_on_disk = self._host.batches.completed >= self._changed_in
        return self.electorate.peers if is_on_disk else self.electorate.peers | self._former

    @property
    def is_alone(self) -> bool:
        """True if this replica is the only voter, so that no other node is guaranteed to have the shard's data."""
        return self.electorate.halves == ((self.node,),)

    @property
    def running_hash(self) -> bytes:
        """The running hash of the state at `applied_index`, excluding entries that were applied before their commit."""
        return self.early[0].hash_before if self.early else self.machine.running_hash

    # --- inputs -----------------------------------------------------------------------------------------------------

    def submit(self, peer: int | None, seq: int, batch: bytes) -> None:
        """Queues a batch to be proposed at the end of the turn. `peer` is the node that forwarded it, or else None."""
        self.submitted.append((peer, seq, batch))
        self.has_scripts |= batch.startswith(SCRIPTS_OP, BATCH.size)
        self.may_have_large |= len(batch) >= limits.LARGE_WRITE_BYTES

    def want_clock_entry(self) -> None:
        """Requests an empty entry if there is nothing else to propose, since only an entry's timestamp expires data."""
        self._wants_clock_entry = True

    @property
    def has_submitted(self) -> bool:
        """True if there is something to propose now."""
        return not self.is_transferring and (bool(self.submitted) or self._wants_clock_entry)

    def propose(self, time_ms: int, count: int, is_one_entry: bool = False) -> None:
        """Proposes the first `count` submitted batches, in order of arrival, as entries of about ENTRY_BYTES_TARGET.

        If there are no batches, it proposes one empty entry. The caller must call `Replicas.advance` afterwards.
        """
        self._host.replicas.groups.touch(self.shard)
        submitted, self.submitted = self.submitted[:count], self.submitted[count:]
        self._wants_clock_entry = False  # any entry has a timestamp
        while len(submitted) > 1 and not is_one_entry:
            fitting = count_for_entry(submitted)
            if fitting == len(submitted):
                break
            self._propose_entry(time_ms, submitted[:fitting])
            submitted = submitted[fitting:]
        self._propose_entry(time_ms, submitted)
        if not self.submitted:
            self.may_have_large = False

    def propose_ahead(self, time_ms: int, batch: bytes) -> None:
        """Proposes one of the leader's own batches as an entry, ahead of all submitted batches."""
        self._host.replicas.groups.touch(self.shard)
        self._propose_entry(time_ms, [(None, 0, batch)])

    def _propose_entry(self, time_ms: int, submitted: list[tuple[int | None, int, bytes]]) -> None:
        """Proposes batches as one entry, and tells their senders the entry's index, or that the batches were
        rejected.
        """
        try:
            index, _ = self.raft.propose(encode_entry(time_ms, [batch for _, _, batch in submitted]))
        except NotLeader:
            self.reject(submitted, NotAccepted.code, "this node no longer leads the shard")
            return
        except ProposalDropped:
            self.reject(submitted, Overloaded.code, "too much is waiting to be replicated")
            return
        self.proposed_index = index
        for peer, seq, batch in submitted:
            if self.may_have_large and len(batch) >= limits.LARGE_WRITE_BYTES:
                self.large_index = index
            if peer is None:
                if not seq & IS_BATCH_NUMBER:  # otherwise the batch belongs to a gateway
                    self._host.on_proposed(self.shard, seq, index)
            else:
                self.proposed_for[peer] = index
                self._links.send(peer, Proposed(self.shard, seq, index, self.term))

    def transfer(self, peer: int) -> None:
        """Transfers leadership to a peer as soon as that peer has the whole log. Submitted batches wait meanwhile."""
        self.raft.transfer(peer)
        self.is_transferring = True
        self._host.on_handover(self.shard)
        self._host.mark(self.shard)
        self.advance()

    def on_peer_down(self, peer: int) -> None:
        """Reports a lost link to Raft. If the peer was the leader, the replica then has no known leader."""
        self.raft.report(peer, "unreachable")
        # A leader waits for a status report on any snapshot that it sent, and the report may be lost with the link.
        self.raft.report(peer, "snapshot_failed")
        self._abort_transfer_to(peer)
        self.advance()

    def _abort_transfer_to(self, peer: int) -> None:
        """Aborts a leadership transfer to this peer, so that writes need not wait for Raft's timeout."""
        is_successor = self.is_transferring and self.raft.status()["transferee"] == peer
        may_lead_on = self.node in self.electorate.halves[0]
        if is_successor and may_lead_on:
            self.raft.transfer(self.node)  # Raft treats a transfer to the current leader as an abort

    @property
    def needs_ticks(self) -> bool:
        return self.is_transferring or self.gated_ticks > 0

    def after_tick(self) -> None:
        """Counts the ticks that a paused entry has lasted, and detects an abandoned leadership transfer."""
        self.gated_ticks = self.gated_ticks + 1 if self.machine.store.is_midway else 0
        # Raft silently abandons a transfer after an election timeout, and this replica then remains the leader.
        if self.is_transferring and self.raft.status()["transferee"] is None:
            self.is_transferring = False

    def reject(self, submitted: list[tuple[int | None, int, bytes]], code: str, reason: str) -> None:
        """Tells the senders of these batches that the batches were not proposed."""
        for peer, seq, _ in submitted:
            if peer is None:
                self._host.on_rejected(self.shard, seq, code, reason)
            else:
                self._links.send(peer, Rejected(self.shard, seq, code, reason))

    def advance(self) -> None:
        """Processes what this replica's Raft node has ready. Call it after passing an input directly to `raft`."""
        self._host.replicas.groups.touch(self.shard)
        self._host.replicas.advance()

    def stall(self) -> None:
        """Stops applying entries until `resume`. New entries are still logged and acknowledged, and wait on disk."""
        self.is_stalled = True
        self._pause_or_go_on()

    def resume(self) -> None:
        self.is_stalled = False
        self.apply_rest()

    def _pause_or_go_on(self) -> None:
        """Pauses Raft's delivery of committed entries while the replica is stalled or far behind, or else
        resumes it.
        """
        self._is_paused = self.is_stalled or self._committed_bytes > limits.UNAPPLIED_BYTES_MAX
        self.raft.pause_apply(self._is_paused)

    @property
    def is_resting(self) -> bool:
        return self in self._host.replicas.resting

    def wake(self) -> None:
        """Schedules the entries that were committed while the replica was resting after a long entry."""
        if self._committed:
            self._host.apply_later(self.shard)

    def apply_rest(self) -> None:
        """Continues applying the committed entries that had to wait, including the next step of a paused entry."""
        self._may_step = True
        self._apply([])
        self._may_step = False
        self.prefetcher.look_ahead()
        self.advance()

    # --- what Raft has ready ------------------------------------------------------------------------------------------

    def act_on(self, ready: Ready) -> None:
        """Processes one `Ready` from Raft: a snapshot, a role change, committed entries and read indexes, in that
        order.
        """
        if (snapshot := ready.snapshot) is not None:
            self._install(snapshot[0])
        if ready.leader != self.leader or ready.role != self.role or ready.term != self.term:
            self._become(ready.role, ready.term, ready.leader)
        if committed := ready.committed:
            self._apply(committed)
        for index, context in ready.read_states:
            self._host.on_read_ready(self.shard, context, index)

    def _become(self, role: int, term: int, leader: int) -> None:
        """Adopts a new role, term or leader, and rejects the submitted batches that can no longer be proposed."""
        is_new = term != self.term
        if is_new:
            self.has_committed_in_term = False
            self.proposed_for.clear()
            self.large_index = 0
            # Another leader's entry may take the index that the draft was made for.
            self.machine.keyspace.install_draft = None
        self.role, self.term, self.leader = role, term, leader
        self._check_term()
        self.is_leader = role == LEADER
        self.is_transferring = False
        if self.submitted and (is_new or not self.is_leader):  # a batch is valid for one term; see route.py
            submitted, self.submitted = self.submitted, []
            self.reject(submitted, NotAccepted.code, "this node no longer leads the shard")
        self._host.on_leader(self)

    def _apply(self, newly_committed: list[tuple[int, int, int, bytes]]) -> None:
        """Queues newly committed entries, and applies as many queued entries as this turn's budget allows."""
        committed = self._committed
        host = self._host
        meter = host.meter
        started = meter.clock()
        index_before = self.applied_index
        committed += newly_committed
        for _, _, _, data in newly_committed:
            self._committed_bytes += len(data)
        while committed:
            # A replica that is far behind ignores the budget. That delays its acknowledgements and slows the leader.
            is_far_behind = self._committed_bytes > limits.UNAPPLIED_BYTES_MAX
            has_room = host.may_apply(self.shard) or is_far_behind
            if not has_room or self.is_stalled or self in host.replicas.resting:
                break

            # An ordinary entry stays in the queue until its last step has been applied.
            index, term, kind, data = committed[0]
            was_paused = self.machine.paused is not None
            is_conf_change = kind == ENTRY_CONF_CHANGE  # check the kind: leaving a joint configuration has no data
            applied = None
            if not self.early and not is_conf_change:
                may_need_disk = self.prefetcher.catalog.has_cold and not was_paused
                if may_need_disk and not self.prefetcher.is_ready(index, data):
                    break
                applied = self._step(index, term, data)
                if applied is None:
                    break

            committed.popleft()
            self._committed_bytes -= len(data)
            assert index == self.applied_index + 1, f"shard {self.shard}: {index} follows {self.applied_index}"
            self.applied_index, self.applied_term = index, term
            self.logged_bytes += len(data) + _ENTRY_FRAMING_BYTES
            if term == self.term:
                self.has_committed_in_term = True
            if is_conf_change:
                self._change_members(index, kind, data)
                self.electorate = self._read_electorate()
                data = b""  # the state machine sees an empty entry

            if applied is not None:
                host.on_applied(self, index, applied)
            elif self.early and self.early[0].term == term:  # this same entry was already applied early
                self.machine.early_count -= 1
                host.on_committed(self, index, self.early.popleft().applied)
            elif not self._apply_at_once(index, term, kind, data):
                continue
            if was_paused:
                self._begin_rest()
            if not index % limits.HASH_EVERY:
                self.hashes.append((index, self.running_hash))
        fixed_s = ENTRY_FIXED_S * (self.applied_index - index_before)
        meter.applying_s += max(0.0, meter.clock() - started - fixed_s)
        self.raft.applied(self.applied_index)
        if committed or self._is_paused:
            self._pause_or_go_on()

    def _apply_at_once(self, index: int, term: int, kind: int, data: bytes) -> bool:
        """Applies a membership change, or an entry that displaced the entries applied early, in a single step.

        Returns False if the entry ran into damaged data. The state has then been rebuilt, and the entry is back in the
        queue.
        """
        if self.early:
            self._rewind(index - 1)
        try:
            applied = self.prefetcher.apply(index, data, self._host.wants_events())
        except BrokenState:
            self._committed.appendleft((index, term, kind, data))
            self._committed_bytes += len(data)
            self.applied_index -= 1
            self._rewind(self.applied_index)
            return False
        except BaseException as error:
            self._name_failure(error, term)
            raise
        self._host.on_applied(self, index, applied)
        return True

    def _change_members(self, index: int, kind: int, data: bytes) -> None:
        """Passes a committed membership change to Raft, and remembers the former peers until the change is on disk."""
        self._former = self.relied_on
        self._changed_in = self._host.batches.flushed + 1
        self.raft.apply_conf(index, kind, data)

    def _begin_rest(self) -> None:
        """Unblocks reads after a long entry, and holds back the next entry until those reads have run."""
        self._host.replicas.resting.append(self)
        self.machine.store.gate.open()
        self._host.mark(self.shard)

    def _step(self, index: int, term: int, data: bytes) -> AppliedEntry | None:
        """Applies the first or the next step of an entry. Returns the result after the last step, and None
        before that.
        """
        machine, prefetcher, host = self.machine, self.prefetcher, self._host
        has_paused = machine.paused is not None
        if has_paused and not self._may_step:
            host.apply_later(self.shard)
            return None
        applier = prefetcher if has_paused or prefetcher.catalog.has_cold else machine
        try:
            applied = applier.step(index, data, host.wants_events())
        except BrokenState:
            self._rewind(self.applied_index)
            machine.store.gate.open()
            host.apply_later(self.shard)
            return None
        except BaseException as error:
            self._name_failure(error, term)
            raise
        if applied is None:
            self._may_step = False
            host.on_long_entry()
            if prefetcher.is_advancing:  # otherwise the prefetch job requests a turn when it finishes
                host.apply_later(self.shard)
        return applied

    def _name_failure(self, error: BaseException, term: int) -> None:
        """Adds a note for the operator to an exception that a bug raised while an entry was being applied."""
        if (failure := self.machine.failure) is not None:
            entry = failure.describe(self.shard, term)
            error.add_note(f"an entry can't be applied: {entry}. If that happens again, see {PROCEDURE}")

    @property
    def may_apply_early(self) -> bool:
        """True if the next entry may be applied now, before its commit.

        Any entry can put pending channel rules into force, but the node acts on new rules only at the commit. Nothing
        more is applied early after such an entry.
        """
        if self._committed or self.is_stalled or (self.early and self.early[-1].applied.has_new_rules):
            return False
        return self._host.may_apply(self.shard)

    def apply_early(self, index: int, data: bytes) -> bool:
        """Applies an entry before its commit.

        Returns False if the entry failed partway. The state has then been rebuilt without any uncommitted entries.
        """
        meter = self._host.meter
        started = meter.clock()
        before = self.machine.running_hash
        try:
            applied = self.prefetcher.apply(index, data, self._host.wants_events())
        except BrokenState:
            self._rewind(self.applied_index)
            return False
        except BaseException as error:
            self._name_failure(error, self.term)
            raise
        self.early.append(_new(SpeculativeEntry, (self.term, applied, before)))
        self.machine.early_count += 1
        self._host.on_applied(self, index, applied)
        meter.applying_s += max(0.0, meter.clock() - started - ENTRY_FIXED_S)
        return True

    def replace_machine(self, machine: StateMachine) -> StateMachine:
        """Makes `machine` the replica's state machine, and returns the previous one."""
        old = self.machine
        self.machine = machine
        self.prefetcher = self._new_prefetcher(machine)
        old.keyspace.install_draft = None  # break a reference cycle
        return old

    def _rewind(self, index: int) -> None:
        """Rebuilds the state as of `index` from disk, which takes as long as a restart.

        This is needed when an entry failed partway, or when entries that were applied early were lost because a
        majority of the nodes lost their memory.
        """
        old = self.replace_machine(self.state_at(index))
        if self.early and self.machine.catalog.quarantine is None:
            assert self.machine.running_hash == self.early[0].hash_before, (
                "the state from the disk must equal the one that it replaces"
            )
        self.early.clear()
        self._host.on_rewound(self, old)

    def take_copy(self, machine: StateMachine, changes: list[tuple[int, int, bytes]]) -> None:
        """Adopts a peer's state as of a committed entry. `changes` are the unapplied membership changes up to there."""
        for change in changes:
            self._change_members(*change)
        self._install(machine.applied_index, machine)
        self.apply_rest()

    def _install(self, index: int, machine: StateMachine | None = None) -> None:
        """Replaces the state with `machine`, or else with the restored snapshot that Raft has accepted at `index`."""
        old = self.replace_machine(machine or self._take_restored(index))
        self.hashes.clear()  # these hashes describe the old state
        self.early.clear()
        while self._committed and self._committed[0][0] <= index:  # the snapshot already includes these entries
            self._committed_bytes -= len(self._committed.popleft()[3])
        self._pause_or_go_on()
        self.raft.applied(index)
        self.applied_index = index
        self.electorate = self._read_electorate()
        self._check_term()
        assert self.machine.applied_index == index, "a snapshot's state must be at the snapshot's index"
        self._host.on_snapshot_installed(self, old)

    def _check_term(self) -> None:
        """Sets `has_committed_in_term` if Raft has committed in this term and all committed entries are applied.

        `_apply` alone would not suffice: the term's first entry may have arrived inside a snapshot, and the next entry
        may not come for a long time.
        """
        status = self.raft.status()
        if status["has_committed_in_term"] and status["commit"] == self.applied_index:
            self.has_committed_in_term = True

    def _read_electorate(self) -> Electorate:
        status = self.raft.status()
        voters, outgoing, learners = (
            tuple(sorted(cast("list[int]", status[name]))) for name in ("voters", "voters_outgoing", "learners")
        )
        return Electorate((voters, outgoing) if outgoing else (voters,), learners)

    def invariants(self) -> None:
        assert self.machine.applied_index - self.applied_index == len(self.early) == self.machine.early_count
        assert self.is_leader or not self.submitted
        assert self.is_leader == (self.leader == self.node)


def count_for_entry(submitted: Sequence[tuple[int | None, int, bytes]]) -> int:
    """Returns how many of the leading batches go into one entry.

    Besides respecting the size limit, the entry must be able to pause wherever it may do heavy work (state/pausing.py).
    """
    size = rows = 0
    may_pause = True
    for at, (_, _, batch) in enumerate(submitted):
        size += len(batch)
        if size > limits.ENTRY_BYTES_TARGET:
            return at or 1
        operations = operations_in(batch)
        kinds = set(map(type, operations))
        if kinds & ON_TABLES:  # these operations cannot pause, and every gateway may have sent some
            rows += sum([ROWS_OF[type(op)](op) for op in operations if type(op) in ROWS_OF])
            if rows > limits.MEMBER_CHANGES_MAX:
                return at or 1
        could_hold_up_turn = not may_pause and not MAY_BE_HEAVY.isdisjoint(kinds)
        if LongTransaction in kinds or could_hold_up_turn:
            return at or 1
        may_pause = may_pause and kinds <= BEHIND_GATE
    return len(submitted)
