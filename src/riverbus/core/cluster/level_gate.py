"""Keeps clients away from a node until its data has a format version that this release serves.

The code and the command line call the format version `level`. A node can replay data of any format version. However, it
accepts clients and gateways (workers and edges) only after the membership and all of its shards have reached
SERVED_MIN, so that the serving code does not need to support older formats. Once open, the gate never closes.

Older data is upgraded in two steps:

1. If the membership has an older format version, the node waits for all voters and then raises the version, as
   `riverbus upgrade finalize` does. Every node attempts this step, because a leader that still runs the previous
   release would not.
2. The leader of each shard writes the membership's format version to the shard's log (maintenance.py).

Each step is a single log entry, so the upgrade continues where it stopped after a crash. A new cluster and a restored
backup need only step 2.

The gate also waits until shard 0 has replayed the entries that were committed before the node started. Otherwise the
node could admit a user whose ban it had already confirmed (core/pusher/withdrawals.py).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import cast

from riverbus.core.access.users import USERS_SHARD
from riverbus.core.cluster.changes import Changed, Edit
from riverbus.core.consensus.config_agreement import ConfigAgreement
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.shard import Shard
from riverbus.core.model.levels import SERVED_MIN
from riverbus.core.model.membership import Membership, Refusal, node_of
from riverbus.messages import BusError

_RETRY_S = 1.0


@dataclass(eq=False)
class LevelGate:
    """Says by `is_open` whether this node may take clients and gateways."""

    _members: Members
    _shards: Sequence[Shard]
    _agreement: ConfigAgreement
    _change_members: Callable[[Edit, Changed], None]

    def __post_init__(self) -> None:
        self.is_open = False
        self._raised_at: dict[int, int] = {}  # by shard: an index at which its state had a served level
        self._stored_commit = cast("int", self._shards[USERS_SHARD].replica.raft.status()["commit"])
        self._is_changing = False
        self._retry_at = 0.0
        self._failure = ""  # of the last change
        self.maybe_open()

    def maybe_open(self) -> None:
        """Lets this node take clients and gateways if its data has reached level SERVED_MIN, and its replay is over."""
        if self._members.membership.is_served:
            self._note_raised_shards()
            self.is_open = not self._shards_behind() and not self._is_replaying()

    def on_turn(self, now: float) -> None:
        """Admits clients if the data has reached level SERVED_MIN, or proposes to raise an older membership's level.

        Call it in each turn until `is_open`.
        """
        if self._members.membership.is_served:
            self.maybe_open()
        elif not self._is_changing and now >= self._retry_at and not self._obstacles():
            self._is_changing = True
            self._retry_at = now + _RETRY_S
            self._change_members(self._raised, self._on_changed)

    def unready(self) -> list[str]:
        """Returns why this node takes no clients yet, or an empty list."""
        if self.is_open:
            return []
        membership = self._members.membership
        if membership.is_served and not self._shards_behind():
            return ["this node is replaying its log"]
        if membership.is_served:
            return [f"shards {self._shards_behind()} have not reached level {SERVED_MIN} on this node yet"]
        problem = f"the data is at level {membership.level}, and this release serves from level {SERVED_MIN} on"
        if obstacles := self._obstacles():
            return [
                f"{problem}. The cluster upgrades the data when all voters are connected: {'; '.join(obstacles)}. If "
                "a node is lost, run `riverbus upgrade finalize --without NODE`"
            ]
        failure = f" (the last try failed: {self._failure})" if self._failure else ""
        return [f"{problem}. The cluster is upgrading the data{failure}"]

    def _is_replaying(self) -> bool:
        """True while shard 0 applies its stored entries. If damage halts that, clients should get the reason."""
        replica = self._shards[USERS_SHARD].replica
        return replica.applied_index < self._stored_commit and not replica.prefetcher.halt

    def _note_raised_shards(self) -> None:
        for shard in self._shards:
            machine = shard.replica.machine
            if machine.level >= SERVED_MIN:
                self._raised_at.setdefault(shard.number, machine.applied_index)
            else:
                self._raised_at.pop(shard.number, None)

    def _shards_behind(self) -> list[int]:
        return [shard.number for shard in self._shards if not self._is_raise_committed(shard)]

    def _is_raise_committed(self, shard: Shard) -> bool:
        """True if the shard's level can't fall back. With durability `memory`, a state may be ahead of the commit."""
        index = self._raised_at.get(shard.number)
        return index is not None and index <= shard.replica.applied_index

    def _obstacles(self) -> list[str]:
        return self._members.membership.obstacles(SERVED_MIN, self._agreement.facts, without=self._learners())

    def _learners(self) -> list[int]:
        return [node_of(peer) for peer in self._members.learners]

    def _raised(self, membership: Membership) -> Membership:
        return membership.raise_to(SERVED_MIN, self._agreement.facts, without=self._learners())

    def _on_changed(self, outcome: Membership | Refusal | BusError) -> None:
        self._is_changing = False
        self._failure = "" if isinstance(outcome, Membership) else str(outcome)
