"""The memory for history is one budget of a node, whichever shards need it; what is cut for want of it is said."""

from __future__ import annotations

import pytest

from riverbus.core.engine import Engine
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.model.shares import fair_level
from riverbus.sim.scenario import Story

SHARDS = 4
PART = 20_000  # of a shard
BUDGET = SHARDS * PART
CHANNELS = {0: "b", 1: "c", 2: "d", 3: "a"}  # by shard


def engines(story: Story) -> list[Engine]:
    return [node.engine for node in story.world.nodes if node.engine is not None]


def cluster_short_of_memory() -> Story:
    story = Story()
    story.carry_out(f"cluster nodes=3 shards={SHARDS} snapshot_bytes=20000 snapshot_s=5")
    for node in story.world.nodes:
        node.configure(Rules(default=ChannelRule(count=10**6), shard_bytes_max=PART))
    story.carry_out("wait 1.5")
    story.carry_out("ann @1")
    for shard, channel in CHANNELS.items():
        assert engines(story)[0].shard_of(channel.encode()) == shard
    return story


def publish(story: Story, channel: str, kilobytes: int) -> None:
    for _ in range(kilobytes):
        story.carry_out(f"ann: PUBLISH {channel} x*1000")


def length(story: Story, channel: str) -> int:
    return int(story.carry_out(f"ann: BUS.LEN {channel}")[0].removeprefix("(integer) "))


def test_one_channel_may_take_the_memory_that_the_other_shards_leave() -> None:
    story = cluster_short_of_memory()
    publish(story, CHANNELS[1], 60)
    assert length(story, CHANNELS[1]) == 60, "three times a shard's equal part"
    assert [engine.warnings() for engine in engines(story)] == [{}, {}, {}]


def test_what_is_over_the_budget_is_taken_from_the_shards_that_hold_most_and_said() -> None:
    story = cluster_short_of_memory()
    publish(story, CHANNELS[1], 60)
    publish(story, CHANNELS[2], 60)
    publish(story, CHANNELS[3], 10)
    story.carry_out("wait 1")
    kept = [length(story, CHANNELS[shard]) for shard in (1, 2, 3)]
    assert kept[2] == 10, "it has less than its equal part"
    assert min(kept[:2]) > PART / 1000, "and the others share what it leaves"
    assert BUDGET * 0.8 < 1000 * sum(kept) < BUDGET
    for engine in engines(story):
        assert sum(machine.store.memory_bytes for machine in engine.machines) <= BUDGET
        assert engine.maintenance.retention.cut == {
            "count": 0,
            "bytes": 0,
            "age": 0,
            "memory": 130 - sum(kept),
            "disk": 0,
        }
        assert "raise limits.retained" in engine.warnings()["history"]
        assert engine.unready() == []

    assert engines(story)[2].shards[1].keeper.last_index
    story.carry_out("crash 3")
    story.carry_out("start 3")  # from a snapshot: the limits that leaders set are in it
    story.carry_out("wait 2")
    limits = {tuple(machine.store.memory_max for machine in engine.machines) for engine in engines(story)}
    assert len(limits) == 1
    assert limits != {(PART,) * SHARDS}
    assert engines(story)[2].maintenance.retention.cut["memory"] == 0, "what a start replays is not counted again"
    story.end()


def test_the_budget_holds_while_a_node_is_down_that_nobody_has_heard_since_the_start() -> None:
    story = cluster_short_of_memory()
    for node in "123":
        story.carry_out(f"crash {node}")
    story.carry_out("start 1 2")
    story.carry_out("wait 3")
    story.carry_out("ann @1")
    for channel in CHANNELS.values():
        publish(story, channel, 40)
    story.carry_out("wait 1")
    for engine in engines(story):
        assert sum(machine.store.memory_bytes for machine in engine.machines) <= BUDGET


def test_writes_are_refused_only_when_keys_fill_the_memory_and_that_is_said() -> None:
    story = cluster_short_of_memory()
    publish(story, CHANNELS[1], 60)
    for key in range(9):
        story.carry_out(f"ann: SET {key}{{a}} x*10000")
    story.carry_out("wait 1")
    refused = story.carry_out("ann: SET more{a} x*10000")
    assert refused == ["(error) OOM command not allowed when used memory > 'limits.retained'."]
    story.carry_out("wait 1")
    for engine in engines(story):
        assert "SET, XADD and other writes that need more are refused" in engine.warnings()["memory"]
    story.end()


@pytest.mark.parametrize(
    ("shards", "room", "level"),
    [
        ([(10, 0), (10, 0)], 20, 20),
        ([(30, 0), (10, 0)], 20, 10),
        ([(30, 0), (4, 0)], 20, 16),
        ([(30, 25), (10, 0)], 30, 5),  # 25 are keys, which are never dropped
        ([(30, 30), (10, 0)], 20, -1),
    ],
)
def test_all_shards_above_one_level_give_way(shards: list[tuple[int, int]], room: int, level: int) -> None:
    assert fair_level(shards, room) == level


def test_keys_in_one_shard_leave_history_to_all_and_the_logs_come_to_rest() -> None:
    story = cluster_short_of_memory()
    replies = [story.carry_out("ann: APPEND {b}cache x*2000")[0] for _ in range(BUDGET // 2000)]
    assert "OOM" in replies[-1]
    for channel in 10 * list(CHANNELS.values()):
        story.carry_out(f"ann: PUBLISH {channel} x")
    story.carry_out("wait 1")
    assert [length(story, channel) for channel in CHANNELS.values()] == [10] * SHARDS
    machines = engines(story)[0].machines
    indexes = [machine.applied_index for machine in machines]
    story.carry_out("wait 1")
    assert [machine.applied_index for machine in machines] == indexes
