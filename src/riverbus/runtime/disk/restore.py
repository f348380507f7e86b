"""Checks a backup by building the state of each shard, and makes the data directory of a new cluster of it.

The new cluster has one node, and an id of its own, so that no node of the old one can join it by mistake. Its first
leaders record that what came after the backup is lost (core/state/channels/windows.py).

All is made in the folder `restoring` of the directory. The identity is the last thing that leaves it: a directory with
data and without an identity is refused by every node, so half a restore can't be taken for a whole one.
"""

from __future__ import annotations

import asyncio
import shutil
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import msgspec

from riverbus._native import Log
from riverbus.core.consensus.shard import begin_group
from riverbus.core.model.levels import KNOWN_GUARDS, LEVEL
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.state.backup import BackupReader, Header, Readable, Section, read_shard, slices_of
from riverbus.core.state.machine import StateMachine
from riverbus.limits import MIB, SNAPSHOT_BACKLOG_BYTES_MAX
from riverbus.messages import ID_MIN, MessageId
from riverbus.runtime.disk.files import DIRECTORY_MODE, make_directory, naming_full_disk, sync_directory, write_durably
from riverbus.runtime.disk.identity import FILE_NAME, LOCK_NAME, NOT_OURS, open_identity
from riverbus.runtime.disk.snapshots import SnapshotStore
from riverbus.runtime.disk.storage import FOLDER, open_volume

_WORK_NAME = "restoring"
LEGACY_NAME = "restored.json"
GUARDS_NAME = "guards.json"


class Member(NamedTuple):
    """The contents of one shard in a backup."""

    shard: int
    entry: int  # the last entry of the shard's log that the backup has
    channels: int
    messages: int
    keys: int
    newest: str  # the highest id of a message


def member_of(section: Section, machine: StateMachine, newest_on_disk: MessageId = ID_MIN) -> Member:
    in_memory = (name for partition in machine.keyspace.store.partitions for name in partition)
    newest = max(newest_on_disk, max(map(machine.last_id, in_memory), default=ID_MIN))
    counts = machine.store.channels, machine.store.messages, machine.key_count
    return Member(section.shard, section.index, *counts, str(newest))


class Legacy(msgspec.Struct, frozen=True):
    """What a restored node knows of the old cluster's configuration.

    Two small files carry that through a backup or a salvage, and neither holds a secret. A guard is the name of a
    setting that keeps strangers out, such as `[[user]]`. A running node notes its guards, so that `salvage` finds them.
    `restore` notes the old cluster's guards and rules, for runtime/config/restored.py.
    """

    guards: tuple[str, ...] | None  # None: the backup does not say
    history: ChannelRule
    channels: tuple[ChannelRule, ...]


def write_legacy(data: Path, legacy: Legacy) -> None:
    """Writes the old cluster's guards and rules into a restored directory. Raises OSError."""
    write_durably(data / LEGACY_NAME, msgspec.json.format(msgspec.json.encode(legacy)) + b"\n")


def read_legacy(data: Path) -> Legacy | None:
    """Reads the old cluster's guards and rules, or returns None if the directory was not restored.

    Raises OSError, ValueError.
    """
    path = data / LEGACY_NAME
    return msgspec.json.decode(path.read_bytes(), type=Legacy) if path.exists() else None


def write_guards(data: Path, guards: tuple[str, ...]) -> None:
    """Writes the names of a node's guards into its directory, or removes the file if it has none. Raises OSError."""
    if guards:
        write_durably(data / GUARDS_NAME, msgspec.json.encode(guards))
    else:
        (data / GUARDS_NAME).unlink(missing_ok=True)


def read_guards(data: Path, level: int) -> tuple[str, ...] | None:
    """The guards of the node that ran in this directory at this level. None if they are not known."""
    try:
        if (data / GUARDS_NAME).exists():
            return msgspec.json.decode((data / GUARDS_NAME).read_bytes(), type=tuple[str, ...])
        if (legacy := read_legacy(data)) is not None:
            return legacy.guards
    except OSError, ValueError:
        return None
    return () if level >= KNOWN_GUARDS else None


def verify(reader: BackupReader) -> list[Member]:
    """Checks a backup by building each shard's state, and returns what the shards contain.

    It needs no disk, and no memory for history on disk. Raises BadBackup, OSError.
    """
    listed = []
    for section, slices in reader.sections():
        machine, newest = read_shard(section, slices, reader.trees())
        listed.append(member_of(section, machine, newest))
        while machine.release_some():
            pass
    return listed


def restore(file: Readable, data: Path, node: int) -> tuple[Header, list[Member]]:
    """Makes the data directory of a new cluster from a backup, and returns the backup's header and contents.

    `data` must be empty, or not exist. Raises BadBackup, OSError, IdentityError, LogError.
    """
    reader = BackupReader(file)
    is_new = not data.exists()
    make_directory(data)
    if found := sorted({path.name for path in data.iterdir()} - NOT_OURS):
        raise FileExistsError(f"{data} is not empty (it contains {found[0]}): restore into an empty directory")
    work = data / _WORK_NAME
    work.mkdir(DIRECTORY_MODE)
    try:
        with naming_full_disk(data):
            _check_room(data, reader.header.disk_bytes or 0)
            (work / "log").mkdir(DIRECTORY_MODE)
            listed = asyncio.run(_fill(reader, work, node))
            _move(work, data)
    except BaseException:
        shutil.rmtree(work, ignore_errors=True)
        if is_new and not any(data.iterdir()):
            data.rmdir()
        raise
    return reader.header, listed


def _check_room(data: Path, needed: int) -> None:
    if needed > (free := shutil.disk_usage(data).free):
        raise OSError(f"the disk of {data} is too small: {free // MIB} MiB are free, and history needs {needed // MIB}")


async def _fill(reader: BackupReader, work: Path, node: int) -> list[Member]:
    """Make a whole data directory."""
    listed, rules = [], Rules()
    with (
        closing(open_identity(work, node, reader.header.shards, (node,))) as identity,
        closing(Log.open(str(work / "log"))) as log,
        closing(SnapshotStore(asyncio.get_running_loop(), work)) as snapshots,
    ):
        make_directory(work / FOLDER)
        volume = open_volume(work)
        for section, slices in reader.sections():
            _check_room(work.parent, section.disk_bytes or 0)
            machine, newest = read_shard(section, slices, reader.trees(), volume)
            listed.append(member_of(section, machine, newest))
            if (rules.default, rules.channels) == (Rules().default, ()):  # a shard that a salvage lost has no rules
                rules = machine.rules
            machine.leave_cluster()
            await _write(snapshots, section, machine)
            begin_group(log, section, node)
            while machine.release_some():
                pass
        log.flush()
        log.sync()
        write_legacy(work, Legacy(reader.header.known_guards, rules.default, rules.channels))
        identity.bootstrap({node: identity.incarnation}, LEVEL)
    return listed


async def _write(snapshots: SnapshotStore, section: Section, machine: StateMachine) -> None:
    """Writes a shard's state as a snapshot, and waits until the file is committed. Raises OSError."""
    file = snapshots.create(section.shard, section.index)
    for framed in slices_of(machine):
        file.write(framed)
        if file.backlog_bytes > SNAPSHOT_BACKLOG_BYTES_MAX:
            await snapshots.writer.run(lambda: None)  # wait until all queued data is written
    written: asyncio.Future[str | None] = asyncio.get_running_loop().create_future()
    file.commit(written.set_result)
    if (failure := await written) is not None:
        raise OSError(failure)


def _move(work: Path, data: Path) -> None:
    (work / LOCK_NAME).unlink()
    for path in sorted(work.iterdir()):
        if path.name != FILE_NAME:
            path.rename(data / path.name)
    sync_directory(data)
    (work / FILE_NAME).rename(data / FILE_NAME)
    work.rmdir()
    sync_directory(data)
