"""`python -m benchmarks.applications [ROW ...]`: how fast are the commands that realtime applications send?

tokens, scripts and rooms have 51 writers with one request in flight, 5,000 names picked at random, a reader for each
name on its own connection, and payloads of 200 B. Every message must reach its reader exactly once.

Beside each rate stands what a message costs: the CPU time of all server processes, and the Python calls on the nodes'
main threads. Calls are counted by cProfile without builtins, in a short pass after the timed one.

This command writes no files. Exit code 1: a row has an error or is below its floor.
"""

from __future__ import annotations

import argparse
import signal
import statistics
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, replace
from functools import partial

from rich.table import Table

from benchmarks import application_loads as loads
from benchmarks import guards, options, peers, terminal
from benchmarks.costs import Profiler, cpu_seconds, print_profile
from benchmarks.harness import Budget, Row, Sample, Samples, interleave, scratch_directory
from benchmarks.labels import DURABLE_REDIS
from benchmarks.peers import CENTRIFUGO, DURABLE_STREAMS, NATS, REDIS, THIS, VALKEY_SYNCED, Checkout, Cluster
from benchmarks.results import this_machine
from benchmarks.slowdown import slowed

PROFILE_SECONDS = 0.5
CALLS = "Python calls"
_CPU = ("CPU us", "user us", "generator us")  # per message, in the order of CpuSeconds
_RATE = "rate"
_DURABLE_SECURED_REDIS = "Redis (1 server, synced to disk, TLS)"
_DURABLE_CENTRIFUGO = "Centrifugo (history in Redis, synced to disk)"
_ONE_SHARD = "Riverbus with 1 shard"
_AT_LEADER = "Riverbus with all clients at the leader"
_BY_XREAD = "Riverbus with readers in XREAD BLOCK"
_OWN_VARIANTS = (_ONE_SHARD, _AT_LEADER, _BY_XREAD)

Start = Callable[[Checkout], AbstractContextManager[list[Cluster]]]


@contextmanager
def _listed(server: AbstractContextManager[Cluster]) -> Iterator[list[Cluster]]:
    with server as started:
        yield [started]


def _redis(is_durable: bool, is_secured: bool = False) -> Start:
    return lambda _: _listed(peers.redis_node(is_durable=is_durable, is_secured=is_secured))


@contextmanager
def _durable_centrifugo(_: Checkout) -> Iterator[list[Cluster]]:
    with peers.redis_node(is_durable=True) as redis, peers.centrifugo_with_history(redis) as server:
        yield [server]


def _one_node(checkout: Checkout, is_secured: bool = False) -> AbstractContextManager[list[Cluster]]:
    return _listed(peers.riverbus_node(checkout=checkout, is_secured=is_secured))


_secured_node = partial(_one_node, is_secured=True)
_three_nodes = partial(peers.riverbus_nodes, "")
_eight_shards = partial(_three_nodes, shards=8)
_PEERS: dict[str, Start] = {
    DURABLE_REDIS: _redis(is_durable=True),
    REDIS: _redis(is_durable=False),
    _DURABLE_SECURED_REDIS: _redis(is_durable=True, is_secured=True),
    VALKEY_SYNCED: lambda _: _listed(peers.valkey_with_replicas()),
    NATS: lambda _: _listed(peers.nats_cluster(NATS, republishes=True)),
    CENTRIFUGO: lambda _: _listed(peers.centrifugo()),
    _DURABLE_CENTRIFUGO: _durable_centrifugo,
    DURABLE_STREAMS: lambda _: _listed(peers.durable_streams()),
    _BY_XREAD: _one_node,
    _ONE_SHARD: _three_nodes,
    _AT_LEADER: _three_nodes,
}


@dataclass(frozen=True, slots=True)
class Case:
    text: str
    load: loads.Load
    aim: float
    peer: str = DURABLE_REDIS
    start: Start = _one_node
    peer_load: loads.Load | None = None  # if it differs
    unit: str = "messages/s"


@dataclass(frozen=True, slots=True)
class MemoryCase:
    text: str
    bytes_of: Callable[[Cluster, Budget], float]
    aim: float
    peer: str = REDIS


AnyCase = Case | MemoryCase


def _job_queue(name: str, aim: float = 0.7) -> Case:
    text = f"The job queue {name} runs empty jobs, 20 at a time, on 3 nodes"
    return Case(text, loads.JobQueue(name.lower()), aim, start=_three_nodes, unit="jobs/s")


TOKENS = "51 writers append to 5,000 streams (XADD and EXPIRE), each with a waiting reader"
SCRIPTS = "51 clients run a Lua script that stores and publishes a message"
QUEUE = "a job queue's Lua script of 10 commands"
MULTI = "50 clients send transactions of four writes"
ROOMS = "51 clients publish to 5,000 channels with one subscriber each"
SET = "50 clients set expiring keys"
_SECURED = "with TLS and access control"
_EVENTS = "16 clients publish events by HTTP to 3 nodes, without subscribers"
_requests = partial(Case, unit="requests/s")

CASES: dict[str, AnyCase] = {
    "tokens": Case(f"{TOKENS}, on 1 node", loads.TOKENS, 1.4),
    "tokens-tls": Case(f"{TOKENS}, on 1 node {_SECURED}", loads.TOKENS, 1.3, _DURABLE_SECURED_REDIS, _secured_node),
    "tokens-http": Case(
        f"{TOKENS} that uses HTTP, on 1 node", loads.TOKENS_TO_HTTP, 1, _BY_XREAD, peer_load=loads.TOKENS_TO_XREAD
    ),
    "appends-http": Case(
        "51 writers append by HTTP to 1,000 streams, each with a live reader, on 1 node",
        loads.HTTP_APPENDS,
        0.8,
        DURABLE_STREAMS,
    ),
    "scripts": Case(f"{SCRIPTS}, on 1 node", loads.SCRIPTS, 0.5),
    "queue-lone": _requests(f"1 client runs {QUEUE}, on 1 node", loads.LONE_QUEUE, 0.6),
    "queue": _requests(f"50 clients run {QUEUE}, on 1 node", loads.QUEUE, 0.45),
    "queue-tls": _requests(
        f"50 clients run {QUEUE}, on 1 node {_SECURED}", loads.QUEUE, 0.45, _DURABLE_SECURED_REDIS, _secured_node
    ),
    "queue-spread": _requests(
        f"50 clients, spread over 3 nodes, run {QUEUE}",
        loads.QUEUE,
        0.9,
        _AT_LEADER,
        _three_nodes,
        loads.at_leader(loads.QUEUE),
    ),
    "bullmq": _job_queue("BullMQ", 0.3),
    "bull": _job_queue("Bull"),
    "asynq": _job_queue("asynq"),
    "multi": _requests(f"{MULTI}, on 1 node", loads.MULTI, 0.35),
    "rooms": Case(f"{ROOMS}, on 1 node", loads.ROOMS, 0.9, REDIS),
    "rooms-cluster": Case(f"{ROOMS}, on 3 nodes", loads.ROOMS, 2.5, NATS, _three_nodes),
    "rooms-shards": Case(f"{ROOMS}, on 3 nodes with 8 shards", loads.ROOMS, 0.8, _ONE_SHARD, _eight_shards),
    "set": _requests(f"{SET}, one command at a time, on 1 node", loads.SET, 1.2),
    "get": _requests("50 clients read keys, one GET at a time, on 1 node", loads.GET, 1),
    "set-pipelined": _requests(f"{SET} in pipelines of 64 commands, on 1 node", loads.SET_PIPELINED, 0.5),
    "groups": Case(
        "50 consumer groups read and acknowledge one entry at a time, on 3 nodes", loads.groups, 1, start=_three_nodes
    ),
    "events": Case(_EVENTS, loads.events, 0.7, CENTRIFUGO, _three_nodes),
    "events-stored": Case(
        f"{_EVENTS}, while the peer also stores them", loads.events, 1, _DURABLE_CENTRIFUGO, _three_nodes
    ),
    "centrifugo": Case("Centrifugo publishes events, and stores their history on 1 node", loads.centrifugo, 0.5),
    "hash-memory": MemoryCase("Memory per hash of 4 short fields", loads.bytes_per_hash, 0.5),
}
# Other rows show the same costs, so these run only if they are named. same_promise.py has the first four.
_ON_REQUEST = ("set", "multi", "scripts", "queue", "queue-tls", "queue-spread", "tokens-http", "bull", "centrifugo")
RECORDED = [name for name in CASES if name not in _ON_REQUEST]


def measure(budget: Budget) -> list[Row]:
    return _with_mean([compare(name, CASES[name], budget) for name in RECORDED])


def _with_mean(rows: list[Row]) -> list[Row]:
    """Adds the row that judges all rates together. A slower Riverbus would not show where it is its own peer."""
    rates = [row for row in rows if row.is_more_better and row.kind == "peer"]
    mean = guards.mean_row(rates, this_machine()["cpu"])
    return rows if mean is None else [*rows, mean]


def _slowed(case: AnyCase) -> AnyCase:
    if isinstance(case, MemoryCase):
        return case
    return replace(case, load=partial(slowed, case.load), peer_load=case.peer_load or case.load)


def compare(
    key: str,
    case: AnyCase,
    budget: Budget,
    checkout: Checkout = THIS,
    *,
    has_peer: bool = True,
    shows_profile: bool = False,
) -> Row:
    """The row of one case. Without its peer, it is not judged."""
    peer_names = [case.peer] if has_peer else []
    if isinstance(case, MemoryCase):
        row = _memory_row(case, budget, checkout, peer_names)
    else:
        row = _rate_row(case, budget, checkout, peer_names, shows_profile)
    row = replace(row, key=key, kind="reference" if case.peer in _OWN_VARIANTS else "peer")
    return replace(row, aim=case.aim) if has_peer else replace(row, peer_name="")


def _memory_row(case: MemoryCase, budget: Budget, checkout: Checkout, peer_names: list[str]) -> Row:
    def sample(start: Start) -> dict[str, float]:
        with start(checkout) as [server]:
            return {"bytes": case.bytes_of(server, budget)}

    once = replace(budget, pairs=1, steal_max=100)  # noise does not change it
    pairs = interleave(partial(sample, _one_node), lambda name: sample(_PEERS[name]), peer_names, once)
    pairs.peers.setdefault(case.peer, Samples())
    return pairs.fill(Row("applications", case.text, "B", case.peer, is_more_better=False), "bytes")


def _rate_row(case: Case, budget: Budget, checkout: Checkout, peer_names: list[str], shows_profile: bool) -> Row:
    """Its details are the costs per message."""
    costs: dict[str, object] = {}

    def ours() -> dict[str, float]:
        with scratch_directory() as directory:
            profiler = Profiler(directory)
            with case.start(profiler.attached_to(checkout)) as nodes, case.load(nodes, budget) as run:
                figures = _timed(run, budget)
                if CALLS not in costs:
                    with profiler.recording([node.pid for node in nodes]) as functions:
                        messages = run(min(budget.seconds, PROFILE_SECONDS)).messages
                    costs[CALLS] = sum(function.calls for function in functions) / messages
                    if shows_profile:
                        print_profile(functions, messages)
        return figures

    def peer(name: str) -> dict[str, float]:
        with _PEERS[name](checkout) as servers, (case.peer_load or case.load)(servers, budget) as run:
            return _timed(run, budget)

    pairs = interleave(ours, peer, peer_names, budget)
    for prefix, samples in (("", pairs.ours), ("peer's ", pairs.peers.setdefault(case.peer, Samples()))):
        costs |= {prefix + name: statistics.median(samples[name]) for name in _CPU if name in samples}
    return pairs.fill(Row("applications", case.text, case.unit, case.peer, details=costs), _RATE)


def _timed(run: loads.Run, budget: Budget) -> dict[str, float]:
    run(budget.warmup_seconds)
    sample = Sample()
    with sample.period():
        before = cpu_seconds()
        result = run(budget.seconds)
        spent = zip(_CPU, before, cpu_seconds(), strict=True)
        sample |= {_RATE: result.rate} | {name: (end - start) * 1e6 / result.messages for name, start, end in spent}
    return sample


def _costs_table(rows: dict[str, Row]) -> Table:
    columns = dict.fromkeys(name for row in rows.values() for name in row.details)
    table = Table("per message", show_edge=False)
    for column in columns:
        table.add_column(column, justify="right")
    for name, row in rows.items():
        if row.details:
            table.add_row(
                name, *(f"{row.details[column]:,.1f}" if column in row.details else "-" for column in columns)
            )
    return table


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="benchmarks.applications", description=__doc__)
    parser.add_argument("--profile", action="store_true", help="print the nodes' profile for each row")
    parser.add_argument("--slowed", action="store_true", help="plant a slowdown of a third, which should fail")
    given, budget, checkout = options.parse(parser, CASES, arguments)
    console = terminal.new_console()
    rows: dict[str, Row] = {}
    try:
        for name in given.rows or RECORDED:
            console.print(f"measuring {name}")
            case = _slowed(CASES[name]) if given.slowed else CASES[name]
            rows[name] = compare(name, case, budget, checkout, has_peer=not given.no_peer, shows_profile=given.profile)
    finally:
        judged = _with_mean([guards.guarded(row) for row in rows.values()])
        terminal.show(judged, console)
        console.print("", _costs_table(rows))
    return 1 if any(row.fails(budget) for row in judged) else 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # leave every `with`: the servers stop
    sys.exit(main())
