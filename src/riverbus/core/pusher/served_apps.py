"""Decides which apps a node serves: those of its configuration, and those of the table (core/access/apps.py).

- A configured app with the id, key and prefix of an added one is the same app, and its settings go first.
- Any other configured app that shares a name with an added one is not served. Other nodes may serve the added one, and
  its data is there, so only this keeps the two apart. Adding and reloading refuse such a pair, but a node can start so.
- The built-in app ends with the first added one, and does not return: its secret is public. `riverbus dev` keeps it.
  Its prefix is empty, but its clients can't name an added app's channel, because their names have no colon.

A gateway's table is empty. It is configured with all the apps that its home serves.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from riverbus.core.access.apps import AppNames, AppTable
from riverbus.messages.pusher import App

UNSERVED_APPS = "apps that are not served"  # the subject of a warning
_CURE = "give a configured app another id, key and prefix; upgrade a node that can't read an added app"
_SHOWN_MAX = 5  # apps in that warning


class AddedApps:
    def __init__(self) -> None:
        self.configured: Sequence[App] = ()
        self.keeps_built_in = False
        self.read: Callable[[bytes], App] | None = None  # the world sets it. It reads settings, or raises ValueError
        self.version = 0  # of the table when `served` last read it
        self.warnings: dict[str, str] = {}
        self._known: dict[bytes, App | str] = {}  # by settings: the app, or why they can't be read

    def served(self, table: AppTable) -> list[App]:
        """Returns the configured and added apps that this node serves, and sets `warnings` about the others."""
        self.version = table.version
        if not table.version:
            self.warnings = {}
            return list(self.configured)
        apps: dict[str, App] = {}
        problems: list[str] = []
        for app in self.configured:
            if problem := collision_of(app, table):
                problems.append(problem)
            elif not app.is_local or (self.keeps_built_in and not _is_displaced(app, table)):
                apps[app.id] = app
        known = self._known
        rows = table.present.values() if self.read is not None else ()
        self._known = {row.settings: known.get(row.settings) or self._read(row.settings) for row in rows}
        for row in rows:
            found = self._known[row.settings]
            if isinstance(found, App):
                apps.setdefault(row.id, found)
            else:
                problems.append(f"this release can't read the settings of app {row.id} ({found.replace(': ', ' - ')})")
        text = f"{len(problems)} of the apps can't be served, as {'; '.join(problems[:_SHOWN_MAX])}: {_CURE}"
        self.warnings = {UNSERVED_APPS: text} if problems else {}
        return list(apps.values())

    def _read(self, settings: bytes) -> App | str:
        assert self.read is not None
        try:
            return self.read(settings)
        except ValueError as error:
            return str(error)


def _is_displaced(built_in: App, table: AppTable) -> bool:
    """True if an added app has taken the built-in app's id, or the prefix of its streams."""
    streams = built_in.stream_prefix.decode()
    return table.collision(AppNames(built_in.id, built_in.key, streams, streams)) is not None


def collision_of(configured: App, table: AppTable) -> str | None:
    """Returns why a configured app can't be served beside the added ones, or None."""
    names = AppNames.of(configured)
    if configured.is_local or table.has_same(names) or (other := table.collision(names)) is None:
        return None
    return (
        f"the configured app {names.id} shares its id, its key or the start of a prefix with app {other}, which "
        f"`riverbus app add` has made{'' if other in table.present else ' (it is removed, and its data may be left)'}"
    )
