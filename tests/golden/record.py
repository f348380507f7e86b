"""`python -m tests.golden.record NAME`: store what this version writes. Stored sets are never made again."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Iterator
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from riverbus._native import Volume
from riverbus.commands import MarkRestore
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.rules import Rules, rules_to_bytes
from riverbus.core.state.backup import BackupWriter, Header, Section
from riverbus.core.state.entries import encode_entry
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.restore import Restore
from riverbus.core.state.snapshot.trees import live_rows
from riverbus.wire.peers.frames import encode
from tests.core.state.batches import BatchBuilder
from tests.core.state.test_on_disk import finished, make_cold
from tests.golden.level_9 import FLUSH
from tests.golden.story import ENTRIES, FRAMES, LAST, START_MS, STEP_MS, Messages

SLICE_BYTES = 500
HEADER = Header("0a" * 16, "0.1.0", 2, START_MS, 4, (1, 2, 3), (1, 3))  # of the backup
GUARDS = ("[[user]]",)


def entry_of(at: int, what: NamedTuple | Rules | list[NamedTuple]) -> bytes:
    builder = BatchBuilder(1)
    if isinstance(what, Rules):
        builder.add_rules(rules_to_bytes(what))
    elif isinstance(what, Messages):
        builder.add_run(*what)
    else:
        for command in what if isinstance(what, list) else [what]:
            builder.add_write(command)
    return encode_entry(START_MS + at * STEP_MS, [builder.finish(at + 1)])


def slices_of(machine: StateMachine) -> Iterator[bytes]:
    writer = machine.begin_snapshot()
    while (piece := writer.next_slice(SLICE_BYTES)) is not None:
        if piece:
            yield piece


def torn(machine: StateMachine, level: int = LEVEL) -> StateMachine:
    """The same state in a cluster that was restored from a backup, and now leaves that cluster, too.

    `level` is the newest that the release knows which does that.
    """
    restore = Restore(Rules(), machine.catalog.archive.volume)
    for piece in slices_of(machine):
        restore.feed(piece)
    copy = restore.finish()
    copy.leave_cluster()
    copy.store.level = level
    copy.apply(copy.applied_index + 1, entry_of(1_000_000, MarkRestore()))
    copy.leave_cluster()
    copy.store.level = level
    return copy


def backup_of(*shards: StateMachine) -> bytes:
    writer, file = BackupWriter(), BytesIO()
    file.write(writer.begin(HEADER.with_guards(GUARDS)))
    for number, machine in enumerate(shards):
        writer.write(
            file, Section(number, machine.applied_index, 7), slices_of(machine), live_rows(machine.catalog.archive)
        )
    file.write(writer.end())
    return file.getvalue()


def main(name: str, trees: Path) -> None:
    directory = Path(__file__).parent / name
    directory.mkdir()  # what is stored is not stored again
    volume = Volume.open(trees, 1 << 20, 1)
    machine, entries, snapshot = StateMachine(Rules(), volume=volume), [], b""
    for at, what in enumerate((*ENTRIES, *LAST)):
        if at == len(ENTRIES):
            archive = machine.catalog.archive
            finished(archive.compact(archive.layers))
            finished(archive.compact(archive.segments))
            snapshot = b"\n".join(piece.hex().encode() for piece in slices_of(machine))
            finished(volume.collect())
            shutil.make_archive(str(directory / "history"), "zip", trees)
            (directory / "data.backup").write_bytes(backup_of(machine, torn(machine)))
        data = entry_of(at, what)
        machine.apply(at + 1, data)
        if what is FLUSH:
            make_cold(machine)
        entries.append(f"{machine.running_hash.hex()} {data.hex()}")
    (directory / "entries.txt").write_text("\n".join(entries) + "\n")
    (directory / "snapshot.txt").write_bytes(snapshot + b"\n")
    (directory / "frames.txt").write_text("".join(f"{encode(frame).hex()}\n" for frame in FRAMES))


if __name__ == "__main__":
    with TemporaryDirectory() as scratch:
        main(sys.argv[1], Path(scratch))
