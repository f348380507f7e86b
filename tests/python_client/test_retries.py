"""`Group.consume`: retries, their limit, and dead letters."""

import asyncio
import threading
from contextlib import asynccontextmanager

import pytest

import riverbus
from riverbus import Channel, sync
from riverbus.client.retries import NO_OUTCOME, RetryPolicy
from riverbus.limits import MESSAGE_BYTES_MAX
from tests.kit.deadlines import within
from tests.kit.waiting import until

DEAD = "orders:billers:dead"


class Killed(BaseException):
    pass


class Biller:
    """Fails for an order that is no number."""

    def __init__(self):
        self.calls = []

    async def __call__(self, order):
        self.calls.append((order.payload, order.tries))
        if order.payload == b"kill":
            raise Killed
        int(order.payload)


@asynccontextmanager
async def working(bus, channel="orders", lost_after=10, **options):
    biller = Biller()
    async with within(20), asyncio.TaskGroup() as tasks, bus.group(channel, "billers", lost_after=lost_after) as orders:
        tasks.create_task(orders.consume(biller, **{"retry_delay": 0, **options}))
        yield biller.calls


async def dead_letters(bus):
    """Returns their fields, once the group has nothing left to do."""

    async def is_done():
        [group] = await bus.execute("XINFO", "GROUPS", "orders")
        return group[b"pending"] == group[b"lag"] == 0

    await until(is_done, "all orders are done")
    return [entry.fields for entry in await bus.stream(DEAD, prefix="").entries()]


@pytest.mark.parametrize("settings", [{}, {"node": {"shards": 4}}, {"history": {"streams": "apart"}}])
async def test_a_message_that_always_fails_becomes_a_dead_letter(settings):
    async with riverbus.embedded(settings=settings) as bus:
        bad, *_ = await bus.publish_many("orders", ["bad", "1", "2"])
        async with working(bus, max_tries=3) as calls:
            [letter] = await dead_letters(bus)
    assert sorted(calls) == [(b"1", 1), (b"2", 1), (b"bad", 1), (b"bad", 2), (b"bad", 3)]
    assert letter.pop(b"error").startswith(b"ValueError: invalid literal")
    origin = {b"channel": b"orders", b"group": b"billers", b"id": bad.to_bytes()}
    assert letter == {**origin, b"tries": b"3", b"payload": b"bad"}


async def test_good_messages_go_on_during_a_delay_and_the_count_survives_a_restart():
    async with riverbus.embedded() as bus:
        await bus.publish_many("orders", ["bad", *range(20)])
        async with working(bus, retry_delay=3600) as calls:
            await until(lambda: len(calls) >= 21, "the good orders are billed")
        assert [tries for payload, tries in calls if payload == b"bad"] == [1]
        async with working(bus, max_tries=3) as calls:
            assert len(await dead_letters(bus)) == 1
        assert [tries for payload, tries in calls if payload == b"bad"] == [2, 3]


async def test_a_message_that_kills_its_workers_is_not_run_again():
    async with riverbus.embedded() as bus:
        await bus.publish_many("orders", ["kill", "1"])
        with pytest.raises(Killed):
            async with bus.group("orders", "billers") as orders:
                await orders.consume(Biller(), max_tries=2)
        await bus.execute("XAUTOCLAIM", "orders", "billers", "one that dies without a word", 0, "0-0")
        async with working(bus, lost_after=0.3, max_tries=2) as calls:
            [letter] = await dead_letters(bus)
    assert calls == [(b"1", 1)]
    assert (letter[b"payload"], letter[b"tries"], letter[b"error"]) == (b"kill", b"2", NO_OUTCOME.encode())


@pytest.mark.parametrize("verb", [b"XADD", "BUS.ACK"])
async def test_a_death_before_either_write_leaves_one_dead_letter(verb, monkeypatch):
    async def execute(*command, **options):
        if command[0] == verb:
            monkeypatch.undo()
            raise Killed
        return await riverbus.Bus.execute(bus, *command, **options)

    async with riverbus.embedded() as bus:
        await bus.publish("orders", "bad")
        monkeypatch.setattr(bus, "execute", execute)
        with pytest.raises(Killed):
            async with bus.group("orders", "billers") as orders:
                await orders.consume(Biller(), max_tries=1)
        async with working(bus, max_tries=1) as calls:
            assert [letter[b"payload"] for letter in await dead_letters(bus)] == [b"bad"]
        assert calls == []


async def test_a_refused_dead_letter_stays_pending(caplog):
    async with riverbus.embedded() as bus:
        await bus.execute("SET", DEAD, "no stream")
        await bus.publish_many("orders", ["bad", "1"])
        async with working(bus, max_tries=1) as calls:
            await until(lambda: len(calls) == 2, "the good order is billed")
            assert "stays pending" in caplog.text
            await bus.execute("DEL", DEAD)
            assert [letter[b"payload"] for letter in await dead_letters(bus)] == [b"bad"]


async def test_dead_letters_keep_any_content_beyond_the_history_of_channels():
    largest = b"x" * MESSAGE_BYTES_MAX
    async with (
        riverbus.embedded(settings={"history": {"count": 1}}) as bus,
        working(bus, Channel("orders", int), max_tries=1),
    ):
        await bus.publish("orders", largest)
        await bus.execute("XADD", "orders", "*", "id", "7")
        published, added = await dead_letters(bus)
    assert published[b"payload"] == largest
    assert b"Undecodable" in published[b"error"]
    assert added[b"field:id"] == b"7"


async def test_a_consumer_pauses_when_too_many_messages_wait(monkeypatch, caplog):
    monkeypatch.setattr("riverbus.client.retries.GROUP_RETRIES_MAX", 2)
    async with riverbus.embedded() as bus:
        await bus.publish_many("orders", ["bad"] * 5)
        async with working(bus, retry_delay=3600) as calls:
            await until(lambda: "is paused: 2 failed messages" in caplog.text, "the consumer pauses")
        assert len(calls) == 3


def test_the_delay_doubles_up_to_its_limit():
    assert [RetryPolicy(5, 1, b"d").delay_after(tries) for tries in (1, 2, 3, 10, 2**63)] == [1, 2, 4, 300, 300]
    assert RetryPolicy(5, 3600, b"d").delay_after(3) == 3600


@pytest.mark.parametrize(
    ("name", "value"),
    [("max_tries", 0), ("retry_delay", float("nan")), ("dead_letters", "orders"), ("handler", 1), ("prefetch", 2)],
)
async def test_bad_options_are_refused(name, value):
    options = {"handler": print, name: value}
    async with riverbus.embedded() as bus:
        orders = bus.group("orders", "billers", prefetch=options.pop("prefetch", 1))
        with pytest.raises((TypeError, ValueError), match=f"{name} must .*, got"):
            await orders.consume(**options)


def test_a_sync_handler_is_retried_in_its_own_thread():
    calls = []

    def bill(order):
        calls.append((order.payload, order.tries, threading.get_ident()))
        if order.tries == 2:
            bus.publish("orders", "1")
        int(order.payload)
        orders.close()

    with sync.embedded() as bus, bus.group("orders", "billers") as orders:
        spent, _ = bus.publish_many("orders", ["spent", "bad"])
        bus.execute("XREADGROUP", "GROUP", "billers", "dead", "COUNT", 1, "STREAMS", "orders", ">")
        bus.execute("XNACK", "orders", "billers", "FAIL", "IDS", 1, str(spent), "RETRYCOUNT", 2)
        orders.consume(bill, max_tries=2, retry_delay=0, dead_letters="dead")
        assert [each.fields[b"payload"] for each in bus.stream("dead", prefix="").entries()] == [b"spent", b"bad"]
        assert bus.execute("XPENDING", "orders", "billers")[0] == 0
    here = threading.get_ident()
    assert calls == [(b"bad", 1, here), (b"bad", 2, here), (b"1", 1, here)]
