"""The broadcaster backend: under broadcaster's own Broadcast, and with what only Riverbus' has."""

from __future__ import annotations

import asyncio

import broadcaster
import pytest
from broadcaster._base import Unsubscribed

import riverbus
from riverbus.client.embedded_cluster import EmbeddedCluster
from riverbus.contrib.broadcaster import Broadcast, Event, RiverbusBackend
from riverbus.limits import HUB_WINDOW_COUNT_MAX
from tests.kit.deadlines import within


async def test_under_broadcaster_itself_each_subscriber_gets_its_channel() -> None:
    async with (
        within(20),
        riverbus.embedded() as bus,
        broadcaster.Broadcast(backend=RiverbusBackend(bus=bus)) as broadcast,
        broadcast.subscribe("a") as first,
        broadcast.subscribe("a") as second,
        broadcast.subscribe("b") as other,
    ):
        await broadcast.publish("a", "hello")
        await broadcast.publish("b", "bye")
        assert await first.get() == broadcaster.Event("a", "hello")
        assert await second.get() == broadcaster.Event("a", "hello")
        assert await other.get() == broadcaster.Event("b", "bye")


async def test_the_last_subscriber_to_leave_ends_the_subscription_and_a_new_one_begins_it() -> None:
    async with within(20), riverbus.embedded() as bus:
        backend = RiverbusBackend(bus=bus)
        async with Broadcast(backend=backend) as broadcast:
            async with broadcast.subscribe("a") as subscriber:
                pass
            with pytest.raises(Unsubscribed):
                await subscriber.get()
            await broadcast.publish("a", "nobody")
            async with broadcast.subscribe("a") as subscriber:
                await broadcast.publish("a", "somebody")
                assert (await subscriber.get()).message == "somebody"


async def test_two_first_subscribers_at_once_both_get_everything() -> None:
    async with (
        within(20),
        riverbus.embedded() as bus,
        Broadcast(backend=RiverbusBackend(bus=bus)) as broadcast,
    ):
        ready = asyncio.Barrier(3)

        async def listen() -> str:
            async with broadcast.subscribe("a") as subscriber:
                await ready.wait()
                return (await subscriber.get()).message

        listeners = [asyncio.create_task(listen()) for _ in range(2)]
        await ready.wait()
        await broadcast.publish("a", "hello")
        assert await asyncio.gather(*listeners) == ["hello", "hello"]


async def test_a_subscriber_that_comes_back_gets_what_it_missed_then_live_and_nothing_twice() -> None:
    async with (
        within(20),
        riverbus.embedded() as bus,
        Broadcast(backend=RiverbusBackend(bus=bus)) as broadcast,
    ):
        async with broadcast.subscribe("a") as subscriber:
            await broadcast.publish("a", "0")
            event = await subscriber.get()
            assert isinstance(event, Event)
        for i in range(1, 4):
            await broadcast.publish("a", f"{i}")
        async with broadcast.subscribe("a", since=event.id) as subscriber:
            await broadcast.publish("a", "4")
            await broadcast.publish("a", "5")
            assert [(await subscriber.get()).message for _ in range(5)] == ["1", "2", "3", "4", "5"]
        async with broadcast.subscribe("a", since="0-0") as subscriber:
            assert (await subscriber.get()).message == "0"  # and leaves in the middle of history


async def test_history_that_is_gone_is_told() -> None:
    async with within(20), riverbus.embedded(settings={"history": {"count": 2}}) as bus:
        gaps: list[riverbus.Gap] = []
        async with Broadcast(backend=RiverbusBackend(bus=bus)) as broadcast:
            for i in range(10):
                await broadcast.publish("a", f"{i}")
            async with broadcast.subscribe("a", since="0-1", on_gap=gaps.append) as subscriber:
                assert (await subscriber.get()).message == "8"
        assert [gap.channel for gap in gaps] == ["a"]


async def test_a_slow_subscriber_reads_on_from_history_and_the_fast_one_does_not_wait() -> None:
    count = HUB_WINDOW_COUNT_MAX + 300
    async with (
        within(20),
        riverbus.embedded() as bus,
        Broadcast(backend=RiverbusBackend(bus=bus)) as broadcast,
        broadcast.subscribe("a") as slow,
        broadcast.subscribe("a") as fast,
    ):
        wanted = [f"{i}" for i in range(count)]
        publishing = asyncio.gather(*(broadcast.publish("a", each) for each in wanted))
        assert [(await fast.get()).message for _ in range(count)] == wanted
        await publishing
        assert [(await slow.get()).message for _ in range(count)] == wanted
        await broadcast.publish("a", "live")
        assert (await slow.get()).message == "live"


async def test_over_a_failover_nothing_is_lost() -> None:
    async with within(30), EmbeddedCluster() as cluster:
        url = (await cluster.listen()).replace("redis://", "riverbus://")
        async with Broadcast(url) as broadcast, broadcast.subscribe("a") as subscriber:
            await broadcast.publish("a", "before")
            await cluster.failover("a")
            await broadcast.publish("a", "after")
            assert [(await subscriber.get()).message for _ in range(2)] == ["before", "after"]


async def test_other_urls_are_broadcasters_own() -> None:
    async with Broadcast("memory://") as broadcast:
        async with broadcast.subscribe("a") as subscriber:
            await broadcast.publish("a", "hello")
            assert (await subscriber.get()).message == "hello"
        with pytest.raises(ValueError, match="history"):
            async with broadcast.subscribe("a", since="0-0"):
                pass
    with pytest.raises(ValueError, match="one of url and bus must be given"):
        RiverbusBackend()


async def test_the_backends_history_ends_at_the_newest_event_and_reports_gaps() -> None:
    async with within(20), riverbus.embedded(settings={"history": {"count": 2}}) as bus:
        of_backend, of_call = [], []
        backend = RiverbusBackend(bus=bus, on_gap=of_backend.append)
        ids = [await bus.publish("a", f"{i}") for i in range(10)]

        async def read(*arguments):
            return [(event.message, event.id) async for event in backend.history(*arguments)]

        assert await read("a", ids[8]) == [("9", ids[9])]
        assert await read("a", ids[9]) == await read("empty", ids[0]) == of_backend == []
        assert await read("a", ids[0]) == await read("a", ids[1], of_call.append) == [("8", ids[8]), ("9", ids[9])]
        assert (of_backend, of_call) == ([riverbus.Gap("a", ids[0], ids[7])], [riverbus.Gap("a", ids[1], ids[7])])


async def test_without_on_gap_a_subscriber_that_has_missed_messages_gets_an_error() -> None:
    async with (
        within(30),
        EmbeddedCluster(settings={"history": {"count": 2}}) as cluster,
        broadcaster.Broadcast(backend=RiverbusBackend(bus=cluster.connect())) as broadcast,
        broadcast.subscribe("a") as subscriber,
    ):
        async with cluster.slow_consumers():
            for i in range(9):
                await broadcast.publish("a", f"{i}")
        lost = await subscriber.get()
        with pytest.raises(riverbus.HistoryLost):
            _ = lost.message
        assert (await subscriber.get()).message == "7"


async def test_closing_a_subscriber_ends_its_wait() -> None:
    async with (
        within(20),
        riverbus.embedded() as bus,
        Broadcast(backend=RiverbusBackend(bus=bus, on_gap=None)) as broadcast,
        broadcast.subscribe("a") as subscriber,
    ):
        waiting = asyncio.create_task(subscriber.get())
        await asyncio.sleep(0)
        await subscriber.close()
        with pytest.raises(Unsubscribed):
            await waiting
