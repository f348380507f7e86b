"""Sums what each tenant stores over all shards, and names the largest tenant for warnings about memory and disk."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from riverbus.core.consensus.shard import Shard
from riverbus.core.model.shortages import Lack


def stored_by_app(shards: Sequence[Shard]) -> dict[str, Counter[str]]:
    """Returns the bytes in "memory" and on "disk", each by tenant. Tenants that have none there are left out."""
    memory, disk = Counter[str](), Counter[str]()
    for shard in shards:
        for app_id, usage in shard.store.accounts.usage().items():
            memory[app_id] += usage.memory
            disk[app_id] += usage.disk
        tables = shard.replica.machine.keyspace.tables
        for app_id in tables.owners.tenants.by_id:
            memory[app_id] += tables.memory_of(app_id)
    return {Lack.MEMORY.value: +memory, Lack.DISK.value: +disk}


def largest_apps(shards: Sequence[Shard]) -> dict[str, str]:
    """Returns, for "memory" and "disk", words such as " (app 7 stores the most)". They are empty without apps."""
    found = {}
    for medium, by_app in stored_by_app(shards).items():
        apps = by_app.most_common(2)
        if not any(app_id for app_id, _ in apps):
            found[medium] = ""
        elif apps[0][0]:
            found[medium] = f" (app {apps[0][0]} stores the most)"
        else:
            found[medium] = f" (most is stored outside the apps, and the largest app is {apps[1][0]})"
    return found
