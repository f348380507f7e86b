"""A cluster with old data raises its level by itself. Power fails at each point of that step, and nothing is lost.

A point is an event at which any node writes or syncs its log, applies an entry, or stores the membership.
"""

from __future__ import annotations

from contextlib import contextmanager
from random import Random
from unittest.mock import patch

import pytest

from riverbus.commands import SetString, XAdd
from riverbus.commands.fields import encode_fields
from riverbus.core.cluster import level_gate
from riverbus.core.model import levels
from riverbus.core.model.levels import ON_DISK, OURS, SERVED_MIN, Levels
from riverbus.core.storage.retention import DiskBudget
from riverbus.messages import MessageId
from riverbus.sim.world import Options, World
from tests.core.scripted_clients import CALM, ScriptedClient, run_all
from tests.kit.plugin import variation

TAGS = ("{a}", "{b}")  # one in each shard
IN_SNAPSHOT = [f"snapshot{tag}" for tag in TAGS]
IN_TAIL = [f"tail{tag}" for tag in TAGS]
WAIT_S = 20.0
POINTS_MAX = 300


def shards_of(world):
    return [shard for node in world.nodes for shard in node.engine.shards]


def is_serving(world):
    return all(node.takes_clients for node in world.nodes) and world.is_led(world.nodes)


def store(world, names):
    """Commits a stream and a string for each name. Followers may not know yet that the last one is committed."""
    for name in names:
        number = world.shard_of(name)
        shard = world.leader_of(number, world.nodes).input().shards[number]
        shard.propose(XAdd(f"{name}:stream".encode(), encode_fields([b"field", b"old"]), MessageId(1, 0)))
        shard.propose(SetString(name.encode(), b"old"))
        keyspace = shard.replica.machine.keyspace
        assert world.clock.run_for(WAIT_S, lambda: keyspace.find(name.encode()) is not None)  # noqa: B023 - called here


@contextmanager
def as_release_of(level):
    """Lets today's engine stand in for an old release. Checker M8 reports an entry that this level did not have."""
    begin_disk = DiskBudget.maybe_begin if level >= ON_DISK else lambda *_: None
    with (
        patch.object(levels, "SERVED_MIN", level),
        patch.object(level_gate, "SERVED_MIN", level),
        patch.object(DiskBudget, "maybe_begin", begin_disk),
    ):
        yield


def restarted_with_old_data(nodes, level):
    """Returns a world whose nodes have just started, on disks with a snapshot and a log of this level."""
    changes = {"nodes": nodes, "shards": len(TAGS), "is_memory": False, "stored_bytes": 10**8}
    world = World(Options(1, changes=CALM | changes))
    for node in world.nodes:
        node.disk.identity.level = level
        node.levels = Levels(1, level)
    with as_release_of(level):
        world.begin()
        assert world.clock.run_for(WAIT_S, lambda: is_serving(world))
        store(world, IN_SNAPSHOT)
        for shard in shards_of(world):
            shard.keeper.take(lambda _: None)
        assert world.clock.run_for(WAIT_S, lambda: all(shard.keeper.last_index for shard in shards_of(world)))
        store(world, IN_TAIL)
    assert {shard.replica.machine.level for shard in shards_of(world)} == {level}
    restart(world.nodes)
    return world


def restart(nodes):
    for node in nodes:
        node.crash()
    for node in nodes:
        node.levels = OURS
        node.start()


def progress_of(world):
    disks = [(node.engine.batches.flushed, node.disk.durable_batch, node.disk.membership) for node in world.nodes]
    return disks, [shard.replica.applied_index for shard in shards_of(world)]


def run_to_next_point(world):
    before = progress_of(world)
    assert world.clock.run_for(WAIT_S, lambda: progress_of(world) != before)
    for node in world.nodes:
        is_raised = all(machine.level == SERVED_MIN for machine in node.engine.machines)
        assert is_raised or not node.takes_clients


def is_step_over(world):
    stored = [node.disk.membership for node in world.nodes]
    return is_serving(world) and all(membership is not None and membership.is_served for membership in stored)


def read_and_write():
    for name in IN_SNAPSHOT + IN_TAIL:
        replies = yield [f"GET {name}", f"XRANGE {name}:stream - +", f"SETRANGE {name}:new 0 new"]
        assert replies == [b"old", [[b"1-0", [b"field", b"old"]]], 3]


@pytest.mark.timeout(300)
@pytest.mark.parametrize("level", [1, variation(SERVED_MIN - 1)])
@pytest.mark.parametrize(
    ("nodes", "victims", "stride"),
    [
        (1, [1], 1),
        pytest.param(3, [1, 2, 3], 8, marks=pytest.mark.full),
        *(pytest.param(3, victims, 1, marks=pytest.mark.long) for victims in ([1, 2, 3], [1], [2], [3])),
    ],
    ids=str,
)
def test_a_power_loss_at_any_point_of_the_step_loses_nothing(nodes, victims, stride, level):
    levels_at_losses = set()
    for point in range(0, POINTS_MAX, stride):
        world = restarted_with_old_data(nodes, level)
        for _ in range(point):
            if not is_step_over(world):
                run_to_next_point(world)
        is_last = is_step_over(world)
        levels_at_losses |= {
            (node.engine.members.membership.level, node.engine.machines[-1].level) for node in world.nodes
        }
        for node in world.nodes:
            node.random = Random(f"{node} at {point}")  # it decides which unsynced writes survive
        restart([node for node in world.nodes if node.id in victims])

        assert world.clock.run_for(WAIT_S, lambda: is_serving(world)), point  # noqa: B023 - called here
        run_all(world, [ScriptedClient(world, node, read_and_write()) for node in world.nodes], WAIT_S)
        assert {shard.replica.machine.level for shard in shards_of(world)} == {SERVED_MIN}
        assert not world.observed(), point
        world.free()
        if is_last:
            break
    print(f"{point // stride + 1} points")
    assert is_last
    if stride == 1:
        assert levels_at_losses >= {(level, level), (SERVED_MIN, level), (SERVED_MIN, SERVED_MIN)}
