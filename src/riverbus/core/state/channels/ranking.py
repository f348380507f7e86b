"""Finds a tenant's next channel to reclaim memory from: an empty channel if it has one, and otherwise its largest.

Streams are never chosen.

The choice depends only on the channels themselves, so this index is not replicated and each replica can build it at any
time. A replica builds the index one partition at a time as memory fills up. While memory is plentiful, the index is
empty and costs nothing.

For each tenant, a partition has a heap of ranks (sort keys of channels), and one more heap contains the top rank of
each partition. When a channel changes, a new rank is added. The outdated rank is discarded when it reaches the top of
its heap, or when the partition's heaps have grown enough to be rebuilt.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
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
    """An index of each tenant's channels, in the order in which they give up memory.

    While there are `heaps`, the name of every channel that changes must be added to `changed`.
    """

    def __init__(self, partitions: Sequence[dict[bytes, Channel]], tenant_of: Callable[[bytes], int]) -> None:
        self._partitions = partitions
        self._tenant_of = tenant_of
        self.heaps: list[dict[int, list[bytes]]] = []  # of the first partitions, by tenant
        self.changed: set[bytes] = set()
        self._pushed = [0] * len(partitions)  # the ranks that were added since the partition's heaps were built
        self._heads = defaultdict[int, list[tuple[bytes, int]]](list)  # by tenant, with the number of the partition
        self._heads_max: dict[int, int] = {}  # by tenant: above this length, outdated heads are discarded

    def cover(self, partitions: int) -> None:
        """Extends the index that orders channels for eviction, until it covers so many partitions."""
        for number in range(len(self.heaps), min(partitions, len(self._partitions))):
            self.heaps.append({})
            self._build(number)

    def renew(self, numbers: range) -> None:
        """Ranks these partitions again, because some of their channels have another tenant now."""
        for number in range(numbers.start, min(numbers.stop, len(self.heaps))):
            self._build(number)

    def release(self, partitions: int) -> None:
        """Frees the last so many partitions of the index that orders channels for eviction."""
        del self.heaps[-partitions:]
        if not self.heaps:
            self._heads.clear()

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
            tenant = self._tenant_of(name)
            heap = self.heaps[number].setdefault(tenant, [])
            rank = rank_of(channel)
            heappush(heap, rank)
            self._pushed[number] += 1
            # The threshold differs by partition, so that an even load does not rebuild all of them in one entry.
            if self._pushed[number] > _SLACK + len(partition) * (0.5 + number / len(self._partitions)):
                self._build(number)
            elif heap[0] is rank:
                self._offer_head(tenant, number)
        self.changed.clear()

    def first(self, tenant: int) -> Channel | None:
        """Returns the tenant's channel that gives up memory next, if any. Completes the index if it has to."""
        self.catch_up(0)
        self.cover(len(self._partitions))
        heads = self._heads[tenant]
        while heads:
            rank, number = heads[0]
            channel = self._partitions[number].get(name := rank[_ORDER.size :])
            is_current = channel is not None and not channel.is_explicit and rank_of(channel) == rank
            if is_current and self._tenant_of(name) == tenant:
                return channel
            heappop(heads)
            heap = self.heaps[number].get(tenant)
            if heap and heap[0] == rank:
                heappop(heap)
                self._offer_head(tenant, number)
        return None

    def _build(self, number: int) -> None:
        heaps = self.heaps[number] = self._ranks_of(self._partitions[number].values())
        self._pushed[number] = 0
        for tenant in heaps:
            self._offer_head(tenant, number)

    def _offer_head(self, tenant: int, number: int) -> None:
        """Pushes a tenant's first candidate in a partition onto the heap that compares all partitions."""
        heads = self._heads[tenant]
        if heap := self.heaps[number].get(tenant):
            heappush(heads, (heap[0], number))
        if len(heads) > self._heads_max.get(tenant, _SLACK):
            numbers = {at for _, at in heads if at < len(self.heaps)}
            heads[:] = sorted([(heap[0], at) for at in numbers if (heap := self.heaps[at].get(tenant))])
            self._heads_max[tenant] = _SLACK + 2 * len(heads)

    def _ranks_of(self, channels: Iterable[Channel]) -> dict[int, list[bytes]]:
        """Returns the sorted ranks of those channels that are no streams, by tenant."""
        found: dict[int, list[bytes]] = {}
        for rank in sorted([rank_of(channel) for channel in channels if not channel.is_explicit]):
            found.setdefault(self._tenant_of(rank[_ORDER.size :]), []).append(rank)
        return found

    def invariants(self) -> None:
        heads = {tenant: set(each) for tenant, each in self._heads.items()}
        for number, heaps in enumerate(self.heaps):
            if partition := self._partitions[number]:
                unchanged = (channel for name, channel in partition.items() if name not in self.changed)
                assert all(set(ranks) <= set(heaps[tenant]) for tenant, ranks in self._ranks_of(unchanged).items())
                assert all((heap[0], number) in heads[tenant] for tenant, heap in heaps.items() if heap)
