"""Group commit: delays writes briefly so that many of them share one Raft round, and then forwards or proposes them.

A log entry, an fsync and a peer message cost nearly the same for one write as for a hundred. `GroupCommit` therefore
makes new writes wait in two phases:

1. They wait for the commit in flight to finish, for at most COMMIT_WAIT_S.
2. They "linger" until as many writes have arrived as the last commit contained, for at most LINGER_S. If more than that
   have arrived, the load is growing, so they linger until a turn passes without new writes.

For example, if the last commit answered 50 clients, the leader expects about 50 new writes soon, and does not start a
round for the first three. Writes that add up to COMMIT_BYTES skip both phases.

If nothing arrived during a large commit, all its clients were waiting for their replies. The next commit then lingers
for up to LONG_LINGER_S, because otherwise the clients would split into two groups that alternate. Gateways collect
their writes in the same way. For the same reason, gateway writes that arrive during a commit are added to the number
expected.

`ShardTurns` acts on the decision for each shard that has work: it sends queued writes to their leaders, and proposes
entries where this node leads. replica.py describes the steps that follow.

The timer and the check for the end of a wait must use the same stored deadline. If the deadline were computed twice,
the two values could differ, and the wait would never end.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from riverbus import limits
from riverbus.core.consensus.batch_numbers import (
    batch_number_of,
)
from riverbus.core.consensus.clocks import Clocks
from riverbus.core.consensus.disk_watch import DiskWatch
from riverbus.core.consensus.drafting import Drafter
from riverbus.core.consensus.evictor import Evictor
from riverbus.core.consensus.large_writes import RaftClock, count_to_propose
from riverbus.core.consensus.latencies import Latencies
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.reachability import Deadline, PeerReachability, leader_fault, missing_majority
from riverbus.core.consensus.replica import Replicas
from riverbus.core.consensus.shard import Shard
from riverbus.core.journal.journal import FOR_LEADER
from riverbus.core.loop.timers import Timer, Timers
from riverbus.core.ports.interfaces import Links
from riverbus.messages.peer import CheckedForward

_IDLE_TICKS = 10  # an idle shard is checked once per this many ticks


class GroupCommit:
    """Counts arriving writes, and decides whether the next commit should wait for more. `touch` requests a turn."""

    def __init__(self, timers: Timers, touch: Callable[[], None]) -> None:
        self._timers = timers
        self._touch = touch
        self._has_arrivals = False  # writes have arrived in this turn
        self._arrivals = 0  # writes that have arrived since the last commit began
        self._forwarded_bytes = 0  # the size of the forwarded writes among them
        self._expected = 0
        self._batched = 0  # how many of the arrivals came in gateways' batches
        self._overlapping = 0  # how many of the gateways' writes arrived during the commit in flight
        self._is_quiet = False  # nothing arrived while the last commit was in flight
        self._is_in_memory = False  # see `on_begun`; such commits do not each need a flush, so they may be smaller
        self._is_long = False  # the latest linger was allowed LONG_LINGER_S
        self._backoff_until = 0.0  # after a useless long linger, no long linger starts before this time
        self._linger_until: float | None = None  # when the waiting writes are released, however few they are
        self._overdue_at = 0.0  # when the wait for the commit in flight times out
        self._timer: Timer | None = None  # ends the current wait

    def on_arrival(self, count: int = 1, forwarded_bytes: int = 0) -> None:
        """Counts new writes, local or forwarded by another node, toward the next commit.

        Writes are counted rather than batches, because the same clients may fill one batch now and three next time.
        """
        self._has_arrivals = True
        self._arrivals += count
        self._forwarded_bytes += forwarded_bytes

    def on_batch(self, count: int, size: int) -> None:
        """Counts the writes in a gateway's batch toward the next commit.

        Unlike `on_arrival`, this causes no wait for one more turn, because the writes already waited in the gateway.
        """
        self._arrivals += count
        self._batched += count
        self._forwarded_bytes += size

    def on_begun(self, now: float, is_in_memory: bool = False) -> None:
        """Records the start of a commit, for which the next commit waits up to COMMIT_WAIT_S.

        `is_in_memory` means that the commit's shard has channels with durability `memory`.
        """
        self._overdue_at = now + limits.COMMIT_WAIT_S
        self._is_in_memory = is_in_memory

    @property
    def is_lingering(self) -> bool:
        """True if the next commit is waiting for more writes (phase 2), rather than for the commit in flight."""
        return self._linger_until is not None

    def is_waiting(self, now: float, is_settled: bool, queued_bytes: int = 0) -> bool:
        """True if the collected writes should wait longer. Otherwise the counts are reset for the next commit.

        Call it once at the end of a turn. If it returns True, it has requested the turn in which the wait ends.
        `is_settled` means that everything proposed has been applied. `queued_bytes` is the size of this node's queued
        writes.
        """
        are_still_arriving = self._has_arrivals
        self._has_arrivals = False
        if not self._arrivals:
            return False
        has_room = queued_bytes + self._forwarded_bytes < limits.COMMIT_BYTES

        # Phase 1: wait for the commit in flight.
        is_commit_in_flight = not is_settled and now < self._overdue_at
        if has_room and is_commit_in_flight:
            are_all_from_gateways = self._batched == self._arrivals
            if are_all_from_gateways and not self._is_in_memory:
                self._overlapping = self._batched
            else:
                if self._is_quiet and self._is_in_memory:
                    self._expected //= 2  # in a steady stream, expecting as many again would keep commits slow
                self._is_quiet = False
            self._linger_until = None
            return self._wait_until(self._overdue_at)

        # Phase 2: wait for as many writes as the last commit had. If more have come, wait for a turn without any.
        if has_room:
            if self._linger_until is None:
                self._expected += self._overlapping
                self._overlapping = 0
                self._is_long = self._is_quiet and self._are_clients_returning(now)
                linger_s = limits.LONG_LINGER_S if self._is_long else limits.LINGER_S
                self._linger_until = now + linger_s
            has_time = now < self._linger_until
            are_writes_missing = self._arrivals < self._expected
            if has_time and are_writes_missing:
                return self._wait_until(self._linger_until)
            if has_time and are_still_arriving and self._arrivals > self._expected:
                self._touch()
                return True
            if self._is_long and are_writes_missing:  # the long linger did not bring the expected writes
                self._backoff_until = now + limits.LONG_LINGER_BACKOFF_S

        # Release the writes. The next commit expects the same number.
        self._expected = self._arrivals
        self._arrivals = self._batched = self._overlapping = self._forwarded_bytes = 0
        self._linger_until = None
        self._is_quiet = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        return False

    def _are_clients_returning(self, now: float) -> bool:
        """True if some clients of a recent large commit have probably not sent their next write yet.

        This is a heuristic: one client that varies the size of its pipelines looks the same.
        """
        is_recent = self._backoff_until <= now < self._overdue_at + limits.COMMIT_WAIT_S
        return is_recent and self._arrivals < self._expected and self._expected >= limits.LONG_LINGER_WRITES_MIN

    def _wait_until(self, at: float) -> bool:
        """Sets the timer to request a turn at the time `at`, and returns True.

        Any previous timer is canceled, because it would wake the node needlessly.
        """
        if self._timer is not None:
            if self._timer.at == at:
                return True
            self._timer.cancel()
        self._timer = self._timers.schedule(at, self._touch)
        return True


@dataclass(eq=False)
class ShardTurns:
    """Runs the shards' work at the end of each turn and at each tick. A shard that is not marked costs almost
    nothing.
    """

    _shards: Sequence[Shard]
    _drafters: Sequence[Drafter]
    _evictors: Sequence[Evictor]
    _replicas: Replicas
    _members: Members
    _links: Links
    _clocks: Clocks
    _timers: Timers
    _disk: DiskWatch
    contact: PeerReachability
    _latencies: Latencies
    pauses_writes: Callable[[Shard], bool]  # see cluster/full_leader.py
    _touch: Callable[[], None]  # requests another turn

    def __post_init__(self) -> None:
        self.group_commit = GroupCommit(self._timers, self._touch)
        self.raft_clock = RaftClock()
        self.deadline = Deadline(limits.CUT_OFF_S)
        self.dirty: set[int] = set()  # the shards that have work to do at the end of this turn
        self._busy = set(range(len(self._shards)))  # the shards that the next tick must check
        self._ticks = 0
        self._proposed_bytes = 0  # reported to `DiskWatch` only after all shards have proposed, so that none starves
        self._holds_forwards = False  # writes for remote leaders are being held until the next turn

    def mark(self, number: int) -> None:
        """Records that a shard has work for the end of this turn and for the next tick, and requests a turn."""
        self.dirty.add(number)
        self._busy.add(number)
        self._touch()

    @property
    def has_majority(self) -> bool:
        return not missing_majority([shard.replica for shard in self._shards], self._members, self.contact)

    def on_peer_up(self, peer: int) -> None:
        """Handles a new link to a peer. Batches for shards that the peer may lead are resent, since they may be
        lost.
        """
        self.contact.silent_ticks[peer] = 0
        if self.has_majority:
            self.deadline.reached_at = self._timers.now
        for shard in self._shards:
            if not shard.replica.is_leader and shard.replica.leader in (peer, 0):
                shard.route.send_again()
            self.mark(shard.number)

    def on_large_frame(self, peer: int) -> None:
        """Treats an arriving large frame as a sign that the peer is alive, since its heartbeats are queued
        behind it.
        """
        self.contact.silent_ticks[peer] = 0
        self.raft_clock.on_large_write()

    def on_large_entry(self, shard: Shard) -> None:
        """Records that a shard applied a large entry, and extends the timeouts because more may follow from any
        node.
        """
        shard.large_ticks = limits.LARGE_WRITE_TICKS
        self.raft_clock.on_large_write()
        self.mark(shard.number)

    def on_tick(self, flushed_batch: int, completed_batch: int) -> None:
        """Ticks the Raft groups, and runs the timeouts and snapshots of the busy shards and of some idle shards.

        The arguments are the numbers of the log's last flushed batch and of its last batch on disk.
        """
        now = self._timers.now
        self._ticks += 1
        is_counted = self.raft_clock.tick(now)
        if is_counted:
            self.contact.on_tick()
        self.deadline.on_tick(now, self.has_majority)
        busy, self._busy = self._busy, set()
        idle_ticks = 1 if self._latencies.flush_s else _IDLE_TICKS  # slow disks also delay heartbeat responses
        busy.update(range(-self._ticks % idle_ticks, len(self._shards), idle_ticks))
        shards = [self._shards[number] for number in sorted(busy)]
        skipping = {shard.number for shard in shards if shard.before_tick()}
        skipping.update(shard.number for shard in self._shards if shard.promise.is_running)  # it must not campaign
        if not is_counted:  # shards without a leader still tick at full speed
            skipping.update(shard.number for shard in self._shards if shard.replica.leader)
        self._replicas.groups.tick(skipping)
        self._replicas.advance()
        # Begin one snapshot at a time. Many shards are due together, and a slice of each would make every turn long.
        may_begin = all(shard.keeper.writer is None for shard in shards)
        for shard in shards:
            fault = leader_fault(shard.replica, self._members, self.contact)
            shard.on_tick(now, self.deadline.too_old, fault, flushed_batch, completed_batch, may_begin)
            may_begin = may_begin and shard.keeper.writer is None
            if shard.has_turn:
                self.mark(shard.number)
            elif shard.is_awaited:
                self._busy.add(shard.number)
        since = now - self.deadline.wait_s
        busy_times = [shard.busy_time for shard in self._shards if shard.busy_time.until > since]
        self.deadline.busy_s = max([each.extension_s(now, since) for each in busy_times]) if busy_times else 0.0

    def end(self) -> None:
        """Ends the turn: forwards or proposes the writes of the marked shards, unless they should wait for more
        writes.
        """
        dirty = sorted(self.dirty)
        is_settled = True  # everything that this node proposed has been applied
        has_forwards = False
        queued_bytes = 0
        for number in dirty:
            shard = self._shards[number]
            replica, route = shard.replica, shard.route
            open_entries = replica.proposed_index - replica.applied_index
            if is_settled and open_entries > 0:  # a few may be uncommitted if they were applied early
                is_settled = open_entries <= len(replica.early) <= limits.EARLY_COMMITS_MAX
            if self._drafters[number].is_busy:
                is_settled = False
            if replica.is_leader:
                queued_bytes += route.pending_bytes - route.flying_bytes
            elif route.is_waiting:
                has_forwards = True
        holds_own = self.group_commit.is_waiting(self._timers.now, is_settled, queued_bytes)
        # Forwarded writes linger at their leader, so here they wait only one turn, in order to share a batch.
        self._holds_forwards = has_forwards and not self._holds_forwards
        if self._holds_forwards:
            self._touch()
        for number in dirty:
            shard = self._shards[number]
            is_held = holds_own if shard.replica.is_leader else self._holds_forwards
            if not is_held or self._drafters[number].is_busy:
                self.dirty.remove(number)
                self._end_one(shard)
            elif shard.barriers.gathering is not None and shard.read_indexes.needs_no_round:
                self._ask_read_index(shard)  # this read needs no messages, so it gains nothing by waiting
        if self._proposed_bytes:
            self._disk.on_logged(self._proposed_bytes)
            self._proposed_bytes = 0
        self._replicas.advance()

    def _ask_read_index(self, shard: Shard) -> None:
        shard.barriers.submit(self._timers.now)
        shard.early.hurry()
        shard.replica.advance()

    def _end_one(self, shard: Shard) -> None:
        """Does one shard's work for this turn: sends writes, requests a read index, proposes, and advances
        snapshots.
        """
        replica = shard.replica
        if shard.route.is_waiting and not replica.is_transferring:
            self._flush_route(shard)
            if shard.route.is_cutting:
                self.mark(shard.number)
        if shard.barriers.gathering is not None:
            self._ask_read_index(shard)
        may_propose = replica.has_submitted and self._disk.may_propose
        count = len(replica.submitted)
        if replica.may_have_large and count:
            count = count_to_propose(replica, shard.route.request_budget.size // 2)
            may_propose = may_propose and count > 0  # if not, `on_large_entry` requests a turn later
        time_ms = self._clocks.stamp(shard.number) if may_propose else None
        evictor = self._evictors[shard.number]
        if evictor.is_on and time_ms is not None and count and not self._drafters[shard.number].has_begun:
            count = evictor.admit(count, time_ms)
            if not count:  # the next applied entry, or the evictor, requests a turn
                time_ms = None
        if time_ms is not None:
            if replica.has_scripts:
                self._propose_scripts(shard, time_ms, count)
            else:
                self._propose(shard, time_ms, count)
        is_writing_snapshot = shard.keeper.writer is not None and shard.keeper.is_busy
        if shard.install.has_work or is_writing_snapshot:
            shard.keeper.on_turn()
            shard.install.on_turn()
            self.mark(shard.number)

    def _propose_scripts(self, shard: Shard, time_ms: int, count_max: int) -> None:
        """Continues running a shard's submitted scripts on a draft (drafting.py), and proposes the entry when ready."""
        drafter = self._drafters[shard.number]
        proposal = drafter.advance(time_ms, count_max)
        if proposal is not None and self._propose(shard, *proposal, is_one_entry=True):
            drafter.reset()
        else:
            self.dirty.add(shard.number)

    def _propose(self, shard: Shard, time_ms: int, count: int, is_one_entry: bool = False) -> bool:
        """Proposes the first `count` submitted batches.

        Returns False if this node is the only voter and must first check the data on its disk (damage_check.py).
        """
        replica = shard.replica
        if replica.prefetcher.catalog.has_cold and replica.is_alone:
            if (passed := shard.screen.passed(time_ms)) is None:
                return False
            if is_one_entry and passed < count:  # leftover replies would be paired with the next draft's effects
                self.mark(shard.number)
                return False
            count = min(count, passed)
        if self._disk.is_tight:
            self._proposed_bytes += sum(len(batch) for _, _, batch in replica.submitted[:count])
        self.group_commit.on_begun(self._timers.now, shard.memory_acks.is_on)
        if replica.may_have_large:
            self.raft_clock.on_large_write()
        replica.propose(time_ms, count, is_one_entry)
        if self._evictors[shard.number].is_on:
            self._evictors[shard.number].on_proposed(self._drafters[shard.number].added_bytes)
        if replica.submitted:
            self.mark(shard.number)
        return True

    def _flush_route(self, shard: Shard) -> None:
        """Sends the queued writes to the shard's leader, which may be this node.

        Without a reachable leader, the writes stay queued until their deadline. They also stay queued on a follower
        that has not caught up, because a snapshot could hide their outcome from that follower.
        """
        route, replica = shard.route, shard.replica
        route.is_disk_tight = self._disk.is_tight or self._disk.is_refusing
        if replica.is_leader and self._disk.is_full and self.pauses_writes(shard):
            route.why = FOR_LEADER
        elif replica.is_leader:
            target = (replica.node, replica.term)
            while (batch := route.next_batch(target)) is not None:
                seq, data = batch
                refusal = self._disk.refusal(data) if self._disk.is_refusing else None
                if refusal is not None:
                    route.on_rejected(seq, refusal.code, refusal.args[0])
                else:
                    replica.submit(None, seq, data)
        elif shard.is_current and replica.leader and self._links.is_up(replica.leader):
            while (batch := route.next_batch((replica.leader, replica.term))) is not None:
                seq, data = batch
                batch_number = batch_number_of(0, seq, route.is_first(seq))
                forward = CheckedForward(shard.number, replica.term, batch_number, route.users_index(seq), data)
                self._links.send(replica.leader, forward)
                if len(data) >= limits.LARGE_WRITE_BYTES:
                    self.raft_clock.on_large_write()
        else:
            route.why = FOR_LEADER
