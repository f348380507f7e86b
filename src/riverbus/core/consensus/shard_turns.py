"""Drives the shards that have work, at the end of a turn and at a tick.

At the end of a turn, queued writes go to their leaders, read barriers are requested, leaders propose, and snapshots
advance by a slice. group_commit.py decides when a leader proposes. replica.py has the order of the durable steps.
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
from riverbus.core.consensus.group_commit import GroupCommit
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.reach import Contact, Deadline, leader_fault, missing_majority
from riverbus.core.consensus.replica import Replicas
from riverbus.core.consensus.shard import Shard
from riverbus.core.journal.journal import FOR_LEADER
from riverbus.core.loop.timers import Timers
from riverbus.core.ports.interfaces import Links
from riverbus.messages.peer import CheckedForward

_IDLE_TICKS = 10  # an idle shard is checked once in this many ticks


@dataclass(eq=False)
class ShardTurns:
    """Runs the shards' work at the end of a turn and at a tick. Shards without a call of `mark` cost nothing."""

    _shards: Sequence[Shard]
    _drafters: Sequence[Drafter]
    _replicas: Replicas
    _members: Members
    _links: Links
    _clocks: Clocks
    _timers: Timers
    _disk: DiskWatch
    _touch: Callable[[], None]  # asks for another turn

    def __post_init__(self) -> None:
        self.group_commit = GroupCommit(self._timers, self._touch)
        self.contact = Contact(self._links)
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

    def on_tick(self, flushed_batch: int, completed_batch: int) -> None:
        """Ticks all Raft groups, and runs the timeouts and snapshots of the busy shards and of some idle ones.

        The arguments are the log's last batch, and its last one on disk.
        """
        now = self._timers.now
        self._ticks += 1
        self.contact.on_tick()
        self.deadline.on_tick(now, self.has_majority)
        busy, self._busy = self._busy, set()
        busy.update(range(-self._ticks % _IDLE_TICKS, len(self._shards), _IDLE_TICKS))
        shards = [self._shards[number] for number in sorted(busy)]
        recovering = {shard.number for shard in shards if shard.before_tick()}
        self._replicas.groups.tick(recovering)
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
        time_ms = self._clocks.stamp(shard.number) if may_propose else None
        if time_ms is not None:
            if replica.has_scripts:
                self._propose_scripts(shard, time_ms)
            else:
                self._propose(shard, time_ms, len(replica.submitted))
        is_writing_snapshot = shard.keeper.writer is not None and shard.keeper.is_busy
        if shard.install.has_work or is_writing_snapshot:
            shard.keeper.on_turn()
            shard.install.on_turn()
            self.mark(shard.number)

    def _propose_scripts(self, shard: Shard, time_ms: int) -> None:
        """Advances the draft of a shard's submitted scripts, and proposes their entry once it is ready."""
        drafter = self._drafters[shard.number]
        proposal = drafter.advance(time_ms)
        if proposal is not None and self._propose(shard, *proposal, is_one_entry=True):
            drafter.reset()
        else:
            self.dirty.add(shard.number)

    def _propose(self, shard: Shard, time_ms: int, count: int, is_one_entry: bool = False) -> bool:
        """Proposes the first submitted batches. False if a lone node has to read its disk first (screen.py)."""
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
        replica.propose(time_ms, count, is_one_entry)
        if replica.submitted:
            self.mark(shard.number)
        return True

    def _flush_route(self, shard: Shard) -> None:
        """Sends the queued writes to the shard's leader. Without a leader they wait on, until their deadline.

        So they do at a follower that is not current: a snapshot could hide their outcome from it.
        """
        route, replica = shard.route, shard.replica
        route.is_disk_tight = self._disk.is_tight or self._disk.is_refusing
        if replica.is_leader:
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
        else:
            route.why = FOR_LEADER
