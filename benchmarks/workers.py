"""`python -m benchmarks.workers [ROW ...]`: how much of a node's work do workers take over, and what does that cost?

Few cores can't show many workers at work, so the figure is each process' CPU time for a message. One node with workers
takes turns with one without, or with Centrifugo, under the same load. The loads are in worker_loads.py.

This command writes no files. Exit code 1: a row has an error or is below its floor.
"""

from __future__ import annotations

import argparse
import signal
import statistics
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from rich.console import Console

from benchmarks import application_loads, applications, guards, peers, terminal
from benchmarks import worker_loads as loads
from benchmarks.harness import FULL, QUICK, Budget, Pairs, Row, interleave
from benchmarks.peers import CENTRIFUGO
from benchmarks.worker_loads import ALL, CROWD_WORKERS, KIB, NODE, Figures, Load, Server

WORKERS = 2
_ALONE, _ONE_WORKER = "Riverbus without workers", "Riverbus with 1 worker"
_PEER_WORKERS = {_ALONE: 0, _ONE_WORKER: 1}
_DELIVERIES = "deliveries per CPU second"


@dataclass(slots=True)
class Run:
    """How the rows are measured. `workers` holds for those that name no number."""

    budget: Budget
    workers: int = WORKERS
    shows_profile: bool = False
    _profiled: set[tuple[Load, int]] = field(default_factory=set)

    def compare(self, load: Load, peer: str, workers: int | None = None) -> Pairs:
        ours = partial(self.sample, load, self.workers if workers is None else workers)
        return interleave(ours, partial(self._sample_peer, load), [peer], self.budget)

    def sample(self, load: Load, workers: int, config: str = "") -> Figures:
        is_profiled = self.shows_profile and (load, workers) not in self._profiled
        self._profiled.add((load, workers))
        with loads.riverbus(workers, config, is_profiled) as server:
            return load(server, self.budget)

    def _sample_peer(self, load: Load, name: str) -> Figures:
        if name != CENTRIFUGO:
            return self.sample(load, _PEER_WORKERS[name])
        with peers.centrifugo() as server:
            return load(Server(server, [server.pid]), self.budget)


def _cost(pairs: Pairs, figure: str, key: str, text: str, aim: float | None, unit: str = "µs") -> Row:
    [peer] = pairs.peers
    kind = "reference" if peer in _PEER_WORKERS else "peer"
    return pairs.fill(Row("workers", text, unit, peer, key, kind, is_more_better=False, aim=aim), figure)


def _with_details(row: Row, pairs: Pairs, *shown_elsewhere: str) -> Row:
    """Adds the medians of the figures that no row shows."""
    for prefix, samples in (("", pairs.ours), *(("other side's ", each) for each in pairs.peers.values())):
        kept = {name: values for name, values in samples.items() if name not in shown_elsewhere and any(values)}
        row.details |= {prefix + name: statistics.median(values) for name, values in kept.items()}
    return row


def _node_with(workers: int) -> str:
    return f"1 node with {workers} worker{'s' * (workers != 1)}"


def _offloaded(key: str, text: str, load: Load, aim: float, run: Run) -> list[Row]:
    pairs, text = run.compare(load, _ALONE), f"{text}, on {_node_with(run.workers)}"
    node = _cost(pairs, NODE, key, f"{text}: the node's CPU time per message", aim)
    together = _cost(pairs, ALL, f"{key} total", f"{text}: all processes' CPU time per message", 1 / 1.1)
    return [_with_details(node, pairs, NODE, ALL), together]


def _frames(run: Run) -> list[Row]:
    pairs = run.compare(loads.lone, _ONE_WORKER, CROWD_WORKERS)
    text = f"Single messages reach every worker, on {_node_with(CROWD_WORKERS)}: the node's CPU time per message"
    return [_with_details(_cost(pairs, NODE, "frames", text, None), pairs, NODE, ALL)]


def _deliveries(pairs: Pairs, text: str) -> Row:
    row = pairs.fill(Row("workers", text, _DELIVERIES, CENTRIFUGO, "broadcast", aim=1.5), ALL)
    row.take([1e6 / each for each in row.samples_ours], [1e6 / each for each in row.samples_peer])
    return _with_details(row, pairs, ALL, KIB, loads.RATE)


def _broadcast(run: Run) -> list[Row]:
    pairs, count = run.compare(loads.broadcast, CENTRIFUGO), run.budget.scaled(loads.IDLE)
    text = f"{count:,} WebSockets on {_node_with(run.workers)}"
    memory = _cost(pairs, KIB, "broadcast memory", f"{text}: memory per idle WebSocket", 1 / 0.3, KIB)
    return [_deliveries(pairs, f"{text} receive one event at a time"), memory]


def _crowd(run: Run) -> list[Row]:
    """It has no floor, but an error unless all connect, stay and get the event once."""
    once = replace(run.budget, pairs=1, steal_max=100)
    pairs = interleave(partial(run.sample, loads.crowd, CROWD_WORKERS, loads.CROWD_CONFIG), lambda _: {}, [], once)
    text = f"{run.budget.scaled(loads.CROWD):,} WebSockets on {_node_with(CROWD_WORKERS)}"
    shown = {
        loads.LAST_MS: ("crowd", "time until one event has reached all of them", "ms"),
        loads.CONNECT_S: ("crowd connect", "time until all are connected and subscribed", "s"),
        loads.TOTAL_MIB: ("crowd memory", "memory of all processes", "MiB"),
    }
    rows = [
        pairs.fill(Row("workers", f"{text}: {what}", unit, key=key, judged="ours", is_more_better=False), figure)
        for figure, (key, what, unit) in shown.items()
    ]
    _with_details(rows[0], pairs, *shown)
    return rows


CASES: dict[str, Callable[[Run], list[Row]]] = {
    "fanout": partial(
        _offloaded, "fanout", f"1 client publishes to {loads.SUBSCRIBERS:,} subscribers", loads.fan_out, 50
    ),
    "rooms": partial(_offloaded, "rooms", applications.ROOMS, loads.application(application_loads.ROOMS), 5),
    "tokens": partial(_offloaded, "tokens", applications.TOKENS, loads.application(application_loads.TOKENS), 2.5),
    "frames": _frames,
    "broadcast": _broadcast,
    "crowd": _crowd,
}


def measure(budget: Budget) -> list[Row]:
    run = Run(budget)
    return [row for name in CASES for row in CASES[name](run)]


def _show_details(rows: Sequence[Row], console: Console) -> None:
    console.print()
    for row in rows:
        if figures := [f"{name}: {value:,.4g}" for name, value in row.details.items()]:
            console.print(f"{row.key}: " + "; ".join(figures), highlight=False)


def _parse(arguments: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="benchmarks.workers", description=__doc__)
    parser.add_argument("rows", nargs="*", metavar="ROW", default=list(CASES), help=", ".join(CASES))
    parser.add_argument("--workers", type=int, default=WORKERS, help="unless the row has its own number (%(default)s)")
    parser.add_argument("--seconds", type=float, default=FULL.seconds, help="of each sample (%(default)s)")
    parser.add_argument("--pairs", type=int, default=FULL.pairs, help="samples of each system (%(default)s)")
    parser.add_argument("--profile", action="store_true", help="print the profiles of the node and of its workers")
    parser.add_argument("--quick", action="store_true", help="a smoke test, which fails on errors only")
    options = parser.parse_intermixed_args(arguments)
    if unknown := [name for name in options.rows if name not in CASES]:
        parser.error(f"no row is called {', '.join(unknown)}; there are {', '.join(CASES)}")
    if options.pairs < 1 or not 0 < options.seconds <= 60 or not 0 <= options.workers <= CROWD_WORKERS:
        parser.error(f"--pairs must be at least 1, --seconds above 0 and at most 60, --workers 0 to {CROWD_WORKERS}")
    return options


def main(arguments: list[str] | None = None) -> int:
    options = _parse(arguments)
    budget = QUICK if options.quick else replace(FULL, pairs=options.pairs, seconds=options.seconds)
    run = Run(budget, options.workers, options.profile)
    console = terminal.new_console()
    rows: list[Row] = []
    try:
        for name in options.rows:
            console.print(f"measuring {name}")
            rows += map(guards.guarded, CASES[name](run))
    finally:
        terminal.show(rows, console)
        _show_details(rows, console)
    return 1 if any(row.fails(budget) for row in rows) else 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # leave every `with`: the servers stop
    sys.exit(main())
