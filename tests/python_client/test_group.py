"""A group of consumers on a node in this process: who gets what, and who gets it when somebody leaves or dies."""

from __future__ import annotations

import asyncio
import threading
from typing import Any, assert_type

import pytest

import riverbus
from riverbus import Channel, Group, Message, sync
from riverbus.client.embedded_cluster import EmbeddedCluster
from tests.kit.deadlines import within

ORDERS: Channel[int] = Channel("orders", int)
SHORT_S = 0.3  # after which a consumer counts as dead


async def is_silent(group: Group[Any], seconds: float) -> bool:
    try:
        async with asyncio.timeout(seconds):
            await anext(group)
    except TimeoutError:
        return True
    return False


async def test_a_consumer_that_is_cancelled_while_it_enters_is_closed() -> None:
    async with within(20), riverbus.embedded() as bus:
        group = bus.group("orders", "billers")
        entering = asyncio.create_task(group.__aenter__())
        await asyncio.sleep(0)
        entering.cancel()
        await asyncio.wait([entering])
        assert group.is_closed


async def test_consumers_share_the_messages() -> None:
    async with within(20):
        bus = riverbus.embedded()
        await bus.publish_many("orders", [f"{at}" for at in range(50)])
        done: list[bytes] = []

        async def work(prefetch: int) -> None:
            async with bus.group("orders", "billers", prefetch=prefetch) as orders:
                async for order in orders:
                    assert_type(order, Message)
                    await orders.ack(order)
                    done.append(order.payload)
                    if len(done) == 50:
                        await bus.close()

        await asyncio.gather(work(1), work(10))
        assert sorted(done, key=int) == [b"%d" % at for at in range(50)]


async def test_what_a_consumer_leaves_undone_goes_to_the_next_at_once() -> None:
    async with within(20), riverbus.embedded() as bus:
        ids = await bus.publish_many("orders", ["1", "2", "3"])
        async with bus.group("orders", "billers", prefetch=3) as first:
            await first.ack(await anext(first))
            assert await anext(first) == Message("orders", ids[1], b"2")
        with pytest.raises(StopAsyncIteration):
            await anext(first)
        async with bus.group("orders", "billers") as second:
            found = [await anext(second), await anext(second)]
            assert found == [Message("orders", ids[1], b"2", tries=2), Message("orders", ids[2], b"3", tries=2)]
            await second.ack(*found)


@pytest.mark.virtual_time
async def test_a_consumer_keeps_its_message_while_it_lives_and_loses_it_when_it_dies() -> None:
    async with asyncio.timeout(20), riverbus.embedded() as bus:
        await bus.publish("orders", "1")
        async with bus.group("orders", "billers", lost_after=SHORT_S) as first:
            order = await anext(first)
            async with bus.group("orders", "billers", lost_after=SHORT_S) as second:
                assert await is_silent(second, 3 * SHORT_S)
                assert first._keeping is not None
                first._keeping.cancel()  # what a killed process does no more
                assert await anext(second) == order._replace(tries=2)
                await second.ack(order)


async def test_what_a_group_acknowledges_still_reaches_all_who_are_slower() -> None:
    """One is subscribed and reads later; one was away and comes back; one reads the history."""
    async with within(20), riverbus.embedded() as bus:
        last = await bus.publish("orders", "seen by the archive")
        async with (
            bus.subscribe("orders", on_gap="raise") as page,
            bus.group("orders", "billers", prefetch=100) as orders,
        ):
            sent = [b"%d" % at + bytes(100_000) for at in range(120)]  # less than is kept, and more than is on the way
            await bus.publish_many("orders", sent)
            await orders.ack(*[await anext(orders) for _ in range(121)])
            assert await bus.execute("XPENDING", "orders", "billers") == [0, None, None, None]
            async with bus.subscribe("orders", since=last, on_gap="raise") as archive:
                for reader in (page, archive):
                    assert [(await anext(reader)).payload for _ in sent] == sent
            assert [message.payload for message in await bus.history("orders")][1:] == sent


async def test_what_is_too_old_leaves_a_quiet_channel_while_a_consumer_is_there() -> None:
    async with within(20), riverbus.embedded() as bus:
        await bus.execute("BUS.RULE", "SET", "orders", "AGE", "100ms")
        async with bus.group("orders", "billers", lost_after=SHORT_S) as orders:
            await bus.publish("orders", "1")
            await orders.ack(await anext(orders))
            while await bus.length("orders"):
                await bus.history("orders")  # some turns of the loop


async def test_who_stops_waiting_leaves_the_message_to_the_next_who_waits() -> None:
    async with within(20), riverbus.embedded() as bus, bus.group("orders", "billers", since=None) as orders:
        assert await is_silent(orders, 0.01)
        id_ = await bus.publish("orders", "1")
        assert await anext(orders) == Message("orders", id_, b"1")


async def test_who_never_waits_gets_what_comes_after_a_quiet_time() -> None:
    async with (
        within(20),
        riverbus.embedded() as bus,
        bus.group("orders", "billers", lost_after=SHORT_S) as orders,
    ):
        assert await is_silent(orders, 0.01)
        until = asyncio.get_running_loop().time() + SHORT_S
        while asyncio.get_running_loop().time() < until:  # its question ends without an answer
            await bus.history("orders")
        await bus.publish("orders", "1")
        while await is_silent(orders, 0):
            await bus.history("orders")  # some turns of the loop


async def test_a_group_that_somebody_deletes_is_made_again() -> None:
    async with (
        within(20),
        riverbus.embedded() as bus,
        bus.group("orders", "billers", lost_after=SHORT_S) as orders,
    ):
        await bus.execute("DEL", "orders")
        id_ = await bus.publish("orders", "1")
        assert await anext(orders) == Message("orders", id_, b"1")


async def test_a_bus_that_is_closed_on_another_loop_ends_its_groups_on_their_own() -> None:
    async with within(20), EmbeddedCluster(1) as cluster, riverbus.connect(await cluster.listen()) as bus:
        shared = riverbus.connect(await cluster.listen())
        has_order = threading.Event()

        async def work() -> None:
            async with shared.group("orders", "billers") as orders:
                async for _ in orders:
                    has_order.set()

        await bus.publish("orders", "1")
        working = asyncio.create_task(asyncio.to_thread(asyncio.run, work()))
        await asyncio.to_thread(has_order.wait)
        await shared.close()
        await working
        async with within(5), bus.group("orders", "billers") as orders:
            assert (await anext(orders)).tries == 2


async def test_what_can_not_be_is_refused() -> None:
    async with within(20), riverbus.embedded() as bus:
        for options in ({"lost_after": 0.0}, {"prefetch": 0}, {"since": "nonsense"}):
            with pytest.raises(ValueError, match=r"must .*, got"):
                bus.group("orders", "billers", **options)
        with pytest.raises(RuntimeError, match="async with"):
            await anext(bus.group("orders", "billers"))
        await bus.execute("SET", "text", "x")
        with pytest.raises(riverbus.Refused, match="WRONGTYPE"):
            await bus.group("text", "billers").__aenter__()


def test_without_asyncio_it_is_the_same() -> None:
    with sync.embedded() as bus:
        bus.publish_many(ORDERS, [7, 8])
        with bus.group(ORDERS, "billers") as orders:
            for order in orders:
                assert_type(order.payload, int)
                orders.ack(order)
                if order.payload == 8:
                    break
            assert orders.get(timeout=0.01) is None
            assert repr(orders) == "<Group billers of orders: 0 not acknowledged>"
            bus.publish("orders", "nonsense")
            with pytest.raises(riverbus.Undecodable) as caught:
                next(orders)
            orders.ack(caught.value.message)
        assert orders.is_closed
        assert list(orders) == []


async def test_a_group_reads_a_stream_that_xadd_has_created() -> None:
    async with within(20), riverbus.embedded() as bus:
        await bus.execute("XADD", "jobs", "*", "to", "ann")
        async with bus.group("jobs", "mailers") as jobs, bus.group("jobs", "late", since=None) as late:
            await bus.execute("XADD", "jobs", "*", "to", "bob")
            taken = [await anext(jobs), await anext(jobs)]
            assert [job.fields for job in taken] == [{b"to": b"ann"}, {b"to": b"bob"}]
            await jobs.ack(*taken)
            assert (await anext(late)).fields == {b"to": b"bob"}
        assert (await bus.execute("XPENDING", "jobs", "mailers"))[0] == 0


async def test_a_group_of_a_trimmed_stream_reports_only_entries_that_it_has_missed() -> None:
    async with within(20), riverbus.embedded() as bus:
        ids = [await bus.execute("XADD", "jobs", "*", "number", number) for number in range(3)]
        await bus.execute("XTRIM", "jobs", "MAXLEN", 1)
        async with bus.group("jobs", "in time", since=ids[1]) as jobs:
            assert (await anext(jobs)).fields == {b"number": b"2"}
        with pytest.raises(riverbus.HistoryLost):
            await bus.group("jobs", "late", since=ids[0]).__aenter__()


async def test_a_group_does_not_choose_between_a_stream_and_a_channel_that_both_have_messages() -> None:
    async with within(20), riverbus.embedded() as bus:
        await bus.execute("XADD", "jobs", "*", "to", "ann")
        await bus.publish("jobs", "bob")
        with pytest.raises(riverbus.Refused, match="both a stream and a channel"):
            await bus.group("jobs", "mailers").__aenter__()
