"""Clusters of two releases: nodes are upgraded and go back while others fail, until the new level is in force."""

from __future__ import annotations

import pytest

from riverbus.core.model.levels import LEVEL
from riverbus.sim.world import Options, World


@pytest.mark.parametrize("has_operator", [False, True])
@pytest.mark.full
def test_an_upgrade_comes_to_its_end_whatever_fails(has_operator: bool) -> None:
    returns = 0
    for seed in range(1, 7):
        changes = {"has_upgrade": True, "has_operator": has_operator}
        world = World(Options(seed, chaos_s=20.0, changes=changes))
        assert not world.run().violations, f"seed {seed}"
        assert world.upgrader is not None
        returns += world.upgrader.returns
        for engine in (node.engine for node in world.nodes if node.lost_because is None):
            assert engine is not None
            assert engine.members.membership.level == LEVEL
        world.free()
    assert returns, "some nodes went back to the old release"
