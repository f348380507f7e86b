"""A consumer keeps its messages while its handler runs, even if that blocks the event loop, and keeps no others."""

import asyncio
import time

import pytest

import riverbus
from riverbus import sync
from riverbus.client import background
from tests.contrib.background_poller import background_poller  # noqa: F401 - a fixture
from tests.kit.deadlines import deadline, within
from tests.kit.waiting import keep_up, until


@pytest.fixture
def lost_s():
    """A `lost_after` within which this machine can renew a message."""
    return deadline(1.5)


@pytest.fixture
def url(riverbus_url):
    """The URL of a node that the test's loop can't block."""
    return riverbus_url


def taken_by_a_rival(url, lost_s, *news):
    """Blocks for longer than a message takes to be lost. Returns what another consumer has got meanwhile."""
    with sync.connect(url) as bus:
        bus.publish_many("orders", news)
        with bus.group("orders", "billers", lost_after=lost_s) as orders:
            return orders.get(1.5 * lost_s)


async def test_a_plain_handler_keeps_its_message_and_may_use_the_loop(url, lost_s):
    def bill(order):
        taken.append(taken_by_a_rival(url, lost_s))
        return asyncio.create_task(orders.close())

    taken = []
    async with within(20), riverbus.connect(url) as bus, bus.group("orders", "billers", lost_after=lost_s) as orders:
        await bus.publish("orders", "1")
        await orders.consume(bill)
    assert taken == [None]


async def test_a_message_that_arrives_while_the_loop_is_blocked_is_kept(url, lost_s):
    async def is_waiting():
        return b"blocked_clients:1" in await bus.execute("INFO", "clients")

    async with within(20), riverbus.connect(url) as bus, bus.group("orders", "billers", lost_after=lost_s) as orders:
        taking = asyncio.create_task(anext(orders))
        await until(is_waiting, "the consumer waits for a message")
        assert taken_by_a_rival(url, lost_s, "1") is None
        assert (await taking).tries == 1


async def owners(bus):
    return [entry[1] for entry in await bus.execute("XPENDING", "orders", "billers", "-", "+", 10)]


async def until_renewed(orders):
    now = time.monotonic()
    await until(lambda: orders._keepalive.renewed_at > now, "a whole renewal has run")


async def test_a_message_that_another_consumer_has_taken_over_is_left_to_it(url):
    async with within(20), riverbus.connect(url) as bus, bus.group("orders", "billers", lost_after=0.3) as orders:
        await bus.publish("orders", "1")
        order = await anext(orders)

        async def stays_with_the_rival():
            await bus.execute("XCLAIM", "orders", "billers", "rival", 0, str(order.id))
            await until_renewed(orders)
            return await owners(bus) == [b"rival"]

        await until(stays_with_the_rival, "no renewal takes it back", 5)  # the claim may fall within a renewal
        await orders._release(order)
        assert await owners(bus) == [b"rival"]


async def test_more_messages_than_a_command_takes_are_renewed(url, monkeypatch):
    async def are_renewed():
        pending = await bus.execute("XPENDING", "orders", "billers", "-", "+", 10)
        return [entry[2] < hour_ms for entry in pending] == [True] * 5

    hour_ms = 3_600_000
    monkeypatch.setattr("riverbus.client.keepalive.WRITE_ITEMS_MAX", 2)
    async with riverbus.connect(url) as bus, bus.group("orders", "billers", lost_after=0.3, prefetch=5) as orders:
        ids = await bus.publish_many("orders", range(5))
        await anext(orders)
        await bus.execute("XCLAIM", "orders", "billers", orders._consumer, 0, *map(str, ids), "IDLE", 2 * hour_ms)
        await until(are_renewed, "all are renewed")


@pytest.mark.parametrize("end", ["success", "failure", "cancellation"])
async def test_a_closed_group_keeps_a_message_until_its_handler_ends(url, end):
    async def bill(order):
        has_begun.set()
        await may_end.wait()
        assert end == "success"

    has_begun, may_end = asyncio.Event(), asyncio.Event()
    async with within(20), riverbus.connect(url) as bus, asyncio.TaskGroup() as tasks:
        async with bus.group("orders", "billers", lost_after=0.3) as orders:
            await bus.publish("orders", "1")
            consuming = tasks.create_task(orders.consume(bill))
            await has_begun.wait()
        assert await owners(bus) == [orders._consumer]
        await until_renewed(orders)
        if end == "cancellation":
            consuming.cancel()
        may_end.set()
        await asyncio.wait([consuming])
        assert orders._keeping.done()
        if end == "success":
            assert await owners(bus) == []
        else:
            async with bus.group("orders", "billers", lost_after=0.3) as rival:
                assert (await anext(rival)).tries == 2


def test_a_sync_handler_that_closes_its_group_keeps_its_message_until_it_fails():
    def bill(order):
        orders.close()
        owners_meanwhile.extend(entry[1] for entry in bus.execute("XPENDING", "orders", "billers", "-", "+", 1))
        raise ValueError

    owners_meanwhile = []
    with sync.embedded() as bus, bus.group("orders", "billers", lost_after=3600) as orders:
        bus.publish("orders", "1")
        orders.consume(bill)
        assert owners_meanwhile == [orders._group._consumer]
        with bus.group("orders", "billers", lost_after=3600) as rival:
            assert rival.get(deadline(10)).tries == 2


def test_the_keepalive_ends_with_the_consumers_loop(url):
    async def take_and_forget():
        orders = await riverbus.connect(url).group("orders", "billers", lost_after=0.3).__aenter__()
        await anext(orders)
        orders._reader.close()

    with sync.connect(url) as bus, bus.group("orders", "billers", lost_after=0.3) as rival:
        bus.publish("orders", "1")
        asyncio.run(take_and_forget())
        assert rival.get(deadline(10)).tries == 2


@pytest.mark.parametrize("is_shared", [False, True])
async def test_a_handler_that_also_blocks_its_embedded_node_runs_once(is_shared):
    def bill(order):
        billed.append(order.payload)
        if len(billed) == 1:
            background.run(keep_up("work that blocks this loop", 0.5))
        return keep_up("work that does not", 0.05)

    async def is_done():
        [group] = await bus.execute("XINFO", "GROUPS", "orders")
        return group[b"pending"] == group[b"lag"] == 0

    billed = []
    async with (
        within(20),
        riverbus.embedded() as bus,
        asyncio.TaskGroup() as tasks,
        bus.group("orders", "billers", lost_after=0.3) as first,
        bus.group("orders", "billers", lost_after=0.3) as second,
    ):
        for orders in (first, first if is_shared else second):
            tasks.create_task(orders.consume(bill))
        for payload in "12":
            await bus.publish("orders", payload)
            await until(is_done, "the order is done")
    assert billed == [b"1", b"2"]
