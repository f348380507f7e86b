"""The cluster in a process: the contract over it, and that its faults are those of a cluster."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
import redis.asyncio

import riverbus
from riverbus import Gap, OutcomeUnknown
from riverbus.client.embedded_cluster import EmbeddedCluster
from riverbus.runtime.config.config import ConfigError
from tests.kit.deadlines import within
from tests.python_client import contract
from tests.python_client.contract import take


@contract.each_check
async def test_contract(check: contract.Check) -> None:
    async with within(20), EmbeddedCluster() as cluster, cluster.connect(2) as bus:
        await check(bus)


async def test_after_a_failover_a_subscriber_has_no_gap_and_the_old_leader_is_back() -> None:
    async with (
        within(40),
        EmbeddedCluster() as cluster,
        cluster.connect(deadline=20) as bus,
        bus.subscribe("c", on_gap="raise") as subscription,
    ):
        before = [await bus.publish("c", f"{i}") for i in range(5)]
        killed = await cluster.failover("c")
        assert cluster.leader("c") not in (0, killed)
        after = [await bus.publish("c", f"{i}") for i in range(5, 10)]
        assert [message.id for message in await take(subscription, 10)] == before + after
        async with cluster.connect(killed) as returned:
            assert await returned.length("c") == 10


@pytest.mark.full
async def test_a_leader_that_is_cut_off_acknowledges_nothing_and_the_majority_goes_on() -> None:
    async with within(40), EmbeddedCluster() as cluster:
        leader = cluster.leader()
        other = leader % 3 + 1
        async with cluster.connect(leader, deadline=20) as lonely, cluster.connect(other, deadline=20) as bus:
            await lonely.publish("c", "before")
            async with cluster.partition() as group:
                assert group == (leader,)
                with pytest.raises(OutcomeUnknown):
                    await lonely.execute("PUBLISH", "c", "lost or not")
                await bus.publish("c", "meanwhile")
                await lonely.publish("c", "by another node")
            payloads = [message.payload for message in await bus.history("c")]
            assert payloads[0] == b"before"
            assert [each for each in payloads[1:] if each != b"lost or not"] == [b"meanwhile", b"by another node"]
            await lonely.publish("c", "after")


async def test_consumers_that_do_not_read_are_told_of_their_gap() -> None:
    async with (
        within(40),
        EmbeddedCluster(settings={"history": {"count": 3}}) as cluster,
        cluster.connect() as bus,
        bus.subscribe("c", on_gap="yield") as subscription,
    ):
        async with cluster.slow_consumers():
            ids = [await bus.publish("c", f"{i}") for i in range(10)]
        gap = await anext(subscription)
        assert isinstance(gap, Gap)
        assert [message.id for message in await take(subscription, 3)] == ids[7:]


async def test_consumers_that_do_not_read_for_a_while_miss_nothing_that_is_kept() -> None:
    async with (
        within(40),
        EmbeddedCluster() as cluster,
        cluster.connect() as bus,
        bus.subscribe("c", on_gap="raise") as subscription,
    ):
        async with cluster.slow_consumers():
            ids = [await bus.publish("c", f"{i}") for i in range(10)]
        assert [message.id for message in await take(subscription, 10)] == ids


async def test_a_redis_client_over_a_socket_survives_a_failover() -> None:
    async with within(40), EmbeddedCluster() as cluster:
        url = await cluster.listen()
        async with riverbus.connect(url, deadline=20) as bus:
            await bus.publish("c", "one")
            await cluster.failover()
            await bus.publish("c", "two")
        assert await cluster.listen() == url
        for one in url.removeprefix("redis://").split(","):
            client: Any = redis.asyncio.Redis.from_url(f"redis://{one}")
            async with client:
                assert await client.execute_command("BUS.LEN", "c") == 2


@pytest.mark.parametrize(("setting", "expected"), [("cluster", 1), ("local", 0)])
async def test_publish_counts_a_subscriber_of_another_node_once_it_is_confirmed(setting: str, expected: int) -> None:
    settings = {"resp": {"publish_count": setting}, "channel": [{"match": "quick", "durability": "none"}]}
    async with within(40), EmbeddedCluster(settings=settings) as cluster:
        here, there = cluster.connect(1), cluster.connect(2)
        for channel in ("kept", "quick"):
            assert await here.execute("PUBLISH", channel, "x") == 0
            async with there.subscribe(channel):
                assert await here.execute("PUBLISH", channel, "x") == expected


async def test_monitor_shows_the_commands_of_embedded_clients() -> None:
    async with within(40), EmbeddedCluster(1) as cluster:
        client: Any = redis.asyncio.Redis.from_url(await cluster.listen())
        async with cluster.connect() as bus, client, client.monitor() as monitor:
            await bus.execute("PUBLISH", "c", "x")
            assert (await monitor.next_command())["command"] == "PUBLISH c x"


async def test_without_a_majority_there_is_no_failover() -> None:
    async with within(40), EmbeddedCluster(1) as cluster:
        with pytest.raises(RuntimeError, match="no majority"):
            await cluster.failover()


def test_what_is_not_running_says_so() -> None:
    with pytest.raises(RuntimeError, match="not running"):
        EmbeddedCluster().leader()
    with pytest.raises(ConfigError, match="histroy"):
        EmbeddedCluster(settings={"histroy": {"count": 3}})


def test_nobody_closed_it_and_it_ends_with_its_loop() -> None:
    cluster = EmbeddedCluster()

    async def story() -> riverbus.MessageId:
        return await cluster.connect().publish("c", "x")

    async def empty() -> int:
        return await cluster.connect().length("c")

    asyncio.run(story())
    assert cluster.loop is None
    assert asyncio.run(empty()) == 0  # the next loop has a new one
