"""Reclaims the Raft log's disk space before the disk fills up, regardless of the `limits.snapshot_log` setting.

A reclaiming pass starts when the log has grown to half the size of the spare disk space (consensus/disk_watch.py). The
pass snapshots the shards, truncates their logs right up to the snapshots, and deletes the log files that become empty.
The pass does not wait for followers, so a follower that is behind must catch up from a snapshot. `ErasureCleanup` uses
the same steps to remove erased messages from the disk.

Logs are also truncated by regular snapshots and when a leader's snapshot is installed. This module purges the log's
files after those truncations too. A purge may have to copy live entries out of a file before deleting it, so a purge
waits until enough disk space is free.
"""

from __future__ import annotations

from collections.abc import Sequence

from riverbus.core.consensus.disk_watch import DiskWatch
from riverbus.core.consensus.shard import Shard
from riverbus.limits import KIB, MIB

_GAIN_BYTES_MIN = 256 * KIB  # less is not worth snapshots
_REWRITTEN_BYTES_MAX = 16 * MIB  # a longer log is not copied to new files just to make room
_SNAPSHOTS_MAX = 8  # at once: each adds a slice to every turn
_RETRY_S = 2.0  # after a snapshot has failed
_CLEANED_KEY = b"cleaned"


class LogSpaceReclaimer:
    """Frees the log's disk space, by snapshots of all shards and the deletion of emptied files."""

    def __init__(self, shards: Sequence[Shard], disk: DiskWatch) -> None:
        self._shards = shards
        self._disk = disk
        self._log = shards[0].keeper.log
        self._due: list[Shard] = []  # the present pass has yet to begin their snapshots
        self._begun: list[Shard] = []
        self._retry_at = 0.0
        self._first_indexes = self._read_first_indexes()  # as last seen
        self._is_cut = False  # since files were last deleted
        self._has_garbage = True  # the log's files may have entries that were cut
        self._is_busy = False

    @property
    def can_rewrite(self) -> bool:
        """True if the disk has room for `Log.clean`.

        That copies the live entries twice before it deletes a file, and the log grows meanwhile.
        """
        return 4 * self._log.statistics()["live_bytes"] < self._disk.free_bytes

    def on_tick(self, now: float, is_wanted: bool) -> None:
        """Advances the pass that frees the log's space, or begins one if it is due. Else it purges after cuts.

        `is_wanted`: the log should be shortened even if the disk has room for it.
        """
        is_due = is_wanted or self._disk.is_log_too_large
        if is_due or self._is_busy:
            self._is_busy = self._go_on(now) or (is_due and self._begin(now))
        else:
            self._purge()
            self._notice_cuts()  # for the next tick: a purge before the cut is flushed would copy dead entries
        self._disk.on_reclaiming(now, self._is_busy)

    def _begin(self, now: float) -> bool:
        """Begins to snapshot all shards, if cutting their logs would free enough. True if snapshots are under way."""
        shrunk_bytes = sum(max(0, -self._growth_bytes(shard)) for shard in self._shards)
        if now >= self._retry_at and self._log.statistics()["live_bytes"] + shrunk_bytes >= _GAIN_BYTES_MIN:
            self._due = sorted(self._shards, key=self._growth_bytes)  # those that shrank make room for the others
        return self._snapshot(now)

    def _growth_bytes(self, shard: Shard) -> int:
        return shard.replica.machine.store.memory_bytes - self._disk.snapshot_bytes(shard.number)

    def _go_on(self, now: float) -> bool:
        """Goes on freeing the log's disk space: cuts logs, begins snapshots, or deletes files. False if all is done."""
        for shard in self._shards:
            shard.keeper.cut()
        if self._notice_cuts():
            return True  # the cuts have to reach the disk first
        return self._snapshot(now) or self._delete_files()

    def _notice_cuts(self) -> bool:
        """Notes that there are files to delete if any log was cut since the last call. True if one was."""
        first_indexes = self._read_first_indexes()
        if first_indexes == self._first_indexes:
            return False
        self._first_indexes = first_indexes
        self._is_cut = self._has_garbage = True
        return True

    def _read_first_indexes(self) -> list[int]:
        return [self._log.first_index(shard.number) for shard in self._shards]

    def _snapshot(self, now: float) -> bool:
        """Begins as many of the due snapshots as fit. False when all are done."""
        if any(shard.keeper.is_replacing for shard in self._shards):
            return True
        if any(shard.keeper.last_failure for shard in self._begun):
            self._retry_at = now + _RETRY_S
        self._begun = []
        room_bytes = self._disk.spare_bytes / 2
        while self._due and len(self._begun) < _SNAPSHOTS_MAX:
            shard = self._due[0]
            machine = shard.replica.machine
            room_bytes -= machine.store.memory_bytes
            if self._begun and room_bytes < 0:
                break
            if shard.keeper.payload_bytes < self._disk.free_bytes and shard.keeper.begin(now):
                self._begun.append(shard)
                shard.mark()
            elif shard.replica.is_early_paused:
                shard.mark()
                break
            del self._due[0]
        return bool(self._begun or self._due)

    def _delete_files(self) -> bool:
        """Has the log delete or rewrite the files with entries that were cut.

        False when there is nothing more to delete.
        """
        statistics = self._log.statistics()
        if statistics.get("purges_pending"):
            return True
        live_bytes = statistics["live_bytes"]
        # The copies must not be what makes the disk full.
        is_short = live_bytes <= _REWRITTEN_BYTES_MAX and not 0 <= self._disk.spare_bytes < 4 * live_bytes
        if self._has_garbage and is_short and self.can_rewrite:
            self._is_cut = self._has_garbage = False
            self._log.clean()
            return True
        return self._purge()

    def _purge(self) -> bool:
        """Has the log delete the files that cuts have emptied. False if nothing was cut, or if it lacks the room."""
        if not self._is_cut or self._log.statistics()["live_bytes"] >= self._disk.free_bytes:
            return False
        self._is_cut = False
        self._log.purge()
        return True


class ErasureCleanup:
    """Takes erased messages (BUS.ERASE) off this node's disk.

    A message that has left the state is still in the log and in older snapshots. So its shard gets a snapshot, and its
    log is cut right up to that. Then the log's files are written anew, because all shards share them. The log's
    metadata records the finished erasures, so a restart forgets none.
    """

    def __init__(self, shards: Sequence[Shard], reclaiming: LogSpaceReclaimer) -> None:
        self._reclaiming = reclaiming
        self._shards = shards
        log = self._log = shards[0].keeper.log
        self._cleaned = {shard.number: int(log.get_meta(shard.number, _CLEANED_KEY) or 0) for shard in shards}
        self._under_way: dict[int, int] = {}  # erasures by shard, while the files are written anew
        self._cleans = 0  # the log's count of cleanings before that

    @property
    def waiting(self) -> dict[int, int]:
        """Returns the last erasure of each shard, if the erased data may still be on this disk."""
        return {
            shard.number: shard.replica.machine.keyspace.erased
            for shard in self._shards
            if shard.replica.machine.keyspace.erased > self._cleaned[shard.number]
        }

    def on_tick(self, now: float) -> None:
        waiting = self.waiting
        if waiting:
            self._clean(waiting)
        self._reclaiming.on_tick(now, is_wanted=bool(waiting) and not self._reclaiming.can_rewrite)

    def _clean(self, waiting: dict[int, int]) -> None:
        """Takes the next step for these erasures: cuts their logs, rewrites the files, or records them as done."""
        statistics = self._log.statistics()
        if self._under_way and statistics["cleans"] > self._cleans:
            for number, erased in self._under_way.items():
                self._cleaned[number] = erased
                self._log.put_meta(number, _CLEANED_KEY, b"%d" % erased)
            self._under_way = {}
        elif not statistics.get("purges_pending"):
            is_cut = [self._shards[number].keeper.cut_behind(erased) for number, erased in waiting.items()]
            if all(is_cut) and self._reclaiming.can_rewrite:
                self._under_way = waiting
                self._cleans = statistics["cleans"]
                self._log.clean()
