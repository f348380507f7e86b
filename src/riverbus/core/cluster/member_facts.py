"""Updates each member's addresses, release and supported levels in the membership.

The nodes report these to each other (consensus/agreement.py). Once a second the leader of the membership's shard
compares them, and writes all differences in one change. So nodes that start together cost one entry, and a node with
nothing new costs none.
"""

from __future__ import annotations

from collections.abc import Callable

from riverbus.core.cluster.changes import Changed, Edit
from riverbus.core.consensus.agreement import Agreement
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.shard import Shard
from riverbus.core.model.levels import MEMBERSHIP
from riverbus.core.model.membership import Membership

_PERIOD_S = 1.0


class MemberFacts:
    def __init__(
        self, members: Members, shard: Shard, agreement: Agreement, change_members: Callable[[Edit, Changed], None]
    ) -> None:
        """`shard`: the one that stores the membership."""
        self._members = members
        self._shard = shard
        self._agreement = agreement
        self._change_members = change_members
        self._poll_at = 0.0
        self._is_changing = False

    def on_tick(self, now: float) -> None:
        if now < self._poll_at or self._is_changing or not self._shard.replica.is_leader:
            return
        self._poll_at = now + _PERIOD_S
        membership = self._members.membership
        if membership.level >= MEMBERSHIP and self._correct(membership) is not membership:
            self._is_changing = True
            self._change_members(self._correct, self._on_changed)

    def _correct(self, membership: Membership) -> Membership:
        return membership.correct(self._agreement.facts)

    def _on_changed(self, _: object) -> None:
        """A refused change is tried again in the next second."""
        self._is_changing = False
