"""Limits connections that have not authenticated yet, so that strangers can't keep others out.

When there is one too many, the address with the most of them loses its oldest. So a new connection is always accepted,
and stays long enough to authenticate.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Generic, TypeVar

T = TypeVar("T")


class Newcomers(Generic[T]):
    """The connections by host (core/access/logins.py `host_of`), in order of arrival."""

    def __init__(self) -> None:
        self._by_host: dict[str, dict[T, None]] = {}
        self._hosts: dict[T, str] = {}

    def __len__(self) -> int:
        return len(self._hosts)

    def __iter__(self) -> Iterator[T]:
        return iter(list(self._hosts))

    def enter(self, one: T, host: str) -> None:
        self._hosts[one] = host
        self._by_host.setdefault(host, {})[one] = None

    def leave(self, one: T) -> None:
        """The connection has authenticated, or has ended. Idempotent."""
        host = self._hosts.pop(one, None)
        if host is not None:
            of_host = self._by_host[host]
            del of_host[one]
            if not of_host:
                del self._by_host[host]

    def give_up(self) -> T:
        """Remove the connection that has to make room, and return it. The caller closes it."""
        crowd = max(self._by_host.values(), key=len)
        one = next(iter(crowd))
        self.leave(one)
        return one
