"""Keeps the tenants of each shard that this node leads (model/tenants.py) equal to the cluster's apps.

The apps are those that were added at run time, and those that most voters have in their configuration. One differing
file therefore changes no limit. The built-in app is no tenant, because its channels are those of the Redis clients.

A removed app stays a tenant for as long as it stores data. Otherwise that data would count against the Redis clients.
"""

from __future__ import annotations

from collections.abc import Sequence

from riverbus.commands import Tenant, TenantsChange
from riverbus.core.consensus.config_agreement import ConfigAgreement
from riverbus.core.consensus.shard import Shard
from riverbus.core.model.levels import TENANTS
from riverbus.core.model.rules import RULES_SHARD
from riverbus.core.model.tenants import tenant_of
from riverbus.core.pusher.served_apps import AddedApps
from riverbus.core.state.accounts import Accounts
from riverbus.messages.pusher import App

_REVIEW_S = 1.0  # for proposals that were lost, and removed apps whose data has expired


class TenantKeeper:
    """Proposes changes of the tenants, and the steps of the recounts that follow them."""

    def __init__(self, shards: Sequence[Shard], agreement: ConfigAgreement, apps: AddedApps) -> None:
        self._shards = shards
        self._agreement = agreement
        self._apps = apps
        self._stated: Sequence[App] | None = None
        # By shard: what its last review depended on, and when the next one is due anyway.
        self._reviewed: dict[int, tuple[object, float]] = {}

    def on_tick(self, now: float) -> None:
        if self._apps.configured is not self._stated:
            self._stated = self._apps.configured
            self._agreement.restate_apps([tenant_of(app) for app in self._stated if not app.is_local])
        for shard in self._shards:
            if shard.is_in_charge and shard.store.level >= TENANTS and self._shards[RULES_SHARD].is_current:
                self._review(shard, now)

    def _review(self, shard: Shard, now: float) -> None:
        accounts = shard.store.accounts
        basis = self._agreement.apps, self._apps.version, accounts.tenants, accounts.cursor
        last_basis, due_at = self._reviewed.get(shard.number, (None, 0.0))
        if basis == last_basis and now < due_at:
            return
        self._reviewed[shard.number] = basis, now + _REVIEW_S
        change = TenantsChange() if accounts.is_recounting else self._change_for(accounts)
        if accounts.is_recounting or change.put or change.dropped:
            shard.propose(change)

    def _change_for(self, accounts: Accounts) -> TenantsChange:
        """Returns the difference between the shard's tenants and the apps."""
        present = accounts.tenants.by_id
        configured = self._agreement.apps
        wanted = {app.id: tenant_of(app) for app in self._apps.added}
        if configured is None:  # then an app that is both added and configured may have its configured settings
            stated = {app.id for app in self._apps.configured}
            wanted = {app_id: it for app_id, it in wanted.items() if app_id not in stated}
        wanted |= {tenant.app_id: tenant for tenant in configured or ()}
        in_shard = (it._replace(storage=-(-it.storage // len(self._shards))) for it in wanted.values())
        put = tuple(tenant for tenant in in_shard if present.get(tenant.app_id) != tenant)
        left = [tenant for tenant in present.values() if tenant.app_id not in wanted]
        if not left or configured is None:
            return TenantsChange(put)
        taken = {prefix for tenant in wanted.values() for prefix in tenant.prefixes}
        usage = accounts.usage()

        def is_needed(tenant: Tenant) -> bool:
            return tenant.app_id in usage and taken.isdisjoint(tenant.prefixes)

        return TenantsChange(put, tuple(tenant.app_id for tenant in left if not is_needed(tenant)))
