"""The memory that history and streams get, whatever other keys take.

Each of the two has a reserve on top of the budget. To set it aside within the budget would refuse the writes of an
application whose keys fill that already. Presence and the other tables need none: they have minimums of their own.

These formulas decide what an entry does, so a change needs a new level.
"""

from __future__ import annotations

from riverbus import limits
from riverbus.core.model.levels import RESERVES


def reserve_of(budget: int, level: int) -> int:
    """Returns the size of each reserve."""
    return budget // limits.RESERVE_PART if level >= RESERVES else 0


def stream_ceiling(limit: int, reserve: int, value_bytes: int, table_bytes: int) -> int:
    """Returns the memory, without history, up to which streams and their writers may grow.

    Strings and collections (`value_bytes`) stop at `limit`, and streams may go on for one reserve. If an overdraft or a
    lowered budget has taken that too, streams can still hold one reserve in all. Alone, they stop at `limit`.
    """
    if not reserve:
        return limit
    return max(limit + min(reserve, value_bytes), value_bytes + table_bytes + reserve)
