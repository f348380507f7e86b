"""A bridge between a real redis-server and a real node: what reaches the other side, and what is said of the rest."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import AsyncExitStack
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from riverbus.bridge.mirror import UNHEARD, Mirror
from riverbus.client.address import Address, parse_url
from riverbus.limits import MESSAGE_BYTES_MAX
from riverbus.messages import BusError
from tests.bridge.scene import Heard, Scene
from tests.kit.plugin import variation
from tests.kit.ports import free_ports
from tests.kit.redis_server import redis_server
from tests.kit.waiting import until
from tests.runtime.certificates import Authority

pytestmark = pytest.mark.needs("redis-server")

PAGE = Path(__file__).parents[2] / "docs/reference/bridge.md"

ODD = [
    (b"plain", b"text"),
    (b"binary\xff\x00\r\n", b"\x00\xff\r\n$5\r\n"),
    (b"glob*?[a-z]\\", b"*"),
    (b"a name with spaces", b""),
    (b"equal", b"same"),
    (b"equal", b"same"),
    (b"large", b"x" * 300_000),
]


def is_all_back(bridge: Mirror) -> bool:
    return not (bridge.redis.direction.echoes.due or bridge.riverbus.direction.echoes.due)


def check_missing(heard: list[Heard], times: dict[bytes, tuple[datetime, datetime]], report: dict[str, Any]) -> None:
    """What Riverbus did not get was published at Redis while the report calls the bridge blind."""
    blind = [[datetime.fromisoformat(span[end]) for end in ("from", "until")] for span in report["blind"]]
    for payload in set(times) - {payload for _, payload in heard}:
        begun, ended = times[payload]
        assert payload.startswith(b"old")
        assert any(since <= ended and begun <= until for since, until in blind), (payload, begun, ended, blind)


@pytest.mark.parametrize("shards", [variation(1), 2])
async def test_each_message_is_heard_once_on_both_sides_whatever_its_bytes(there: Scene) -> None:
    old, new = await there.listen(there.old), await there.listen(there.new)
    async with there.bridge() as bridge:
        for channel, payload in ODD:
            await there.old.publish(channel, payload)
        await new.wait(len(ODD))
        for channel, payload in ODD:
            await there.new.publish(channel, payload)
        await old.wait(2 * len(ODD))
        await until(lambda: is_all_back(bridge), "the last echo")
    await old.catch_up()
    await new.catch_up()
    assert Counter(old.heard) == Counter(new.heard) == Counter(ODD + ODD)
    report = bridge.report()
    assert (report["to_riverbus"]["mirrored"], report["to_redis"]["mirrored"]) == (len(ODD), len(ODD))
    assert report["is_clean"], report


async def test_overlapping_patterns_mirror_a_message_once_and_others_not_at_all(there: Scene) -> None:
    new = await there.listen(there.new)
    async with there.bridge(channels=(b"orders.*", b"*.eu")):
        for channel in ("orders.eu", "chat.us", "chat.eu", "orders.eu", "orders.us"):
            await there.old.publish(channel, channel)
        await new.wait(4)
    assert [channel for channel, _ in new.heard].count(b"orders.eu") == 2
    assert Counter(new.heard).total() == 4


async def test_a_refused_message_is_named_and_the_others_go_on(there: Scene) -> None:
    new = await there.listen(there.new)
    async with there.bridge() as bridge:
        async with there.old.pipeline(transaction=False) as pipeline:
            pipeline.publish(b"big\xff", "first")
            pipeline.publish(b"big\xff", b"x" * (MESSAGE_BYTES_MAX + 1))
            pipeline.publish(b"big\xff", "last")
            await pipeline.execute()
        assert await new.wait(2) == [(b"big\xff", b"first"), (b"big\xff", b"last")]
    (difference,) = bridge.report()["to_riverbus"]["differences"]
    ((reason, count),) = difference["reasons"].items()
    assert (difference["channel"], count) == ("big\\xff", 1)
    assert "refused: " in reason
    assert not bridge.report()["is_clean"]


@pytest.mark.parametrize("shards", [variation(1), 2])
async def test_links_break_under_load_and_the_report_names_when_redis_was_not_heard(there: Scene) -> None:
    old, new = await there.listen(there.old), await there.listen(there.new)
    async with there.bridge() as bridge:
        async with there.publishing("links") as times:
            for breaks in range(1, 11):
                await there.break_links(there.old)
                await until(lambda: len(bridge.results.blind) == breaks, "Redis is heard again")  # noqa: B023
                await there.break_links(there.new)
                await new.wait(len(new.heard) + 20)
        await until(lambda: is_all_back(bridge), "the last echo")
    await old.catch_up()
    await new.catch_up()
    report = bridge.report()
    assert (report["to_redis"]["missing"], report["to_riverbus"]["missing"]) == (0, 0)
    assert not report["is_clean"]
    assert {payload for _, payload in old.heard} == set(times)
    check_missing(new.heard, times, report)


async def test_messages_that_get_lost_on_the_way_are_named(there: Scene) -> None:
    async def pass_on(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        while data := await source.read(65_536):
            sink.write(data.replace(b"orders\r\n$4\r\nlost", b"others\r\n$4\r\nlost"))
        sink.close()

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        there_reader, there_writer = await asyncio.open_connection("127.0.0.1", there.redis_port)
        await asyncio.gather(pass_on(reader, there_writer), pass_on(there_reader, writer))

    async with await asyncio.start_server(accept, "127.0.0.1", 0) as proxy:
        address = parse_url(f"redis://127.0.0.1:{proxy.sockets[0].getsockname()[1]}")
        async with there.bridge(redis=address) as bridge:
            for payload in ("1", "lost", "2", "lost", "3"):
                await there.new.publish("orders", payload)
            await until(lambda: bridge.results.to_redis.missing == 2, "both are missed")
        report = bridge.report()
    assert report["to_redis"]["differences"] == [{"channel": "orders", "reasons": {UNHEARD: 2}}]
    assert not report["is_clean"]


async def test_redis_can_go_when_it_is_quiet_and_nobody_is_there(there: Scene) -> None:
    old = await there.listen(there.old)
    await there.old.publish("c", "x")
    async with there.bridge(quiet_s=600.0) as bridge:
        await until(lambda: bridge.results.still_at_redis is not None, "a look at Redis' clients")
        at_redis = bridge.report()["at_redis"]
        assert (at_redis["subscriber_count"], at_redis["publisher_count"]) == (1, 1)
        assert not bridge.report()["redis_can_go"]
    await old.stop()
    await there.old.ping()
    async with there.bridge(quiet_s=1.0) as bridge:
        await until(lambda: bool(bridge.report()["redis_can_go"]), "Redis can go")


async def test_a_redis_with_users_and_tls_that_does_not_list_its_clients(there: Scene) -> None:
    authority = Authority(there.path / "tls")
    certificate, key = authority.issue("redis")
    (port,) = free_ports(1)
    tls = f"ssl_ca_certs={authority.ca}"
    options = ["--tls-port", f"{port}", "--tls-cert-file", f"{certificate}", "--tls-key-file", f"{key}"]
    options += ["--tls-ca-cert-file", f"{authority.ca}", "--tls-auth-clients", "no"]
    rows = [row for row in PAGE.read_text().splitlines() if row.startswith("| Redis")]
    rights = " ".join(row.split("`")[-2] for row in rows).replace("\\|", "|").replace(" +client|list", "")
    options += ["--user", "bridge", "on", ">p%w", *rights.split()]
    options += ["--user", "narrow", "on", ">p", "&open.*", "+@all"]
    with redis_server(there.path, *options) as plain_port:

        def at(credentials: str) -> Address:
            return parse_url(f"rediss://{credentials}@127.0.0.1:{port}?{tls}")

        new = await there.listen(there.new)
        async with there.bridge(redis=at("bridge:p%25w"), quiet_s=0.0, streams=(b"rights",)) as bridge:
            client = there.old.__class__(port=plain_port)
            await client.publish("c", "x")
            await client.xadd("rights", {"n": "1"})
            await client.aclose()
            assert await new.wait(1) == [(b"c", b"x")]
            await until(lambda: bridge.results.still_at_redis is not None, "a look at Redis' clients")
            assert "CLIENT LIST is refused" in bridge.report()["at_redis"]["problem"]
            assert not bridge.report()["redis_can_go"]
            await until(lambda: bridge.report()["streams"]["to_riverbus"] == 1, "the entry is at Riverbus")
            assert not bridge.report()["problems"]
        assert bridge.report()["is_clean"]
        for credentials, problem in (("narrow:p", "Redis: NOPERM"), ("bridge:wrong", "Redis: WRONGPASS")):
            with pytest.raises(BusError, match=problem):
                async with there.bridge(redis=at(credentials)):
                    pass


async def test_wrong_servers_and_a_second_bridge_of_another_name_are_refused(there: Scene) -> None:
    plan = there.plan()
    with pytest.raises(ValueError, match="the same server"):
        async with there.bridge(redis=plan.riverbus):
            pass
    async with there.bridge(name="one"):
        with pytest.raises(ValueError, match="'one' already connects these servers"):
            async with there.bridge(name="two"):
                pass
    with pytest.raises(BusError, match="Riverbus: this server is not a Riverbus node"):
        async with there.bridge(riverbus=plan.redis):
            pass
    options = ("--replicaof", "127.0.0.1", f"{there.redis_port}")
    with redis_server(there.path, *options) as port, pytest.raises(BusError, match="Redis: this Redis is a replica"):
        async with there.bridge(redis=replace(plan.redis, hosts=(("127.0.0.1", port),))):
            pass


async def test_riverbus_goes_down_and_comes_back_and_nothing_is_lost(there: Scene) -> None:
    old = await there.listen(there.old)
    (node,) = there.cluster.nodes
    async with there.bridge() as bridge:
        await there.new.publish("down", "before")
        await old.wait(1)
        await node.kill()
        for number in range(1000):
            await there.old.publish("down", f"{number}")
        await node.start()
        await node.wait_ready()
        await until(lambda: is_all_back(bridge), "all is mirrored")
    kept = [payload for _, payload in await there.new.execute_command("XRANGE", "down", "-", "+", "CHANNEL")]
    assert [each[b"message"] for each in kept] == [b"before", *(b"%d" % number for number in range(1000))]
    assert bridge.report()["is_clean"], bridge.report()


@pytest.mark.parametrize("shards", [variation(1), 2])
async def test_a_second_bridge_waits_and_takes_over_without_a_loss(there: Scene) -> None:
    old, new = await there.listen(there.old), await there.listen(there.new)
    async with there.bridge(name="pair") as first, there.bridge(name="pair") as second:
        async with there.publishing("pair") as times:
            await new.wait(100)
            assert "another bridge is running" in second.report()["problems"][0]
            first.stop()
            await until(lambda: not second.report()["problems"], "the second one has taken over")
            await new.wait(len(new.heard) + 100)
        await until(lambda: is_all_back(second), "the last echo")
    for listener in (old, new):
        await listener.catch_up()
        assert {payload for _, payload in listener.heard} == set(times)
    assert not first.results.blind
    assert not second.results.blind


@pytest.mark.parametrize("shards", [variation(1), 2])
async def test_a_bridge_that_is_restarted_under_load_takes_no_echo_for_news(there: Scene) -> None:
    """A message from Riverbus may come twice: the one that is under way to the bridge when it leaves."""

    old, new = await there.listen(there.old), await there.listen(there.new)
    async with AsyncExitStack() as load:
        async with there.bridge(name="restart"):
            times = await load.enter_async_context(there.publishing("restart"))
            await new.wait(200)
        async with there.bridge(name="restart") as second:
            await load.aclose()
            await until(lambda: times.keys() <= {payload for _, payload in old.heard}, "all is at Redis")
            await until(lambda: is_all_back(second), "the last echo")
    await old.catch_up()
    await new.catch_up()
    repeated = [payload for (_, payload), count in Counter(old.heard).items() if count > 1]
    assert not [payload for payload in repeated if payload.startswith(b"old")]
    assert max(Counter(new.heard).values()) == 1
    check_missing(new.heard, times, second.report())


@pytest.mark.parametrize("shards", [variation(1), 2])
async def test_bridges_that_end_one_after_the_other_leave_nothing_to_be_repeated(there: Scene) -> None:
    old = await there.listen(there.old)

    async def publish(*payloads: bytes) -> None:
        for payload in payloads:
            await there.new.publish("chain", payload)

    async with there.bridge(name="chain") as first, there.bridge(name="chain") as second:
        await publish(b"both")
        await old.wait(1)
        first.stop()
        await until(lambda: not second.report()["problems"], "the second one has taken over")
        await publish(b"second 1", b"second 2")
        await old.wait(3)
    await publish(b"none")
    async with there.bridge(name="chain"):
        await publish(b"third")
        await old.wait(5)
    assert [payload for _, payload in old.heard] == [b"both", b"second 1", b"second 2", b"none", b"third"]


async def test_a_long_channel_name_is_mirrored_both_ways(there: Scene) -> None:
    channel = b"q" * 16_384
    old, new = await there.listen(there.old), await there.listen(there.new)
    async with there.bridge():
        await there.old.publish(channel, "there")
        await new.wait(1)
        await there.new.publish(channel, "back")
        await old.wait(2)
    assert old.heard == [(channel, b"there"), (channel, b"back")]
