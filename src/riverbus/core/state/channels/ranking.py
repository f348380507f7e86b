"""Finds the next channel to reclaim memory from: an empty channel if there is one, and otherwise the largest.

Streams are never chosen.

The choice depends only on the channels themselves, so this index is not replicated and each replica can build it at any
time. A replica builds the index one partition at a time as memory fills up. While memory is plentiful, the index is
empty and costs nothing.

Each partition has a heap of ranks (sort keys of channels), and one more heap contains the top rank of each partition.
When a channel changes, a new rank is added. The outdated rank is discarded when it reaches the top of its heap, or when
the heap has grown enough to be rebuilt.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from heapq import heappop, heappush
from struct import Struct
from zlib import crc32

from riverbus._native import Channel

_ORDER = Struct(">QQ")
_SIZE_MAX = 2**64 - 1
_SIZE_BITS = 4  # sizes count as equal if so many leading bits are: they differ by less than an eighth
_MESSAGE_COST = 16  # between the 4 bytes that a message adds to a run, and the 29 of a run of its own
_CHANGED_MAX = 2048  # so many changed channels wait for their new ranks, so a busy one is seldom ranked
_SLACK = 8  # outdated ranks that even the smallest heap may hold


def rank_of(channel: Channel) -> bytes:
    """Returns a channel's sort key for eviction: empty channels come first, and then the largest.

    Of channels of one size, that is the one idle for longest. A change needs a new level.
    """
    if not channel.length:
        return _ORDER.pack(0, channel.last_ms) + channel.name
    size = channel.retained_bytes + _MESSAGE_COST * channel.length + len(channel.name)
    ignored = size.bit_length() - _SIZE_BITS
    return _ORDER.pack(_SIZE_MAX - (size >> ignored << ignored), channel.last_ms) + channel.name


class Ranking:
    """An index of the channels, in the order in which they give up memory.

    While there are `heaps`, the name of every channel that changes must be added to `changed`.
    """

    def __init__(self, partitions: Sequence[dict[bytes, Channel]]) -> None:
        self._partitions = partitions
        self.heaps: list[list[bytes]] = []  # of the first partitions
        self.changed: set[bytes] = set()
        self._heads: list[tuple[bytes, int]] = []  # with the number of the partition

    def cover(self, partitions: int) -> None:
        """Extends the index that orders channels for eviction, until it covers so many partitions."""
        for number in range(len(self.heaps), min(partitions, len(self._partitions))):
            self.heaps.append(_ranks_of(self._partitions[number].values()))
            self._offer_head(number)

    def release(self, partitions: int) -> None:
        """Frees the last so many partitions of the index that orders channels for eviction."""
        del self.heaps[-partitions:]
        self._rebuild_heads()

    def catch_up(self, waiting_max: int = _CHANGED_MAX) -> None:
        """Ranks the changed channels, if there are more than so many. None may be in the middle of its change."""
        if len(self.changed) <= waiting_max:
            return
        for name in self.changed:
            number = crc32(name) % len(self._partitions)
            partition = self._partitions[number]
            channel = partition.get(name)
            if channel is None or channel.is_explicit or number >= len(self.heaps):
                continue
            heap = self.heaps[number]
            rank = rank_of(channel)
            heappush(heap, rank)
            # The threshold differs by partition, so that an even load does not rebuild all of them in one entry.
            if len(heap) > _SLACK + len(partition) * (1.5 + number / len(self._partitions)):
                heap[:] = _ranks_of(partition.values())
                self._offer_head(number)
            elif heap[0] is rank:
                self._offer_head(number)
        self.changed.clear()

    def first(self) -> Channel | None:
        """Returns the channel that gives up memory next, if any. Completes the index if it has to."""
        self.catch_up(0)
        self.cover(len(self._partitions))
        while self._heads:
            rank, number = self._heads[0]
            channel = self._partitions[number].get(rank[_ORDER.size :])
            if channel is not None and not channel.is_explicit and rank_of(channel) == rank:
                return channel
            heappop(self._heads)
            heap = self.heaps[number]
            if heap and heap[0] == rank:
                heappop(heap)
                self._offer_head(number)
        return None

    def _offer_head(self, number: int) -> None:
        """Pushes a partition's first candidate for eviction onto the heap that compares all partitions."""
        if len(self._heads) > 2 * len(self._partitions):
            self._rebuild_heads()
        elif heap := self.heaps[number]:
            heappush(self._heads, (heap[0], number))

    def _rebuild_heads(self) -> None:
        self._heads = sorted((heap[0], number) for number, heap in enumerate(self.heaps) if heap)

    def invariants(self) -> None:
        heads = set(self._heads)
        for number, heap in enumerate(self.heaps):
            if partition := self._partitions[number]:
                unchanged = (channel for name, channel in partition.items() if name not in self.changed)
                assert set(_ranks_of(unchanged)) <= set(heap)
                assert not heap or (heap[0], number) in heads


def _ranks_of(channels: Iterable[Channel]) -> list[bytes]:
    return sorted([rank_of(channel) for channel in channels if not channel.is_explicit])
