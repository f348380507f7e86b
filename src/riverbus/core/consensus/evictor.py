"""Makes the leader evict keys ahead of the writes that need their memory.

A replica rejects a write that does not fit in memory. It cannot choose keys to evict by itself, because replicas know
about different reads and would choose differently. The leader therefore chooses the keys and proposes an `Evict` just
before its next batches, so that the eviction and the writes share one flush.

The leader evicts for two reasons:

1. To keep a margin of memory free. Batches proceed immediately if upper bounds on their growth (state/growth.py) fit. A
   bound may be far too high, so all bounds together cause at most one additional margin to be evicted.
2. To meet the measured need of a batch whose bound exceeds both the free memory and the margin. That batch waits until
   the log is applied, and is then measured on a draft, a working copy of the keyspace (state/memory_needs.py).

As a result, memory is nearly full after an eviction and its writes. Batches that do not fit wait until keys to evict
are found, or until earlier entries are applied. If nothing can be evicted, the batches proceed, and the replicas accept
or reject them as they would without eviction.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from dataclasses import dataclass
from itertools import accumulate
from typing import NamedTuple

from riverbus import limits
from riverbus.commands import Evict
from riverbus.core.consensus.replica import count_for_entry
from riverbus.core.consensus.shard import Shard
from riverbus.core.model.eviction import NO_EVICTION, Eviction
from riverbus.core.model.levels import EVICTION
from riverbus.core.state.entries import BATCH, encode_batch, operations_in
from riverbus.core.state.growth import growth_bound
from riverbus.core.state.keys.evictable import EvictableKeys
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.keys.victims import Victims
from riverbus.core.state.memory_needs import Need, measure
from riverbus.core.state.work import Lookups

_UNMEASURED = Need(0, set(), set())


class _InFlight(NamedTuple):
    """Entries up to `last_index` that are proposed, and what they will do to the memory."""

    last_index: int
    growth: int = 0  # at most
    freed: int = 0
    victims: tuple[bytes, ...] = ()


@dataclass
class _Measurement:
    """The run of the first submitted batches on a draft."""

    batches: list[tuple[int | None, int, bytes]]
    steps: Lookups[Need]
    need: Need | None = None  # None while it runs


class Evictor:
    """Makes room for the submitted batches of one shard. While it is not `is_on`, call only `configure`."""

    def __init__(self, shard: Shard) -> None:
        self.is_on = False
        self._shard = shard
        self._replica = shard.replica
        self._eviction = Eviction()
        self._reset()

    def configure(self, eviction: Eviction) -> None:
        if eviction != self._eviction:
            self._eviction = eviction
            self._space.evictable = None
            self.is_on = eviction.policy != NO_EVICTION
            self._reset()
            self._shard.mark()

    def _reset(self) -> None:
        self._term = self._replica.term
        self._victims = Victims(self._eviction)
        self._in_flight = deque[_InFlight]()
        self._bounds: dict[bytes, int] = {}  # by the header of each batch that `admit` saw last
        self._measurement: _Measurement | None = None
        self._space.promised_bytes = 0

    def admit(self, count: int, time_ms: int) -> int:
        """Evicts for the first `count` submitted batches, and returns how many of them may be proposed now."""
        if not self._replica.is_leader or self._shard.store.level < EVICTION:
            return count
        if not self._shard.is_in_charge:
            return 0  # entries of earlier terms will still take memory
        self._forget_applied()
        growths = self._bounds_of(count)
        if self._index().is_built:
            admitted = self._make_room(growths, time_ms)
        else:
            admitted = self._count_fitting(growths)
            self._shard.mark()
        self._space.promised_bytes = sum(growths[:admitted])
        return admitted

    def on_proposed(self, drafted_bytes: int) -> None:
        """Notes that admitted batches are in the log. Their sequences have added `drafted_bytes`."""
        if growth := self._space.promised_bytes + drafted_bytes:
            self._in_flight.append(_InFlight(self._replica.proposed_index, growth))
        self._space.promised_bytes = 0
        self._measurement = None

    def on_tick(self) -> None:
        """Indexes and weighs a part of the keys. Followers do that too, because any of them may lead next."""
        self._forget_applied()
        self._index().weigh_some(self._space.partitions)

    @property
    def _space(self) -> Keyspace:
        return self._replica.machine.keyspace

    def _index(self) -> EvictableKeys:
        """Returns the index of evictable keys, after one more step of building it if it is new."""
        space = self._space
        if space.evictable is None:
            space.evictable = EvictableKeys(self._eviction)
        space.evictable.build_some(space.partitions)
        return space.evictable

    @property
    def _cache_bytes_max(self) -> int:
        """The memory that protected keys leave to evictable ones and to the history of channels."""
        return max(0, self._shard.store.memory_max - self._space.unevictable_bytes)

    @property
    def _margin(self) -> int:
        store = self._shard.store
        is_freeing_flushed_keys = not all(flush.is_only_on_disk for flush in store.database_flushes.values())
        if is_freeing_flushed_keys:
            return 0
        of_memory = store.memory_max // limits.EVICTION_MARGIN_PART
        of_cache = self._cache_bytes_max // limits.EVICTION_MARGIN_CACHE_PART
        return min(of_memory, of_cache, limits.EVICTION_MARGIN_BYTES_MAX)

    @property
    def _history_claim(self) -> int:
        """The part of the room that history keeps: up to half of what it shares with a cache that is named as one."""
        if not self._eviction.names_cache:
            return 0
        store = self._shard.store
        return min(store.memory_bytes - store.explicit_bytes, self._cache_bytes_max // 2)

    @property
    def _free(self) -> int:
        """The room for keys after the proposed evictions, without the proposed writes."""
        return self._space.room + sum([each.freed for each in self._in_flight])

    @property
    def _proposed_growth(self) -> int:
        return sum([each.growth for each in self._in_flight])

    def _count_fitting(self, growths: list[int]) -> int:
        """Returns how many of the first batches are sure to fit."""
        room = max(0, self._free - self._proposed_growth)
        return bisect_right(list(accumulate(growths)), room)

    def _make_room(self, growths: list[int], time_ms: int) -> int:
        """Evicts what is needed, and returns how many batches may go on. It replaces bounds by measured `growths`."""
        margin = self._margin
        need = _UNMEASURED
        unclaimed = self._free - self._history_claim
        must_measure = growths[0] > max(margin, unclaimed - self._proposed_growth)
        if must_measure or self._measurement is not None:
            measurement = self._measure(len(growths), time_ms)
            if measurement is None or measurement.need is None:
                return 0
            need = measurement.need
            count = len(measurement.batches)
            growths[:count] = [need.size] + [0] * (count - 1)

        expected = max(need.size, min(self._proposed_growth + sum(growths), margin))
        spare = unclaimed - expected
        is_stuck = False
        if spare < margin // 2:
            victims = self._evict(margin - spare, need.operands, time_ms)
            if not need.replaced.isdisjoint(victims):  # the measurement has counted on freeing their memory
                self._measurement = None
                return 0
            is_stuck = self._victims.is_exhausted and not self._in_flight
        fitting = self._count_fitting(growths)
        return max(1, fitting) if is_stuck else fitting

    def _measure(self, count_max: int, time_ms: int) -> _Measurement | None:
        """Takes the next step of measuring the batches of the next entry. None until the log is applied."""
        replica = self._replica
        submitted = replica.submitted[:count_max]
        measurement = self._measurement
        if measurement is None or measurement.batches != submitted[: len(measurement.batches)]:
            self._measurement = None
            _, _, _, last_index, _ = replica.raft.hard_state()
            if replica.applied_index < last_index:
                return None
            batches = submitted[: count_for_entry(submitted)]
            operations = [operation for _, _, batch in batches for operation in operations_in(batch)]
            spare = self._free - self._history_claim - self._margin
            measurement = self._measurement = _Measurement(batches, measure(self._space, operations, time_ms, spare))
        if measurement.need is None:
            try:
                next(measurement.steps)
                self._shard.mark()
            except StopIteration as end:
                measurement.need = end.value
        return measurement

    def _forget_applied(self) -> None:
        replica = self._replica
        if replica.term != self._term:
            self._reset()
        while self._in_flight and self._in_flight[0].last_index <= replica.applied_index:
            self._victims.taken.difference_update(self._in_flight.popleft().victims)

    def _bounds_of(self, count: int) -> list[int]:
        """Returns the bound of each of the first submitted batches. One that waits is not decoded again."""
        known, self._bounds = self._bounds, {}
        bounds = []
        for _, _, batch in self._replica.submitted[:count]:
            header = batch[: BATCH.size]
            bound = known.get(header)
            if bound is None:
                bound = growth_bound(self._space, operations_in(batch))
            self._bounds[header] = bound
            bounds.append(bound)
        return bounds

    def _evict(self, wanted_bytes: int, spared: set[bytes], time_ms: int) -> tuple[bytes, ...]:
        """Proposes the eviction of so much memory, or of as much as one step finds. Returns the victims' names."""
        replica = self._replica
        victims = self._victims.take(self._space, wanted_bytes, spared)
        names = tuple([key.name for key in victims])
        freed = sum([key.memory for key in victims])
        if victims:
            replica.propose_ahead(time_ms, encode_batch(self._shard.origin, 0, [Evict(names, replica.applied_index)]))
            self._in_flight.append(_InFlight(replica.proposed_index, freed=freed, victims=names))
        if freed < wanted_bytes and not self._victims.is_exhausted:
            self._shard.mark()
        return names
