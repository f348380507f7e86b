"""Queues a shard's expiring keys by (expiry time, name), an order that is the same on every replica.

Each expiring key has an item in a heap, with a time no later than the key's actual expiry time. The item is corrected
only when it reaches the top, so repeatedly extending a key's TTL causes no heap operations.

Changed and deleted keys leave stale items in the heap. Stale items have no effect, and may differ between replicas.
When more than half of the items are stale, a new heap is started. A stale item keeps its key's name in memory, so an
item with a long name counts as several items toward this threshold.

Moving a million items to the new heap at once would take 1.7 s, so each later change moves only a few items. The items
are taken from the end of the old heap, which therefore remains a valid heap.

keyspace.py defines what happens when a key expires.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush

from riverbus.core.state.keys.key import KEY_COST, NO_EXPIRY, Key

SLACK = 1024  # so many stale items are always allowed
TIDY_STEPS = 16  # items that a change takes from the old heap, which so shrinks faster than the new one grows
FREE_STEPS = 8192  # items that an entry gives back to the allocator

Find = Callable[[bytes], Key | None]


class Expiries:
    """A queue of the keys that expire, the earliest first."""

    def __init__(self) -> None:
        self.count = 0  # keys that expire
        self.heap: list[tuple[int, bytes]] = []
        self.old: list[tuple[int, bytes]] = []
        self._number = 0  # the number of `heap`: a key has the number of the heap that its item is in
        self._surplus = 0  # what the long names of stale items add to their count
        self.garbage: list[list[tuple[int, bytes]]] = []  # old heaps, to be freed in parts

    def enter(self, key: Key) -> None:
        """Schedules the expiry of a key that was added to the keyspace."""
        self.count += 1
        self._enqueue(key)

    def leave(self, key: Key, find: Find) -> None:
        """Accounts for a key with an expiry that was taken out of the keyspace."""
        self.count -= 1
        self._surplus += len(key.name) // KEY_COST
        self._tidy(find)

    def change(self, key: Key, expire_ms: int, find: Find) -> None:
        """Sets when a key expires. With `NO_EXPIRY` it never does."""
        was_queued = key.expire_ms != NO_EXPIRY
        self.count += (expire_ms != NO_EXPIRY) - was_queued
        key.expire_ms = expire_ms
        if was_queued and expire_ms < key.queued_ms:  # NO_EXPIRY is, too
            self._surplus += len(key.name) // KEY_COST
        if expire_ms == NO_EXPIRY:
            key.queued_ms = NO_EXPIRY
        elif not was_queued or expire_ms < key.queued_ms:
            self._enqueue(key)
        self._tidy(find)

    def _enqueue(self, key: Key) -> None:
        key.queued_ms = key.expire_ms
        key.queued_in = self._number
        heappush(self.heap, (key.expire_ms, key.name))

    def sample(self, count: int) -> set[bytes]:
        """Returns the names of about so many items, from all over the queue. Some may be stale."""
        stride = 1 + (len(self.heap) + len(self.old)) // count
        return {name for _, name in self.heap[::stride] + self.old[::stride]}

    # --- what is due --------------------------------------------------------------------------------------------------

    def pop_due(self, now_ms: int, find: Find) -> Key | None:
        """Takes the next expired key out of the queue, if there is one.

        It has lost its item, so the caller must delete it.
        """
        while (heap := self._earlier()) and heap[0][0] <= now_ms:
            item = heappop(heap)
            key = self._key_of(item, heap is self.old, find)
            if key is None:
                continue
            if key.expire_ms == item[0]:
                return key
            self._enqueue(key)
        return None

    @property
    def next_ms(self) -> int | None:
        """The time of the next expiry. It may be too early, but never too late."""
        heap = self._earlier()
        return heap[0][0] if heap else None

    def _earlier(self) -> list[tuple[int, bytes]]:
        """Returns the heap that has the next expiry: the current one, or the old one that it is replacing."""
        heap, old = self.heap, self.old
        return old if old and (not heap or old[0] < heap[0]) else heap

    def _key_of(self, item: tuple[int, bytes], is_old: bool, find: Find) -> Key | None:
        """Returns the key that an item of an expiry heap stands for, or None if it is gone or was rescheduled."""
        key = find(item[1])
        if key is None or key.queued_ms != item[0] or (key.queued_in != self._number) != is_old:
            return None
        return key

    # --- stale items --------------------------------------------------------------------------------------------------

    def _tidy(self, find: Find) -> None:
        """Drops a few stale items, by moving to a new heap in steps once they are the majority."""
        if not self.old:
            if len(self.heap) + self._surplus <= 2 * self.count + SLACK:
                return
            self.old, self.heap, self._surplus = self.heap, [], 0
            self._number += 1
        old = self.old
        for _ in range(min(TIDY_STEPS, len(old))):
            item = old.pop()  # a leaf, so the rest is still a heap
            key = self._key_of(item, True, find)
            if key is not None:
                key.queued_in = self._number
                heappush(self.heap, item)

    def clear(self) -> None:
        """Empties the queue of expiries. Later entries free the items, a part each."""
        # The lists are kept as they are: to copy half a million items takes 20 ms.
        self.garbage += filter(None, (self.old, self.heap))
        self.heap, self.old = [], []
        self.count = 0

    def free_some(self) -> None:
        if self.garbage:
            del self.garbage[-1][-FREE_STEPS:]
            if not self.garbage[-1]:
                self.garbage.pop()

    def invariants(self, expiring: list[Key]) -> None:
        assert len(expiring) == self.count
        heap = set(self.heap)
        old = set(self.old)
        for key in expiring:
            assert (key.queued_ms, key.name) in (heap if key.queued_in == self._number else old)
        assert self.old or len(self.heap) <= 2 * self.count + SLACK + 1
