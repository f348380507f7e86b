"""Sends a gateway the revocations that it lacks, oldest first and a limited number per event loop iteration.

A gateway that was previously attached to another node reports its newest rows of the revocation table, and receives
only the rows after them. If this node has none of the reported rows, it sends the whole table.

The first `View` on a link is held back until the last row has been sent. A gateway accepts no clients before its first
view, so a new gateway knows all revocations when it starts serving. Events are also held back whenever the gateway
might not yet know of a withdrawal of access (cursor.py).
"""

from __future__ import annotations

from collections.abc import Sequence

from riverbus.core.access.revocations import Revocations
from riverbus.messages.revocations import Row


class RevocationsCursor:
    """One gateway's position in the table of revoked tokens. `newest` are the rows that it has named."""

    def __init__(self, newest: Sequence[Row] = ()) -> None:
        self._newest = newest
        self.table: Revocations | None = None
        self.changes = 0  # the gateway was sent all rows of `table` up to this change

    def is_behind(self, table: Revocations) -> bool:
        return table is not self.table or self.changes != table.changes

    def read(self, table: Revocations, most: int) -> list[Row]:
        """Returns up to `most` token revocations that the gateway has not been sent yet, and moves past them."""
        if table is not self.table:  # a snapshot brings another table, which numbers its changes anew
            newest = self._newest if self.table is None else self.table.newest(self.changes)
            self.table = table
            self.changes = table.change_of(newest)
        rows = table.since(self.changes, most)
        self.changes = table.change_of(rows[-1:]) if len(rows) == most else table.changes
        return rows
