"""`python -m benchmarks.switched [--switch MODULE:FUNCTION] [LOAD ...]`: what does one part of a running node cost?

Two clusters differ by several percent even if their code is the same, so against.py can't see a cost of 2 %. Here there
is one cluster. All its nodes turn the part on and off at the same moments, several times a second, in the order
on, off, off, on. A line gives the ratio of the work done with the part and without it, and its margin of error at 95 %.

The part is the journal, unless `--switch` names another function like `journal`. That is the way to try out an idea.
"""

from __future__ import annotations

import argparse
import pkgutil
import statistics
import time
from collections import defaultdict
from dataclasses import replace
from pathlib import Path
from typing import Any

from benchmarks.against import LOADS, TURN
from benchmarks.harness import processor_time, scratch_directory, steal_since
from benchmarks.peers import TREE, Checkout
from riverbus.core.engine import Engine
from riverbus.runtime.driver import Driver

PHASE_S = 0.07  # no multiple of a tick, and long beside a round of consensus
ORDER = (True, False, False, True)
_STEADY = ("latency", "steady")  # loads with a fixed rate: the work done says nothing


def journal(engine: Engine, is_on: bool) -> None:
    engine.registry.journal.is_on = is_on


def install(switch: str, counts: str) -> None:
    """Runs in each node before it starts. At the end of each phase the node adds a line to the file `counts`."""
    flip, open_engine = pkgutil.resolve_name(switch), Driver._open_engine

    def on_phase(driver: Driver, phase: int, before: tuple[int, int]) -> None:
        if (engine := driver.engine) is None:
            return
        counters = engine.registry.counters
        done = counters.published_messages, counters.commands.get("xack", 0)
        with Path(counts).open("a") as file:
            file.write(f"{phase - 1} {done[0] - before[0]} {done[1] - before[1]}\n")
        flip(engine, ORDER[phase % len(ORDER)])
        driver.loop.call_later((phase + 1) * PHASE_S - time.monotonic(), on_phase, driver, phase + 1, done)

    def opening(driver: Driver, *arguments: Any, **options: Any) -> None:
        open_engine(driver, *arguments, **options)
        on_phase(driver, int(time.monotonic() / PHASE_S), (0, 0))

    Driver._open_engine = opening  # type: ignore[method-assign, assignment]


def cycles(lines: list[str], column: int) -> list[tuple[int, int]]:
    """The work with the part and without it, in each cycle of `ORDER` that has cycles with work on both sides."""
    work: dict[int, list[int]] = defaultdict(lambda: [0, 0])
    for line in lines:
        numbers = list(map(int, line.split()))
        cycle, at = divmod(numbers[0], len(ORDER))
        work[cycle][not ORDER[at]] += numbers[column]
    busy = {cycle for cycle, amounts in work.items() if any(amounts)}
    return [(work[cycle][0], work[cycle][1]) for cycle in sorted(busy) if {cycle - 1, cycle + 1} <= busy]


def ratio_of(found: list[tuple[int, int]]) -> tuple[float, float]:
    """The ratio of the sums, and twice its standard error (Cochran, Sampling Techniques, chapter 6)."""
    without = sum(off for _, off in found)
    ratio = sum(on for on, _ in found) / without
    return ratio, 2 * statistics.stdev([on - ratio * off for on, off in found]) * len(found) ** 0.5 / without


def main() -> None:
    known = [name for loads in LOADS.values() for name in loads if name not in _STEADY]
    parser = argparse.ArgumentParser(prog="benchmarks.switched", description=__doc__)
    parser.add_argument("loads", nargs="*", metavar="LOAD", default=known, help=", ".join(known))
    parser.add_argument("--switch", default="benchmarks.switched:journal", metavar="MODULE:FUNCTION")
    parser.add_argument("--seconds", type=float, default=30, help="of each load")
    options = parser.parse_intermixed_args()
    if options.seconds < 2 or not set(options.loads) <= set(known):
        parser.error(f"it takes two seconds or more, of these loads: {', '.join(known)}")
    budget = replace(TURN, seconds=min(options.seconds, 10))
    with scratch_directory() as directory:
        counts = directory / "counts"
        call = f"install({options.switch!r}, {str(counts)!r})"
        (directory / "sitecustomize.py").write_text(f"from benchmarks.switched import install\n{call}\n")
        checkout = Checkout(variables=(f"PYTHONPATH={directory}:{TREE / 'src'}:{TREE}",))
        for start, loads in LOADS.items():
            for name in filter(options.loads.__contains__, loads):
                with start(checkout) as cluster:
                    before, until = processor_time(), time.monotonic() + options.seconds
                    counts.write_text("")
                    while time.monotonic() < until:
                        loads[name](cluster, budget)
                found = cycles(counts.read_text().splitlines(), 2 if name.startswith("group") else 1)
                ratio, margin = ratio_of(found)
                steal = steal_since(before)
                print(f"{name:13} {ratio:.3f} ± {margin:.3f} in {len(found)} cycles, steal {steal:.1f} %", flush=True)


if __name__ == "__main__":
    main()
