"""`python -m benchmarks.depth`: what does a message cost the busiest node, with 4,096 in flight behind edges?

A node pays much for a log entry and little for each message in it, and entries grow with the load. So few writers
measure the cost of a commit, and only many measure the limit. This runs both, and solves for the two costs.

It replaces docs/benchmarks/depth.md and depth.json, and the tables of model.py, unless a row has an error.
Exit code 1: a row has an error.
"""

from __future__ import annotations

import argparse
import json
import signal
import statistics
import sys
import time
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace

from benchmarks import model, peers, report, terminal
from benchmarks.application_loads import PAYLOAD, ROOMS, TOKENS, Traffic
from benchmarks.costs import cpu_seconds, main_thread_seconds, process_seconds
from benchmarks.harness import FULL, BenchmarkError, Budget, Pairs, Row, busy_seconds, interleave
from benchmarks.load import Interactive, generate
from benchmarks.peers import NATS, Cluster
from benchmarks.results import PUBLISHED, Results, this_machine

WRITERS = 64
SHALLOW, MIDDLE, DEEP = DEPTHS = (64, 512, 4096)  # messages in flight
LOADS = {
    "publishes": replace(ROOMS, writers=WRITERS, pipeline=DEEP // WRITERS),
    "tokens": replace(TOKENS, writers=WRITERS, pipeline=DEEP // WRITERS),
}
TITLE = "The limit of a cluster"
_NOUNS = {"publishes": "Publishes", "tokens": "Tokens (XADD and EXPIRE)"}
BUDGET = replace(FULL, seconds=1.5, steal_max=100.0)  # no retakes, so that a run stays under three minutes
_NODE = "node us"
_LOOP = "event loop us"
_PREDICTED = "event loop us according to the fit"
_WRITES = "writes per log entry"
_RATE = "messages/s"
_FOREIGN = "cores used by other programs"


@dataclass(frozen=True, slots=True)
class Period:
    """What the busiest node spent on a message during one period of load, in microseconds of CPU."""

    node_us: float
    loop_us: float
    entries_a_message: float
    rate: float


def fit(shallow: Period, deep: Period) -> tuple[float, float]:
    """Returns the loop's microseconds for an entry and for a message: the two costs that explain both periods."""
    saved_entries = shallow.entries_a_message - deep.entries_a_message
    if saved_entries <= 0:
        raise BenchmarkError("entries did not grow with the load")
    entry_us = (shallow.loop_us - deep.loop_us) / saved_entries
    return entry_us, deep.loop_us - entry_us * deep.entries_a_message


def _applied_index(admin: int) -> int:
    with urllib.request.urlopen(f"http://127.0.0.1:{admin}/status", timeout=peers.REPLY_SECONDS_MAX) as response:
        return int(json.load(response)["shards"][0]["applied"])


def _run_period(generator: Interactive, depth: int, budget: Budget, pids: Sequence[int], admin: int = 0) -> Period:
    """Runs the load at one depth. Entries are counted only if `admin` is the port of a node."""
    first_index = _applied_index(admin) if admin else 0
    nodes_before = {pid: process_seconds(pid) for pid in pids}
    loops_before = {pid: main_thread_seconds(pid) for pid in pids}
    answer = generator.do(budget.seconds * (2 if depth == DEEP else 1), depth // WRITERS)
    node_seconds = max(process_seconds(pid) - nodes_before[pid] for pid in pids)
    loop_seconds = max(main_thread_seconds(pid) - loops_before[pid] for pid in pids)
    entries = _applied_index(admin) - first_index if admin else 0
    sent = answer["sent"]
    return Period(node_seconds * 1e6 / sent, loop_seconds * 1e6 / sent, entries / sent, sent / answer["seconds"])


def _foreign_seconds() -> float:
    """The machine's CPU time outside of this benchmark's processes. Use differences of it."""
    own = cpu_seconds()
    return busy_seconds() - own.servers - own.generators - time.process_time()


@contextmanager
def _behind_edges() -> Iterator[tuple[list[Cluster], list[Cluster]]]:
    """Yields three nodes and two edges. The leader and the first follower are the homes."""
    with (
        peers.riverbus_nodes(are_homes=True) as nodes,
        peers.riverbus_edge(nodes[0]) as first,
        peers.riverbus_edge(nodes[1]) as second,
    ):
        yield nodes, [first, second]


def _measure_load(load: Traffic, nodes: list[Cluster], edges: list[Cluster], budget: Budget) -> dict[str, float]:
    pids = [node.pid for node in nodes]
    with load.connected(edges, budget) as generator:
        for _ in range(3):  # each round sends at least DEEP messages, so most names exist afterwards
            generator.do(budget.warmup_seconds / 2)
        began, foreign = time.monotonic(), _foreign_seconds()
        periods = {depth: _run_period(generator, depth, budget, pids, nodes[0].admin) for depth in DEPTHS}
        foreign_cores = max(0, _foreign_seconds() - foreign) / (time.monotonic() - began)
    entry_us, message_us = fit(periods[SHALLOW], periods[DEEP])
    figures = {"entry": entry_us, "message": message_us, f"{DEEP} {_FOREIGN}": foreign_cores}
    figures[f"{MIDDLE} {_PREDICTED}"] = message_us + entry_us * periods[MIDDLE].entries_a_message
    for depth, period in periods.items():
        figures[f"{depth} {_NODE}"] = period.node_us
        figures[f"{depth} {_LOOP}"] = period.loop_us
        figures[f"{depth} {_WRITES}"] = len(load.commands) / period.entries_a_message
        figures[f"{depth} {_RATE}"] = period.rate
    return figures


def _copy_us(nodes: list[Cluster], edges: list[Cluster], budget: Budget) -> float:
    """Measures what it costs to feed a message to an edge: one follower feeds all messages, and the other none."""
    outcome = generate(
        budget,
        publish_ports=[edges[0].leader],
        subscribe_ports=[edges[1].leader],
        connections=WRITERS,
        window=DEEP // WRITERS,
        ahead=DEEP,
        subscribers=1,
        channel="copied.",
        channels=budget.scaled(1000),
        rotates=1,
        stamps=1,
        bytes=len(PAYLOAD),
        processes=[nodes[1].pid, nodes[2].pid],
    ).must_be_complete()
    feeding, only_applying = outcome.process_seconds
    return (feeding - only_applying) * 1e6 / max(1, outcome.acked)


def _measure_riverbus(budget: Budget) -> dict[str, float]:
    figures = {}
    for name, load in LOADS.items():
        with _behind_edges() as (nodes, edges):
            figures |= {f"{name} {key}": value for key, value in _measure_load(load, nodes, edges, budget).items()}
            if name == "publishes":
                figures["copy"] = _copy_us(nodes, edges, budget)
    return figures


def _measure_jetstream(budget: Budget) -> dict[str, float]:
    """JetStream stores and delivers a token as any other message, so one load is the peer of both."""
    figures = {}
    with (
        peers.nats_cluster(NATS, republishes=True) as cluster,
        peers.nats_edge(cluster) as first,
        peers.nats_edge(cluster) as second,
        LOADS["publishes"].connected([first, second], budget) as generator,
    ):
        generator.do(budget.warmup_seconds)
        for depth in DEPTHS:
            period = _run_period(generator, depth, budget, cluster.pids)
            figures |= {f"{depth} {_NODE}": period.node_us, f"{depth} {_RATE}": period.rate}
    return figures


def _compared_row(pairs: Pairs, name: str, depth: int) -> Row:
    text = f"{_NOUNS[name]}, with {depth:,} awaiting acknowledgement at a time: the busiest node's CPU time per message"
    row = Row("depth", text, "µs", NATS, f"{name} {depth}", is_more_better=False)
    for detail in (_WRITES, _LOOP, _PREDICTED, _FOREIGN, _RATE):
        if samples := pairs.ours.get(f"{name} {depth} {detail}"):
            row.details[detail] = statistics.median(samples)
    if samples := pairs.peers[NATS].get(f"{depth} {_RATE}"):
        row.details[f"peer's {_RATE}"] = statistics.median(samples)
    return pairs.fill(row, f"{name} {depth} {_NODE}", f"{depth} {_NODE}")


def _cost_row(pairs: Pairs, key: str, figure: str) -> Row:
    """Returns the row of a cost that model.py finds by `key`."""
    return pairs.fill(Row("depth", figure, "µs", key=key, details={"samples": pairs.ours.get(key, [])}))


def measure(budget: Budget) -> list[Row]:
    pairs = interleave(lambda: _measure_riverbus(budget), lambda _: _measure_jetstream(budget), [NATS], budget)
    rows = []
    for name in LOADS:
        rows += [_compared_row(pairs, name, depth) for depth in DEPTHS]
        fitted = f"{_NOUNS[name]}: fitted time of the event loop"
        rows.append(_cost_row(pairs, f"{name} entry", f"{fitted} per log entry"))
        rows.append(_cost_row(pairs, f"{name} message", f"{fitted} per message in an entry"))
    return [*rows, _cost_row(pairs, "copy", "A node's CPU time to send a publish to one more edge")]


def main(arguments: list[str] | None = None) -> int:
    argparse.ArgumentParser(prog="benchmarks.depth", description=__doc__).parse_args(arguments)
    machine = this_machine()
    rows = measure(BUDGET)
    terminal.show(rows, terminal.new_console())
    if any(row.error for row in rows):
        return 1
    results = Results(machine, rows)
    results.save(PUBLISHED / model.DEPTH_RESULTS)
    (PUBLISHED / "depth.md").write_text(report.separate_page("depth", TITLE, results))
    print(model.update())
    return 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # leave every `with`: the servers stop
    sys.exit(main())
