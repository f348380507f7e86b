"""The entries that this node has applied lately, as gateways need them. Each feed reads it through a cursor.

So a slow gateway costs no copies, and one that comes from another home goes on at the next entry. The ring has at most
FEED_RING_BYTES. It drops an entry once all feeds have read it and it is older than `keeps_s`.

The ring is live delivery that has been delayed, so trims and deletions don't affect it. BUS.ERASE does: what a gateway
has not been sent of that channel by the end of the turn is withheld, and its subscribers read history instead.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from typing import TypeAlias

import msgspec

from riverbus import limits
from riverbus._native import Runs
from riverbus.core.ports.results import BatchResult
from riverbus.messages.feed import Ephemeral, OffsetsLost, Position, PresenceUpdated, UserDismissed, UsersChanged

Item: TypeAlias = list[Runs] | Ephemeral | PresenceUpdated | UserDismissed | OffsetsLost | UsersChanged

_ENTRY_COST, _OPERATION_COST = 1000, 400  # memory beside an entry's bytes


class RingEntry(msgspec.Struct, gc=False):
    position: Position | None  # None: it has ephemeral messages only
    batches: list[BatchResult]  # of gateways, which wait for their outcomes
    items: list[Item]
    work: int
    held_bytes: int
    at: float


class Ring:
    """Entries are numbered. `starts` are the positions just before each shard's oldest one."""

    def __init__(self, ends: list[Position], keeps_s: float) -> None:
        self.entries: dict[int, RingEntry] = {}
        self.first = self.next = 0
        self.starts, self.ends = list(ends), ends
        self.held_bytes = 0
        self.users_changed = -1  # the number of the last entry that has changed a user
        self.erased = OrderedDict[bytes, int]()  # by channel: the entry of its last erasure, the oldest first
        self.fresh = 0  # the first entry of this turn
        self._keeps_s = keeps_s
        self._newest: list[list[int]] = [[] for _ in ends]  # by shard: the entries of its last millisecond

    def add(
        self, position: Position | None, batches: list[BatchResult], items: list[Item], size: int, work: int, now: float
    ) -> None:
        size += _ENTRY_COST + _OPERATION_COST * work
        self.entries[self.next] = RingEntry(position, batches, items, work, size, now)
        if position is not None:
            newest = self._newest[position.shard]
            if position.time_ms != self.ends[position.shard].time_ms or (newest and newest[-1] < self.first):
                newest.clear()
            elif len(newest) > 2 * len(self.entries):
                newest[:] = [number for number in newest if number >= self.first]
            newest.append(self.next)
            self.ends[position.shard] = position
        self.next += 1
        self.held_bytes += size

    def on_erased(self, channel: bytes) -> None:
        """By the entry that is added next."""
        self.erased.pop(channel, None)
        self.erased[channel] = self.next

    def newest_runs(self, shard: int) -> Iterator[list[Runs]]:
        """What the shard has appended in the millisecond of its last entry."""
        for number in self._newest[shard]:
            if (entry := self.entries.get(number)) is not None:
                yield from (item for item in entry.items if type(item) is list)

    def trim(self, unread: int, now: float) -> None:
        """Ends a turn. `unread` is the lowest cursor."""
        self.fresh = self.next
        while self.erased and self.erased[channel := next(iter(self.erased))] < self.first:
            del self.erased[channel]
        while (oldest := self.entries.get(self.first)) is not None:
            position = oldest.position
            is_newest = position is not None and position.time_ms == self.ends[position.shard].time_ms
            is_needed = is_newest or self.first >= unread or now - oldest.at < self._keeps_s
            if is_needed and self.held_bytes <= limits.FEED_RING_BYTES:
                return
            del self.entries[self.first]
            self.first += 1
            self.held_bytes -= oldest.held_bytes
            if position is not None:
                self.starts[position.shard] = position

    def restart(self, end: Position) -> None:
        """The state of a shard was replaced. Every cursor is before `first` afterwards."""
        self.ends[end.shard] = end
        self.starts = list(self.ends)
        self.entries.clear()
        self.first = self.next = self.next + 1
        self.held_bytes = 0

    def invariants(self) -> None:
        assert list(self.entries) == list(range(self.first, self.next))
        assert self.held_bytes == sum(entry.held_bytes for entry in self.entries.values())
