"""The membership's rows say where the nodes are and what they run, and cost no more entries than there is news."""

from __future__ import annotations

import pytest

from riverbus.core.engine import Engine
from riverbus.core.model.membership import Membership, NodeFacts
from riverbus.sim.swarm import Weather
from riverbus.sim.world import Options, World

CHANGES = {"weather": Weather(), "has_operator": False, "has_upgrade": False, "turn_s": 0.001}


def membership_of(world: World) -> Membership:
    """The one that all nodes agree on."""
    memberships = [engine.members.membership for engine in engines(world)]
    assert memberships == [memberships[0]] * len(world.nodes)
    return memberships[0]


def engines(world: World) -> list[Engine]:
    return [node.engine for node in world.nodes if node.engine is not None]


@pytest.mark.full
def test_nodes_that_start_together_are_entered_at_once_and_again_only_with_news() -> None:
    world = World(Options(1, nodes=5, has_faults=False, changes=CHANGES))
    world.begin()
    begun = membership_of(world).version
    assert world.clock.run_until(
        30.0, lambda: all(row.address == "sim:1" for row in engines(world)[0].members.membership.listed)
    )
    world.clock.run_until(world.clock.now + 5.0)
    settled = membership_of(world)
    assert settled.version <= begun + 2, "five nodes, and one entry or two"
    world.clock.run_until(world.clock.now + 60.0)
    assert membership_of(world) is not None
    assert membership_of(world).version == settled.version
    assert settled[1].levels == NodeFacts().levels
    world.free()
