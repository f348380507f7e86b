"""A channel rule in force with the channels under it."""

from __future__ import annotations

from heapq import heappop
from typing import TYPE_CHECKING

from riverbus._native import Retention
from riverbus.core.model.glob import Glob
from riverbus.core.model.rules import NONE, ChannelRule

if TYPE_CHECKING:
    from riverbus.core.state.channels.channel import Channel

_SCAN_ITEMS = 32  # each removal checks so many items of the heap, so removed channels stay a small part of it


class Window(Retention):
    """A rule in force. `heap` has its channels, see store.py."""

    __slots__ = ("_scan_at", "age_ms", "cut_ms", "generation", "heap", "pattern", "rule")

    def __init__(self, rule: ChannelRule, generation: int) -> None:
        self.rule = rule
        self.pattern = Glob(rule.match.encode())
        self.count = 0 if rule.durability == NONE else rule.count
        self.age_ms = rule.age_ms
        self.bytes = rule.bytes
        self.generation = generation
        self.heap: list[Channel] = []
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
        self._scan_at = start + _SCAN_ITEMS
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
