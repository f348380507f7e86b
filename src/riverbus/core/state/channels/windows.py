"""Represents the retention limits that determine which messages a channel keeps.

A `Window` is a channel rule that is currently in force. `PastCuts` and `RestoreGaps` track the age limits that remain
from earlier rules and from restored backups.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from heapq import heappop
from itertools import pairwise
from typing import NamedTuple

from riverbus._native import Channel, GlobIndex, Retention
from riverbus.core.model.rules import NONE, ChannelRule
from riverbus.core.ports.interfaces import ReadResult
from riverbus.limits import CLOCK_JUMPS_MAX, RESTORE_GAPS_MAX
from riverbus.messages import ID_MIN, MessageId

_SCAN_ITEMS = 32  # each removal checks so many items of the heap, so removed channels stay a small part of it
CHANGES_MAX = 64  # after more changes of the patterns within one sweep, the oldest change is forgotten


class Window(Retention):
    """A rule in force. `heap` has its channels, see store.py."""

    __slots__ = ("_scan_at", "age_ms", "cut_ms", "generation", "heap", "rule")

    def __init__(self, rule: ChannelRule, generation: int) -> None:
        self.rule = rule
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
        self._indexes = [
            (GlobIndex(zip(map(str.encode, patterns), cuts, strict=False)), cuts[-1])
            for _, patterns, cuts in self.changes
        ]

    def with_change(self, change: PastCut) -> PastCuts:
        """Returns a copy that also has the times up to which messages had aged out at one more change of rules.

        An earlier change of the same patterns is merged with it.
        """
        for each in self.changes:
            if each.patterns == change.patterns:
                change = change._replace(cuts=tuple(map(max, each.cuts, change.cuts)))
        return PastCuts((*(each for each in self.changes if each.patterns != change.patterns), change))

    def since(self, time_ms: int) -> PastCuts:
        return PastCuts(each for each in self.changes if each.time_ms >= time_ms)

    def cut_ms(self, name: bytes) -> int:
        """Returns the last millisecond that was too old for this name under earlier rules, or -1."""
        latest = -1
        for index, other in self._indexes:
            latest = max(latest, matching[0] if (matching := index.matching(name)) else other)
        return latest


class RestoreGap(NamedTuple):
    """The point in a shard's history where a backup was restored.

    Lost ids are below `ms`-0, and later ids are above. `pause_ms` is the time from the backup to the restore.
    """

    ms: int
    pause_ms: int


class RestoreGaps:
    """The restore gaps of one shard, in order.

    A restore gap is the point in a shard's history where a backup was restored. What came after the backup is lost.

    Clients may know ids of lost messages, and a subscriber may come back with one. So the first entry of a restored
    shard is a `MarkRestore`, with a time that is ahead of all clocks: each later id is higher than any that was ever
    given. A reader gets the older messages, then a gap that ends at this time, then the newer messages.

    A salvaged log also has a restore gap for each part that could not be read.

    Messages don't age between the backup and the restore. Otherwise a channel that keeps its messages for an hour would
    have none after a restore on the next day.

    Nor do messages age when the log's time jumps to follow corrected clocks. `jumps` has these pauses, in which nothing
    was lost.

    If `due_since` is set, the state is a backup of that time, and the next leader proposes a `MarkRestore`.
    """

    __slots__ = ("_pauses", "due_since", "gaps", "jumps", "last")

    def __init__(
        self, gaps: Sequence[RestoreGap] = (), due_since: int | None = None, jumps: Sequence[RestoreGap] = ()
    ) -> None:
        """Stores the gaps. Raises ValueError if they are too many or out of order."""
        if len(gaps) > RESTORE_GAPS_MAX or any(b.ms <= a.ms for a, b in pairwise(gaps)):
            raise ValueError("restore gaps are not in order")
        self.gaps = tuple(gaps)
        self.last = MessageId(gaps[-1].ms, 0) if gaps else ID_MIN
        self.due_since = due_since
        self.jumps = tuple(jumps)
        self._pauses = sorted((*gaps, *jumps), reverse=True)

    @property
    def is_due(self) -> bool:
        return self.due_since is not None

    def with_next(self, ms: int) -> RestoreGaps:
        """Returns a copy that also has the gap in history which the latest restore has left, ending at `ms`."""
        assert self.due_since is not None
        return RestoreGaps(
            (*self.gaps, RestoreGap(ms, max(0, ms - self.due_since)))[-RESTORE_GAPS_MAX:], None, self.jumps
        )

    def with_hole(self, ms: int) -> RestoreGaps:
        """Returns these gaps and one more, for entries before `ms` that a salvage could not read."""
        return RestoreGaps((*self.gaps, RestoreGap(ms, 0)), self.due_since, self.jumps)

    def with_jump(self, ms: int, jump_ms: int) -> RestoreGaps:
        """Returns a copy that also has a jump of the log's time, ending at `ms`. Only the largest jumps are kept."""
        jumps = sorted((*self.jumps, RestoreGap(ms, jump_ms)), key=lambda jump: jump.pause_ms)
        return RestoreGaps(self.gaps, self.due_since, jumps[-CLOCK_JUMPS_MAX:])

    def cut_ms(self, time_ms: int, age_ms: int) -> int:
        """Returns the last millisecond that is at least `age_ms` old, not counting the pauses."""
        cut_ms = time_ms - age_ms
        for ms, pause_ms in self._pauses:
            if cut_ms >= ms:
                break
            cut_ms -= pause_ms
        return cut_ms

    def due_ms(self, ms: int, age_ms: int) -> int:
        """Returns when messages of this millisecond become too old."""
        return ms + age_ms + sum(gap.pause_ms for gap in self._pauses if ms < gap.ms)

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
