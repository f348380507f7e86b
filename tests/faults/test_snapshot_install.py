"""A replica that is too far behind for the log gets a snapshot, under load; restart is from snapshot plus log."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from tests.faults.workload import History, assert_nothing_lost, publishing, subscribing, wait_delivered
from tests.kit.cluster import KEEP_EVERYTHING, Cluster, Node, running
from tests.kit.waiting import until

pytestmark = pytest.mark.full

# A log is cut at its second snapshot. Messages have some ten bytes, so a slow machine needs a short log to get there.
SMALL_LOG = '[limits]\nsnapshot_log = "64KiB"\n' + KEEP_EVERYTHING


async def wait_compacted_past(cluster: Cluster, behind: dict[int, int], alive: list[Node]) -> None:
    """Until, in every shard, the log of the living begins after what the dead node had applied."""

    async def is_compacted() -> bool:
        statuses = [await node.status() for node in alive]
        firsts = {s["shard"]: min(_of(each, s["shard"])["first"] for each in statuses) for s in statuses[0]["shards"]}
        return all(first > behind[shard] + 1 for shard, first in firsts.items())

    await until(is_compacted, f"the logs are compacted past {behind}")


async def wait_installed(node: Node) -> None:
    """Until a shard of the node got a snapshot. That it is ready says only that it can serve, by asking its leader."""

    async def is_installed() -> bool:
        shards = (await node.status())["shards"]
        return any(shard["snapshots_installed"] for shard in shards)

    await until(is_installed, "a snapshot is installed")


def _of(status: dict[str, Any], shard: int) -> dict[str, Any]:
    return next(each for each in status["shards"] if each["shard"] == shard)


@pytest.mark.timeout(180)
@pytest.mark.variation
async def test_a_snapshot_is_installed_under_load_and_restarted_from(tmp_path: Path) -> None:
    history = History([f"c{i}" for i in range(8)])
    async with (
        running(tmp_path, shards=2, config=SMALL_LOG) as cluster,
        cluster.connect() as bus,
        subscribing(history, bus),
    ):
        async with publishing(history, cluster, burst=50):
            leader = await cluster.busiest_leader()
            late = next(node for node in cluster.nodes if node is not leader)
            behind = {shard["shard"]: shard["applied"] for shard in (await late.status())["shards"]}
            await late.kill()
            await wait_compacted_past(cluster, behind, [node for node in cluster.nodes if node is not late])
            await late.start()
            await late.wait_ready()
            await wait_installed(late)
        await wait_delivered(history, cluster)
        await assert_nothing_lost(history, cluster)
        await asyncio.gather(*(node.kill() for node in cluster.nodes))
        await cluster.start()
        await cluster.wait_ready()
        assert all(shard["snapshot"] > 0 for shard in (await cluster.nodes[0].status())["shards"])
        await assert_nothing_lost(history, cluster)
