"""Limits how long a process may serve authorized clients without hearing about changes of access.

Bans, revocations, users and apps are stored in shard 0. A process that is partitioned, frozen or far behind does not
learn of changes to them, and nobody can make it disconnect a client. It therefore holds a *lease*, which it renews by
obtaining a read index for shard 0 and applying the log up to that index. When the lease expires, the process stops
serving the clients whose access may have ended.

The lease is counted from the moment when the read index was requested, so an answer that reaches a process after a long
freeze extends nothing. It follows that EXPIRED_AFTER_S after a change was committed, every process has either applied
the change or lost its lease. confirmations.py relies on this.

The lease also expires on a healthy process, for example while shard 0 applies a transaction of a million commands. An
expired lease therefore disconnects nobody by itself. The process notifies its `LeaseUser`s in up to three steps:

1. `on_lease_lapsed`: the clients' output is withheld (delivery/subscriber.py), and their requests wait.
2. `on_lease_regained`: the process has caught up, and has ended the access that was withdrawn in the meantime. The
   remaining clients receive the withheld output.
3. `on_lease_lost`: a renewal that began after the lapse has failed, so the clients are disconnected. Long entries
   cannot cause this, because the time spent on them does not count towards timeouts (consensus/reachability.py).

A process starts without a lease, and renews it only while somebody needs it. The only node of a cluster needs none,
because no change can be committed without it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Protocol

from riverbus import limits
from riverbus.core.access.users import USERS_SHARD

if TYPE_CHECKING:
    from riverbus.core.ports.interfaces import Backend, Done
    from riverbus.messages import BusError

LEASE_S = limits.ACCESS_LEASE_S
# The same duration on another machine's clock.
EXPIRED_AFTER_S = LEASE_S * (1 + limits.CLOCK_DRIFT_MAX) / (1 - limits.CLOCK_DRIFT_MAX)
_RENEW_S = LEASE_S / 5


class LeaseUser(Protocol):
    """Serves clients whose access depends on the lease. The module docstring describes the three steps."""

    def on_lease_lapsed(self) -> None:
        """Stops serving the clients. It is repeated after each renewal that fails or completes too late."""

    def on_lease_regained(self) -> None: ...

    def on_lease_lost(self) -> None: ...


class AccessLease:
    """One process's lease."""

    def __init__(self, backend: Backend, is_only_node: Callable[[], bool]) -> None:
        self._backend = backend
        self._is_only_node = is_only_node
        self._asked_at = self._expires_at = self._lapsed_at = -inf
        self.is_lapsed = False  # true from `on_lease_lapsed` until `on_lease_regained`
        self.check_at = inf  # see `check`
        self.fresh_until = -inf  # until then, `use` returns True and does nothing. Busy callers check this first
        self.users: list[LeaseUser] = []

    @property
    def is_held(self) -> bool:
        return self._backend.time() < self._expires_at or self._is_only_node()

    def has_lapsed_since(self, moment: float) -> bool:
        """True if the lease has lapsed at or after `moment`, and has not been regained."""
        return self.is_lapsed and moment <= self._lapsed_at

    def use(self) -> bool:
        """Returns whether enough of the lease is left to admit a client, and renews it in the background if due.

        If the result is False, call `renew`, and admit the client afterward if the lease `is_held`.
        """
        now = self._backend.time()
        if self._is_only_node():
            self.fresh_until = now + _RENEW_S  # a lease that it obtained now would last longer
            return True
        is_fresh = self._expires_at - now > LEASE_S / 2
        if is_fresh and now - self._asked_at > _RENEW_S:
            self.renew()
        return is_fresh

    def renew(self, done: Done = lambda error: None) -> None:
        """Catches up with all changes of access that were committed before now. `done` receives None, or an error."""
        self._asked_at = self._backend.time()
        self._backend.await_strict_read_index((USERS_SHARD,), partial(self._on_read_index, self._asked_at, done))

    def _on_read_index(self, asked_at: float, done: Done, error: BusError | None) -> None:
        if error is None:
            self._expires_at = max(self._expires_at, asked_at + LEASE_S)
            self.fresh_until = max(self.fresh_until, asked_at + _RENEW_S)
        if self.is_held:
            self.check_at = self._expires_at
            if self.is_lapsed:  # a snapshot or a gateway's frame may announce its changes after the read index
                self._backend.schedule(self._backend.time(), self._regain)
        else:
            is_lost = error is not None and self.is_lapsed and asked_at >= self._lapsed_at
            self.check()
            if is_lost:
                for user in self.users:
                    user.on_lease_lost()
        done(error)

    def check(self) -> None:
        """Notifies the users if the lease has expired. From `check_at` on, call it before a turn handles any input."""
        now = self._backend.time()
        if self.is_held:
            self.check_at = max(self._expires_at, now + _RENEW_S) if self._is_only_node() else self._expires_at
            return
        self.check_at = inf
        if not self.is_lapsed:
            self.is_lapsed, self._lapsed_at = True, now
        for user in self.users:
            user.on_lease_lapsed()

    def _regain(self) -> None:
        if self.is_lapsed and self.is_held:
            self.is_lapsed = False
            for user in self.users:
                user.on_lease_regained()
