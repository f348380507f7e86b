"""A restore gap is the point in a shard's history where a backup was restored. What came after the backup is lost.

Clients may know ids of lost messages, and a subscriber may come back with one. So the first entry of a restored shard
is a `MarkRestore`, with a time that is ahead of all clocks: each later id is higher than any that was ever given. A
reader gets the older messages, then a gap that ends at this time, then the newer messages.

A salvaged log also has a restore gap for each part that could not be read.

Messages don't age between the backup and the restore. Otherwise a channel that keeps its messages for an hour would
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
    """Lost ids are below `ms`-0, and later ids are above. `pause_ms` is the time from the backup to the restore."""

    ms: int
    pause_ms: int


class RestoreGaps:
    """The restore gaps of one shard, in order.

    If `due_since` is set, the state is a backup of that time, and the next leader proposes a `MarkRestore`.
    """

    __slots__ = ("due_since", "gaps", "last")

    def __init__(self, gaps: Sequence[RestoreGap] = (), due_since: int | None = None) -> None:
        """Raises ValueError."""
        if len(gaps) > RESTORE_GAPS_MAX or any(b.ms <= a.ms for a, b in pairwise(gaps)):
            raise ValueError("restore gaps are not in order")
        self.gaps = tuple(gaps)
        self.last = MessageId(gaps[-1].ms, 0) if gaps else ID_MIN
        self.due_since = due_since

    @property
    def is_due(self) -> bool:
        return self.due_since is not None

    def with_next(self, ms: int) -> RestoreGaps:
        """Returns these gaps and the one that was due."""
        assert self.due_since is not None
        return RestoreGaps((*self.gaps, RestoreGap(ms, max(0, ms - self.due_since)))[-RESTORE_GAPS_MAX:])

    def with_hole(self, ms: int) -> RestoreGaps:
        """Some entries before this time could not be read."""
        return RestoreGaps((*self.gaps, RestoreGap(ms, 0)), self.due_since)

    def cut_ms(self, time_ms: int, age_ms: int) -> int:
        """Messages of this millisecond and before are too old."""
        cut_ms = time_ms - age_ms
        for ms, pause_ms in reversed(self.gaps):
            if cut_ms >= ms:
                break
            cut_ms -= pause_ms
        return cut_ms

    def due_ms(self, ms: int, age_ms: int) -> int:
        """When messages of this millisecond become too old."""
        return ms + age_ms + sum(gap.pause_ms for gap in self.gaps if ms < gap.ms)

    def split(self, read: ReadResult, after: MessageId) -> ReadResult:
        """Cuts a read off at the first restore gap above `after`. If no message is before it, returns the gap."""
        if after >= self.last:
            return read
        gap_id = next(id_ for gap in self.gaps if (id_ := MessageId(gap.ms, 0)) > after)
        runs = [run for run in read.runs if run[1] < gap_id]
        if runs:
            _, first, payloads = runs[-1]
            return ReadResult(read.gap_until, runs, first.plus(len(payloads) - 1), True)
        if read.more and not read.runs and read.cursor < gap_id:
            return read  # many messages of other kinds were skipped: wanted ones may follow before the gap
        gap_until = gap_id if read.gap_until is None else max(read.gap_until, gap_id)
        return ReadResult(gap_until, [], gap_until, True)
