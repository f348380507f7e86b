"""Implements durability `memory`, under which a publish is answered once a quorum holds its entry in memory.

Raft acknowledges entries only after the fsync, so this mode adds acknowledgements of its own. Before its flush, each
follower reports how far its in-memory log matches the leader's (`Received`). The leader counts itself and these
reports, and tells the followers what a quorum holds (`Held`). The followers then answer their clients, and apply the
entries before the commit (`EarlyApplier`).

A follower that forms a quorum together with the leader, as in a three-node cluster, need not wait for each `Held`. It
counts for itself, once one `Held` has shown that the leader may be counted. A shard without a rule of durability
`memory` sends and counts nothing.

A counted entry survives unless a majority of the nodes lose their memory at once. Any new leader needs the vote of a
node that has the entry, and no node votes for a candidate whose log is behind its own.

A restart would break that argument, because the restarted node may have lost entries that were counted. Such a node
therefore does not vote until it has recovered (`Recovery`). For this to work, a node is counted only after two things
are on its disk: the current term, and a marker saying that it may have been counted (MARK_KEY).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from riverbus._native import ENTRY_NORMAL, BadMessage, Log
from riverbus.core.consensus.members import Electorate
from riverbus.core.consensus.replica import LogBatches, Replica
from riverbus.core.consensus.route import Route
from riverbus.core.loop.timers import Timer, Timers
from riverbus.core.ports.interfaces import Links
from riverbus.core.state.entries import is_in_memory
from riverbus.limits import COMEBACK_TICKS, EARLY_COMMITS_MAX, MEMORY_FLUSH_S
from riverbus.messages.peer import Held, Recall, Recalled, Received

MARK_KEY = b"memory"  # the key of the mark in the log's meta data of the shard
# A follower that counts for itself still gets a `Held` after so many entries: a snapshot may have voided its last one.
_UNREPORTED_MAX = 64
_VOTING = (5, 14, 17)  # eraftpb.MessageType: MsgRequestVote, MsgTimeoutNow, MsgRequestPreVote
_FRESH_TICKS = 3  # a recovering peer says so on every tick, and is counted for so long after the last time


@dataclass(eq=False)
class MemoryAcks:
    """Tracks which entries of a shard a majority has in memory. `is_on`: a rule has durability `memory`."""

    _replica: Replica
    _route: Route
    _log: Log
    _links: Links
    _batches: LogBatches

    def __post_init__(self) -> None:
        self.is_on = False
        self.has_turn = False  # `on_turn` has something to do
        # If so at a start, this node may have been counted with entries that it has lost since.
        self.is_marked = self._log.get_meta(self._replica.shard, MARK_KEY) is not None
        self._certain_from = 0  # the log's batch that has the mark and the present term
        self._counted: int | None = None  # up to here this node may have been counted; None: not known yet
        self._term = 0
        self._said: tuple[int, int] = (0, 0)  # as follower: the leader and index of its last `Received`
        self._received: dict[int, int] = {}  # as leader, in this term: by peer
        self.held = 0  # a majority has the entries up to here, as the leader of `_term` has counted
        self._partners_of: tuple[Electorate | None, dict[int, bool]] = None, {}
        self._on_since = 0  # the entry after which `is_on` became true
        self._notified: dict[int, int] = {}  # by peer: the index of its last `Held`

    def on_rules(self) -> None:
        """Tracks which entries a majority has in memory if a channel rule has durability `memory`, or stops that.

        When first needed, it stores MARK_KEY in the log: then a restarted node recovers its entries before it votes.
        """
        if not self.is_on:
            self._on_since = self._replica.applied_index
            self._notified.clear()
        self.is_on = self._replica.machine.store.has_memory_rules
        if self.is_on and not self.is_marked:
            self.is_marked = True
            self._log.put_meta(self._replica.shard, MARK_KEY, b"1")
            self._certain_from = self._batches.flushed + 1
        self.has_turn = self.is_on or self.is_marked

    def on_received(self, peer: int, term: int, index: int) -> None:
        """Records at the leader that a follower has the log up to `index` in memory. Raises BadMessage."""
        replica = self._replica
        if not replica.is_leader or term != replica.term:
            return  # the message is of an earlier term
        if index > self._log.last_index(replica.shard):
            raise BadMessage("it acknowledges entries that were never sent")
        self._begin_term()
        self._received[peer] = max(index, self._received.get(peer, 0))

    def on_link(self, peer: int) -> None:
        """Forgets what was exchanged with a peer whose link went up or down, because it may have restarted."""
        self._received.pop(peer, None)
        self._notified.pop(peer, None)
        self._said = (0, 0)

    def on_turn(self) -> int | None:
        """Finds which entries a majority has in memory as a leader, or sends the log's end to the leader.

        Call it at the end of a turn, unless the node recovers.

        Returns up to where a majority has this log in memory, or None while this node may not be counted.
        """
        replica = self._replica
        last = self._log.last_index(replica.shard)
        if self._counted is None:
            self._counted = last  # the log has again what this node was counted with before it restarted
        if not self.is_on:
            self._maybe_unmark()
            return None
        self._begin_term()
        is_certain = self._batches.completed >= self._certain_from
        if not is_certain or not replica.leader or replica.raft.term_of(last) != replica.term:
            return None
        self._counted = max(last, self._counted)
        if replica.is_leader:
            if self.held < last:
                self._count(last)
            return self.held
        if self._said != (replica.leader, last):
            self._said = (replica.leader, last)
            self._links.send(replica.leader, Received(replica.shard, replica.term, last))
        counts_for_itself = self.held >= self._on_since and self._partners().get(replica.leader)
        return last if counts_for_itself else min(self.held, last)

    def _partners(self) -> dict[int, bool]:
        """Returns the other replicas, and whether each is a majority together with this one."""
        electorate, node = self._replica.electorate, self._replica.node
        if self._partners_of[0] is not electorate:
            others = sorted(electorate.peers - {node})
            self._partners_of = electorate, {peer: electorate.is_majority((node, peer)) for peer in others}
        return self._partners_of[1]

    def _begin_term(self) -> None:
        """Forgets which entries the nodes have acknowledged from memory, if the replica is in a new term."""
        if self._term != self._replica.term:
            self._term = self._replica.term
            self._certain_from = max(self._certain_from, self._replica.awaits_batch)
            self._said = (0, 0)
            self._received.clear()
            self._notified.clear()
            self.held = 0

    def _count(self, last: int) -> None:
        """Finds up to where a majority has the leader's log, which ends at `last`, and notifies those who wait."""
        replica = self._replica
        held = replica.electorate.held({**self._received, replica.node: last})
        if held <= self.held:
            return
        self.held = held
        self._route.on_held(replica.term, held)
        for peer, counts in self._partners().items():
            notified = self._notified.get(peer)
            if (
                not counts
                or notified is None
                or notified < max(replica.proposed_for.get(peer, 0), held - _UNREPORTED_MAX)
            ):
                self._notified[peer] = held
                self._links.send(peer, Held(replica.shard, replica.term, held))

    def on_held(self, peer: int, term: int, index: int) -> None:
        """Takes the leader's word that a majority has the entries up to `index` in memory, and answers their writes."""
        replica = self._replica
        if peer == replica.leader and term == replica.term:
            self._begin_term()
            self.held = index
            self._route.on_held(term, index)

    def _maybe_unmark(self) -> None:
        """Deletes the log's flag that makes a restarted node recover lost entries before it votes, if that is safe.

        Call it when no rule has durability `memory`. All entries acknowledged from memory have to be committed.
        """
        if self.is_marked and self._counted is not None and self._replica.applied_index >= self._counted:
            self.is_marked = self.has_turn = False
            self._log.put_meta(self._replica.shard, MARK_KEY, None)


class EarlyApplier:
    """Applies entries of durability `memory` before their commit, so that their subscribers wait for no disk.

    An entry is *fit* if each of its batches is marked IN_MEMORY (route.py), and all entries before it are applied or
    fit. It is applied *early* when a majority has it in memory (`MemoryAcks`). Only the state and the subscribers get
    it then. Read barriers, snapshots and Raft itself go by `Replica.applied_index`, which is committed. Neither
    publishers nor subscribers of fit entries wait for their flush, so several rounds share one.

    If a majority loses its memory, another entry may be committed in the place of an early one. Then the replica builds
    its state anew from its disk (`Replica._rewind`). Decision 30 has the reasons.
    """

    def __init__(self, replica: Replica, log: Log) -> None:
        self.replica = replica
        self.may_flush_wait = False  # as of the end of this turn
        self._is_hurried = False
        self._log = log
        self._term = 0  # in which the entries below were read
        self._fit: deque[tuple[int, bytes]] = deque()  # index and data of those that are not applied yet
        self._unfit = 0  # this entry has to wait for its commit

    def hurry(self) -> None:
        """Keeps this turn's flush of the log from being delayed.

        A read may need this turn's flush: a follower sends nothing to its leader before its disk has all entries.
        """
        self._is_hurried = True

    def on_turn(self, held: int | None) -> None:
        """Applies entries of durability `memory` up to `held` before their commit, and sets `may_flush_wait`.

        `held` is what `MemoryAcks.on_turn` has returned.
        """
        replica, fit = self.replica, self._fit
        is_hurried, self._is_hurried = self._is_hurried, False
        if self._term != replica.term:
            self._term, self._unfit = replica.term, 0
            fit.clear()
        while fit and fit[0][0] <= replica.machine.applied_index:
            fit.popleft()
        # Until a commit in this term, the state may have early entries of a former one.
        if held is None or not replica.has_committed_in_term or replica.is_early_paused:
            self.may_flush_wait = False
            return
        self.may_flush_wait = self._read_fit(replica.machine.applied_index + len(fit)) and not is_hurried
        while fit and fit[0][0] <= held and replica.may_apply_early and replica.prefetcher.is_ready(*fit[0]):
            if not replica.apply_early(*fit.popleft()):
                fit.clear()

    def _read_fit(self, after: int) -> bool:
        """Queues the next log entries while they may be applied before their commit. True at the end of the log.

        It keeps only a few, because a follower that catches up gets thousands at once.
        """
        shard = self.replica.shard
        for index in range(after + 1, self._log.last_index(shard) + 1):
            if index == self._unfit or len(self._fit) >= EARLY_COMMITS_MAX:
                return False
            _, kind, data = self._log.entry(shard, index)
            if kind != ENTRY_NORMAL or not is_in_memory(data):
                self._unfit = index
                return False
            self._fit.append((index, data))
        return True


class FlushDelay:
    """Leaves out the flush of a node's log while only fit entries wait for it, for MEMORY_FLUSH_S at most.

    `appliers` are those of all shards, in order. `touch` asks for another turn.
    """

    def __init__(self, appliers: Sequence[EarlyApplier], timers: Timers, touch: Callable[[], None]) -> None:
        self._appliers = appliers
        self._timers = timers
        self._touch = touch
        self._timer: Timer | None = None  # ends the present delay

    def holds(self, waiting: Iterable[tuple[int, bool]]) -> bool:
        """True if this turn's flush of the log is left out. `waiting` comes from `Groups.in_batch`."""
        may_wait = [self._appliers[shard].may_flush_wait and not owes_heartbeat for shard, owes_heartbeat in waiting]
        if may_wait and all(may_wait):
            if self._timer is None:
                self._timer = self._timers.schedule(self._timers.now + MEMORY_FLUSH_S, self._touch)
            if self._timers.now < self._timer.at:
                return True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        return False


class Recovery:
    """Keeps a node from voting after a restart, until it has regained the entries that it acknowledged.

    The node asks on every tick where the leader's log ends (`Recall`). Once its own log reaches that index, in the
    leader's term, it takes part in elections again. Until then requests for its vote are dropped, as if the network had
    lost them. Source: Viewstamped Replication Revisited (Liskov and Cowling, 2012), section 4.3.

    A majority of living nodes must be able to go on. So recovery also ends:

    - at once, when a majority of the nodes is recovering: what only they had in memory may be lost whoever leads;
    - after COMEBACK_TICKS in any case. That is twice what the other nodes need to elect a leader, if they can.

    Each shard has one. `is_needed`: this node may have been counted before it restarted.
    """

    def __init__(self, replica: Replica, log: Log, links: Links, is_needed: bool) -> None:
        self.is_under_way = is_needed and replica.electorate.peers != {replica.node}
        self._replica = replica
        self._log = log
        self._links = links
        self._ticks = 0
        self._others: dict[int, int] = {}  # by recovering peer: the tick when it last said so
        self._target: tuple[int, int] | None = None  # the leader's term, and where its log ended

    def admits(self, kind: int) -> bool:
        """True if Raft may get a message of this type now. Those of elections are dropped during recovery."""
        return not self.is_under_way or kind not in _VOTING

    def on_tick(self, vote_ticks: int = 0) -> None:
        """Asks the peers where the leader's log ends, or ends a recovery that has taken too long.

        `vote_ticks`: what slow disks and links add to an election.
        """
        if not self.is_under_way:
            return
        self._ticks += 1
        if self._ticks >= COMEBACK_TICKS + 2 * vote_ticks:
            self.is_under_way = False
            return
        replica = self._replica
        for peer in sorted(replica.electorate.peers - {replica.node}):
            self._links.send(peer, Recall(replica.shard))

    def on_recall(self, peer: int) -> None:
        """Answers a recovering peer. A leader sends its log's end, and a recovering node stops if most do so too."""
        replica = self._replica
        if replica.is_leader:
            last = self._log.last_index(replica.shard)
            self._links.send(peer, Recalled(replica.shard, replica.term, last))
        elif self.is_under_way:
            if peer not in self._others:
                # The peer must learn now that this node recovers too: that may end before the next tick.
                self._links.send(peer, Recall(replica.shard))
            self._others[peer] = self._ticks
            fresh = [each for each, since in self._others.items() if self._ticks - since <= _FRESH_TICKS]
            if replica.electorate.is_blocked_by((replica.node, *fresh)):
                self.is_under_way = False

    def on_recalled(self, peer: int, answer: Recalled) -> None:
        """Records where the leader's log ends, as the target of this recovery."""
        if peer == self._replica.leader and answer.term == self._replica.term:
            self._target = (answer.term, answer.log_index)

    def on_turn(self) -> None:
        """Ends the recovery if this node's log has reached the leader's."""
        if not self.is_under_way or self._target is None:
            return
        replica = self._replica
        term, index = self._target
        last = self._log.last_index(replica.shard)
        if replica.term == term and last >= index and replica.raft.term_of(last) == term:
            self.is_under_way = False
