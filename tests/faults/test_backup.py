"""Backups of real clusters: taken while messages are published, restored, and salvaged from what is left."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

import riverbus
from riverbus.core.state.backup import BackupReader, states
from riverbus.messages import MessageId
from tests.faults.workload import History, publishing, read_everything
from tests.kit.cluster import KEEP_EVERYTHING, Cluster, Node, make_cluster, running, supervised
from tests.kit.deadlines import within
from tests.kit.processes import riverbus as command
from tests.kit.waiting import until

pytestmark = pytest.mark.full

SHARDS = 2


async def run(*arguments: str | Path, code: int = 0) -> str:
    done = await asyncio.to_thread(command, *map(str, arguments), code=code)
    return (done.stdout + done.stderr).decode()


async def contents(cluster: Cluster, history: History, node: int = 1) -> dict[tuple[str, MessageId], str]:
    """All messages of a node, by channel and id."""
    found = {}
    for channel in history.channels:
        for event in await read_everything(cluster.node(node), channel, "reader"):
            if event.operation == "read":
                assert event.id is not None
                found[channel, event.id] = str(event.value)
    return found


def acknowledged(history: History) -> set[str]:
    events = (event for channel in history.channels for event in history.events[channel])
    return {str(event.value) for event in events if event.operation == "publish" and event.result == "ok"}


@asynccontextmanager
async def restored(backup: Path, path: Path) -> AsyncIterator[Cluster]:
    """Its node keeps the configuration of the old cluster, which names three."""
    cluster = make_cluster(path, 3, SHARDS, KEEP_EVERYTHING)
    del cluster.nodes[1:]
    said = await run("restore", backup, "--data", cluster.nodes[0].data)
    assert f"--shards {SHARDS}" in said
    async with supervised(cluster):
        yield cluster


def files_of(*directories: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for data in directories for path in data.rglob("*") if path.is_file()}


async def wait_flushed(node: Node, count: int) -> None:
    """Waits until a node under load has so many messages on its disk. The other nodes can acknowledge without it."""

    async def has_applied() -> bool:
        status = await node.status()
        return sum(shard["messages"] for shard in status["shards"]) >= count

    async def syncs() -> int:
        status = await node.status()
        return status["log"]["syncs"]

    async def has_flushed() -> bool:
        return await syncs() >= syncs_before + 2  # the first may have begun before the last message came

    await until(has_applied, f"node {node.id} has {count} messages")
    syncs_before = await syncs()
    await until(has_flushed, f"node {node.id} has flushed them")


async def grow(cluster: Cluster, size: int) -> None:
    numbers = range(len(cluster.nodes) + 1, size + 1)
    for node in [cluster.newcomer(number) for number in numbers]:
        await node.start()
    await run("member", "add", *map(str, numbers), "--data", cluster.nodes[0].data)
    await cluster.wait_ready()
    await cluster.wait_converged()


async def assert_torn(cluster: Cluster, old: dict[tuple[str, MessageId], str], channel: str) -> None:
    """New ids are above all old ones, and who comes back with an id from after the backup is told of the gap."""
    last = max(id_ for of, id_ in old if of == channel)
    async with cluster.connect() as bus:
        new = await bus.publish(channel, "new")
        assert new is not None
        assert new > max(id_ for _, id_ in old)
        async with bus.subscribe(channel, since=last, on_gap="yield") as subscription, within(20):
            gap = await anext(subscription)
            assert isinstance(gap, riverbus.Gap)
            assert gap.after == last
            assert gap.until is not None
            assert last < gap.until
            message = await anext(subscription)
            assert not isinstance(message, riverbus.Gap)
            assert message.payload == b"new"


@pytest.mark.timeout(180)
async def test_a_backup_under_load_becomes_a_cluster_with_all_that_was_acknowledged_before(
    is_long: bool, tmp_path: Path
) -> None:
    backup, new = tmp_path / "backup", tmp_path / "new"
    new.mkdir()

    history = History([f"c{i}" for i in range(4)])
    async with running(tmp_path, shards=SHARDS) as cluster:
        async with publishing(history, cluster, burst=50):
            await history.wait_acknowledged(2000)
            before = acknowledged(history)
            leader = await cluster.busiest_leader()
            follower = next(node for node in cluster.nodes if node is not leader)
            await leader.kill()
            said = await run("backup", "save", backup, "--data", follower.data)
            assert "MiB/s" in said, "it waits for the election"
            await leader.start()
            await leader.wait_ready()
            await history.wait_acknowledged(500)
        await cluster.wait_converged()
        old = await contents(cluster, history)
    async with restored(backup, new) as cluster:
        found = await contents(cluster, history)
        assert found.items() <= old.items(), "each message has the id that it had"
        assert before <= set(found.values())
        assert len(found) < len(old)
        await assert_torn(cluster, old, "c0")
        await assert_torn(cluster, await contents(cluster, history), "c1")
        for size in (3, 5) if is_long else (3,):
            await grow(cluster, size)
            assert (await contents(cluster, history, size)).items() >= found.items(), "who joined has them, too"
            await assert_torn(cluster, old, "c2")


@pytest.mark.timeout(180)
async def test_what_is_left_of_killed_nodes_is_salvaged(tmp_path: Path) -> None:
    """Two of three nodes have all that was acknowledged. One has what it has, each message with its id."""
    one, two, new = tmp_path / "one", tmp_path / "two", tmp_path / "new"
    refused = tmp_path / "refused"
    new.mkdir()

    history = History(["c0", "c1"])
    async with running(tmp_path, shards=SHARDS) as cluster:
        first, second, third = cluster.nodes
        async with publishing(history, cluster, burst=50):
            await history.wait_acknowledged(1000)
            await wait_flushed(third, 1000)
            await third.kill()
            await history.wait_acknowledged(1000)
            said = await run("salvage", two, first.data, third.data, "--yes", "1", code=1)
            assert "stop it first" in said
            await second.kill()
            files = files_of(second.data, third.data)
            saving = asyncio.create_task(run("backup", "save", refused, "--data", first.data, code=1))
            said = await run("salvage", one, third.data, "--yes", "1", code=1)
            assert "missing voters: 1, 2 (2 of 3)" in said
            assert not one.exists()
            await run("salvage", one, third.data, "--yes", "2")
            assert "unreachable from this node: node 2, 3" in await saving, "it can't know what was acknowledged"
            assert not refused.exists()
            await cluster.close()
    await run("salvage", two, second.data, one, "--yes", "1")
    assert files == files_of(second.data, third.data)
    async with restored(two, new) as cluster:
        old = await contents(cluster, history)
        assert acknowledged(history) <= set(old.values())
        await assert_torn(cluster, old, "c0")
    with one.open("rb") as file:
        assert 1000 <= sum(machine.store.messages for _, machine in states(BackupReader(file))) < len(old)
