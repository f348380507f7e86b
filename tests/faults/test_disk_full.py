"""A data directory on a file system of its own that runs full: publishes are refused with an error, nothing that was
acknowledged is lost, and publishes are taken again once there is room. Mounting needs root (as CI's containers are).
"""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from redis.exceptions import RedisError, ResponseError

from tests.faults.preload import Control, built
from tests.faults.scenarios import until_alive
from tests.faults.workload import History, assert_nothing_lost, client_of, is_refusal, publishing
from tests.kit.cluster import KEEP_EVERYTHING, POLL_S, READY_S, Node, make_cluster, operate, supervised
from tests.kit.deadlines import deadline
from tests.kit.disks import fill, small_disk
from tests.kit.plugin import variation
from tests.kit.waiting import keep_up, pace, until

pytestmark = pytest.mark.full

DISK_BYTES = 192 * 1024 * 1024
RESERVE_BYTES = 32 * 1024 * 1024
CONFIG = f"[limits]\ndisk_reserve = {RESERVE_BYTES}\n" + KEEP_EVERYTHING


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    with small_disk(tmp_path / "disk", DISK_BYTES) as path:
        yield path


async def publish_until(node: Node, is_wanted: bool) -> str:
    """Publish until it is accepted, or refused, as wanted; the last error's text."""
    ends_at = asyncio.get_running_loop().time() + deadline(READY_S)
    text = ""
    while asyncio.get_running_loop().time() < ends_at:
        client = client_of(node)
        try:
            await client.publish("probe", "x")
            if is_wanted:
                return text
        except ResponseError as error:
            text = str(error)
            if not is_wanted and is_refusal(text):
                return text
        except (RedisError, OSError) as error:
            text = str(error)
        finally:
            await client.aclose()
        await pace(POLL_S)
    raise AssertionError(f"publishes are not {'accepted' if is_wanted else 'refused'}: {text}\n{node.log_tail()}")


async def ask_in_vain(full: Node, disk: Path) -> None:
    """What an operator asks is refused with the reason, and changes nothing."""
    before = json.loads(await operate(full, "member", "list", "--json"))
    assert [row["trouble"] for row in before["members"]] == ["its disk is full"]
    assert "nothing was changed: the disk of the node that leads" in await operate(full, "member", "add", "4", code=1)
    assert f"{disk / 'backup'}: No space left" in await operate(full, "backup", "save", str(disk / "backup"), code=1)
    assert json.loads(await operate(full, "member", "list", "--json")) == before
    assert sorted(os.listdir(disk)) == ["ballast", "node"]


@pytest.mark.timeout(150)
@pytest.mark.needs("mount", "umount")
async def test_a_node_whose_disk_is_full_refuses_and_recovers(disk: Path, tmp_path: Path) -> None:
    history = History(["c0", "c1"])
    cluster = make_cluster(tmp_path, 1, 2, CONFIG)
    (node,) = cluster.nodes
    node.put_data_at(disk / "node")
    async with supervised(cluster):
        for leave_bytes in (RESERVE_BYTES // 2, 0):  # below the reserve, and not a byte left
            async with publishing(history, cluster, count=4):
                await history.wait_acknowledged(500)
                fill(disk / "ballast", leave_bytes)
                refusal = await publish_until(node, is_wanted=False)
                assert refusal.startswith("MISCONF"), refusal
                assert not await node.is_ready()
                if not leave_bytes:
                    await ask_in_vain(node, disk)
                (disk / "ballast").unlink()
                await publish_until(node, is_wanted=True)
                await node.wait_ready()
                await history.wait_acknowledged(500)
            await assert_nothing_lost(history, cluster)
        await node.kill()
        await node.start()
        await node.wait_ready()
        await assert_nothing_lost(history, cluster)


@pytest.mark.timeout(150)
@pytest.mark.needs("mount", "umount")
@pytest.mark.parametrize("shards", [1, variation(4)])
async def test_a_cluster_with_one_full_disk_goes_on(shards: int, disk: Path, tmp_path: Path) -> None:
    """The full node leads no shard for long: the others take what it would refuse."""

    history = History(["c0", "c1", "c2", "c3"])
    cluster = make_cluster(tmp_path, 3, shards, CONFIG)
    full = cluster.nodes[0]
    full.put_data_at(disk / "node")
    async with supervised(cluster):
        async with publishing(history, cluster):
            await history.wait_acknowledged(500)
            fill(disk / "ballast", RESERVE_BYTES // 2)
            await keep_up("the full disk", 3)
            await history.wait_acknowledged(500)
            (disk / "ballast").unlink()
            await publish_until(full, is_wanted=True)
        await cluster.wait_ready()
        await assert_nothing_lost(history, cluster)


@pytest.mark.needs("mount", "umount")
@pytest.mark.parametrize("leave_bytes", [RESERVE_BYTES // 2, 0])
async def test_no_answer_fails_when_the_leaders_disk_fills(leave_bytes: int, disk: Path, tmp_path: Path) -> None:
    cluster = make_cluster(tmp_path, 3, 1, CONFIG)
    full = cluster.nodes[0]
    full.put_data_at(disk / "node")
    words = [f"{number:0100}" for number in range(120)]

    async def leads() -> bool:
        return await cluster.busiest_leader() is full

    async def answer(number: int) -> None:
        async with cluster.connect() as bus:
            stream = bus.stream(f"answer-{number}")
            async with stream.writer() as writer:
                for word in words:
                    if number == 0 and word == words[20]:
                        fill(disk / "ballast", leave_bytes)
                    await writer.write(word)
                    await pace(0.01)
            assert [message.payload async for message in stream.read()] == words

    async with supervised(cluster):
        await until(leads, "the node with the small disk leads")
        await asyncio.gather(*map(answer, range(6)))
        assert not await leads()
        (disk / "ballast").unlink()


@pytest.mark.timeout(90)
async def test_a_node_restarted_on_a_full_disk_starts_and_serves_once_there_is_room(tmp_path: Path) -> None:
    """Its lock file says which process holds it: that there was no room for the number once ended the start."""

    history = History(["c"])
    cluster = make_cluster(tmp_path, 1, 2, CONFIG)
    (node,) = cluster.nodes
    control = Control(built(tmp_path), tmp_path / "control")
    node.environment = control.environment
    async with supervised(cluster):
        async with publishing(history, cluster, count=2):
            await history.wait_acknowledged(500)
        await node.kill()
        control.set_disk(is_full=True)
        await node.start()
        await until_alive(cluster)
        assert not await node.is_ready()
        control.heal()
        await node.wait_ready()
        await publish_until(node, is_wanted=True)
        await assert_nothing_lost(history, cluster)
    control.close()


@pytest.mark.timeout(90)
@pytest.mark.needs("mount", "umount")
async def test_a_log_that_has_filled_the_disk_makes_room_once_its_messages_are_too_old(
    disk: Path, tmp_path: Path
) -> None:
    config = '[history]\nage = "15s"\n[limits]\ndisk_reserve = "144MiB"\n'
    cluster = make_cluster(tmp_path, 1, 4, config)
    (node,) = cluster.nodes
    node.put_data_at(disk / "node")
    async with supervised(cluster):
        client = client_of(node)

        async def publish_much() -> None:
            for message in range(2 * DISK_BYTES // 20_000):
                await client.publish(f"c{message % 16}", "x" * 20_000)

        with pytest.raises(ResponseError, match="disk"):
            await publish_much()
        await client.aclose()
        await publish_until(node, is_wanted=True)
