"""The twelve scenarios with real processes (scenarios.py): 7 s of faults each, or 60 in the long form."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.faults.scenarios import LONG_S, SCENARIOS, SEED, SHORT_S, Scenario, Totals, run_scenario

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def totals() -> Iterator[Totals]:
    found = Totals()
    yield found
    print(f"\n{found.report()}")


@pytest.mark.timeout(600)
@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.name.replace(" ", "_"))
@pytest.mark.parametrize("shards", [1, 4])
async def test_what_was_promised_holds_under(
    shards: int, is_long: bool, scenario: Scenario, tmp_path: Path, totals: Totals
) -> None:
    run = await run_scenario(scenario._replace(shards=shards), tmp_path, SEED, LONG_S if is_long else SHORT_S)
    totals.runs.append(run)
    print(f"\n{run.report()}")
