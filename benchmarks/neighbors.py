"""How much does a quiet app notice while another app floods the node, and what do 1,000 apps cost?

    .venv/bin/python -m benchmarks.neighbors [ROW ...] [--tls] [--workers N]

Each flood (neighbor_loads.py) runs against a new node. docs/benchmarks/neighbors.md has the method.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from itertools import cycle
from statistics import median

import uvloop

from benchmarks import options, terminal
from benchmarks.harness import (
    BenchmarkError,
    Budget,
    Row,
    child,
    described,
    process_seconds,
    scratch_directory,
    wait_until,
)
from benchmarks.neighbor_loads import FLOODS, PASSWORD, USER, Clients, key_of, quiet_app, request, secret_of
from benchmarks.peers import TREE, Cluster, riverbus_node

APPS = "apps"
MANY_APPS = 1000
_POSTERS = 50
_SAMPLES_PER_PAIR = 4  # many short samples, so that both nodes meet the same noise

Start = Callable[[str], AbstractContextManager[Cluster]]  # runs a node with this configuration


def _config(apps: int) -> str:
    text = f'[[user]]\nname = "{USER}"\npassword = "{PASSWORD}"\nrules = "~* &* +@all"\n'
    text += '[[user]]\nname = "default"\nrules = "nopass &warm +publish"\n'
    for app_id in map(str, range(1, apps + 1)):
        text += f'[[app]]\nid = "{app_id}"\nkey = "{key_of(app_id)}"\nsecret = "{secret_of(app_id)}"\n'
        text += "client_events = true\nclient_events_per_second = 1000\n"
    return text


def _clients(node: Cluster) -> Clients:
    return Clients(node.pages, node.leader, str(node.ca or ""))


def beside_flood(name: str, start: Start, budget: Budget) -> Row:
    row = Row("neighbors", f"A quiet app's p99 while {FLOODS[name].text}", "ms", key=name, judged="ours")
    row.is_more_better, row.floor, row.aim = False, 250, 100
    with start(_config(2)) as node, scratch_directory() as directory:
        command = ["env", f"PYTHONPATH={TREE}", sys.executable, "-m", "benchmarks.neighbor_loads", name]
        log = directory / "log"
        with child([*command, str(node.pages), str(node.leader), str(node.ca or "")], log) as flood:
            wait_until(lambda: "flooding" in log.read_text(), "the flood", flood, log)
            time.sleep(budget.warmup_seconds)
            delays_ms, errors = uvloop.run(quiet_app(_clients(node), 2 * budget.seconds))
            if flood.poll() is not None:
                raise BenchmarkError(f"the flood ended early: {log.read_text()[-300:]}")
    if delays_ms:
        row.take([delays_ms[len(delays_ms) * 99 // 100]], [])
        row.details = {"p50 ms": round(median(delays_ms), 1), "max ms": round(delays_ms[-1], 1)}
    row.error = f"{errors} of the quiet app's requests and deliveries failed" if errors else ""
    return row


async def _cost_us(node: Cluster, apps: int, seconds: float) -> float:
    """Returns the node's CPU time for a publish. The events go to 1,000 channels, which the apps divide equally."""
    requests = [request(str(1 + number % apps), [f"news-{number:04}"], "x" * 100) for number in range(MANY_APPS)]
    clients = _clients(node)
    links = await clients.connect_many(_POSTERS)
    before = process_seconds(node.pid)
    await clients.post_all(cycle(requests), links, seconds)
    used_s = process_seconds(node.pid) - before
    clients.close()
    await asyncio.sleep(0)
    if set(clients.statuses) != {200}:
        raise BenchmarkError(f"requests failed: {dict(clients.statuses)}")
    return 1e6 * used_s / clients.statuses[200]


def with_many_apps(start: Start, budget: Budget) -> Row:
    figure = f"CPU time of a publish over HTTP with {MANY_APPS:,} active apps, over that with one app"
    row = Row("neighbors", figure, "times", key=APPS, judged="ours", is_more_better=False, floor=1.1, aim=1)
    with start(_config(1)) as one, start(_config(MANY_APPS)) as many:
        seconds = budget.seconds / _SAMPLES_PER_PAIR
        _warm_up, *pairs = [
            (uvloop.run(_cost_us(one, 1, seconds)), uvloop.run(_cost_us(many, MANY_APPS, seconds)))
            for _ in range(1 + budget.pairs * _SAMPLES_PER_PAIR)
        ]
    row.details = {
        "us with one": round(median(a for a, _ in pairs)),
        "us with many": round(median(b for _, b in pairs)),
    }
    return row.take([of_many / of_one for of_one, of_many in pairs], [])


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="benchmarks.neighbors", description=__doc__)
    parser.add_argument("--tls", action="store_true", help="clients use TLS, with a generated certificate")
    parser.add_argument("--workers", type=int, default=0, help="of the node during a flood (%(default)s)")
    given, budget, checkout = options.parse(parser, [*FLOODS, APPS], arguments)
    start = partial(riverbus_node, checkout=checkout, is_secured=given.tls)
    rows = []
    for name in given.rows or [*FLOODS, APPS]:
        try:
            if name == APPS:
                rows.append(with_many_apps(start, budget))
            else:
                rows.append(beside_flood(name, partial(start, workers=given.workers), budget))
        except (BenchmarkError, OSError) as error:
            rows.append(Row("neighbors", name, "", error=described(error)))
        print(name, rows[-1].details, flush=True)
    terminal.show(rows, terminal.new_console())
    return int(any(row.fails(budget) for row in rows))


if __name__ == "__main__":
    sys.exit(main())
