"""The users whose tokens are revoked: part of shard 0's replicated state. Each gateway has a copy.

A row refuses the tokens that a user got up to a second. That second only rises, so copies can be merged in any order.
A row goes once all of those tokens have expired, and never to make room.

Rows are kept in the order of their last change, which is the same at all replicas. A gateway gets them in that order.
So one of its newest rows shows any home where to go on (core/feeds/revocations.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from riverbus import limits
from riverbus.core.model.ordered import SortedKeys

Row = tuple[str, str, int]  # an app's id, a user, and the last second of the tokens that are refused
_Key = tuple[str, str]
_KEPT_S = limits.TOKEN_TTL_S_MAX + limits.TOKEN_AHEAD_S  # the clock of another node may be behind
_NEWEST_ROWS = 16  # they stand for a copy. One is too few, because its user may have been revoked again since
ROW_COST = 350  # the memory of a row without its names


class Revocations:
    """For each app and user, the second up to which the user's tokens are revoked."""

    def __init__(self) -> None:
        self._seconds: SortedKeys[_Key] = SortedKeys(tuple[str, str])
        self._order: SortedKeys[_Key] = SortedKeys(tuple[str, str])  # by `changes` after the row's last change
        self.changes = 0  # not replicated, like the next
        self.refused = 0
        self.memory = 0

    def __len__(self) -> int:
        return len(self._seconds)

    def refuses(self, app_id: str, user: str, issued_s: float) -> bool:
        """True if a token that this user got at `issued_s` is revoked."""
        until_s = self._seconds.find((app_id, user))
        return until_s is not None and int(issued_s) <= until_s

    def has_room(self, app_id: str, user: str, budget: int) -> bool:
        return len(self) < limits.REVOCATIONS_MIN or self.memory < budget or (app_id, user) in self._seconds

    def merge(self, rows: Iterable[Row]) -> None:
        """Adds token revocations. Of two for the same user, the one that revokes up to the later time stays."""
        for app_id, user, until_s in rows:
            key = app_id, user
            known_s = self._seconds.find(key)
            if known_s is None:
                self.memory += _size(key)
            if known_s is None or known_s < until_s:
                self.changes += 1
                self._seconds.put(key, until_s)
                self._order.put(key, self.changes)

    # --- expiry -------------------------------------------------------------------------------------------------------

    def count_expired(self, now_s: int) -> int:
        return self._seconds.count_up_to(now_s - _KEPT_S - 1)

    def expire(self, now_s: int, most: int) -> int:
        """Drops up to `most` expired token revocations, the oldest first. Returns how many."""
        keys = self._seconds.between(0, min(most, self.count_expired(now_s)))
        for key in keys:
            self._remove(key)
        return len(keys)

    def expire_in_order(self, now_s: int) -> None:
        """Drops the oldest rows, up to the first that is still needed. Only a full table is searched further.

        That is what entries below level SCALED_TABLES do.
        """
        while self._order and self._seconds[key := self._order.first()] + _KEPT_S < now_s:
            self._remove(key)
        if len(self) >= limits.REVOCATIONS_MIN:
            self.expire(now_s, len(self))

    def _remove(self, key: _Key) -> None:
        self._seconds.discard(key)
        self._order.discard(key)
        self.memory -= _size(key)

    # --- copies -------------------------------------------------------------------------------------------------------

    def follow(self, rows: Sequence[Row], now_s: int) -> None:
        """Adds the rows that a gateway's home has sent, and drops some expired ones.

        A home that lags can't take a revocation back.
        """
        newest_s = max((until_s for _, _, until_s in rows), default=0)
        self.expire(min(now_s, newest_s), len(rows) + limits.EXPIRED_PER_WRITE)
        self.merge(rows)

    def since(self, changes: int = 0, most: int | None = None) -> list[Row]:
        """Returns the rows that have changed since `changes` had this value, oldest first."""
        start = self._order.count_up_to(changes)
        return self._rows(start, len(self) if most is None else start + most)

    def newest(self, changes: int | None = None) -> list[Row]:
        """Returns the last few rows: of all, or of those that have not changed since `changes` had this value."""
        stop = len(self) if changes is None else self._order.count_up_to(changes)
        return self._rows(max(0, stop - _NEWEST_ROWS), stop)

    def change_of(self, rows: Sequence[Row]) -> int:
        """Returns the table's change counter as of the newest of these revocations, or 0 if it has none of them."""
        same = [row for row in rows[-_NEWEST_ROWS:] if self._seconds.find(row[:2]) == row[2]]
        return max((self._order[row[:2]] for row in same), default=0)

    def frozen(self) -> Iterator[Row]:
        """Returns all rows as they are now, oldest first. The table may change while they are read."""
        seconds = self._seconds.frozen()
        return ((*key, seconds[key]) for key in self._order.frozen())

    def _rows(self, start: int, stop: int) -> list[Row]:
        return [(*key, self._seconds[key]) for key in self._order.between(start, stop)]


def _size(key: _Key) -> int:
    return ROW_COST + 2 * len("".join(key).encode())
