"""A channel rule in force with the channels under it, and counts of what was dropped."""

from __future__ import annotations

from heapq import heappop
from typing import TYPE_CHECKING

from riverbus.core.glob import Glob
from riverbus.core.state.rules import NONE, ChannelRule

if TYPE_CHECKING:
    from riverbus.core.state.channels.channel import Channel

_SCAN_PLACES = 32  # each removal clears so many places of the heap, so removed channels stay a small part of it


class Cut:
    """Counts what was dropped, by the reason, and what was refused. Not part of the replicated state."""

    __slots__ = ("age", "bytes", "count", "memory", "memory_ms", "refused")

    def __init__(self) -> None:
        self.count = self.age = self.bytes = self.memory = 0
        self.memory_ms = 0  # time of the newest message that was dropped for lack of memory
        self.refused = 0  # writes to keys and streams, for which not even history could make room

    def refuse(self) -> bool:
        """Returns False: there is no room."""
        self.refused += 1
        return False


class Window:
    """A rule in force. `heap` has its channels, see store.py."""

    __slots__ = (
        "_scan_at",
        "age_ms",
        "bytes",
        "count",
        "cut_ms",
        "generation",
        "heap",
        "is_retired",
        "pattern",
        "rule",
    )

    def __init__(self, rule: ChannelRule, generation: int) -> None:
        self.rule = rule
        self.pattern = Glob(rule.match.encode())
        self.count = 0 if rule.durability == NONE else rule.count
        self.age_ms = rule.age_ms
        self.bytes = rule.bytes
        self.generation = generation
        self.heap: list[Channel] = []
        self.is_retired = False
        self.cut_ms = -1  # messages up to here were too old when the rule was retired, and stay so
        self._scan_at = 0

    def pop(self) -> Channel:
        channel = heappop(self.heap)
        self._clear_top()
        return channel

    def remove(self, channel: Channel) -> None:
        """Removes a channel for good. It may linger in the heap without a `home`, but never at the top."""
        channel.home = None
        heap = self.heap
        start = self._scan_at if self._scan_at < len(heap) else 0
        self._scan_at = start + _SCAN_PLACES
        for at, each in enumerate(heap[start : self._scan_at], start):
            if each.home is None and at < len(heap) and heap[at] is each:
                self._delete(at)
        self._clear_top()

    def _delete(self, at: int) -> None:
        while at:
            above = (at - 1) // 2
            self.heap[at] = self.heap[above]
            at = above
        heappop(self.heap)

    def _clear_top(self) -> None:
        while self.heap and self.heap[0].home is None:
            heappop(self.heap)
