"""What the rows of hashes, sets, sorted sets and lists share."""

from __future__ import annotations

from typing import Any

from riverbus.limits import ELEMENTS_PER_WRITE


def has_few_elements(command: Any) -> bool:
    """`is_plain` for a command whose second field holds its elements."""
    return len(command[1]) <= 2 * ELEMENTS_PER_WRITE


def work_of_elements(command: Any) -> int:
    return 1 + len(command[1]) // ELEMENTS_PER_WRITE
