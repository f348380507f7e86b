"""A removed node votes until the Raft groups have dropped it. No other change may stop it before that."""

import msgspec
import pytest

from riverbus.core.model.levels import LEVEL, SERVED_MIN, Levels
from riverbus.core.model.membership import NodeFacts, Refusal, founded
from riverbus.runtime.admin.members import upgrade_of
from tests.core.cluster.test_level_gate import founded_at, served_levels


def with_old_nodes(numbers):
    world = founded_at(SERVED_MIN)
    for node in world.nodes:
        if node.id in numbers:
            node.crash()
            node.levels = Levels(1, SERVED_MIN)
            node.start()
    assert served_levels(world, world.nodes) == {SERVED_MIN}
    return world


def change(world, edit):
    """Returns the outcome of a change at node 1."""
    outcomes = []
    world.nodes[0].input().change_members(edit, outcomes.append)
    assert world.clock.run_for(10.0, lambda: bool(outcomes))
    return outcomes[0]


@pytest.mark.parametrize("removed", [[3], [2, 3]])
def test_finalize_is_refused_until_removed_nodes_have_left_all_groups(removed):
    world = with_old_nodes(removed)
    engine = world.nodes[0].engine
    for number in removed:
        change(world, lambda old, number=number: old.remove(number))

    refusal = change(world, engine.membership.finalized)
    assert isinstance(refusal, Refusal)
    assert "node 3 is still being removed" in str(refusal)
    assert upgrade_of(engine)["next"] == str(refusal)

    assert world.clock.run_for(60.0, lambda: not upgrade_of(engine)["obstacles"])
    assert change(world, engine.membership.finalized).level == LEVEL
    assert world.clock.run_for(10.0, lambda: all(machine.level == LEVEL for machine in engine.machines))
    assert {machine.level for number in removed for machine in world.nodes[number - 1].engine.machines} == {SERVED_MIN}


@pytest.mark.parametrize("removed", [[3], [2, 3]])
def test_a_removed_node_is_invited_again_only_after_it_has_left_all_groups(removed):
    world = with_old_nodes([])
    for number in removed:
        change(world, lambda old, number=number: old.remove(number))

    assert "node 3 is still being removed" in str(change(world, lambda old: old.invite(3)))
    assert change(world, lambda old: old.invite(4)).member_of(4).role == "voter"

    assert world.clock.run_for(60.0, lambda: not world.nodes[0].engine.membership.regrouping.departing)
    assert change(world, lambda old: old.invite(3)).member_of(3).role == "voter"


@pytest.mark.parametrize("dead", [2, 3])
def test_the_removal_of_a_dead_node_blocks_nothing_for_good(dead):
    world = with_old_nodes([dead])
    engine = world.nodes[0].engine
    world.nodes[dead - 1].crash()
    change(world, lambda old: old.remove(dead))

    assert world.clock.run_for(60.0, lambda: not upgrade_of(engine)["obstacles"])
    assert change(world, engine.membership.finalized).level == LEVEL
    assert change(world, lambda old: old.invite(dead)).member_of(dead).role == "voter"


def test_a_removed_node_does_not_invite_itself():
    world = with_old_nodes([])
    change(world, lambda old: old.remove(1))
    assert "node 1 is still being removed" in str(change(world, lambda old: old.invite(1)))


def test_a_lost_disk_that_is_being_replaced_is_no_obstacle():
    world = with_old_nodes([3])
    engine = world.nodes[0].engine
    world.nodes[2].crash()
    change(world, lambda old: old.replace(3))
    assert change(world, engine.membership.finalized).level == LEVEL
    assert engine.membership.regrouping.departing == {3}


def test_a_cluster_that_is_too_old_to_change_its_groups_does_not_wait_for_a_removal():
    too_old = msgspec.structs.replace(founded({1: "a", 2: "b"}, {}).remove(2), level=SERVED_MIN - 1)
    assert too_old.finalize({1: NodeFacts()}, leaving=[2]).level == LEVEL
