"""A node serves only from the last release's level on, and a cluster below it raises itself."""

import pytest

from riverbus.core.model.levels import LEVEL, SERVED_MIN, Levels
from riverbus.core.model.membership import Refusal
from riverbus.sim.swarm import Weather, Window
from riverbus.sim.world import Options, World
from tests.sim.gateway_mutants import QUIET
from tests.sim.mutants import NO_DISK

OLD_LEVELS = (1, SERVED_MIN - 1)


def founded_at(level):
    """Returns three nodes that have founded a cluster, and elected nobody yet."""
    changes = {"nodes": 3, "shards": 2, "gateways": 0, "workers": 0, "has_upgrade": False}
    changes |= {"has_operator": False, "weather": Weather(), "window": Window()}
    world = World(Options(1, has_faults=False, changes=NO_DISK | QUIET | changes))
    for node in world.nodes:
        node.disk.identity.level = level
        node.start()
    world.network.watch()
    assert world.clock.run_for(10.0, lambda: all(node.engine for node in world.nodes))
    assert not any(node.takes_clients for node in world.nodes)
    return world


def without_third(level):
    world = founded_at(level)
    world.nodes[2].crash()
    assert not world.clock.run_for(6.0, lambda: any(node.takes_clients for node in world.nodes))
    return world


def served_levels(world, nodes):
    assert world.clock.run_for(10.0, lambda: all(node.takes_clients for node in nodes))
    return {each.level for node in nodes for each in (node.engine.members.membership, *node.engine.machines)}


@pytest.mark.parametrize("level", OLD_LEVELS)
def test_an_old_cluster_writes_nothing_until_all_voters_are_there_and_then_raises_itself(level):
    world = without_third(level)
    engine = world.nodes[0].engine
    assert f"the data is at level {level}" in engine.unready()[-1]
    assert "node 3 is unreachable" in engine.unready()[-1]
    assert all(shard.is_current and shard.replica.machine.time_ms == 0 for shard in engine.shards)
    world.nodes[2].start()
    assert served_levels(world, world.nodes) == {SERVED_MIN}


@pytest.mark.parametrize("known", [SERVED_MIN, LEVEL])
def test_finalize_without_a_lost_voter_takes_the_level_that_the_others_know(known):
    world = without_third(SERVED_MIN - 1)
    first, second, _ = world.nodes
    second.crash()
    second.levels = Levels(1, known)
    second.start()
    world.clock.run_for(5.0, lambda: False)
    engine = first.input()
    engine.change_members(lambda old: engine.membership.finalized(old, [3]), lambda _: None)
    assert served_levels(world, [first, second]) == {known}


def test_the_members_of_an_old_cluster_do_not_change():
    world = without_third(SERVED_MIN - 1)
    outcomes = []
    world.nodes[0].input().change_members(lambda old: old.invite(4), outcomes.append)
    assert world.clock.run_for(3.0, lambda: bool(outcomes))
    assert isinstance(outcomes[0], Refusal)


def test_a_node_that_has_served_takes_clients_again_without_a_majority():
    world = founded_at(LEVEL)
    assert served_levels(world, world.nodes) == {LEVEL}
    world.clock.run_for(2.0, lambda: False)
    for node in world.nodes:
        node.crash()
    for node in world.nodes:
        node.start()
        assert served_levels(world, [node]) == {LEVEL}
        node.crash()
