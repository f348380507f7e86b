"""`python -m benchmarks.against CHECKOUT [LOAD ...]`: is this tree faster or slower than another checkout of Riverbus?

Both need the optimised crate: run `make optimised` in each. Their servers take short
turns under the same load, in the order A B B A. So both see the same good and bad seconds of a shared machine. A
process keeps the luck of its memory and its files, so the servers are started several times. A line gives the two
medians, the median and the middle half of the pairs' ratios, and their median after each start. Above 1, this tree is
better.

`--set` gives the other checkout a setting. For a difference of a few percent, use switched.py.

With `--unfinalized`, the checkout is the release before. It founds this tree's clusters, and nobody finalizes them.
"""

from __future__ import annotations

import argparse
import contextlib
import statistics
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

from benchmarks import application_loads, pages, pause, pipelines, publish_channels, publish_none, zones
from benchmarks.harness import BenchmarkError, Budget, processor_time, steal_since
from benchmarks.load import Option, consume, generate
from benchmarks.peers import (
    CHANNEL,
    THIS,
    Checkout,
    Cluster,
    is_finalized,
    resp_call,
    riverbus_cluster,
    riverbus_node,
    riverbus_nodes,
)

TURN = Budget(pairs=6, seconds=0.5, warmup_seconds=0.1, is_quick=False)
IN_MEMORY = '[[channel]]\nmatch = "*"\ndurability = "memory"\n'
Figures = dict[str, float]  # by unit. Of a rate, which ends in /s, more is better
Load = Callable[[Cluster, Budget], Figures]
Start = Callable[[Checkout], contextlib.AbstractContextManager[Cluster]]


def _publish(cluster: Cluster, budget: Budget, nodes: slice = slice(1), **options: Option) -> Figures:
    outcome = generate(budget, **{"bytes": 100, "publish_ports": cluster.all[nodes], **options}).must_be_complete()
    return {"acked/s": outcome.acked_rate}


def _spread(cluster: Cluster, budget: Budget) -> Figures:
    return _publish(cluster, budget, slice(3), connections=50, channels=50, channel=f"{CHANNEL}.")


def _go_round(cluster: Cluster, budget: Budget, publishers: int, window: int) -> Figures:
    return {"acked/s": publish_channels.acked_rate(cluster, budget, publishers, window)}


def _pipeline(cluster: Cluster, budget: Budget, form: pipelines.Form) -> Figures:
    return {"acked/s": pipelines.acked_rate(cluster.leader, budget, form)}


def _add(cluster: Cluster, budget: Budget, nodes: slice = slice(1)) -> Figures:
    stream = f"{{{CHANNEL}}}.added"
    resp_call(cluster.leader, "DEL", stream)
    return _publish(cluster, budget, nodes, adds=1, window=256, channel=stream)


def _group(cluster: Cluster, budget: Budget, nodes: slice = slice(1), **options: Option) -> Figures:
    port, stream = cluster.leader, f"{{{CHANNEL}}}.taken"
    resp_call(port, "DEL", stream)
    ports: dict[str, Option] = {"publish_port": port, "consume_ports": cluster.all[nodes]}
    return {"entries/s": consume(budget, stream=stream, bytes=100, **ports, **options)}


def _fan_out(node: Cluster, budget: Budget, window: int = 1024, **options: Option) -> Figures:
    outcome = generate(budget, publish_ports=node.all, subscribe_ports=node.all, window=window, **options)
    return {"deliveries/s": outcome.must_be_complete().delivered_rate}


def _deliver(cluster: Cluster, budget: Budget, rate: int) -> Figures:
    ports: dict[str, Option] = {"publish_ports": [cluster.leader], "subscribe_ports": cluster.others[:1] or cluster.all}
    outcome = generate(budget, subscribers=1, stamps=1, rate=rate, bytes=100, **ports).must_be_complete()
    times = outcome.deliver_times
    assert times is not None
    return {"us, p50": times.p50 * 1000, "us, p99": times.p99 * 1000, "% of a core": outcome.cores * 100}


def _offer(cluster: Cluster, budget: Budget, rate: int) -> Figures:
    options: dict[str, Option] = {"connections": 8, "channels": 8, "channel": f"{CHANNEL}.", "bytes": 100}
    times = generate(budget, publish_ports=cluster.all, rate=rate, **options).must_be_complete().ack_times
    assert times is not None
    return {"us, p50": times.p50 * 1000, "us, p99": times.p99 * 1000}


def _pause(node: Cluster, budget: Budget) -> Figures:
    outcome = generate(budget, publish_ports=node.all, ping_ports=node.all, window=256, bytes=pause.SIZE)
    times = outcome.must_be_complete().ping_times
    assert times is not None
    return {"us, worst PING": times.max * 1000}


@contextlib.contextmanager
def _nodes_with_own_ports(checkout: Checkout) -> Iterator[Cluster]:
    """`riverbus dev` has one port for the backends of all nodes, and chance would deal their connections."""
    with riverbus_nodes(checkout=checkout) as (first, *others):
        yield replace(first, others=[node.leader for node in others])


def _http_ports(cluster: Cluster) -> list[int]:
    return [port + cluster.pages - cluster.leader for port in cluster.all]


def _post(cluster: Cluster, budget: Budget) -> Figures:
    return {"requests/s": pages.posting_rate(cluster, _http_ports(cluster), budget)}


def _post_steadily(cluster: Cluster, budget: Budget) -> Figures:
    sample = pages.response_times(cluster, _http_ports(cluster), 4 * budget.seconds)  # as long as in `make bench`
    return {"us, p99": sample["post"] * 1000}


def _application(node: Cluster, budget: Budget, load: application_loads.Load) -> Figures:
    with load([node], budget) as run:
        run(budget.warmup_seconds)
        return {"messages/s": run(budget.seconds).rate}


def _at_leader(cluster: Cluster, budget: Budget, load: application_loads.Load) -> Figures:
    leader = replace(cluster, others=[])
    figures = zones.sample(load, leader, budget, length=1)
    return {name: figures[name] for name in (zones.RATE, zones.CPU)}


def _in_zones(leader: Cluster, budget: Budget, case: zones.Case) -> Figures:
    figures = zones.sample(case.load, leader, budget, length=4 * case.length)  # as long as in `make bench`
    if case.figure == zones.RATE:
        return {name: figures[name] for name in (zones.RATE, zones.CPU)}
    statistic = case.figure.removesuffix(" ms")
    return {f"us, {statistic}": figures[case.figure] * 1000}


_APPLICATIONS = {
    "scripts": application_loads.SCRIPTS,
    "queue": application_loads.QUEUE,
    "multi-writes": application_loads.MULTI,
    "set-pipelined": application_loads.SET_PIPELINED,
    "minid": application_loads.MINID,
    "hset": application_loads.HSET,
    "zadd": application_loads.ZADD,
    "rpush": application_loads.RPUSH,
}
LOADS: dict[Start, dict[str, Load]] = {  # by the servers that they need
    riverbus_cluster: {
        "pipelined": partial(_publish, window=256),
        "pipelined-1k": partial(_publish, window=256, bytes=1024),
        "pipelined-follower": partial(_publish, nodes=slice(1, 2), window=256),
        "lone": _publish,
        "many": partial(_publish, connections=50),
        "spread": _spread,
        "channels": partial(_go_round, publishers=50, window=1),
        "channels-pipelined": partial(_go_round, publishers=1, window=256),
        "forwarded": partial(_publish, nodes=slice(1, 2), connections=10),
        **{f"forwarded-{count}": partial(_publish, nodes=slice(1, 2), connections=count) for count in (1, 2, 50, 200)},
        "latency": partial(_deliver, rate=10_000),
        "steady": partial(_offer, rate=20_000),
        "xadd": _add,
        "xadd-follower": partial(_add, nodes=slice(1, 2)),
        "group": partial(_group, consumers=4, count=100, entries=60_000),
        "group-fed": partial(_group, consumers=4, count=100, entries=10_000, feeds=1),
        "group-spread": partial(_group, nodes=slice(3), consumers=4, count=100, entries=60_000),
        "groups": partial(_group, groups=50, consumers=50, count=1, entries=80),
        **{name: partial(_pipeline, form=form) for name, form in pipelines.FORMS.items()},
    },
    partial(riverbus_cluster, config=IN_MEMORY): {
        "memory-latency": partial(_deliver, rate=10_000),
        "memory-lone": _publish,
        "memory-many": partial(_publish, connections=50),
        "memory-pipelined": partial(_publish, window=256),
    },
    partial(riverbus_cluster, shards=8): {"spread-8": _spread},
    partial(riverbus_cluster, shards=64): {"spread-64": _spread},
    _nodes_with_own_ports: {"post": _post, "steady-post": _post_steadily},
    # All of these run without a lease.
    zones.three_zones: {f"zones-{name}": partial(_in_zones, case=case) for name, case in zones.CASES.items()},
    partial(riverbus_node, ""): {
        "one-latency": partial(_deliver, rate=10_000),
        "fanout": partial(_fan_out, subscribers=10, bytes=100),
        "fanout-short": partial(_fan_out, subscribers=10, bytes=100, window=256),
        "fanout-1k": partial(_fan_out, subscribers=10, bytes=1024),
        "fanout-wide": partial(_fan_out, subscribers=1000, bytes=100),
        "fanout-wide-1k": partial(_fan_out, subscribers=1000, bytes=1024),
        "fanout-100": partial(_fan_out, subscribers=100, bytes=100),
        "fanout-100-1k": partial(_fan_out, subscribers=100, bytes=1024),
        "fanout-short-1k": partial(_fan_out, subscribers=10, bytes=1024, window=256),
        "fanout-shortest": partial(_fan_out, subscribers=10, bytes=100, window=64),
    },
    partial(riverbus_node, publish_none.RULES): {
        "none": partial(_publish, window=publish_none.WINDOW),
        "none-heard": partial(_fan_out, subscribers=1, bytes=100),
    },
    partial(riverbus_node, pause.CONFIG % pause.RETAINED): {"pause": _pause},
    # These use the same names for different types, so each has its own nodes.
    **{partial(riverbus_node, ""): {name: partial(_application, load=load)} for name, load in _APPLICATIONS.items()},
    partial(_nodes_with_own_ports): {"set-leader": partial(_at_leader, load=application_loads.SET)},
    partial(_nodes_with_own_ports): {"multi-leader": partial(_at_leader, load=application_loads.MULTI)},
}
_NO_RATE_ROW = ("latency", "one-latency", "steady", "pause", "memory-", "spread-", "zones-")  # prefixes of loads


def compare(loads: dict[str, Load], start: Start, this: Checkout, other: Checkout, starts: int, pairs: int) -> None:
    """Print a line for each figure of each load."""
    samples: dict[tuple[str, str], tuple[list[float], list[float]]] = defaultdict(lambda: ([], []))
    before = processor_time()
    for first in range(starts):
        with contextlib.ExitStack() as stack:
            servers = {side: stack.enter_context(start((this, other)[side])) for side in _sides(first)}
            if this.founder is not None and is_finalized(servers[0]):
                raise BenchmarkError(f"{other.tree} has the level of this tree, so there is nothing to finalize")
            for name, load in loads.items():
                for side in [side for pair in range(pairs) for side in _sides(first + pair)]:
                    for unit, figure in load(servers[side], TURN).items():
                        samples[name, unit][side].append(figure)
    for (name, unit), (ours, theirs) in samples.items():
        ratios = [a / b if unit.endswith("/s") else b / a for a, b in zip(ours, theirs, strict=True)]
        low, middle, high = statistics.quantiles(ratios, method="inclusive")
        of_starts = " ".join(f"{statistics.median(ratios[at : at + pairs]):.2f}" for at in range(0, len(ratios), pairs))
        print(
            f"{name:18} {statistics.median(ours):12,.0f} against {statistics.median(theirs):12,.0f} {unit:14}"
            f" {middle:.2f} ({low:.2f} to {high:.2f}), starts {of_starts}, steal {steal_since(before):.1f} %",
            flush=True,
        )


def _sides(turn: int) -> tuple[int, int]:
    return turn % 2, 1 - turn % 2


def main() -> None:
    known = [name for loads in LOADS.values() for name in loads]
    parser = argparse.ArgumentParser(prog="benchmarks.against", description=__doc__)
    parser.add_argument("checkout", type=Path)
    parser.add_argument("loads", nargs="*", metavar="LOAD", default=known, help=", ".join(known))
    parser.add_argument("--rates", action="store_true", help="only the loads of throughput, with the default settings")
    parser.add_argument("--starts", type=int, default=2, help="how often the servers are started")
    parser.add_argument("--pairs", type=int, default=TURN.pairs, help="after each start; at least 2")
    parser.add_argument("--set", action="append", default=[], metavar="NAME=VALUE", help="for the other's nodes")
    parser.add_argument("--unfinalized", action="store_true", help="run this tree at the level of the other")
    options = parser.parse_intermixed_args()
    if not Checkout(options.checkout).is_built:
        parser.error(f"{options.checkout} is not a built checkout: run `make optimised` there")
    if options.starts < 1 or options.pairs < 2 or not set(options.loads) <= set(known):
        parser.error(f"it takes a start and two pairs or more, of these loads: {', '.join(known)}")
    if not all("=" in variable for variable in options.set):
        parser.error("--set takes a variable of the environment, such as RIVERBUS_JOURNAL_SIZE=0")
    other = Checkout(options.checkout.resolve(), tuple(options.set))
    this = replace(THIS, founder=other) if options.unfinalized else THIS
    names = [name for name in options.loads if not (options.rates and name.startswith(_NO_RATE_ROW))]
    for start, loads in LOADS.items():
        if chosen := {name: loads[name] for name in names if name in loads}:
            compare(chosen, start, this, other, options.starts, options.pairs)


if __name__ == "__main__":
    main()
