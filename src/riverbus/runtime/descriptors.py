"""Shares out the files that this process may open, so that clients never take the log's, nor strangers the clients'.

A node that can't open a file of its log stops. So some files are reserved for the log, snapshots, history, other
nodes and operators. When all others are in use, a port refuses new connections, or closes older ones for them.
"""

from __future__ import annotations

import resource
import time
from collections.abc import Iterator
from typing import Generic, NamedTuple, TypeVar

from riverbus import limits, system
from riverbus.core.model.shares import Shares
from riverbus.core.model.tenants import OUTSIDE
from riverbus.runtime.config.machine import memory_bytes

T = TypeVar("T")

RESERVED = 256  # or half of all, where there are few
_OWN = 40  # about so many files a node has open itself
NEWCOMERS_RESERVED = 8  # connections without a login that each port may have then
SESSIONS_USUAL = 1000
_STRANGERS = limits.LINGERING_MAX + limits.API_REQUESTS_MAX + limits.TLS_HANDSHAKES_MAX
_REQUESTS_PART = 4  # requests to webhooks may use a quarter of the files for connections
_FOR_REQUESTS = _REQUESTS_PART * limits.REQUESTS_OUT_MAX  # with so many files, that quarter is not the tighter limit
_MEMORY_PER_REQUEST = limits.MIB  # a TLS connection takes 100 KiB, so requests can use a tenth of the memory
_COUNT_S = 0.02  # the time between two counts while there is no room: older kernels take milliseconds
_COUNT_AGAIN_S = 1.0
_WAYS_TO_RAISE = "ulimit -n, or LimitNOFILE in systemd, or --ulimit nofile in Docker"


def descriptor_budget(sessions_wanted: int, processes: int = 1) -> int:
    """Raise this process' limit of open files, and return how many sessions so many processes like it allow.

    The budget leaves room for as many web clients, for connections that are opening or closing, and for requests.
    """
    system.allow_open_files(2 * sessions_wanted + _STRANGERS + _FOR_REQUESTS + _OWN + for_history() + RESERVED)
    return min(sessions_wanted, processes * max(0, _for_connections() - _OWN))


def for_history() -> int:
    """How many tables may stay open: a quarter of the reserved files. Others are opened when they are read."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return _reserved(soft) // 4


class RequestQuota(NamedTuple):
    """How many outgoing HTTP requests may be in progress. Idle connections count toward the same numbers."""

    most: int
    reserved: int  # the limit while clients use all other files. These come from the reserved files

    @classmethod
    def for_webhooks(cls) -> RequestQuota:
        soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        most = min(limits.REQUESTS_OUT_MAX, _for_connections() // _REQUESTS_PART, memory_bytes() // _MEMORY_PER_REQUEST)
        return cls(most, _reserved(soft) // 8)

    @classmethod
    def for_providers(cls) -> RequestQuota:
        """Identity providers have a separate quota, so that no login waits for a webhook."""
        most, reserved = cls.for_webhooks()
        return cls(max(2, most // 4), max(2, reserved // 4))


def shortage(sessions_wanted: int, is_stated: bool, workers: int = 0) -> dict[str, str]:
    """A warning by its subject, if fewer clients can connect than the configuration says.

    `is_stated`: somebody has chosen that number. Otherwise it is the default, which is more than most machines allow.
    """
    sessions, (soft, _) = descriptor_budget(sessions_wanted, workers or 1), resource.getrlimit(resource.RLIMIT_NOFILE)
    if sessions >= (sessions_wanted if is_stated else min(sessions_wanted, SESSIONS_USUAL)):
        return {}
    text = f"only {sessions} clients can connect, and not {sessions_wanted} (limits.sessions)"
    who = f"each of the {workers} workers" if workers > 1 else "the worker" if workers else "this process"
    return {"open files": f"{text}: {who} may open {soft} files ({_WAYS_TO_RAISE})"}


class _Room:
    """How many connections may come before the files have to be counted again."""

    def __init__(self) -> None:
        self._left = 0
        self._counted_at = float("-inf")

    def is_used_up(self) -> bool:
        """Counts a new connection, and returns True if only reserved files are left for it."""
        age_s = time.monotonic() - self._counted_at
        if age_s >= _COUNT_AGAIN_S or (self._left <= 0 and age_s >= _COUNT_S):
            self._left = _for_connections() - system.open_files()
            self._counted_at = time.monotonic()
        self._left -= 1
        return self._left < 0


are_short = _Room().is_used_up  # files belong to the process, whatever runs in it


class Newcomers(Generic[T]):
    """The connections by host (core/access/logins.py `host_of`), in order of arrival.

    They have not authenticated yet, and are limited so that strangers can't keep others out. When there is one too
    many, the address with the most of them loses its oldest. So a new connection is always accepted, and stays long
    enough to authenticate. If the connections belong to several tenants, that address is chosen in the largest tenant.
    """

    def __init__(self) -> None:
        self._by_tenant: dict[str, dict[str, dict[T, None]]] = {}  # and then by host
        self._places: dict[T, tuple[str, str]] = {}  # the tenant and the host of each connection
        self._tenants = Shares()
        self._hosts = Shares()

    def __len__(self) -> int:
        return len(self._places)

    def __iter__(self) -> Iterator[T]:
        return iter(list(self._places))

    def has_host(self, host: str) -> bool:
        return self._hosts.held_by(host) > 0

    def enter(self, one: T, host: str, tenant: str = OUTSIDE) -> None:
        if one in self._places:
            self.leave(one)
        self._places[one] = tenant, host
        self._by_tenant.setdefault(tenant, {}).setdefault(host, {})[one] = None
        self._tenants.add(tenant, 1)
        self._hosts.add(host, 1)

    def leave(self, one: T) -> None:
        """The connection has authenticated, or has ended. Idempotent."""
        if one not in self._places:
            return
        tenant, host = self._places.pop(one)
        by_host = self._by_tenant[tenant]
        del by_host[host][one]
        if not by_host[host]:
            del by_host[host]
        if not by_host:
            del self._by_tenant[tenant]
        self._tenants.add(tenant, -1)
        self._hosts.add(host, -1)

    def give_up(self) -> T:
        """Remove the connection that has to make room, and return it. The caller closes it."""
        crowd = max(self._by_tenant[max(self._by_tenant, key=self._tenants.held_by)].values(), key=len)
        one = next(iter(crowd))
        self.leave(one)
        return one


def newcomers_max(most: int) -> int:
    """How many connections without a login a port may have besides a new one: `most`, or few if files are short."""
    return min(most, NEWCOMERS_RESERVED) if are_short() else most


def _for_connections() -> int:
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return limits.SESSIONS_MAX * 4 if soft == resource.RLIM_INFINITY else soft - _reserved(soft)


def _reserved(soft: int) -> int:
    return RESERVED if soft == resource.RLIM_INFINITY else min(RESERVED, soft // 2)
