"""Takes erased messages (BUS.ERASE) off this node's disk.

A message that is out of the state is still in the log and in older snapshots. So a shard in which something was erased
gets a snapshot, and its log is cut right up to that. Then the log's files are written anew, because all shards share
them. The log's metadata records the finished erasures, so a restart forgets none.
"""

from __future__ import annotations

from collections.abc import Sequence

from riverbus.core.consensus.shard import Shard
from riverbus.core.storage.reclaiming import Reclaiming

_META_KEY = b"cleaned"


class Cleaning:
    """Removes erased messages from the disk of one node."""

    def __init__(self, shards: Sequence[Shard], reclaiming: Reclaiming) -> None:
        self._reclaiming = reclaiming
        self._shards = shards
        log = self._log = shards[0].keeper.log
        self._cleaned = {shard.number: int(log.get_meta(shard.number, _META_KEY) or 0) for shard in shards}
        self._under_way: dict[int, int] = {}  # erasures by shard, while the files are written anew
        self._cleans = 0  # the log's count of cleanings before that

    @property
    def waiting(self) -> dict[int, int]:
        """The last erasure of each shard, if the erased data may still be on this disk."""
        return {
            shard.number: shard.replica.machine.erased
            for shard in self._shards
            if shard.replica.machine.erased > self._cleaned[shard.number]
        }

    def on_tick(self, now: float) -> None:
        waiting = self.waiting
        if waiting:
            self._clean(waiting)
        self._reclaiming.on_tick(now, is_wanted=bool(waiting) and not self._reclaiming.can_rewrite)

    def _clean(self, waiting: dict[int, int]) -> None:
        statistics = self._log.statistics()
        if self._under_way and statistics["cleans"] > self._cleans:
            for number, erased in self._under_way.items():
                self._cleaned[number] = erased
                self._log.put_meta(number, _META_KEY, b"%d" % erased)
            self._under_way = {}
        elif not statistics.get("purges_pending"):
            is_cut = [self._shards[number].keeper.cut_behind(erased) for number, erased in waiting.items()]
            if all(is_cut) and self._reclaiming.can_rewrite:
                self._under_way, self._cleans = waiting, statistics["cleans"]
                self._log.clean()
