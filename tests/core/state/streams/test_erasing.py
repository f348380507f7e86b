"""BUS.ERASE in the state: what is erased is gone for every reader, and everything else is as before."""

from __future__ import annotations

import random

import pytest

from riverbus.commands import Erase, Expire, XAck, XGroupCreate, XInfoGroups, XLen, XPending, XReadGroup
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.messages import ID_MAX, ID_MIN, Kind, Message, MessageId
from tests.core.state.batches import BatchBuilder
from tests.core.state.shard import Shard

AGE_MS = 60_000


def publish(shard: Shard, channel: bytes, *payloads: bytes, kind: Kind = Kind.PUBLISH) -> None:
    builder = BatchBuilder(1)
    builder.add_run(channel, kind, list(payloads))
    shard.apply(builder)


def content(shard: Shard, channel: bytes) -> list[Message]:
    return shard.machine.range(channel, ID_MIN, ID_MAX)


@pytest.mark.full
def test_any_messages_of_a_channel_can_be_erased_while_others_come_and_grow_old() -> None:
    dice = random.Random(1)
    shard = Shard(Rules(default=ChannelRule(count=10**6, age_ms=AGE_MS)))
    expected: list[Message] = []
    for _ in range(200):
        shard.at_ms += dice.choice([0, 10, 1000])
        publish(shard, b"c", *[dice.randbytes(dice.choice([3, 300]))] * dice.randint(1, 30))
        publish(shard, b"d", b"x")
        young = [message for message in content(shard, b"c") if message.id.ms > shard.at_ms - AGE_MS]
        known = {message.id for message in expected}
        newest = max(known, default=ID_MIN)
        expected = [one for one in young if one.id in known or one.id > newest]
        if dice.random() < 0.3:
            chosen = dice.sample(expected, min(len(expected), dice.choice([1, 2, 40])))
            ids = tuple(message.id for message in chosen)
            assert shard.do(Erase((b"c",), (*ids, MessageId(1, 1)))) == len(ids)
            expected = [message for message in expected if message not in chosen]
        assert content(shard, b"c") == expected
    last = shard.machine.last_id(b"c")
    assert shard.do(Erase((b"c",))) == len(expected)
    assert content(shard, b"c") == []
    publish(shard, b"c", b"next")
    assert content(shard, b"c")[0].id > last


def test_a_stream_keeps_its_groups(shard: Shard) -> None:
    publish(shard, b"s", b"\x00" * 4, kind=Kind.PUBLISH)
    shard.do(XGroupCreate(b"s", b"g", ID_MIN, mkstream=True))
    shard.do(XReadGroup(b"g", b"me", (b"s",), (None,), 10))
    [message] = content(shard, b"s")
    assert shard.do(Erase((b"s",), (message.id,))) == 1
    assert shard.ask(XLen(b"s")) == 0
    assert shard.do(XAck(b"s", b"g", (message.id,))) == 1
    publish(shard, b"s", b"a", b"b")
    assert shard.do(Erase((b"s",))) == 2
    assert shard.ask(XLen(b"s")) == 0
    assert shard.ask(XInfoGroups(b"s"))
    assert shard.ask(XPending(b"s", b"g"))


def test_what_does_not_exist_is_nothing(shard: Shard) -> None:
    shard.do(Expire(b"none", 5, False))
    assert shard.do(Erase((b"none", b"nothing"))) == 0
