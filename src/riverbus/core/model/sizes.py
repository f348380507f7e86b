"""Returns the size limits that were raised in format version LARGE_WRITES.

Log entries from earlier versions still use the lower limits, so that replaying them produces the original results.
"""

from __future__ import annotations

from riverbus import limits
from riverbus.core.model.levels import LARGE_WRITES


def value_bytes_max(level: int) -> int:
    """Returns the size up to which a command may grow a string."""
    return limits.VALUE_BYTES_MAX if level >= LARGE_WRITES else limits.MESSAGE_BYTES_MAX


def popped_elements_max(level: int) -> int:
    """Returns how many elements one command may pop."""
    return limits.POPPED_ELEMENTS_MAX if level >= LARGE_WRITES else limits.PICKED_ELEMENTS_MAX
