"""Applies the changes of added apps. The table is core/access/apps.py.

It is bounded, and is not charged to the shard's memory: a secret must be changeable when that is full. A node visits
all its apps after a change, so that counts as a write for each: a node that catches up applies few of them in a turn.
"""

from __future__ import annotations

import msgspec

from riverbus import commands, limits
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.messages import OK, ErrorReply, Reply


def app_set(space: Keyspace, command: commands.AppSet) -> Reply:
    """Adds an app, or changes it if it still has the command's version. Returns 0 if it does not."""
    table = space.tables.apps
    if command.version:
        row = table.present.get(command.app_id)
        if row is None or (row.version, row.key) != (command.version, command.app_key):
            return 0
    elif obstacle := table.obstacle(command.app_id, command.app_key):
        return ErrorReply(f"ERR {obstacle}")
    elif lack := table.lack_of_room(space.tables.table_budget(limits.APP_IDS_PART)):
        table.refused += 1
        return ErrorReply(f"ERR {lack}")
    apps_begin(space, commands.AppsBegin())
    space.work += len(table.present)
    return table.put(command.app_id, command.app_key, command.settings)


def app_remove(space: Keyspace, command: commands.AppRemove) -> Reply:
    row = space.tables.apps.present.get(command.app_id)
    space.work += len(space.tables.apps.present)
    return 0 if row is None else space.tables.apps.put(row.id, row.key, b"")


def apps_begin(space: Keyspace, command: commands.AppsBegin) -> Reply:
    """Notes in the shard's rules that the cluster has apps."""
    if not (rules := space.store.latest_rules).has_apps:
        space.store.change_rules(msgspec.structs.replace(rules, has_apps=True), space.entry.time_ms)
    return OK
