"""Maps the name of a channel or key to its *tenant*: the app whose prefix it has, or else everything outside the apps.

Each shard has the list of tenants in its replicated state, so all replicas charge a name to the same tenant. The
shard's leader keeps that list equal to the cluster's apps (cluster/tenant_keeper.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import count

from riverbus._native import Owners
from riverbus.commands import Tenant
from riverbus.core.model.rules import AppHistory
from riverbus.messages.pusher import App

OUTSIDE = ""  # in place of an app's ID: the tenant of the names that have no app's prefix


def tenant_of(app: App) -> Tenant:
    """Returns the settings of an app that the state machine needs."""
    has_one_prefix = app.stream_prefix.startswith(app.prefix)
    prefixes = (app.prefix,) if has_one_prefix else (app.prefix, app.stream_prefix)
    return Tenant(app.id, prefixes, app.storage or 0, app.history or None)


class Tenants:
    """An immutable list of tenants.

    Each app has a number, which is its position in `slots` plus 1. Number 0 is `OUTSIDE`. An app keeps its number for
    as long as it is in the list.
    """

    def __init__(self, slots: Sequence[Tenant | None] = ()) -> None:
        self.slots = tuple(slots)
        numbered = [(number, tenant) for number, tenant in enumerate(slots, 1) if tenant is not None]
        self.by_id = {tenant.app_id: tenant for _, tenant in numbered}
        prefixes = [(prefix, number) for number, tenant in numbered for prefix in tenant.prefixes]
        self.owners = Owners(prefixes)
        self.ids = (OUTSIDE, *(OUTSIDE if tenant is None else tenant.app_id for tenant in slots))  # by number
        # The divisor of an equal share. Nothing is outside an app that has an empty prefix.
        self.count = len(numbered) + all(prefix for prefix, _ in prefixes)

    def owner_of(self, name: bytes) -> str:
        """Returns the ID of the app that owns a name, or `OUTSIDE`. The longest matching prefix decides."""
        return self.ids[self.owners.find(name)]

    def histories(self) -> tuple[AppHistory, ...]:
        """Returns the default retention of the apps that have one."""
        return tuple(AppHistory(it.prefixes[0], *it.history) for it in self.by_id.values() if it.history is not None)

    def changed(self, put: Iterable[Tenant], dropped: Iterable[str]) -> Tenants:
        """Returns the list with these apps added or replaced, and without those that are `dropped`.

        A new app never takes the number of an app that the same change drops, whose data is still charged to it.
        """
        positions = {tenant.app_id: at for at, tenant in enumerate(self.slots) if tenant is not None}
        slots = {at: self.slots[at] for at in positions.values()}
        free = (at for at in count() if at >= len(self.slots) or self.slots[at] is None)
        for tenant in put:
            if tenant.app_id not in positions:
                positions[tenant.app_id] = next(free)
            slots[positions[tenant.app_id]] = tenant
        for app_id in positions.keys() & dropped:
            del slots[positions[app_id]]
        return Tenants([slots.get(at) for at in range(1 + max(slots, default=-1))])


NO_APPS: Tenants = Tenants()
