"""The files that consensus depends on are synced before they are reported as durable."""

import asyncio
import os
import stat
from contextlib import closing

import pytest

from riverbus import system
from riverbus.runtime.disk.files import write_durably
from riverbus.runtime.disk.snapshots import SnapshotStore
from tests.runtime.disk.snapshot_files import put, slices


def record_syncs(monkeypatch, path):
    """Returns a list that receives, for each fsync, the kind of file and whether `path` existed at that time."""
    syncs = []

    def sync(descriptor):
        syncs.append(("directory" if stat.S_ISDIR(os.fstat(descriptor).st_mode) else "file", path.exists()))

    monkeypatch.setattr(system, "sync", sync)
    return syncs


def test_a_replaced_file_is_synced_before_its_rename_and_its_directory_afterwards(tmp_path, monkeypatch):
    syncs = record_syncs(monkeypatch, tmp_path / "identity")
    write_durably(tmp_path / "identity", b"content")
    assert syncs == [("file", False), ("directory", True)]


@pytest.mark.uvloop
async def test_a_snapshot_is_synced_before_its_rename_and_its_directory_afterwards(tmp_path, monkeypatch):
    with closing(SnapshotStore(asyncio.get_running_loop(), tmp_path)) as store:
        syncs = record_syncs(monkeypatch, store.path_of(0, 9))
        await put(store, 0, 9, slices(1))
        assert syncs[-2:] == [("file", False), ("directory", True)]
