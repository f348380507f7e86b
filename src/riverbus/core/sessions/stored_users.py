"""Stops serving the users that ACL SETUSER defines while this process may have missed a change to them.

ACL SETUSER and ACL DELUSER succeed without the confirmation of a process whose lease has expired (access_lease.py,
confirmations.py). Such a process must therefore do nothing for these users. Their commands wait until the lease is
renewed, or fail. Their listeners are disconnected, unless everything that they receive is ordered after any change.

Configured users do not depend on the log, and neither does `default` until ACL SETUSER has changed it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from riverbus.core.model.counters import USER_REVOKED

if TYPE_CHECKING:
    from riverbus.core.sessions.registry import Registry
    from riverbus.messages import BusError


class StoredUsers:
    """Renews a process's lease while the cluster has stored users, and acts when the lease expires."""

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._is_renewing = False
        registry.access_lease.on_expired.append(self._suspend)

    def lacks_lease(self, user: str) -> bool:
        return self._registry.users.is_stored(user) and not self._registry.access_lease.is_held

    def on_tick(self) -> None:
        registry = self._registry
        if registry.users.has_stored() and not self._is_renewing and not registry.access_lease.use():
            self._is_renewing = True
            registry.access_lease.renew(self._on_renewed)

    def _on_renewed(self, _: BusError | None) -> None:
        self._is_renewing = False
        if not self._registry.access_lease.is_held:  # it may never have been held
            self._suspend()

    def _suspend(self) -> None:
        registry, view = self._registry, self._registry.backend.view
        has_other_sources = len(view.shards) > 1 or view.has_special_rules  # such as durability `none`
        for session in list(registry.by_id.values()):
            if not session.is_authenticated or not registry.users.is_stored(session.user):
                continue
            is_listening = session.is_subscriber or session.blocked_read is not None
            if (is_listening and has_other_sources) or session in registry.monitors:
                session.disconnect(USER_REVOKED)
            elif not session.awaits_lease:
                session.awaits_lease = True
                session.pipeline.update_ordinary()
