"""Channels that come to a running subscription and leave it, in the weather of a cluster."""

from __future__ import annotations

import asyncio

import pytest

import riverbus
from riverbus import Refused
from tests.kit.deadlines import within
from tests.python_client.contract import take
from tests.python_client.fake_server import fake_cluster, until, url_of


async def test_a_channel_added_while_the_node_fails_is_followed_on_the_next() -> None:
    async with within(20), fake_cluster(2) as nodes:
        cluster = nodes[0].cluster
        async with riverbus.connect(url_of(nodes)) as bus, bus.subscribe("c") as subscription:
            for node in nodes:
                node.weather[b"BUS.SUBSCRIBE"] = ["CLUSTERDOWN no leader"]
            await subscription.add("d")
            cluster.publish(b"d", b"x")
            cluster.publish(b"c", b"y")
            assert {message.payload for message in await take(subscription, 2)} == {b"x", b"y"}


async def test_a_channel_that_is_forbidden_fails_its_adder_only() -> None:
    async with within(20), fake_cluster() as nodes:
        cluster = nodes[0].cluster
        async with riverbus.connect(url_of(nodes)) as bus, bus.subscribe("c") as subscription:
            nodes[0].weather[b"BUS.SUBSCRIBE"] = ["NOPERM no"]
            with pytest.raises(Refused, match="NOPERM"):
                await subscription.add("d")
            assert "d" not in subscription.positions
            cluster.publish(b"c", b"x")
            assert [message.payload for message in await take(subscription, 1)] == [b"x"]
            assert subscription.reconnects == 0


async def test_a_channel_removed_stays_away_after_a_reconnection() -> None:
    async with within(20), fake_cluster() as nodes:
        cluster = nodes[0].cluster
        async with riverbus.connect(url_of(nodes)) as bus, bus.subscribe("c", "d") as subscription:
            await subscription.remove("d")
            nodes[0].cut()
            await until(lambda: subscription.reconnects == 1)
            cluster.publish(b"d", b"x")
            cluster.publish(b"c", b"y")
            assert [message.payload for message in await take(subscription, 1)] == [b"y"]


async def test_channels_that_have_left_are_forgotten() -> None:
    async with (
        within(20),
        fake_cluster() as nodes,
        riverbus.connect(url_of(nodes)) as bus,
        bus.subscribe("c") as subscription,
    ):
        for at in range(3):
            await subscription.add(f"d{at}")
            await subscription.remove(f"d{at}")
        nodes[0].weather[b"BUS.SUBSCRIBE"] = ["NOPERM no"]
        with pytest.raises(Refused):
            await subscription.add("e")
        assert list(subscription._names) == [b"c"]


async def test_a_channel_whose_add_was_cancelled_misses_nothing_when_it_is_added_again() -> None:
    async with within(20), fake_cluster() as nodes:
        cluster = nodes[0].cluster
        cluster.publish(b"d", b"old")
        async with riverbus.connect(url_of(nodes)) as bus, bus.subscribe("c") as subscription:
            adding = asyncio.create_task(subscription.add("d"))
            await asyncio.sleep(0)
            adding.cancel()
            await until(lambda: [b"BUS.SUBSCRIBE", b"d"] in nodes[0].commands)
            cluster.publish(b"d", b"new")
            await subscription.add("d", since="0-0")
            assert (await anext(subscription)).payload == b"old"
            assert (await anext(subscription)).payload == b"new"


@pytest.mark.parametrize("refusal", ["WRONGTYPE a key has this name", "NOPERM this user may only subscribe"])
@pytest.mark.virtual_time
async def test_a_subscription_goes_on_if_the_length_of_its_channel_is_refused(refusal: str) -> None:
    async with fake_cluster() as nodes, riverbus.connect(url_of(nodes)) as bus, bus.subscribe("c") as messages:
        nodes[0].weather[b"XLEN"] = [refusal] * 2
        asyncio.get_running_loop().call_later(5, nodes[0].cluster.publish, b"c", b"x")
        assert (await anext(messages)).payload == b"x"
        assert (nodes[0].weather[b"XLEN"], messages.reconnects) == ([], 0)
