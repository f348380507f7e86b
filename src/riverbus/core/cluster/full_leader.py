"""Transfers leadership away from a node whose disk is full, so that clients see a pause instead of errors.

Writes wait during the transfer and are then sent to the new leader, as in any failover. They are rejected if no other
voter has free disk space, or if no voter has taken over within FULL_HANDOVER_S. After that, maintenance.py retries the
transfer once a second.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from riverbus import limits
from riverbus.core.cluster.successors import Successors
from riverbus.core.consensus.disk_watch import DiskWatch
from riverbus.core.consensus.shard import Shard
from riverbus.core.loop.timers import Timers


@dataclass(eq=False)
class FullLeader:
    _shards: Sequence[Shard]
    _disk: DiskWatch
    _successors: Successors
    _timers: Timers

    def __post_init__(self) -> None:
        self._since: dict[int, float] = {}  # by shard: since when this node leads it with a full disk

    def pauses_writes(self, shard: Shard) -> bool:
        """True if the writes of a shard that this node leads should wait for a leader with room."""
        if not self._disk.is_full:
            return False
        now = self._timers.now
        has_time = now - self._since.get(shard.number, now) < limits.FULL_HANDOVER_S
        return shard.replica.is_transferring or (has_time and bool(self._successors.with_room))

    def on_tick(self) -> None:
        """Begins a handover of each shard whose writes wait for one."""
        if not self._disk.is_full:
            self._since.clear()
            return
        led = [shard for shard in self._shards if shard.replica.is_leader]
        self._since = {shard.number: self._since.get(shard.number, self._timers.now) for shard in led}
        for shard in led:
            if self.pauses_writes(shard) and not shard.replica.is_transferring:
                self._hand_over(shard)

    def _hand_over(self, shard: Shard) -> None:
        successor = self._successors.best(shard, among=self._successors.with_room)
        if successor is not None:
            shard.replica.transfer(successor)
