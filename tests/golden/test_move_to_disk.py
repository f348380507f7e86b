"""What earlier levels stored is whole after its level is raised, when its streams have moved to the disk."""

from __future__ import annotations

import asyncio

import pytest

import riverbus
from riverbus.commands import Keys, Ttl, XInfoStream
from riverbus.core.model.levels import ON_DISK, SERVED_MIN
from riverbus.core.state.backup import BackupReader, states
from riverbus.messages import ID_MAX, ID_MIN
from riverbus.runtime.disk.restore import restore
from tests.core.state.shard import plain
from tests.core.sweeping_node import SweepingNode
from tests.golden.test_golden import SETS, snapshot_of
from tests.kit.waiting import until

EARLIER = SETS[: [stored.name for stored in SETS].index(f"level-{ON_DISK:02}")]
FILES = [file for stored in EARLIER for file in (stored / "snapshot.txt", stored / "data.backup") if file.exists()]


def state_in(file):
    if file.suffix == ".txt":
        return snapshot_of(file.parent)
    with file.open("rb") as opened:
        return next(states(BackupReader(opened)))[1]


def streams_of(machine, now_ms):
    keys = [channel.stream for channel in machine.keyspace.store if channel.is_explicit]
    return {
        key.log_name: (
            machine.range(key.log_name, ID_MIN, ID_MAX),
            [plain(machine.query(each, now_ms)) for each in (XInfoStream(key.name, True, 0), Ttl(key.name, False))],
        )
        for key in keys
    }


@pytest.mark.parametrize("file", FILES, ids=lambda file: f"{file.parent.name}/{file.name}")
def test_streams_move_to_the_disk_whole(file, monkeypatch):
    before, machine = state_in(file), state_in(file)
    monkeypatch.setattr(SweepingNode, "start_ms", machine.time_ms - 100_000)
    node = SweepingNode(machine.rules, level=SERVED_MIN)
    machine.keyspace.tables.membership = None  # that of the story has three nodes
    node.replace_state(0, machine)
    assert node.on_disk() == []
    node.after(1.5).make_cold()
    assert machine.level == SERVED_MIN
    now_ms = machine.time_ms
    assert node.on_disk() == sorted(streams_of(before, now_ms)) != []
    assert streams_of(machine, now_ms) == streams_of(before, now_ms)
    assert sorted(machine.query(Keys(b"*"), now_ms)) == sorted(before.query(Keys(b"*"), now_ms))
    machine.invariants()


async def test_a_node_that_was_restored_from_an_earlier_backup_uses_its_disk(tmp_path):
    with (SETS[0].with_name("level-05") / "data.backup").open("rb") as file:
        await asyncio.to_thread(restore, file, tmp_path / "data", 1)
    settings = {"history": {"count": 50}, "limits": {"stored": 10**7, "cache": 10**6}}
    async with riverbus.embedded(tmp_path / "data", settings) as bus:

        async def figure(name):
            fields = dict(line.split(b":") for line in (await bus.execute("INFO", "history")).splitlines()[1:])
            return int(fields[b"history_" + name])

        assert (await figure(b"stored_bytes_max"), await figure(b"cache_bytes_max")) == (10**7, 10**6)
        await until(lambda: figure(b"messages"), "streams are on disk")
