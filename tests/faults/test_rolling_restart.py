"""Nodes are told to stop (SIGTERM) and started again at once, while clients publish. Two of three are told together.

No publish may fail, none that was acknowledged may be lost, and each node hands over before it ends. The long form
publishes 20,000 messages a second, and restarts each node twice more.
benchmarks/rolling_restart.py measures the time without an acknowledgement.
"""

from __future__ import annotations

import asyncio
import signal
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import redis.asyncio as redis

import riverbus
from tests.kit.cluster import KEEP_EVERYTHING, Cluster, Node, make_cluster, supervised
from tests.kit.plugin import variation
from tests.kit.waiting import pace, until

CHANNELS = [f"orders.{number}" for number in range(8)]
PERIOD_S = 0.01
STOP_S = 90  # below node.leave: a node must end because it has handed over, not because its time is up

Publish = Callable[[str, str], Awaitable[object]]


class Publisher:
    """Publishes bursts to one channel, each when the last one is acknowledged and PERIOD_S has passed."""

    def __init__(self, name: str, channel: str, publish: Publish, burst: int) -> None:
        self.name = name
        self.channel = channel
        self.acknowledged: list[str] = []
        self.is_stopping = False
        self._publish = publish
        self._burst = burst

    async def run(self) -> None:
        loop = asyncio.get_running_loop()
        while not self.is_stopping:
            began, first = loop.time(), len(self.acknowledged)
            values = [f"{self.name}:{first + at}" for at in range(self._burst)]
            await asyncio.gather(*(self._publish(self.channel, value) for value in values))
            self.acknowledged += values
            await pace(began + PERIOD_S - loop.time())


@asynccontextmanager
async def publishing(cluster: Cluster, bus: riverbus.Bus, rate: int) -> AsyncIterator[list[Publisher]]:
    """The Python client on all channels, and for each node a redis-py client that knows only that node."""
    burst = round(rate * PERIOD_S / len(CHANNELS))
    publishers = [Publisher("bus", channel, bus.publish, burst) for channel in CHANNELS]
    clients = [redis.Redis(host=host_of(number), port=cluster.nodes[0].resp_port) for number in range(1, 4)]
    publishers += [
        Publisher(f"redis{number}", CHANNELS[number], client.publish, 1) for number, client in enumerate(clients)
    ]
    async with asyncio.TaskGroup() as group:
        for publisher in publishers:
            group.create_task(publisher.run())
        await until(lambda: all(each.acknowledged for each in publishers), "all publish")
        try:
            yield publishers
        finally:
            for publisher in publishers:
                publisher.is_stopping = True
    for client in clients:
        await client.aclose()


def host_of(node: int) -> str:
    return f"127.0.0.{node}"


def on_one_port(path: Path, shards: int) -> Cluster:
    """As on several machines: each node has a host of its own, and clients find all nodes at the same port."""
    cluster = make_cluster(path, shards=shards, config=f'[node]\nleave = "{2 * STOP_S}s"\n{KEEP_EVERYTHING}')
    port = cluster.nodes[0].resp_port
    for node in cluster.nodes:
        members = ",".join(f"{each.id}={host_of(each.id)}:{each.peer_port}" for each in cluster.nodes)
        for flag, value in (
            ("--resp", f"{host_of(node.id)}:{port}"),
            ("--peer", f"{host_of(node.id)}:{node.peer_port}"),
            ("--cluster", members),
        ):
            node.arguments[node.arguments.index(flag) + 1] = value
    return cluster


async def stop(node: Node, witness: Node) -> Node:
    assert await node.stop(signal.SIGTERM, STOP_S) == 0
    assert node.id not in [shard["leader"] for shard in (await witness.status())["shards"]], "it ended as a leader"
    return node


async def restart(stopped: Awaitable[Node]) -> None:
    node = await stopped
    await node.start()
    await node.wait_ready()


async def assert_all_there(bus: riverbus.Bus, publishers: list[Publisher]) -> None:
    for channel in CHANNELS:
        found = Counter(message.payload.decode() for message in await bus.history(channel))
        wanted = [value for each in publishers if each.channel == channel for value in each.acknowledged]
        assert [value for value in wanted if value not in found] == []
        assert [value for value in wanted if value.startswith("bus") and found[value] != 1] == []


@pytest.mark.full
@pytest.mark.timeout(300)
@pytest.mark.parametrize("shards", [1, variation(8)])
async def test_a_rolling_restart_costs_no_message_and_no_error(shards: int, is_long: bool, tmp_path: Path) -> None:
    cluster = on_one_port(tmp_path, shards)
    url = "redis://" + ",".join(f"{host_of(node.id)}:{cluster.nodes[0].resp_port}" for node in cluster.nodes)
    async with supervised(cluster), riverbus.connect(url) as bus:
        async with publishing(cluster, bus, 20_000 if is_long else 1_600) as publishers:
            first, second = asyncio.as_completed([stop(node, cluster.node(3)) for node in cluster.nodes[:2]])
            await restart(first)
            await restart(second)
            for node in cluster.nodes * 2 if is_long else [cluster.node(3)]:
                await restart(stop(node, cluster.node(node.id % 3 + 1)))
        await assert_all_there(bus, publishers)
