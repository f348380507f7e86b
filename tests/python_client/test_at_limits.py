"""At the limits of a node the client goes on, or says what was lost."""

from __future__ import annotations

import pytest

import riverbus
from riverbus import Gap, Refused, limits
from riverbus.core.model.refusals import LOGINS_BUSY
from riverbus.messages import MessageId
from riverbus.wire.redis.encoders import Resp3Encoder
from tests.kit.deadlines import within
from tests.python_client.fake_server import fake_cluster, url_of


@pytest.mark.parametrize("reverse", [False, True])
async def test_history_asks_for_less_if_a_page_is_too_large(monkeypatch: pytest.MonkeyPatch, reverse: bool) -> None:
    payloads = [b"small"] * 20 + [bytes([number]) * 30_000 for number in range(20)]
    async with within(20), riverbus.embedded() as bus:
        await bus.publish_many("c", payloads)
        monkeypatch.setattr(limits, "OUTBOX_REPLIES_BYTES_MAX", 100_000)
        found = await bus.history("c", reverse=reverse)
        assert [message.payload for message in found] == (payloads[::-1] if reverse else payloads)
        monkeypatch.setattr(limits, "OUTBOX_REPLIES_BYTES_MAX", 20_000)
        with pytest.raises(Refused, match="too large"):
            await bus.history("c", reverse=reverse)


async def test_a_consumer_acknowledges_more_messages_than_one_command_takes() -> None:
    count = limits.WRITE_ITEMS_MAX + 1
    async with within(20), riverbus.embedded() as bus:
        await bus.publish_many("orders", [b"x"] * count)
        async with bus.group("orders", "billers", prefetch=count) as orders:
            await orders.ack(*[await anext(orders) for _ in range(count)])
            assert await bus.execute("XPENDING", "orders", "billers", "-", "+", 1) == []


async def test_the_gap_of_a_slow_pattern_is_no_message() -> None:
    after, until = MessageId(1, 0), MessageId(2, 5)
    async with (
        within(20),
        fake_cluster() as nodes,
        riverbus.connect(url_of(nodes)) as bus,
        bus.subscribe(pattern="room *", on_gap="yield") as messages,
    ):
        [session] = [each for each in nodes[0].cluster.sessions if each.patterns]
        session.send(Resp3Encoder().gap("pattern", b"room 7", b"room *", after, until))
        assert await anext(messages) == Gap("room 7", after, until, "room *")


@pytest.mark.parametrize("refusal", ["ERR max number of clients reached", LOGINS_BUSY.text])
async def test_a_subscription_outlasts_a_node_that_has_no_room_for_it(refusal: str) -> None:
    async with (
        within(20),
        fake_cluster() as nodes,
        riverbus.connect(url_of(nodes)) as bus,
        bus.subscribe("c") as messages,
    ):
        nodes[0].weather[b"HELLO"] = [refusal] * 2
        nodes[0].cut()
        nodes[0].cluster.publish(b"c", b"x")
        assert (await anext(messages)).payload == b"x"
