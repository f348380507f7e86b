"""Chooses the keys that a leader evicts. It changes no replicated state.

There is no index of evictable keys, which would cost each key memory and each command time. A *sample* is the evictable
keys of the next few partitions, and so a random part of all. Its worst eighth by the policy become the next victims.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from operator import attrgetter

from xxhash import xxh3_64_intdigest

from riverbus import limits
from riverbus.commands import split_name
from riverbus.core.model.eviction import Eviction
from riverbus.core.model.glob import Glob
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.state.keys.key import NO_EXPIRY, Key, StreamKey
from riverbus.core.state.keys.keyspace import Keyspace

_SAMPLE_KEYS = 1024
_VICTIMS_PART = 8
_EXAMINED_PER_STEP = 8192  # some milliseconds
_MEASURED_PER_STEP = 512

# A key's rank, version and name. The version orders keys of equal rank, such as those of a snapshot.
_Candidate = tuple[float, int, bytes]


class Evictable:
    """Knows which keys an operator allows to be evicted, and estimates their share of a shard's keys."""

    def __init__(self, eviction: Eviction) -> None:
        self._eviction = eviction
        self._globs = [Glob(pattern) for pattern in eviction.patterns]
        self._next_partition = 0
        self._all_bytes: dict[int, int] = {}  # by partition, as last measured
        self._evictable_bytes: dict[int, int] = {}

    def select(self, keys: Iterable[Key]) -> list[Key]:
        eviction = self._eviction
        if eviction.is_volatile:
            keys = [key for key in keys if key.expire_ms != NO_EXPIRY]
        if eviction.databases:
            keys = [key for key in keys if split_name(key.name)[0] in eviction.databases]
        if self._globs:
            keys = filter(self._matches, keys)
        return [key for key in keys if type(key) is not StreamKey]

    def _matches(self, key: Key) -> bool:
        _, name = split_name(key.name)
        return any(glob.matches(name) for glob in self._globs)

    def measure_some(self, space: Keyspace) -> bool:
        """Updates the keyspace's `evictable_share` by the next few partitions. True if they have an evictable key."""
        has_any = False
        count = min(PARTITIONS // 4, 1 + PARTITIONS * _MEASURED_PER_STEP // (1 + space.count - space.cataloged))
        for _ in range(count):
            number = self._next_partition = (self._next_partition + 1) % PARTITIONS
            keys = space.partitions[number].values()
            if keys or self._all_bytes.get(number):
                self._all_bytes[number] = sum([key.memory for key in keys])
                self._evictable_bytes[number] = sum([key.memory for key in self.select(keys)])
                has_any |= self._evictable_bytes[number] > 0
        space.evictable_share = sum(self._evictable_bytes.values()) / max(1, sum(self._all_bytes.values()))
        return has_any


class Victims:
    """Finds the keys of one shard that a policy gives up first."""

    def __init__(self, space: Callable[[], Keyspace], eviction: Eviction) -> None:
        self._space = space
        self._evictable = Evictable(eviction)
        self.taken: set[bytes] = set()  # the caller removes them when their eviction is applied
        self.is_exhausted = False  # the last sample has covered all partitions, and was empty
        self._rank: Callable[[Key], float] = self._random_rank
        if eviction.is_lru:
            self._rank = attrgetter("used_at")
        elif eviction.policy == "volatile-ttl":
            self._rank = attrgetter("expire_ms")
        self._next_partition = 0  # it counts on beyond PARTITIONS
        self._sample_start = 0
        self._seed = 0  # of the random ranks in the last sample
        self._examined = 0  # keys and partitions, in this step
        self._sample: list[_Candidate] = []
        self._chosen: list[_Candidate] = []  # the next victim is last

    def take(self, wanted_bytes: int) -> list[Key]:
        """Returns victims with at least so much memory, or as many as one step finds and one operation takes."""
        victims: list[Key] = []
        name_bytes = 0
        self._examined = 0
        self.is_exhausted = False
        while wanted_bytes > 0 and len(victims) < limits.WRITE_ITEMS_MAX and name_bytes < limits.ENTRY_BYTES_TARGET:
            if not self._chosen and not self._choose():
                break
            if (key := self._pop_unchanged()) is not None:
                victims.append(key)
                self.taken.add(key.name)
                wanted_bytes -= key.memory
                name_bytes += len(key.name)
        return victims

    def _choose(self) -> bool:
        """Examines partitions until there are victims. False if there are none, or the step ends first."""
        while not self._chosen and not self.is_exhausted and self._examined < _EXAMINED_PER_STEP:
            self._examine_partition()
        return bool(self._chosen)

    def _pop_unchanged(self) -> Key | None:
        """Takes the next chosen key. Returns None if it was used or changed since it was sampled."""
        rank, version, name = self._chosen.pop()
        key = self._space().find_in_memory(name)
        if key is None or key.version != version or self._rank(key) != rank:
            return None
        is_still_evictable = bool(self._evictable.select([key]))  # the steps of a long entry share one version
        return key if is_still_evictable else None

    def _examine_partition(self) -> None:
        """Adds the next partition to the sample, and chooses victims if that completes it."""
        self._seed = self._sample_start
        keys = self._space().partitions[self._next_partition % PARTITIONS].values()
        self._next_partition += 1
        self._examined += 1 + len(keys)
        if keys:
            untaken = [key for key in self._evictable.select(keys) if key.name not in self.taken]
            self._sample += [(self._rank(key), key.version, key.name) for key in untaken]
        has_all_partitions = self._next_partition - self._sample_start == PARTITIONS
        if has_all_partitions or len(self._sample) >= _SAMPLE_KEYS:
            count = 1 + len(self._sample) // _VICTIMS_PART
            self._chosen = sorted(self._sample, reverse=True)[-count:]
            self.is_exhausted = not self._chosen
            self._sample = []
            self._sample_start = self._next_partition

    def _random_rank(self, key: Key) -> int:
        return xxh3_64_intdigest(key.name, self._seed)
