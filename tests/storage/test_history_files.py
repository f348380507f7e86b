"""Flushes and compactions on real files, and on a disk that fails. native/src/history/files/tests.rs damages them."""

import errno
import os
import random
from pathlib import Path

import pytest

from riverbus import system
from riverbus._native import HistoryDamaged, Volume
from riverbus.commands import StoredShare
from riverbus.core.model.levels import LEVEL
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.restore import fed_with
from riverbus.limits import KIB, MIB
from riverbus.messages import ID_MAX, ID_MIN, XADD
from riverbus.runtime.disk.files import OTHERS, make_directory
from tests.core.state.shard import FOREVER, body
from tests.core.state.test_on_disk import PLENTY, entry_of, finished
from tests.storage.fuse_disk import Faults
from tests.storage.mounted import cuts, memory_directory, mounted, needs_fuse, write_image

OPEN_FILES = 32


class Stream:
    def __init__(self, path):
        self.path = path
        self.volume = Volume.open(path, 0, 0, OPEN_FILES)
        self.machine = StateMachine(FOREVER, volume=self.volume)
        self.machine.store.level = LEVEL
        self.machine.apply(1, entry_of(1, StoredShare(PLENTY)))
        self.archive = self.machine.catalog.archive
        self.bodies = []

    def add(self, count, size=100 * KIB):
        index = self.machine.applied_index + 1
        dice = random.Random(index)
        self.bodies += [body(dice.randbytes(size)) for _ in range(count)]
        self.machine.apply(index, entry_of(index, [b"s", XADD, self.bodies[-count:]]))

    def flush(self):
        writer = self.machine.begin_snapshot()
        try:
            self.snapshot = [framed for framed in iter(lambda: writer.next_slice(MIB), None) if framed]
        except OSError:
            writer.abort()
            raise

    def compact(self):
        finished(self.archive.compact(self.archive.segments))

    def check(self, path):
        machine = fed_with(self.snapshot, Volume.open(path, 0, 10**6)).finish()
        assert bodies_of(machine) == self.bodies
        for tree in (*machine.catalog.archive.layers, *machine.catalog.archive.segments):
            finished(tree.verify())


def bodies_of(machine):
    return [each.body for each in machine.range(b"s", ID_MIN, ID_MAX)]


def flushed(path, flushes=1, count=1, size=100 * KIB):
    stream = Stream(path)
    for _ in range(flushes):
        stream.add(count, size)
        stream.flush()
    return stream


def test_trees_are_private_whatever_the_umask(tmp_path):
    before = os.umask(0)
    try:
        flushed(tmp_path)
    finally:
        os.umask(before)
    assert {path.stat().st_mode & OTHERS for path in tmp_path.rglob("*")} == {0}


def test_few_tables_stay_open_and_none_that_is_replaced():
    with memory_directory() as directory:
        before = system.open_files()
        stream = flushed(directory, flushes=3 * OPEN_FILES, size=9)
        job = stream.archive.compact(stream.archive.segments)
        job.run()
        assert system.open_files() <= before + OPEN_FILES
        job.finish()
        finished(stream.archive.compact(stream.archive.layers))
        assert system.open_files() <= before


def test_a_large_tree_is_removed_at_the_pace_at_which_files_are_freed(tmp_path):
    (tree := tmp_path / f"{1:016x}").mkdir()
    for number in range(24):
        with (tree / f"{number:06}.table").open("wb") as table:
            table.truncate(5 * MIB)
    before = system.open_files()
    finished(Volume.open(tmp_path, 0, 0).collect())
    assert system.open_files() <= before + 10
    assert not tree.exists()


def test_verify_reads_the_files_and_can_be_cancelled(tmp_path):
    [tree] = flushed(tmp_path, count=5).archive.segments
    finished(job := tree.verify())
    assert job.bytes_done == tree.bytes
    [table] = tmp_path.glob(f"{tree.id:016x}/*.table")
    with table.open("r+b") as file:
        file.write(bytes(512))
    with pytest.raises(HistoryDamaged, match=f"{table}: wrong checksum"):
        finished(tree.verify())
    (job := tree.verify()).cancel()
    with pytest.raises(OSError, match="cancelled"):
        finished(job)


@pytest.fixture
def disk():
    with memory_directory() as directory, mounted(directory) as disk:
        yield disk


def check_after_power_cuts(disk, streams):
    trace = disk.trace()
    for _, image in cuts({}, trace, [len(trace)] * 4, random.Random(1)):
        cut = write_image(disk.path.with_name("cut"), image)
        for stream in streams:
            stream.check(cut / stream.path.relative_to(disk.path))


@needs_fuse
def test_writes_are_synced_about_each_mebibyte_and_may_be_short(disk):
    disk.control(Faults(short_writes=0.5))
    stream = flushed(disk.path, count=40)
    unsynced = [0]
    for op in disk.trace():
        if op[0] == "sync":
            unsynced.append(0)
        elif op[0] == "write":
            unsynced[-1] += len(op[3])
    assert MIB <= max(unsynced) < 1.3 * MIB
    check_after_power_cuts(disk, [stream])


@needs_fuse
def test_reads_change_nothing(disk):
    stream = flushed(disk.path)
    for tree in disk.path.iterdir():
        (tree / "000001.table").write_text("not in the seal")
    before = disk.trace()
    stream.check(disk.path)
    assert disk.trace() == before


def is_fault_pending(disk):
    try:
        with (disk.path / "probe").open("wb", buffering=0) as probe:
            probe.write(b"x")
            os.fsync(probe.fileno())
    except OSError:
        return True
    return False


@needs_fuse
@pytest.mark.parametrize("work", [Stream.flush, Stream.compact])
@pytest.mark.parametrize(("fault", "size"), [("fail_sync", 1100 * KIB), ("fail_write", 100 * KIB)])
def test_each_failed_sync_or_write_is_reported_and_a_retry_is_durable(disk, work, fault, size):
    streams, errors = [], set()
    for position in range(1, 50):
        make_directory(path := disk.path / str(position))
        streams.append(stream := flushed(path, size=9))
        stream.add(1, size)
        if work is Stream.compact:
            stream.flush()
        trees = set(stream.volume.ids())
        disk.control(Faults(**{fault: position}))
        try:
            work(stream)
        except OSError as error:
            errors.add((type(error), error.errno, Path(error.filename).is_relative_to(path)))
            finished(stream.volume.collect())
            assert set(stream.volume.ids()) == trees
            work(stream)
        else:
            if is_fault_pending(disk):
                break
            assert fault == "fail_write"  # of a later part of a call, which is then a short write
        stream.flush()
        finished(stream.volume.collect())
    assert errors == {(OSError, errno.EIO, True)}
    check_after_power_cuts(disk, streams)


@needs_fuse
def test_a_flush_that_finds_no_room_leaves_nothing(disk):
    disk.control(Faults(room_bytes=150 * KIB))
    with pytest.raises(OSError, match=rf"^\[Errno {errno.ENOSPC}\] No space left on device: '.*/000000.table'$"):
        flushed(disk.path, count=3)
    assert not list(disk.path.iterdir())
