"""One of three disks is slow, or hangs: publishes wait for the other two, and the node with that disk leads no more.

If all are slow, so are the writes, and nothing else changes.
"""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from time import monotonic

import pytest

from tests.faults.disks import with_disks
from tests.faults.test_doctor import until_named
from tests.faults.workload import client_of
from tests.kit.cluster import READY_S, Node
from tests.kit.waiting import until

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
        assert await client.execute_command("BUS.LEN", "c") == len(took)


async def term_at(node: Node) -> int:
    return (await node.status())["shards"][0]["term"]


async def preferred_leader(cluster) -> Node:
    """Waits until no handover is due."""
    await until(lambda: leads(cluster.node(1)), "node 1 leads")
    await cluster.wait_ready()
    return cluster.node(1)


async def test_slow_disks_elect_a_leader_in_few_terms(disks) -> None:
    cluster, controls = disks
    leader, other = await preferred_leader(cluster), cluster.node(3)
    for control in controls.values():
        control.set_disk(sync_delay_s=0.2)
    async with client_of(other, READY_S) as client:
        assert await client.incr("n") == 1
        term = await term_at(other)
        await leader.kill()
        assert await client.incr("n") == 2
    assert await term_at(other) <= term + 3


async def test_very_slow_disks_keep_their_leader_and_doctor_says_why(disks) -> None:
    cluster, controls = disks
    leader = await preferred_leader(cluster)
    term = await term_at(leader)
    for control in controls.values():
        control.set_disk(sync_delay_s=3.0)

    async def count_up(node: Node) -> list[int]:
        async with client_of(node, READY_S) as client:
            return [await client.incr(f"n{node.id}") for _ in range(2)]

    assert await asyncio.gather(*map(count_up, cluster.nodes)) == [[1, 2]] * 3
    assert await term_at(leader) == term
    await until_named(leader, {"disks_slow": "the disks of a majority of nodes"})
    for control in controls.values():
        control.heal()
