"""Provides a map that is ordered by the time of the last write, for tables that may contain very many producers.

Snapshots and transaction rehearsals copy these tables, and appends check the oldest entry. With a dict, both operations
would take time proportional to the size of the table.

`RecencyMap` instead stores the order in a persistent sorted set, and spreads the values over buckets. A copy shares the
buckets with the original, and either map copies a bucket before changing it. The values themselves are never copied.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Generic, TypeVar
from zlib import crc32

from riverbus._native import Table

_BUCKETS = 256
_NAMES_PER_READ = 512

_Value = TypeVar("_Value")


class RecencyMap(Generic[_Value]):
    __slots__ = ("_buckets", "_order", "_owned", "_writes")

    def __init__(self) -> None:
        self._order: Table[float] = Table("zset")  # a name's score is the number of its last write
        self._writes = 0.0
        self._buckets: dict[int, dict[bytes, _Value]] = {}
        self._owned = 0  # has a bit for each bucket that no copy shares

    def __len__(self) -> int:
        return len(self._order)

    def get(self, name: bytes) -> _Value | None:
        bucket = self._buckets.get(crc32(name) % _BUCKETS)
        return None if bucket is None else bucket.get(name)

    def oldest(self) -> tuple[bytes, _Value]:
        """Returns the entry that was written longest ago. The map must not be empty."""
        return self._entry(*self._order.names(0, 1))

    def newest(self) -> tuple[bytes, _Value]:
        """Returns the entry that was written last. The map must not be empty."""
        length = len(self._order)
        return self._entry(*self._order.names(length - 1, length))

    def items(self) -> Iterator[tuple[bytes, _Value]]:
        """Yields all entries, the oldest first."""
        for at in range(0, len(self._order), _NAMES_PER_READ):
            yield from map(self._entry, self._order.names(at, at + _NAMES_PER_READ))

    def put(self, name: bytes, value: _Value) -> None:
        """Sets a value, and makes its entry the newest."""
        self._writes += 1
        self._order.set(name, self._writes)
        self._own_bucket(crc32(name) % _BUCKETS)[name] = value

    def pop(self, name: bytes) -> _Value:
        """Removes an entry, and returns its value. Raises KeyError."""
        number = crc32(name) % _BUCKETS
        bucket = self._own_bucket(number)
        value = bucket.pop(name)
        self._order.remove((name,))
        if not bucket:
            del self._buckets[number]
            self._owned ^= 1 << number
        return value

    def frozen(self) -> RecencyMap[_Value]:
        """Returns a copy, in constant time. Both maps may change afterwards."""
        copied: RecencyMap[_Value] = RecencyMap()
        copied._order = self._order.frozen()
        copied._writes = self._writes
        copied._buckets = self._buckets.copy()
        self._owned = 0
        return copied

    def _entry(self, name: bytes) -> tuple[bytes, _Value]:
        return name, self._buckets[crc32(name) % _BUCKETS][name]

    def _own_bucket(self, number: int) -> dict[bytes, _Value]:
        if not self._owned & (1 << number):
            self._buckets[number] = dict(self._buckets.get(number, {}))
            self._owned |= 1 << number
        return self._buckets[number]
