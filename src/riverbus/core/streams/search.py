"""Implements the `stream readers` report, which finds the live readers of streams on a process and its gateways.

The report inspects the queues in which the readers already wait, so it adds no cost to a reader until someone requests
the report.
"""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from riverbus.core.delivery.reports import Given, ask_gateways, from_given
from riverbus.core.delivery.waiting import BlockedReads
from riverbus.core.loop.steps import Task
from riverbus.core.streams.reading import LiveReader
from riverbus.messages import MessageId

REPORT = "stream readers"


class ReadersQuery(msgspec.Struct):
    keys: list[bytes]
    rows_max: int = 0  # so many readers are described


class FoundReader(msgspec.Struct):
    process: str  # a node names only its gateway here
    user: str | None
    address: str
    mode: str
    after: str | None  # the id up to which it has read. None until it has its first page


class FoundReaders(msgspec.Struct):
    counts: list[int]  # for each key of the query
    rows: list[FoundReader] = []

    def include(self, other: FoundReaders, process: str, rows_max: int) -> None:
        """Adds the live stream readers that a node or gateway has found: all counts, and rows up to `rows_max`."""
        self.counts = [own + theirs for own, theirs in zip(self.counts, other.counts, strict=True)]
        for row in other.rows[: rows_max - len(self.rows)]:
            self.rows.append(replace(row, process=f"{process}/{row.process}" if row.process else process))


def report(blocked: BlockedReads, given: Given) -> Task[FoundReaders]:
    """Counts and lists the live readers of a `ReadersQuery`'s streams, here and at the gateways. Raises ValueError."""
    asked = from_given(given, ReadersQuery)
    found = FoundReaders([0] * len(asked.keys))
    for at, key in enumerate(asked.keys):
        for waiter in blocked.waiting.waiters_of(key):
            if isinstance(waiter, LiveReader):
                found.counts[at] += 1
                if len(found.rows) < asked.rows_max:
                    found.rows.append(_row(waiter))
            yield 2
    for _, name, theirs in (yield from ask_gateways(REPORT, given, FoundReaders)):
        found.include(theirs, name, asked.rows_max)
        yield len(asked.keys)
    return found


def _row(reader: LiveReader) -> FoundReader:
    after = reader.query.after
    position = str(after) if isinstance(after, MessageId) else None
    return FoundReader("", reader.read.user or None, reader.read.address, reader.mode, position)
