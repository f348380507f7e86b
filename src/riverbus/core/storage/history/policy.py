"""Chooses the adjacent trees to compact. Every list has the oldest tree first.

A lookup probes every layer, so there are few, and their sizes fall geometrically. Segments are merged late and many at
a time, so that a message is rewritten about once. `room` is the most that a compaction may write.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from riverbus.limits import LAYERS_MAX, SEGMENTS_MAX

_MERGED_MAX = 2 * SEGMENTS_MAX  # each input takes a block of memory, and an open file


class Size(NamedTuple):
    bytes: int
    live: float  # what a compaction would write of it. Infinite if it is damaged, so that it fits no room

    @property
    def dead(self) -> float:
        return max(0, self.bytes - self.live)


def layers_to_merge(layers: Sequence[Size], room: float) -> slice | None:
    """The newest ones, from the first that its successors outweigh. All, if most of their records are dead."""
    live = [each.live for each in layers]
    if sum(live) <= room and sum(live) < sum(each.dead for each in layers):
        return slice(0, len(layers))
    if len(layers) > LAYERS_MAX:
        for start in range(len(layers) - 1):
            newer = sum(live[start + 1 :])
            if live[start] + newer <= room and (live[start] <= newer or start >= LAYERS_MAX - 1):
                return slice(start, len(layers))
    return None


def segments_to_merge(segments: Sequence[Size], room: float) -> slice | None:
    """Those whose largest is the smallest share of the result: a rewrite gains most when it multiplies the size."""
    if len(segments) <= SEGMENTS_MAX:
        return None
    best, best_growth = None, 1.0
    for start in range(len(segments)):
        total = largest = 0.0
        for stop, segment in enumerate(segments[start : start + _MERGED_MAX], start + 1):
            total, largest = total + segment.live + 1, max(largest, segment.live + 1)
            if total > room:
                break
            if total / largest > best_growth:
                best, best_growth = slice(start, stop), total / largest
    return best


def segment_to_shrink(segments: Sequence[Size], room: float, dead_share_max: float) -> slice | None:
    """The emptiest one, if too much of all is dead, or nothing in it is live."""
    shares = [(each.live / each.bytes, at) for at, each in enumerate(segments) if each.dead and each.live <= room]
    if not shares:
        return None
    live_share, at = min(shares)
    is_wasteful = sum(each.dead for each in segments) > dead_share_max * sum(each.bytes for each in segments)
    return slice(at, at + 1) if is_wasteful or not live_share else None
