"""Makes a backup of what is left, when a majority of a cluster's nodes is gone for ever.

For each shard, the source with the latest entry says what the log is, committed or not: nobody can say any more which
of the last entries were committed. The newest snapshot that can be read begins the state, and the log is applied to it,
whichever source has the entries.

An entry that none can read is left out, and what follows is taken. A reader is told of the gap, as it is where a backup
was restored (core/state/channels/tears.py). Ids stay what they were: a message gets the time of its entry. Only what
came within a millisecond after the lost part could be numbered otherwise, and is left out, too.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import BinaryIO, NamedTuple

import riverbus
from riverbus.core.consensus.shard import BOOTSTRAP_INDEX
from riverbus.core.rules import UNLIMITED, ChannelRule, Rules
from riverbus.core.state.backup import BackupWriter, Header, Section, slices_of
from riverbus.core.state.entries import DamagedEntry, UnknownEntry, decode_entry
from riverbus.core.state.machine import StateMachine
from riverbus.limits import TEARS_MAX
from riverbus.runtime.disk.sources import BackupSource, DirectorySource, Last, SalvageError, Source

_KEEP_ALL = Rules(default=ChannelRule(count=UNLIMITED, age_ms=UNLIMITED, bytes=UNLIMITED), shard_bytes_max=UNLIMITED)
_UNKNOWN_CLUSTER = "0" * 32


class Rebuilt(NamedTuple):
    """The state of a shard, and what it lacks."""

    machine: StateMachine
    source: Source | None  # the source with the last entry; None: nothing is left of the shard, and it begins anew
    missing: int = 0  # entries before the last one
    faults: tuple[str, ...] = ()


def rebuild(shard: int, sources: Sequence[Source]) -> Rebuilt:
    """Raises OSError, LogError."""
    there = [source for source in sources if source.lasts[shard].entry]
    if not there:
        return Rebuilt(StateMachine(Rules(), BOOTSTRAP_INDEX), None)
    term = max(source.lasts[shard].term for source in there)
    latest = max(there, key=lambda source: (source.lasts[shard].term or term, source.lasts[shard].entry))
    machine, missing = _begin(shard, latest, there)
    log = _Log(shard, latest, there)
    if machine is None:
        begins_late = log.first > BOOTSTRAP_INDEX + 1
        machine = StateMachine(_KEEP_ALL if begins_late else Rules(), BOOTSTRAP_INDEX)
        if begins_late and log.first > latest.lasts[shard].entry:
            return Rebuilt(machine, None)
    faults = []
    for lost, text in _go_on(machine, log, latest.lasts[shard].entry):
        missing += lost
        faults.append(f"shard {shard}: {text}")
    return Rebuilt(machine, latest, missing, tuple(faults))


def _begin(shard: int, latest: Source, sources: Sequence[Source]) -> tuple[StateMachine | None, int]:
    """The newest state that can be read, and how many entries it lacks."""
    found = [(index, -lacks, source) for source in sources for index, lacks in source.snapshots(shard).items()]
    for index, lacks, source in sorted(found, key=lambda each: each[:2], reverse=True):
        last, known = source.lasts[shard], latest.entry(shard, index)
        if last.entry == index and last.term and known is not None and known[0] != last.term:
            continue  # it ends with entries that were never committed
        if (machine := source.state(shard, index)) is not None:
            return machine, -lacks
    return None, 0


class _Log:
    """A shard's log, from all sources that have the same one."""

    def __init__(self, shard: int, latest: Source, sources: Sequence[Source]) -> None:
        self._shard = shard
        self._parts = [(latest, latest.lasts[shard].entry)]
        self._parts += [(each, self._agreed(latest, each)) for each in sources if each is not latest]
        bounds = [each.bounds(shard) for each, _ in self._parts]
        self.first = min((each.start for each in bounds if each.stop), default=2**62)

    def _agreed(self, one: Source, other: Source) -> int:
        """Logs with an entry of the same index and term are the same up to there (Raft paper, section 5.3)."""
        bounds = one.bounds(self._shard), other.bounds(self._shard)
        for index in reversed(range(max(each.start for each in bounds), min(each.stop for each in bounds))):
            entries = one.entry(self._shard, index), other.entry(self._shard, index)
            if entries[0] is not None and entries[1] is not None and entries[0][0] == entries[1][0]:
                return index
        return 0

    def read(self, index: int) -> bytes | None:
        for source, until in self._parts:
            if index <= until and (found := source.entry(self._shard, index)) is not None:
                return found[1]
        return None


def _go_on(machine: StateMachine, log: _Log, last: int) -> Iterator[tuple[int, str]]:
    """Apply all entries that can be read. For each gap, yield how many entries it lacks, and what that means."""
    first_lost: int | None = None
    sure_ms: int | None = None  # from then on ids are what they were
    index = machine.applied_index
    while index < last:
        index += 1
        if index < log.first:
            first_lost, index = index, min(log.first, last + 1) - 1
            continue
        try:
            if (data := log.read(index)) is None:
                raise DamagedEntry("it can't be read")
            if first_lost is not None:
                time_ms = decode_entry(data).time_ms if data else 0
                sure_ms = max(time_ms, machine.time_ms) + 2 if data and sure_ms is None else sure_ms
                if sure_ms is None or time_ms < sure_ms:
                    continue
                if machine.tear_count >= TEARS_MAX - 1:
                    break
                yield index - first_lost, _gap(first_lost, index - 1, machine.time_ms, time_ms - 1)
                machine.skip(time_ms - 1)
                first_lost = sure_ms = None
            machine.apply(index, data)
        except (DamagedEntry, UnknownEntry):
            first_lost, sure_ms = first_lost or index, None
    if first_lost is not None:
        yield 0, _gap(first_lost, last, machine.time_ms, None)


def _gap(first: int, last: int, after_ms: int, until_ms: int | None) -> str:
    until = "" if until_ms is None else f" and before {until_ms}-0"
    entries = f"entry {first} is" if first == last else f"entries {first} to {last} are"
    return (
        f"{entries} lost: messages with ids from {after_ms}-0 on{until} may be missing, and keys and groups may lack "
        "what was done to them then"
    )


class Found(NamedTuple):
    """The shard as it was written into the backup."""

    path: Path | None  # the path of its source; None: nothing is left of the shard, and it begins anew
    time_ms: int  # the time of its last entry


class Salvage:
    """Look at `missing`, `write`, and then look at `found` and `faults`: only they say what the backup has."""

    def __init__(self, sources: Sequence[Source]) -> None:
        """Raises SalvageError."""
        self._sources, first = sources, sources[0]
        for source in sources[1:]:
            if (source.cluster, len(source.lasts)) != (first.cluster, len(first.lasts)):
                if nameless := [each.path for each in (source, first) if not each.cluster]:
                    raise SalvageError(f"nothing says any more of which cluster {nameless[0]} is: salvage it alone")
                raise SalvageError(f"{source.path} is of another cluster than {first.path}")
        self._lost: list[str] = []
        newest = max(sources, key=lambda source: (source.roster_version, source.voters))
        if not newest.voters and not self.faults:
            raise SalvageError("no directory of a node is among these: restore the newest of the backups instead")
        self.roster_version, self.voters = newest.roster_version, newest.voters
        self.salvaged = tuple(sorted({peer for source in sources for peer in source.salvaged}))
        self.missing = tuple(peer for peer in self.voters if peer not in self.salvaged)
        self.found: list[Found] = []  # by shard

    @property
    def faults(self) -> list[str]:
        """The parts of each source that can't be read, and the data that is lost because no other source has it."""
        of_sources = [f"{source.path}: {fault}" for source in self._sources for fault in source.faults]
        return list(dict.fromkeys((*of_sources, *self._lost)))

    def write(self, file: BinaryIO) -> None:
        """Raises SalvageError, OSError, LogError."""
        writer, now_ms = BackupWriter(), time.time_ns() // 1_000_000
        first = self._sources[0]
        cluster = first.cluster or _UNKNOWN_CLUSTER, riverbus.__version__, len(first.lasts), now_ms
        known = [source.guards for source in self._sources if source.guards is not None]
        guards = tuple(sorted({name for names in known for name in names})) if known else None
        file.write(writer.begin(Header(*cluster, self.roster_version, self.voters, self.salvaged).with_guards(guards)))
        for shard in range(len(first.lasts)):
            machine, source, missing, faults = rebuild(shard, self._sources)
            self._lost += faults
            machine.settle()
            last = Last() if source is None else source.lasts[shard]
            term = last.term if last.entry == machine.applied_index else 0  # a part of it was left out
            section = Section(shard, machine.applied_index, term, machine.level, missing)
            writer.write(file, section, slices_of(machine))
            self.found.append(Found(None if source is None else source.path, machine.time_ms))
            while machine.release_some():
                pass
        if all(found.path is None for found in self.found):
            raise SalvageError("; ".join(("no data can be read", *self.faults)))
        file.write(writer.end())


@contextmanager
def opened(paths: Sequence[Path], room: Path) -> Iterator[Salvage]:
    """`room` is a folder for copies. Raises SalvageError, IdentityError, LogError, OSError."""
    with ExitStack() as stack:
        sources: list[Source] = []
        for path in paths:
            if path.is_dir():
                sources.append(directory := DirectorySource(path, room, stack))
                if not directory.cluster:
                    directory.identify(rebuild(0, [directory]).machine.roster if directory.lasts else None)
            else:
                sources.append(BackupSource(path))
        for source in sources:  # without its identity, a directory has only the shards that are found in it
            source.lasts += [Last()] * (max(len(each.lasts) for each in sources) - len(source.lasts))
        yield Salvage(sources)
