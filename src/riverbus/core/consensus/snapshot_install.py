"""How a replica that is too far behind gets the shard's state from its leader.

Raft's snapshot message only describes the snapshot. Its data is fetched over a connection of its own. A new state is
built from it as it arrives, one slice a turn, while the old one still serves. When the state is whole, and the file and
its trees are on disk, Raft is given the message, and `Replica` takes the new state. Raft's own records are written in
the same batch of the log.

The leader sends this replica nothing else until it hears the outcome, so each failure is reported to it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from riverbus._native import BadMessage, Raft, Volume
from riverbus.core.consensus.replica import Replica
from riverbus.core.ports import Snapshots
from riverbus.core.rules import Rules
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.restore import DamagedSnapshot, Restore
from riverbus.peer_messages import PeerMessage, SnapshotStatus


class SnapshotInstall:
    """Of one replica. At most one snapshot is under way."""

    def __init__(self, replica: Replica, snapshots: Snapshots, volume: Volume, say: Callable[[int, PeerMessage], None]):
        self._replica = replica
        self._snapshots = snapshots
        self._volume = volume
        self._say = say
        self._message: bytes | None = None
        self._leader = 0
        self._index = 0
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
        return self._message is not None

    def brings(self, index: int) -> bool:
        return self.is_under_way and index == self._index

    @property
    def is_restoring(self) -> bool:
        """All is fetched, and the new state has yet to open its trees."""
        return self.is_under_way and not self._is_fetching

    def on_raft_snapshot(self, leader: int, raft_message: bytes) -> None:
        """A snapshot message has arrived. Fetch what it describes, or give it to Raft if it brings nothing new."""
        described = Raft.peek_snapshot(raft_message)
        if described is None or described[0] <= self._replica.applied_index:
            self._replica.raft.step(raft_message, leader)
            return
        if self._message is not None:
            if described[0] == self._index and leader == self._leader:
                self._message = raft_message  # the leader sent it again, perhaps in a newer term
            return
        self._message, self._leader, self._index = raft_message, leader, described[0]
        index = described[0]
        if index in self._snapshots.indexes(self._replica.shard):
            self._begin_restore(self._snapshots.read(self._replica.shard, index))
            return
        self._is_fetching = True
        if arriving := self._snapshots.fetch(leader, self._replica.shard, index, partial(self._on_fetched, index)):
            self._begin_restore(arriving)

    def on_tick(self) -> None:
        """More slices may have arrived."""
        self.has_work = self._slices is not None or bool(self._freeing)

    def on_turn(self) -> None:
        if self._freeing and not self._freeing[0]():
            del self._freeing[0]
        has_fed = self._slices is not None and self._restore is not None and self._build(self._slices, self._restore)
        self.has_work = has_fed or bool(self._freeing)

    def _build(self, slices: Iterator[bytes], restore: Restore) -> bool:
        """Feed one slice to the new state. False if there was none: not yet, or no more."""
        try:
            if framed := next(slices, None):
                restore.feed(framed)
            elif framed is None:
                self._restored = restore.finish()
        except (OSError, ValueError, DamagedSnapshot) as error:
            if self._is_fetching:
                self._give_up_restore()  # a second try of the fetch may have begun another file: wait for its end
            else:
                self._snapshots.delete(self._replica.shard, self._index)
                self._fail(f"snapshot {self._index} of shard {self._replica.shard}: {error}")
            return False
        if framed is None:
            self._tell_raft()
        return bool(framed)

    def _tell_raft(self) -> None:
        assert self._message is not None
        message, leader = self._message, self._leader
        self._slices = self._restore = self._message = None
        try:
            self._replica.raft.step(message, leader)
        except BadMessage as error:
            self._fail(str(error))
            return
        self._replica.advance()
        if self._restored is None:
            self.installed += 1
            self.last_failure = None
            self._say(leader, SnapshotStatus(self._replica.shard, True))
        else:
            # Raft did not want it any more: the log had caught up, or the term was over.
            self.free(self._restored)
            self._restored = None
            self._say(leader, SnapshotStatus(self._replica.shard, False))

    def free(self, old: StateMachine) -> None:
        """Free a replaced state in the next turns, bit by bit: a large one takes some time."""
        self._freeing.append(old.release_some)
        self.has_work = True

    def take_restored(self, index: int) -> StateMachine:
        restored, self._restored = self._restored, None
        assert restored is not None, "Raft installs only what was restored"
        assert restored.applied_index == index, "what was restored is the snapshot that Raft installs"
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
        if self._message is None or index != self._index:
            return
        self._is_fetching = False
        if failure is not None:
            self._fail(failure)
        elif self._slices is None:
            self._begin_restore(self._snapshots.read(self._replica.shard, index))

    def _fail(self, reason: str) -> None:
        self.failed += 1
        self.last_failure = reason
        self._give_up_restore()
        self._message = None
        self._say(self._leader, SnapshotStatus(self._replica.shard, False))
