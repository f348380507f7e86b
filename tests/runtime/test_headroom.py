"""Real processes measure their budgets."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import redis.asyncio as redis

from riverbus.core.consensus.disk_watch import DiskRoom, DiskWatch
from riverbus.core.model.budgets import BUDGETS, Fill
from riverbus.limits import GIB
from riverbus.runtime.admin.machine import work_shares
from tests.kit.edges import with_edges
from tests.kit.waiting import until

CONFIG = """
[limits]
retained = "4MiB"
[[channel]]
match = "on disk"
storage = "disk"
[[channel]]
match = "*"
history = { bytes = "1GiB" }
"""


@pytest.mark.full
async def test_keys_and_streams_fill_budgets_and_history_that_can_be_evicted_does_not(tmp_path: Path) -> None:
    async def gauges() -> dict[str, dict]:
        return {each["name"]: each for each in json.loads((await node.get("/api/headroom"))[1])["gauges"]}

    async def are_all_measured() -> bool:
        return (await gauges()).keys() == {"loop", *BUDGETS}

    async with (
        with_edges(tmp_path, nodes=1, config=CONFIG) as (cluster, [edge]),
        redis.Redis(port=edge.resp_port) as client,
    ):
        [node] = cluster.nodes
        await until(are_all_measured, "the node and its edge report all budgets")
        value = b"x" * 100_000
        await client.publish("on disk", value)
        for _ in range(45):
            await client.publish("in memory", value)
        status = await node.status()
        assert status["data"]["memory_bytes"] > 0.8 * status["budgets"]["retained"]["limit"]
        assert status["history"]["stored_bytes"] > len(value)
        assert status["budgets"]["retained"]["used"] == status["budgets"]["stored"]["used"] == 0

        await client.xadd("stream", {"field": value})
        for number in range(35):
            await client.set(f"key {number}", value)
        assert (await node.status())["budgets"]["stored"]["used"] > len(value)
        assert (await gauges())["retained"]["is_nearly_full"]
        assert b'riverbus_budget_used{budget="connections"} 1.0' in (await edge.get("/metrics"))[1]
        await client.eval("for i = 1, 1000 do redis.call('INCR', 'n') end", 0)
        assert (await node.status())["loop_work_s"]["scripts"] > 0


def test_a_share_of_the_loop_needs_samples_of_its_whole_time() -> None:
    samples = [(0.0, {"scripts": 0.0}), (240.0, {"scripts": 6.0}), (300.0, {"scripts": 60.0})]
    assert work_shares(samples, 60) == {"scripts": 0.9}
    assert work_shares(samples, 300) == {"scripts": 0.2}
    assert work_shares(samples[1:], 300) == work_shares([], 300) == {}


def test_the_disk_is_filled_by_snapshots_and_history_and_not_by_the_log_or_by_other_programs() -> None:
    disk = DiskWatch()
    room = DiskRoom(
        100 * GIB, 3 * GIB, reserve_bytes=GIB, log_bytes=4 * GIB, snapshot_bytes={0: GIB}, temporary_bytes=0
    )
    disk.on_room(room, [0])
    assert disk.fill(history_bytes=GIB) == Fill(2 * GIB, 8 * GIB)
    disk.on_room(room._replace(free_bytes=0), [0])
    assert disk.fill(history_bytes=GIB).share == 1
