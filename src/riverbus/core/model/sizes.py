"""The limits that depend on the level.

Nodes below LARGE_WRITES apply each entry in one turn, and can't read a large value or frame. The parsers don't know the
level, so they take what the newest one allows, and the rest is refused on its way into the log.
"""

from __future__ import annotations

from riverbus import limits
from riverbus._native import size_of
from riverbus.core.model.levels import LARGE_WRITES, UPGRADE_IS_UNDER_WAY

NO_LARGE_VALUES_YET = f"a value has at most {limits.MESSAGE_BYTES_MAX} bytes while {UPGRADE_IS_UNDER_WAY}"


def value_bytes_max(level: int) -> int:
    """Also the size up to which a command may grow a string."""
    return limits.VALUE_BYTES_MAX if level >= LARGE_WRITES else limits.MESSAGE_BYTES_MAX


def popped_elements_max(level: int) -> int:
    return limits.POPPED_ELEMENTS_MAX if level >= LARGE_WRITES else limits.PICKED_ELEMENTS_MAX


def has_large_value(field: object) -> bool:
    """Does a command hold bytes that nodes below LARGE_WRITES refuse to decode, at any depth?"""
    if isinstance(field, bytes):
        return len(field) > limits.MESSAGE_BYTES_MAX
    is_large = isinstance(field, tuple | list) and size_of((field,)) > limits.MESSAGE_BYTES_MAX
    return is_large and any(map(has_large_value, field))  # type: ignore[call-overload]
