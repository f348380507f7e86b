"""A member is replaced, and backups are restored, with ten times more history than the nodes may keep in memory."""

from __future__ import annotations

import asyncio
import random
from pathlib import Path

import pytest
from redis.asyncio import Redis
from redis.exceptions import ResponseError
from xxhash import xxh3_64_intdigest

from riverbus.limits import MIB
from tests.faults.test_backup import run
from tests.kit.cluster import Node, make_cluster, operate, running, supervised

pytestmark = pytest.mark.full

SHARDS = 2
STREAMS = [b"s%d" % number for number in range(20)]
MESSAGE_BYTES = 32_768
ROUNDS_MAX = 3000

Digests = dict[tuple[bytes, bytes], int]


async def write(node: Node, written: Digests, size: int = MESSAGE_BYTES) -> None:
    """A message to each stream. Some may be refused while flushes lag, or the leader changes."""
    dice = random.Random(len(written))
    payloads = [dice.randbytes(size) for _ in STREAMS]
    async with Redis(port=node.resp_port) as client:
        pipeline = client.pipeline(transaction=False)
        for name, payload in zip(STREAMS, payloads, strict=True):
            pipeline.xadd(name, {"f": payload})
        for name, payload, id_ in zip(STREAMS, payloads, await pipeline.execute(raise_on_error=False), strict=True):
            if not isinstance(id_, ResponseError):
                written[name, id_] = xxh3_64_intdigest(payload)


async def fill(node: Node, written: Digests, size: int) -> None:
    goal = len(written) + size // MESSAGE_BYTES
    for _ in range(ROUNDS_MAX):
        await write(node, written)
        if len(written) > goal:
            return
    pytest.fail("writes are refused")


async def contents(node: Node) -> Digests:
    async with Redis(port=node.resp_port) as client:
        return {(name, id_): xxh3_64_intdigest(it[b"f"]) for name in STREAMS for id_, it in await client.xrange(name)}


async def replace(node: Node, asked: Node) -> None:
    await node.kill()
    node.wipe()
    await node.start()
    await node.wait_says(f"riverbus member replace {node.id}")
    await operate(asked, "member", "replace", str(node.id))
    await node.wait_ready()


@pytest.mark.timeout(600)
async def test_every_message_survives(is_long: bool, tmp_path: Path) -> None:
    half = 32 if is_long else 2
    config = f'[limits]\nretained = "{half}MiB"\ncache = "{half}MiB"\nsnapshot_log = "2MiB"\n'
    written: Digests = {}
    async with running(tmp_path, shards=SHARDS, config=config) as cluster:
        one, two, three = cluster.nodes
        await fill(one, written, 10 * half * MIB)
        await three.stop()
        await fill(one, written, 10 * half * MIB)
        await three.start()
        await three.wait_says("fetched a snapshot")
        await three.wait_ready()
        await cluster.wait_converged()
        replacing = asyncio.create_task(replace(two, one))
        for _ in range(ROUNDS_MAX):
            await write(one, written, MESSAGE_BYTES // 8)
            if (await asyncio.wait([replacing], timeout=0.05))[0]:
                break
        assert replacing.done(), "it catches up while writes go on"
        await replacing
        await cluster.wait_converged()
        expected = await contents(two)
        assert expected.items() >= written.items()
        assert await contents(three) == expected
        assert "of 2 shards done" in await run("backup", "save", tmp_path / "saved", "--data", two.data, "--progress")
    assert "checked 1 of" in await run("backup", "verify", tmp_path / "saved", "--progress")
    assert "processed 1 MiB" in await run("salvage", tmp_path / "salvaged", three.data, "--yes", "2", "--progress")
    for name in ("saved", "salvaged"):
        (path := tmp_path / f"from-{name}").mkdir()
        cluster = make_cluster(path, 1, SHARDS, config)
        assert "restored 1 of" in await run("restore", tmp_path / name, "--data", cluster.node(1).data, "--progress")
        async with supervised(cluster):
            assert await contents(cluster.node(1)) == expected
