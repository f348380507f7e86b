"""What do a million presence members cost? docs/benchmarks/presence.md has the method and the results.

python -m benchmarks.presence state [--members N] [--room N]     one state: memory, and the longest steps
python -m benchmarks.presence cluster [--members N] [--room N]   three nodes and edges, of which two are killed
python -m benchmarks.presence rate [--against CHECKOUT]          few members, beside the release before
"""

from __future__ import annotations

import argparse
import asyncio
import os
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeVar

from benchmarks.harness import BenchmarkError
from benchmarks.pages import resident_bytes
from benchmarks.peers import TREE, Checkout
from benchmarks.presence_cluster import EDGE_MEMBERS, Crowd, compare_rates, measure_cluster
from riverbus import limits, system
from riverbus.commands import COUNTS, LevelSet, PresenceMember, PresenceUpdate
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.rules import Rules
from riverbus.core.state.entries import encode_batch, encode_entry
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.restore import Restore
from riverbus.runtime import collector

RULES = Rules(shard_bytes_max=4 << 30)
Made = TypeVar("Made")


class TimedState:
    """A shard's state, and the processor time of each step by its kind."""

    def __init__(self) -> None:
        self.machine = StateMachine(RULES)
        self.machine.apply(1, encode_entry(1, [encode_batch(1, 0, [LevelSet(LEVEL)])]))
        self.seconds: defaultdict[str, list[float]] = defaultdict(list)

    def timed(self, kind: str, step: Callable[..., Made], *arguments: object) -> Made:
        began = time.thread_time()
        made = step(*arguments)
        self.seconds[kind].append(time.thread_time() - began)
        return made

    def apply(self, kind: str, update: PresenceUpdate) -> None:
        entry = encode_entry(1, [encode_batch(1, 0, [update])])
        self.timed(kind, self.machine.apply, self.machine.applied_index + 1, entry)

    def remove_some(self, kind: str, origin: int) -> bool:
        gone = self.machine.keyspace.tables.presence.held_by(origin, limits.MEMBER_CHANGES_MAX)
        if gone:
            self.apply(kind, PresenceUpdate(origin, gone=tuple(gone)))
        return bool(gone)


def arrivals(crowd: Crowd) -> Iterator[PresenceUpdate]:
    """Yields the updates of all edges in turn. Each room has a subscriber count, so that table grows too."""
    for start in range(0, len(crowd.users_at(0)), limits.MEMBER_CHANGES_MAX):
        for edge in range(crowd.edges):
            users = crowd.users_at(edge)[start : start + limits.MEMBER_CHANGES_MAX]
            yield PresenceUpdate(edge, tuple(PresenceMember(*crowd.stored(user), COUNTS) for user in users))


def measure_state(crowd: Crowd) -> None:
    state = TimedState()
    before = resident_bytes(os.getpid())
    for update in arrivals(crowd):
        state.apply("join", update)
    resident, charged = resident_bytes(os.getpid()) - before, state.machine.keyspace.tables.presence.memory
    print(f"a member: {resident // crowd.members} B resident, {charged // crowd.members} B charged")
    writer, restore = state.timed("begin a snapshot", state.machine.begin_snapshot), Restore(RULES)
    while (framed := state.timed("write a slice", writer.next_slice, limits.SNAPSHOT_CHUNK_BYTES)) is not None:
        state.timed("load a slice", restore.feed, framed)
        state.remove_some("remove an edge's members during the snapshot", 0)
    restored = state.timed("load a slice", restore.finish)
    if restored.keyspace.tables.presence.count != crowd.members:
        raise BenchmarkError(f"the snapshot has {restored.keyspace.tables.presence.count:,} members")
    del writer
    while state.timed("free the old state", state.machine.release_some):
        pass
    state.timed("free the old state", setattr, state, "machine", restored)
    while state.remove_some("remove an edge's members", 1):
        pass
    for kind, seconds in state.seconds.items():
        mean_ms = 1000 * sum(seconds) / len(seconds)
        print(f"{kind}: {len(seconds):,} steps, mean {mean_ms:.1f} ms, longest {1000 * max(seconds):.1f} ms")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", choices=("state", "cluster", "rate"))
    parser.add_argument("--members", type=int, default=1_000_000)
    parser.add_argument("--room", type=int, default=1, help="the members of each room")
    parser.add_argument("--edges", type=int, help="edges with WebSockets; the other members are written without any")
    parser.add_argument("--against", type=Path, default=TREE / ".venv-previous")
    options = parser.parse_args()
    crowd = Crowd(options.members, options.room, edges=max(2, options.members // EDGE_MEMBERS))
    system.merge_freed_blocks()  # these two as in a node
    collector.settle()
    if options.what == "state":
        measure_state(crowd)
    elif options.what == "cluster":
        asyncio.run(measure_cluster(crowd, min(options.edges or crowd.edges, crowd.edges)))
    else:
        asyncio.run(compare_rates(Checkout(options.against)))


if __name__ == "__main__":
    main()
