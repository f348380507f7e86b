"""What other channel layers drop and this one does not, or tells; and its lives on several event loops."""

from __future__ import annotations

import asyncio
import time

import pytest
from asgiref.sync import async_to_sync

import riverbus
from riverbus.client.embedded_cluster import EmbeddedCluster
from riverbus.contrib import channels_process
from riverbus.contrib.channels import ChannelLayer, LayerGap
from tests.contrib.layers import is_silent, two_layers
from tests.kit.deadlines import within
from tests.python_client.fake_server import fake_cluster, served, until, url_of

pytestmark = pytest.mark.timeout(60)


# --- what other layers drop -------------------------------------------------------------------------------------------


async def test_a_consumer_that_is_slow_gets_everything_from_history_when_it_catches_up() -> None:
    gaps: list[LayerGap] = []
    async with two_layers(capacity=5, on_gap=gaps.append) as (one, two):
        slow, fast = await one.new_channel(), await one.new_channel()
        await one.group_add("room", slow)
        await one.group_add("room", fast)
        for i in range(57):
            await two.group_send("room", {"type": "g", "n": i})
            await two.send(slow, {"type": "s", "n": i})
            assert (await one.receive(fast))["n"] == i
        found = [await one.receive(slow) for _ in range(2 * 57)]
        for kind in ("g", "s"):
            assert [message["n"] for message in found if message["type"] == kind] == list(range(57))
        await two.group_send("room", {"type": "live"})
        assert await one.receive(slow) == {"type": "live"}
        assert await is_silent(one, slow)
        assert gaps == []


async def test_what_left_the_history_before_a_slow_consumer_came_is_told() -> None:
    gaps: list[LayerGap] = []
    async with two_layers(history=10, capacity=4, on_gap=gaps.append) as (one, two):
        channel = await one.new_channel()
        await one.group_add("room", channel)
        for i in range(30):
            await two.group_send("room", {"type": "g", "n": i})
        found = [(await one.receive(channel))["n"] for _ in range(4 + 10)]
        assert found == [0, 1, 2, 3, *range(20, 30)]
        assert await is_silent(one, channel)
        (gap,) = gaps
        assert (gap.group, gap.channels, gap.reason) == ("room", (channel,), "trimmed")


async def test_without_a_hook_the_consumer_that_has_missed_messages_gets_an_error() -> None:
    async with two_layers(history=10, capacity=4) as (one, two):
        channel = await one.new_channel()
        await one.group_add("room", channel)
        for i in range(30):
            await two.group_send("room", {"type": "g", "n": i})

        async def receive_all() -> None:
            for _ in range(4 + 10):
                await one.receive(channel)

        with pytest.raises(riverbus.HistoryLost):
            await receive_all()


async def test_a_hook_may_be_a_coroutine_named_in_the_settings() -> None:
    told_of.clear()
    async with two_layers(history=2, capacity=1, on_gap=f"{__name__}.hook") as (one, two):
        channel = await one.new_channel()
        await one.group_add("room", channel)
        for i in range(9):
            await two.group_send("room", {"type": "g", "n": i})
        assert [(await one.receive(channel))["n"] for _ in range(3)] == [0, 7, 8]
        await until(lambda: bool(told_of))
        assert told_of[0].group == "room"


told_of: list[LayerGap] = []


async def hook(gap: LayerGap) -> None:
    await asyncio.sleep(0)
    told_of.append(gap)


async def test_over_a_failover_every_member_gets_every_message_once() -> None:
    async with within(30), EmbeddedCluster() as cluster:
        url = await cluster.listen() + "?deadline=20"
        one, two = ChannelLayer(url), ChannelLayer(url)
        channel = await one.new_channel()
        await one.group_add("room", channel)
        failover = asyncio.create_task(cluster.failover())
        sent, unknown, i = [], 0, 0
        while not failover.done() or i < 50:
            try:
                await two.group_send("room", {"type": "n", "n": i})
                sent.append(i)
            except riverbus.OutcomeUnknown:
                unknown += 1
            i += 1
        await failover
        await two.group_send("room", {"type": "n", "n": -1})
        received = []
        while (number := (await one.receive(channel))["n"]) != -1:
            received.append(number)
        assert received == sorted(set(received))
        assert set(sent) <= set(received)
        assert len(received) <= len(sent) + unknown
        await one.close()
        await two.close()


# --- loops and lives --------------------------------------------------------------------------------------------------


async def test_views_that_are_not_async_send_from_loops_of_their_own() -> None:
    async with within(30), EmbeddedCluster(nodes=1) as cluster:
        layer = ChannelLayer(await cluster.listen())
        channel = await layer.new_channel()
        await layer.group_add("room", channel)

        def view() -> None:
            for i in range(3):
                async_to_sync(layer.group_send, force_new_loop=True)("room", {"type": "n", "n": i})

        await asyncio.to_thread(view)
        assert [(await layer.receive(channel))["n"] for _ in range(3)] == [0, 1, 2]
        assert len(layer._buses._opened) == 1
        assert len(layer._processes) == 1
        await layer.close()


def test_a_layer_that_nobody_closed_ends_with_its_loop() -> None:
    layer = ChannelLayer("embedded://")

    async def story() -> None:
        channel = await layer.new_channel()
        await layer.group_add("room", channel)
        await layer.group_send("room", {"type": "x"})
        assert await layer.receive(channel) == {"type": "x"}

    asyncio.run(story())
    asyncio.run(story())
    assert layer._processes == {}


async def test_a_consumer_that_went_away_leaves_its_groups_and_its_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    async with two_layers() as (one, _):
        channel = await one.new_channel()
        await one.group_add("room", channel)
        assert await is_silent(one, channel)
        process = await one._here()
        assert channel in process._queues
        monkeypatch.setattr(channels_process, "monotonic", lambda: time.monotonic() + 61)
        await one.new_channel()
        await until(lambda: channel not in process._queues and not process._groups)


@pytest.mark.parametrize("is_named", [False, True])
@pytest.mark.virtual_time
async def test_a_receiver_is_told_when_the_subscription_of_its_process_has_failed(is_named: bool) -> None:
    async with asyncio.timeout(60), fake_cluster() as nodes, riverbus.connect(url_of(nodes)) as bus:
        layer = ChannelLayer(bus=bus)
        channel = "thumbnails" if is_named else await layer.new_channel()
        nodes[0].weather[b"HELLO"] = []
        asyncio.get_running_loop().call_later(5, nodes[0].weather[b"HELLO"].append, "WRONGPASS it has changed")
        asyncio.get_running_loop().call_later(6, nodes[0].cut)
        for _ in range(2):
            with pytest.raises(riverbus.Refused, match="WRONGPASS"):
                await layer.receive(channel)


def test_a_layer_with_a_given_bus_says_that_it_receives_on_one_event_loop_only() -> None:
    with served() as nodes:
        layer = ChannelLayer(bus=riverbus.connect(url_of(nodes)))
        channel = asyncio.run(layer.new_channel())
        asyncio.run(layer.group_add("room", channel))
        with pytest.raises(RuntimeError, match="another event loop"):
            asyncio.run(is_silent(layer, channel))
