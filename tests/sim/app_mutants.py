"""Seeded bugs of added apps."""

from __future__ import annotations

from unittest.mock import patch

from riverbus.core.access.apps import AppRow, AppTable
from riverbus.core.pusher.service import PusherService
from tests.sim.mutants import Mutant

_APPS: dict[str, object] = {"nodes": 3, "has_added_apps": True, "has_upgrade": False, "fault_pace_s": 1.0}


def no_read_index():
    """A process says that there is no such app by what it knows."""
    return patch.object(PusherService, "catch_up", lambda _, done: done(None))


def version_stands_still():
    """A change leaves a row's version as it was, so one that is based on the old row is taken too."""

    def put(table: AppTable, app_id: str, key: str, settings: bytes) -> int:
        table.restore([AppRow(app_id, key, 1, settings)])
        return 1

    return patch.object(AppTable, "put", put)


def snapshot_brings_no_apps():
    """A node that has installed a snapshot serves the apps that it had before."""

    def replaced(pusher: PusherService, shard: int) -> None:
        pusher.presence.on_state_replaced(shard)
        pusher.users.on_state_replaced(shard)

    return patch.object(PusherService, "on_state_replaced", replaced)


_SNAPSHOTS = _APPS | {"snapshot_log_bytes": 2000, "snapshot_log_s": 0.5, "fault_kinds": ("isolate", "pause")}
APP_MUTANTS = {
    "snapshot brings no apps": Mutant(snapshot_brings_no_apps, ("A1", "A4"), _SNAPSHOTS),
    "app is refused without a read index": Mutant(no_read_index, ("A1",), _APPS),
    "change of an app is overwritten": Mutant(version_stands_still, ("A3",), _APPS),
}
