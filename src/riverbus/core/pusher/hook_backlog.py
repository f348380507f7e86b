"""The events of one shard that one webhook has yet to receive.

The events themselves stay in the shard's replicated queue. A backlog stores only their numbers, in 20 bytes each.

New numbers wait in `unread`. The sender moves them to a `Channel` when it needs more work, so a long backlog creates no
more objects than a short one. Every event of a `Channel` is older than the unread events of the same channel.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Iterable
from functools import partial
from math import inf
from operator import attrgetter
from typing import TypeAlias

from msgspec import Struct

from riverbus import limits

Row: TypeAlias = tuple[int, float, int]  # an event's number, the time when it was queued, and its size in a request

_ROW = struct.Struct("=QdI")


class Rows(bytearray):
    """Rows in the order of their numbers. Unlike a list, a bytearray is compact and drops its first items cheaply."""

    __slots__ = ()

    @property
    def row_count(self) -> int:
        return len(self) // _ROW.size

    def add_numbers(self, events: Iterable[tuple[int, float]]) -> None:
        """Adds events whose size is not needed yet, each with the time when it was queued."""
        self.extend(b"".join([_ROW.pack(number, queued_at, 0) for number, queued_at in events]))

    def first(self, count: int, start: int = 0) -> list[Row]:
        """Returns the first rows whose numbers are at least `start`."""
        offset = self._offset_of(start) if start else 0
        return list(_ROW.iter_unpack(self[offset : offset + count * _ROW.size]))

    def has(self, number: int) -> bool:
        offset = self._offset_of(number)
        return offset < len(self) and _ROW.unpack_from(self, offset)[0] == number

    def discard(self, first: int, last: int) -> None:
        """Removes the rows with numbers from `first` to `last`."""
        del self[self._offset_of(first) if first else 0 : self._offset_of(last + 1)]

    def _offset_of(self, number: int) -> int:
        """Returns the offset of the first row with this number or a higher one."""
        offsets = range(0, len(self), _ROW.size)
        return _ROW.size * bisect_left(offsets, (number,), key=partial(_ROW.unpack_from, self))


class Lookahead(Struct, gc=False):
    """An attempt to deliver one of the events behind a channel's failing first event (hook_schedule.py)."""

    started_at: float
    ends_at: float


class Channel(Struct, eq=False, gc=False):
    """A channel that has events to send. It is either in a request, or in one queue of hook_schedule.py."""

    shard: int
    name: bytes
    rows: Rows
    oldest_at: float  # when its first event was queued
    sending_until: int = 0  # the number of its last event in a request, if it is in one
    sending_from: int = 0  # during a lookahead, the events with lower numbers are passed over
    lookahead: Lookahead | None = None
    overtaken_by: int = 0  # the event that a lookahead has delivered. The earlier events have one more attempt each
    batch_max: int = limits.HOOK_BATCH_MAX  # the most events in a request with this channel, until one is accepted
    # The failures of its first event:
    tries: int = 0
    failed_at: float = -inf  # it is retried once the receiver has accepted a request that was posted since then
    pause_s: float = 0.0  # the backoff after its last request, or 0 if that request had other events too
    rejected_s: float = 0.0  # how much of the `retry` period is used
    lookahead_at: float = inf  # when the next lookahead may begin
    lookaheads: int = 0  # how many have failed

    @property
    def first_number(self) -> float:
        return self.rows.first(1)[0][0] if self.rows else inf

    def add(self, row: Row) -> None:
        if not self.rows:
            self.oldest_at = row[1]
        self.rows += _ROW.pack(*row)

    def discard(self, first: int, last: int) -> None:
        """Removes the events with numbers from `first` to `last`."""
        if not first or first == self.first_number:
            self.tries, self.failed_at, self.pause_s, self.rejected_s = 0, -inf, 0.0, 0.0
            self.lookahead_at, self.lookaheads = inf, 0
        self.rows.discard(first, last)
        self.oldest_at = self.rows.first(1)[0][1] if self.rows else inf


class Backlog:
    def __init__(self, shard: int) -> None:
        self.shard = shard
        self.channels: dict[bytes, Channel] = {}
        self.unread = Rows()
        self.last_number = 0  # the highest that was ever added

    def has(self, number: int, name: bytes) -> bool:
        """Returns whether an event of the channel with this name is waiting or in a request."""
        return self.unread.has(number) or (name in self.channels and self.channels[name].rows.has(number))

    def discard(self, number: int, name: bytes) -> None:
        self.unread.discard(number, number)
        if name in self.channels:
            self.channels[name].discard(number, number)

    def waiting(self) -> int:
        """Counts the events that are waiting or in a request."""
        return self.unread.row_count + sum([channel.rows.row_count for channel in self.channels.values()])

    def oldest_unread_at(self) -> float:
        return self.unread.first(1)[0][1] if self.unread else inf

    def oldest_at(self) -> float:
        """Returns when the oldest event was queued, or infinity."""
        return min(self.oldest_unread_at(), min(map(attrgetter("oldest_at"), self.channels.values()), default=inf))
