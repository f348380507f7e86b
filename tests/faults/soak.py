"""A quarter of an hour of churn at a real node: `python -m tests.faults.soak [MINUTES]`, or `make soak`.

Channels, keys, groups and connections come and go while what lives stays the same (tests/faults/churn.py). The first
fifth of the time fills the windows. Then the beginning is compared with the end: the longest steps of the loop, memory,
descriptors, tasks and the sizes of all tables. Whatever grows ends it with exit code 1 and the figures.
"""

from __future__ import annotations

import asyncio
import json
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Any

from riverbus.limits import MIB
from tests.faults.churn import Churn
from tests.faults.watched_node import POLL_S
from tests.kit.cluster import Node, make_cluster, supervised
from tests.kit.waiting import pace

MINUTES = 15.0
CONFIG = """
[limits]
snapshot_age = "1m"
[[channel]]
match = "*"
history = { count = 100, age = "20s", bytes = "1MiB" }
"""
# Names of what is gone, up to bounds of their own (TOMBSTONES_MAX, core/model/slots.py): and what each takes.
REMEMBERED_BYTES = {"Tombstones._index": 300, "Tombstones._blocks": 0, "ShardMap._known": 150}
STEP_SLACK_MS = 15.0  # a busy disk has more applied at once

Line = dict[str, Any]


async def measure(minutes: float, path: Path) -> list[Line]:
    """What the node wrote down each POLL_S, with its memory and descriptors then."""
    cluster = make_cluster(path, 1, 8, CONFIG)
    (node,) = cluster.nodes
    report = path / "report"
    node.program = ("tests.faults.watched_node", str(report))
    async with supervised(cluster):
        churn = Churn(node)
        looks: list[dict[str, int]] = []
        looking = asyncio.ensure_future(_look(node, looks))
        await churn.run(minutes * 60)
        looking.cancel()
        print(f"came and went: {dict(churn.made)}")
    lines = [json.loads(line) for line in report.read_text().splitlines()]
    return [line | look for line, look in zip(lines, looks, strict=False)]


async def _look(node: Node, looks: list[dict[str, int]]) -> None:
    while True:
        await pace(POLL_S)
        looks.append({"memory": node.rss_bytes(), "descriptors": node.descriptors()})


def creeping(lines: Sequence[Line]) -> list[str]:
    """What is larger in the last third than in the first, after the start; one line each."""
    lines = lines[len(lines) // 5 :]
    third = len(lines) // 3
    first, last = lines[:third], lines[-third:]
    problems = []

    def compare(what: str, before: float, after: float, slack: float) -> None:
        print(f"{what}: {before:,.0f} -> {after:,.0f}")
        if after > 1.25 * before + slack:
            problems.append(f"{what} grew from {before:,.0f} to {after:,.0f}")

    for name in sorted({name for line in last for name in line["steps"]}):
        before, after = _longest(first, name), _longest(last, name)
        if max(before, after) > STEP_SLACK_MS:
            compare(f"longest step of {name}, ms", before, after, before + STEP_SLACK_MS)
            print("  in which:", max(line["steps"].get(name, (0.0, "")) for line in last)[1])
    compare("memory, MiB", _memory(first), _memory(last), 16)
    for what in ("descriptors", "tasks"):
        compare(what, median(line[what] for line in first), median(line[what] for line in last), 10)
    for name in sorted({name for line in last for name in line["tables"]} - REMEMBERED_BYTES.keys()):
        before, after = (median(line["tables"].get(name, 0) for line in part) for part in (first, last))
        if after > 1.25 * before + 100:
            compare(f"table {name}", before, after, 100)
    return problems


def _longest(lines: Sequence[Line], name: str) -> float:
    """The median of the longest steps of each minute."""
    minute = max(1, min(len(lines) // 3, round(60 / POLL_S)))
    parts = [lines[at : at + minute] for at in range(0, len(lines) - minute + 1, minute)]
    return float(median(max(line["steps"].get(name, (0.0, ""))[0] for line in part) for part in parts))


def _memory(lines: Sequence[Line]) -> float:
    """Without what is remembered of names that are gone."""
    known = [sum(size * line["tables"].get(name, 0) for name, size in REMEMBERED_BYTES.items()) for line in lines]
    return float(median(line["memory"] - size for line, size in zip(lines, known, strict=True))) / MIB


def main() -> None:
    minutes = float(sys.argv[1]) if len(sys.argv) > 1 else MINUTES
    with tempfile.TemporaryDirectory(prefix="riverbus-soak-") as directory:
        problems = creeping(asyncio.run(measure(minutes, Path(directory))))
    if problems:
        sys.exit("it creeps: " + "; ".join(problems))


if __name__ == "__main__":
    main()
