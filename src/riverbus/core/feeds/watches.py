"""What one gateway watches. Its subscribers count in the node's `Fanout`, for PUBLISH, PUBSUB and other nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from riverbus import limits
from riverbus._native import BadMessage, Runs
from riverbus.core.delivery.fanout import DELIVERED
from riverbus.core.delivery.patterns import PatternTable
from riverbus.core.delivery.remote import cost_of
from riverbus.core.delivery.subscriber import SPACES, SUBSCRIPTION_US
from riverbus.core.loop.steps import Task
from riverbus.core.model.glob import Glob

if TYPE_CHECKING:
    from riverbus.core.delivery.fanout import Fanout
    from riverbus.messages.feed import FedRun


class Watches:
    def __init__(self, fanout: Fanout) -> None:
        self._fanout = fanout
        self._counts: dict[str, dict[bytes, int]] = {space: {} for space in (*SPACES, "history", "members")}
        self.rooms = self._counts["members"]
        self.channels: dict[bytes, int] = {}  # in how many spaces each is watched
        self.globs: dict[bytes, Glob] = {}
        self._patterns = PatternTable[bytes]()
        self.held_bytes = 0

    def __len__(self) -> int:
        return sum(map(len, self._counts.values()))

    def set(self, space: str, name: bytes, count: int) -> int:
        """Returns the time that it took. Raises BadMessage."""
        table = self._counts[space]
        before = table.get(name, 0)
        if count and not before:
            self._add(space, name)
        elif before and not count:
            self._remove(space, name)
        if count:
            table[name] = count
        if space in SPACES and count != before:
            self._fanout.count_fed(space, name, count - before)
        return SUBSCRIPTION_US.get(space, 1) + (len(name) if space == "pattern" else 0)

    def _add(self, space: str, name: bytes) -> None:
        if space == "pattern" and len(name) > limits.PATTERN_BYTES_MAX:
            raise BadMessage("a pattern is too long")
        if self.held_bytes > limits.FEED_WATCHES_BYTES_MAX:
            raise BadMessage(f"the names that it watches take more than {limits.FEED_WATCHES_BYTES_MAX} bytes")
        self.held_bytes += cost_of(space, name)
        if space == "pattern":
            glob = self.globs[name] = Glob(name)
            self._patterns.add(glob, name)
        elif space != "members":
            self.channels[name] = self.channels.get(name, 0) + 1

    def _remove(self, space: str, name: bytes) -> None:
        del self._counts[space][name]
        self.held_bytes -= cost_of(space, name)
        if space == "pattern":
            self._patterns.remove(self.globs.pop(name))
        elif space != "members" and (left := self.channels.pop(name) - 1):
            self.channels[name] = left

    def clear(self) -> Task[None]:
        for space, table in self._counts.items():
            for name in list(table):
                yield self.set(space, name, 0)

    def has(self, channel: bytes) -> bool:
        return channel in self.channels or bool(self.globs and self._patterns.matching(channel))

    def select(self, appended: list[Runs]) -> list[FedRun]:
        found: list[FedRun] = []
        tables = None if self.globs else (self.channels,)
        for runs in appended:
            found += runs.select(tables, DELIVERED)
        return [run for run in found if self.has(run[0])] if self.globs else found
