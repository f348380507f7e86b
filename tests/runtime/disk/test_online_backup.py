"""What a running node sends as a backup: all of it, or the reason why not. And what comes back after a restore."""

from __future__ import annotations

import asyncio
import io
import time
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from redis.asyncio import Redis
from redis.asyncio.client import PubSub
from structlog.testing import capture_logs

from riverbus.core.engine import Engine
from riverbus.core.state.backup import BackupReader, BadBackup, states
from riverbus.messages import NotAccepted
from riverbus.runtime.admin.local_socket import SOCKET_NAME
from riverbus.runtime.config.config import load
from riverbus.runtime.disk.restore import member_of, restore
from riverbus.runtime.node import Node
from tests.kit.deadlines import within
from tests.kit.ports import free_ports

ANY_PORT = {"listen": "127.0.0.1:0"}


@asynccontextmanager
async def started_node(path, resp=0):
    listen = {"listen": f"127.0.0.1:{resp}"}
    flags = {"node": {"data": path / "data", "shards": 2}, "resp": listen, "admin": ANY_PORT, "peer": ANY_PORT}
    node = Node(load(flags=flags, environ={}))
    with pytest.raises(NotAccepted, match="starting"):
        await node.backup()
    try:
        async with within(30):
            await node.start()
            yield node
    finally:
        await node.close()


def drain(data: bytes) -> None:
    for _, slices in BackupReader(io.BytesIO(data)).sections():
        list(slices)


async def read(node: Node) -> bytes:
    return b"".join([part async for part in await node.backup()])


async def test_a_backup_of_a_node_has_the_state_of_all_shards(tmp_path: Path) -> None:
    async with started_node(tmp_path) as node:
        reader = BackupReader(io.BytesIO(await read(node)))
        rows = [member_of(section, machine) for section, machine in states(reader)]
        assert node.engine is not None
        assert [row.shard for row in rows] == [0, 1]
        assert reader.header.shards == 2


@pytest.mark.full
async def test_a_backup_does_not_wait_for_shards_that_were_idle(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Ticks look at an idle shard once a second: a backup of 8 of them took 6 seconds."""
    ticks: asyncio.Queue[None] = asyncio.Queue()
    on_tick = Engine.on_tick
    waited_ticks = 0

    def counted(engine: Engine) -> None:
        """Counts the ticks in which a wanted snapshot has not begun. The others depend on the disk's speed."""
        nonlocal waited_ticks
        on_tick(engine)
        ticks.put_nowait(None)
        waited_ticks += any(shard.keeper.is_wanted and not shard.keeper.is_replacing for shard in engine.shards)

    monkeypatch.setattr(Engine, "on_tick", counted)
    async with started_node(tmp_path) as node:
        for _ in range(13 - ticks.qsize()):
            await ticks.get()  # the next look at the first shard is far away
        await read(node)
        assert waited_ticks < 3


async def test_a_snapshot_that_rots_on_the_disk_fails_the_backup_and_its_reader_learns_why(tmp_path: Path) -> None:
    with capture_logs() as logged:
        async with started_node(tmp_path) as node:
            await read(node)
            for file in (tmp_path / "data" / "snapshots").glob("shard-1-*.snap"):
                damaged = bytearray(file.read_bytes())
                damaged[len(damaged) // 2] ^= 1
                file.write_bytes(damaged)
            data = await read(node)
            with pytest.raises(BadBackup, match="the snapshot of shard 1 is damaged on this node's disk"):
                drain(data)
    assert [line["event"] for line in logged if "backup" in line["event"]] == [
        "a backup was made",
        "a backup was not finished",
    ]


async def test_a_reader_that_goes_away_ends_the_backup(tmp_path: Path) -> None:
    with capture_logs() as logged:
        async with started_node(tmp_path) as node, aclosing(await node.backup()) as parts:
            await anext(parts)
    [line] = [line for line in logged if line["event"] == "a backup was not finished"]
    assert line["reason"] == "the client disconnected, or this node is stopping"


async def test_a_node_stops_at_once_though_somebody_reads_a_backup(tmp_path: Path, monkeypatch) -> None:
    [port] = free_ports(1)
    with capture_logs() as logged:
        async with started_node(tmp_path, port) as node:
            async with Redis(port=port) as client:
                for _ in range(20):
                    await client.publish("large", b"x" * 1_000_000)  # more than sockets hold
            reader, writer = await asyncio.open_unix_connection(tmp_path / "data" / SOCKET_NAME, limit=1000)
            writer.write(b"GET /backup HTTP/1.1\r\nhost: node\r\n\r\n")
            await reader.readuntil(b"RBBACKUP")
            monkeypatch.setattr("riverbus.runtime.http_server._SHUTDOWN_S", None)  # a wait for the reader never ends
            try:
                async with within(20):
                    await node.close()
            finally:
                writer.transport.abort()
            await asyncio.sleep(0)  # the transport closes its socket in the next turn
    assert not [line for line in logged if line["log_level"] in ("error", "critical")]


async def heard(subscriber: PubSub, count: int) -> list[tuple[bytes, bytes]]:
    """Its next messages, by channel."""
    found: list[tuple[bytes, bytes]] = []
    async with within(20):
        while len(found) < count:
            message = await subscriber.get_message(timeout=1)
            if message is not None and message["type"].endswith("message"):
                found.append((message["channel"], message["data"]))
    return found


async def test_a_durable_subscriber_reads_on_in_the_restored_cluster_and_is_told_once_what_is_lost(
    tmp_path: Path,
) -> None:
    [port] = free_ports(1)
    old, new = tmp_path / "old", tmp_path / "new"
    lost: list[Any] = []

    def client(name: str | None = None) -> Redis:
        return Redis(port=port, client_name=name)

    async with started_node(old, port) as node, client("durable:billing") as billing, client() as publisher:
        async with billing.pubsub() as subscriber:
            await subscriber.subscribe("orders")
            await publisher.publish("orders", "one")
            assert await heard(subscriber, 1) == [(b"orders", b"one")]
        await publisher.publish("orders", "two")
        (tmp_path / "backup").write_bytes(await read(node))
        await publisher.publish("orders", "lost")
        newest = await publisher.execute_command("XREVRANGE", "orders", "+", "-", "COUNT", 1, "CHANNEL")
        lost.extend(id_ for id_, _ in newest)
    with (tmp_path / "backup").open("rb") as file:
        await asyncio.to_thread(restore, file, new / "data", 1)
    async with started_node(new, port), client("durable:billing") as billing, client() as publisher:
        async with billing.pubsub() as subscriber:
            await subscriber.subscribe("orders")
            two, (channel, gap) = await heard(subscriber, 2)
            assert (two, channel) == ((b"orders", b"two"), b"__riverbus__:gap")
            name, *bounds = gap.split()
            assert name == b"orders"
            after_ms, lost_ms, until_ms = (int(id_.split(b"-")[0]) for id_ in (bounds[0], *lost, bounds[1]))
            assert after_ms <= lost_ms < until_ms
            await publisher.publish("orders", "new")
            assert await heard(subscriber, 1) == [(b"orders", b"new")]
        async with billing.pubsub() as subscriber:
            await subscriber.subscribe("orders")
            await publisher.publish("orders", "newer")
            assert await heard(subscriber, 1) == [(b"orders", b"newer")]


async def test_the_status_has_the_cluster_and_the_time_of_the_last_whole_backup(tmp_path: Path) -> None:
    async with started_node(tmp_path) as node:
        async with aclosing(await node.backup()) as parts:
            await anext(parts)
        assert node.status().backup_at == 0
        header = BackupReader(io.BytesIO(await read(node))).header
        assert node.status().backup_at == pytest.approx(time.time(), abs=30)
        assert node.status().cluster_id == header.cluster
