"""A tear is a place in a shard's history where a backup was restored, and what came after the backup is lost.

Clients may know ids of lost messages, and a subscriber may come back with one. So the first entry of a restored shard
has a time that is ahead of all clocks, and a `MarkRestore`: each later id is higher than any that was ever given. A
reader gets the messages before the tear, then a gap up to the tear, then the messages after it.

A log of which a part can't be read any more has such a place, too, where that part was.

Between the backup and the tear, messages don't grow old. Otherwise a channel that keeps its messages for an hour would
have none after a restore on the next day.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

from riverbus.core.ports.history import ReadResult
from riverbus.limits import RESTORE_GAPS_MAX
from riverbus.messages import ID_MIN, MessageId


class RestoreGap(NamedTuple):
    """Lost ids are below `ms`-0, and later ids are above. `pause_ms` is the time from the backup to the tear."""

    ms: int
    pause_ms: int


class RestoreGaps:
    """The tears of one shard, in order.

    If `due_since` is set, the state is a backup of that time, and the next leader proposes a tear.
    """

    __slots__ = ("due_since", "last", "places")

    def __init__(self, places: Sequence[RestoreGap] = (), due_since: int | None = None) -> None:
        """Raises ValueError."""
        if len(places) > RESTORE_GAPS_MAX or any(b.ms <= a.ms for a, b in pairwise(places)):
            raise ValueError("tears are not in order")
        self.places = tuple(places)
        self.last = MessageId(places[-1].ms, 0) if places else ID_MIN
        self.due_since = due_since

    def with_next(self, ms: int) -> RestoreGaps:
        """Returns these tears and the one that was due."""
        assert self.due_since is not None
        return RestoreGaps((*self.places, RestoreGap(ms, max(0, ms - self.due_since)))[-RESTORE_GAPS_MAX:])

    def with_hole(self, ms: int) -> RestoreGaps:
        """Some entries before this time could not be read."""
        return RestoreGaps((*self.places, RestoreGap(ms, 0)), self.due_since)

    def cut_ms(self, time_ms: int, age_ms: int) -> int:
        """Messages of this millisecond and before are too old."""
        cut_ms = time_ms - age_ms
        for ms, pause_ms in reversed(self.places):
            if cut_ms >= ms:
                break
            cut_ms -= pause_ms
        return cut_ms

    def due_ms(self, ms: int, age_ms: int) -> int:
        """When messages of this millisecond become too old."""
        return ms + age_ms + sum(place.pause_ms for place in self.places if ms < place.ms)

    def split(self, read: ReadResult, after: MessageId) -> ReadResult:
        """The first part of a read, up to the first tear above `after`; or the gap at that tear, if nothing is left."""
        if after >= self.last:
            return read
        mark_restore = next(id_ for place in self.places if (id_ := MessageId(place.ms, 0)) > after)
        runs = [run for run in read.runs if run[1] < mark_restore]
        if runs:
            _, first, payloads = runs[-1]
            return ReadResult(read.gap_until, runs, first.plus(len(payloads) - 1), True)
        if read.more and not read.runs and read.cursor < mark_restore:
            return read  # many messages of other kinds were skipped: there may be some before the tear
        gap_until = mark_restore if read.gap_until is None else max(read.gap_until, mark_restore)
        return ReadResult(gap_until, [], gap_until, True)
