"""The checker of transactions, and its workload where memory is short."""

import pytest

from riverbus.sim.transaction_checker import Audit, check_transactions
from riverbus.sim.world import Options, World
from tests.sim.transaction_mutants import SHORT


@pytest.mark.parametrize(("result", "allowed"), [("ok", [3]), ("fail", [0]), ("info", [0, 3])])
def test_the_writes_that_are_found_must_match_the_reply(result, allowed):
    assert [found for found in range(4) if not any(check_transactions([Audit("t", result, 3, found)]))] == allowed


@pytest.mark.full
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_memory_runs_out_and_nothing_is_half_done(seed):
    world = World(Options(seed, nodes=3, chaos_s=8, has_faults=False, changes=SHORT | {"has_operator": False}))
    assert world.run().violations == []
    assert {audit.result for audit in world.audits} >= {"ok", "fail"}
    assert any(node.engine.machines[0].cut.refused for node in world.nodes)
