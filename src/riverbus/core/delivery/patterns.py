"""Finds the subscribed patterns that match a channel.

The answer is cached, for a bounded number of channels, until a pattern comes or goes.
"""

from __future__ import annotations

from typing import Generic, TypeVar

from riverbus.core.model.glob import Glob
from riverbus.core.model.glob_index import GlobIndex
from riverbus.core.model.long_names import weight_of
from riverbus.limits import PATTERN_CACHE_CHANNELS_MAX

_SPECIAL_COSTS = {b"*": 128, b"[": 512, b"?": 16}

Value = TypeVar("Value")


def specials_cost(pattern: bytes) -> int:
    """About how many bytes the special characters of a pattern take once it is compiled."""
    return sum([pattern.count(special) * each for special, each in _SPECIAL_COSTS.items()])


class PatternTable(Generic[Value]):
    """A value for each pattern."""

    def __init__(self) -> None:
        self.index = GlobIndex()
        self._values: dict[Glob, Value] = {}
        # Matches by channel, in two generations: a cheap stand-in for least recently used.
        self._young: dict[bytes, tuple[Value, ...]] = {}
        self._old: dict[bytes, tuple[Value, ...]] = {}
        self._young_size = 0  # a long name counts once for each KiB

    def add(self, glob: Glob, value: Value) -> None:
        self._values[glob] = value
        self.index.add(glob)
        self._young, self._old, self._young_size = {}, {}, 0

    def remove(self, glob: Glob) -> None:
        del self._values[glob]
        self.index.remove(glob)
        self._young, self._old, self._young_size = {}, {}, 0

    def matching(self, channel: bytes) -> tuple[Value, ...]:
        """The values of the patterns that match, in the order in which they were added."""
        found = self._young.get(channel)
        if found is not None:
            return found
        found = self._old.get(channel)
        if found is None:
            found = tuple([self._values[glob] for glob in self.index.matching(channel)])
        if self._young_size >= PATTERN_CACHE_CHANNELS_MAX:
            self._old, self._young, self._young_size = self._young, {}, 0
        self._young_size += weight_of(channel)
        self._young[channel] = found
        return found

    def invariants(self) -> None:
        self.index.invariants()
        assert len(self._young) <= PATTERN_CACHE_CHANNELS_MAX
