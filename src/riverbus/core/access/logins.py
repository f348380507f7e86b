"""Throttles clients that guess passwords, without delaying legitimate clients.

Many programs can share one address, for example behind a load balancer or NAT, or on one machine. Failures are
therefore counted per address and user, with a limit of FAILED_LOGINS_MAX within FAILED_LOGINS_S. A whole address is
throttled only if it fails for many users. Repeating the same wrong password counts as a single failure, because a
program with an outdated password is not guessing.

A throttled client can still authenticate with a password that was correct before. An attacker could use this exception
to keep guessing, so each address is allowed one such check per _CHECK_INTERVAL_S, and a client that arrives sooner
waits in line. Waiting protects legitimate clients: an attacker sends most of the attempts, but can have only one
attempt waiting on each connection.

An address is the client's host. For IPv6, only the first 64 bits are used, because one customer controls all addresses
with that prefix. All tables are bounded, and evict their oldest entry first.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import NamedTuple, TypeAlias, TypeVar

from riverbus.limits import ADDRESSES_MAX, FAILED_LOGINS_S

K = TypeVar("K")
V = TypeVar("V")

_USERS = 10  # all users of an address together may fail so many times as often as one user
_CHECK_INTERVAL_S = FAILED_LOGINS_S / 10_000
_CHECK_BURST_S = 1.0  # an address may save up its unused checks for so long
_CHECK_WAIT_S = 5.0  # a login that would wait longer for its check is refused


def host_of(address: str) -> str:
    """Returns the host of `host:port` or `[host]:port`. Of an IPv6 host, it returns the first 64 bits."""
    host = address.rpartition(":")[0].strip("[]")
    if ":" not in host or "." in host:
        return host
    head, double, tail = host.partition("::")
    groups = head.split(":") if head else []
    if double:
        after = tail.split(":") if tail else []
        groups += ["0"] * (8 - len(groups) - len(after)) + after
    return ":".join(group.lstrip("0") or "0" for group in groups[:4]) + "::"


class _Failures(NamedTuple):
    """The failures of one address, or of one user from one address."""

    since: float
    times: int = 0


_Table: TypeAlias = OrderedDict[tuple[str, str], _Failures]  # by address and user


def _recent(table: _Table, key: tuple[str, str], now: float) -> _Failures:
    """Returns the failures of a key, or an empty count if they began FAILED_LOGINS_S ago or earlier."""
    row = table.get(key)
    return row if row is not None and now - row.since < FAILED_LOGINS_S else _Failures(now)


class FailedLogins:
    """Decides which logins are refused without a check of the password. If `failures_max` is 0, none are.

    A `login` is a keyed digest of a user's name and a password: the same for the same pair, and no hint at either.
    """

    def __init__(self, failures_max: int) -> None:
        self.failures_max = failures_max
        self._of_user: _Table = OrderedDict()
        self._of_host: _Table = OrderedDict()
        # Wrong logins that are counted already, by address.
        self._wrong: OrderedDict[tuple[str, bytes], None] = OrderedDict()
        self._right: OrderedDict[bytes, None] = OrderedDict()
        self._polls: OrderedDict[str, float] = OrderedDict()  # when each address gets its next check

    def held_s(self, address: str, user: str, now: float) -> int:
        """Returns for how many more seconds this user is held back at this address, or 0.

        Until then it may log in only if `was_right`.
        """
        host = host_of(address)
        held = self._over(self._of_user, (host, user), 1, now) or self._over(self._of_host, (host, ""), _USERS, now)
        return 0 if held is None else int(held.since + FAILED_LOGINS_S - now) + 1

    def _over(self, table: _Table, key: tuple[str, str], times: int, now: float) -> _Failures | None:
        """Returns the recent failures of a key if they have reached `times` times the limit, or None."""
        row = _recent(table, key, now)
        return row if self.failures_max and row.times >= times * self.failures_max else None

    def check(self, address: str, now: float) -> float | None:
        """Reserves and returns the time of the next password check for an address throttled after failed logins.

        Returns None if too many clients wait for one.
        """
        host = host_of(address)
        at = max(now - _CHECK_BURST_S, self._polls.get(host, 0.0))
        if at > now + _CHECK_WAIT_S:
            return None
        _keep(self._polls, host, at + _CHECK_INTERVAL_S)
        return max(at, now)

    def was_right(self, login: bytes) -> bool:
        return login in self._right

    def on_failure(self, address: str, user: str, login: bytes, now: float) -> None:
        """Counts a failed login for its user and its address, unless the address has tried it before."""
        host = host_of(address)
        self._right.pop(login, None)  # the password was changed
        if (host, login) not in self._wrong:
            for table, key in ((self._of_user, (host, user)), (self._of_host, (host, ""))):
                since, times = _recent(table, key, now)
                _keep(table, key, _Failures(since, times + 1))
        _keep(self._wrong, (host, login), None)

    def on_success(self, login: bytes) -> None:
        _keep(self._right, login, None)


def _keep(table: OrderedDict[K, V], key: K, value: V) -> None:
    """Stores a value as the newest of a table, and drops the oldest if the table is full."""
    table[key] = value
    table.move_to_end(key)
    if len(table) > ADDRESSES_MAX:
        table.popitem(last=False)
