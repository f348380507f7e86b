"""Turns that have room for one of everything: what is left over for the next one keeps every promise, too."""

from __future__ import annotations

import pytest

from riverbus import limits
from riverbus.sim.campaign import run_seed
from riverbus.sim.world import Options
from tests.kit.plugin import variation


@pytest.mark.full
@pytest.mark.parametrize("seed", [1, *map(variation, range(2, 7))])
def test_what_waits_for_the_next_turn_is_neither_lost_nor_twice_nor_out_of_order(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    for bound in ("APPLIED_PER_TURN", "RECEIVERS_PER_TURN", "QUANTUM_US", "TURN_BUDGET_US"):
        monkeypatch.setattr(limits, bound, 1)
    outcome = run_seed(Options(seed, chaos_s=15.0, changes={"burst": 20, "in_flight": 64}))
    assert outcome.problems == []
