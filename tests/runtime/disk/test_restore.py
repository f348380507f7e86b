"""A backup becomes the data directory of a new cluster with the same state, or of none."""

from __future__ import annotations

import io
import os
import shutil
from pathlib import Path

import msgspec
import pytest
from xxhash import xxh3_64_intdigest

from riverbus.core.consensus.snapshot_keeper import read_descriptor
from riverbus.core.model.rules import Rules
from riverbus.core.state.backup import BackupReader, BadBackup, Section, read_shard, slices_of, states
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.restore import Restore
from riverbus.core.state.snapshot.writer import FRAME
from riverbus.runtime.disk.files import OTHERS
from riverbus.runtime.disk.identity import IdentityError, open_identity, open_log
from riverbus.runtime.disk.restore import member_of, restore
from riverbus.runtime.disk.snapshots import name_of, read_snapshot
from tests.core.state.traffic import visible
from tests.runtime.disk.backups import CLUSTER, TERM, backup_of, empty_state, small_backup, some_state


@pytest.mark.parametrize("seed", range(4))
def test_the_states_of_a_backup_are_those_that_were_written(seed: int) -> None:
    machines = [some_state(seed), empty_state(), some_state(seed + 100)]
    reader = BackupReader(io.BytesIO(backup_of(machines)))
    for (section, machine), expected in zip(states(reader), machines, strict=True):
        machine.invariants()
        assert all_of(machine) == all_of(expected)
        row = member_of(section, machine)
        assert (row.entry, row.messages, row.keys) == (
            expected.applied_index,
            expected.store.messages,
            expected.key_count,
        )


def all_of(machine: StateMachine) -> object:
    space = machine.keyspace
    return (
        visible(machine),
        space.tables.users.users,
        space.tables.cursors.names,
        space.tables.publish_keys.count,
        space.tables.sequences.memory,
    )


def test_a_node_opens_the_new_directory_with_the_same_state_and_another_identity(tmp_path: Path) -> None:
    machines = [some_state(5), some_state(6)]
    data = tmp_path / "new" / "data"
    header, rows = restore(io.BytesIO(backup_of(machines)), data, 3)
    assert (header.cluster, len(rows)) == (CLUSTER, 2)
    identity = open_identity(data, 3, 2, (1, 2, 3))  # as the configuration of the old cluster names them
    assert identity.is_bootstrapped
    assert identity.cluster_id != CLUSTER
    assert not any(path.stat().st_mode & OTHERS for path in data.rglob("*"))
    assert sorted(path.name for path in data.iterdir()) == [
        "history",
        "identity.json",
        "lock",
        "log",
        "restored.json",
        "snapshots",
    ]
    log = open_log(data, identity, 2)
    for shard, expected in enumerate(machines):
        descriptor = read_descriptor(log, shard)
        assert descriptor is not None
        assert (descriptor.index, descriptor.term) == (expected.applied_index, TERM)
        assert log.last_index(shard) == expected.applied_index
        reading = Restore(Rules())
        for framed in read_snapshot(data / "snapshots" / name_of(shard, descriptor.index)):
            reading.feed(framed)
        machine = reading.finish()
        assert all_of(machine) == all_of(expected)
        assert machine.store.restore_gaps.is_due
    log.close()
    identity.close()


def test_a_directory_with_anything_in_it_is_left_as_it_is(tmp_path: Path) -> None:
    backup = small_backup(tmp_path / "backup")
    data = tmp_path / "data"
    data.mkdir()
    (data / "precious").write_bytes(b"x")
    with backup.open("rb") as file, pytest.raises(FileExistsError, match=r"not empty \(it contains precious\)"):
        restore(file, data, 1)
    assert [path.name for path in data.iterdir()] == ["precious"]
    (data / "precious").rename(data / "lost+found")
    with backup.open("rb") as file:
        restore(file, data, 1)
    assert (data / "identity.json").exists()


def test_a_damaged_backup_leaves_nothing_behind(tmp_path: Path) -> None:
    whole = small_backup(tmp_path / "backup").read_bytes()
    for cut in (len(whole) // 2, len(whole) - 1):
        with pytest.raises(BadBackup, match="truncated"):
            restore(io.BytesIO(whole[:cut]), tmp_path / "data", 1)
        assert not (tmp_path / "data").exists()


def test_an_edited_backup_with_right_checksums_is_refused_where_a_number_can_not_be() -> None:
    machine = some_state(1, 5)
    machine.keyspace.deletions.forgotten[300] = 5
    [framed] = slices_of(machine)
    encoded = msgspec.msgpack.encode
    payload = framed[FRAME.size :].replace(encoded((300, 5)), encoded((300, -1)))
    edited = FRAME.pack(len(payload), xxh3_64_intdigest(payload)) + payload
    with pytest.raises(BadBackup, match="shard 0 is damaged"):
        read_shard(Section(0, machine.applied_index, TERM), [edited])


def test_no_node_starts_in_a_restore_that_was_killed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """At each of its last steps."""
    whole = small_backup(tmp_path / "backup").read_bytes()
    real = os.rename

    class Killed(BaseException):
        pass

    for renames in range(3):
        left = renames

        def rename(self: Path, target: Path) -> Path:
            nonlocal left
            if target.parent.name.startswith("data"):
                if not left:
                    raise Killed
                left -= 1
            real(self, target)
            return target

        data = tmp_path / f"data{renames}"
        with monkeypatch.context() as patch:
            patch.setattr(Path, "rename", rename)
            patch.setattr(shutil, "rmtree", lambda path, **_: None)
            with pytest.raises(Killed):
                restore(io.BytesIO(whole), data, 1)
        with pytest.raises(IdentityError, match=r"has data \(\w+\) but no identity.json"):
            open_identity(data, 1, 2, (1,))
        with pytest.raises(FileExistsError, match="not empty"):
            restore(io.BytesIO(whole), data, 1)
