"""SIGTERM to one node or two at a time, again and again, while nothing else fails: no write fails or waits for long."""

from __future__ import annotations

import pytest

from riverbus.sim.world import Options, World
from tests.kit.plugin import variation
from tests.sim.member_mutants import LEAVING


@pytest.mark.parametrize("seed", [1, *map(variation, range(2, 5))])
def test_while_nodes_are_told_to_stop_no_write_fails_or_waits_for_an_election(seed: int) -> None:
    world = World(Options(seed, chaos_s=30.0, changes=LEAVING))
    report = world.run()
    assert report.violations == []
    assert sum(text.count("told to stop") for text in report.fault_log) > 2
    world.free()
