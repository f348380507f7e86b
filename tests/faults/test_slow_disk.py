"""One of three disks is slow, or hangs: publishes wait for the other two, and the node with that disk leads no more."""

from __future__ import annotations

import json
from pathlib import Path
from time import monotonic

import pytest

from tests.faults.disks import with_disks
from tests.faults.workload import client_of
from tests.kit.cluster import READY_S, Node, until

pytestmark = pytest.mark.full

DELAY_S = 0.4


@pytest.fixture
async def disks(tmp_path: Path):
    async with with_disks(tmp_path) as (cluster, controls):
        yield cluster, dict(enumerate(controls, start=1))


async def leads(node: Node) -> bool:
    return (await node.status())["shards"][0]["role"] == "leader"


async def test_a_leader_acknowledges_what_its_own_disk_has_not_flushed(disks) -> None:
    """It soon hands over. If a busy machine lets that happen first, the try shows nothing."""
    cluster, controls = disks
    for _ in range(5):
        leader = await cluster.busiest_leader()
        async with client_of(leader, READY_S) as client:
            controls[leader.id].set_disk(is_stuck=True)
            for _ in range(3):
                await client.publish("c", "x")
        if await leads(leader):
            return
        controls[leader.id].heal()
        await cluster.wait_ready()
    pytest.fail("publishes were acknowledged only after a handover")


async def test_a_leader_with_a_bad_disk_fails_no_publish_and_hands_over(disks, is_long: bool) -> None:
    cluster, controls = disks
    leader = await cluster.busiest_leader()
    other = next(node for node in cluster.nodes if node is not leader)
    took = []

    async def publish(node: Node, count: int) -> None:
        async with client_of(node, READY_S) as client:
            for _ in range(count):
                begun = monotonic()
                await client.publish("c", "x")
                took.append(monotonic() - begun)

    async def has_handed_over() -> bool:
        await publish(other, 50)
        return not await leads(leader) and not await leader.is_ready()

    controls[leader.id].set_disk(sync_delay_s=DELAY_S)
    await publish(leader, 3000 if is_long else 300)
    if is_long:
        assert sorted(took)[len(took) * 9 // 10] < DELAY_S / 2
    controls[leader.id].set_disk(is_stuck=True)
    await until(has_handed_over, "the node with the stuck disk hands over")
    await publish(other, 300)
    assert await cluster.busiest_leader() is not leader
    code, body = await leader.get("/readyz")
    assert (code, json.loads(body)["reasons"][0]) == (503, "the log's disk does not answer")
    controls[leader.id].heal()
    await leader.wait_ready()
    await cluster.wait_converged()
    async with client_of(leader, READY_S) as client:
        assert await client.xlen("c") == len(took)
