"""Counts client usage for the limits and rates that apply to all workers of a node together.

Each worker records in its `Tally` what its clients acquire and release, and reports the changes to the node before it
replies to those clients. The node's `Pool` forwards the changes to the other workers, at the latest before their next
connection. A limit is therefore exact for clients that arrive one after another, but clients that arrive simultaneously
at different workers may exceed it.

There are two kinds of usage:

- *Held* usage, such as a connection, counts until it is released or its worker exits.
- *Spent* usage, such as a published event, counts toward the rate limits of the other workers as if their own clients
  had caused it.

In a process without workers, a `Tally` records nothing.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import TypeAlias

from riverbus.limits import ADDRESSES_MAX

# What is counted, and by whom. These are held:
CLIENTS = 0  # Redis connections
HOST_CLIENTS = 1  # by host
WEB_CLIENTS = 2
APP_WEB_CLIENTS = 3  # by the app's id
MEMORY = 4  # bytes (core/sessions/client_memory.py)
# These are spent:
ARRIVALS = 5  # clients, by the app's key and the host
EVENTS = 6  # by the app's id
USER_COMMANDS = 7  # by user
USER_BYTES = 8
DISPLACED = 9  # by the app's id: connections that one other worker has to end (displacement.py)

Row: TypeAlias = tuple[int, str, int]  # what, by whom, and how much more


class Amounts(dict[tuple[int, str], int]):
    """Counts by what and by whom. An entry that reaches 0 is removed."""

    def add(self, what: int, who: str, more: int) -> None:
        if count := self.pop((what, who), 0) + more:
            self[what, who] = count

    def take(self) -> list[Row]:
        rows = [(what, who, count) for (what, who), count in self.items()]
        self.clear()
        return rows


class Tally:
    """One process's unreported use of shared limits, and what it knows of the others' use."""

    def __init__(self) -> None:
        self.is_shared = False
        self.news = Amounts()  # what the others don't know yet
        self.spenders: dict[int, Callable[[str, int, float], object]] = {}  # they get who, how much, and the time
        self._others = Amounts()
        self._memory_bytes = 0

    def note(self, what: int, who: str, more: int) -> None:
        if self.is_shared:
            self.news.add(what, who, more)

    def of_others(self, what: int, who: str = "") -> int:
        return self._others.get((what, who), 0)

    def learn(self, rows: Iterable[Row], now: float) -> None:
        """Counts the usage that other workers report, such as connections, against this worker's limits and rates."""
        for what, who, more in rows:
            if what <= MEMORY:
                self._others.add(what, who, more)
            elif (spend := self.spenders.get(what)) is not None:
                spend(who, more, now)

    def share_memory(self, held_bytes: int, budget_bytes: int, processes: int) -> int:
        """Notes how much this process holds, and returns its budget: what the others leave, or else an equal part."""
        self.note(MEMORY, "", held_bytes - self._memory_bytes)
        self._memory_bytes = held_bytes
        return max(budget_bytes - self.of_others(MEMORY), budget_bytes // processes)


class Account:
    """What the node keeps for one tally."""

    def __init__(self) -> None:
        self.held = Amounts()
        self.news = Amounts()  # what it doesn't know yet

    def forget_spent(self) -> None:
        """Drops the unsent usage of rate limits for a worker that does not listen, where it would only pile up."""
        self.news = Amounts({key: count for key, count in self.news.items() if key[0] <= MEMORY})


class Pool:
    """Passes what each of a node's processes has used on to the others."""

    def __init__(self) -> None:
        self._accounts: list[Account] = []

    def join(self) -> Account:
        account = Account()
        for other in self._accounts:
            for (what, who), count in other.held.items():
                account.news.add(what, who, count)
        self._accounts.append(account)
        return account

    def leave(self, account: Account) -> None:
        self.share(account, [(what, who, -count) for (what, who), count in account.held.items()])
        self._accounts.remove(account)

    def share(self, account: Account, rows: Iterable[Row]) -> None:
        """Queues one worker's changes in usage of limits and rates for all other workers, and notes what it holds."""
        for what, who, more in rows:
            if what <= MEMORY:
                account.held.add(what, who, more)
            others = [other for other in self._accounts if other is not account]
            if what == DISPLACED:
                self._spread(others, who, more)
                continue
            for other in others:
                other.news.add(what, who, more)

    def _spread(self, accounts: list[Account], app_id: str, count: int) -> None:
        """Divides the connections that an app has to give up among the workers that have the most of them."""

        def kept(account: Account) -> int:
            return account.held.get((APP_WEB_CLIENTS, app_id), 0) - account.news.get((DISPLACED, app_id), 0)

        for _ in range(count if accounts else 0):
            max(accounts, key=kept).news.add(DISPLACED, app_id, 1)


# Rates are limited by windows of one second. What is refused does not count.
Second: TypeAlias = tuple[float, int]  # when it began, and how many things have happened in it
NOTHING: Second = (0.0, 0)


def spend(second: Second, per_second: int, now: float, count: int = 1) -> Second | None:
    """Counts `count` uses against a rate, and returns the updated second, or None if it had `per_second` already.

    So a large count passes alone.
    """
    began, before = _present(second, now)
    return (began, before + count) if before < per_second else None


def _present(second: Second, now: float) -> Second:
    return second if now - second[0] < 1.0 else (now, 0)


class Rates:
    """The present second of each of many senders, such as addresses. The longest quiet one is forgotten first."""

    def __init__(self, tally: Tally | None = None, what: int = 0) -> None:
        """Starts with no senders. With a tally, what senders do at other workers counts as well."""
        self._seconds: OrderedDict[str, Second] = OrderedDict()
        self._tally = tally or Tally()
        self._what = what
        self._tally.spenders[what] = self._add

    def is_over(self, who: str, per_second: int, now: float, count: int = 1) -> bool:
        """True if the sender is over its limit. If not, this call is counted. `per_second` 0: no limit."""
        if not per_second:
            return False
        second = spend(self._seconds.get(who, NOTHING), per_second, now, count)
        if second is None:
            return True
        self._keep(who, second)
        self._tally.note(self._what, who, count)
        return False

    def left(self, who: str, per_second: int, now: float) -> int:
        """Returns how many more uses the sender has in the present second."""
        return max(0, per_second - _present(self._seconds.get(who, NOTHING), now)[1])

    def count(self, who: str, count: int, now: float) -> None:
        """Counts uses, whatever the sender's limit."""
        self._add(who, count, now)
        self._tally.note(self._what, who, count)

    def _add(self, who: str, count: int, now: float) -> None:
        began, before = _present(self._seconds.get(who, NOTHING), now)
        self._keep(who, (began, before + count))

    def _keep(self, who: str, second: Second) -> None:
        self._seconds[who] = second
        self._seconds.move_to_end(who)
        if len(self._seconds) > ADDRESSES_MAX:
            self._seconds.popitem(last=False)
