"""Counts the entries of a stream that were trimmed or deleted before the bridge had read them.

Ids don't show a gap. But XINFO STREAM says how many entries were ever added, up to which id. Once the bridge has read
all that is left up to that id, the difference to its own count is known. It rises by each entry that was missed.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from typing import NamedTuple

from riverbus.client.values import id_from_bytes
from riverbus.messages import ID_MIN, MessageId


class _Added(NamedTuple):
    until: MessageId
    entries: int


class Tally:
    """Of one side of a stream. `written` has the ids that the bridge has written there, and has not read again."""

    def __init__(self, written: set[bytes], read_until: bytes) -> None:
        self._written = written
        self._read = 0
        self._read_until = id_from_bytes(read_until)
        self._unread: int | None = None  # the difference; None until it is known once
        self._due: list[_Added] = []  # not compared yet: the oldest and the newest
        self._asked_after: _Added | None = None

    @property
    def is_settled(self) -> bool:
        return not self._due

    def on_info(self, added: int, length: int, last_id: bytes) -> int:
        """From an XINFO STREAM that is newer than all entries which `on_read` has got. Returns how many were missed."""
        if self._unread is None and self._read_until == ID_MIN:
            self._unread = added - length  # these were gone before the bridge came
        due = _Added(id_from_bytes(last_id), added)
        if due.until <= self._read_until:
            self._due.clear()
            return self._compare(due, self._read)
        self._due[1:] = [due]
        return 0

    def on_ask(self) -> bool:
        """An XREAD is sent. True if `on_read` has to hear of it even if it finds nothing.

        Only such a one shows that the rest is gone: an earlier one may still bring entries that XINFO no longer saw.
        """
        self._asked_after = self._due[-1] if self._due else None
        return bool(self._due)

    def on_read(self, ids: Sequence[bytes]) -> int:
        """What that XREAD has found, perhaps nothing. Returns how many entries were missed."""
        before, missed = self._read, 0
        self._read += len(ids)
        if ids:
            self._read_until = id_from_bytes(ids[-1])
        elif self._asked_after is not None and self._asked_after in self._due:
            self._read_until = max(self._read_until, self._asked_after.until)
        while self._due and self._due[0].until <= self._read_until:
            due = self._due.pop(0)
            missed += self._compare(due, before + bisect_right(ids, due.until, key=id_from_bytes))
        return missed

    def _compare(self, added: _Added, read: int) -> int:
        own = {id_ for id_ in self._written if id_from_bytes(id_) <= added.until}  # the other side has these
        self._written -= own
        before, self._unread = self._unread, added.entries - read
        # The difference falls if the stream was deleted.
        return 0 if before is None else max(0, self._unread - before - len(own))
