"""A lack of memory cuts the largest channels first, alike on all replicas."""

from __future__ import annotations

from random import Random

import pytest

from riverbus.commands import Del, Erase, MemoryShare, PublishRuns, RuleSet
from riverbus.core.model.levels import LARGEST_FIRST
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.state.channels.ranking import rank_of
from riverbus.core.state.entries import encode_entry
from riverbus.core.state.restore import Restore
from riverbus.messages import Kind
from tests.core.state.batches import BatchBuilder
from tests.core.state.shard import FOREVER, Shard
from tests.kit.work import Work

BUDGET = 200_000


def shard_of(budget=BUDGET, level=LARGEST_FIRST):
    return Shard(Rules(default=FOREVER.default, shard_bytes_max=budget), level)


def batch(numbers, size):
    builder = BatchBuilder(1)
    for number in numbers:
        builder.add_run(b"flood:%05d" % number, Kind.PUBLISH, [bytes(size)])
    return builder


def flood(shard, channels):
    for start in range(0, 3000, 100):
        shard.at_ms += 1
        shard.apply(batch((number % channels for number in range(start, start + 100)), 500))
        assert shard.machine.store.memory_bytes <= BUDGET


def reloaded(machine):
    writer, restore = machine.begin_snapshot(), Restore(Rules())
    while (framed := writer.next_slice(65536)) is not None:
        restore.feed(framed)
    return restore.finish()


@pytest.mark.parametrize("channels", [1, 30, 3000])
@pytest.mark.parametrize(("level", "kept"), [(LARGEST_FIRST - 1, 0), (LARGEST_FIRST, 10)])
def test_a_flood_spares_a_quiet_channel(channels, level, kept):
    shard = shard_of(level=level)
    shard.publish(b"quiet", *[b"hello"] * 10)
    flood(shard, channels)
    assert shard.machine.length(b"quiet") == kept
    assert len(shard.machine.store.windows[0].heap) <= 1.25 * shard.machine.store.channels


def test_a_large_idle_channel_gives_way_to_small_busy_ones():
    shard = shard_of()
    shard.apply(batch(range(1, 50), 500))
    for _ in range(25):
        shard.apply(batch([0] * 10, 500))
    shard.apply(batch(range(50, 150), 500))
    assert 0 < shard.machine.length(b"flood:00000") < 250
    assert {shard.machine.length(b"flood:%05d" % number) for number in range(1, 150)} == {1}


def test_empty_channels_go_before_any_message():
    shard = shard_of()
    shard.publish(b"quiet", b"hello")
    shard.do(RuleSet(b"flood:*", 0))
    flood(shard, 3000)
    assert shard.machine.length(b"quiet") == 1


def test_an_entry_frees_as_much_as_it_adds():
    shard = shard_of()
    shard.apply(batch(range(3000), 1))
    assert shard.machine.store.memory_bytes <= BUDGET


def test_nothing_is_ranked_while_memory_is_plentiful():
    shard = shard_of()
    shard.apply(batch(range(100), 500))
    assert not shard.machine.store.ranking.heaps
    assert not shard.machine.store.ranking.changed


@pytest.mark.full
def test_the_work_of_an_entry_does_not_grow_with_the_channels():
    def most_lines(channels):
        machine, most = shard_of(400 * channels).machine, 0
        for start in range(0, 3 * channels // 2, 100):
            entry = encode_entry(start, [batch(range(start, start + 100), 40).finish(1)])
            if start == channels + 500:
                machine = reloaded(machine)
            with Work() as work:
                machine.apply(machine.applied_index + 1, entry)
            most = max(most, work.lines)
        return most

    assert most_lines(16_000) < 2 * most_lines(4000)


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(4))
def test_replicas_drop_the_same_whenever_they_build_their_ranking(seed):
    dice = Random(seed)
    shard = Shard(Rules(default=ChannelRule(count=30, age_ms=150), shard_bytes_max=30_000))
    other = reloaded(shard.machine)
    for step in range(200):
        shard.at_ms += dice.randrange(5)
        name, size = b"flood:%05d" % dice.randrange(10), dice.choice([0, 30, 700, 5000])
        commands = [
            Del((name,)),
            Erase((name,), ()),
            MemoryShare(dice.choice([8000, 60_000])),
            RuleSet(b"*1", dice.randrange(3)),
            PublishRuns((name,), b"p", step, ([bytes(size)],)),
        ]
        if dice.random() < 0.4:
            shard.do(dice.choice(commands))
        elif dice.random() < 0.1:
            shard.publish(name, b"x", kind=Kind.XADD)
        else:
            shard.apply(batch(dice.choices(range(dice.choice([3, 100])), k=10), size))
        ranked = (channel for channel in shard.machine.store if not channel.is_explicit)
        assert shard.machine.store.ranking.first(0) is min(ranked, key=rank_of, default=None)
        other.apply(other.applied_index + 1, shard.entries[-1])
        assert other.running_hash == shard.machine.running_hash
        if dice.random() < 0.1:
            other = reloaded(other)
        elif dice.random() < 0.1:
            other.store.ranking.release(dice.randint(1, 2000))
    assert shard.machine.store.cut.memory
