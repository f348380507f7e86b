"""Installs a leader's snapshot on a replica that is too far behind to catch up from the log.

Raft's snapshot message only describes the snapshot, and the data is fetched over a separate connection. The replica
builds a new state from the data as it arrives, one slice per turn, while the old state continues to serve. When the new
state is complete, and the snapshot file and its LSM trees are on disk, the message is passed to Raft and `Replica`
switches to the new state. Raft's own records are written in the same log batch.

The leader sends this replica nothing else until it learns the outcome, so every failure must be reported to the leader.

A damaged replica obtains a *copy* of the state in the same way, but from any peer and without involving Raft
(storage/history/repair.py). The new state then replays this node's own log until it has caught up with the old state,
and replaces it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import cast

from riverbus import limits
from riverbus._native import ENTRY_CONF_CHANGE, ENTRY_NORMAL, BadMessage, Log, Raft, Volume
from riverbus.core.consensus.replica import Replica
from riverbus.core.model.rules import Rules
from riverbus.core.ports.interfaces import Snapshots
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.restore import DamagedSnapshot, Restore
from riverbus.messages.peer import PeerMessage, SnapshotStatus


@dataclass(eq=False)
class SnapshotInstall:
    """Fetches a peer's snapshot for one replica, and builds a new state from it. At most one is under way."""

    _replica: Replica
    _log: Log
    _snapshots: Snapshots
    _volume: Volume
    _say: Callable[[int, PeerMessage], None]
    _on_new_trees: Callable[[], None]

    def __post_init__(self) -> None:
        self._copied_from: int | None = None  # while a copy is under way: the replica's `logged_bytes` at its begin
        self._message: bytes | None = None
        self._leader = 0
        self._next_leader = 0  # one that has offered another snapshot meanwhile, and waits for an answer too
        self.index = 0  # of the snapshot that is under way, or was last
        self._is_fetching = False
        self._slices: Iterator[bytes] | None = None
        self._restore: Restore | None = None
        self._restored: StateMachine | None = None
        self._freeing: list[Callable[[], bool]] = []  # replaced states: each function frees a part of one
        self.has_work = False  # `on_turn` has something to do
        self.installed = 0
        self.failed = 0
        self.last_failure: str | None = None

    @property
    def is_under_way(self) -> bool:
        return self._message is not None or self._copied_from is not None

    @property
    def is_behind(self) -> bool:
        """True if the replica waits for its leader's snapshot."""
        return self._message is not None

    def brings(self, index: int) -> bool:
        """True if the snapshot that is being installed is the one at `index`.

        A copy needs the log behind it, so it stands for any index.
        """
        return self._copied_from is not None or (self.is_under_way and index == self.index)

    @property
    def is_restoring(self) -> bool:
        """True if all is fetched, and the new state has yet to open its trees."""
        return self.is_under_way and not self._is_fetching

    def on_raft_snapshot(self, leader: int, raft_message: bytes) -> None:
        """Starts to fetch the snapshot that a leader offers, or gives Raft the message if it brings nothing new."""
        described = Raft.peek_snapshot(raft_message)
        if described is None or described[0] <= self._replica.applied_index:
            self._replica.raft.step(raft_message, leader)
            return
        if self._copied_from is not None:
            if self._is_fetching:
                return  # the leader sends it again
            self._fail("the log does not reach the copy")
        if self._message is not None:
            if described[0] == self.index and leader == self._leader:
                self._message = raft_message  # the leader sent it again, perhaps in a newer term
            elif leader != self._leader:
                self._next_leader = leader
            return
        self._message, self._leader, self.index = raft_message, leader, described[0]
        if self.index in self._snapshots.indexes(self._replica.shard):
            self._begin_restore(self._snapshots.read(self._replica.shard, self.index))
        else:
            self._delete_uninstalled()
            self._fetch(leader, self.index)

    def _delete_uninstalled(self) -> None:
        """Deletes fetched snapshots whose install a restart or an election prevented, to make room for the next."""
        shard = self._replica.shard
        for index in self._snapshots.indexes(shard):
            if index > self._replica.applied_index:
                self._snapshots.delete(shard, index)

    def on_copy_offered(self, peer: int, index: int) -> None:
        """Starts to fetch a peer's copy of the state, unless an install is under way.

        The index must be above that of this node's own snapshot.
        """
        if not self.is_under_way:
            self._copied_from, self.index = self._replica.logged_bytes, index
            self._fetch(peer, index)

    def _fetch(self, peer: int, index: int) -> None:
        self._is_fetching = True
        if arriving := self._snapshots.fetch(peer, self._replica.shard, index, partial(self._on_fetched, index)):
            self._begin_restore(arriving)

    def on_tick(self) -> None:
        """Sets `has_work` anew, because more slices may have arrived. Pauses early entries while a copy waits."""
        self.has_work = self._slices is not None or self._restored is not None or bool(self._freeing)
        self._replica.is_early_paused |= self._restored is not None

    def on_turn(self) -> None:
        """Restores the next part of the state from a peer's snapshot, and frees a part of a replaced state."""
        if self._replica.prefetcher.is_stepping:  # subscribers get what a new state has beyond the old one's last entry
            self.has_work = False
            return
        if self._freeing and not self._freeing[0]():
            del self._freeing[0]
        has_fed = self._slices is not None and self._restore is not None and self._build(self._slices, self._restore)
        if self._restored is not None:
            has_fed = self._catch_up(self._restored)
        self.has_work = has_fed or bool(self._freeing)

    def _build(self, slices: Iterator[bytes], restore: Restore) -> bool:
        """Restores the next slice of a fetched snapshot. False if there was none: not yet, or no more."""
        try:
            if framed := next(slices, None):
                restore.feed(framed)
            elif framed is None:
                self._restored = restore.finish()
        except (OSError, ValueError, DamagedSnapshot) as error:
            if self._is_fetching:
                self._give_up_restore()  # a second try of the fetch may have begun another file: wait for its end
            else:
                self._snapshots.delete(self._replica.shard, self.index)
                self._fail(f"snapshot {self.index} of shard {self._replica.shard}: {error}")
            return False
        if framed is None:
            self._slices = self._restore = None
            if self._copied_from is None:
                self._hand_to_raft()
        return bool(framed)

    def _catch_up(self, copy: StateMachine) -> bool:
        """Replays some of this node's log on a peer's copy of the state, and installs it once it has caught up.

        True if more entries can be replayed right away.
        """
        replica, work = self._replica, 0
        assert self._copied_from is not None
        if replica.logged_bytes - self._copied_from > limits.LOG_TRAILING_BYTES:
            self._fail("the copy is outdated")  # nothing of it can be flushed. The next one needs only the new trees
            return False
        try:
            while (index := copy.applied_index + 1) <= replica.applied_index:
                if work >= 2 * limits.APPLIED_PER_TURN:
                    return True
                _, kind, data = self._log.entry(replica.shard, index)
                work += 1 + copy.apply(index, data if kind == ENTRY_NORMAL else b"").work
        except OSError as error:
            self._fail(f"the copy of shard {replica.shard}: {error}")
            return False
        if copy.applied_index >= replica.machine.applied_index:
            self._maybe_take(copy)
        return False

    def _maybe_take(self, copy: StateMachine) -> None:
        """Makes a copy the replica's state, once the entries that it is ahead by are committed and on this disk."""
        replica = self._replica
        status = replica.raft.status()
        changes = []
        skipped = range(replica.applied_index + 1, copy.applied_index + 1)
        if skipped and min(cast("int", status["commit"]), cast("int", status["persisted"])) < copy.applied_index:
            return
        if replica.raft.conf_state(self.index) is None:
            self._fail("the members have changed since the copy was made")
            return
        for index in skipped:
            _, kind, data = self._log.entry(replica.shard, index)
            if kind == ENTRY_CONF_CHANGE:
                changes.append((index, kind, data))
        self._restored = self._copied_from = self.last_failure = None
        self.installed += 1
        self._on_new_trees()
        replica.take_copy(copy, changes)

    def _hand_to_raft(self) -> None:
        """Gives Raft the message of the restored snapshot, and reports to the leader whether it was installed."""
        assert self._message is not None
        message, self._message = self._message, None
        try:
            self._replica.raft.step(message, self._leader)
        except BadMessage as error:
            self._fail(str(error))
            return
        self._replica.advance()
        if self._restored is None:
            self.installed += 1
            self.last_failure = None
            self._report(True)
        else:
            # Raft did not want it any more: the log had caught up, or the term was over.
            self.free(self._restored)
            self._restored = None
            self._report(False)

    def _report(self, is_installed: bool) -> None:
        self._say(self._leader, SnapshotStatus(self._replica.shard, is_installed))
        if next_leader := self._next_leader:
            self._next_leader = 0
            self._say(next_leader, SnapshotStatus(self._replica.shard, False))  # it probes the log again

    def free(self, old: StateMachine) -> None:
        """Frees a replaced state in the next turns, bit by bit: a large one takes some time."""
        self._freeing.append(old.release_some)
        self.has_work = True

    def take_restored(self, index: int) -> StateMachine:
        restored, self._restored = self._restored, None
        assert restored is not None, "Raft must install only what was restored"
        assert restored.applied_index == index, "what was restored must be the snapshot that Raft installs"
        self._on_new_trees()
        return restored

    def _begin_restore(self, slices: Iterator[bytes]) -> None:
        self._restore, self._slices = Restore(Rules(), self._volume), slices
        self.has_work = True

    def _give_up_restore(self) -> None:
        if self._restored is not None:
            self._freeing.append(self._restored.release_some)
        elif self._restore is not None:
            self._freeing.append(self._restore.release_some)
        self._slices = self._restore = self._restored = None

    def _on_fetched(self, index: int, failure: str | None) -> None:
        if not self.is_under_way or index != self.index:
            return
        self._is_fetching = False
        if failure is not None:
            self._fail(failure)
        elif self._slices is None:
            self._begin_restore(self._snapshots.read(self._replica.shard, index))

    def _fail(self, reason: str) -> None:
        """Abandons the install, and records why. A leader that waits for it is notified."""
        self.failed += 1
        self.last_failure = reason
        self._give_up_restore()
        if self._copied_from is None:
            self._report(False)
        self._message = self._copied_from = None
