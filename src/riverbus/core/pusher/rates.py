"""Rate limits by one-second windows. What is refused does not count."""

from __future__ import annotations

from collections import OrderedDict
from typing import TypeAlias

from riverbus.core.pusher.tally import Tally
from riverbus.limits import ADDRESSES_MAX

Second: TypeAlias = tuple[float, int]  # when it began, and how many things have happened in it
NOTHING: Second = (0.0, 0)


def spend(second: Second, per_second: int, now: float, count: int = 1) -> Second | None:
    """The second with `count` more in it, or None if it had `per_second` already. So a large count passes alone."""
    began, before = _present(second, now)
    return (began, before + count) if before < per_second else None


def _present(second: Second, now: float) -> Second:
    return second if now - second[0] < 1.0 else (now, 0)


class Rates:
    """The present second of each of many senders, such as addresses. The longest quiet one is forgotten first."""

    def __init__(self, tally: Tally | None = None, what: int = 0) -> None:
        """With a tally, what senders do at other workers counts as well."""
        self._seconds: OrderedDict[str, Second] = OrderedDict()
        self._tally = tally or Tally()
        self._what = what
        self._tally.spenders[what] = self._count_of_others

    def is_over(self, who: str, per_second: int, now: float, count: int = 1) -> bool:
        """Is the sender over its limit? If not, this call is counted. `per_second` 0: no limit."""
        if not per_second:
            return False
        second = spend(self._seconds.get(who, NOTHING), per_second, now, count)
        if second is None:
            return True
        self._keep(who, second)
        self._tally.note(self._what, who, count)
        return False

    def _count_of_others(self, who: str, count: int, now: float) -> None:
        began, before = _present(self._seconds.get(who, NOTHING), now)
        self._keep(who, (began, before + count))

    def _keep(self, who: str, second: Second) -> None:
        self._seconds[who] = second
        self._seconds.move_to_end(who)
        if len(self._seconds) > ADDRESSES_MAX:
            self._seconds.popitem(last=False)
