"""A hub: many readers, one connection; a slow reader costs only itself, and learns of its gap."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

import riverbus
from riverbus import Gap, HistoryLost, MessageId, Refused, Unreachable
from tests.kit.deadlines import within
from tests.python_client.contract import take
from tests.python_client.fake_server import fake_cluster, until, url_of


def payloads(found: list[riverbus.Message]) -> list[bytes]:
    return [message.payload for message in found]


async def test_readers_of_many_channels_share_one_connection_which_ends_with_the_last() -> None:
    async with within(20), fake_cluster() as nodes:
        cluster = nodes[0].cluster
        async with riverbus.connect(url_of(nodes)) as bus:
            hub = bus.hub()

            async def read(at: int) -> list[bytes]:
                async with hub.subscribe(f"room {at % 10}") as messages:
                    joined.append(at)
                    return payloads(await take(messages, 5))

            joined: list[int] = []
            readers = [asyncio.create_task(read(at)) for at in range(100)]
            await until(lambda: len(joined) == 100)
            assert repr(hub).endswith("100 readers of 10 channels>")
            for at in range(50):
                cluster.publish(b"room %d" % (at % 10), b"%d" % at)
            for at, found in enumerate(await asyncio.gather(*readers)):
                assert found == [b"%d" % (at % 10 + 10 * turn) for turn in range(5)]
            assert nodes[0].connections == 2  # the other one is for commands
            await until(lambda: not any(session.followed for session in cluster.sessions))
            async with hub.subscribe("room 1", since="0-0") as again:
                assert payloads(await take(again, 5)) == [b"1", b"11", b"21", b"31", b"41"]


async def test_a_browser_that_comes_back_gets_what_it_missed_from_the_window_or_from_history(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("riverbus.client.hub.HUB_WINDOW_COUNT_MAX", 10)
    async with within(20), fake_cluster() as nodes, riverbus.connect(url_of(nodes)) as bus:
        hub = bus.hub()
        async with hub.subscribe("c") as present:
            ids = []
            for at in range(30):
                ids.append(await bus.publish("c", f"{at}"))
                assert payloads(await take(present, 1)) == [b"%d" % at]
            for since, is_in_window in (
                (ids[-1], True),
                (ids[25], True),
                (ids[3], False),
                (MessageId(0, 0), False),
            ):
                connections = nodes[0].connections
                async with hub.subscribe("c", since=since, on_gap="raise") as back:
                    last = await bus.publish("c", "last")
                    found = await take(back, len([each for each in ids if each > since]) + 1)
                    ids.append(last)
                    assert [message.id for message in found] == [each for each in ids if each > since]
                assert (nodes[0].connections == connections) == is_in_window


async def test_a_slow_reader_reads_on_from_history_and_then_learns_of_its_gap(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("riverbus.client.hub.HUB_WINDOW_COUNT_MAX", 10)
    async with within(20), fake_cluster() as nodes:
        cluster = nodes[0].cluster
        async with riverbus.connect(url_of(nodes)) as bus:
            hub = bus.hub()
            async with hub.subscribe("c") as quick, hub.subscribe("c", on_gap="yield") as slow:
                for at in range(100):
                    await bus.publish("c", f"{at}")
                    assert payloads(await take(quick, 1)) == [b"%d" % at]
                assert payloads(await take(slow, 100)) == [b"%d" % at for at in range(100)]
                for at in range(100, 200):
                    await bus.publish("c", f"{at}")
                    assert payloads(await take(quick, 1)) == [b"%d" % at]
                cluster.trim(b"c", 20)
                assert await anext(slow) == Gap("c", MessageId(1000, 100), MessageId(1000, 180))
                assert payloads(await take(slow, 20)) == [b"%d" % at for at in range(180, 200)]
                for _ in range(20):
                    await bus.publish("c", "x")
                    await take(quick, 1)
                cluster.trim(b"c", 0)
                assert isinstance(await anext(slow), Gap)


async def test_a_busy_reader_that_never_sleeps_stays_in_the_window(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("riverbus.client.hub.HUB_WINDOW_COUNT_MAX", 10)
    async with within(20), fake_cluster() as nodes, riverbus.connect(url_of(nodes)) as bus:
        async with bus.hub().subscribe("c") as messages:
            for at in range(500):  # they arrive together
                nodes[0].cluster.publish(b"c", b"%d" % at)
            for at in range(500):
                assert (await anext(messages)).payload == b"%d" % at
                await asyncio.sleep(0)  # as `send` of a web server does
        assert nodes[0].connections == 2


async def test_readers_go_on_over_a_failover_without_gap_or_duplicate() -> None:
    async with within(20), fake_cluster(2) as nodes:
        cluster = nodes[0].cluster
        async with riverbus.connect(url_of(nodes)) as bus:
            hub = bus.hub()
            async with hub.subscribe("c", on_gap="raise") as one, hub.subscribe("c", on_gap="raise") as two:
                for at in range(100):
                    cluster.publish(b"c", b"%d" % at)
                    if at % 20 == 10:
                        for node in nodes:
                            node.cut()
                for messages in (one, two):
                    assert payloads(await take(messages, 100)) == [b"%d" % at for at in range(100)]


async def test_a_gap_of_the_hub_itself_reaches_each_reader_as_it_wants() -> None:
    async with within(20), fake_cluster() as nodes:
        cluster = nodes[0].cluster
        async with riverbus.connect(url_of(nodes)) as bus:
            hub = bus.hub()
            told: list[Gap] = []
            async with (
                hub.subscribe("c", on_gap="yield") as first,
                hub.subscribe("c", on_gap="raise") as second,
                hub.subscribe("c", on_gap=told.append) as third,
            ):
                nodes[0].cut()
                for _ in range(5):
                    cluster.publish(b"c", b"x")
                cluster.trim(b"c", 1)
                gap = await anext(first)
                assert gap == Gap("c", MessageId(0, 0), MessageId(1000, 4))
                with pytest.raises(HistoryLost):
                    await anext(second)
                assert (await anext(third)).id == (await anext(second)).id == MessageId(1000, 5)
                assert told == [gap]


async def test_a_channel_that_is_forbidden_fails_its_readers_only() -> None:
    async with within(20), fake_cluster() as nodes, riverbus.connect(url_of(nodes)) as bus:
        hub = bus.hub()
        async with hub.subscribe("c") as messages:
            nodes[0].weather[b"BUS.SUBSCRIBE"] = ["NOPERM no"]
            with pytest.raises(Refused, match="NOPERM"):
                await anext(hub.subscribe("secret"))
            async with hub.subscribe("secret"):  # the rule has changed
                await bus.publish("c", "x")
                assert payloads(await take(messages, 1)) == [b"x"]


async def test_who_comes_or_leaves_costs_the_same_however_many_there_are(monkeypatch: pytest.MonkeyPatch) -> None:
    looked_at: list[riverbus.Subscription[Any]] = []

    def is_closed(one: riverbus.Subscription[Any]) -> bool:
        looked_at.append(one)
        return one._is_closed

    async with within(20), fake_cluster() as nodes, riverbus.connect(url_of(nodes)) as bus:
        hub = bus.hub()
        async with hub.subscribe("stays"):
            async with hub.subscribe("a"), hub.subscribe("b"):
                monkeypatch.setattr(riverbus.Subscription, "positions", None)  # it has all channels
            await until(lambda: [list(each.followed) for each in nodes[0].cluster.sessions][-1] == [b"stays"])
        monkeypatch.setattr(riverbus.Subscription, "is_closed", property(is_closed))
        for _ in range(1000):
            bus.subscribe("c")
        assert len(looked_at) < 4000


async def test_readers_that_come_and_go_at_once_do_not_disturb_each_other() -> None:
    async with within(20), fake_cluster() as nodes, riverbus.connect(url_of(nodes)) as bus:
        hub = bus.hub()

        async def visit(at: int) -> None:
            async with hub.subscribe("c") as messages:
                if at % 3:
                    await bus.publish("c", "x")
                    assert payloads(await take(messages, 1)) == [b"x"]

        for _ in range(20):
            visits = [asyncio.create_task(visit(at)) for at in range(5)]
            await asyncio.sleep(0)
            visits[0].cancel()
            await asyncio.wait(visits)
            assert [each.exception() for each in visits[1:]] == [None] * 4


@pytest.mark.virtual_time
async def test_after_its_subscription_has_failed_the_hub_begins_anew() -> None:
    async with asyncio.timeout(20), fake_cluster() as nodes:
        port = nodes[0].port
        await nodes[0].stop()
        async with asyncio.timeout(10):
            hub = riverbus.connect(url_of(nodes), deadline=0.2).hub()
            with pytest.raises(Unreachable):
                await anext(hub.subscribe("c"))
            await nodes[0].start(port)
            async with hub.subscribe("c") as messages:
                nodes[0].cluster.publish(b"c", b"x")
                assert payloads(await take(messages, 1)) == [b"x"]
                await hub.close()
                assert [each async for each in messages] == []


async def test_a_channel_without_ids_has_no_history_to_read_on_from(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("riverbus.client.hub.HUB_WINDOW_COUNT_MAX", 10)

    settings = {"channel": [{"match": "*", "durability": "none"}]}
    async with within(20), riverbus.embedded(settings=settings) as bus:
        hub = bus.hub()
        async with hub.subscribe("c") as quick, hub.subscribe("c", on_gap="yield") as slow:
            for at in range(30):
                await bus.publish("c", f"{at}")
                assert payloads(await take(quick, 1)) == [b"%d" % at]
            assert await anext(slow) == Gap("c", None, None)
            assert payloads(await take(slow, 10)) == [b"%d" % at for at in range(20, 30)]
