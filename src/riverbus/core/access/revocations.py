"""Stores revoked tokens and withdrawn access in shard 0's replicated state, of which each gateway has a copy.

A row rejects the tokens that were issued to a user up to a given second. That timestamp only increases, unless the
clocks are corrected. A row then records the number of the correction (`step`), so copies of the table can still be
merged in any order.

A row is never evicted to free space. It is removed only when all affected tokens have expired, which takes one day. If
an app's identity provider issues longer-lived tokens, a second row is written for them (`long_term`). The rows
that reject signed URLs without a time of issue are permanent (core/pusher/signed_urls.py).

A *withdrawal* is a row that removes a user's access to one channel or to everything. Each withdrawal also has a
revocation number (`stamp`) that is higher than all previous numbers. A process uses that number to determine, without a
clock, which of its connections predate the withdrawal (core/pusher/user_connections.py).

Rows are ordered by their last change, and the order is the same on all replicas. A gateway receives the rows in that
order, so any upstream node can tell from the gateway's newest rows where to resume sending (core/feeds/revocations.py).
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections.abc import Iterable, Iterator, Sequence
from hashlib import blake2b
from itertools import starmap

from riverbus import limits
from riverbus.core.model.ordered import SortedKeys
from riverbus.core.model.shares import Shares
from riverbus.messages.revocations import EVERYTHING, ONLY_TOKENS, Revocation, Row

_Key = tuple[str, str, str]  # an app's id, a user, and a scope
WHOLE_TOKEN = ONLY_TOKENS, EVERYTHING
_KEPT_S = limits.TOKEN_TTL_S_MAX + limits.TOKEN_AHEAD_S  # the clock of another node may be behind
_NEWEST_ROWS = 16  # they stand for a copy. One is too few, because its user may have been revoked again since
NEVER_S = 2**53  # the second of a permanent row, which never comes
_REAUTHORIZE_US = int(limits.REAUTHORIZE_S * 1e6)
_LONG_TERM = "+"
UNDATED_URLS = "~"  # marks the app id of the rows that reject signed URLs without a time of issue
_LONG_TERM_S = limits.PROVIDER_TTL_S_MAX - limits.TOKEN_TTL_S_MAX
ROW_COST = 350  # the memory of a row without its names


class Revocations:
    """For each app, user and scope, the second up to which the user's tokens are revoked."""

    def __init__(self) -> None:
        self._seconds: SortedKeys[_Key] = SortedKeys(tuple[str, str, str])
        self._order: SortedKeys[_Key] = SortedKeys(tuple[str, str, str])  # by `changes` at its last change
        self._stamps: SortedKeys[_Key] = SortedKeys(tuple[str, str, str])  # of the withdrawals
        self.stamp = 0  # the highest of them
        # For each app and scope, with an empty user: the highest stamp and second of its withdrawals.
        self._last_stamps: SortedKeys[_Key] = SortedKeys(tuple[str, str, str])
        self._last_seconds: SortedKeys[_Key] = SortedKeys(tuple[str, str, str])
        self._steps: SortedKeys[_Key] = SortedKeys(tuple[str, str, str])  # of the rows that have one
        self._last_steps: SortedKeys[_Key] = SortedKeys(tuple[str, str, str])  # of `_last_seconds`
        self.step = 0  # the highest of them
        # For each channel with several removals: the stamps within REAUTHORIZE_S of the last, and the one before those.
        self._recent_stamps: dict[_Key, list[int]] = {}
        self.changes = 0  # not replicated, like the next
        self.refused = 0
        self.memory = 0
        self._shares = Shares()

    def __len__(self) -> int:
        return len(self._seconds)

    def refuses(self, app_id: str, user: str, issued_s: float, scopes: Sequence[str] = WHOLE_TOKEN) -> bool:
        """True if a token that this user got at `issued_s` is revoked: as a whole, or else for one of `scopes`."""
        if not self.memory:
            return False
        for scope in scopes:
            until_s = self._seconds.find((app_id, user, scope))
            if until_s is not None and int(issued_s) <= until_s:
                return True
        return False

    def stamp_of(self, app_id: str, user: str, scope: str) -> int:
        """Returns the stamp of the last withdrawal of this scope from the user, or 0."""
        return self._stamps.find((app_id, user, scope)) or 0

    def last_withdrawal(self, app_id: str, scope: str) -> tuple[int, int]:
        """Returns the highest stamp and second of the withdrawals of this scope from any user, or zeros."""
        key = app_id, "", scope
        return self._last_stamps.find(key) or 0, self._last_seconds.find(key) or 0

    def settled_removal(self, app_id: str, name: str, now_ms: int) -> int:
        """Returns the stamp of the channel's last removal whose bystanders have had time to authorize again, or 0."""
        stamps = self._recent_stamps.get((app_id, "", name)) or [self.last_withdrawal(app_id, name)[0]]
        count = bisect_right(stamps, 1000 * now_ms - _REAUTHORIZE_US)
        return stamps[count - 1] if count else 0

    def count_like(self, app_id: str, user: str) -> int:
        """Returns the number of an app's rows, provided that all revoke the tokens of a user with a name so long."""
        return self._shares.held_by(app_id) // _size((app_id, user, ONLY_TOKENS))

    def withdrawn_after(self, stamp: int) -> list[_Key]:
        """Returns the app, the user and the scope of each withdrawal with a higher stamp."""
        return self._stamps.between(self._stamps.count_up_to(stamp), len(self._stamps))

    def has_room(self, row: Revocation, budget: int) -> bool:
        return len(self) < limits.REVOCATIONS_MIN or self.memory < budget or _key_of(row) in self._seconds

    def capacity(self, budget: int) -> int:
        """Returns the memory at which the table is full, if further rows are of the average size. It must have rows."""
        return max(budget, self.memory * limits.REVOCATIONS_MIN // len(self))

    def held_under(self, row_ids: Iterable[str]) -> int:
        """Returns the memory of the rows that have one of these values as their app id."""
        return sum(map(self._shares.held_by, row_ids))

    def merge(self, rows: Iterable[Row]) -> None:
        """Adds rows. Of two for the same user and scope, the higher stamp stays, and the later second of a step."""
        for row in starmap(Revocation, rows):
            key = _key_of(row)
            known_s = self._seconds.find(key)
            if known_s is None:
                self.memory += _size(key)
                self._shares.add(row.app_id, _size(key))
            has_new_stamp = row.stamp > 0 and row.stamp > self.stamp_of(*key)
            if has_new_stamp:
                self._stamps.put(key, row.stamp)
                self.stamp = max(self.stamp, row.stamp)
            if row.stamp:
                self._note_withdrawal(row)
            if _raise_second(self._seconds, self._steps, key, row) or has_new_stamp:
                self.changes += 1
                self._order.put(key, self.changes)
            self.step = max(self.step, row.step)

    def _note_withdrawal(self, row: Revocation) -> None:
        key = row.app_id, "", row.scope
        last_stamp = self._last_stamps.find(key) or 0
        self._last_stamps.put(key, max(last_stamp, row.stamp))
        _raise_second(self._last_seconds, self._last_steps, key, row)
        if row.scope != EVERYTHING and last_stamp not in (0, row.stamp):
            stamps = self._recent_stamps.setdefault(key, [last_stamp])
            insort(stamps, row.stamp)
            del stamps[: max(0, bisect_right(stamps, stamps[-1] - _REAUTHORIZE_US) - 1)]

    def follow_step(self, step: int, step_s: int, now_s: int) -> Iterator[None]:
        """Moves all rows with a correction of the clocks by `step_s`, after which the time is `now_s`. Yields per row.

        A row does not say whether the clocks were already wrong when it was written. Moving it forward is always safe,
        unless it would reject new tokens. Moving it back revives tokens, so only a row in the future moves back.
        """
        for row in starmap(Revocation, self.frozen()):
            present_s = now_s + (_LONG_TERM_S if row.app_id.startswith(_LONG_TERM) else 0)
            until_s = row.until_s
            if step_s > 0:
                until_s = max(until_s, min(until_s + step_s, present_s))
            elif present_s + min(limits.TOKEN_AHEAD_S, -step_s // 2) < until_s < NEVER_S:
                until_s = max(0, until_s + step_s)
            self.merge([row._replace(until_s=until_s, step=step)])
            yield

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
        until_s = self._seconds[key]
        self._seconds.discard(key)
        self._order.discard(key)
        self._steps.discard(key)
        self.memory -= _size(key)
        app_id, _, scope = key
        self._shares.add(app_id, -_size(key))
        if scope != ONLY_TOKENS:
            self._stamps.discard(key)
            if self._last_seconds.find(last := (app_id, "", scope)) == until_s:  # all rows of the scope have expired
                self._last_stamps.discard(last)
                self._last_seconds.discard(last)
                self._last_steps.discard(last)
                self._recent_stamps.pop(last, None)
            count = len(self._stamps)
            self.stamp = self._stamps[self._stamps.between(count - 1, count)[0]] if count else 0

    # --- copies -------------------------------------------------------------------------------------------------------

    def follow(self, rows: Sequence[Row], now_s: int) -> None:
        """Adds the rows that a gateway's home has sent, and drops some expired ones.

        A home that lags can't take a revocation back.
        """
        newest_s = max((until_s for _, _, until_s, *_ in rows), default=0)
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
        named = {_key_of(row): row for row in starmap(Revocation, rows[-_NEWEST_ROWS:])}
        same = [key for key, row in named.items() if key in self._seconds and Revocation(*self._row(key)) == row]
        return max((self._order[key] for key in same), default=0)

    def frozen(self) -> Iterator[Row]:
        """Returns all rows as they are now, oldest first. The table may change while they are read."""
        seconds, stamps, steps = self._seconds.frozen(), self._stamps.frozen(), self._steps.frozen()
        return (_row_of(key, seconds, stamps, steps) for key in self._order.frozen())

    def _rows(self, start: int, stop: int) -> list[Row]:
        return [self._row(key) for key in self._order.between(start, stop)]

    def _row(self, key: _Key) -> Row:
        return _row_of(key, self._seconds, self._stamps, self._steps)


def long_term(app_id: str, second: int) -> tuple[str, int]:
    """Returns the app id and the second under which a row is kept for PROVIDER_TTL_S_MAX. No app has this id.

    The second is shifted, so that the table, its copies and their expiry treat the row like any other.
    """
    return derived_id(_LONG_TERM, app_id), second + _LONG_TERM_S


def derived_id(mark: str, app_id: str) -> str:
    """Returns an id for further rows of an app. No app has this id."""
    return mark + blake2b(app_id.encode(), digest_size=8).hexdigest()  # an id may leave no room for a mark


def row_ids_of(app_id: str) -> tuple[str, ...]:
    """Returns all ids under which an app can have rows."""
    return app_id, derived_id(_LONG_TERM, app_id), derived_id(UNDATED_URLS, app_id)


def _key_of(row: Revocation) -> _Key:
    return row.app_id, row.user, row.scope


def _raise_second(seconds: SortedKeys[_Key], steps: SortedKeys[_Key], key: _Key, row: Revocation) -> bool:
    """Stores the row's second and returns True, unless a later step or a later second of its step is stored."""
    known_s = seconds.find(key)
    if known_s is not None and (row.step, row.until_s) <= (steps.find(key) or 0, known_s):
        return False
    seconds.put(key, row.until_s)
    if row.step:
        steps.put(key, row.step)
    return True


def _row_of(key: _Key, seconds: SortedKeys[_Key], stamps: SortedKeys[_Key], steps: SortedKeys[_Key]) -> Row:
    app_id, user, scope = key
    if step := steps.find(key):
        return Revocation(app_id, user, seconds[key], scope, stamps.find(key) or 0, step)
    if scope == ONLY_TOKENS:
        return app_id, user, seconds[key]
    return app_id, user, seconds[key], scope, stamps.find(key) or 0


def _size(key: _Key) -> int:
    _, _, scope = key
    trees = 2 if scope == ONLY_TOKENS else 3
    return trees * (ROW_COST // 2 + len("".join(key).encode()))
