"""Finalizing the upgrade never separates streams that the configuration shares."""

from riverbus.core.model.levels import APART_BY_DEFAULT
from riverbus.core.model.rules import SHARED, ChannelRule, Rules
from tests.core.cluster.test_level_gate import founded_at, served_levels
from tests.core.cluster.test_removals import change


def test_streams_stay_shared_even_if_the_voters_disagree_about_other_rules():
    world = founded_at(APART_BY_DEFAULT - 1)
    for node in world.nodes:
        node.configure(Rules(default=ChannelRule(count=50, streams=SHARED)))
    served_levels(world, world.nodes)
    world.clock.run_for(3.0, lambda: False)
    for node in world.nodes:
        node.configure(Rules(default=ChannelRule(count=node.id, streams=SHARED)))
    world.clock.run_for(3.0, lambda: False)
    machines = [machine for node in world.nodes for machine in node.engine.machines]

    def are_raised():
        assert not any(machine.store.keeps_apart(b"jobs") for machine in machines)
        return all(machine.level == APART_BY_DEFAULT for machine in machines)

    change(world, world.nodes[0].engine.membership.finalized)
    assert world.clock.run_for(10.0, are_raised)
