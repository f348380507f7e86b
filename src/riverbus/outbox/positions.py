"""A position names the events of one channel that a snapshot of the database already contains.

A batch is claimed after its rows are committed, so a snapshot that sees the claim has all events up to that batch. The
rows of later batches are not deleted yet, so it has just those of their events whose rows it sees.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, TypedDict

from riverbus.limits import SQL_OUTBOX_PENDING_MAX
from riverbus.outbox.schema import FIRST_STATE

# Its parameter is the channel.
SELECT_POSITION = (
    "SELECT s.name, s.batch, o.id FROM riverbus_outbox_state s LEFT JOIN "
    f"(SELECT id FROM riverbus_outbox WHERE channel = %s ORDER BY id LIMIT {SQL_OUTBOX_PENDING_MAX}) o ON 1 = 1"
)
NO_STATE = f"riverbus_outbox_state must have one row, got none. Unless a restore is under way, run: {FIRST_STATE}"


class Position(TypedDict):
    """Identifies which events are already reflected in state that you loaded from the database.

    Send the position to the page as JSON, together with that state.
    """

    outbox: str
    batch: int
    pending: list[int]


class SnapshotError(RuntimeError):
    """Raised when the state and its position can't be read from a single, up-to-date snapshot of the database."""


def position_of(rows: Sequence[Sequence[Any]]) -> Position:
    """Returns the position in the result of SELECT_POSITION. Raises SnapshotError."""
    if not rows:
        raise SnapshotError(NO_STATE)
    name, batch, _ = rows[0]
    return Position(outbox=name, batch=batch, pending=[id_ for _, _, id_ in rows if id_ is not None])
