"""What is left of a cluster becomes one backup, with the latest state of each shard. Or an error says why not."""

from __future__ import annotations

import asyncio
import io
import json
import os
import re
import shutil
from contextlib import closing
from pathlib import Path

import pytest
from redis.asyncio import Redis

from riverbus._native import Log, Raft
from riverbus.core.state.backup import BackupReader, states
from riverbus.messages import ID_MAX, ID_MIN, MessageId
from riverbus.runtime.disk.identity import IdentityError, open_identity
from riverbus.runtime.disk.restore import restore
from riverbus.runtime.disk.salvage import opened
from riverbus.runtime.disk.sources import SalvageError
from tests.core.state.traffic import visible
from tests.kit.ports import free_ports
from tests.runtime.disk.backups import backup_of, some_state
from tests.runtime.disk.test_online_backup import read, started_node

CHANNELS = (b"a", b"b")  # of different shards


def salvaged(room: Path, *sources: Path) -> bytes:
    out = io.BytesIO()
    with opened(sources, room) as found:
        found.write(out)
    assert not list(room.glob(".salvage-*"))
    return out.getvalue()


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Of a node that has stopped, with two shards."""
    data = tmp_path / "data"
    restore(io.BytesIO(backup_of([some_state(1, 9), some_state(2, 9)])), data, 1)
    return data


def test_each_shard_comes_from_the_source_with_its_latest_entry(tmp_path: Path) -> None:
    long, short = [some_state(1, 30), some_state(2, 30)], [some_state(3, 5), some_state(4, 5)]
    one, other = tmp_path / "one", tmp_path / "other"
    one.write_bytes(backup_of([long[0], short[1]], (1, 2, 3), (1,)))
    other.write_bytes(backup_of([short[0], long[1]], (1, 2, 3), (3,)))
    with opened([one, other], tmp_path) as found:
        assert (found.voters, found.missing) == ((1, 2, 3), (2,))
    reader = BackupReader(io.BytesIO(salvaged(tmp_path, one, other)))
    assert (reader.header.voters, reader.header.salvaged) == ((1, 2, 3), (1, 3))
    for (_, machine), expected in zip(states(reader), long, strict=True):
        assert visible(machine) == visible(expected)


def test_sources_that_do_not_belong_together_are_refused(tmp_path: Path, directory: Path) -> None:
    backup = tmp_path / "backup"
    backup.write_bytes(backup_of([some_state(1, 5)] * 2))
    with pytest.raises(SalvageError, match=r"backup is of another cluster than .*data"):
        salvaged(tmp_path, directory, backup)
    with pytest.raises(SalvageError, match="no directory of a node is among these"):
        salvaged(tmp_path, backup)
    (tmp_path / "text").write_text("some text")
    with pytest.raises(SalvageError, match=r"text: this is not a Riverbus backup"):
        salvaged(tmp_path, directory, tmp_path / "text")
    with pytest.raises(IdentityError, match="no data directory"):
        salvaged(tmp_path, directory / "snapshots")
    with closing(open_identity(directory, 1, 2, (1,))), pytest.raises(SalvageError, match="a node runs with"):
        salvaged(tmp_path, directory)
    shutil.copytree(directory, tmp_path / "copy", ignore=shutil.ignore_patterns("lock"))
    assert salvaged(tmp_path, tmp_path / "copy")


async def test_collections_come_from_the_snapshot_and_the_log(tmp_path_factory: pytest.TempPathFactory) -> None:
    old, new = tmp_path_factory.mktemp("old"), tmp_path_factory.mktemp("new")
    [port] = free_ports(1)
    reads = ("HGETALL h", "SMEMBERS s", "ZRANGE z 0 -1 WITHSCORES", "LRANGE l 0 -1", "PEXPIRETIME h")
    async with started_node(old, port) as node, Redis(port=port) as client:
        for line in ("HSET h", "SADD s", "ZADD z", "RPUSH l"):
            await client.execute_command(*line.split(), *range(1200))
        await read(node)
        for line in ("HDEL h 0", "EXPIRE h 1000", "SPOP s 9", "ZINCRBY z 7.5 1", "BLMOVE l l LEFT RIGHT 1"):
            assert await client.execute_command(*line.split())
        expected = [await client.execute_command(*line.split()) for line in reads]
    await asyncio.to_thread(restore, io.BytesIO(salvaged(old, old / "data")), new / "data", 1)
    async with started_node(new, port), Redis(port=port) as client:
        assert [await client.execute_command(*line.split()) for line in reads] == expected


@pytest.fixture
async def written(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Of a node that has stopped. Of each shard it has a snapshot, and 20 messages more in its log."""
    path = tmp_path_factory.mktemp("written")
    [port] = free_ports(1)
    async with started_node(path, port) as node, Redis(port=port) as client:
        for number in range(40):
            if number == 20:
                await read(node)
            for channel in CHANNELS:
                await client.publish(channel, f"message {number}")
    return path / "data"


@pytest.fixture
def data(written: Path, tmp_path: Path) -> Path:
    return shutil.copytree(written, tmp_path / "copy", ignore=shutil.ignore_patterns("*.sock"))


def damage(file: Path, text: bytes) -> None:
    """One bit of the last place where it says so."""
    found = bytearray(file.read_bytes())
    found[found.rindex(text)] ^= 1
    file.write_bytes(found)


def kept(room: Path, *sources: Path) -> tuple[list[int], list[str]]:
    """How many messages there are of each channel, and what was said to be damaged."""
    out = io.BytesIO()
    with opened(sources, room) as found:
        found.write(out)
        faults = found.faults
    out.seek(0)
    lengths = [
        [machine.length(machine.shown_log(channel)) for channel in CHANNELS] for _, machine in states(BackupReader(out))
    ]
    return [max(of_shards) for of_shards in zip(*lengths, strict=True)], faults


def messages(room: Path, *sources: Path) -> dict[tuple[bytes, MessageId], bytes]:
    reader = BackupReader(io.BytesIO(salvaged(room, *sources)))
    return {
        (channel, message.id): message.body
        for _, machine in states(reader)
        for channel in CHANNELS
        for message in machine.range(channel, ID_MIN, ID_MAX)
    }


def test_of_a_damaged_log_all_is_there_but_the_damage_and_readers_are_told_of_it(tmp_path: Path, data: Path) -> None:
    whole = messages(tmp_path, data)
    assert kept(tmp_path, data) == ([40, 40], [])
    [log] = data.glob("log/*.raftlog")
    damage(log, b"message 7")
    assert kept(tmp_path, data)[0] == [40, 40], "the snapshots have it"
    damage(log, b"message 30")
    left = messages(tmp_path, data)
    assert left.items() <= whole.items(), "each message has the id that it had"
    [channel] = {channel for channel, _ in whole.keys() - left.keys()}
    lost = sorted(whole[key] for key in whole.keys() - left.keys())
    assert lost[0] == b"message 30"
    assert len(lost) <= 5, "only what came in the same millisecond is lost, too"
    _, faults = kept(tmp_path, data)
    assert "the log is damaged" in faults[0]
    found = re.search(r"shard \d: entr.* lost: messages with ids from (\d+)-0 on and before (\d+)-0 may be", faults[1])
    assert found is not None
    ids = {payload: id_ for (of, id_), payload in whole.items() if of == channel}
    assert int(found[1]) <= ids[b"message 30"].ms < int(found[2])
    for section, machine in states(BackupReader(io.BytesIO(salvaged(tmp_path, data)))):
        read = machine.read_after(channel, ids[b"message 29"])
        if machine.length(channel):
            assert (section.missing > 0, read.gap_until) == (True, MessageId(int(found[2]), 0))
        else:
            assert section.missing == 0


def test_what_one_log_has_lost_another_one_has(tmp_path: Path, written: Path, data: Path) -> None:
    other = shutil.copytree(written, tmp_path / "other", ignore=shutil.ignore_patterns("*.sock"))
    for directory, text in ((data, b"message 30"), (other, b"message 35")):
        damage(next(directory.glob("log/*.raftlog")), text)
        assert min(kept(tmp_path, directory)[0]) < 40
    assert kept(tmp_path, data, other)[0] == [40, 40]
    [one, two] = [tmp_path / "one", tmp_path / "two"]
    one.write_bytes(salvaged(tmp_path, data))
    two.write_bytes(salvaged(tmp_path, written))
    assert kept(tmp_path, one, two)[0] == kept(tmp_path, two, one)[0] == [40, 40], "a whole state goes first"


async def test_without_snapshots_the_end_of_the_log_is_there(tmp_path: Path, written: Path) -> None:
    """Its beginning was cut off, as snapshots had it."""
    data = tmp_path / "data"
    await asyncio.to_thread(restore, io.BytesIO(salvaged(tmp_path, written)), data, 1)
    [port] = free_ports(1)
    async with started_node(tmp_path, port), Redis(port=port) as client:
        for channel in CHANNELS:
            await client.publish(channel, "new")
    shutil.rmtree(data / "snapshots")
    counts, faults = kept(tmp_path, data)
    assert counts == [1, 1]
    assert "are lost: messages with ids from 0-0 on and before" in faults[0]


def test_a_damaged_identity_costs_nothing_that_is_known_elsewhere(tmp_path: Path, data: Path) -> None:
    file = data / "identity.json"
    with opened([data], tmp_path) as found:
        whole = found.voters, found.salvaged
    identity = file.read_text()
    for damaged in (identity.replace('"shards": 2', '"shards": 3'), identity[: len(identity) // 2], None):
        if damaged is None:
            file.unlink()
        else:
            file.write_text(damaged)
        assert kept(tmp_path, data)[0] == [40, 40]
        reader = BackupReader(io.BytesIO(salvaged(tmp_path, data)))
        assert reader.header.cluster == read_identity_of(identity)
        assert (reader.header.voters, reader.header.salvaged) == (whole if damaged else (whole[0], ()))
    assert kept(tmp_path, data)[1][-1].endswith("which node this was: it counts as missing")


def read_identity_of(text: str) -> str:
    return str(json.loads(text)["cluster_id"])


def test_of_a_log_that_has_lost_its_end_or_its_marker_the_rest_is_there(tmp_path: Path, data: Path) -> None:
    (data / "log" / "marker").unlink()
    assert kept(tmp_path, data)[0] == [40, 40]
    [log] = data.glob("log/*.raftlog")
    os.truncate(log, log.read_bytes().rindex(b"message 30"))
    counts, faults = kept(tmp_path, data)
    assert 30 in counts
    assert min(counts) >= 30 > max(counts) - 2
    assert "the log is damaged" in faults[0]


def test_without_a_log_the_snapshots_are_left_and_without_snapshots_the_log(tmp_path: Path, data: Path) -> None:
    for file in data.glob("snapshots/shard-1-*.snap"):
        damage(file, b"message 7")
    counts, faults = kept(tmp_path, data)
    assert counts == [40, 40]
    assert "the snapshot of shard 1 can't be read" in faults[0]
    shutil.rmtree(data / "log")
    counts, faults = kept(tmp_path, data)
    assert sorted(counts) == [0, 20]
    assert "only snapshots are left" in faults[1]
    shutil.rmtree(data / "snapshots")
    with pytest.raises(
        SalvageError, match=r"no data can be read; .*copy: the log is damaged: its .raftlog files are missing"
    ):
        kept(tmp_path, data)


def test_what_one_source_has_lost_comes_from_another_one(tmp_path: Path, written: Path, data: Path) -> None:
    older = tmp_path / "older"
    older.write_bytes(salvaged(tmp_path, data))
    shutil.rmtree(data / "log")
    for file in data.glob("snapshots/shard-1-*.snap"):
        damage(file, b"message 7")
    assert kept(tmp_path, data, older)[0] == [40, 40]
    assert kept(tmp_path, older, data)[0] == [40, 40]


def test_of_a_backup_that_was_cut_off_the_whole_shards_are_left(tmp_path: Path, data: Path) -> None:
    whole = salvaged(tmp_path, data)
    cut = tmp_path / "cut"
    cut.write_bytes(whole[: len(whole) * 3 // 4])
    counts, faults = kept(tmp_path, cut)
    assert sorted(counts) == [0, 40]
    assert "truncated after" in faults[0]


def test_a_node_that_had_not_got_all_shards_is_not_taken_for_an_empty_cluster(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with closing(open_identity(data, 1, 2, (1,))) as identity:
        (data / "log").mkdir()
        with closing(Log.open(str(data / "log"))) as log:
            Raft.bootstrap(log, 0, [1])
            log.flush()
            log.sync()
        identity.bootstrap({1: identity.incarnation})
    with opened([data], tmp_path) as found:
        found.write(io.BytesIO())
        assert [each.path for each in found.found] == [data, None]
