"""Without `limits.retained` or `limits.stored`, the budget of memory or of disk is what the smallest voter can hold.

The budget is replicated state, so it outlasts restarts and changes of leader. Nobody chose it, so it never
falls below what is stored: after an upgrade, a restore, or a move to smaller machines, it follows the data down.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

_HEADROOM_PARTS = 8  # a budget that stored data holds up is an eighth above it, so that the next write drops nothing


class Capacity(NamedTuple):
    """What a node says about its memory."""

    retained: int  # the bytes that it can retain
    is_followed: bool  # its configuration sets no budget


class DiskCapacity(NamedTuple):
    """What a node says about its disk."""

    fitting: int  # the bytes that it can store
    setting: int  # its `limits.stored`


def fitted_budget(current: int, stored: int | None, capacities: Sequence[int | None]) -> int:
    """The next budget. None stands for what is not known yet: the stored bytes, or the capacity of a voter."""
    fitting = min(current if each is None else each for each in capacities)
    if fitting >= current or (stored is not None and stored <= fitting):
        return fitting
    if stored is None:
        return current
    needed = stored + stored // _HEADROOM_PARTS
    return needed if needed < current - current // _HEADROOM_PARTS else current  # new rules cost work: few steps
