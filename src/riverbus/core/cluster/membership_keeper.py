"""Coordinates the components of a node that follow the membership, correct it, and let the node join and leave.

A node learns of a new membership from its replica of shard 0, or from a peer if the peer has it sooner. In both cases
the membership enters through `MembershipKeeper.follow`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import partial

from riverbus.core.cluster.changes import MEMBERSHIP_SHARD, Change, Changed, Edit, MemberFacts
from riverbus.core.cluster.drain import ClientAddresses, Drain
from riverbus.core.cluster.group_reconciler import GroupReconciler
from riverbus.core.cluster.level_gate import LevelGate
from riverbus.core.cluster.maintenance import Maintenance
from riverbus.core.cluster.subscriber_counts import CountWatcher
from riverbus.core.consensus.clocks import Clocks
from riverbus.core.consensus.shard import Settings, Shard
from riverbus.core.model.membership import Membership, Refusal, node_of
from riverbus.core.ports.interfaces import Backend


class MembershipKeeper:
    """Adopts each new membership, and drives the parts that act on it."""

    def __init__(
        self,
        settings: Settings,
        shards: Sequence[Shard],
        backend: Backend,
        maintenance: Maintenance,
        clocks: Clocks,
        count_watcher: CountWatcher,
        unready: Callable[[], list[str]],
    ) -> None:
        self._members = members = settings.members
        self._shard = shards[MEMBERSHIP_SHARD]
        self._backend = backend
        self._maintenance = maintenance
        self._clocks = clocks
        self._count_watcher = count_watcher
        is_caught_up = not settings.is_joining
        self.regrouping = GroupReconciler(
            members, shards, maintenance.successors, backend.await_strict_read_index, is_caught_up
        )
        self.follow_stored()  # the gate judges its level
        self.level_gate = LevelGate(members, shards, maintenance.agreement, self.change)
        self.drain = Drain(members, shards, maintenance, self.change, unready)
        self.addresses = ClientAddresses(settings, shards, maintenance, self.drain)
        self._facts = MemberFacts(members, self._shard, maintenance.agreement, self.change)

    def on_tick(self, now: float, flushed_batch: int, completed_batch: int) -> None:
        self.regrouping.on_tick(now, flushed_batch, completed_batch)
        self.drain.on_tick(now)
        self._facts.on_tick(now)

    def change(self, edit: Edit, changed: Changed) -> None:
        """Proposes an edit of the membership. `changed` gets the outcome."""
        Change(self._backend, self._members, partial(self._checked, edit), changed).begin()

    def _checked(self, edit: Edit, membership: Membership) -> Membership:
        """Applies an edit. Raises Refusal if it invites a node whose removal is under way.

        The removed node would count as replaced and lose its links, while its vote may still be needed.
        """
        edited = edit(membership)
        for node in sorted(map(node_of, {self._members.node, *self.regrouping.leaving})):
            is_invited_again = membership.member_of(node) is None and edited.member_of(node) is not None
            if is_invited_again:
                raise Refusal(f"node {node} is still being removed: `riverbus member remove {node}` waits for that")
        return edited

    def finalized(self, membership: Membership, without: Collection[int] = ()) -> Membership:
        """Returns the membership with its upgrade finalized, by what this node knows of the others. Raises Refusal."""
        return membership.finalize(self._maintenance.agreement.facts, without, self.regrouping.leaving)

    def follow_stored(self) -> None:
        """Adopts the membership that shard 0 stores, if that is newer."""
        if (membership := self._shard.replica.machine.keyspace.tables.membership) is not None:
            self.follow(membership)

    def follow(self, membership: Membership) -> None:
        """Adopts this membership, unless a newer one is known."""
        if self._members.follow(membership):
            self._maintenance.on_members()
            self._clocks.on_members()
            self._count_watcher.poll()
