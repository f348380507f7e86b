"""`python -m benchmarks.command_sweep [ROW ...]`: how much CPU time does each common command take, beside Redis?

The other benchmarks use a few commands, which are tuned. This one sends pipelines of each load in command_loads.py, so
that no command or mix is slow unnoticed. Run alone, it also prints the figure of every load.
"""

from __future__ import annotations

import argparse
import signal
import socket
import statistics
import sys
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from rich.table import Table

from benchmarks import options, terminal
from benchmarks.command_loads import LOADS, Sweeper
from benchmarks.harness import Budget, Pairs, Row, interleave
from benchmarks.labels import DURABLE_REDIS
from benchmarks.peers import THIS, Checkout, Cluster, redis_node, riverbus_node, riverbus_nodes

_MEAN = "mean"
_POP = "RPUSH b:# VALUE; BLPOP b:# 1"
_MIXES = ("SET t:# VALUE; GET s:#", "GET s:#; EXPIRE s:# 9000", "GET s:#; PING")


class Setup(NamedTuple):
    text: str
    nodes: int
    keys: int
    value_bytes: int
    mean_floor: float
    worst_floor: float


SETUPS = {
    "one-small": Setup("1 node, values of 100 B", 1, 2000, 100, 0.18, 0.05),
    "one-large": Setup("1 node, values of 16 KiB", 1, 500, 16_384, 0.15, 0.02),
    "three-small": Setup("3 nodes together, values of 100 B", 3, 2000, 100, 0.06, 0.008),
    "three-large": Setup("3 nodes together, values of 16 KiB", 3, 500, 16_384, 0.06, 0.008),
}


def _sweep(servers: Sequence[Cluster], setup: Setup, budget: Budget) -> dict[str, float]:
    """Returns the CPU time of each load at the first server, and the geometric mean of these times."""
    with socket.create_connection(("127.0.0.1", servers[0].leader)) as connection:
        sweeper = Sweeper(connection, [each.pid for each in servers], budget.scaled(setup.keys), setup.value_bytes)
        times = {load: min(sweeper.cpu_us(load) for _ in range(2)) for load in LOADS}  # the first creates its keys
    return times | {_MEAN: statistics.geometric_mean(times.values())}


def _samples(setup: Setup, budget: Budget, checkout: Checkout, peer_names: Sequence[str]) -> Pairs:
    def ours() -> dict[str, float]:
        if setup.nodes == 1:
            with riverbus_node(checkout=checkout) as node:
                return _sweep([node], setup, budget)
        with riverbus_nodes(checkout=checkout) as nodes:
            return _sweep(nodes, setup, budget)

    def peer(_: str) -> dict[str, float]:
        with redis_node(is_durable=True) as server:
            return _sweep([server], setup, budget)

    return interleave(ours, peer, peer_names, budget)


def _by_load(pairs: Pairs) -> dict[str, Row]:
    """Returns a row for each load, and for their mean."""
    peer = next(iter(pairs.peers), "")
    return {
        load: pairs.fill(Row("command_sweep", load, "us of CPU", peer, is_more_better=False), load)
        for load in (_MEAN, *LOADS)
    }


def summary(name: str, by_load: dict[str, Row]) -> list[Row]:
    """Returns the published rows of a setup, and its regression checks."""
    setup = SETUPS[name]
    where = f"{setup.text}: CPU time of {len(LOADS)} pipelined commands and mixes"
    worst = min(LOADS, key=lambda load: by_load[load].ratio or 0)
    rows = [
        replace(by_load[_MEAN], figure=f"{where}, their geometric mean", key=f"{name} mean", floor=setup.mean_floor),
        replace(by_load[worst], figure=f"{where}, the worst one", key=f"{name} worst", floor=setup.worst_floor),
    ]
    rows[1].details = {"load": worst}
    if name != "one-small":
        return rows
    rows[0].aim, rows[1].aim = 0.3, 0.15
    pop = f"{setup.text}: CPU time of a push and a blocking pop"
    rows.append(replace(by_load[_POP], figure=pop, key="pop", kind="check", floor=0.05, aim=0.15))
    for mix in _MIXES:
        together = by_load[mix]
        row = Row("command_sweep", f"CPU time of `{mix}` over that of its commands alone", "x", key=mix, kind="check")
        if together.ours is not None:
            row.ours = together.ours / sum(by_load[part].ours or 0 for part in mix.split("; "))
        rows.append(replace(row, judged="ours", is_more_better=False, floor=1.6, aim=1.2, error=together.error))
    return rows


def measure(budget: Budget) -> list[Row]:
    samples = {name: _samples(setup, budget, THIS, [DURABLE_REDIS]) for name, setup in SETUPS.items()}
    return [row for name, pairs in samples.items() for row in summary(name, _by_load(pairs))]


def _table(title: str, by_load: dict[str, Row]) -> Table:
    table = Table("load", "Riverbus, us", "Redis, us", "ratio", title=title, show_edge=False)
    for row in sorted(by_load.values(), key=lambda row: row.ratio or 0):
        table.add_row(row.figure, *("-" if it is None else f"{it:.3g}" for it in (row.ours, row.peer, row.ratio)))
    return table


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="benchmarks.command_sweep", description=__doc__)
    given, budget, checkout = options.parse(parser, SETUPS, arguments)
    console = terminal.new_console()
    rows: list[Row] = []
    for name in given.rows or SETUPS:
        by_load = _by_load(_samples(SETUPS[name], budget, checkout, [] if given.no_peer else [DURABLE_REDIS]))
        console.print(_table(SETUPS[name].text, by_load), markup=False)
        rows += [row for row in summary(name, by_load) if row.judged == "ours" or not given.no_peer]
    terminal.show(rows, console)
    return 1 if any(row.fails(budget) for row in rows) else 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # leave every `with`: the servers stop
    sys.exit(main())
