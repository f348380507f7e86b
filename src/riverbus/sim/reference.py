"""A replica of each shard that applies every committed entry, and never flushes or evicts: what D1 compares with."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import NamedTuple

import msgspec
from xxhash import xxh3_64_intdigest

from riverbus._native import ENTRY_NORMAL, Excerpt, Log
from riverbus.commands import Sweep
from riverbus.core.consensus.shard import BOOTSTRAP_INDEX
from riverbus.core.model.rules import UNLIMITED, Rules
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.state.machine import StateMachine
from riverbus.messages import ID_MIN, EntryRun

_ENTRIES_PER_COMPARISON = 256


class Erasure(NamedTuple):
    """No tree may have these bytes once a node has cleaned its disk up to the entry."""

    shard: int
    entry: int
    values: list[bytes]


def contents_of(machine: StateMachine) -> dict[bytes, int]:
    """A digest of each disk channel, with its key and its messages. The running hash covers few stored messages."""
    found = {}
    for channel in machine.catalog.scan(0, PARTITIONS):
        runs = Excerpt(channel, ID_MIN, UNLIMITED, UNLIMITED).runs(EntryRun)
        ids = channel.first_id, channel.last_id, channel.dropped_id
        state = ids, channel.length, channel.added, machine.catalog.keys.encode(channel), runs
        found[channel.name] = xxh3_64_intdigest(msgspec.msgpack.encode(state))
    return found


class Reference:
    def __init__(self) -> None:
        self.machines: dict[int, StateMachine] = defaultdict(lambda: StateMachine(Rules(), BOOTSTRAP_INDEX))
        self.contents: dict[tuple[int, int], dict[bytes, int]] = {}  # by shard and index, for some entries
        self.erasures: list[Erasure] = []
        self.moved_bytes_max = 0  # the most that one sweep has handed from memory to the disk
        self.on_applied: Callable[[int], None] = lambda shard: None

    def follow(self, shard: int, index: int, log: Log) -> bytes | None:
        """A node has applied a committed entry. If it is the first, this returns the hash that it must have."""
        machine = self.machines[shard]
        if index <= machine.applied_index:
            return None
        assert index == machine.applied_index + 1, f"no node has applied entry {index - 1} of shard {shard}"
        _, kind, data = log.entry(shard, index)
        before = machine.catalog.unwritten_bytes
        applied = machine.apply(index, data if kind == ENTRY_NORMAL else b"")
        if any(type(op) is Sweep for batch in applied.results for op in batch.ops):
            self.moved_bytes_max = max(self.moved_bytes_max, machine.catalog.unwritten_bytes - before)
        if not index % _ENTRIES_PER_COMPARISON:
            self.contents[shard, index] = contents_of(machine)
        self.on_applied(shard)
        return machine.running_hash

    def free(self) -> None:
        for machine in self.machines.values():
            while machine.release_some():
                pass
