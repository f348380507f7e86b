"""This node's copy of the subscriber counts of other processes, which PUBLISH includes in its reply.

Each remote process has its own `CountTable`, so that all of its counts can be dropped at once when the process goes
away. cluster/subscriber_counts.py updates the tables of peer nodes, and feeds/cursor.py maintains the tables of workers
and edges.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import TypeAlias

from riverbus import limits
from riverbus._native import GlobIndex, SplitDict
from riverbus.core.loop.steps import Task, slices
from riverbus.core.model.glob import specials_cost

NAME_COST = 128  # the bytes that a count takes, without its name
PATTERN_COST = 1500  # the same for a pattern, with its entry in the index
_PATTERN_US = 30

Tables: TypeAlias = dict[str, SplitDict[int]]  # subscribers by space and name; never 0
Count: TypeAlias = tuple[str, bytes, int]  # space, name, subscribers


def cost_of(space: str, name: bytes) -> int:
    """Returns about how many bytes it takes to store a peer's subscriber count for this channel or pattern."""
    return PATTERN_COST + 2 * len(name) + specials_cost(name) if space == "pattern" else NAME_COST + len(name)


class CountedPatterns:
    """The patterns of some `CountTable`s. Each is compiled once, however many of them have it."""

    def __init__(self) -> None:
        self.index = GlobIndex[bytes](cached_max=limits.PATTERN_CACHE_CHANNELS_MAX)
        self.matching = self.index.matching
        self.holders = Counter[bytes]()  # by pattern: the tables that have it, also those that are being freed

    def hold(self, pattern: bytes) -> None:
        self.holders[pattern] += 1
        self.index.add(pattern, pattern)

    def release(self, pattern: bytes) -> None:
        self.holders[pattern] -= 1
        if not self.holders[pattern]:
            del self.holders[pattern]
            self.index.remove(pattern)


class CountTable:
    """The subscribers of one peer or gateway, and the memory that they take here."""

    def __init__(self, spaces: Iterable[str], patterns: CountedPatterns) -> None:
        self.tables: Tables = {space: SplitDict() for space in spaces}
        self.patterns = patterns
        self.held_bytes = 0

    def __len__(self) -> int:
        return sum(map(len, self.tables.values()))

    def put(self, space: str, name: bytes, count: int) -> int:
        """Sets the number of a name's subscribers, and returns by how much it has grown."""
        table = self.tables[space]
        before = table.get(name, 0)
        if count and not before:
            self._add(space, name)
        elif before and not count:
            self._remove(space, name)
        if count:
            table[name] = count
        return count - before

    def _add(self, space: str, name: bytes) -> None:
        self.held_bytes += cost_of(space, name)
        if space == "pattern":
            self.patterns.hold(name)

    def _remove(self, space: str, name: bytes) -> None:
        del self.tables[space][name]
        self.held_bytes -= cost_of(space, name)
        if space == "pattern":
            self.patterns.release(name)


class RemoteCounts:
    """The counts of all peers. A name that does not fit the budget is left out, and its peer is marked as `partial`."""

    def __init__(self) -> None:
        self.budget_bytes = limits.CLIENT_MEMORY_BYTES_DEFAULT // limits.REMOTE_COUNTS_PART
        self.by_peer: dict[int, CountTable] = {}
        self.tables: dict[int, Tables] = {}  # of those
        self.partial: set[int] = set()  # peers that have subscriptions which are missing here
        self.patterns = CountedPatterns()

    @property
    def held_bytes(self) -> int:
        return sum([each.held_bytes for each in self.by_peer.values()])

    def update(self, peer: int, counts: Iterable[Count]) -> int:
        """Stores a peer's counts. Returns the cost of the last name that was left out, or 0 if all fit."""
        if (table := self.by_peer.get(peer)) is None:
            table = self.by_peer[peer] = CountTable(("channel", "pattern", "shard", "bus"), self.patterns)
            self.tables[peer] = table.tables
        held_by_others = self.held_bytes - table.held_bytes
        share = self.budget_bytes - held_by_others
        left_out = 0
        for space, name, count in counts:
            is_new = count and name not in table.tables[space]
            if is_new:
                cost = cost_of(space, name)
                if table.held_bytes + cost > share:
                    left_out = cost
                    self.partial.add(peer)
                    continue
            table.put(space, name, count)
        return left_out

    def drop(self, peer: int) -> Task[None] | None:
        """Stops counting a peer's subscribers. Returns the task that frees their memory, if there were any."""
        self.partial.discard(peer)
        tables = self.tables.pop(peer, {})
        return self._free(tables) if self.by_peer.pop(peer, None) else None

    def _free(self, tables: Tables) -> Task[None]:
        for pattern in tables["pattern"]:
            self.patterns.release(pattern)
            yield _PATTERN_US
        for table in tables.values():
            for some in slices(table):
                for name in some:
                    del table[name]
                yield 1 + len(some) // 2

    def invariants(self) -> None:
        assert self.partial <= self.tables.keys() == self.by_peer.keys()
        assert len(self.patterns.index) == len(self.patterns.holders)
        for peer, tables in self.tables.items():
            held_bytes = sum(cost_of(space, name) for space, table in tables.items() for name in table)
            assert self.by_peer[peer].held_bytes == held_bytes
            assert set(tables["pattern"]) <= self.patterns.holders.keys()
