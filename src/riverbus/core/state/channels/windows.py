"""A channel rule in force with the channels under it, and the age limits that earlier rules have left behind."""

from __future__ import annotations

from collections.abc import Iterable
from heapq import heappop
from typing import TYPE_CHECKING, NamedTuple

from riverbus._native import Retention
from riverbus.core.model.glob import Glob
from riverbus.core.model.glob_index import GlobIndex
from riverbus.core.model.rules import NONE, ChannelRule

if TYPE_CHECKING:
    from riverbus.core.state.channels.channel import Channel

_SCAN_ITEMS = 32  # each removal checks so many items of the heap, so removed channels stay a small part of it
CHANGES_MAX = 64  # after more changes of the patterns within one sweep, the oldest change is forgotten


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


class PastCut(NamedTuple):
    """Rules that were retired at `time_ms`. `cuts` has one more than `patterns`, for all other names."""

    time_ms: int
    patterns: tuple[str, ...]
    cuts: tuple[int, ...]


class PastCuts:
    """Hides in disk channels what was too old under earlier rules, until a full sweep has dropped it. Immutable."""

    def __init__(self, changes: Iterable[PastCut] = ()) -> None:
        self.changes = tuple(changes)[-CHANGES_MAX:]
        self._indexes: list[tuple[GlobIndex, dict[Glob, int], int]] = []
        for _, patterns, cuts in self.changes:
            cut_of = {Glob(pattern.encode()): cut for pattern, cut in zip(patterns, cuts, strict=False)}
            self._indexes.append((GlobIndex(cut_of), cut_of, cuts[-1]))

    def with_change(self, change: PastCut) -> PastCuts:
        for each in self.changes:
            if each.patterns == change.patterns:
                change = change._replace(cuts=tuple(map(max, each.cuts, change.cuts)))
        return PastCuts((*(each for each in self.changes if each.patterns != change.patterns), change))

    def since(self, time_ms: int) -> PastCuts:
        return PastCuts(each for each in self.changes if each.time_ms >= time_ms)

    def cut_ms(self, name: bytes) -> int:
        latest = -1
        for index, cut_of, other in self._indexes:
            latest = max(latest, cut_of[matching[0]] if (matching := index.matching(name)) else other)
        return latest
