"""Stops serving the users that ACL SETUSER defines while this process may have missed a change to them.

ACL SETUSER and ACL DELUSER succeed without the confirmation of a process whose lease has expired (access_lease.py,
confirmations.py). Such a process must therefore do nothing for these users. Their commands wait until the lease is
renewed, or fail. The output of their listeners is withheld, unless everything that they receive is ordered after any
change. If the lease is lost, those listeners are disconnected.

Configured users do not depend on the log, and neither does `default` until ACL SETUSER has changed it.
"""

from __future__ import annotations

from collections.abc import Callable

from riverbus.core.access.users import Users
from riverbus.core.sessions.access_lease import AccessLease
from riverbus.messages import BusError


class StoredUsers:
    """Renews a process's lease while the cluster has stored users. `Registry` is the `LeaseUser` for their sessions."""

    def __init__(self, users: Callable[[], Users], lease: AccessLease) -> None:
        self._users = users
        self._lease = lease
        self._is_renewing = False

    def lacks_lease(self, user: str) -> bool:
        return self._users().is_stored(user) and not self._lease.is_held

    def on_tick(self) -> None:
        if self._users().has_stored() and not self._is_renewing and not self._lease.use():
            self._is_renewing = True
            self._lease.renew(self._on_renewed)

    def _on_renewed(self, _: BusError | None) -> None:
        self._is_renewing = False
