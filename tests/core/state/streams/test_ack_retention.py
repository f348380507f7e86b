"""BUS.ACK: a channel keeps what its rule says, for everybody, and besides that what its groups still need."""

from __future__ import annotations

import random

import pytest

from riverbus.commands import BusAck, MemoryShare, RuleSet, XAck, XGroupCreate, XGroupDestroy, XLen, XReadGroup
from riverbus.core.model.rules import SHARED, UNLIMITED, ChannelRule, Rules
from riverbus.messages import ID_MAX, ID_MIN, Message, MessageId
from tests.core.seeds import seeds
from tests.core.state.shard import Shard, id_

KEY = b"orders"
PAYLOAD = b"x" * 100
FREE = ChannelRule(count=UNLIMITED, age_ms=UNLIMITED, bytes=UNLIMITED)
CHUNK = 20  # so many of these messages, or a few less, go at once


def shard_with(rule: ChannelRule, *groups: bytes) -> Shard:
    shard = Shard(Rules(default=rule).with_default_streams(SHARED))
    for group in groups:
        shard.do(XGroupCreate(KEY, group, ID_MIN, mkstream=True))
    return shard


def content(shard: Shard) -> list[Message]:
    return shard.machine.range(KEY, ID_MIN, ID_MAX)


def take(shard: Shard, group: bytes, limit: int | None = None) -> list[MessageId]:
    """The ids of new messages."""
    found = shard.do(XReadGroup(group, b"ann", (KEY,), (None,), limit))
    return [id_(name.decode()) for name, _ in found[0][1]] if isinstance(found, list) else []


def work(shard: Shard, group: bytes = b"g") -> None:
    """Takes and acknowledges all that is new."""
    ids = tuple(take(shard, group))
    assert shard.do(BusAck(KEY, group, ids)) == len(ids)


@pytest.mark.parametrize(
    "rule",
    [
        ChannelRule(count=100, age_ms=UNLIMITED, bytes=UNLIMITED),
        ChannelRule(count=UNLIMITED, age_ms=UNLIMITED, bytes=10_000),
        ChannelRule(count=UNLIMITED, age_ms=1000, bytes=UNLIMITED),
    ],
    ids=["count", "bytes", "age"],
)
def test_while_a_group_works_a_channel_keeps_what_its_rule_says(rule: ChannelRule) -> None:
    shard = shard_with(rule, b"g")
    for sent in range(10, 500, 10):
        shard.at_ms += 100
        shard.publish(KEY, *[PAYLOAD] * 10)
        work(shard)
        assert min(sent, 100) <= len(content(shard)) <= 100 + CHUNK
    cut = shard.machine.store.cut
    assert cut.count + cut.bytes + cut.age == sent - len(content(shard))


def test_who_reads_too_late_is_told_of_a_gap() -> None:
    shard = shard_with(ChannelRule(count=10), b"g")
    first = shard.publish(KEY, *[PAYLOAD] * 100)
    assert isinstance(first, MessageId)
    shard.publish(KEY, *[PAYLOAD] * 10)
    work(shard)
    read = shard.machine.read_after(KEY, first)
    assert read.gap_until == first.plus(99)
    assert sum(len(payloads) for _, _, payloads in read.runs) == 10


@pytest.mark.parametrize("seed", seeds(5))
def test_a_message_stays_while_any_group_needs_it_or_the_rule_keeps_it(seed: int) -> None:
    dice = random.Random(seed)
    shard = shard_with(ChannelRule(count=30, age_ms=2000, bytes=UNLIMITED), b"g", b"h")
    held: dict[bytes, list[MessageId]] = {b"g": [], b"h": []}
    read = dict.fromkeys(held, ID_MIN)
    sent: list[MessageId] = []
    for _ in range(80):
        shard.at_ms += dice.choice([0, 10, 300])
        first = shard.publish(KEY, *[dice.randbytes(dice.choice([3, 300]))] * dice.randint(1, 20))
        assert isinstance(first, MessageId)
        sent += [message.id for message in content(shard) if message.id >= first]
        group = dice.choice([b"g", b"g", b"h"])
        if ids := take(shard, group, dice.choice([5, 50])):
            held[group] += ids
            read[group] = ids[-1]
        dice.shuffle(held[group])
        some = [held[group].pop() for _ in range(dice.randint(0, len(held[group])))]
        verb = dice.choice([BusAck, BusAck, XAck])
        assert shard.do(verb(KEY, group, tuple(some))) == len(some)
        kept = {one for one in sent[-30:] if one.ms > shard.at_ms - 2000}
        needed = {one for one in sent if one > min(read.values())}.union(*held.values())
        there = {message.id for message in content(shard)}
        assert there >= kept | needed
        shard.machine.invariants()
    assert len(there) < len(sent)
    for group, ids in held.items():
        shard.do(XAck(KEY, group, tuple(ids + take(shard, group))))
    shard.do(BusAck(KEY, b"g"))
    assert len(content(shard)) < 150 < len(sent), "a chunk has more of these small ones"


@pytest.mark.full
def test_a_message_that_is_never_acknowledged_is_left_behind_alone() -> None:
    """It held back all later ones, until the shard was full."""
    shard = shard_with(ChannelRule(count=100, age_ms=UNLIMITED, bytes=UNLIMITED), b"g")
    before = shard.publish(KEY, PAYLOAD)
    assert isinstance(before, MessageId)
    work(shard)
    stuck: list[MessageId] = []
    for at in range(500):
        shard.publish(KEY, *[PAYLOAD] * 3)
        first, *others = take(shard, b"g")
        stuck += [first] if at % 100 == 50 else []
        shard.do(BusAck(KEY, b"g", tuple(others if first in stuck else [first, *others])))
        shard.machine.invariants()
        assert len(content(shard)) <= 100 + CHUNK + len(stuck)
    assert [message.id for message in content(shard)[: len(stuck)]] == stuck
    read = shard.machine.read_after(KEY, before)
    assert read.gap_until is not None
    assert read.gap_until > stuck[-1]
    assert not set(stuck) & {first.plus(at) for _, first, found in read.runs for at in range(len(found))}
    again = shard.do(XReadGroup(b"g", b"ann", (KEY,), (ID_MIN,)))
    assert [id_(name.decode()) for name, _ in again[0][1]] == stuck
    shard.do(BusAck(KEY, b"g", tuple(stuck[:2])))
    shard.do(XAck(KEY, b"g", tuple(stuck[2:])))
    assert [message.id for message in content(shard) if message.id <= stuck[-1]] == stuck[2:]
    shard.do(BusAck(KEY, b"g"))
    assert [message.id for message in content(shard) if message.id <= stuck[-1]] == []


def test_a_group_that_is_gone_holds_nothing_back_and_old_messages_go_without_new_ones() -> None:
    shard = shard_with(ChannelRule(age_ms=1000), b"g", b"h")
    shard.publish(KEY, *[PAYLOAD] * 5)
    work(shard)
    shard.at_ms += 1000
    assert shard.do(BusAck(KEY, b"g")) == 0
    assert shard.ask(XLen(KEY)) == 5
    shard.do(XGroupDestroy(KEY, b"h"))
    assert shard.do(BusAck(KEY, b"h")) == 0
    assert shard.ask(XLen(KEY)) == 5
    assert shard.do(BusAck(KEY, b"g")) == 0
    assert shard.ask(XLen(KEY)) == 0
    assert shard.events == [("t", "xtrim", KEY)]


def test_the_rule_that_is_in_force_now_holds() -> None:
    shard = shard_with(FREE, b"g")
    shard.publish(KEY, *[PAYLOAD] * 100)
    work(shard)
    assert shard.ask(XLen(KEY)) == 100
    shard.do(RuleSet(KEY, 0))
    shard.do(BusAck(KEY, b"g"))
    assert shard.ask(XLen(KEY)) == 0


def test_where_memory_is_short_what_is_done_makes_room() -> None:
    shard = shard_with(FREE, b"g")
    shard.do(MemoryShare(100_000))
    for _ in range(50):
        assert isinstance(shard.publish(KEY, *[PAYLOAD] * 20), MessageId)
        work(shard)
    assert 45_000 < shard.machine.store.memory_bytes < 55_000
    assert shard.machine.store.cut.memory == 1000 - len(content(shard))


def test_a_message_that_is_left_behind_the_last_id_of_all_goes_when_it_is_acknowledged() -> None:
    shard = shard_with(ChannelRule(count=0), b"g")
    shard.add(KEY, f"1-0 2-0 {ID_MAX}")
    first, second, last = take(shard, b"g")
    for done, left in ((last, [first, second]), (first, [second]), (second, [])):
        assert shard.do(BusAck(KEY, b"g", (done,))) == 1
        assert [message.id for message in content(shard)] == left
