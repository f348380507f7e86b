"""Applies the commands that add, change and remove Pusher apps at run time.

The table of apps (core/access/apps.py) has its own size limit. The table does not count toward the shard's memory
limit, because an operator must be able to change an app's secret even when the shard is full.

After each change, a node revisits all of its apps. A change therefore counts as one unit of work per app, so that a
node that is catching up applies only a few changes in each event loop iteration.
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
