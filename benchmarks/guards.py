"""Floors that catch a regression, and that noise does not reach.

A ratio depends on the processor, so docs/benchmarks/baselines.json has each row's usual ratio on each. One row is
noisy, so its floor is far below them. The mean of many rows is steady, and catches a smaller loss that they share.

`python -m benchmarks.guards` makes the recorded results the baselines of their processor. No run does that by itself,
or small losses would add up unseen.
"""

from __future__ import annotations

import json
import statistics
from collections.abc import Sequence
from dataclasses import replace

from benchmarks.harness import Row
from benchmarks.results import PUBLISHED, Results

BASELINES = PUBLISHED / "baselines.json"
MARGIN = 2.0  # a row fails if it is so many times worse than its worst baseline
ONE_PROCESSOR_MARGIN = 3.0  # ... if it has only one: another processor may have two thirds of its ratio
MEMORY_MARGIN = 1.25  # memory depends neither on the processor nor on noise
MEAN_FLOOR = 0.82  # halfway to the loss of a third, as a factor
MEAN_ROWS_MIN = 10

Baselines = dict[str, dict[str, float]]  # by row, and by processor


def load() -> Baselines:
    baselines: Baselines = json.loads(BASELINES.read_text())
    return baselines


def name_of(row: Row) -> str:
    return f"{row.benchmark}: {row.key} / {row.peer_name}"


def needs_baseline(row: Row) -> bool:
    """True if the row is judged by its ratio. That of two latencies is too noisy."""
    return row.judged != "ours" and row.unit != "ms"


def guarded(row: Row) -> Row:
    """Returns the row with the floor that its baselines give it, unless it has a floor of its own."""
    usual = load().get(name_of(row), {}).values()
    if row.floor is not None or not usual:
        return row
    if row.unit in ("B", "KiB"):
        margin = MEMORY_MARGIN
    else:
        margin = MARGIN if len(usual) > 1 else ONE_PROCESSOR_MARGIN
    return replace(row, floor=float(f"{min(usual) / margin:.2g}"))


def mean_row(rates: Sequence[Row], processor: str) -> Row | None:
    """Returns a check of the geometric mean of these ratios over their baselines, or None if they are too few.

    A processor without a baseline gets the lowest.
    """
    baselines = load()
    shares = []
    for row in rates:
        usual = baselines.get(name_of(row))
        if usual and row.ratio:
            shares.append(row.ratio / usual.get(processor, min(usual.values())))
    if len(shares) < MEAN_ROWS_MIN:
        return None
    figure = f"Regression check: the geometric mean of {len(shares)} ratios, each divided by its baseline"
    row = Row(rates[0].benchmark, figure, "of the baselines", key="mean", kind="check", judged="ours")
    return replace(row, ours=statistics.geometric_mean(shares), floor=MEAN_FLOOR, aim=1)


def renew(results: Results) -> None:
    """Stores a whole run's ratios as the baselines of its processor, and drops those of rows that it lacks."""
    former = load()
    baselines: Baselines = {}
    for row in results.rows:
        if row.error:
            raise SystemExit(f"the baselines stay, because {row.figure} has an error")
        if needs_baseline(row) and row.ratio:
            name = name_of(row)
            baselines[name] = former.get(name, {}) | {results.machine["cpu"]: round(row.ratio, 3)}
    BASELINES.write_text(json.dumps(baselines, indent=1) + "\n")


if __name__ == "__main__":
    renew(Results.load())
