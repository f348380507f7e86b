"""Measures how full the replicated resources in model/budgets.py are, from counters and without scanning tables."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from riverbus import limits
from riverbus.core.access import apps, revocations
from riverbus.core.model.budgets import Fill, fullest
from riverbus.core.model.reserves import stream_ceiling
from riverbus.core.model.shares import equal_share
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.web_offsets import OFFSET_COST


def cluster_budgets(machines: Sequence[StateMachine]) -> dict[str, Fill]:
    """Returns how full each budget is: memory and disk over all shards, and each table in its fullest shard."""
    return fullest([storage_budgets(machines), *(_of_shard(machine.keyspace) for machine in machines)])


def storage_budgets(machines: Sequence[StateMachine]) -> dict[str, Fill]:
    """Returns the fill of memory and disk, without what makes room by itself: channels' history, and a cache."""
    stores = [machine.store for machine in machines]
    retained_max = sum(machine.rules.shard_bytes_max for machine in machines)
    stream_bytes = sum(store.stored_bytes - store.cuttable_bytes for store in stores)
    return {
        "retained": Fill(sum(machine.keyspace.unevictable_bytes for machine in machines), retained_max),
        "stored": Fill(stream_bytes, max(store.stored_budget for store in stores)),
    }


def stream_budgets(machines: Sequence[StateMachine], app_ids: Iterable[str] = ()) -> dict[str, Fill]:
    """Returns the fill of memory and disk as the writers of streams meet it: with their reserve.

    For each of `app_ids`, keys such as "stored 7" say how much of its equal share the app has used.
    """
    budgets = storage_budgets(machines)
    retained = budgets["retained"]
    ceiling = stream_ceiling(
        retained.limit,
        reserve=sum(machine.store.reserve for machine in machines),
        value_bytes=sum(machine.keyspace.value_bytes for machine in machines),
        table_bytes=sum(machine.keyspace.tables.memory for machine in machines),
    )
    budgets["retained"] = Fill(retained.used, ceiling)
    tenants = machines[0].store.accounts.tenants
    usages = [machine.store.accounts.usage() for machine in machines]
    for app_id in tenants.by_id.keys() & app_ids:
        own = [usage[app_id] for usage in usages if app_id in usage]
        for budget, used in (("retained", sum(it.memory for it in own)), ("stored", sum(it.disk for it in own))):
            budgets[f"{budget} {app_id}"] = Fill(used, equal_share(budgets[budget].limit, tenants.count))
    return budgets


def _of_shard(space: Keyspace) -> dict[str, Fill]:
    """Returns the fill of each table of one shard."""
    tables = space.tables
    connected_web_clients = len(tables.web_clients.offsets) - len(tables.web_clients.away)
    connected_bytes = tables.web_clients.memory - tables.web_clients.away_memory
    ids_budget = tables.table_budget(limits.APP_IDS_PART)
    return {
        "presence": Fill(tables.presence.memory, tables.presence.capacity(tables.presence_budget)),
        "users": Fill(len(tables.users.users), limits.ACL_USERS_MAX),
        "loaded_scripts": Fill(tables.scripts.size, limits.LOADED_SCRIPTS_BYTES_MAX),
        "web_offsets": _rows(
            connected_web_clients, connected_bytes, OFFSET_COST, limits.WEB_OFFSETS_MIN, tables.web_offsets_budget
        ),
        "revocations": _revocations(space),
        "apps": Fill(len(tables.apps.present), limits.APPS_MAX),
        "app_ids": _rows(len(tables.apps.rows), tables.apps.memory, apps.ROW_COST, limits.APP_IDS_MIN, ids_budget),
        "webhooks": Fill(tables.hooks.memory, tables.hooks.capacity(tables.hooks_budget)),
    }


def _revocations(space: Keyspace) -> Fill:
    """Returns the fill of the table of revocations, without the expired rows, which make room for new ones."""
    table = space.tables.revocations
    budget = space.tables.table_budget(limits.REVOCATIONS_PART)
    fill = _rows(len(table), table.memory, revocations.ROW_COST, limits.REVOCATIONS_MIN, budget)
    return Fill(fill.used - table.count_expired((space.entry.time_ms - space.store.clock.ahead_ms) // 1000), fill.limit)


def _rows(count: int, memory: int, row_bytes_min: int, count_min: int, budget: int) -> Fill:
    """Returns a table's rows, and how many of their average size it has room for."""
    fitting = budget * count // memory if count else budget // row_bytes_min
    return Fill(count, max(count_min, fitting))
