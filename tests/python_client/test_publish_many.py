"""publish_many: many messages at once, with the promises of a single one."""

from __future__ import annotations

import asyncio

import pytest

import riverbus
from riverbus import MessageId, NotAccepted, PartlyPublished, Refused
from riverbus.limits import PUBLISH_RUN_MESSAGES_MAX
from tests.kit.deadlines import within
from tests.python_client.fake_server import Node, fake_cluster, until, url_of


def runs(node: Node) -> list[int]:
    """How many messages each command has carried."""
    return [len(each) - 4 for each in node.commands if each[0] == b"BUS.PUBLISHRUN"]


async def test_messages_travel_in_few_commands_and_keep_their_order_with_single_ones() -> None:
    async with within(20), fake_cluster() as nodes:
        async with riverbus.connect(url_of(nodes)) as bus:
            count = 2 * PUBLISH_RUN_MESSAGES_MAX + 5
            before = asyncio.ensure_future(bus.publish("c", "before"))
            await asyncio.sleep(0)
            ids = await bus.publish_many("c", (f"{at}" for at in range(count)))
            assert ids == [MessageId(1000, at + 2) for at in range(count)]
            assert await before == MessageId(1000, 1)
            assert await bus.publish_many("c", []) == []
            with pytest.raises(TypeError, match="use publish for one"):
                await bus.publish_many("c", "text")
        assert runs(nodes[0]) == [1, PUBLISH_RUN_MESSAGES_MAX, PUBLISH_RUN_MESSAGES_MAX, 5]


async def test_each_message_has_one_effect_whatever_happens_on_the_way() -> None:
    async with within(20), fake_cluster(2) as nodes:
        for node in nodes:
            node.weather[b"BUS.PUBLISHRUN"] = ["apply+drop", "CLUSTERDOWN no leader", "apply+UNKNOWN it is", "drop"]
        async with riverbus.connect(url_of(nodes)) as bus:
            ids = await bus.publish_many("c", [b"x" * 1000] * 500)
            assert sorted(ids) == [MessageId(1000, at + 1) for at in range(500)]
            assert await bus.length("c") == 500


async def test_more_than_may_be_in_flight_waits_for_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("riverbus.client.commander.CLIENT_INFLIGHT_BYTES_MAX", 100_000)
    async with within(20), fake_cluster() as nodes, riverbus.connect(url_of(nodes)) as bus:
        nodes[0].weather[b"BUS.PUBLISHRUN"] = ["hang"]
        publishing = asyncio.create_task(bus.publish_many("c", [bytes(10_000)] * 100))
        await until(lambda: bool(runs(nodes[0])))
        for _ in range(50):  # turns in which more could come
            await asyncio.sleep(0)
        assert runs(nodes[0]) == [6]
        nodes[0].cut()
        assert len(await publishing) == 100


@pytest.mark.virtual_time
async def test_if_no_message_was_accepted_the_error_says_so() -> None:
    async with asyncio.timeout(20), fake_cluster() as nodes, riverbus.connect(url_of(nodes), deadline=0.2) as bus:
        nodes[0].weather[b"BUS.PUBLISHRUN"] = ["CLUSTERDOWN no leader"] * 1000
        with pytest.raises(NotAccepted, match="no leader"):
            await bus.publish_many("c", ["1", "2"])
        nodes[0].weather[b"BUS.PUBLISHRUN"] = ["NOPERM no"] * 3
        with pytest.raises(Refused, match="NOPERM"):
            await bus.publish_many("c", ["1", "2"])


async def test_if_some_messages_were_accepted_the_error_says_which() -> None:
    async with within(20), fake_cluster() as nodes:
        nodes[0].weather[b"BUS.PUBLISHRUN"] = ["ERR one is too large for the rule", "ERR this one"]
        async with riverbus.connect(url_of(nodes)) as bus:
            with pytest.raises(
                PartlyPublished, match="1 of 3 messages were not published, or may not be: this one"
            ) as it:
                await bus.publish_many("c", ["1", "2", "3"])
            refused, *others = it.value.results
            assert isinstance(refused, Refused)
            assert others == [MessageId(1000, 1), MessageId(1000, 2)]
            assert isinstance(it.value, riverbus.OutcomeUnknown)  # to send all of them again would double some


async def test_a_channel_of_durability_none_gets_them_one_by_one() -> None:
    async with within(20), fake_cluster() as nodes:
        nodes[0].weather[b"BUS.PUBLISHRUN"] = ["NOKEYS durability none"]
        async with riverbus.connect(url_of(nodes)) as bus:
            assert len(await bus.publish_many("c", ["1", "2", "3"])) == 3
        assert [each[2] for each in nodes[0].commands if each[0] == b"BUS.PUBLISH"] == [b"1", b"2", b"3"]


async def test_closed_halfway_it_says_what_is_known_of_each_message() -> None:
    async with within(20), fake_cluster() as nodes:
        nodes[0].weather[b"BUS.PUBLISHRUN"] = ["ERR one is too large for the rule", "ERR this one", "hang"]
        async with riverbus.connect(url_of(nodes)) as bus:
            publishing = asyncio.create_task(bus.publish_many("c", ["1", "2", "3"]))
            await until(lambda: len(runs(nodes[0])) == 3)
        with pytest.raises(PartlyPublished) as it:
            await publishing
        assert list(map(type, it.value.results)) == [Refused, riverbus.OutcomeUnknown, riverbus.OutcomeUnknown]


async def test_cancelled_it_gives_its_room_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("riverbus.client.commander.CLIENT_INFLIGHT_BYTES_MAX", 1000)
    async with within(20), fake_cluster() as nodes, riverbus.connect(url_of(nodes)) as bus:
        nodes[0].weather[b"BUS.PUBLISHRUN"] = ["hang"]
        publishing = asyncio.create_task(bus.publish_many("c", [bytes(900)] * 5))
        await until(lambda: bool(runs(nodes[0])))
        publishing.cancel()
        await asyncio.wait([publishing])
        nodes[0].cut()
        async with within(5):
            assert len(await bus.publish_many("c", [bytes(900)] * 5)) == 5
