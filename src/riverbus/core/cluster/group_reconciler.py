"""Reconciles the Raft groups that this node leads with the cluster membership.

An operator's command takes effect when it is stored in the membership, and is complete when the Raft groups of all
shards match the membership. The leader of each group takes one step per second toward that state, and
core/consensus/conf_change.py chooses the step. If leadership changes, the next leader continues the unfinished change.

A node that is being removed first sends its clients to other nodes. The groups keep the node until it reports that its
clients are gone, because a node outside the groups could no longer answer them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from riverbus._native import RaftError
from riverbus.core.cluster.changes import MEMBERSHIP_SHARD
from riverbus.core.cluster.successors import Successors
from riverbus.core.consensus.conf_change import CatchUpTracker, ConfChange, Transfer, next_step, read_group
from riverbus.core.consensus.members import Electorate, Members
from riverbus.core.consensus.shard import Shard
from riverbus.core.model.membership import node_of
from riverbus.core.ports.interfaces import Done
from riverbus.limits import DRAIN_CLIENTS_S
from riverbus.messages import BusError

_PERIOD_S = 1.0


@dataclass(eq=False)
class GroupReconciler:
    """Changes the Raft groups to match the membership, and tracks whether a joining node has all shards.

    `is_caught_up` means that this node's identity says so. From then on the node may vote, and an empty log means
    damage. A joining node waits until `has_all_shards`, records that on its disk, and sets `is_caught_up`.
    """

    _members: Members
    _shards: Sequence[Shard]
    _successors: Successors
    _await_read_index: Callable[[Sequence[int], Done], None]
    is_caught_up: bool

    def __post_init__(self) -> None:
        self._serving_since: dict[int, float] = {}  # by peer that was removed
        self._ripeness = [CatchUpTracker() for _ in self._shards]
        self._poll_at = 0.0
        self.has_all_shards = False
        self._had_all_shards = False
        self._complete_batch: int | None = None  # with this batch the log on the disk has all shards
        self.refused = ""  # why Raft did not take the last step that it was given

    def is_as_wanted(self, shard: Shard) -> bool:
        """True if the shard's group is what the membership asks for, as far as this node's replica knows."""
        roles = self._members.membership.roles
        voters = tuple(sorted(peer for peer, role in roles.items() if role == "voter"))
        learners = tuple(sorted(peer for peer, role in roles.items() if role == "learner"))
        return shard.replica.electorate == Electorate((voters,), learners)

    @property
    def departing(self) -> set[int]:
        """Peers that are no members any more, and still belong to a shard's group."""
        there = {peer for shard in self._shards for peer in shard.replica.relied_on}
        return there.difference((self._members.node, *self._members.peers))

    @property
    def leaving(self) -> set[int]:
        """Returns the removed peers that still belong to a Raft group, except lost disks that are being replaced."""
        membership = self._members.membership
        return {peer for peer in self.departing if membership.member_of(node_of(peer)) is None}

    @property
    def is_removed(self) -> bool:
        """True if this node is no member any more. It goes on for the shards that can't do without it yet."""
        return self._members.node not in self._members.membership.roles

    def unready(self) -> list[str]:
        if self.is_removed:
            return ["this node was removed from the cluster"]
        return [] if self.is_caught_up else ["this node has joined, and is receiving the state of its shards"]

    def on_tick(self, now: float, flushed_batch: int, completed_batch: int) -> None:
        """Takes one step a second in each group that this node leads and that differs from the membership.

        A step needs the newest membership: an old one would undo what others have done. Only a node that was removed
        may go by what it knows. The membership's shard may have dropped it already, and the shards that it leads must
        find another leader.
        """
        if now < self._poll_at:
            return
        self._poll_at = now + _PERIOD_S
        if not self.is_caught_up:
            self._check_shards(flushed_batch, completed_batch)
        if not self._members.membership.is_served:
            return
        has_clients = self._have_removed_clients(now)
        for shard in self._shards:
            replica = shard.replica
            if replica.is_leader and replica.has_committed_in_term and not self.is_as_wanted(shard):
                if self.is_removed:
                    self._take_step(shard, None)
                elif not has_clients:
                    self._await_read_index((MEMBERSHIP_SHARD,), partial(self._take_step, shard))

    def _have_removed_clients(self, now: float) -> bool:
        """True if a removed node still serves clients. That counts only for DRAIN_CLIENTS_S, as clients may stay."""
        serving = [peer for peer in self.departing if self._successors.serves(peer)]
        self._serving_since = {peer: self._serving_since.get(peer, now) for peer in serving}
        return any(now - since < DRAIN_CLIENTS_S for since in self._serving_since.values())

    def _check_shards(self, flushed_batch: int, completed_batch: int) -> None:
        """Sets `has_all_shards` once every shard has arrived, and the log on the disk says so."""
        if self._complete_batch is not None:
            self.has_all_shards = completed_batch >= self._complete_batch
        elif self._had_all_shards:
            self._complete_batch = flushed_batch  # a turn has ended since
        else:
            self._had_all_shards = all(shard.replica.electorate.peers for shard in self._shards)

    def _take_step(self, shard: Shard, error: BusError | None) -> None:
        """Proposes the next change of the shard's group, or transfers its leadership."""
        replica = shard.replica
        if error is not None or not replica.is_leader:
            return
        group = read_group(replica.raft)
        ripe = self._ripeness[shard.number].poll(
            group, {peer for peer in group.progress if self._successors.can_vote(peer)}
        )
        step = next_step(group, self._members.membership.roles, ripe)
        try:
            match step:
                case ConfChange(changes):
                    replica.raft.propose_conf(changes, b"")
                    replica.advance()
                case Transfer(peer):
                    replica.transfer(peer)
        except RaftError as refused:  # the next second finds what is possible then
            self.refused = str(refused)
