"""The sources of a salvage: the data directory of a stopped node, or a backup. Sources stay as they are.

To open a log changes it, so a copy is opened. A damaged source gives what can be read of it, and `faults` says what
can't. If identity.json is damaged, the members come from the state of shard 0.
"""

from __future__ import annotations

import errno
import fcntl
import os
import re
import shutil
import tempfile
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from itertools import chain
from pathlib import Path
from typing import NamedTuple

from riverbus._native import ENTRY_CONF_CHANGE, Archive, HistoryDamaged, Log, LogDamaged, Raft, Volume
from riverbus.core.model.levels import LEVEL_MIN
from riverbus.core.model.membership import Membership
from riverbus.core.state.backup import BackupReader, BadBackup, read_shard
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.restore import DamagedSnapshot, Restore, fed_with
from riverbus.core.state.salvage_repair import mended
from riverbus.core.state.snapshot.trees import import_live_rows, live_rows
from riverbus.limits import MIB
from riverbus.runtime.disk.identity import FILE_NAME, LOCK_NAME, DamagedIdentity, cluster_id_of, read_identity
from riverbus.runtime.disk.restore import read_guards
from riverbus.runtime.disk.snapshots import SNAP, name_of, read_snapshot
from riverbus.runtime.disk.storage import open_volume

_MARKER = "marker"  # see native/src/log/marker.rs


class SalvageError(Exception):
    """Why these sources can't be used. The text is for the operator."""


class Last(NamedTuple):
    """The last entry that a source has of a shard, or zeros. A later one compares as greater, as in an election."""

    term: int = 0  # 0 also if only a snapshot is left: it does not say its term
    entry: int = 0


class Scratch(NamedTuple):
    """Where a shard is rebuilt."""

    volume: Volume
    on_bytes: Callable[[int], None]  # so many more were read or written
    folder: Path

    def watched(self, parts: Iterable[bytes]) -> Iterator[bytes]:
        for part in parts:
            self.on_bytes(len(part))
            yield part


@dataclass(eq=False)
class Source(ABC):
    path: Path
    cluster: str = ""  # empty if it is no longer known
    membership_version: int = 0
    voters: tuple[int, ...] = ()  # the peers that vote, by this version of the membership
    salvaged: tuple[int, ...] = ()  # the peers whose directories have gone into it
    guards: tuple[str, ...] | None = None  # see `Legacy` in restore.py
    lasts: list[Last] = field(default_factory=list)  # by shard
    faults: list[str] = field(default_factory=list)  # what can't be read

    @abstractmethod
    def snapshots(self, shard: int) -> dict[int, int]:
        """Returns the indexes of this source's snapshots of a shard, each with the number of entries that it lacks."""

    @abstractmethod
    def state(self, shard: int, index: int, scratch: Scratch) -> StateMachine | None:
        """Reads a snapshot, and copies its trees. None if any of that can't be read."""

    def bounds(self, shard: int) -> range:
        """Returns the indexes of the entries that this source's log should have. A backup has no log."""
        return range(0)

    def entry(self, shard: int, index: int) -> tuple[int, bytes] | None:
        """An entry's term and content. None if it isn't there, or can't be read."""
        return None


class DirectorySource(Source):
    def __init__(self, path: Path, room: Path, opened: ExitStack) -> None:
        """Locks a data directory, and reads its identity and a copy of its log.

        `room` is a folder for that copy. Raises SalvageError, IdentityError, LogError, OSError.
        """
        super().__init__(path)
        _lock(path, opened)
        self._known_parts: dict[int, list[tuple[Log, range]]] = {}  # by shard
        self._logs = self._open_logs(room, opened)
        try:
            known = read_identity(path)
        except DamagedIdentity as error:
            self.faults.append(str(error))
            self.guards = read_guards(path, LEVEL_MIN)
            shards = 1 + max((*self._indexes(), *(group for log in self._logs for group in log.groups())), default=-1)
        else:
            self.cluster, self.salvaged, shards = known.cluster_id, (known.peer,), known.shards
            self.membership_version, self.voters = known.membership.version, known.membership.voters
            self.guards = read_guards(path, known.membership.level)
        self.lasts = [self._last(shard) for shard in range(shards)]

    def identify(self, membership: Membership | None) -> None:
        """Finds the cluster and the node of a directory whose identity is damaged.

        `membership` is from the state of shard 0. The node's incarnation says which member it is.
        """
        if membership is not None:
            self.cluster, self.membership_version = cluster_id_of(membership.founders), membership.version
            self.voters = membership.voters
            mine = _incarnation_in(self.path / FILE_NAME)
            self.salvaged = tuple(
                member.peer for member in membership.listed if member.incarnation and member.incarnation == mine
            )
        if not self.salvaged:
            self.faults.append("nothing says any more which node this was: it counts as missing")

    def _open_logs(self, room: Path, opened: ExitStack) -> list[Log]:
        """Opens the log.

        If a file in its middle is damaged, it opens the parts before and after that file as two logs.
        """
        files = [file for file in sorted(self.path.glob("log/*")) if self._is_readable(file)]
        try:
            return [_open_copy(files, room, opened)]
        except LogDamaged as error:
            self.faults.append(f"the log is damaged: {error}")
        parts = [file for file in files if file.suffix == ".raftlog"]
        others = [file for file in files if file not in parts and file.name != _MARKER]
        found = []
        for some in ([parts[:end] for end in range(len(parts), 0, -1)], [parts[at:] for at in range(1, len(parts))]):
            for chosen in some:
                with suppress(LogDamaged):
                    found.append(_open_copy([*others, *chosen], room, opened, is_salvaged=True))
                    break
            if found and chosen == parts:
                break
        if not found:
            self.faults.append("nothing of the log can be read: only snapshots are left, which are older")
        return found

    def _is_readable(self, path: Path) -> bool:
        try:
            with path.open("rb") as file:
                while file.read(MIB):
                    pass
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            self.faults.append(f"the disk can't read log/{path.name}")
            return False
        return True

    def _indexes(self) -> dict[int, list[int]]:
        """The indexes of the snapshots, by shard."""
        found: dict[int, list[int]] = {}
        for file in self.path.glob("snapshots/*.snap"):
            if name := SNAP.fullmatch(file.name):
                found.setdefault(int(name[1]), []).append(int(name[2]))
        return found

    def snapshots(self, shard: int) -> dict[int, int]:
        return dict.fromkeys(sorted(self._indexes().get(shard, ()), reverse=True), 0)

    def bounds(self, shard: int) -> range:
        """Returns the indexes of the entries in the log. A node that has joined has none until it gets the shard."""
        bounds = [each for _, each in self._parts(shard)]
        return range(bounds[0].start, max(each.stop for each in bounds)) if bounds else range(0)

    def _parts(self, shard: int) -> list[tuple[Log, range]]:
        """Which entries each of the logs has. In one whose end is missing, what was not committed may have changed."""
        if (parts := self._known_parts.get(shard)) is not None:
            return parts
        parts = self._known_parts[shard] = []
        for log in self._logs:
            try:
                if Raft.is_bootstrapped(log, shard):
                    last = log.last_index(shard) if log is self._logs[-1] else log.commit_index(shard)
                    parts.append((log, range(log.first_index(shard), last + 1)))
            except LogDamaged as error:
                self.faults.append(f"the log of shard {shard} can't be read: {error}")
        return parts

    def _last(self, shard: int) -> Last:
        newest, bounds = max(self.snapshots(shard), default=0), self.bounds(shard)
        if bounds.stop <= newest or not bounds:
            return Last(0, max(newest, bounds.stop - 1))
        found = self.entry(shard, bounds[-1])
        return Last(0 if found is None else found[0], bounds[-1])

    def state(self, shard: int, index: int, scratch: Scratch) -> StateMachine | None:
        if (restore := self._snapshot(shard, index, scratch)) is None:
            return None
        try:
            if restore.archive is not None:
                archive = Archive(open_volume(self.path))
                archive.open(restore.archive.manifest)
                import_live_rows(restore.archive, map(scratch.watched, live_rows(archive)), scratch.volume)
            return restore.finish()
        except (HistoryDamaged, DamagedSnapshot) as error:
            self.faults.append(f"the snapshot of shard {shard} can't be read: {error}")
            while restore.release_some():
                pass
            return None

    def mended_state(self, shard: int, index: int, scratch: Scratch) -> tuple[StateMachine, list[str]] | None:
        """What is left of a snapshot with damaged trees, and what is lost. None if its own file is damaged."""
        if (restore := self._snapshot(shard, index, scratch)) is not None and restore.archive is not None:
            with suppress(DamagedSnapshot):  # `state` has reported it
                return mended(restore, open_volume(self.path), scratch.volume, scratch.watched)
        return None

    def _snapshot(self, shard: int, index: int, scratch: Scratch) -> Restore | None:
        slices = read_snapshot(self.path / "snapshots" / name_of(shard, index))
        try:
            return fed_with(scratch.watched(slices), scratch.volume)
        except (OSError, DamagedSnapshot) as error:
            self.faults.append(f"the snapshot of shard {shard} can't be read: {error}")
            return None

    def entry(self, shard: int, index: int) -> tuple[int, bytes] | None:
        for log, bounds in reversed(self._parts(shard)):
            if index in bounds:
                with suppress(LogDamaged):
                    term, kind, data = log.entry(shard, index)
                    return term, b"" if kind == ENTRY_CONF_CHANGE else data
        return None


class BackupSource(Source):
    """A backup, or what an earlier salvage has written. If it is damaged, the shards before that count."""

    def __init__(self, path: Path) -> None:
        """Reads the whole backup, to find which of its shards are intact. Raises SalvageError, OSError."""
        super().__init__(path)
        with path.open("rb") as file:
            try:
                reader = BackupReader(file)
            except BadBackup as error:
                raise SalvageError(f"{path}: {error}") from error
            self.cluster = reader.header.cluster
            self.membership_version, self.voters = reader.header.membership_version, reader.header.voters
            self.salvaged, self.guards = reader.header.salvaged, reader.header.known_guards
            self.lasts = [Last()] * reader.header.shards
            self._missing = [0] * reader.header.shards
            try:
                for section, slices in reader.sections():
                    for _ in chain(slices, chain.from_iterable(reader.trees())):
                        pass
                    self.lasts[section.shard] = Last(section.term, section.index)
                    self._missing[section.shard] = section.missing
            except (BadBackup, OSError) as error:
                self.faults.append(str(error))

    def snapshots(self, shard: int) -> dict[int, int]:
        last = self.lasts[shard]
        return {last.entry: self._missing[shard]} if last.entry else {}

    def state(self, shard: int, index: int, scratch: Scratch) -> StateMachine | None:
        with self.path.open("rb") as file:
            reader = BackupReader(file)
            for section, slices in reader.sections():
                if section.shard == shard:
                    try:
                        return read_shard(section, slices, map(scratch.watched, reader.trees()), scratch.volume).machine
                    except (BadBackup, OSError) as error:
                        if isinstance(error, OSError) and error.errno != errno.EIO:
                            raise  # such as no room for the copy
                        self.faults.append(str(error))
                        return None
                for _ in slices:
                    pass
        raise AssertionError(f"shard {shard} is no longer in the backup: its file must not change during a salvage")


def _incarnation_in(identity: Path) -> str:
    """The incarnation that a damaged file still has. The membership has 128 random bits to compare it with."""
    found = re.search(rb'"incarnation": "([0-9a-f]{32})"', identity.read_bytes()) if identity.exists() else None
    return "" if found is None else found[1].decode()


def _open_copy(files: Sequence[Path], room: Path, opened: ExitStack, is_salvaged: bool = False) -> Log:
    """Copies a log's files into a temporary folder in `room`, and opens the copy.

    Raises LogDamaged also if there is no log; LogError, OSError.
    """
    with ExitStack() as stack:
        copy = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix=".salvage-", dir=room))) / "log"
        copy.mkdir()
        for file in files:
            shutil.copyfile(file, copy / file.name)
        if is_salvaged:  # the marker says where the log has to end: the one of a new log accepts any end
            Log.open(str(copy.with_name("new"))).close()
            copy.with_name("new").joinpath(_MARKER).replace(copy / _MARKER)
        if not any(copy.glob("*.raftlog")):
            raise LogDamaged("its .raftlog files are missing")
        log = Log.open(str(copy), is_salvaged=is_salvaged)
        stack.callback(log.close)
        opened.push(stack.pop_all())
        return log


def _lock(data: Path, opened: ExitStack) -> None:
    """Keeps a node from starting with the directory, and refuses the directory of a running node."""
    try:
        descriptor = os.open(data / LOCK_NAME, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return  # a copy without it
    opened.callback(os.close, descriptor)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        raise SalvageError(f"a node runs with {data}: stop it first, or ask it for a backup") from None
