"""Messages of disk channels that were too old under earlier rules stay hidden, until a full sweep has dropped them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from riverbus.core.model.glob import Glob
from riverbus.core.model.glob_index import GlobIndex

CHANGES_MAX = 64  # after more changes of the patterns within one sweep, the oldest change is forgotten


class PastCut(NamedTuple):
    """Rules that were retired at `time_ms`. `cuts` has one more than `patterns`, for all other names."""

    time_ms: int
    patterns: tuple[str, ...]
    cuts: tuple[int, ...]


class PastCuts:
    """Never changes."""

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
