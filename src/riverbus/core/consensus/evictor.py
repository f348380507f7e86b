"""Has a leader evict keys ahead of the writes that need their memory.

A replica refuses a write that does not fit, and can't choose victims: replicas differ in what they know of reads. So
the leader estimates what its next batches will add, and proposes an `Evict` in front of them. Both share one flush.
It also keeps a margin free, for what the estimates miss.

Batches that don't fit wait while victims are found, or until earlier entries are applied and their estimates are
replaced by facts. If nothing can be evicted they go on, and the replicas decide as without eviction.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from itertools import accumulate
from typing import NamedTuple

from riverbus import limits
from riverbus.commands import Evict
from riverbus.core.consensus.shard import Shard
from riverbus.core.model.eviction import NO_EVICTION, Eviction
from riverbus.core.model.levels import EVICTION
from riverbus.core.state.entries import BATCH, encode_batch, operations_in
from riverbus.core.state.growth import estimate_growth
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.keys.victims import Evictable, Victims


class _InFlight(NamedTuple):
    """Entries up to `last_index` that are proposed, and what they will do to the memory."""

    last_index: int
    growth: int  # below 0 for an eviction
    victims: tuple[bytes, ...] = ()


class Evictor:
    """Makes room for the submitted batches of one shard. While it is not `is_on`, call only `configure`."""

    def __init__(self, shard: Shard) -> None:
        self.is_on = False
        self._shard = shard
        self._replica = shard.replica
        self._eviction = Eviction()
        self._evictable = Evictable(self._eviction)
        self._reset()

    def configure(self, eviction: Eviction) -> None:
        if eviction != self._eviction:
            self._eviction = eviction
            self._evictable = Evictable(eviction)
            self._keyspace().evictable_share = 0.0
            self.is_on = eviction.policy != NO_EVICTION
            self._reset()

    def _reset(self) -> None:
        self._term = self._replica.term
        self._victims = Victims(self._keyspace, self._eviction)
        self._in_flight = deque[_InFlight]()
        self._growths: dict[bytes, int] = {}  # by the header of each batch that `admit` saw last
        self._admitted_growth = 0
        self._room_when_exhausted: int | None = None  # None unless the last search found nothing to evict

    def _keyspace(self) -> Keyspace:
        return self._replica.machine.keyspace

    @property
    def _margin(self) -> int:
        return min(self._shard.store.memory_max // limits.EVICTION_MARGIN_PART, limits.EVICTION_MARGIN_BYTES_MAX)

    @property
    def _may_evict(self) -> bool:
        return self._replica.is_leader and self._shard.store.level >= EVICTION

    def admit(self, count: int, time_ms: int) -> int:
        """Evicts for the first `count` submitted batches, and returns how many of them may be proposed now."""
        if not self._may_evict:
            return count
        if not self._shard.is_in_charge:
            return 0  # entries of earlier terms will still take memory
        self._forget_applied()
        growths = self._estimate(count)

        # Evict for only a few batches at a time, because high estimates for many could empty the cache.
        needed = max(growths[0], min(sum(growths), self._margin))
        spare = self._room - self._history_claim - needed
        if spare < self._margin // 2 and not self._is_resting:
            self._evict(self._margin - spare, time_ms)

        totals = list(accumulate(growths))
        admitted = bisect_right(totals, max(0, self._room))
        if self._is_resting:  # one that fits may add keys to evict for the others
            admitted = admitted or count
        self._admitted_growth = sum(growths[:admitted])
        return admitted

    def on_proposed(self) -> None:
        """Notes that the admitted batches are in the log."""
        if self._admitted_growth:
            self._in_flight.append(_InFlight(self._replica.proposed_index, self._admitted_growth))
            self._admitted_growth = 0

    def on_tick(self) -> None:
        """Measures a part of the keys, at any node. If one is evictable, a leader that found none searches again."""
        if self._shard.store.level >= EVICTION and self._evictable.measure_some(self._keyspace()):
            self._room_when_exhausted = None

    @property
    def _room(self) -> int:
        """The bytes that keys may take when all proposed entries are applied."""
        return self._keyspace().room - sum([each.growth for each in self._in_flight])

    @property
    def _history_claim(self) -> int:
        """The part of the room that the history of channels keeps: up to half of what it shares with the cache."""
        store = self._shard.store
        shared = max(0, store.memory_max - self._keyspace().unevictable_bytes)
        return min(store.memory_bytes - store.explicit_bytes, shared // 2)

    @property
    def _is_resting(self) -> bool:
        """True if there was nothing to evict, and little was added since. Writes must not wait for a search each."""
        before = self._room_when_exhausted
        return before is not None and before - max(0, self._room) <= self._margin // 4

    def _forget_applied(self) -> None:
        replica = self._replica
        if replica.term != self._term:
            self._reset()
        while self._in_flight and self._in_flight[0].last_index <= replica.applied_index:
            self._victims.taken.difference_update(self._in_flight.popleft().victims)
        if self._room_when_exhausted is not None:
            self._room_when_exhausted = max(self._room_when_exhausted, self._room)

    def _estimate(self, count: int) -> list[int]:
        """Returns the growth of each of the first submitted batches. One that waits is not decoded again."""
        known, self._growths = self._growths, {}
        space = self._keyspace()
        growths = []
        for _, _, batch in self._replica.submitted[:count]:
            header = batch[: BATCH.size]
            growth = known.get(header)
            if growth is None:
                can_never_fit = len(batch) > max(space.store.memory_max, limits.LARGE_WRITE_BYTES)
                growth = 0 if can_never_fit else estimate_growth(space, operations_in(batch))
            self._growths[header] = growth
            growths.append(growth)
        return growths

    def _evict(self, wanted_bytes: int, time_ms: int) -> None:
        """Proposes the eviction of so much memory, or of as much as one step finds."""
        replica = self._replica
        if self._victims.is_exhausted and self._in_flight:
            return  # those entries may bring keys to evict
        victims = self._victims.take(wanted_bytes)
        has_nothing = self._victims.is_exhausted and not victims and not self._in_flight
        self._room_when_exhausted = self._room if has_nothing else None
        freed = sum([key.memory for key in victims])
        if victims:
            names = tuple([key.name for key in victims])
            replica.propose_ahead(time_ms, encode_batch(self._shard.origin, 0, [Evict(names, replica.applied_index)]))
            self._in_flight.append(_InFlight(replica.proposed_index, -freed, names))
        if freed < wanted_bytes and not self._victims.is_exhausted:
            self._shard.mark()
