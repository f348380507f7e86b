"""The records of all nodes of a trace on one time line, and what belongs together in them.

Each node's records are in time of its own clock. What nodes have written to each other says how far these clocks are
apart: a link counts its bytes at both ends, so each write is found again where it arrived. The quickest trips there and
back take about as long. Without any, the nodes' wall clocks have to do.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from riverbus.runtime.tracing.records import PACKED, Head, Record, Step


class NodeTrace:
    def __init__(self, name: str, head: Head, packed: bytes) -> None:
        self.name = name
        self.peer = head["node"]
        self.is_whole = head["is_whole"]
        self.wall_ns = head["wall_ns"] - head["clock_ns"]  # the time of its wall clock when its own clock was 0
        self.shift = 0  # to be added to its times
        self.by_step: defaultdict[int, list[Record]] = defaultdict(list)
        for record in map(Record._make, PACKED.iter_unpack(packed)):
            self.by_step[record.step].append(record)
        for records in self.by_step.values():
            records.sort()

    def shift_by(self, shift: int) -> None:
        self.shift = shift
        for records in self.by_step.values():
            records[:] = [record._replace(start=record.start + shift) for record in records]


def trips(sender: NodeTrace, receiver: NodeTrace) -> Iterator[tuple[Record, Record]]:
    """Pairs each SENT of `sender` with the MESSAGES of `receiver` that brought its last byte.

    If the link was made anew meanwhile, only the records after that count.
    """
    sent = _of_last_link([record for record in sender.by_step[Step.SENT] if record.a == receiver.peer])
    taken = _of_last_link([record for record in receiver.by_step[Step.MESSAGES] if record.a == sender.peer])
    offsets = [record.b for record in taken]
    for record in sent:
        at = bisect_left(offsets, record.b)
        if 0 < at < len(taken):  # before the first record it may have come unseen
            yield record, taken[at]


def _of_last_link(records: list[Record]) -> list[Record]:
    """A new link counts from 0 again."""
    for at in range(len(records) - 1, 0, -1):
        if records[at].b < records[at - 1].b:
            return records[at:]
    return records


def align(traces: Sequence[NodeTrace]) -> None:
    """Bring all to the first one's clock."""
    known, waiting = [traces[0]], list(traces[1:])
    while waiting:
        found = next(((each, ahead) for each in waiting for ahead in _ahead(known, each)), None)
        trace, shift = found or (waiting[0], waiting[0].wall_ns - traces[0].wall_ns)
        trace.shift_by(shift)
        waiting.remove(trace)
        known.append(trace)


def _ahead(known: Sequence[NodeTrace], trace: NodeTrace) -> Iterator[int]:
    """How much has to be added to the trace's times, by each of the others that it has talked with."""
    for other in known:
        there = min((taken.start - sent.start for sent, taken in trips(other, trace)), default=None)
        back = min((taken.start - sent.start for sent, taken in trips(trace, other)), default=None)
        if there is not None and back is not None:
            yield (back - there) // 2


class Round(NamedTuple):
    """The leader has proposed an entry, and later applied it."""

    proposed: Record
    applied: Record


class Applied:
    """Finds where a node has applied an entry."""

    def __init__(self, trace: NodeTrace) -> None:
        self._records: defaultdict[int, list[Record]] = defaultdict(list)
        for record in trace.by_step[Step.APPLY]:
            self._records[record.shard].append(record)
        self._last = {shard: [record.a for record in records] for shard, records in self._records.items()}

    def find(self, shard: int, index: int) -> Record | None:
        at = bisect_left(self._last.get(shard, ()), index)
        record = self._records[shard][at] if at < len(self._records[shard]) else None
        return record if record is not None and index > record.a - record.amount else None


def rounds(trace: NodeTrace) -> list[Round]:
    """The rounds of the shards that this node leads."""
    applied = Applied(trace)
    found = [(record, applied.find(record.shard, record.a)) for record in trace.by_step[Step.PROPOSE]]
    return [Round(proposed, record) for proposed, record in found if record is not None]


def last_before(records: Sequence[Record], time: int) -> Record | None:
    """The last one that has begun at this time or earlier."""
    at = bisect_left(records, (time + 1,)) - 1
    return records[at] if at >= 0 else None


def next_after(records: Sequence[Record], time: int) -> Record | None:
    """The first one that begins at this time or later."""
    at = bisect_left(records, (time,))
    return records[at] if at < len(records) else None


def enclosing(records: Sequence[Record], time: int) -> Record | None:
    """The one of these, which don't overlap, in which this time is."""
    found = last_before(records, time)
    return found if found is not None and time <= found.end else None
