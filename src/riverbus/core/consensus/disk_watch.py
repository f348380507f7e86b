"""Detects that this node's disk is hanging or full, and decides how the node's writes are restricted.

A disk is *hanging* if a flush has taken DISK_HANGS_S, and far longer than flushes take on a quorum. Publishes can still
commit on the other nodes' disks, but a leader may not run far ahead of its own disk. The node therefore transfers the
leadership of its shards. If all disks are slow, it does not, because no other leader would do better.

A disk is *full* in either of two cases, and a leader then accepts only writes that free space:

- The log is waiting for free space. This is the only way to notice some limits, such as file system quotas.
- The file system has no *spare* space, meaning space beyond the reserve and beyond what the next snapshots, flushes and
  compactions need. Without those operations, no space could ever be reclaimed.

While little spare space is left, a leader slows its writes down so that storage/log_space.py can keep up. A follower
cannot reject writes. Instead, while it reclaims space, it drops incoming entries that would use the space needed for
snapshots, and Raft resends them later.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import inf
from typing import NamedTuple

from riverbus._native import Raft
from riverbus.commands import FACTS, Command, LongTransaction, Order, Transaction
from riverbus.core.model.budgets import Fill
from riverbus.core.state.entries import decode_batch
from riverbus.limits import DISK_HANGS_S, FLUSH_WAIT_S, GIB, KIB, MIB, SLOW_FLUSH_S_MAX
from riverbus.messages import BusError, DiskFull, Overloaded
from riverbus.messages.peer import PeerMessage, RaftMessage

_TIGHT_BYTES = GIB  # less than this could be written within a second
_MARGIN_BYTES_MAX = 32 * MIB
_TICK_SHARE = 1 / 12  # of the spare space may be logged in one tick
_SMALL_BYTES = 256 * KIB  # ... but at least this much. It is also all that a snapshot leaves of a full disk
_ROOM_WAIT_S = 5.0  # a follower waits so long for files that are being deleted, or for a snapshot's next try
_SLOWER_FACTOR = 4  # the measurements of equal disks differ by less
_MSG_APPEND = 3  # eraftpb.MessageType
_NO_SNAPSHOT_ROOM = "the log's disk is full (the remaining space is reserved for the next snapshot)"


class DiskRoom(NamedTuple):
    """A measurement of the data directory and its file system."""

    total_bytes: int
    free_bytes: int
    reserve_bytes: int
    log_bytes: int
    snapshot_bytes: Mapping[int, int]  # by shard: of its newest snapshot
    temporary_bytes: int  # of snapshots that are unfinished, or about to be deleted
    unwritten_bytes: int = 0  # of entries that the log has accepted, and that may not be in its files yet

    @property
    def margin_bytes(self) -> int:
        """Returns the space kept free, beside that of snapshots, for writes in flight and Raft's own records."""
        return min(self.total_bytes // 8, _MARGIN_BYTES_MAX)

    def needed_bytes(self, states: Sequence[int]) -> int:
        """Returns the space to snapshot shards of these sizes in turn, and then to replace any of the new snapshots.

        An old snapshot goes when the new one is complete. A second round must fit too: the entries that arrive during
        the first one may keep all of the log's files from being deleted.
        """
        replaced = [min(size, self.snapshot_bytes.get(shard, 0)) for shard, size in enumerate(states)]
        growth_bytes = sum(states) - sum(replaced)
        # A file is often much smaller than the state in memory. It grows by about what has been logged, at most.
        largest_new_bytes = min(max(states), max(replaced) + self.log_bytes)
        return growth_bytes + largest_new_bytes


class HistoryRoom(NamedTuple):
    """The free space that history on disk needs."""

    flush_bytes: int = 0
    compaction_bytes: int = 0


_NO_HISTORY = HistoryRoom()


class DiskWatch:
    """Judges from measurements whether the disk is full or hangs, and whether writes must wait or be refused."""

    def __init__(self) -> None:
        self._batch = 0  # awaited now
        self._since = 0.0
        self._waited_s = 0.0
        self._completed = 0
        self._faded_at = -inf
        self.flush_s = 0.0  # how long a flush takes now; 0 if that is less than a tick
        self.is_hanging = False
        self.is_full = False
        self.why_full = ""
        self.is_refusing = False  # see `refusal`
        self._lagging_since: float | None = None
        self._is_overloaded = False
        self._flush_failure = ""
        self.compaction_room_bytes = inf
        self._shortage = ""
        self._stall = ""
        self.identity_failure: str | None = None  # why the world can't write identity.json
        self.is_tight = False  # the disk has to be measured at every tick, and writes counted in between
        self.spare_bytes = inf
        self._room: DiskRoom | None = None
        self._tick_bytes = inf  # a leader may still propose so much before the next measurement
        self.may_propose = True  # if not, writes wait for the next tick
        self._append_bytes = inf  # a follower may still append so much
        self._waits_for_room_until = -inf
        self._can_make_room = False

    def on_tick(
        self, now: float, flushed: int, completed: int, stall: str | None, slowdown: int = 1, majority_s: float = 0.0
    ) -> None:
        """Updates whether the disk hangs or is full, from the log's progress.

        `flushed`, `completed`: the log's last batch, and its last one on disk. `stall`: why it waits for room.
        `slowdown`: a flush may take so many times as long as usual (large_writes.py).
        `majority_s`: the flush time of the fastest majority (latencies.py).
        """
        self._stall = stall or ""
        self._judge()
        self._measure_flush(now, flushed, completed)
        self.is_hanging = self._waited_s >= slowdown * DISK_HANGS_S + _SLOWER_FACTOR * majority_s

    def _measure_flush(self, now: float, flushed: int, completed: int) -> None:
        """Updates `flush_s`. A slow flush fades out of it for as long as it has taken, or until a quick one."""
        if completed >= self._batch:
            was_quick = completed > self._completed and not self._waited_s
            if was_quick:
                self._faded_at = now
            self._batch, self._since = flushed, now
        self._completed = completed
        self._waited_s = now - self._since
        self.flush_s = max(min(self._waited_s, SLOW_FLUSH_S_MAX), self._faded_at - now)
        self._faded_at = now + self.flush_s

    def on_poll(self, shortage: str) -> None:
        """Records what the file system lacks. Unless `shortage` is empty, the disk counts as full."""
        self._shortage = shortage
        self._judge()

    def on_flushes(self, now: float, are_lagging: bool, failure: str | None) -> None:
        """Records whether the flushes of history lag.

        While they lag, writes are first delayed, and then refused. If they also fail, the disk counts as full.
        """
        if not are_lagging:
            self._lagging_since = None
        elif self._lagging_since is None:
            self._lagging_since = now
        self._is_overloaded = self._lagging_since is not None and now - self._lagging_since >= FLUSH_WAIT_S
        self._flush_failure = f"history can't be written to the disk ({failure})" if are_lagging and failure else ""
        self._judge()

    def on_room(self, room: DiskRoom, states: Sequence[int], history: HistoryRoom = _NO_HISTORY) -> None:
        """Computes the spare space, and how much may be written, from a new measurement of the disk.

        `states`: each shard's size in memory, which stands for the size of its next snapshot.
        """
        self._room = room
        free = room.free_bytes - history.flush_bytes
        usable, needed, margin = free + room.temporary_bytes, room.needed_bytes(states), room.margin_bytes
        writable_bytes = min(usable - needed, free) - margin // 2
        self._append_bytes = writable_bytes - room.unwritten_bytes
        spare_bytes = min(usable - max(room.reserve_bytes, needed + margin), writable_bytes)
        self.spare_bytes = spare_bytes - history.compaction_bytes
        # A compaction must not be what makes the disk full. Once it is, one may borrow the reserve.
        self.compaction_room_bytes = spare_bytes if self.spare_bytes >= 0 else writable_bytes
        self.is_tight = self.spare_bytes < _TIGHT_BYTES
        self._tick_bytes = max(self.spare_bytes * _TICK_SHARE, _SMALL_BYTES)
        self._judge()

    def on_reclaiming(self, now: float, is_under_way: bool) -> None:
        """Records whether space is being reclaimed, so that a follower may drop entries meanwhile.

        A follower that can't make room takes all entries: the next one may free space.
        """
        if self._append_bytes > 0:
            self.expect_room(now)
        self._can_make_room = is_under_way or now < self._waits_for_room_until

    def expect_room(self, now: float) -> None:
        """Gives the node _ROOM_WAIT_S to free space. Until then, a follower drops the entries that don't fit."""
        self._waits_for_room_until = now + _ROOM_WAIT_S
        self._can_make_room = True

    def on_logged(self, size: int) -> None:
        """Deducts bytes that went to the log from the room that was last measured. Call it while `is_tight`."""
        self._tick_bytes -= size
        self._append_bytes -= 3 * size  # each of the next two snapshots may grow by as much
        self.spare_bytes -= size
        self._judge()

    @property
    def free_bytes(self) -> float:
        return inf if self._room is None else self._room.free_bytes

    def fill(self, history_bytes: int) -> Fill:
        """Returns what snapshots and history take, and may take. The log is left out: it shrinks to make room."""
        if self._room is None:
            return Fill()
        used = history_bytes + sum(self._room.snapshot_bytes.values())
        room = 0 if self.is_full else int(self.spare_bytes) + self._room.log_bytes
        return Fill(used, used + room)

    def snapshot_bytes(self, shard: int) -> int:
        return 0 if self._room is None else self._room.snapshot_bytes.get(shard, 0)

    @property
    def log_room_bytes(self) -> int:
        """Returns the free space that a snapshot must leave to the log. It fails rather than leave less."""
        return _SMALL_BYTES if self._room is None or self.is_full else self._room.margin_bytes // 2

    @property
    def is_log_too_large(self) -> bool:
        return self.is_full or (self._room is not None and 2 * self._room.log_bytes >= self.spare_bytes)

    def refusal(self, batch: bytes) -> BusError | None:
        """Returns why a leader can't accept this well-formed batch.

        A log that waits for room can store nothing at all.
        """
        if not self.is_refusing or (not self._stall and batch_frees_space(batch)):
            return None
        if self.is_full:
            return DiskFull("the disk of the shard's leader is full")
        return Overloaded("the disk of the shard's leader does not keep up with the history")

    def takes(self, message: PeerMessage) -> bool:
        """True if a peer's message is accepted, and False if it is dropped for lack of space.

        It counts accepted entries as logged. Call it while `is_tight`. Raises BadMessage.
        """
        if type(message) is not RaftMessage or Raft.peek(message.data)[0] != _MSG_APPEND:
            return True
        if self._append_bytes <= 0 and self._can_make_room and len(message.data) > KIB:
            return False
        self.on_logged(len(message.data))
        return True

    def _judge(self) -> None:
        """Derives from all known signs whether the disk is full, and whether writes are refused or delayed."""
        no_room = _NO_SNAPSHOT_ROOM if self.spare_bytes < 0 else ""
        self.why_full = self._stall or self._shortage or no_room or self._flush_failure
        self.is_full = bool(self.why_full)
        self.is_refusing = self.is_full or self._is_overloaded
        self.may_propose = self._tick_bytes > 0 and (self._lagging_since is None or self.is_refusing)

    def warnings(self) -> dict[str, str]:
        """Returns a warning, by subject, if identity.json can't be written."""
        if self.identity_failure is None:
            return {}
        text = "identity.json can't be written, so a restart would use an outdated membership"
        return {"identity.json": f"{text}: {self.identity_failure}"}

    def unready(self) -> list[str]:
        """Returns why the disk keeps this node from being ready, or an empty list."""
        if self.is_full:
            return [f"{self.why_full}: publishes are refused"]
        return ["the log's disk does not answer"] if self.is_hanging else []


def frees_space(command: Command) -> bool:
    """True if a command frees space, so that a leader accepts it on a full disk.

    A transaction counts if it only removes and reads.
    """
    if type(command) is Transaction:
        return all(frees_space(each) or FACTS[type(each)].order is Order.READ for each in command.commands)
    if type(command) is LongTransaction:
        return command.frees_space
    test = FACTS[type(command)].frees_space
    return test if isinstance(test, bool) else test(command)


def batch_frees_space(batch: bytes) -> bool:
    """True if all operations of an encoded batch free space. Raises DamagedEntry, UnknownEntry."""
    return all(type(op) in FACTS and frees_space(op) for op in decode_batch(batch).ops)
