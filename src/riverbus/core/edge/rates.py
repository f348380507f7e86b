"""Limits of how often something may happen in a second. What is refused does not count."""

from __future__ import annotations

from collections import OrderedDict
from typing import TypeAlias

from riverbus.limits import ADDRESSES_MAX

Second: TypeAlias = tuple[float, int]  # when it began, and how many things have happened in it
NOTHING: Second = (0.0, 0)


def spend(second: Second, per_second: int, now: float, count: int = 1) -> Second | None:
    """The second with `count` more in it, or None if it had `per_second` already. So a large count passes alone."""
    began, before = second if now - second[0] < 1.0 else (now, 0)
    return (began, before + count) if before < per_second else None


class Rates:
    """The present second of each of many senders, such as addresses. The longest quiet one is forgotten first."""

    def __init__(self) -> None:
        self._seconds: OrderedDict[str, Second] = OrderedDict()

    def is_over(self, who: str, per_second: int, now: float, count: int = 1) -> bool:
        """Is the sender over its limit? If not, this call is counted. `per_second` 0: no limit."""
        if not per_second:
            return False
        second = spend(self._seconds.get(who, NOTHING), per_second, now, count)
        if second is None:
            return True
        self._seconds[who] = second
        self._seconds.move_to_end(who)
        if len(self._seconds) > ADDRESSES_MAX:
            self._seconds.popitem(last=False)
        return False
