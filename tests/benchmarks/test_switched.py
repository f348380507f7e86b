"""The ratios that benchmarks/switched.py makes of the nodes' counts."""

from __future__ import annotations

from benchmarks.switched import ORDER, ratios


def test_all_nodes_count_and_only_cycles_within_the_load() -> None:
    lines = [f"{phase} {45 if ORDER[phase % 4] else 50} 0" for phase in range(400, 417) for _ in ("node 1", "node 2")]
    assert ratios([*lines, "399 0 0", "417 0 0"], 1) == [0.9] * 3
    assert ratios(lines, 2) == []
