"""Keeps one app from using up a table or a budget that all apps share. Any app may fill one while nobody else needs it.

What refuses when it is full has a *reserve* beyond its limit. The more of the reserve is taken, the less an app may
hold and still add to it. So the app that has filled the table gets none of it, and no other app gets all that is left.
That needs no list of the apps, which replicas don't have.

What evicts when it is full takes from the app that holds the most.

Both follow from the rows of a table, so nothing of this is stored.
"""

from __future__ import annotations

from riverbus.core.model.ordered import SortedKeys
from riverbus.core.model.packed_rows import PackedRows


def is_within_share(own: int, total: int, limit: int, reserve_part: int) -> bool:
    """True if an app that holds `own` of the `total` may take more. The reserve is `limit / reserve_part`."""
    return own + reserve_part * (total - limit) < limit


def owner_of(name: bytes) -> str:
    """Returns what stands for the app of a channel or web client in replicated state: its prefix, up to a colon.

    That is the app's id, unless a configuration file gives it another prefix.
    """
    head, colon, _ = name.partition(b":")
    is_prefix = colon and b"#" not in head  # else the colon is part of a user's id
    return head.decode("latin-1") if is_prefix else ""


class Shares:
    """How much each app holds of something that has a reserve."""

    def __init__(self, reserve_part: int) -> None:
        self._reserve_part = reserve_part
        self._held: dict[str, int] = {}
        self.total = 0

    def add(self, app: str, more: int) -> None:
        """Counts what an app takes, or with a negative amount what it gives back."""
        self.total += more
        if held := self._held.pop(app, 0) + more:
            self._held[app] = held

    def has_room(self, app: str, limit: int, uncounted: int = 0) -> bool:
        """True if the app may take more. `uncounted` is in use too, by any app."""
        return is_within_share(self._held.get(app, 0), self.total + uncounted, limit, self._reserve_part)


class EvictionOrder:
    """The rows of a table by app, to choose which one goes. Each has a number, and older rows have lower ones."""

    def __init__(self) -> None:
        self._numbers: dict[str, PackedRows[tuple[int]]] = {}
        self._sizes = SortedKeys(str)  # negative, so that the largest is first
        self.count = 0
        self.memory = 0

    def add(self, app: str, number: int, size: int) -> None:
        if app not in self._numbers:
            self._numbers[app] = PackedRows("Q")
        self._numbers[app].add((number,))
        self._sizes.put(app, (self._sizes.find(app) or 0) - size)
        self.count += 1
        self.memory += size

    def remove(self, app: str, number: int, size: int) -> None:
        self._numbers[app].remove((number,))
        if self._numbers[app]:
            self._sizes.put(app, self._sizes[app] + size)
        else:
            del self._numbers[app]
            self._sizes.discard(app)
        self.count -= 1
        self.memory -= size

    def oldest_of(self, app: str) -> int | None:
        """Returns the number of an app's oldest row, or None."""
        return self._numbers[app].first()[0] if app in self._numbers else None

    def oldest_of_largest(self) -> int:
        """Returns the number of the oldest row of the app that holds the most. There must be one."""
        return self._numbers[self._sizes.first()].first()[0]
