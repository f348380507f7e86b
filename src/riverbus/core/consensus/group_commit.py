"""Decides how long writes wait, so that many share one commit, and then sends them on their way.

`GroupCommit` decides. `ShardTurns` acts on that for the shards that have work: queued writes go to their leaders, and
leaders propose. replica.py has the order of the durable steps that follow.

Entries, fsyncs and peer messages cost nearly the same for one write as for a hundred. So writes wait twice:

1. for the commit in flight, up to COMMIT_WAIT_S;
2. until as many have arrived as the last commit had, up to LINGER_S. A lone write lingers for one empty turn.

If nothing arrived during a large commit, all its clients were waiting for their replies. The next one lingers up to
LONG_LINGER_S, or they would split into two halves that take turns. A commit of COMMIT_BYTES waits for nothing.
Gateways gather their writes in the same way. Their batches are expected on top, or the gateways would take turns.

The timer and the comparison must use one stored deadline: computed twice it may differ, and the wait would never end.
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

_IDLE_TICKS = 10  # an idle shard is checked once in this many ticks


class GroupCommit:
    """Counts arriving writes, and decides whether the next commit waits for more. `touch` asks for another turn."""

    def __init__(self, timers: Timers, touch: Callable[[], None]) -> None:
        self._timers = timers
        self._touch = touch
        self._has_arrivals = False  # in this turn
        self._arrivals = 0  # since the last commit began
        self._forwarded_bytes = 0  # of these
        self._expected = 0
        self._batched = 0  # of the arrivals, those in gateways' batches
        self._overlapping = 0  # of those, the ones that came during the commit in flight
        self._is_quiet = False  # nothing has arrived while the last commit was in flight
        self._is_in_memory = False  # see `on_begun`: such commits need no flush each, so they may be shorter
        self._is_long = False  # the last linger was for up to LONG_LINGER_S
        self._backoff_until = 0.0  # after a long linger that gained nothing, none begins before this time
        self._linger_until: float | None = None  # when the writes that wait now go, however many they are
        self._overdue_at = 0.0  # when the wait for the commit in flight ends
        self._timer: Timer | None = None  # ends the present wait

    def on_arrival(self, count: int = 1, forwarded_bytes: int = 0) -> None:
        """Counts a new write, or those of another node's batch, towards the next commit.

        Batches are not counted: the same clients may fill one now, and three later.
        """
        self._has_arrivals = True
        self._arrivals += count
        self._forwarded_bytes += forwarded_bytes

    def on_batch(self, count: int, size: int) -> None:
        """Counts the writes of a gateway's batch towards the next commit. They have waited a turn for others there."""
        self._arrivals += count
        self._batched += count
        self._forwarded_bytes += size

    def on_begun(self, now: float, is_in_memory: bool = False) -> None:
        """Notes that a commit has begun, for which the next one waits up to COMMIT_WAIT_S.

        `is_in_memory`: the commit is of a shard with channels of durability `memory`.
        """
        self._overdue_at = now + limits.COMMIT_WAIT_S
        self._is_in_memory = is_in_memory

    @property
    def is_lingering(self) -> bool:
        """True if the next commit waits for more writes, and not for the commit in flight."""
        return self._linger_until is not None

    def is_waiting(self, now: float, is_settled: bool, queued_bytes: int = 0) -> bool:
        """True if the gathered writes should wait longer. If not, it begins to count for the next commit.

        Call it once at the end of a turn. It asks for the turn in which the wait ends.
        `is_settled`: all that was proposed is applied. `queued_bytes`: the size of this node's queued writes.
        """
        are_still_arriving = self._has_arrivals
        self._has_arrivals = False
        if not self._arrivals:
            return False
        has_room = queued_bytes + self._forwarded_bytes < limits.COMMIT_BYTES

        # The first wait: for the commit in flight.
        is_commit_in_flight = not is_settled and now < self._overdue_at
        if has_room and is_commit_in_flight:
            are_all_from_gateways = self._batched == self._arrivals
            if are_all_from_gateways and not self._is_in_memory:
                self._overlapping = self._batched
            else:
                if self._is_quiet and self._is_in_memory:
                    self._expected //= 2  # a steady stream: to wait for as many would keep its commits long
                self._is_quiet = False
            self._linger_until = None
            return self._wait_until(self._overdue_at)

        # The second wait: for as many writes as the last commit had, and then for a turn without any.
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
            if has_time and are_still_arriving:
                self._touch()
                return True
            if self._is_long and are_writes_missing:  # the long linger was in vain
                self._backoff_until = now + limits.LONG_LINGER_BACKOFF_S

        # The writes go now, and the next commit expects as many.
        self._expected = self._arrivals
        self._arrivals = self._batched = self._overlapping = self._forwarded_bytes = 0
        self._linger_until = None
        self._is_quiet = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        return False

    def _are_clients_returning(self, now: float) -> bool:
        """True if some clients of a recent large commit are missing. Or one client varies the size of its pipelines."""
        is_recent = self._backoff_until <= now < self._overdue_at + limits.COMMIT_WAIT_S
        return is_recent and self._arrivals < self._expected and self._expected >= limits.LONG_LINGER_WRITES_MIN

    def _wait_until(self, at: float) -> bool:
        """Sets the timer to ask for a turn at `at`, and returns True.

        It cancels the last timer, which would wake the node for nothing.
        """
        if self._timer is not None:
            if self._timer.at == at:
                return True
            self._timer.cancel()
        self._timer = self._timers.schedule(at, self._touch)
        return True


@dataclass(eq=False)
class ShardTurns:
    """Runs the shards' work at the end of a turn and at a tick. Shards without a call of `mark` cost nothing."""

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
    _touch: Callable[[], None]  # asks for another turn

    def __post_init__(self) -> None:
        self.group_commit = GroupCommit(self._timers, self._touch)
        self.raft_clock = RaftClock()
        self.deadline = Deadline(limits.CUT_OFF_S)
        self.dirty: set[int] = set()  # shards for which the end of this turn has something to do
        self._busy = set(range(len(self._shards)))  # shards that the next tick has to check
        self._ticks = 0
        self._proposed_bytes = 0  # reported to `DiskWatch` after all shards have proposed, so that none starves
        self._holds_forwards = False  # writes for other leaders wait for the next turn

    def mark(self, number: int) -> None:
        """Notes that a shard has work for the end of the turn and for the next tick, and asks for a turn."""
        self.dirty.add(number)
        self._busy.add(number)
        self._touch()

    @property
    def has_majority(self) -> bool:
        return not missing_majority([shard.replica for shard in self._shards], self._members, self.contact)

    def on_peer_up(self, peer: int) -> None:
        """Notes a new link to a peer, and resends the batches for shards that it may lead: they may be lost."""
        self.contact.silent_ticks[peer] = 0
        if self.has_majority:
            self.deadline.reached_at = self._timers.now
        for shard in self._shards:
            if not shard.replica.is_leader and shard.replica.leader in (peer, 0):
                shard.route.send_again()
            self.mark(shard.number)

    def on_large_frame(self, peer: int) -> None:
        """Notes that a large frame of a peer is arriving. That is a sign of life, and its heartbeats are behind it."""
        self.contact.silent_ticks[peer] = 0
        self.raft_clock.on_large_write()

    def on_large_entry(self, shard: Shard) -> None:
        """Notes that a shard has applied a large entry. More may be waiting, at any node."""
        shard.large_ticks = limits.LARGE_WRITE_TICKS
        self.raft_clock.on_large_write()
        self.mark(shard.number)

    def on_tick(self, flushed_batch: int, completed_batch: int) -> None:
        """Ticks all Raft groups, and runs the timeouts and snapshots of the busy shards and of some idle ones.

        The arguments are the log's last batch, and its last one on disk.
        """
        now = self._timers.now
        self._ticks += 1
        is_counted = self.raft_clock.tick(now)
        if is_counted:
            self.contact.on_tick()
        self.deadline.on_tick(now, self.has_majority)
        busy, self._busy = self._busy, set()
        idle_ticks = 1 if self._latencies.flush_s else _IDLE_TICKS  # slow disks delay the heartbeats' answers, too
        busy.update(range(-self._ticks % idle_ticks, len(self._shards), idle_ticks))
        shards = [self._shards[number] for number in sorted(busy)]
        skipping = {shard.number for shard in shards if shard.before_tick()}
        skipping.update(shard.number for shard in self._shards if shard.promise.is_running)  # it may not time out
        if not is_counted:  # an election goes on at full speed
            skipping.update(shard.number for shard in self._shards if shard.replica.leader)
        self._replicas.groups.tick(skipping)
        self._replicas.advance()
        # One snapshot at a time: many shards are due together, and a slice of each would make every turn long.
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
        """Ends the turn: forwards or proposes the writes of the marked shards, unless they should wait for more."""
        dirty = sorted(self.dirty)
        is_settled = True  # all that was proposed here is applied
        has_forwards = False
        queued_bytes = 0
        for number in dirty:
            shard = self._shards[number]
            replica, route = shard.replica, shard.route
            open_entries = replica.proposed_index - replica.applied_index
            if is_settled and open_entries > 0:  # a few may be open if they are applied early
                is_settled = open_entries <= len(replica.early) <= limits.EARLY_COMMITS_MAX
            if self._drafters[number].is_busy:
                is_settled = False
            if replica.is_leader:
                queued_bytes += route.pending_bytes - route.flying_bytes
            elif route.is_waiting:
                has_forwards = True
        holds_own = self.group_commit.is_waiting(self._timers.now, is_settled, queued_bytes)
        # Writes for other leaders linger there. Here they wait for one turn, to share a batch.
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
                self._ask_read_index(shard)  # it has no messages to share with the next commit
        if self._proposed_bytes:
            self._disk.on_logged(self._proposed_bytes)
            self._proposed_bytes = 0
        self._replicas.advance()

    def _ask_read_index(self, shard: Shard) -> None:
        shard.barriers.submit(self._timers.now)
        shard.early.hurry()
        shard.replica.advance()

    def _end_one(self, shard: Shard) -> None:
        """Does one shard's work of this turn: sends writes, requests a read index, proposes, and advances snapshots."""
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
            may_propose = may_propose and count > 0  # otherwise `on_large_entry` asks for the turn
        time_ms = self._clocks.stamp(shard.number) if may_propose else None
        evictor = self._evictors[shard.number]
        if evictor.is_on and time_ms is not None and count and not self._drafters[shard.number].has_begun:
            count = evictor.admit(count, time_ms)
            if not count:  # the next applied entry, or the evictor, asks for a turn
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
        """Advances the draft of a shard's submitted scripts, and proposes their entry once it is ready."""
        drafter = self._drafters[shard.number]
        proposal = drafter.advance(time_ms, count_max)
        if proposal is not None and self._propose(shard, *proposal, is_one_entry=True):
            drafter.reset()
        else:
            self.dirty.add(shard.number)

    def _propose(self, shard: Shard, time_ms: int, count: int, is_one_entry: bool = False) -> bool:
        """Proposes the first submitted batches. False if a lone node has to read its disk first (damage_check.py)."""
        replica = shard.replica
        if replica.prefetcher.catalog.has_cold and replica.is_alone:
            if (passed := shard.screen.passed(time_ms)) is None:
                return False
            if is_one_entry and passed < count:  # answers that are left over would count with the next draft's effects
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
        """Sends the queued writes to the shard's leader. Without a leader they wait on, until their deadline.

        So they do at a follower that is not current: a snapshot could hide their outcome from it.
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
