"""Prevents one tenant (model/tenants.py) from exhausting a resource that all tenants share (decision 58).

There is one rule: when a resource runs short, the tenant that uses the most of it is trimmed or refused first, and a
tenant that uses less than an equal share is never affected. Until the resource is full, any tenant may take all of it.

For example, two apps and the names outside them share a limit of 9,000 rows. The first app takes all 9,000, and is then
refused. The second app can still add its equal share of 3,000 rows. With 1,000 apps an equal share would be only 8
rows, so a margin of one eighth above the limit lets the second app add about 560 (`spare`).

The rule is computed from current usage and uses only integers, so all replicas reach the same decision.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Hashable, Iterable, Sequence

from riverbus.core.model.ordered import SortedKeys
from riverbus.core.model.runs import NumberRuns

_MARGIN_PART = 8


def equal_share(limit: int, tenants: int) -> int:
    """Returns the amount of a resource below which a tenant is never trimmed or refused."""
    return limit // tenants


def spare(held: int, total: int, limit: int, tenants: int) -> int:
    """Returns how much more a tenant that holds `held` may take, even if all tenants together have reached the limit.

    Every tenant may reach its equal share. With many tenants that is very little, so a tenant may also hold as much as
    remains of a margin above the limit. The more a tenant holds, the earlier it is therefore refused.
    """
    if tenants == 1:
        return 0
    margin_left = limit + limit // _MARGIN_PART - total
    return max(0, equal_share(limit, tenants) - held, (margin_left - held) // 2)


def room_of(held: int, total: int, limit: int, tenants: int) -> int:
    """Returns how much more of a resource a tenant may take."""
    return max(limit - total, spare(held, total, limit, tenants))


def fair_level(users: Sequence[tuple[int, int]], room: int) -> int:
    """Returns the highest limit with which all shards, or all tenants, fit into `room`.

    `users`: what each holds, and what it can't drop.
    """
    return bisect_right(range(room + 1), room, key=lambda level: sum(max(k, min(u, level)) for u, k in users)) - 1


class Shares:
    """Counts how much each tenant holds of one resource."""

    def __init__(self) -> None:
        self._held: dict[Hashable, int] = {}
        self.total = 0

    def add(self, tenant: Hashable, more: int) -> None:
        """Counts what a tenant takes, or with a negative amount what it gives back."""
        self.total += more
        if held := self._held.pop(tenant, 0) + more:
            self._held[tenant] = held

    def held_by(self, tenant: Hashable) -> int:
        return self._held.get(tenant, 0)

    def matches(self, rows: Iterable[tuple[Hashable, int]]) -> bool:
        """True if the counts are those of these rows, each of which is a tenant and a size. For invariants."""
        counted = Shares()
        for tenant, size in rows:
            counted.add(tenant, size)
        return counted._held == self._held


class EvictionOrder:
    """The rows of a table by app, to choose which one goes. Each has a number, and older rows have lower ones."""

    def __init__(self) -> None:
        self._numbers: dict[str, NumberRuns] = {}
        self._sizes = SortedKeys(str)  # negative, so that the largest is first
        self.count = 0
        self.memory = 0

    def add(self, app: str, run: range, size: int) -> None:
        """Adds the newest rows, or a single older row. `size` is their total."""
        if app not in self._numbers:
            self._numbers[app] = NumberRuns()
        self._numbers[app].add(run)
        self._sizes.put(app, (self._sizes.find(app) or 0) - size)
        self.count += len(run)
        self.memory += size

    def remove(self, app: str, run: range, size: int) -> None:
        self._numbers[app].remove(run)
        if self._numbers[app]:
            self._sizes.put(app, self._sizes[app] + size)
        else:
            del self._numbers[app]
            self._sizes.discard(app)
        self.count -= len(run)
        self.memory -= size

    def held_by(self, app: str) -> int:
        """Returns the total size of an app's rows."""
        return -(self._sizes.find(app) or 0)

    def largest(self) -> str:
        """Returns the app that holds the most. There must be one."""
        return self._sizes.first()

    def oldest(self) -> int:
        """Returns the number of the oldest row. There must be one."""
        return min(map(NumberRuns.first, self._numbers.values()))

    def oldest_of(self, app: str) -> int | None:
        """Returns the number of an app's oldest row, or None."""
        return self._numbers[app].first() if app in self._numbers else None

    def oldest_of_largest(self) -> int:
        """Returns the number of the oldest row of the app that holds the most. There must be one."""
        return self._numbers[self.largest()].first()
