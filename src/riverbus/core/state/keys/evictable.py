"""Indexes the keys that the eviction policy allows to be evicted, so that eviction never scans protected keys.

The index is not replicated, and exists only while a policy is set. The keyspace notifies the index whenever a key is
created or removed, or gains or loses an expiry time. `build_some` incrementally adds the keys that existed before the
index was created.
"""

from __future__ import annotations

from collections.abc import Sequence
from zlib import crc32

from riverbus.commands import split_name
from riverbus.core.model.eviction import Eviction
from riverbus.core.model.glob import Glob
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.state.keys.key import NO_EXPIRY, Key, StreamKey

_BUILT_PER_STEP = 4096  # keys: some milliseconds
_WEIGHED_PER_STEP = 512

Partitions = Sequence[dict[bytes, Key]]


class EvictableKeys:
    """The names of one shard's evictable keys, by partition."""

    def __init__(self, eviction: Eviction) -> None:
        self._is_volatile = eviction.is_volatile
        self._databases = eviction.databases
        self._globs = [Glob(pattern) for pattern in eviction.patterns]
        self._built = 0  # the partitions below this one are indexed in full
        self._next_to_weigh = 0
        self.clear()

    def clear(self) -> None:
        self.count = 0
        self.names: list[dict[bytes, None]] = [{} for _ in range(PARTITIONS)]
        self._weights = [(0, 0)] * PARTITIONS  # the keys and bytes of each partition, when it was last weighed
        self._weighed_keys = 0
        self._weighed_bytes = 0

    def allows(self, key: Key) -> bool:
        """True if the policy, the databases and the patterns all allow the key's eviction."""
        if type(key) is StreamKey:
            return False
        if self._is_volatile and key.expire_ms == NO_EXPIRY:
            return False
        database, name = split_name(key.name)
        if self._databases and database not in self._databases:
            return False
        return not self._globs or any(glob.matches(name) for glob in self._globs)

    def add(self, key: Key) -> None:
        """Indexes a key, if it is evictable."""
        if self.allows(key):
            names = self.names[crc32(key.name) % PARTITIONS]
            self.count += key.name not in names
            names[key.name] = None

    def discard(self, key: Key) -> None:
        names = self.names[crc32(key.name) % PARTITIONS]
        if key.name in names:
            del names[key.name]
            self.count -= 1

    def on_expiry_changed(self, key: Key) -> None:
        if not self._is_volatile:
            return
        if key.expire_ms == NO_EXPIRY:
            self.discard(key)
        else:
            self.add(key)

    @property
    def is_built(self) -> bool:
        return self._built == PARTITIONS

    def build_some(self, partitions: Partitions) -> None:
        """Indexes the keys of the next few partitions."""
        examined = 0
        while not self.is_built and examined < _BUILT_PER_STEP:
            keys = partitions[self._built].values()
            for key in keys:
                self.add(key)
            examined += len(keys)
            self._built += 1

    def weigh_some(self, partitions: Partitions) -> None:
        """Adds up the memory of the next few partitions, for `estimated_bytes`."""
        partition_count = 1 + PARTITIONS * _WEIGHED_PER_STEP // (1 + self.count)
        for _ in range(min(partition_count, PARTITIONS // 4)):
            number = self._next_to_weigh = (self._next_to_weigh + 1) % PARTITIONS
            names = self.names[number]
            keys_before, bytes_before = self._weights[number]
            if names or keys_before:
                size = sum([partitions[number][name].memory for name in names])
                self._weights[number] = len(names), size
                self._weighed_keys += len(names) - keys_before
                self._weighed_bytes += size - bytes_before

    def estimated_bytes(self, assumed_key_bytes: int) -> int:
        """Estimates the memory of the evictable keys. Until one is weighed, each counts with the assumed size."""
        if not self._weighed_keys:
            return self.count * assumed_key_bytes
        return self.count * self._weighed_bytes // self._weighed_keys

    def invariants(self, partitions: Partitions) -> None:
        assert self.count == sum(map(len, self.names))
        for number, (names, keys) in enumerate(zip(self.names, partitions, strict=True)):
            if names or keys:
                allowed = {name for name, key in keys.items() if self.allows(key)}
                assert names.keys() == allowed if number < self._built else names.keys() <= allowed
