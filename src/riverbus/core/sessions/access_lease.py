"""Limits how long a process may serve authorized clients without hearing about changes of access.

Bans, revocations, users and apps are stored in shard 0. A process that is partitioned, frozen or far behind does not
learn of changes to them, and nobody can make it disconnect a client. It therefore holds a *lease*, which it renews by
obtaining a read index for shard 0 and applying the log up to that index. When the lease expires, the process stops
serving the clients whose access may have ended.

The lease is counted from the moment when the read index was requested, so an answer that reaches a process after a long
freeze extends nothing. It follows that EXPIRED_AFTER_S after a change was committed, every process has either applied
the change or lost its lease. confirmations.py relies on this.

A process starts without a lease, and renews it only while somebody needs it. The only node of a cluster needs none,
because no change can be committed without it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from typing import TYPE_CHECKING

from riverbus import limits
from riverbus.core.access.users import USERS_SHARD

if TYPE_CHECKING:
    from riverbus.core.ports.interfaces import Backend, Done
    from riverbus.messages import BusError

LEASE_S = limits.ACCESS_LEASE_S
# The same duration on another machine's clock.
EXPIRED_AFTER_S = LEASE_S * (1 + limits.CLOCK_DRIFT_MAX) / (1 - limits.CLOCK_DRIFT_MAX)
_RENEW_S = LEASE_S / 5


class AccessLease:
    """One process's lease."""

    def __init__(self, backend: Backend, is_only_node: Callable[[], bool]) -> None:
        self._backend = backend
        self._is_only_node = is_only_node
        self._asked_at = self._expires_at = -inf
        self._has_timer = False
        self.fresh_until = -inf  # until then, `use` returns True and does nothing. Busy callers check this first
        # These run before any output of the turn is written, even in the first turn after a freeze.
        self.on_expired: list[Callable[[], None]] = []

    @property
    def is_held(self) -> bool:
        return self._backend.time() < self._expires_at or self._is_only_node()

    def has_expired_since(self, moment: float) -> bool:
        """True if the lease has expired at or after `moment`, and has not been renewed."""
        return moment <= self._expires_at and not self.is_held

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
            if not self._has_timer and not self._is_only_node():
                self._has_timer = True
                self._backend.schedule(self._expires_at, self._on_timer)
        done(error)

    def _on_timer(self) -> None:
        self._has_timer = self._backend.time() < self._expires_at
        if self._has_timer:
            self._backend.schedule(self._expires_at, self._on_timer)
        elif not self.is_held:
            for callback in self.on_expired:
                callback()
