"""Maps channel and key names to shards, by assigning each shard a range of Redis Cluster key slots.

See "Key distribution model" and "Hash tags" in the Redis Cluster specification. The CRC16 is the XMODEM variant.
"""

from __future__ import annotations

from binascii import crc_hqx
from collections.abc import Callable

from riverbus.commands.databases import name_in_database
from riverbus.core.model.long_names import NameCache
from riverbus.limits import SLOTS

PARTITIONS = 1024  # of a shard's names, by CRC32: so many that growing, copying or scanning one takes no time
Position = tuple[int, bytes]  # of a scan: a partition, and the first name in it that is still to come
_CACHE_MAX = 50_000  # names whose shard is remembered; a name costs some 250 bytes


def slot_of(channel: bytes) -> int:
    """Returns a name's key slot, 0 to 16383, which is the same in every database.

    Only what stands between the first `{` and the next `}` counts, if it is not empty.
    """
    channel = name_in_database(channel)
    start = channel.find(b"{")
    if start >= 0:
        end = channel.find(b"}", start + 1)
        if end > start + 1:
            channel = channel[start + 1 : end]
    return crc_hqx(channel, 0) % SLOTS


def slots_of(shard: int, shards: int) -> tuple[int, int]:
    """Returns the first and the last slot of a shard."""
    return -(-shard * SLOTS // shards), -(-(shard + 1) * SLOTS // shards) - 1


class ShardMap:
    """Maps names to shards. Each shard has a range of slots of nearly equal length, which never changes."""

    def __init__(self, shards: int) -> None:
        self.shards = shards
        cache = NameCache(lambda name: slot_of(name) * shards // SLOTS, _CACHE_MAX)
        self.shard_of: Callable[[bytes], int] = cache.__getitem__
        if shards == 1:
            self.shard_of = ().count  # 0 for any name, without a Python call
