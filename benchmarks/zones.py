"""`python -m benchmarks.zones [ROW ...]`: how fast is a program with one connection, if the nodes are in three zones?

A round trip between servers takes 1 ms more than on loopback, and so does a flush. Clients are beside the leader.
The servers are started once for each round of pairs, in which all rows take their turns.

This command writes no files.
Exit code 1: a row has an error or is below its floor.
"""

from __future__ import annotations

import argparse
import signal
import statistics
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Literal

from benchmarks import guards, labels, options, peers, terminal
from benchmarks import zone_loads as loads
from benchmarks.application_loads import JobQueue, Load
from benchmarks.costs import Profiler, print_profile, process_seconds
from benchmarks.distance import network_disk
from benchmarks.harness import Budget, Pairs, Row, Sample, Samples, scratch_directory
from benchmarks.peers import THIS, VALKEY, VALKEY_SYNCED, Checkout, Cluster

RATE, MEAN, P50, P99, CPU = "requests/s", "mean ms", "p50 ms", "p99 ms", "leader's CPU us"
LEASE_READS = "[node]\nlease_reads = true\n"

Start = Callable[[Checkout], AbstractContextManager[Cluster]]


@contextmanager
def three_zones(checkout: Checkout, config: str = "") -> Iterator[Cluster]:
    """Runs three nodes, and yields the leader."""
    with peers.riverbus_nodes(config, checkout, in_zones=True) as nodes:
        yield nodes[0]


@contextmanager
def _at_follower(checkout: Checkout) -> Iterator[Cluster]:
    with peers.riverbus_nodes(checkout=checkout, in_zones=True) as nodes:
        yield nodes[1]


def _under_lease(checkout: Checkout) -> AbstractContextManager[Cluster]:
    return three_zones(checkout, LEASE_READS)


def _single_node(checkout: Checkout) -> AbstractContextManager[Cluster]:
    return peers.riverbus_node(checkout=checkout.with_variables(*network_disk()))


def _valkey_in_zones(_: Checkout) -> AbstractContextManager[Cluster]:
    return peers.valkey_with_replicas(in_zones=True)


def _single_valkey(_: Checkout) -> AbstractContextManager[Cluster]:
    return peers.redis_node(VALKEY, is_durable=True, variables=network_disk())


@dataclass(frozen=True, slots=True)
class Peer:
    """What a case is compared with. `floor` and `aim` bound the ratio, and `kind` is that of the row."""

    name: str
    start: Start
    load: Load
    floor: float | None = None
    aim: float | None = None
    kind: Literal["peer", "reference", "check"] = "peer"


@dataclass(frozen=True, slots=True)
class Case:
    text: str
    load: Load
    peers: tuple[Peer, ...]
    figure: str = RATE
    start: Start = three_zones
    length: float = 0.5  # of its warm-up and sample, as a multiple of the usual
    rate_unit: str = RATE


def _mix(text: str, mix: loads.Mix) -> Case:
    apart = replace(mix, connections=loads.CALLERS)
    own_connections = Peer(_OWN_CONNECTIONS, three_zones, apart, floor=0.8, aim=1.5, kind="check")
    valkey = Peer(VALKEY_SYNCED, _valkey_in_zones, mix.with_waitaof(), floor=0.35, aim=1)
    return Case(f"{_SHARED} {text}", mix, (valkey, own_connections))


def _lone_get(text: str, load: Load, floor: float | None) -> Case:
    single = Peer("Riverbus with 1 node", _single_node, load, floor, aim=1 / 1.1, kind="reference")
    return Case(f"mean time of a single GET with `lease_reads`{text}", load, (single,), MEAN, _under_lease)


_SHARED = f"{loads.CALLERS} callers share one connection, and"
_OWN_CONNECTIONS = "Riverbus with a connection per caller"
_UNCONFIRMED = "Valkey (reads from the primary alone)"

CASES = {
    "web": _mix("mix a rate limiter's script, GET, SET and PUBLISH", loads.WEB),
    "counter": _mix("increment a counter (INCR and PTTL)", loads.COUNTER),
    "multi": _mix("increment a counter in a transaction", loads.MULTI),
    "window": _mix("update a sliding window in a sorted set (four commands)", loads.WINDOW),
    "hash": _mix("read or write the fields of one hash", loads.HASH),
    "set": Case(
        f"{_SHARED} set keys", loads.SET, (Peer(VALKEY_SYNCED, _valkey_in_zones, loads.SET.with_waitaof(), aim=1),)
    ),
    "get": Case(f"{_SHARED} read keys", loads.GET, (Peer(_UNCONFIRMED, _valkey_in_zones, loads.GET),)),
    "get-lone": _lone_get("", loads.LONE_GET, floor=1 / 2),
    "get-lone-writes": _lone_get(
        f", while another client sets {loads.STEADY_WRITES:,} keys/s", loads.lone_get_beside_writes, floor=None
    ),
    "get-follower": Case(
        "mean time of a single GET at a follower",
        loads.LONE_GET,
        (Peer("a GET at the leader", three_zones, loads.LONE_GET, floor=1 / 1.2, kind="check"),),
        MEAN,
        _at_follower,
    ),
    "counter-lone": Case(
        "mean time of a single pipeline of INCR and PTTL",
        replace(loads.COUNTER, callers=1),
        (Peer("a single SET", three_zones, replace(loads.SET, callers=1), floor=1 / 1.2, kind="check"),),
        MEAN,
    ),
    "site": Case(
        f"99th percentile of the response time of an Express site at {loads.SITE_RATE} requests/s",
        loads.site_visitors,
        (Peer("Valkey (1 server, synced to disk)", _single_valkey, loads.site_visitors, floor=1 / 6, aim=1 / 2),),
        P99,
        length=2,
    ),
    "bullmq": Case(
        "the job queue BullMQ runs empty jobs, 20 at a time",
        JobQueue("bullmq"),
        (Peer(VALKEY_SYNCED, _valkey_in_zones, JobQueue("bullmq", with_waitaof=True), aim=1),),
        length=1,
        rate_unit="jobs/s",
    ),
}


def measure(budget: Budget) -> list[Row]:
    return compare(CASES, budget)


def compare(cases: Mapping[str, Case], budget: Budget, checkout: Checkout = THIS) -> list[Row]:
    """Returns a row for each peer of each case, or one row if it has no peers."""
    samples = {case: Pairs(peers={peer.name: Samples() for peer in case.peers}) for case in cases.values()}
    for _ in range(budget.pairs):
        _add_round(samples, budget, checkout)
    return [row for key, case in cases.items() for row in _rows(key, case, samples[case])]


def _add_round(samples: dict[Case, Pairs], budget: Budget, checkout: Checkout) -> None:
    """Takes one sample of each case and peer. A server starts when it is first needed, and idles between its turns."""
    servers: dict[Start, Cluster] = {}

    def take(side: Case | Peer, length: float) -> dict[str, float]:
        if side.start not in servers:
            servers[side.start] = stack.enter_context(side.start(checkout))
        return sample(side.load, servers[side.start], budget, length)

    with ExitStack() as stack:
        for case, pairs in samples.items():
            for peer in case.peers:
                pairs.add(pairs.peers[peer.name], partial(take, peer, case.length), budget)
            pairs.add(pairs.ours, partial(take, case, case.length), budget)


def sample(load: Load, leader: Cluster, budget: Budget, length: float) -> dict[str, float]:
    """Runs the load once, and returns its figures."""
    figures = Sample()
    with load([leader], budget) as run:
        run(budget.warmup_seconds * length)
        with figures.period():
            before = process_seconds(leader.pid)
            result = run(budget.seconds * length)
            figures |= {RATE: result.rate, CPU: (process_seconds(leader.pid) - before) * 1e6 / result.messages}
            if result.times is not None:
                figures |= {MEAN: result.times.mean, P50: result.times.p50, P99: result.times.p99}
    return figures


def _rows(key: str, case: Case, pairs: Pairs) -> Iterator[Row]:
    row = Row("zones", f"3 nodes in 3 zones: {case.text}", case.rate_unit, key=key)
    if case.figure != RATE:
        row = replace(row, unit="ms", is_more_better=False)
    ours = _details(pairs.ours, case.figure, "")
    if not case.peers:
        yield pairs.fill(replace(row, details=ours), case.figure)
    for peer in case.peers:
        details = _details(pairs.peers[peer.name], case.figure, "other side's ")
        if peer is case.peers[0]:
            details = ours | details
        compared = replace(row, peer_name=peer.name, kind=peer.kind, floor=peer.floor, aim=peer.aim, details=details)
        yield pairs.fill(compared, case.figure)


def _details(samples: Samples, figure: str, prefix: str) -> dict[str, object]:
    """Returns the medians that explain a row's figure."""
    names = {RATE: [CPU], MEAN: [P50, P99], P99: [P50, CPU]}[figure]
    return {prefix + name: statistics.median(samples[name]) for name in names if name in samples}


def profile(case: Case, budget: Budget, checkout: Checkout) -> None:
    """Prints the profile of the leader's main thread under this case's load."""
    with scratch_directory() as directory:
        profiler = Profiler(directory)
        with case.start(profiler.attached_to(checkout)) as leader, case.load([leader], budget) as run:
            run(budget.warmup_seconds)
            with profiler.recording([leader.pid]) as functions:
                requests = run(budget.seconds).messages
    calls = sum(function.calls for function in functions)
    print(f"{case.text}: {calls / requests:.1f} Python calls a request at the leader")
    print_profile(functions, requests)


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="benchmarks.zones", description=__doc__)
    parser.add_argument("--profile", action="store_true", help="print only the leader's profile for each row")
    given, budget, checkout = options.parse(parser, CASES, arguments)
    cases = {name: CASES[name] for name in given.rows or CASES}
    if given.profile:
        for case in cases.values():
            profile(case, budget, checkout)
        return 0
    if given.no_peer:
        cases = {name: replace(case, peers=()) for name, case in cases.items()}
    rows = [guards.guarded(row) for row in compare(cases, budget, checkout)]
    terminal.show(rows, terminal.new_console())
    for row in rows:
        print(f"{row.figure}: {labels.details(row)}")
    return 1 if any(row.fails(budget) for row in rows) else 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # leave every `with`: the servers stop
    sys.exit(main())
