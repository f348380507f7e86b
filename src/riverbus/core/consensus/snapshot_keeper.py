"""Takes snapshots of a shard's state and truncates the shard's log, so that the log does not grow without limit.

A snapshot is due after a configured number of log bytes, or after a configured time if anything was logged. On a small
disk, storage/log_space.py requests snapshots sooner.

A snapshot captures the state at one moment, but is written one slice per turn while traffic continues. Once the file is
durable, the snapshot is recorded in the log's metadata and offered to Raft. The older part of the log is then removed,
except for a tail from which a restarted node can catch up without a snapshot.

The log's metadata must always name a snapshot whose file is durable. The previous snapshot's file is therefore deleted
only after the new record is durable too. The LSM trees that a snapshot refers to are kept as long as its file exists.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

import msgspec

from riverbus import limits
from riverbus._native import Archive, Job, Log
from riverbus.core.consensus.conf_change import read_group
from riverbus.core.consensus.replica import Replica
from riverbus.core.consensus.snapshot_install import SnapshotInstall
from riverbus.core.ports.interfaces import SnapshotFile, Snapshots
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.snapshot.writer import SnapshotWriter

META_KEY = b"snapshot"
# While more waits to be written to the file, no slice is made. So slices come at the disk's pace, and not in bursts.
_BACKLOG_BYTES_MAX = 3 * limits.SNAPSHOT_SYNC_BYTES
# A snapshot that a peer needs waits so long for early entries to be committed. Their commit may need that very peer.
_EARLY_WAIT_S = 5.0
_MEMORY_PER_MEMBER_BYTE = 4  # presence members take about so many times more in memory than in a snapshot
_MARK_BYTES = limits.MIB  # the log is cut at multiples of this size, about


class Descriptor(msgspec.Struct, frozen=True):
    """Describes a snapshot in the log's meta data and in Raft's snapshot message."""

    index: int
    term: int
    conf_state: bytes


def read_descriptor(log: Log, shard: int) -> Descriptor | None:
    record = log.get_meta(shard, META_KEY)
    return None if record is None else msgspec.msgpack.decode(record, type=Descriptor)


def write_descriptor(log: Log, shard: int, descriptor: Descriptor) -> None:
    log.put_meta(shard, META_KEY, msgspec.msgpack.encode(descriptor))


@dataclass(eq=False)
class SnapshotKeeper:
    """Takes one replica's snapshots, and cuts its log. `writer` makes the slices of the present snapshot."""

    _replica: Replica
    log: Log
    _snapshots: Snapshots
    _trailing_bytes: int
    _trailing_s: float
    _start_flush: Callable[[Job], None]
    _is_up: Callable[[int], bool]
    _install: SnapshotInstall

    def __post_init__(self) -> None:
        self._copy: StateMachine | None = None  # the state of the snapshot that is being taken, if not the replica's
        self._now = self._retry_at = 0.0
        self.archives: dict[int, Archive] = {}  # by index of the snapshot
        self._last_at: float | None = None
        self._last_bytes = 0
        self.last = read_descriptor(self.log, self._replica.shard)  # the newest snapshot that is on the disk
        self._marks: deque[tuple[int, int]] = deque()  # (bytes logged up to, index), about every _MARK_BYTES
        self.writer: SnapshotWriter | None = None
        self._file: SnapshotFile | None = None
        self._taking: Descriptor | None = None
        self._obsolete: list[int] = []  # snapshots to delete when the record of a newer one is on disk
        self._obsolete_after: int | None = None
        self._is_due = False  # and another shard took one when this was found
        self._early_since: float | None = None  # since then a snapshot waits for the commit of early entries
        self._awaited: list[tuple[int, Callable[[str | None], None]]] = []  # by a backup; see `take`
        self.taken = 0
        self.failed = 0
        self.last_failure: str | None = None  # None again when a later snapshot is there
        if self.last is not None:
            self.archives[self.last.index] = self._replica.machine.catalog.archive.frozen()
            self._offer(self.last)

    @property
    def is_busy(self) -> bool:
        """True if a snapshot is being written, and its next slice need not wait for the disk."""
        if self.writer is None or self.writer.is_waiting:
            return False
        return self._file is not None and self._file.backlog_bytes < _BACKLOG_BYTES_MAX

    @property
    def is_wanted(self) -> bool:
        """True if a snapshot is due, awaited or still replacing the last one, so that `on_tick` has work."""
        return bool(self._is_due or self._awaited or self.is_replacing or self._replica.is_early_paused)

    @property
    def payload_bytes(self) -> int:
        """Returns the size of the messages that a snapshot's file would have."""
        store = self._replica.machine.keyspace.store
        return store.bytes - store.disk_bytes

    @property
    def is_worthwhile(self) -> bool:
        """True if the next flush should be a snapshot: one is needed, or costs little beside the log since the last."""
        replica = self._replica
        is_cheap = replica.logged_bytes - self._last_bytes >= 2 * replica.machine.store.memory_bytes
        return is_cheap or self._is_due or bool(self._awaited) or replica.raft.snapshot_wanted() is not None

    @property
    def is_replacing(self) -> bool:
        """True if the disk holds a second snapshot: one that is being written, or the one before."""
        return self._taking is not None or bool(self._obsolete)

    @property
    def last_index(self) -> int:
        return 0 if self.last is None else self.last.index

    def take(self, done: Callable[[str | None], None]) -> None:
        """Asks for a snapshot of all that is applied. `done` gets None once it is on disk, or else the failure."""
        self._awaited.append((self._replica.applied_index, done))
        self._notify_awaited()

    def cut_behind(self, index: int) -> bool:
        """Goes on to cut the log up to an entry, and to delete all snapshots before it. True once that is on disk."""
        if self.last_index < index:
            if not self._awaited:
                self.take(lambda _: None)
            return False
        return not self.cut() and not self._obsolete

    def cut(self) -> bool:
        """Cuts the log right behind the last snapshot, without a tail. False if there is nothing to cut."""
        if self.log.first_index(self._replica.shard) > self.last_index:
            return False
        self._replica.raft.compact(self.last_index)
        return True

    def _notify_awaited(self) -> None:
        awaited, self._awaited = self._awaited, []
        for index, done in awaited:
            if index <= self.last_index:
                done(None)
            else:
                self._awaited.append((index, done))

    def on_turn(self) -> None:
        """Makes one slice of the snapshot that is being taken, if any."""
        if not self.is_busy:
            return
        assert self.writer is not None
        assert self._file is not None
        try:
            framed = self.writer.next_slice(limits.SNAPSHOT_CHUNK_BYTES)
        except OSError as error:
            self.abort()
            self._retry_at = self._now + limits.FLUSH_RETRY_S
            self._fail(f"cannot flush the history of shard {self._replica.shard}: {error}")
            return
        if framed is None:
            if self.writer.archive is not None:
                self.archives[self.writer.applied_index] = self.writer.archive
            self._drop_writer()
            self._file.commit(self._on_committed)
        elif framed:
            self._file.write(framed)

    def _drop_writer(self) -> None:
        if self._copy is not None:
            self._install.free(self._copy)
        self.writer = self._copy = None

    def _fail(self, failure: str) -> None:
        self.failed += 1
        self.last_failure = failure
        awaited, self._awaited = self._awaited, []
        for _, done in awaited:
            done(failure)

    def on_tick(self, now: float, flushed: int, completed: int, may_begin: bool = True) -> None:
        """Begins a snapshot if one is due. `flushed`, `completed`: the log's last batch, and its last one on disk.

        With `may_begin` False, another shard takes a snapshot now. This one then begins only if a follower needs it.
        """
        replica, self._now = self._replica, now
        if not replica.is_early_paused:
            self._early_since = None
        replica.is_early_paused = False
        if self._obsolete:
            self._delete_obsolete(flushed, completed)
        if not self._marks or replica.logged_bytes - self._marks[-1][0] >= _MARK_BYTES:
            self._marks.append((replica.logged_bytes, replica.applied_index))
        if self._last_at is None:
            self._last_at = now
        if self.writer is not None and self._is_outdated():
            self.abort()
        if self._taking is not None or replica.applied_index <= self.last_index:
            return
        grown = replica.logged_bytes - self._last_bytes
        # A snapshot costs as much as the state is large. So the larger the state, the longer the log may grow.
        member_bytes = replica.machine.keyspace.tables.presence.memory // _MEMORY_PER_MEMBER_BYTE
        is_large = grown >= self._trailing_bytes and grown >= (self.payload_bytes + member_bytes) // 2
        is_old = grown > 0 and now - self._last_at >= self._trailing_s
        self._is_due = is_large or is_old
        wanted = replica.raft.snapshot_wanted()
        is_needed_by_peer = wanted is not None and wanted > self.last_index
        is_needed_here = self._is_due or self._awaited
        if is_needed_by_peer or (may_begin and is_needed_here):
            self.begin(now)

    def _is_outdated(self) -> bool:
        """True if a peer waits for a snapshot, and the members have changed since this one began.

        A peer ignores a snapshot that does not name it. It would have to wait for this one, and then for the next.
        """
        assert self._taking is not None
        raft = self._replica.raft
        if raft.snapshot_wanted() is None:
            return False
        return raft.conf_state(self._replica.applied_index) not in (None, self._taking.conf_state)

    def abort(self) -> None:
        """Gives up the snapshot that is being taken, if any."""
        if self.writer is not None:
            self.writer.abort()
        if self._file is not None:
            self._file.abort()
        self._drop_writer()
        self._file = self._taking = None

    def begin(self, now: float) -> bool:
        """Begins a snapshot. False if one or a flush is under way, if nothing is new, or while FLUSHALL is at work.

        False also after a start, until the entry is applied again that made the present membership.
        """
        replica = self._replica
        if self._taking is not None or replica.applied_index <= self.last_index or replica.machine.keyspace.flushed:
            return False
        if replica.machine.store.is_midway:
            return False
        if self._install.brings(replica.applied_index):
            return False  # the fetched file would replace this one, and name other trees
        conf_state = replica.raft.conf_state(replica.applied_index)
        if conf_state is None or replica.machine.catalog.is_flushing or now < self._retry_at:
            return False
        machine = self._state_without_early(now) if replica.early else replica.machine
        if machine is None:
            return False
        if machine.catalog.quarantine is not None and (damage := machine.catalog.quarantine.lacking):
            self._drop_writer()
            self._retry_at = now + limits.FLUSH_RETRY_S
            self._fail(f"only the log has the writes that need a damaged file ({damage.replace(': ', ', ')})")
            return False
        term = replica.raft.term_of(replica.applied_index)
        assert term is not None, "the applied entry's term must be known until its log is compacted"
        self._taking = Descriptor(replica.applied_index, term, conf_state)
        self.writer = machine.begin_snapshot(self._start_flush)
        self._file = self._snapshots.create(replica.shard, replica.applied_index)
        self._last_at, self._is_due = now, False
        self._last_bytes = replica.logged_bytes
        return True

    def _state_without_early(self, now: float) -> StateMachine | None:
        """Returns the committed state for a snapshot, rebuilt from disk, if a peer has waited too long for one.

        Early entries (memory_acks.py) may be lost, so no snapshot has them. None: ask again at the next tick.
        """
        replica = self._replica
        if self._early_since is None:
            self._early_since = now
        if now - self._early_since < _EARLY_WAIT_S or replica.raft.snapshot_wanted() is None:
            replica.is_early_paused = True
            return None
        machine = replica.state_at(replica.applied_index)
        if machine.keyspace.flushed:
            self._install.free(machine)
        else:
            self._copy = machine
        return self._copy

    def on_installed(self, index: int) -> None:
        """Records a snapshot from a peer as the newest one, and aborts the one that was being taken."""
        self.abort()
        self._marks.clear()
        raft = self._replica.raft
        term, conf_state = raft.term_of(index), raft.conf_state(index)
        assert term is not None, "an installed snapshot's term must be the log's truncated term"
        assert conf_state is not None, "the membership must be the snapshot's"
        self.archives[index] = self._replica.machine.catalog.archive.frozen()
        self._record(Descriptor(index, term, conf_state))

    def _on_committed(self, failure: str | None) -> None:
        """Records a snapshot whose file is durable and cuts the log, or notes why the file has failed."""
        taken, self._taking, self._file = self._taking, None, None
        if taken is None or taken.index <= self.last_index:
            return  # an installed snapshot overtook it
        if failure is not None:
            self.archives.pop(taken.index, None)
            self._fail(failure)
            return
        self.taken += 1
        self._record(taken)
        self._compact(taken)

    def _record(self, taken: Descriptor) -> None:
        """Makes a snapshot the newest: names it in the log, offers it to Raft, and marks older ones for deletion."""
        self.last = taken
        self.last_failure = None
        write_descriptor(self.log, self._replica.shard, taken)
        self._offer(taken)
        known = {*self._snapshots.indexes(self._replica.shard), *self.archives}
        self._obsolete = sorted(index for index in known if index < taken.index)
        self._obsolete_after = None
        self._notify_awaited()

    def _delete_obsolete(self, flushed: int, completed: int) -> None:
        """Deletes the older snapshots, once the record of the newest is on disk."""
        if self._obsolete_after is None:
            # The record may be in this turn's batch, which has the next number.
            self._obsolete_after = flushed + 1
        elif flushed < self._obsolete_after and self.last is not None:
            write_descriptor(self.log, self._replica.shard, self.last)  # an idle log would never write that batch
        if completed >= self._obsolete_after:
            for index in self._obsolete:
                self._snapshots.delete(self._replica.shard, index)
                self.archives.pop(index, None)
            self._obsolete = []

    def _offer(self, taken: Descriptor) -> None:
        self._replica.raft.offer_snapshot(taken.index, taken.term, taken.conf_state, msgspec.msgpack.encode(taken))

    def _compact(self, taken: Descriptor) -> None:
        """Cuts the log before a new snapshot, except for a tail from which peers can catch up.

        A peer that fetches the trees needs the log since it began. That is kept until it outgrows the trees.
        """
        replica = self._replica
        keep_from = replica.logged_bytes - self._trailing_bytes
        peers_from = keep_from - replica.machine.keyspace.store.stored_bytes
        peers = read_group(replica.raft).progress.items() if replica.is_leader else ()
        matched = [each.matched for peer, each in peers if peer != replica.node and self._is_up(peer)]
        cut = 0
        while self._marks:
            logged_bytes, index = self._marks[0]
            is_in_tail = logged_bytes > keep_from or index > taken.index
            is_needed_by_peer = logged_bytes > peers_from and index > min(matched, default=taken.index)
            if is_in_tail or is_needed_by_peer:
                break
            self._marks.popleft()
            cut = index
        if cut:
            self._replica.raft.compact(cut)
