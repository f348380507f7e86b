"""Takes in forwarded batches, decides when a node proposes or forwards writes, and drives the shards with work.

Entries, fsyncs and peer messages cost nearly the same for one write as for a hundred. So writes wait twice:

1. for the commit in flight, up to COMMIT_WAIT_S;
2. until as many have arrived as the last commit had, up to LINGER_S. A lone write lingers for one empty turn.

If nothing arrived during a large commit, all its clients were waiting for their replies. The next one lingers up to
LONG_LINGER_S, or they would split into two halves that take turns. A commit of COMMIT_BYTES waits for nothing.
Gateways gather their writes in the same way. Their batches are expected on top, or the gateways would take turns.

The timer and the comparison must use one stored deadline: computed twice it may differ, and the wait would never end.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from riverbus import limits
from riverbus.core.access.users import USERS_SHARD
from riverbus.core.consensus.batch_numbers import (
    IS_FIRST,
    UNCHECKED,
    StaleRights,
    batch_number_of,
    feed_of,
)
from riverbus.core.consensus.clocks import Clocks
from riverbus.core.consensus.disk_watch import DiskWatch
from riverbus.core.consensus.drafting import Drafter
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.reach import Contact, Deadline, leader_fault, missing_majority
from riverbus.core.consensus.replica import Replicas
from riverbus.core.consensus.route import writes_in
from riverbus.core.consensus.shard import Shard
from riverbus.core.journal.journal import FOR_LEADER
from riverbus.core.loop.timers import Timer, Timers
from riverbus.core.ports.interfaces import Links
from riverbus.core.state.entries import BATCH, IN_MEMORY, DamagedEntry
from riverbus.messages import BusError
from riverbus.messages.peer import CheckedForward, Forward

_IDLE_TICKS = 10  # an idle shard is checked once in this many ticks


class GroupCommit:
    """`touch` asks for another turn."""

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
        """A write, or those of another node's batch. The same clients may fill one batch now, and three later."""
        self._has_arrivals = True
        self._arrivals += count
        self._forwarded_bytes += forwarded_bytes

    def on_batch(self, count: int, size: int) -> None:
        """A gateway's batch, which has had its empty turn there."""
        self._arrivals += count
        self._batched += count
        self._forwarded_bytes += size

    def on_begun(self, now: float, is_in_memory: bool = False) -> None:
        """`is_in_memory`: the commit is of a shard with channels of durability `memory`."""
        self._overdue_at = now + limits.COMMIT_WAIT_S
        self._is_in_memory = is_in_memory

    @property
    def is_lingering(self) -> bool:
        """What the next commit waits for: more writes, or else the end of the commit in flight."""
        return self._linger_until is not None

    def is_waiting(self, now: float, is_settled: bool, queued_bytes: int = 0) -> bool:
        """At the end of a turn: should the next commit wait?

        `is_settled`: all that was proposed is applied. `queued_bytes`: the size of this node's queued writes.
        """
        has_arrivals, self._has_arrivals = self._has_arrivals, False
        if not self._arrivals:
            return False
        if queued_bytes + self._forwarded_bytes < limits.COMMIT_BYTES:
            if not is_settled and now < self._overdue_at:
                if self._batched == self._arrivals and not self._is_in_memory:
                    self._overlapping = self._batched
                else:
                    if self._is_quiet and self._is_in_memory:
                        self._expected //= 2  # a steady stream: to wait for as many would keep its commits long
                    self._is_quiet = False
                self._linger_until = None
                return self._wait_until(self._overdue_at)
            if self._linger_until is None:
                self._expected, self._overlapping = self._expected + self._overlapping, 0
                self._is_long = self._is_quiet and self._are_clients_returning(now)
                self._linger_until = now + (limits.LONG_LINGER_S if self._is_long else limits.LINGER_S)
            if now < self._linger_until and self._arrivals < self._expected:
                return self._wait_until(self._linger_until)
            if now < self._linger_until and has_arrivals:
                self._touch()
                return True
            if self._is_long and self._arrivals < self._expected:
                self._backoff_until = now + limits.LONG_LINGER_BACKOFF_S
        self._linger_until, self._is_quiet = None, True
        self._expected, self._arrivals, self._forwarded_bytes = self._arrivals, 0, 0
        self._batched = self._overlapping = 0
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        return False

    def _are_clients_returning(self, now: float) -> bool:
        """Some clients of a recent large commit are missing. Or one client varies the size of its pipelines."""
        is_recent = self._backoff_until <= now < self._overdue_at + limits.COMMIT_WAIT_S
        return is_recent and self._arrivals < self._expected and self._expected >= limits.LONG_LINGER_WRITES_MIN

    def _wait_until(self, at: float) -> bool:
        """One timer at a time, and none behind the wait: each would wake the node for nothing."""
        if self._timer is not None:
            if self._timer.at == at:
                return True
            self._timer.cancel()
        self._timer = self._timers.schedule(at, self._touch)
        return True


@dataclass(eq=False)
class ShardTurns:
    """What the shards do at the end of a turn, and at a tick. Those for which nobody has called `mark` cost nothing."""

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
        """The shard has something to do at the end of the turn."""
        self.dirty.add(number)
        self._busy.add(number)
        self._touch()

    @property
    def has_majority(self) -> bool:
        return not missing_majority([shard.replica for shard in self._shards], self._members, self.contact)

    def on_peer_up(self, peer: int) -> None:
        """If the peer leads, the link before this one may have lost batches."""
        self.contact.silent_ticks[peer] = 0
        if self.has_majority:
            self.deadline.reached_at = self._timers.now
        for shard in self._shards:
            if not shard.replica.is_leader and shard.replica.leader in (peer, 0):
                shard.route.send_again()
            self.mark(shard.number)

    def on_tick(self, flushed_batch: int, completed_batch: int) -> None:
        """The log's last batch, and its last one on disk."""
        now = self._timers.now
        self._ticks += 1
        self.contact.on_tick()
        self.deadline.on_tick(now, self.has_majority)
        busy, self._busy = self._busy, set()
        busy.update(range(-self._ticks % _IDLE_TICKS, len(self._shards), _IDLE_TICKS))
        shards = [self._shards[number] for number in sorted(busy)]
        self._replicas.groups.tick({shard.number for shard in shards if shard.before_tick()})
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
        """The writes of marked shards go to their leaders. What this node leads is proposed, if it is time."""
        dirty = sorted(self.dirty)
        is_settled = True  # all that was proposed here is applied
        has_forwards, queued_bytes = False, 0
        for number in dirty:
            shard = self._shards[number]
            replica, route = shard.replica, shard.route
            if (open_entries := replica.proposed_index - replica.applied_index) > 0:
                is_settled = is_settled and open_entries <= len(replica.early) <= limits.EARLY_COMMITS_MAX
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
        replica, disk = shard.replica, self._disk
        if shard.route.is_waiting and not replica.is_transferring:
            self._flush_route(shard)
            if shard.route.is_cutting:
                self.mark(shard.number)
        if shard.barriers.gathering is not None:
            self._ask_read_index(shard)
        if replica.has_submitted and disk.may_propose and (time_ms := self._clocks.stamp(shard.number)) is not None:
            if replica.has_scripts:
                self._propose_scripts(shard, time_ms)
            else:
                self._propose(shard, time_ms, len(replica.submitted))
        if shard.install.has_work or (shard.keeper.writer is not None and shard.keeper.is_busy):
            shard.keeper.on_turn()
            shard.install.on_turn()
            self.mark(shard.number)

    def _propose_scripts(self, shard: Shard, time_ms: int) -> None:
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
        """Send the waiting writes to the shard's leader. Without a leader they wait on, until their deadline.

        So they do at a follower that is not current: a snapshot could hide their outcome from it.
        """
        route, replica = shard.route, shard.replica
        route.is_disk_tight = self._disk.is_tight or self._disk.is_refusing
        if replica.is_leader:
            target = (replica.node, replica.term)
            while (batch := route.next_batch(target)) is not None:
                if self._disk.is_refusing and (refusal := self._disk.refusal(batch[1])) is not None:
                    route.on_rejected(batch[0], refusal.code, refusal.args[0])
                else:
                    replica.submit(None, batch[0], batch[1])
        elif shard.is_current and replica.leader and self._links.is_up(replica.leader):
            while (batch := route.next_batch((replica.leader, replica.term))) is not None:
                seq, data = batch
                batch_number = batch_number_of(0, seq, route.is_first(seq))
                forward = CheckedForward(shard.number, replica.term, batch_number, route.users_index(seq), data)
                self._links.send(replica.leader, forward)
        else:
            route.why = FOR_LEADER


def header_of(batch: bytes) -> tuple[int, int]:
    """Its origin and number. Raises DamagedEntry."""
    if len(batch) < BATCH.size:
        raise DamagedEntry(f"a batch of {len(batch)} bytes")
    return BATCH.unpack_from(batch)[:2]


class Intake:
    """Takes the batches of other nodes and of gateways into the log of a shard that this node leads.

    A sender numbers its batches for each shard, and sends them again when a link may have lost some. The leader takes
    each number once in its term, and none before its predecessor. That needs no replicated state: a sender moves a
    batch to another term only when the log shows that it was lost (route.py).
    """

    def __init__(self, shards: Sequence[Shard], turns: ShardTurns, disk: DiskWatch) -> None:
        self._shards = shards
        self._turns = turns
        self._disk = disk
        self._taken = OrderedDict[tuple[int, int], tuple[int, int]]()  # by shard and origin: the last term and number
        self.users_changed = shards[USERS_SHARD].replica.applied_index  # no later entry has changed a user

    def take(self, peer: int | None, forward: Forward | CheckedForward) -> BusError | None:
        """Returns a refusal that the sender can rely on: the batch is in no log. Raises DamagedEntry."""
        replica = self._shards[forward.shard].replica
        if not replica.is_leader or replica.term != forward.term:
            return None  # no refusal: another copy may be in the log
        origin, seq = header_of(forward.batch)
        key = forward.shard, origin
        number = forward.term, seq & ~IN_MEMORY
        if not self._is_next(key, number, bool(forward.seq & IS_FIRST)):
            return None
        # A node of release 0.3 sends a `Forward` until its cluster is at a served level (cluster/level_gate.py).
        users_index = forward.users_index if type(forward) is CheckedForward else UNCHECKED
        if users_index != UNCHECKED and users_index < self.users_changed:
            return StaleRights("users have changed")  # its number stays free, so the next batches are not taken
        self._taken[key] = number
        self._taken.move_to_end(key)
        if len(self._taken) > limits.SENDERS_MAX:
            self._taken.popitem(last=False)
        if isinstance(count := writes_in(forward.batch), BusError):
            return count
        if (refusal := self._disk.refusal(forward.batch)) is not None:
            return refusal
        replica.submit(peer, forward.seq, forward.batch)
        group_commit = self._turns.group_commit
        (group_commit.on_batch if feed_of(forward.seq) else group_commit.on_arrival)(
            count, len(forward.batch) + count * limits.WRITE_BYTES
        )
        self._turns.mark(forward.shard)
        return None

    def _is_next(self, key: tuple[int, int], number: tuple[int, int], is_first: bool) -> bool:
        term, seq = number
        last_term, last = self._taken.get(key, (0, 0))
        last = last if last_term == term else 0
        return seq == last + 1 or (seq > last and is_first)
