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


APP_MUTANTS = {
    "app is refused without a read index": Mutant(no_read_index, ("A1",), _APPS),
    "change of an app is overwritten": Mutant(version_stands_still, ("A3",), _APPS),
}
