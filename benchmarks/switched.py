"""`python -m benchmarks.switched [--switch MODULE:FUNCTION] [LOAD ...]`: what does one part of a running node cost?

Two clusters differ by several percent even if their code is the same, so against.py can't see a cost of 2 %. Here there
is one cluster. All its nodes turn the part on and off at the same moments, several times a second, in the order
on, off, off, on. A line gives the median ratio of the work done with the part and without it, and the range that holds
this median with 95 % confidence.

The part is the journal, unless `--switch` names another function like `journal`. That is the way to try out an idea.
"""

from __future__ import annotations

import argparse
import pkgutil
import statistics
import time
from collections import Counter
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
_STEADY = ("latency",)  # loads with a fixed rate: the work done says nothing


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


def ratios(lines: list[str], column: int) -> list[float]:
    """One for each cycle of `ORDER` that lies within the load: work was done in all its phases, and next to them."""
    work: Counter[int] = Counter()
    for line in lines:
        numbers = list(map(int, line.split()))
        work[numbers[0]] += numbers[column]
    return [
        sum(work[first + at] for at, is_on in enumerate(ORDER) if is_on)
        / sum(work[first + at] for at, is_on in enumerate(ORDER) if not is_on)
        for first in sorted(work)
        if not first % len(ORDER) and all(work[first + at] for at in range(-1, len(ORDER) + 1))
    ]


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
                found = ratios(counts.read_text().splitlines(), 2 if name == "group" else 1)
                low, middle, high = statistics.quantiles(found)
                margin = 1.58 * (high - low) / len(found) ** 0.5  # McGill, Tukey and Larsen (1978)
                steal = steal_since(before)
                print(f"{name:13} {middle:.3f} ± {margin:.3f} in {len(found)} cycles, steal {steal:.1f} %", flush=True)


if __name__ == "__main__":
    main()
