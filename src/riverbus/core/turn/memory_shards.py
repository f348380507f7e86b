"""The end-of-turn work that only shards with durability `memory` need (consensus/memory_acks.py)."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from riverbus.core.consensus.memory_acks import FlushDelay
from riverbus.core.consensus.replica import LogBatches, Replicas
from riverbus.core.consensus.shard import Shard
from riverbus.core.loop.timers import Timers


class MemoryShards:
    """Acknowledges entries before they are on disk, and decides whether the log's flush may wait."""

    def __init__(
        self,
        shards: Sequence[Shard],
        replicas: Replicas,
        batches: LogBatches,
        timers: Timers,
        touch: Callable[[], None],
    ) -> None:
        self._shards = shards
        self._groups = replicas.groups
        self._batches = batches
        self._delay = FlushDelay([shard.early for shard in shards], timers, touch)
        self.active = self._find_active()

    def _find_active(self) -> list[Shard]:
        """Returns the shards that have a rule of durability `memory`, or had one a short time ago."""
        return [shard for shard in self._shards if shard.memory_acks.has_turn]

    def on_rules(self, shard: Shard) -> None:
        shard.memory_acks.on_rules()
        self.active = self._find_active()

    def acknowledge(self) -> None:
        """Acknowledges the active shards' new entries, and applies those that a majority has in memory."""
        self.active = [shard for shard in self.active if shard.end_turn_in_memory()]

    def delays_flush(self) -> bool:
        """True if this turn leaves out the log's flush. Ask once in each turn with `active` shards."""
        return self._delay.holds(self._groups.in_batch(self._batches.flushed + 1))
