"""This node's copy of the subscriber counts of other nodes, for PUBLISH's reply. cluster/interest.py updates it.

Each peer has its own tables, so that its counts go at once when it does. A pattern is compiled once for all peers.
A name that does not fit the budget is left out, and its peer is marked as `partial`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import TypeAlias

from riverbus import limits
from riverbus.core.delivery.patterns import PatternTable, specials_cost
from riverbus.core.loop.steps import Task
from riverbus.core.model.glob import Glob

NAME_COST = 128  # the bytes that a count takes, without its name
PATTERN_COST = 1500  # the same for a pattern, with its entry in the index
_PATTERN_US = 30

Tables: TypeAlias = dict[str, dict[bytes, int]]  # subscribers by space and name; never 0
Count: TypeAlias = tuple[str, bytes, int]  # space, name, subscribers


def cost_of(space: str, name: bytes) -> int:
    """About how many bytes the copy of a count takes."""
    return PATTERN_COST + 2 * len(name) + specials_cost(name) if space == "pattern" else NAME_COST + len(name)


class RemoteCounts:
    def __init__(self) -> None:
        self.budget_bytes = limits.CLIENT_MEMORY_BYTES_DEFAULT // limits.REMOTE_COUNTS_PART
        self.tables: dict[int, Tables] = {}  # by peer
        self.partial: set[int] = set()  # peers that have subscriptions which are missing here
        self.patterns = PatternTable[bytes]()
        self.globs: dict[bytes, Glob] = {}
        self._holders = Counter[bytes]()  # by pattern: the tables that have it, also those that are being freed
        self._bytes = Counter[int]()  # by peer

    @property
    def held_bytes(self) -> int:
        return self._bytes.total()

    def update(self, peer: int, counts: Iterable[Count]) -> int:
        """Stores a peer's counts. Returns the cost of the last name that was left out, or 0 if all fit."""
        tables = self.tables.setdefault(peer, {"channel": {}, "pattern": {}, "shard": {}, "bus": {}})
        room, added, left_out = self.budget_bytes - self.held_bytes, 0, 0
        for space, name, count in counts:
            table = tables[space]
            if not count:
                if table.pop(name, 0):
                    added -= cost_of(space, name)
                    if space == "pattern":
                        self._release(name)
            elif name in table:
                table[name] = count
            elif added + (cost := cost_of(space, name)) > room:
                left_out = cost
                self.partial.add(peer)
            else:
                table[name] = count
                added += cost
                if space == "pattern":
                    self._hold(name)
        self._bytes[peer] += added
        return left_out

    def drop(self, peer: int) -> Task[None] | None:
        """Stops counting a peer's subscribers. Returns the task that frees their memory, if there were any."""
        self.partial.discard(peer)
        tables = self.tables.pop(peer, {})
        return self._free(tables) if self._bytes.pop(peer, 0) else None

    def _free(self, tables: Tables) -> Task[None]:
        for pattern in tables["pattern"]:
            self._release(pattern)
            yield _PATTERN_US
        for table in tables.values():
            while count := min(len(table), limits.QUANTUM_US):
                for _ in range(count):
                    table.popitem()
                yield 1 + count // 8

    def _hold(self, pattern: bytes) -> None:
        self._holders[pattern] += 1
        if pattern not in self.globs:
            glob = self.globs[pattern] = Glob(pattern)
            self.patterns.add(glob, pattern)

    def _release(self, pattern: bytes) -> None:
        self._holders[pattern] -= 1
        if not self._holders[pattern]:
            del self._holders[pattern]
            self.patterns.remove(self.globs.pop(pattern))

    def invariants(self) -> None:
        assert self.partial <= self.tables.keys() == self._bytes.keys()
        assert self.globs.keys() == self._holders.keys()
        for peer, tables in self.tables.items():
            assert self._bytes[peer] == sum(cost_of(space, name) for space, table in tables.items() for name in table)
            assert tables["pattern"].keys() <= self.globs.keys()
        self.patterns.invariants()
