"""The first try of a publish has no task of its own. It still ends: by its reply, its deadline, or the bus' end."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

import pytest

import riverbus
from riverbus.client.commander import Commander
from riverbus.client.embedded_cluster import EmbeddedCluster
from tests.kit.deadlines import within
from tests.python_client.fake_server import fake_cluster, url_of


@pytest.mark.virtual_time
async def test_a_publish_that_is_answered_at_once_is_not_watched() -> None:
    async with fake_cluster() as nodes, riverbus.connect(url_of(nodes)) as bus:
        with patch.object(Commander, "send", side_effect=AssertionError):
            ids = await asyncio.gather(*[bus.publish(f"c{at % 50}", "x") for at in range(100)])
        assert [each.seq for each in ids] == [1] * 50 + [2] * 50


@pytest.mark.parametrize("deadline", [0.01, 0.05, 0.9])
@pytest.mark.parametrize("before", [0, 1])
@pytest.mark.virtual_time
async def test_a_publish_without_a_reply_ends_at_its_deadline(deadline: float, before: int) -> None:
    async with fake_cluster() as nodes, riverbus.connect(url_of(nodes), deadline=deadline) as bus:
        for _ in range(before):
            await bus.publish("c", "its timer is still set")
        nodes[0].weather[b"BUS.PUBLISHRUN"] = ["hang"]
        now = asyncio.get_running_loop().time
        started = now()
        with pytest.raises(riverbus.OutcomeUnknown):
            await bus.publish("c", "x")
        assert now() - started == pytest.approx(deadline, rel=0.2)


@pytest.mark.parametrize("turns", range(1, 6))
@pytest.mark.virtual_time
async def test_the_end_of_the_bus_ends_a_first_try(turns: int) -> None:
    async with fake_cluster() as nodes:
        nodes[0].weather[b"BUS.PUBLISHRUN"] = ["hang"]
        async with riverbus.connect(url_of(nodes)) as bus:
            publishing = asyncio.create_task(bus.publish("c", "x"))
            for _ in range(turns):
                await asyncio.sleep(0)
        with pytest.raises(riverbus.Unavailable):
            await asyncio.wait_for(publishing, 0.01)


@pytest.mark.parametrize("turns", [3, 6, 9, 12])
async def test_publishes_to_many_channels_arrive_once_whenever_their_node_dies(turns: int) -> None:
    async with within(40), EmbeddedCluster() as cluster:
        node = cluster.leader() % 3 + 1
        async with cluster.connect(node, deadline=20) as bus:
            names = [f"c{at}" for at in range(200)]
            publishing = asyncio.gather(*[bus.publish(name, name) for name in names])
            for _ in range(turns):
                await asyncio.sleep(0)
            assert not publishing.done()
            await cluster.kill(node)
            await publishing
            assert await asyncio.gather(*map(bus.length, names)) == [1] * len(names)
