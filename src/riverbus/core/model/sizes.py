"""The limits that were lower below LARGE_WRITES. Entries of those levels keep their results when they are replayed."""

from __future__ import annotations

from riverbus import limits
from riverbus.core.model.levels import LARGE_WRITES


def value_bytes_max(level: int) -> int:
    """Returns the size up to which a command may grow a string."""
    return limits.VALUE_BYTES_MAX if level >= LARGE_WRITES else limits.MESSAGE_BYTES_MAX


def popped_elements_max(level: int) -> int:
    """Returns how many elements one command may pop."""
    return limits.POPPED_ELEMENTS_MAX if level >= LARGE_WRITES else limits.PICKED_ELEMENTS_MAX
