"""Measures the hit rate of `allkeys-lru` under skewed reads, beside a Redis that holds as many keys.

    .venv/bin/python -m benchmarks.cache

A client reads a batch of keys, and sets those that it missed. Its batches go to the three nodes in turn. Redis gets the
same batches at the same pace, because its LRU counts whole seconds and would suffer from a faster run. Two models give
the scale: an exact LRU, and a FIFO, which is what an LRU becomes if it does not learn of reads.
"""

from __future__ import annotations

import argparse
import random
import time
from collections import OrderedDict
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import cycle
from statistics import mean
from typing import NamedTuple

from redis import Redis

from benchmarks.peers import redis_node, riverbus_cluster

KEYS = 100_000
SKEW = 0.99
BATCH = 50
# Each new command would get a histogram of latencies, which counts in maxmemory.
REDIS_FLAGS = "--maxmemory-policy", "allkeys-lru", "--latency-tracking", "no"


class Load(NamedTuple):
    reads: int = 60_000
    per_second: int = 2_000
    value_bytes: int = 1_000
    budget_mib: int = 8


class Result(NamedTuple):
    hit_rate: float
    keys: int  # that the cache held, on average
    seconds: float


Batch = list[str]
Cache = Callable[[Batch], tuple[int, int]]  # reads a batch, and returns its misses and the number of keys held


def name_of(rank: int) -> str:
    return f"page:{rank:06}"


def zipf_batches(reads: int) -> list[Batch]:
    weights = [rank**-SKEW for rank in range(1, KEYS + 1)]
    names = [name_of(rank) for rank in random.Random(1).choices(range(KEYS), weights, k=reads)]
    return [names[start : start + BATCH] for start in range(0, reads, BATCH)]


def read_at_server(client: Redis, value: bytes, batch: Batch) -> tuple[int, int]:
    pipeline = client.pipeline(transaction=False)
    for name in batch:
        pipeline.get(name)
    *values, held = pipeline.dbsize().execute()
    missed = [name for name, found in zip(batch, values, strict=True) if found is None]
    for name in missed:
        pipeline.set(name, value)
    pipeline.execute()
    return len(missed), held


class Model:
    def __init__(self, capacity: int, counts_reads: bool) -> None:
        self._capacity = capacity
        self._counts_reads = counts_reads
        self._names: OrderedDict[str, None] = OrderedDict()

    def read(self, batch: Batch) -> tuple[int, int]:
        misses = sum(name not in self._names for name in batch)
        for name in batch:
            self._names.setdefault(name)
            if self._counts_reads:
                self._names.move_to_end(name)
        while len(self._names) > self._capacity:
            self._names.popitem(last=False)
        return misses, len(self._names)


def replay(batches: list[Batch], nodes: Sequence[Cache], seconds: float = 0) -> Result:
    """Spreads the batches over the nodes, and over at least this time. The first half only warms the cache."""
    began = time.monotonic()
    outcomes = []
    for number, (batch, read) in enumerate(zip(batches, cycle(nodes))):
        due = began + seconds * number / len(batches)
        time.sleep(max(0, due - time.monotonic()))
        outcomes.append((len(batch), *read(batch)))
    reads, misses, held = zip(*outcomes[len(outcomes) // 2 :], strict=True)
    return Result(1 - sum(misses) / sum(reads), round(mean(held)), time.monotonic() - began)


def at_riverbus(batches: list[Batch], load: Load) -> Result:
    config = f'[limits]\nretained = "{load.budget_mib}MiB"\n[eviction]\npolicy = "allkeys-lru"\n'
    with riverbus_cluster(config=config) as cluster, ExitStack() as stack:
        clients = [stack.enter_context(Redis("127.0.0.1", port)) for port in cluster.all]
        nodes = [partial(read_at_server, client, bytes(load.value_bytes)) for client in clients]
        return replay(batches, nodes, load.reads / load.per_second)


def at_redis(batches: list[Batch], load: Load, ours: Result) -> Result:
    with redis_node(flags=REDIS_FLAGS) as node, Redis("127.0.0.1", node.leader) as client:
        read = partial(read_at_server, client, bytes(load.value_bytes))
        for rank in range(ours.keys):
            read([name_of(rank)])
        client.config_set("maxmemory", client.info("memory")["used_memory"])
        client.flushall()
        return replay(batches, [read], ours.seconds)


def run(load: Load) -> dict[str, Result]:
    batches = zipf_batches(load.reads)
    ours = at_riverbus(batches, load)
    return {
        "Riverbus": ours,
        "Redis": at_redis(batches, load, ours),
        "exact LRU": replay(batches, [Model(ours.keys, counts_reads=True).read]),
        "FIFO": replay(batches, [Model(ours.keys, counts_reads=False).read]),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name, default in Load()._asdict().items():
        parser.add_argument(f"--{name.replace('_', '-')}", type=int, default=default, help="(%(default)s)")
    load = Load(**vars(parser.parse_args()))
    if min(load) < 1:
        parser.error(f"each option must be at least 1, not {min(load)}")
    for name, result in run(load).items():
        print(f"{name:10} {result.hit_rate:6.1%} hits  {result.keys:7,} keys  {result.seconds:5.1f} s")


if __name__ == "__main__":
    main()
