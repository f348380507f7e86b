"""Makes a backup of what is left, when a majority of a cluster's nodes is gone for ever, or can't apply its log.

For each shard, the source with the latest entry says what the log is, committed or not: nobody can say any more which
of the last entries were committed. The newest snapshot that can be read begins the state, and the log is applied to it,
whichever source has the entries. Trees are copied to a temporary folder, one shard at a time.

An entry that no source can read is skipped. A reader is notified of the gap, as it is where a
backup was restored (core/state/channels/windows.py). Ids stay what they were: a message gets the time of its
entry. Only what came within a millisecond after the lost part could be numbered otherwise, and is left out, too.

An operation that raises an exception ends the salvage, unless the operator lets it be set aside (setting_aside.py).
"""

from __future__ import annotations

import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, NamedTuple

import riverbus
from riverbus._native import Job
from riverbus.core.consensus.shard import BOOTSTRAP_INDEX
from riverbus.core.model.rules import UNLIMITED, ChannelRule, Rules
from riverbus.core.state.backup import BackupWriter, Header, Section, disk_bytes_of, slices_of
from riverbus.core.state.entries import DamagedEntry, UnknownEntry, decode_entry
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.salvage_repair import run_now
from riverbus.core.state.snapshot.trees import live_rows
from riverbus.limits import RESTORE_GAPS_MAX, SALVAGE_RESIDENT_BYTES
from riverbus.runtime.disk.setting_aside import ReplayAgain, SetAside
from riverbus.runtime.disk.sources import BackupSource, DirectorySource, Last, SalvageError, Scratch, Source
from riverbus.runtime.disk.storage import FOLDER, open_volume

_KEEP_ALL = Rules(default=ChannelRule(count=UNLIMITED, age_ms=UNLIMITED, bytes=UNLIMITED), shard_bytes_max=UNLIMITED)
_UNKNOWN_CLUSTER = "0" * 32
_LAYERS_MAX = 16


class Rebuilt(NamedTuple):
    """The state of a shard, and what it lacks."""

    machine: StateMachine
    source: Source | None  # the source with the last entry; None: nothing is left of the shard, and it begins anew
    missing: int = 0  # entries before the last one
    faults: tuple[str, ...] = ()


def rebuild(shard: int, sources: Sequence[Source], scratch: Scratch, sets_aside: bool = False) -> Rebuilt:
    """Rebuilds a shard's state from the best snapshot and the log entries in the sources.

    Raises SalvageError, OSError, LogError.
    """
    there = [source for source in sources if source.lasts[shard].entry]
    if not there:
        return Rebuilt(StateMachine(Rules(), BOOTSTRAP_INDEX), None)
    term = max(source.lasts[shard].term for source in there)
    latest = max(there, key=lambda source: (source.lasts[shard].term or term, source.lasts[shard].entry))
    log = _Log(shard, latest, there)
    aside = SetAside(shard, sets_aside, scratch.folder)
    gaps: dict[str, int] = {}  # how many entries each lacks. A second replay finds the same ones
    while True:  # each further round has set one more operation aside
        machine = aside.load_checkpoint()
        if machine is None:
            machine, missing, losses = _begin(shard, latest, there, log, scratch)
        if machine is None:
            begins_late = log.first > BOOTSTRAP_INDEX + 1
            machine = StateMachine(_KEEP_ALL if begins_late else Rules(), BOOTSTRAP_INDEX, scratch.volume)
            if begins_late and log.first > latest.lasts[shard].entry:
                return Rebuilt(machine, None)
        with suppress(ReplayAgain):
            for lost, text in _go_on(machine, log, latest.lasts[shard].entry, scratch, aside):
                gaps[text] = lost
            faults = [f"shard {shard}: {text}" for text in (*losses, *gaps)]
            return Rebuilt(machine, latest, missing + sum(gaps.values()), (*faults, *aside.reports))
        while machine.release_some():
            pass
        del machine  # so that its trees can go
        run_now(scratch.volume.collect())


def _begin(
    shard: int, latest: Source, sources: Sequence[Source], log: _Log, scratch: Scratch
) -> tuple[StateMachine | None, int, list[str]]:
    """The newest state that can be read, how many entries it lacks, and what its trees have lost.

    A damaged state is mended only if the log does not lead to it from an older one. It counts as lacking an entry.
    """
    damaged: list[tuple[int, DirectorySource]] = []
    for index, lacks, source in (*_snapshots(shard, latest, sources), (BOOTSTRAP_INDEX, 0, None)):
        while damaged and not log.has_all(index, damaged[0][0]):
            newer, directory = damaged.pop(0)
            if (found := directory.mended_state(shard, newer, scratch)) is not None:
                return found[0], 1, found[1]
        if source is not None and (machine := source.state(shard, index, scratch)) is not None:
            return machine, lacks, []
        run_now(scratch.volume.collect())
        if isinstance(source, DirectorySource):
            damaged.append((index, source))
    return None, 0, []


def _snapshots(shard: int, latest: Source, sources: Sequence[Source]) -> Iterator[tuple[int, int, Source]]:
    """Yields the sources' snapshots of a shard, the best first: index, number of missing entries, and source."""
    found = [(index, lacks, source) for source in sources for index, lacks in source.snapshots(shard).items()]
    for index, lacks, source in sorted(found, key=lambda each: (-each[0], each[1])):
        last, known = source.lasts[shard], latest.entry(shard, index)
        if last.entry == index and last.term and known is not None and known[0] != last.term:
            continue  # it ends with entries that were never committed
        yield index, lacks, source


class _Log:
    """A shard's log, from all sources that have the same one."""

    def __init__(self, shard: int, latest: Source, sources: Sequence[Source]) -> None:
        self._shard = shard
        self._parts = [(latest, latest.lasts[shard].entry)]
        self._parts += [(each, self._agreed(latest, each)) for each in sources if each is not latest]
        bounds = [each.bounds(shard) for each, _ in self._parts]
        self.first = min((each.start for each in bounds if each.stop), default=2**62)

    def _agreed(self, one: Source, other: Source) -> int:
        """Returns the last index at which two sources have an entry of the same term, or 0.

        Their logs are the same up to there (Raft paper, section 5.3).
        """
        bounds = one.bounds(self._shard), other.bounds(self._shard)
        for index in reversed(range(max(each.start for each in bounds), min(each.stop for each in bounds))):
            entries = one.entry(self._shard, index), other.entry(self._shard, index)
            if entries[0] is not None and entries[1] is not None and entries[0][0] == entries[1][0]:
                return index
        return 0

    def has_all(self, after: int, last: int) -> bool:
        return all(self.read(index) is not None for index in range(after + 1, last + 1))

    def read(self, index: int) -> tuple[int, bytes] | None:
        """Returns an entry's term and content, or None if no source can read it."""
        for source, until in self._parts:
            if index <= until and (found := source.entry(self._shard, index)) is not None:
                return found
        return None


def _go_on(machine: StateMachine, log: _Log, last: int, scratch: Scratch, aside: SetAside) -> Iterator[tuple[int, str]]:
    """Apply all entries that can be read. For each gap, yield how many entries it lacks, and what that means."""
    first_lost: int | None = None
    sure_ms: int | None = None  # from then on ids are what they were
    index, flush_above = machine.applied_index, SALVAGE_RESIDENT_BYTES
    while index < last:
        index += 1
        if index < log.first:
            first_lost, index = index, min(log.first, last + 1) - 1
            continue
        try:
            if (found := log.read(index)) is None:
                raise DamagedEntry("the log entry is damaged or missing")
            term, data = found
            if first_lost is not None:
                time_ms = decode_entry(data).time_ms if data else 0
                sure_ms = max(time_ms, machine.time_ms) + 2 if data and sure_ms is None else sure_ms
                if sure_ms is None or time_ms < sure_ms:
                    continue
                if len(machine.store.restore_gaps.gaps) >= RESTORE_GAPS_MAX - 1:
                    break
                yield index - first_lost, _gap(first_lost, index - 1, machine.time_ms, time_ms - 1)
                machine.store.restore_gaps = machine.store.restore_gaps.with_hole(time_ms - 1)
                first_lost = sure_ms = None
            if aside.wants_checkpoint_before(index):
                _flush(machine)
                aside.save_checkpoint(machine, index)
            aside.apply(machine, index, term, data)
            scratch.on_bytes(len(data))
            if machine.keyspace.store.resident_bytes > flush_above:
                _flush(machine)
                flush_above = machine.keyspace.store.resident_bytes + SALVAGE_RESIDENT_BYTES  # pinned channels stay
        except DamagedEntry, UnknownEntry:
            first_lost, sure_ms = first_lost or index, None
    if first_lost is not None:
        yield 0, _gap(first_lost, last, machine.time_ms, None)


def _flush(machine: StateMachine) -> None:
    """Moves the disk channels out of memory."""
    catalog, archive = machine.catalog, machine.catalog.archive
    catalog.begin_flush(with_pinned=False)
    for _ in catalog.finish_flush(Job.run):
        pass
    catalog.evict(0, sys.maxsize)
    if len(archive.layers) > _LAYERS_MAX:
        run_now(archive.compact(archive.layers))
        run_now(archive.volume.collect())


@contextmanager
def _scratch(room: Path, on_bytes: Callable[[int], None] = lambda _: None) -> Iterator[Scratch]:
    with tempfile.TemporaryDirectory(prefix=".salvage-", dir=room) as folder:
        Path(folder, FOLDER).mkdir()
        yield Scratch(open_volume(Path(folder)), on_bytes, Path(folder))


def _gap(first: int, last: int, after_ms: int, until_ms: int | None) -> str:
    until = "" if until_ms is None else f" and before {until_ms}-0"
    entries = f"entry {first} is" if first == last else f"entries {first} to {last} are"
    return (
        f"{entries} lost: messages with ids from {after_ms}-0 on{until} may be missing, and keys and groups may lack "
        "what was done to them then"
    )


class Found(NamedTuple):
    """Where a salvaged shard came from, and the time of its last entry."""

    path: Path | None  # the path of its source; None: nothing is left of the shard, and it begins anew
    time_ms: int  # the time of its last entry


class Salvage:
    """Makes one backup out of the directories and backups that are left of a cluster.

    Check `missing`, call `write`, and then read `found` and `faults`: only they say what the backup has.
    """

    def __init__(self, sources: Sequence[Source], room: Path, sets_aside: bool = False) -> None:
        """Checks that the sources are of one cluster, and finds the missing voters. Raises SalvageError."""
        self._room = room
        self._sets_aside = sets_aside
        self._sources, first = sources, sources[0]
        for source in sources[1:]:
            if (source.cluster, len(source.lasts)) != (first.cluster, len(first.lasts)):
                if nameless := [each.path for each in (source, first) if not each.cluster]:
                    raise SalvageError(
                        f"the cluster of {nameless[0]} is unknown, as its identity is lost: salvage it alone"
                    )
                raise SalvageError(
                    f"{source.path} is of another cluster than {first.path}: "
                    "give only the directories and backups of one cluster"
                )
        self.shards = len(first.lasts)
        self._lost: list[str] = []
        newest = max(sources, key=lambda source: (source.membership_version, source.voters))
        if not newest.voters and not self.faults:
            raise SalvageError("no directory of a node is among these: restore the newest of the backups instead")
        self.membership_version, self.voters = newest.membership_version, newest.voters
        self.salvaged = tuple(sorted({peer for source in sources for peer in source.salvaged}))
        self.missing = tuple(peer for peer in self.voters if peer not in self.salvaged)
        self.found: list[Found] = []  # by shard

    @property
    def faults(self) -> list[str]:
        """The parts of each source that can't be read, and the data that is lost because no other source has it."""
        of_sources = [f"{source.path}: {fault}" for source in self._sources for fault in source.faults]
        return list(dict.fromkeys((*of_sources, *self._lost)))

    def write(self, file: BinaryIO, on_bytes: Callable[[int], None] = lambda _: None) -> None:
        """Rebuilds each shard, and writes the backup to `file`. Raises SalvageError, OSError, LogError."""
        writer, now_ms = BackupWriter(), time.time_ns() // 1_000_000
        first = self._sources[0]
        cluster = first.cluster or _UNKNOWN_CLUSTER, riverbus.__version__, self.shards, now_ms
        known = [source.guards for source in self._sources if source.guards is not None]
        guards = tuple(sorted({name for names in known for name in names})) if known else None
        file.write(
            writer.begin(Header(*cluster, self.membership_version, self.voters, self.salvaged).with_guards(guards))
        )
        for shard in range(self.shards):
            with _scratch(self._room, on_bytes) as scratch:
                file.writelines(scratch.watched(self._shard(shard, writer, scratch)))
        if all(found.path is None for found in self.found):
            raise SalvageError("; ".join(("no data can be read", *self.faults)))
        file.write(writer.end())

    def _shard(self, shard: int, writer: BackupWriter, scratch: Scratch) -> Iterator[bytes]:
        machine, source, missing, faults = rebuild(shard, self._sources, scratch, self._sets_aside)
        self._lost += faults
        machine.settle()
        last = Last() if source is None else source.lasts[shard]
        term = last.term if last.entry == machine.applied_index else 0  # a part of it was left out
        section = Section(shard, machine.applied_index, term, machine.level, missing, disk_bytes_of(machine))
        yield from writer.shard(section, slices_of(machine), live_rows(machine.catalog.archive))
        self.found.append(Found(None if source is None else source.path, machine.time_ms))
        while machine.release_some():
            pass


@contextmanager
def opened(paths: Sequence[Path], room: Path, sets_aside: bool = False) -> Iterator[Salvage]:
    """Opens data directories and backups as the sources of a salvage, for the length of the block.

    `room` is a folder for copies. With `sets_aside`, operations that raise are left out.
    Raises SalvageError, IdentityError, LogError, OSError.
    """
    with ExitStack() as stack:
        sources: list[Source] = []
        for path in paths:
            if path.is_dir():
                sources.append(directory := DirectorySource(path, room, stack))
                if not directory.cluster:
                    with _scratch(room) as scratch:
                        membership = None
                        if directory.lasts:
                            membership = rebuild(0, [directory], scratch, sets_aside).machine.keyspace.tables.membership
                        directory.identify(membership)
            else:
                sources.append(BackupSource(path))
        for source in sources:  # without its identity, a directory has only the shards that are found in it
            source.lasts += [Last()] * (max(len(each.lasts) for each in sources) - len(source.lasts))
        yield Salvage(sources, room, sets_aside)
