"""What benchmarks/switched.py makes of the nodes' counts."""

from __future__ import annotations

import pytest

from benchmarks.switched import ORDER, cycles, ratio_of


def test_all_nodes_count_and_only_cycles_within_the_load() -> None:
    lines = [f"{phase} {45 if ORDER[phase % 4] else 50} 0" for phase in range(399, 413) for _ in ("node 1", "node 2")]
    assert cycles([*lines, "390 0 0", "417 0 0"], 1) == [(180, 200)] * 3
    assert cycles(lines, 2) == []


def test_the_margin_grows_with_the_noise() -> None:
    assert ratio_of([(90, 100), (180, 200)]) == pytest.approx((0.9, 0))
    assert ratio_of([(80, 100), (100, 100)]) == pytest.approx((0.9, 0.2))
