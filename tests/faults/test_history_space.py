"""Real nodes give the space of their history back: after an erasure, and on a full disk."""

from __future__ import annotations

import asyncio
import signal
import subprocess
from contextlib import suppress
from random import Random

import pytest
from redis.exceptions import ResponseError

from riverbus.limits import KIB, MIB
from tests.faults.workload import client_of
from tests.kit.cluster import make_cluster, running, supervised
from tests.kit.disks import small_disk
from tests.kit.waiting import until

pytestmark = [pytest.mark.full, pytest.mark.timeout(150)]

CONFIG = '[limits]\ncache = "16MiB"\nstored = "1GiB"\ndisk_reserve = "8MiB"\n'
SECRET = Random(0).randbytes(64)  # compression leaves it as it is


async def add_mebibyte(client, dice):
    """Returns the error replies."""
    pipeline = client.pipeline(transaction=False)
    for stream in "ab" * 16:
        pipeline.xadd(stream, {"f": dice.randbytes(32 * KIB)})
    return [str(reply) for reply in await pipeline.execute(raise_on_error=False) if isinstance(reply, ResponseError)]


def has_secret(folder):
    for path in folder.rglob("*"):
        with suppress(FileNotFoundError):
            if path.is_file() and SECRET in path.read_bytes():
                return True
    return False


async def test_an_erased_message_leaves_the_trees_of_a_node_that_was_down(tmp_path):
    dice = Random(1)
    async with running(tmp_path, config=CONFIG) as cluster:
        leader = await cluster.busiest_leader()
        absent = next(node for node in cluster.nodes if node is not leader)
        async with client_of(leader) as client:

            async def is_erased():
                return await client.execute_command("BUS.ERASED") == 0

            await client.xadd("a", {"f": "before"})
            id_ = await client.xadd("a", {"f": SECRET})
            for _ in range(6):
                await add_mebibyte(client, dice)
            await until(lambda: all(has_secret(node.data / "history") for node in cluster.nodes), "all have flushed")
            await absent.kill()
            length = await client.xlen("a")
            assert await client.execute_command("BUS.ERASE", "a", id_) == 1
            await absent.start()
            await until(is_erased, "no disk has the message", 100)
            assert not any(has_secret(node.data) for node in cluster.nodes)
        await absent.wait_ready()
        async with client_of(absent) as client:
            assert len(await client.xrange("a")) == length - 1


@pytest.mark.needs("mount", "umount")
async def test_a_disk_full_of_history_recovers_when_half_of_each_segment_is_deleted(tmp_path):
    cluster, dice, refused = make_cluster(tmp_path, 1, config=CONFIG), Random(1), 0
    (node,) = cluster.nodes

    async def stays_full():
        nonlocal refused
        errors = await add_mebibyte(client, dice)
        refused = refused + 1 if sum(error.startswith("MISCONF") for error in errors) == 32 else 0
        return refused == 30

    async def file_bytes():
        return (await node.status())["history"]["file_bytes"]

    async def has_room():
        return await file_bytes() < 0.7 * full_bytes and await node.is_ready()

    async def takes_writes():
        [reply] = await client.pipeline(transaction=False).xadd("b", {"f": "again"}).execute(raise_on_error=False)
        return not isinstance(reply, ResponseError)

    with small_disk(tmp_path / "disk", 64 * MIB) as disk:
        node.put_data_at(disk / "node")
        async with supervised(cluster), client_of(node) as client:
            await until(stays_full, "all appends are refused", 90)
            full_bytes, length = await file_bytes(), await client.xlen("b")
            assert full_bytes > 40 * MIB
            assert await client.delete("a") == 1
            await until(has_room, "the space is back", 60)
            assert len(await client.xrange("b")) == length
            await until(takes_writes, "a write is taken")  # a compaction that is still running may borrow the room


@pytest.mark.needs("mount", "umount")
async def test_the_default_budget_grows_with_the_disk_at_a_reload(tmp_path):
    cluster = make_cluster(tmp_path, 1)
    (node,) = cluster.nodes

    async def has_budget(size):
        return (await node.status())["history"]["stored_bytes_max"] == size

    with small_disk(tmp_path / "disk", 384 * MIB) as disk:
        node.put_data_at(disk / "node")
        async with supervised(cluster):
            await until(lambda: has_budget(128 * MIB), "the budget is a third of the disk")
            await asyncio.to_thread(subprocess.run, ["mount", "-o", "remount,size=768m", disk], check=True)
            node.process.send_signal(signal.SIGHUP)
            await until(lambda: has_budget(256 * MIB), "the budget has doubled")
