"""Renews the leases of a bus's writers, and notifies a writer when it may have lost its stream.

Writers that ask for the same duration share a lease. It has one BUS.LEASE waiting in each shard that they write to.
All of a `SharedLease` runs on the background loop, so a program that blocks its own loop loses nothing. An embedded bus
needs no thread: its node is blocked too, and does not count that time.

Like connections, leases belong to one event loop of the program. So a forked child has its own.
"""

from __future__ import annotations

import asyncio
import copy
import secrets
from collections.abc import Callable, Coroutine
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Any

from riverbus.client.commander import Backoff
from riverbus.client.connection import Connection, encode_command
from riverbus.client.dialer import Dialer, SocketDialer, renewing_loop
from riverbus.client.stream_link import milliseconds
from riverbus.client.values import ConnectionLost, Refused, logger
from riverbus.limits import LEASE_RELEASES_MAX
from riverbus.messages import BusError

_PERIODS_PER_LEASE = 5  # a hung node costs three: the last wait, the one that hangs, and the patience for its reply
_PERIOD_S_MAX = 5.0  # a hung node also delays the news of a Stop
_PATIENCE_S_MAX = 5.0
_PACE_S = 0.2  # between renewals, however much news there is: each reply lists all writers


@dataclass(slots=True)
class Tenant:
    """A writer as its lease knows it."""

    id: bytes
    key: bytes
    lease_s: float
    probe: Callable[[], None]  # makes it ask the bus whether it still has its stream
    shard: int | None = None  # known once its take is answered
    was_missed: bool = False  # by a renewal before that


class LeaseKeeper:
    """Passes the writers of one event loop on to their leases."""

    def __init__(self, dialer: Dialer) -> None:
        self._dialer = dialer
        self._home = asyncio.get_running_loop()
        self._loop: asyncio.AbstractEventLoop | None = None  # which renews
        self._id = secrets.token_urlsafe(12).encode()
        self._leases: dict[bytes, SharedLease] = {}

    def enter(self, tenant: Tenant) -> bytes:
        """Registers a writer before its take, so that no renewal releases it. Returns the id of its lease."""
        if self._loop is None:
            self._loop = renewing_loop(self._dialer)
        self._post(lambda: self._lease_of(tenant).enter(tenant))
        return self._id_of(tenant)

    def assign_shard(self, tenant: Tenant, shard: int) -> None:
        self._post(lambda: self._lease_of(tenant).assign_shard(tenant, shard))

    def leave(self, tenant: Tenant) -> None:
        self._post(lambda: self._lease_of(tenant).leave(tenant))

    def close(self) -> None:
        self._post(self._close_leases)
        self._loop = None

    def _post(self, call: Callable[[], None]) -> None:
        if self._loop is not None:
            with suppress(RuntimeError):  # the loop has ended, and its leases with it
                self._loop.call_soon_threadsafe(call)

    def _id_of(self, tenant: Tenant) -> bytes:
        return b"%b-%b" % (self._id, milliseconds(tenant.lease_s))

    def _lease_of(self, tenant: Tenant) -> SharedLease:
        id_ = self._id_of(tenant)
        if id_ not in self._leases:
            self._leases = {each.id: each for each in self._leases.values() if each.is_in_use}
            self._leases[id_] = SharedLease(id_, tenant.lease_s, self._dialer, self._home)
        return self._leases[id_]

    def _close_leases(self) -> None:
        for lease in self._leases.values():
            lease.close()


class SharedLease:
    """Its tasks and connections end within a period after its last writer."""

    def __init__(self, id_: bytes, seconds: float, dialer: Dialer, home: asyncio.AbstractEventLoop) -> None:
        self.id = id_
        self._period_s = min(seconds / _PERIODS_PER_LEASE, _PERIOD_S_MAX)
        self._dialer = dialer
        self._home = home
        self._taking: dict[bytes, Tenant] = {}
        self._by_shard: dict[int | None, dict[bytes, Tenant]] = {None: self._taking}
        self._tasks: dict[int | None, asyncio.Task[None]] = {}  # for the tenants of each

    @property
    def is_in_use(self) -> bool:
        return not all(task.done() for task in self._tasks.values())

    def enter(self, tenant: Tenant) -> None:
        self._add(tenant, self._cover_takes)

    def assign_shard(self, tenant: Tenant, shard: int) -> None:
        self.leave(tenant)
        tenant.shard = shard
        self._add(tenant, lambda: self._watch(self._by_shard[shard], tenant.key))
        if tenant.was_missed:
            self._probe(tenant)

    def leave(self, tenant: Tenant) -> None:
        self._by_shard.get(tenant.shard, {}).pop(tenant.id, None)

    def close(self) -> None:
        for task in self._tasks.values():
            task.cancel()
        for tenants in self._by_shard.values():
            while tenants:
                self._probe(tenants.popitem()[1])  # it learns that the bus is closed

    def _add(self, tenant: Tenant, renew: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._by_shard.setdefault(tenant.shard, {})[tenant.id] = tenant
        task = self._tasks.get(tenant.shard)
        if task is None or task.done():
            self._tasks[tenant.shard] = asyncio.create_task(renew())

    def _probe(self, tenant: Tenant) -> None:
        with suppress(RuntimeError):  # its loop has ended
            self._home.call_soon_threadsafe(tenant.probe)

    async def _watch(self, tenants: dict[bytes, Tenant], key: bytes) -> None:
        """Renews the lease in the shard of `key` for as long as it has tenants there."""
        loop = asyncio.get_running_loop()
        index = 0
        given_up: list[bytes] = []
        with closing(RenewalLine(self._dialer, self.id, self._period_s)) as line:
            while (tenants or given_up) and not self._home.is_closed():
                next_at = loop.time() + _PACE_S
                release = (b"RELEASE", b",".join(given_up[:LEASE_RELEASES_MAX])) if given_up else ()
                news = await line.renew(key, self._period_s, b"AFTER", b"%d" % index, *release)
                given_up = []
                if news is not None:
                    index = news[b"index"]
                    given_up = self._compare(tenants, set(news[b"writers"]))
                    await asyncio.sleep(next_at - loop.time())
                elif line.is_refused:  # as by an ACL without blocking commands. A probe renews the lease too
                    for tenant in tenants.values():
                        self._probe(tenant)

    def _compare(self, tenants: dict[bytes, Tenant], listed: set[bytes]) -> list[bytes]:
        """Probes the tenants that the bus does not list, and returns the listed writers that have left."""
        for id_ in tenants.keys() - listed:
            self._probe(tenants[id_])
        for id_ in self._taking.keys() - listed:
            self._taking[id_].was_missed = True
        return list(listed.difference(tenants, self._taking))

    async def _cover_takes(self) -> None:
        """Renews by the keys of writers whose shards stay unknown: a blocked loop does not read a take's reply."""
        with closing(RenewalLine(self._dialer, self.id, self._period_s)) as line:
            while self._taking and not self._home.is_closed():
                slow = set(self._taking)
                await asyncio.sleep(self._period_s)
                while slow := slow & self._taking.keys():
                    news = await line.renew(self._taking[slow.pop()].key, 0)
                    if news is not None:
                        slow.difference_update(news[b"writers"])


class RenewalLine:
    """A connection for BUS.LEASE. Unlike a `Commander`, it takes its timeouts from the lease."""

    def __init__(self, dialer: Dialer, lease: bytes, period_s: float) -> None:
        # With a turn of its own through the hosts, the next node is never the one that has just hung.
        self._dialer = copy.copy(dialer) if isinstance(dialer, SocketDialer) else dialer
        self._lease = lease
        self._period_s = self._patience_s = period_s
        self._connection: Connection | None = None
        self._backoff = Backoff()
        self.is_refused = False

    async def renew(self, key: bytes, wait_s: float, *options: bytes) -> dict[bytes, Any] | None:
        """Tries once, and returns the reply or None. After a failure, the next try goes to another node."""
        command = encode_command(b"BUS.LEASE", key, self._lease, b"WAIT", milliseconds(wait_s), *options)
        try:
            connection = await self._connected()
            async with asyncio.timeout(wait_s + self._patience_s):
                news: dict[bytes, Any] = await connection.call(command)
        except Refused as error:
            if not self.is_refused:
                logger.warning("BUS.LEASE is refused, so each writer polls the bus from its event loop: %s", error)
            self.is_refused = True
            self.close()
            await asyncio.sleep(self._period_s)
        except BusError, ConnectionLost, OSError:
            self.close()
            self._patience_s = min(2 * self._patience_s, _PATIENCE_S_MAX)  # the nodes may only be far away
            await self._backoff.wait()
        else:
            self._patience_s = self._period_s
            self._backoff.reset()
            self.is_refused = False
            return news
        return None

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close("the lease no longer uses it")

    async def _connected(self) -> Connection:
        if self._connection is None or not self._connection.is_usable:
            async with asyncio.timeout(self._patience_s):
                self._connection = await self._dialer.dial()
            self._connection.reply_timeout = _PERIOD_S_MAX + _PATIENCE_S_MAX
        return self._connection
