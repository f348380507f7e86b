"""Takes erased messages (BUS.ERASE) off this node's disk, and makes room on a full one.

A message that is out of the state is still in the log and in older snapshots. So a shard in which something was erased
gets a snapshot, and its log is cut right up to that. Then the log's files are written anew, for all shards share them.
The log's meta data has which erasures this node has done with, so a restart forgets none.

While the disk is full, no shard keeps a tail of log behind its snapshot. A follower that needs one gets the snapshot.
"""

from __future__ import annotations

from collections.abc import Sequence

from riverbus import limits
from riverbus.core.consensus.shard import Shard

_META_KEY = b"cleaned"
_REWRITTEN_BYTES_MAX = limits.DISK_RESERVE_BYTES // 4  # at most so much is written into the last free room of a disk


class Cleaning:
    """Removes erased messages from the disk of one node."""

    def __init__(self, shards: Sequence[Shard]) -> None:
        self._shards = shards
        log = self._log = shards[0].keeper.log
        self._cleaned = {shard.number: int(log.get_meta(shard.number, _META_KEY) or 0) for shard in shards}
        self._under_way: dict[int, int] = {}  # erasures by shard, while the files are written anew
        self._cleans = 0  # the log's count of cleanings before that
        self._has_garbage = True  # the log's files may have entries that were cut

    @property
    def waiting(self) -> dict[int, int]:
        """The last erasure of each shard, if the erased data may still be on this disk."""
        return {
            shard.number: shard.replica.machine.erased
            for shard in self._shards
            if shard.replica.machine.erased > self._cleaned[shard.number]
        }

    def on_tick(self, is_disk_full: bool) -> None:
        if is_disk_full:
            self._make_room()
        waiting = self.waiting
        if not waiting:
            return
        statistics = self._log.statistics()
        if self._under_way and statistics["cleans"] > self._cleans:
            for number, erased in self._under_way.items():
                self._cleaned[number] = erased
                self._log.put_meta(number, _META_KEY, b"%d" % erased)
            self._under_way = {}
        elif not statistics.get("purges_pending"):
            is_cut = [self._shards[number].keeper.cut_behind(erased) for number, erased in waiting.items()]
            if all(is_cut):
                self._under_way, self._cleans = waiting, statistics["cleans"]
                self._log.clean()

    def _make_room(self) -> None:
        if any(shard.keeper.cut() for shard in self._shards):  # one in a tick
            self._has_garbage = True
            return
        statistics = self._log.statistics()
        is_small = statistics["live_bytes"] <= _REWRITTEN_BYTES_MAX
        if self._has_garbage and is_small and not statistics.get("purges_pending"):
            self._has_garbage = False
            self._log.clean()
