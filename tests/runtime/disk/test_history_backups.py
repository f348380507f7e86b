"""Backup, restore and salvage of a node whose streams are on disk."""

import asyncio
import io
import random
import shutil
from types import SimpleNamespace

import pytest
from redis.asyncio import Redis

from riverbus.core.state.backup import BackupReader, BadBackup, states
from riverbus.core.state.machine import StateMachine
from riverbus.runtime.disk import online_backup, salvage
from riverbus.runtime.disk.restore import restore
from tests.core.state.test_salvage_repair import flip, messages_of
from tests.faults.test_backup import files_of
from tests.kit.ports import free_ports
from tests.kit.waiting import pace, until
from tests.runtime.disk.test_online_backup import drain, read, started_node
from tests.runtime.disk.test_salvage import kept, salvaged


async def add(path, seed):
    """Adds 200 kB to the stream `a`."""
    [port], dice = free_ports(1), random.Random(seed)
    async with started_node(path, port) as node, Redis(port=port) as client:
        await until(lambda: all(each.replica.machine.keyspace.store.stored_max for each in node.engine.shards), "disk")
        for _ in range(50):
            await client.xadd("a", {"f": dice.randbytes(4000)})
        return await read(node)


def messages_in(backup):
    return {each for _, machine in states(BackupReader(io.BytesIO(backup))) for each in messages_of(machine)}


def damage(data):
    flip(data / "history", 0.5)


async def test_a_salvage_replaces_damaged_trees_by_the_log_with_little_memory(tmp_path, monkeypatch):
    backup, data = await add(tmp_path, 0), tmp_path / "data"
    damage(data)
    before, resident, apply = files_of(data), [], StateMachine.apply

    def measure_and_apply(machine, *entry):
        resident.append(machine.keyspace.store.resident_bytes)
        return apply(machine, *entry)

    monkeypatch.setattr(StateMachine, "apply", measure_and_apply)
    monkeypatch.setattr(salvage, "SALVAGE_RESIDENT_BYTES", 8000)
    assert messages_in(salvaged(tmp_path, data)) == messages_in(backup)
    assert 0 < max(resident) <= 8000
    assert files_of(data) == before


async def test_a_salvage_mends_trees_only_if_no_source_has_them_whole(tmp_path):
    whole, damaged, file = tmp_path / "whole", tmp_path / "damaged", tmp_path / "file"
    await asyncio.to_thread(restore, io.BytesIO(await add(tmp_path, 0)), whole, 1)
    file.write_bytes(salvaged(tmp_path, whole))
    damage(shutil.copytree(whole, damaged))
    before = files_of(damaged)
    assert kept(tmp_path, damaged, whole)[0] == kept(tmp_path, damaged, file)[0] == [50, 0]
    [left, _], faults = kept(tmp_path, damaged)
    assert 40 <= left < 50
    assert str(damaged / "history") in faults[0]
    assert f"a has lost {50 - left} of 50 messages, from " in faults[1]
    assert files_of(damaged) == before


async def test_a_restore_sees_in_the_header_that_the_disk_is_too_small(tmp_path, monkeypatch):
    await add(tmp_path, 0)
    file = io.BytesIO(await add(tmp_path, 1))
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=100_000))
    with pytest.raises(OSError, match="too small"):
        restore(file, tmp_path / "new", 1)
    assert file.tell() < 1000
    assert not (tmp_path / "new").exists()


async def test_a_damaged_tree_fails_the_backup_and_is_named(tmp_path):
    await add(tmp_path, 0)
    damage(tmp_path / "data")
    async with started_node(tmp_path) as node:
        with pytest.raises(BadBackup, match=r"could not finish.*history/[0-9a-f]{16}"):
            drain(await read(node))


async def test_a_reader_that_stalls_loses_its_backup(tmp_path, monkeypatch):
    monkeypatch.setattr(online_backup, "BACKUP_STALL_S", 0)
    async with started_node(tmp_path) as node:
        parts = []
        async for part in await node.backup():
            parts.append(part)
            await pace(0.01)
    with pytest.raises(BadBackup, match="the client read no backup data"):
        drain(b"".join(parts))
