"""What it costs to delete all keys of a cache's tag: the processor time of one node beside Redis', and calls of Python.

Run: python -m benchmarks.tags [--keys 100000] [--profile] [part of a name]
"""

from __future__ import annotations

import argparse
import cProfile
import pstats
from collections.abc import Sequence

import redis

from benchmarks.harness import BenchmarkError, process_seconds
from benchmarks.peers import Cluster, redis_node, riverbus_node
from tests.core import tags
from tests.kit.work import Work

COUNTED_KEYS = 10_000  # calls are counted and profiled in this process, which is slow
PROFILED_FUNCTIONS = 40
REPLY_S_MAX = 120


def _send(client: redis.Redis, commands: Sequence[Sequence[bytes]]) -> None:
    pipeline = client.pipeline(transaction=False)
    for words in commands:
        pipeline.execute_command(*words)
    pipeline.execute()


def seconds_to_delete(server: Cluster, shape: str, count: int) -> float:
    """Fills a tag, deletes it, and returns the server's processor time for the deletion."""
    names = tags.names_of(count)
    with redis.Redis("127.0.0.1", server.leader, socket_timeout=REPLY_S_MAX) as client:
        _send(client, tags.filling(names))
        before = process_seconds(server.pid)
        _send(client, tags.SHAPES[shape](names))
        if left := client.dbsize():
            raise BenchmarkError(f"{shape}: all keys must be deleted, but {left} are left")
        return process_seconds(server.pid) - before


def compare(shapes: Sequence[str], count: int) -> None:
    """Prints a row for each shape."""
    with riverbus_node() as ours, redis_node() as peer:
        for shape in shapes:
            ours_s = seconds_to_delete(ours, shape, count)
            peer_s = seconds_to_delete(peer, shape, count)
            tags.delete_in_process(work := Work(), shape, COUNTED_KEYS)
            print(f"{ours_s:5.2f} s, Redis {peer_s:4.2f} s, {work.calls / COUNTED_KEYS:5.1f} calls a key  {shape}")


def profile(shapes: Sequence[str]) -> None:
    for shape in shapes:
        tags.delete_in_process(profiler := cProfile.Profile(), shape, COUNTED_KEYS)
        print(shape)
        pstats.Stats(profiler).strip_dirs().sort_stats("tottime").print_stats(PROFILED_FUNCTIONS)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name", nargs="?", default="")
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--profile", action="store_true", help="show where a node spends the time")
    options = parser.parse_args()
    shapes = [shape for shape in tags.SHAPES if options.name in shape]
    if options.profile:
        profile(shapes)
    else:
        compare(shapes, options.keys)


if __name__ == "__main__":
    main()
