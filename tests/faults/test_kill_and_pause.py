"""The main promise: eight publishers at full speed, each node killed and restarted in turn, the leader cut off for
longer than an election. Every acknowledged message is on every node, once, in one order; a subscriber saw it all."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from tests.faults.workload import (
    History,
    assert_nothing_lost,
    publishing,
    read_everything,
    reading,
    subscribing,
    wait_delivered,
    watching_hashes,
)
from tests.kit.cluster import Cluster, running
from tests.kit.waiting import keep_up, pace

pytestmark = pytest.mark.full

CHANNELS = [f"orders.{i}" for i in range(8)]
DURATION_S = 10.0  # one round of faults, which are begun until then; `make storm` takes longer
BETWEEN_FAULTS_S = 1.0
PAUSE_S = 5.0


async def disturb(cluster: Cluster, until_s: float) -> int:
    """Kill and restart each node in turn and pause the leader, over and over. How many faults there were."""
    loop = asyncio.get_running_loop()
    faults = 0
    while loop.time() < until_s:
        for node in cluster.nodes:
            await pace(BETWEEN_FAULTS_S)
            await node.kill()
            await keep_up("the outage", BETWEEN_FAULTS_S)
            await node.start()
            await node.wait_ready()
            faults += 1
        await pace(BETWEEN_FAULTS_S)
        leader = await cluster.busiest_leader()
        leader.pause()
        await keep_up("the freeze", PAUSE_S)
        leader.resume()
        await cluster.wait_ready()
        faults += 1
    return faults


@pytest.mark.timeout(240)
@pytest.mark.parametrize("shards", [1, 4])
@pytest.mark.variation
async def test_nothing_is_lost_while_each_node_is_killed_and_the_leader_is_paused(shards: int, tmp_path: Path) -> None:
    history = History(CHANNELS)
    async with running(tmp_path, shards=shards) as cluster, cluster.connect() as bus, subscribing(history, bus):
        async with (
            watching_hashes(history, cluster),
            reading(history, cluster, read_everything),
            publishing(history, cluster),
        ):
            faults = await disturb(cluster, asyncio.get_running_loop().time() + DURATION_S)
        await cluster.wait_ready()
        await wait_delivered(history, cluster)
        gaps = [each for events in history.events.values() for each in events if each.operation == "gap"]
        assert not gaps, f"the subscriber was told of gaps: {gaps[:3]}"
        await assert_nothing_lost(history, cluster)
        assert faults >= 4
