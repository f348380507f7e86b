"""A node whose clock is three hours ahead drops no history and keeps no key for ever, and says what is wrong."""

from __future__ import annotations

import json
import time
from pathlib import Path

import pytest

from tests.faults.preload import Control, built
from tests.faults.workload import client_of
from tests.kit.cluster import make_cluster, supervised
from tests.kit.deadlines import within
from tests.kit.waiting import until

pytestmark = pytest.mark.full

CHANNELS = [f"c{number}" for number in range(12)]


@pytest.mark.timeout(90)
async def test_a_clock_three_hours_ahead_moves_nobody_and_is_named(tmp_path: Path) -> None:
    cluster = make_cluster(tmp_path, 3, 4, "")
    right, _, wrong = cluster.nodes
    control = Control(built(tmp_path), tmp_path / "control")
    wrong.environment = control.environment
    async with supervised(cluster):
        async with client_of(right) as client:
            for channel in CHANNELS:
                await client.publish(channel, "young")
        await wrong.kill()
        control.set_clock(3 * 3600)
        await wrong.start()
        await wrong.wait_ready()
        async with client_of(wrong) as client:
            for number, channel in enumerate(CHANNELS):
                await client.publish(channel, "younger")
                await client.set(f"k{number}", "v", px=500)
            assert [await client.execute_command("BUS.LEN", channel) for channel in CHANNELS] == [2] * len(CHANNELS)
            async with within(20):
                while await client.exists(*(f"k{number}" for number in range(len(CHANNELS)))):
                    pass
        text = "the clock of node 3 is 3 h ahead of the others' clocks"
        await until(lambda: all(text in node.log_text() for node in cluster.nodes), "a line in each log")
        for node in cluster.nodes:
            code, body = await node.get("/readyz")
            (warning,) = json.loads(body)["warnings"]
            assert (code, warning.split(":")[0]) == (200, text)
        metric = b"riverbus_node_clock_ahead_seconds 10"
        assert metric in (await wrong.get("/metrics"))[1]
        assert metric not in (await right.get("/metrics"))[1]
    control.close()


@pytest.mark.timeout(90)
@pytest.mark.parametrize("wrong_s", [-8 * 3600, 8 * 3600])
async def test_a_single_node_follows_the_correction_of_its_clock(tmp_path: Path, wrong_s: int) -> None:
    cluster = make_cluster(tmp_path, 1, 1, "")
    control = Control(built(tmp_path), tmp_path / "control")
    control.set_clock(wrong_s)
    cluster.nodes[0].environment = control.environment
    async with supervised(cluster), client_of(cluster.nodes[0]) as client:
        await client.set("lock", "v", ex=600)
        control.set_clock(0)
        async with within(20):
            while abs((await client.time())[0] - time.time()) > 60:
                pass
        for _ in range(20):
            await client.xadd("log", {"f": "v"}, minid=int(time.time() - 3600) * 1000, approximate=False)
        assert await client.xlen("log") == 20
        assert await client.xrange("log", min=int(time.time() + 3600) * 1000) == []
        assert 500 < await client.ttl("lock") <= 600
    control.close()
