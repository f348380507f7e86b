"""Decides whether clients should use this node. Readiness, Sentinel, cluster slots and listeners all follow it.

A subscriber cannot tell a quiet channel from a node that receives no messages, so the node has to act. It does so in
two steps, because a load balancer can change its choice for free, whereas a disconnected client has to reconnect:

1. An *unfit* node fails `/ready`, and its edges look for another node.
2. If the trouble lasts, the node *sends its listeners away* (sessions/listeners.py), and no node advertises it.

| Trouble | Unfit | Sends listeners away |
|---|---|---|
| no quorum in reach | at once | after CUT_OFF_S |
| no leader, and a peer hears a voter that this node does not | after UNFIT_S | then |
| no leader for any other reason | when commands stop waiting for one | then |
| applies no committed entries, or waits for a snapshot | after UNFIT_S, if a healthy voter exists | then |
| applies entries, but stays far behind | after FAILOVER_WAIT_S, if a healthy voter exists | then |
| halted, joining, or the disk is full | at once | after UNFIT_S, if a healthy voter exists |
| draining or removed | at once | never: the drain moves clients gradually |

An election is not in the table, because it affects all nodes alike. For the same reason, a node with a problem of its
own keeps its listeners unless another voter is healthy. For example, nobody is disconnected if all disks are full. A
node without a quorum cannot know whether the others have one, so it always sends its listeners away.

Durations are counted in ticks, so that a node that was frozen or busy does not blame the cluster for the lost time.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from riverbus import limits
from riverbus.core.cluster.maintenance import Maintenance
from riverbus.core.cluster.membership_keeper import MembershipKeeper
from riverbus.core.consensus.disk_watch import DiskWatch
from riverbus.core.consensus.group_commit import ShardTurns
from riverbus.core.consensus.latencies import Latencies
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.reachability import leader_fault
from riverbus.core.consensus.shard import Shard
from riverbus.core.ports.interfaces import Clock

LAG_ENTRIES_MAX = 10_000  # a replica that has more committed entries to apply is far behind
_PROGRESS_TICKS = 5  # how often the replicas' progress is measured


class JudgedNode(Clock, Protocol):
    """The parts of the engine that its fitness depends on."""

    members: Members
    shards: list[Shard]
    maintenance: Maintenance
    membership: MembershipKeeper
    disk: DiskWatch
    latencies: Latencies
    turns: ShardTurns


class _Duration:
    """Measures for how long a condition has held without interruption."""

    def __init__(self) -> None:
        self._ticks = 0

    def count(self, holds: bool) -> float:
        """Counts one tick, and returns the duration in seconds."""
        self._ticks = self._ticks + 1 if holds else 0
        return self._ticks * limits.TICK_S


class Fitness:
    """The judgment of one node. Call `on_tick` at each tick."""

    def __init__(self, node: JudgedNode) -> None:
        self._node = node
        self.sends_away = False
        self._ticks = 0
        self._waiting_at: dict[int, int] = {}  # by shard that lagged at the last measurement: its applied index
        self._is_stuck = self._is_far_behind = False
        self._leaderless = [_Duration() for _ in node.shards]
        self._stuck, self._far_behind = _Duration(), _Duration()

    @property
    def is_unfit(self) -> bool:
        node = self._node
        return self.sends_away or self._is_broken or node.membership.drain.has_begun or not node.turns.has_majority

    @property
    def has_healthy_peer(self) -> bool:
        """True if another voter serves clients, and its disk works and has room."""
        peers = self._node.maintenance.successors
        return any(peers.serves(peer) and peers.is_ready_for(peer, 0.0) for peer in self._node.members.voters)

    @property
    def _is_broken(self) -> bool:
        node = self._node
        return bool(node.disk.unready() or node.maintenance.repair.is_halted or node.membership.regrouping.unready())

    def on_tick(self) -> None:
        node = self._node
        self._ticks += 1
        if self._ticks % _PROGRESS_TICKS == 0:
            self._measure_progress(node.shards)
        is_stuck, is_far_behind = self._is_stuck or self._is_broken, self._is_far_behind
        has_better = (is_stuck or is_far_behind) and not node.membership.regrouping.is_removed and self.has_healthy_peer
        stuck_s = self._stuck.count(is_stuck and has_better)
        far_behind_s = self._far_behind.count(is_far_behind and has_better)
        is_behind = stuck_s >= limits.UNFIT_S or far_behind_s >= limits.FAILOVER_WAIT_S
        self.sends_away = self._has_lost_leader() or node.turns.deadline.is_cut_off or is_behind

    def _has_lost_leader(self) -> bool:
        """Counts a tick, and returns whether a shard has been without a leader for longer than an election explains."""
        node = self._node
        contact, deadline = node.turns.contact, node.turns.deadline
        # Regaining a quorum starts an election, so the time without one does not count unless listeners have left.
        may_elect = self.sends_away or deadline.reached_at >= node.time()
        leaderless_s = max(
            duration.count(may_elect and leader_fault(shard.replica, node.members, contact) is not None)
            for shard, duration in zip(node.shards, self._leaderless, strict=True)
        )
        if not leaderless_s:
            return False
        if self.sends_away or leaderless_s >= max(limits.FAILOVER_WAIT_S, deadline.wait_s) + deadline.busy_s:
            return True
        silent_s = contact.silent_s(node.members.voters)
        hidden = [voter for voter in node.members.voters if voter != node.members.node]
        is_partitioned = any(node.maintenance.successors.is_heard_by_others(it, silent_s[it]) for it in hidden)
        return is_partitioned and leaderless_s >= limits.UNFIT_S

    def _measure_progress(self, shards: Sequence[Shard]) -> None:
        """Finds out whether a replica has stopped applying committed entries, or is far behind."""
        now = self._node.time()
        self._is_stuck = self._is_far_behind = False
        for shard in shards:
            applied = shard.replica.applied_index
            # A read index reveals entries that have not even arrived, for example over a slow link.
            known = shard.barriers.known
            lag = max(lag_of(shard), known[-1].index - applied if known else 0)
            is_waiting = self._waiting_at.pop(shard.number, None) == applied and lag > 0
            if lag > 0:
                self._waiting_at[shard.number] = applied
            # Long entries, large entries and slow disks delay every replica.
            is_excused = shard.busy_time.until > now or shard.large_ticks > 0 or self._node.latencies.are_disks_slow
            self._is_stuck |= shard.install.is_behind or (is_waiting and not is_excused)
            self._is_far_behind |= lag > LAG_ENTRIES_MAX


def lag_of(shard: Shard) -> int:
    """Returns how many committed entries this node's replica has not applied yet."""
    commit = shard.replica.raft.status()["commit"]
    assert isinstance(commit, int)
    return commit - shard.replica.applied_index
