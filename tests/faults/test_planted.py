"""The scenarios can fail: nodes that have one of the simulator's seeded bugs are found out, by the right checker."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.faults.scenarios import SCENARIOS, SEED, SHORT_S, Scenario, run_scenario
from tests.kit.plugin import variation

pytestmark = pytest.mark.full

SEEDS = 5  # whether a fault meets a moment in which the bug shows is luck, of one seed


@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("mutant", "name", "rules"),
    [
        ("acknowledged before quorum", "isolated leader", "C1 |C2 |C3 "),
        variation("resume off by one", "kill", "C6 |C7 "),
        variation("read without barrier", "one way", "C10 "),
    ],
)
async def test_a_seeded_bug_in_real_nodes_is_found(mutant: str, name: str, rules: str, tmp_path: Path) -> None:
    (scenario,) = (each for each in SCENARIOS if each.name == name)
    scenario = scenario._replace(shards=4)  # with more leaders, more faults hit one
    for seed in range(SEED, SEED + SEEDS):
        if re.search(rules, await verdict(scenario, mutant, seed, tmp_path)):
            return
    pytest.fail(f"{rules} found nothing in {SEEDS} seeds")


async def verdict(scenario: Scenario, mutant: str, seed: int, tmp_path: Path) -> str:
    """What the checkers say of a run; nothing, if it went well."""
    place = tmp_path / str(seed)
    place.mkdir()
    try:
        await run_scenario(scenario, place, seed, SHORT_S, ("tests.faults.planted_node", mutant), place)
    except AssertionError as found:
        return str(found)
    return ""
