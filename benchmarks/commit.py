"""`python -m benchmarks.commit [WRITERS ...]`: where does the time of an entry go, turn by turn?

Three nodes run under the load "rooms" of applications.py. Its writers wait for their replies, and are spread over all
nodes. All figures are for one entry. The time of a process includes the thread that writes its log.
"""

from __future__ import annotations

import argparse
import os
import signal
import time
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import msgspec

from benchmarks.application_loads import ROOMS
from benchmarks.commit_turns import KINDS, Counts
from benchmarks.costs import process_seconds
from benchmarks.harness import FULL, START_SECONDS_MAX, BenchmarkError, Budget, scratch_directory
from benchmarks.peers import THIS, TREE, Checkout, riverbus_nodes


class Sample(NamedTuple):
    """The lists have an item for each node, the leader first."""

    writes: int
    counts: list[Counts]
    process_s: list[float]


def measure(writers: int, budget: Budget, checkout: Checkout = THIS) -> Sample:
    with scratch_directory() as directory:
        counted = replace(
            checkout,
            variables=(f"PYTHONPATH={checkout.tree / 'src'}:{TREE}", *checkout.variables),
            program=("-m", "benchmarks.commit_turns", str(directory)),
        )
        with riverbus_nodes(checkout=counted) as nodes, replace(ROOMS, writers=writers)(nodes, budget) as run:
            run(budget.warmup_seconds)
            for node in nodes:
                _take_counts(directory, node.pid)
            before = {node.pid: process_seconds(node.pid) for node in nodes}
            writes = run(budget.seconds).messages
            spent = [process_seconds(pid) - seconds for pid, seconds in before.items()]
            return Sample(writes, [_take_counts(directory, node.pid) for node in nodes], spent)


def _take_counts(directory: Path, pid: int) -> Counts:
    """Returns what a node has counted since the last call."""
    path = directory / str(pid)
    path.unlink(missing_ok=True)
    os.kill(pid, signal.SIGUSR1)
    until = time.monotonic() + START_SECONDS_MAX
    while not path.exists():
        if time.monotonic() > until:
            raise BenchmarkError("a node did not report its turns")
        time.sleep(0.01)
    return msgspec.json.decode(path.read_bytes(), type=Counts)


def show(sample: Sample) -> None:
    entries = sample.counts[0].entries

    def cell(counts: Counts, *kinds: str) -> str:
        turns = sum(counts.turns[kind] for kind in kinds) / entries
        took_us = sum(counts.seconds[kind] for kind in kinds) * 1e6 / entries
        return f"{turns:8.2f} {took_us:6.0f}"

    print(f"{sample.writes / entries:.1f} writes in an entry. Turns and us at the leader, and at each follower:")
    for kind in KINDS:
        print(f"  {kind:40}", *(cell(counts, kind) for counts in sample.counts))
    print(f"  {'the main thread':40}", *(cell(counts, *KINDS) for counts in sample.counts))
    print(f"  {'the process':40}", *(f"{seconds * 1e6 / entries:15.0f}" for seconds in sample.process_s))


def main() -> None:
    parser = argparse.ArgumentParser(prog="benchmarks.commit", description=__doc__)
    parser.add_argument("writers", nargs="*", type=int, default=[3, ROOMS.writers])
    for writers in parser.parse_args().writers:
        print(f"{writers} writers")
        show(measure(writers, FULL))


if __name__ == "__main__":
    main()
