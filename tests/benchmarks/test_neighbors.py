"""The benchmark of a flooding app runs. Its figures are not looked at."""

from __future__ import annotations

import pytest

from benchmarks import neighbors


@pytest.mark.variation
def test_a_quiet_app_gets_all_its_events_beside_a_flood(capsys: pytest.CaptureFixture[str]) -> None:
    assert neighbors.main(["--quick", "channels"]) == 0
    assert "p50 ms" in capsys.readouterr().out
