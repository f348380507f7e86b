"""Records key accesses on this node, for LRU eviction, OBJECT IDLETIME, and the hit and miss counters.

This information is not replicated, so the result of a write must never depend on it. Every replica sees all writes, but
learns of reads on other nodes only from their reports (cluster/use_reports.py). A key's `used_at` is a time on this
node's monotonic clock.
"""

from __future__ import annotations

from math import inf

from msgspec import Struct, field

from riverbus.core.loop.timers import Timers
from riverbus.core.model.counters import Counters
from riverbus.core.state.keys.key import Key


class KeyUses(Struct, eq=False):
    """The clock, counters and unreported reads that all keyspaces of a node share."""

    clock: Timers = field(default_factory=Timers)
    counters: Counters = field(default_factory=Counters)
    origin: int = 0  # marks this node's batches in the log
    known_since: float = inf  # no earlier use is known: the node has started then, or has taken a snapshot in
    is_touching: bool = True  # False during a read of a client with CLIENT NO-TOUCH

    period_start: float = -inf  # a key's first read from this time on is reported
    read: list[bytes] = []
    missed: list[bytes] | None = None  # None unless `keymiss` events are wanted

    def count(self, name: bytes, key: Key | None) -> None:
        """Counts a client's lookup as a hit or a miss."""
        if key is not None:
            self.counters.keyspace_hits += 1
            return
        self.counters.keyspace_misses += 1
        if self.missed is not None:
            self.missed.append(name)

    def idle_s(self, key: Key) -> float:
        """Returns for how long a key has not been used, as far as this node knows."""
        return max(0.0, self.clock.now - (key.used_at or self.known_since))
