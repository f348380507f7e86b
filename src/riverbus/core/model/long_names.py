"""Weights names that are longer than SHORT_NAME_BYTES_MAX, for tables that limit their number of names.

A limit on the number of names would not bound a table's memory if the names could be very long. A long name therefore
counts as several names, in proportion to its length.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from riverbus.limits import SHORT_NAME_BYTES_MAX, STORED_PREFIX_BYTES

Value = TypeVar("Value")


def weight_of(name: bytes) -> int:
    """Returns how many times a name counts in a bounded table. It is 1 for all names of a log below level 8."""
    return 1 + len(name) // (SHORT_NAME_BYTES_MAX + STORED_PREFIX_BYTES + 1)


class NameCache(dict[bytes, Value]):
    """Caches a function of a name, and begins anew when it is full. A hit makes no Python call."""

    def __init__(self, compute: Callable[[bytes], Value], weight_max: int) -> None:
        self._compute = compute
        self._weight_max = weight_max
        self._weight = 0

    def __missing__(self, name: bytes) -> Value:
        if self._weight >= self._weight_max:
            self.clear()
        self._weight += weight_of(name)
        value = self[name] = self._compute(name)
        return value

    def clear(self) -> None:
        super().clear()
        self._weight = 0
