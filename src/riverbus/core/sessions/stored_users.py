"""Stops serving the users that ACL SETUSER defines while this process may have missed a change to them.

ACL SETUSER and ACL DELUSER succeed without the confirmation of a process whose lease has expired (access_lease.py,
confirmations.py). Such a process must therefore do nothing for these users. Their commands wait until the lease is
renewed, or fail. The output of their listeners is withheld, unless everything that they receive is ordered after any
change. If the lease is lost, those listeners are disconnected.

Configured users do not depend on the log, and neither does `default` until ACL SETUSER has changed it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from riverbus.core.model.counters import ACCESS_UNCONFIRMED

if TYPE_CHECKING:
    from riverbus.core.sessions.registry import Registry
    from riverbus.messages import BusError


class StoredUsers:
    """Renews a process's lease while the cluster has stored users, and is the `LeaseUser` for their sessions."""

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._lease = registry.access_lease
        self._is_renewing = False
        self._lease.users.append(self)

    def lacks_lease(self, user: str) -> bool:
        return self._registry.users.is_stored(user) and not self._lease.is_held

    def on_tick(self) -> None:
        if self._registry.users.has_stored() and not self._is_renewing and not self._lease.use():
            self._is_renewing = True
            self._lease.renew(self._on_renewed)

    def _on_renewed(self, _: BusError | None) -> None:
        self._is_renewing = False

    def on_lease_lapsed(self) -> None:
        registry = self._registry
        view = registry.backend.view
        has_other_sources = len(view.shards) > 1 or view.has_special_rules  # such as durability `none`
        for session in registry.by_id.values():
            if not session.is_authenticated or not registry.users.is_stored(session.user):
                continue
            is_listening = session.is_subscriber or session.blocked_read is not None
            if (is_listening and has_other_sources) or session in registry.monitors:
                session.withhold_output()
            if not session.awaits_lease:
                session.awaits_lease = True
                session.pipeline.update_ordinary()

    def on_lease_regained(self) -> None:
        withheld = [session for session in self._registry.by_id.values() if session.is_withheld]
        for session in withheld:
            session.release_output()
        if any(session.blocked_read is not None for session in withheld):
            self._registry.blocked.wake_all()

    def on_lease_lost(self) -> None:
        for session in [session for session in self._registry.by_id.values() if session.is_withheld]:
            session.disconnect(ACCESS_UNCONFIRMED)
