"""Reads the catalog records whose names start with given prefixes, and seeks past all other records.

Records are sorted by (partition, name), so finding a prefix takes one seek per partition, regardless of how many other
names exist. A small catalog is read sequentially instead, because that is faster than seeking.
"""

from __future__ import annotations

from typing import NamedTuple

from riverbus import limits
from riverbus._native import Archive, catalog_partition
from riverbus.core.model.slots import PARTITIONS, Position

Records = list[tuple[bytes, bytes]]  # each with its name
_GROWTH = 32  # of the next read, after one that has ended among wanted names


class Prefixes(NamedTuple):
    """The names that begin with one of `wanted`, and with none of `excluded`. These must not end with byte 255."""

    wanted: tuple[bytes, ...]
    excluded: tuple[bytes, ...] = ()

    def has(self, name: bytes) -> bool:
        return name.startswith(self.wanted) and not name.startswith(self.excluded)

    def seek(self, partition: int, name: bytes) -> Position:
        """Returns a position from this one on, before which no name is wanted."""
        if self.has(name):
            return partition, name
        if name.startswith(self.excluded):
            prefix = next(filter(name.startswith, self.excluded))
            return partition, prefix[:-1] + bytes([prefix[-1] + 1])
        later = [prefix for prefix in self.wanted if prefix > name]
        return (partition, min(later)) if later else (partition + 1, b"")


ALL_NAMES = Prefixes((b"",))


class EmptyPartitionCache:
    """Remembers, for the prefixes of the latest scans, the partitions in which no disk channel has them.

    So a repeated listing need not read them again. It is a cache, which differs among replicas.
    """

    def __init__(self) -> None:
        self.masks: dict[Prefixes, int] = {}  # a bit for each vacant partition

    def cover(self, prefixes: Prefixes, partitions: range) -> bool:
        """True if all these partitions are known to be vacant."""
        return not _mask_of(partitions) & ~self.masks.get(prefixes, 0)

    def add(self, prefixes: Prefixes, partitions: range) -> None:
        self.masks[prefixes] = self.masks.pop(prefixes, 0) | _mask_of(partitions)
        if len(self.masks) > limits.SCAN_PREFIXES_MAX:
            del self.masks[next(iter(self.masks))]

    def on_new_channel(self, name: bytes) -> None:
        for prefixes in self.masks:
            if prefixes.has(name):
                self.masks[prefixes] &= ~(1 << catalog_partition(name))


def _mask_of(partitions: range) -> int:
    return (1 << partitions.stop) - (1 << partitions.start)


def read_records(
    archive: Archive, total: int, prefixes: Prefixes, start: Position, stop: int
) -> tuple[Records, Position, int]:
    """Reads one step's records from `start` towards the partition `stop`. Raises NotYet, HistoryDamaged.

    The catalog has `total` records. Returns the wanted ones, the position at which to go on, and the effort in records.
    """
    is_worth_seeking = prefixes != ALL_NAMES and total > limits.SCAN_SEEK_RECORDS * PARTITIONS
    first_count = 1 if is_worth_seeking else limits.SCAN_RECORDS_MAX
    count = first_count
    found: Records = []
    position = start
    effort = 0
    while effort < limits.SCAN_RECORDS_MAX:
        partition, name = prefixes.seek(*position)
        if partition >= stop:
            return found, (stop, b""), effort
        count = min(count, limits.SCAN_RECORDS_MAX - effort)
        records = archive.records(partition, stop, name, count + 1)
        found += [record for record in records[:count] if prefixes.has(record[0])]
        effort += max(len(records), limits.SCAN_SEEK_RECORDS)
        if len(records) <= count:
            return found, (stop, b""), effort
        next_name, _ = records[count]
        position = prefixes.seek(catalog_partition(next_name), next_name)
        count = count * _GROWTH if prefixes.has(next_name) else first_count
    return found, position, effort
