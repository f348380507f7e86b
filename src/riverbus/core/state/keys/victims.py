"""Chooses the keys that a leader evicts, without changing any replicated state.

The choice is based on a sample that consists of the evictable keys (evictable.py) in the next few partitions. Keys are
assigned to partitions by hash, so the sample is effectively random. The eighth of the sample that the eviction policy
ranks worst is evicted next.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from operator import attrgetter

from xxhash import xxh3_64_intdigest

from riverbus import limits
from riverbus.core.model.eviction import Eviction
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.state.keys.evictable import EvictableKeys
from riverbus.core.state.keys.key import Key
from riverbus.core.state.keys.keyspace import Keyspace

_SAMPLE_KEYS = 1024
_VICTIMS_PART = 8
_SAMPLES_PER_STEP = 8  # some milliseconds

# A key's rank, version and name. The version orders keys of equal rank, such as those of a snapshot.
_Candidate = tuple[float, int, bytes]


class Victims:
    """Finds the keys of one shard that a policy gives up first."""

    def __init__(self, eviction: Eviction) -> None:
        self.taken: set[bytes] = set()  # the caller removes them when their eviction is applied
        self.is_exhausted = False  # the last call of `take` has left no key to evict
        self._rank: Callable[[Key], float] = self._random_rank
        if eviction.is_lru:
            self._rank = attrgetter("used_at")
        elif eviction.policy == "volatile-ttl":
            self._rank = attrgetter("expire_ms")
        self._next_partition = 0
        self._samples = 0  # so far. It is the seed of random ranks
        self._chosen: list[_Candidate] = []  # the next victim is last

    def take(self, space: Keyspace, wanted_bytes: int, spared: Container[bytes] = ()) -> list[Key]:
        """Returns victims with at least so much memory, or as many as one step finds and one operation takes."""
        index = space.evictable
        assert index is not None
        victims: list[Key] = []
        name_bytes = 0
        last_sample = self._samples + _SAMPLES_PER_STEP
        self.is_exhausted = False
        while wanted_bytes > 0 and len(victims) < limits.WRITE_ITEMS_MAX and name_bytes < limits.ENTRY_BYTES_TARGET:
            if not self._chosen and self._samples < last_sample:
                self._choose(space, index, spared)
            if not self._chosen:
                break
            key = self._pop_unchanged(space, index)
            if key is not None and key.name not in spared:
                victims.append(key)
                self.taken.add(key.name)
                wanted_bytes -= key.memory
                name_bytes += len(key.name)
        return victims

    def _choose(self, space: Keyspace, index: EvictableKeys, spared: Container[bytes]) -> None:
        """Takes a sample, and chooses the next victims from it."""
        self._samples += 1
        keys = self._sample(space, index, spared) if index.count else []
        candidates = sorted([(self._rank(key), key.version, key.name) for key in keys], reverse=True)
        count = 1 + len(candidates) // _VICTIMS_PART
        self._chosen = candidates[-count:]
        self.is_exhausted = not candidates

    def _sample(self, space: Keyspace, index: EvictableKeys, spared: Container[bytes]) -> list[Key]:
        sample: list[Key] = []
        first = self._next_partition
        for number in (*range(first, PARTITIONS), *range(first)):
            if not index.names[number]:
                continue
            keys = space.evictable_in(number)
            sample += [key for key in keys if key.name not in self.taken and key.name not in spared]
            self._next_partition = number + 1
            if len(sample) >= _SAMPLE_KEYS:
                break
        return sample

    def _pop_unchanged(self, space: Keyspace, index: EvictableKeys) -> Key | None:
        """Takes the next chosen key. Returns None if it was used or changed since it was sampled."""
        rank, version, name = self._chosen.pop()
        key = space.find_in_memory(name)
        if key is None or key.version != version or self._rank(key) != rank:
            return None
        is_still_evictable = index.allows(key)  # the steps of a long entry share one version
        return key if is_still_evictable and not space.store.flush_of(key) else None

    def _random_rank(self, key: Key) -> int:
        return xxh3_64_intdigest(key.name, self._samples)
