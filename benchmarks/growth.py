"""Does the cost of a message grow with what is there beside it? Processor time a message, all else fixed.

    .venv/bin/python -m benchmarks.growth [--quick] [NAME ...]

Each point is a fresh process with one engine (engine.py), so the curves say nothing about sockets and disks. The points
of a curve take short turns, because a shared machine changes its speed from second to second. A curve fails if its last
point costs more than `bound` times the first one. A full run draws docs/benchmarks/growth.png. Exit code 1: a curve is
above its bound.
"""

from __future__ import annotations

import argparse
import gc
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import cycle, islice
from pathlib import Path

from rich.console import Console
from rich.table import Table

from benchmarks.engine import LoneEngine
from riverbus.commands import Subscribe
from riverbus.core.sessions.session import Session

ROUNDS = 11
TURNS = 1_000  # a round
RATE = 1_000  # messages a second, which decides how often a tick comes
PAYLOAD = b"x" * 100
PLOT = Path(__file__).parent.parent / "docs" / "benchmarks" / "growth.png"

Round = Callable[[], float]  # measures once, and returns microseconds


def names(count: int) -> list[bytes]:
    return [b"channel:%d" % number for number in range(count)]


def fill(node: LoneEngine, channels: Sequence[bytes], payload: bytes = PAYLOAD) -> Session:
    """A message in each channel. Returns the client that published."""
    publisher = node.connect()
    for at in range(0, len(channels), 1_000):
        node.publish(publisher, channels[at : at + 1_000], payload)
    return publisher


def cost_us(node: LoneEngine, publisher: Session, channels: Sequence[bytes], deliveries: int = 1) -> Round:
    """The cost of a message that has a turn for itself, divided by its deliveries."""
    turns = max(20, TURNS // deliveries)
    gc.collect()
    gc.freeze()
    each = cycle(channels)

    def measure() -> float:
        chosen = list(islice(each, turns))
        start = time.process_time()
        for channel in chosen:
            node.publish(publisher, (channel,), PAYLOAD, 1 / RATE)
        return (time.process_time() - start) / turns / deliveries * 1e6

    return measure


def existing(count: int) -> Round:
    node = LoneEngine(window=10)
    publisher = fill(node, names(count))
    return cost_us(node, publisher, names(100))


def in_turn(count: int) -> Round:
    node = LoneEngine(window=10)
    publisher = fill(node, names(count))
    return cost_us(node, publisher, [b"channel:%d" % (number * 7_919 % count) for number in range(count)])


def retained(count: int) -> Round:
    node = LoneEngine(window=count)
    publisher = node.connect()
    for _ in range(count // 1_000):
        node.publish(publisher, [b"channel"] * 1_000, b"x" * 10)
    return cost_us(node, publisher, [b"channel"])


def shards(count: int) -> Round:
    node = LoneEngine(count, window=10)
    return cost_us(node, fill(node, [b"channel"]), [b"channel"])


def patterns(count: int) -> Round:
    node = LoneEngine(window=10)
    node.connect([Subscribe("pattern", (b"other.%d.*" % number,)) for number in range(count)])
    assert node.engine.fanout.sizes()["pattern"] == count
    return cost_us(node, fill(node, names(100)), names(100))


def subscribers(count: int) -> Round:
    node = LoneEngine(window=10)
    for _ in range(count):
        node.connect([Subscribe("channel", (b"channel",))])
    return cost_us(node, node.connect(), [b"channel"], count)


@dataclass(frozen=True)
class Curve:
    against: str
    sizes: tuple[int, ...]
    bound: float
    prepare: Callable[[int], Round]


CURVES = {
    "existing": Curve("channels that exist", (100, 10_000, 1_000_000), 1.2, existing),
    "in_turn": Curve("channels published to in turn", (100, 10_000, 1_000_000), 2.0, in_turn),
    "retained": Curve("retained messages", (10_000, 300_000, 10_000_000), 1.1, retained),
    "shards": Curve("idle shards", (1, 8, 64), 1.2, shards),
    "patterns": Curve("patterns that don't match", (1, 100, 10_000), 1.2, patterns),
    "subscribers": Curve("subscribers, a delivery", (10, 300, 10_000), 1.0, subscribers),
}


def measured(name: str, sizes: Sequence[int], rounds: int) -> list[float]:
    """The cost at each size: the median of the first size, times the median of each round's ratio to the first."""
    with ExitStack() as stack:
        command = [sys.executable, "-m", "benchmarks.growth", name, "--one"]
        points = [
            stack.enter_context(subprocess.Popen([*command, str(size)], stdin=subprocess.PIPE, stdout=subprocess.PIPE))
            for size in sizes
        ]
        # The first round waits until every point is prepared, and does not count.
        found = [[_one_round(point) for point in points] for _ in range(1 + rounds)][1:]
    first = statistics.median(costs[0] for costs in found)
    return [first * statistics.median(costs[at] / costs[0] for costs in found) for at in range(len(sizes))]


def _one_round(point: subprocess.Popen[bytes]) -> float:
    assert point.stdin is not None
    assert point.stdout is not None
    point.stdin.write(b"\n")
    point.stdin.flush()
    return float(point.stdout.readline())


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="benchmarks.growth", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(CURVES))
    parser.add_argument(
        "--quick", action="store_true", help="one round without the largest size; the bounds are not looked at"
    )
    parser.add_argument("--one", type=int, help=argparse.SUPPRESS)
    options = parser.parse_args(arguments)
    if unknown := [name for name in options.names if name not in CURVES]:
        parser.error(f"no curve is called {', '.join(unknown)}; there are {', '.join(CURVES)}")
    if options.one is not None:
        measure = CURVES[options.names[0]].prepare(options.one)
        os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})  # the cores of a shared machine may differ in speed
        for _ in sys.stdin:
            print(measure(), flush=True)
        return 0
    found: dict[str, list[float]] = {}
    table = Table("against", "from .. to", "microseconds", "last over first", "bound", show_edge=False)
    for name in options.names or CURVES:
        curve = CURVES[name]
        sizes = curve.sizes[:2] if options.quick else curve.sizes
        found[name] = costs = measured(name, sizes, 1 if options.quick else ROUNDS)
        ratio = costs[-1] / costs[0]
        style = "bold red" if ratio > curve.bound and not options.quick else "green"
        span = f"{sizes[0]:,} .. {sizes[-1]:,}"
        figures = ", ".join(f"{cost:.3g}" for cost in costs)
        table.add_row(curve.against, span, figures, f"[{style}]{ratio:.2f}[/{style}]", f"{curve.bound:g}")
    Console(width=None if sys.stdout.isatty() else 120).print(table)
    if options.quick:
        return 0
    if not options.names:
        plot(found)
    return int(any(costs[-1] / costs[0] > CURVES[name].bound for name, costs in found.items()))


def plot(found: dict[str, list[float]]) -> None:
    import matplotlib as mpl

    mpl.use("agg")
    from matplotlib import pyplot

    figure, panel = pyplot.subplots(figsize=(8, 4.5))
    for name, costs in found.items():
        curve = CURVES[name]
        relative = [cost / costs[0] for cost in costs]
        panel.plot(curve.sizes, relative, marker="o", label=f"{curve.against} (at most {curve.bound:g})")
    panel.set_xscale("log")
    panel.set_ylim(bottom=0)
    panel.set_ylabel("processor time of a message, over the first point")
    panel.legend(fontsize=8)
    panel.spines[["top", "right"]].set_visible(False)
    figure.tight_layout()
    figure.savefig(PLOT, dpi=90)
    pyplot.close(figure)


if __name__ == "__main__":
    sys.exit(main())
