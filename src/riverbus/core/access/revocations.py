"""The users whose tokens are revoked: part of shard 0's replicated state. Each gateway has a copy.

A row refuses the tokens that a user got up to a second. That second only rises, so copies can be merged in any order.
A row goes once all of those tokens have expired, and never to make room. Rows are kept in the order of their last
change, so a home finds what a gateway lacks without reading the others.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Sequence
from itertools import takewhile

from riverbus import limits

Row = tuple[str, str, int]  # an app's id, a user, and the last second of the tokens that are refused
_KEPT_S = limits.TOKEN_TTL_S_MAX + limits.TOKEN_AHEAD_S  # the clock of another node may be behind


class Revocations:
    def __init__(self) -> None:
        self._rows = OrderedDict[tuple[str, str], tuple[int, int]]()  # by app and user: the second, and `changes` then
        self.changes = 0  # not replicated

    def __len__(self) -> int:
        return len(self._rows)

    def refuses(self, app_id: str, user: str, issued_s: float) -> bool:
        row = self._rows.get((app_id, user))
        return row is not None and int(issued_s) <= row[0]

    def has_room(self, app_id: str, user: str) -> bool:
        return len(self._rows) < limits.REVOCATIONS_MAX or (app_id, user) in self._rows

    def merge(self, rows: Iterable[Row]) -> None:
        for app_id, user, until_s in rows:
            key = app_id, user
            if key not in self._rows or self._rows[key][0] < until_s:
                self.changes += 1
                self._rows[key] = until_s, self.changes
                self._rows.move_to_end(key)

    def expire(self, now_s: int) -> None:
        """Drops the oldest rows, up to the first that is still needed. Only a full table is searched further."""
        while self._rows and next(iter(self._rows.values()))[0] + _KEPT_S < now_s:
            self._rows.popitem(last=False)
        if len(self._rows) >= limits.REVOCATIONS_MAX:
            for key in [key for key, (until_s, _) in self._rows.items() if until_s + _KEPT_S < now_s]:
                del self._rows[key]

    def follow(self, rows: Sequence[Row], now_s: int) -> None:
        """At a gateway: adds what its home has sent. A home that lags can't take a revocation back."""
        self.expire(min(now_s, max((until_s for _, _, until_s in rows), default=0)))
        self.merge(rows)

    def since(self, changes: int = 0) -> list[Row]:
        """The rows that have changed since `changes` had this value, oldest first."""
        newer = takewhile(lambda item: item[1][1] > changes, reversed(self._rows.items()))
        return [(*key, until_s) for key, (until_s, _) in newer][::-1]
