"""Computes the memory that is reserved for channel history and for streams, however much the other keys use.

History and streams each have a reserve in addition to the memory limit. Taking the reserves out of the limit instead
would cause writes to be rejected for an application whose keys already fill the limit. Presence and the other tables
need no reserve, because they have their own guaranteed minimum sizes.

These formulas determine the result of log entries, so changing them requires a new format version.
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
