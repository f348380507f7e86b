"""The twelve scenarios with real processes (scenarios.py): 7 s of faults each, or 60 in the long form."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.faults.scenarios import LONG_S, SCENARIOS, SEED, SHORT_S, Scenario, Totals, run_scenario
from tests.kit.plugin import variation

pytestmark = pytest.mark.full

# The full tier has partitions in "isolated leader" and "all together", and a slow disk in test_slow_disk.py.
ONLY_AS_VARIATIONS = ("halves", "ring and bridge", "one way", "slow disk")
# The other scenarios run on every change, with either 1 shard or 4. The other shard count is a variation.
CASES = [
    (scenario, shards) if at % 2 == turn and scenario.name not in ONLY_AS_VARIATIONS else variation(scenario, shards)
    for at, scenario in enumerate(SCENARIOS)
    for turn, shards in enumerate((1, 4))
]


@pytest.fixture(scope="module")
def totals() -> Iterator[Totals]:
    found = Totals()
    yield found
    print(f"\n{found.report()}")


@pytest.mark.timeout(600)
@pytest.mark.parametrize(("scenario", "shards"), CASES, ids=lambda it: getattr(it, "name", str(it)).replace(" ", "_"))
async def test_what_was_promised_holds_under(
    shards: int, is_long: bool, scenario: Scenario, tmp_path: Path, totals: Totals
) -> None:
    run = await run_scenario(scenario._replace(shards=shards), tmp_path, SEED, LONG_S if is_long else SHORT_S)
    totals.runs.append(run)
    print(f"\n{run.report()}")
