"""Knows which keys may be larger by the time that a new write of this node is applied.

A write that answers with stored data counts as heavy if that data is large (core/state/work.py). But its size is looked
up before the write is proposed, when earlier ones may still be under way: RENAME, and behind it GETEX many times.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from riverbus.core.journal.journal import asker_of
from riverbus.core.ports import Written
from riverbus.messages import BusError, Reply


class Growth:
    """`sizes`: by name, the most that the writes under way add. A shard counts bytes in one, and groups in another."""

    def __init__(self) -> None:
        self.sizes: Counter[bytes] = Counter()

    def counted(self, sizes: Sequence[tuple[bytes, int]], waiter: Written) -> Written:
        """Counts a write's sizes until the waiter that is returned is told."""
        for name, size in sizes:
            self.sizes[name] += size
        return _Counted(self, sizes, waiter)

    def forget(self, sizes: Sequence[tuple[bytes, int]]) -> None:
        for name, size in sizes:
            if left := self.sizes.pop(name) - size:
                self.sizes[name] = left


class _Counted:
    def __init__(self, growth: Growth, sizes: Sequence[tuple[bytes, int]], waiter: Written) -> None:
        self._growth, self._sizes, self._waiter = growth, sizes, waiter
        self.by = asker_of(waiter)

    def written(self, reply: Reply) -> None:
        self._growth.forget(self._sizes)
        self._waiter.written(reply)

    def failed(self, error: BusError) -> None:
        self._growth.forget(self._sizes)
        self._waiter.failed(error)

    def is_abandoned(self) -> bool:
        return self._waiter.is_abandoned()
