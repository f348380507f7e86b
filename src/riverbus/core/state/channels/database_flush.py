"""What a shard remembers of a FLUSHDB until all its keys are freed. keys/flushing.py describes it."""

from __future__ import annotations

import msgspec

from riverbus.commands.bounds import Count
from riverbus.core.model.slots import PARTITIONS


class DatabaseFlush(msgspec.Struct, array_like=True, gc=False):
    """The database's keys whose version is at most `index` are deleted, unless they are `spared`."""

    index: Count  # of the entry
    keys: Count  # deleted, and still stored
    expiring: Count  # the part of `keys` that has a time of expiry
    cursor: Count = 0  # the partitions below it have none of them
    spared: dict[bytes, None] = msgspec.field(default_factory=dict)  # the names that the same entry made afterwards

    @property
    def is_only_on_disk(self) -> bool:
        return self.cursor >= PARTITIONS
