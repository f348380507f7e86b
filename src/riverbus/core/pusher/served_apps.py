"""Decides which apps a node serves, given its configured apps and the apps added at run time.

Configured apps come from the node's configuration file. Added apps are in a replicated table (core/access/apps.py).
These rules resolve overlaps:

- If a configured app has the same ID, key and prefix as an added app, they are the same app, and the configured
  settings take precedence.
- Any other configured app that shares one of these names with an added app is not served. Other nodes may be serving
  the added app, and its data already exists, so this is the only way to keep the two apps isolated. Adding an app and
  reloading the configuration both reject this conflict, but a node can still start with it.
- The built-in app, which only nodes for development have, lets anyone use the channels and streams of Redis clients.
  It is therefore served only while a Redis client without a password may do everything. The built-in app has an empty
  prefix, but its clients cannot reach the channels of an added app, because the channel names that they may use
  contain no colon.

On a gateway (a worker or an edge) the table is empty. A gateway is instead configured with all the apps that its
upstream node serves.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from riverbus.core.access.apps import AppNames, AppTable
from riverbus.core.access.replicated import DEFAULT
from riverbus.core.access.users import Users
from riverbus.messages.pusher import App

UNSERVED_APPS = "apps that are not served"  # the subject of a warning
_CURE = "give a configured app another id, key and prefix; upgrade a node that can't read an added app"
_SHOWN_MAX = 5  # apps in that warning


class AddedApps:
    def __init__(self) -> None:
        self.configured: Sequence[App] = ()
        self.is_unrestricted = True  # a Redis client without a password may do everything
        self.read: Callable[[bytes], App] | None = None  # the world sets it. It reads settings, or raises ValueError
        self.version = 0  # of the table when `served` last read it
        self.warnings: dict[str, str] = {}
        self._known: dict[bytes, App | str] = {}  # by settings: the app, or why they can't be read

    def follow_users(self, users: Users) -> bool:
        """Notes what a Redis client without a password may do. Returns True if that changes the served apps."""
        was_unrestricted, self.is_unrestricted = self.is_unrestricted, users.is_open() and users.rights(DEFAULT) is None
        return self.is_unrestricted != was_unrestricted and any(app.is_local for app in self.configured)

    def served(self, table: AppTable) -> list[App]:
        """Returns the configured and added apps that this node serves, and sets `warnings` about the others."""
        self.version = table.version
        configured = [app for app in self.configured if self.is_unrestricted or not app.is_local]
        if not table.version:
            self.warnings = {}
            return configured
        apps: dict[str, App] = {}
        problems: list[str] = []
        for app in configured:
            if problem := collision_of(app, table):
                problems.append(problem)
            elif not app.is_local or not _is_displaced(app, table):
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

    @property
    def added(self) -> list[App]:
        """The added apps whose settings this release can read, as of `version`."""
        return [app for app in self._known.values() if isinstance(app, App)]

    def _read(self, settings: bytes) -> App | str:
        assert self.read is not None
        try:
            return self.read(settings)
        except ValueError as error:
            return str(error)


def _is_displaced(built_in: App, table: AppTable) -> bool:
    """True while an added app has the built-in app's ID, or the ID that reserves the prefix of its streams.

    A removed app's data needs no protection from the built-in app, because any Redis client may read that data too.
    """
    return built_in.id in table.present or built_in.stream_prefix.decode().removesuffix(":") in table.present


def collision_of(configured: App, table: AppTable) -> str | None:
    """Returns why a configured app can't be served beside the added ones, or None."""
    names = AppNames.of(configured)
    if configured.is_local or table.has_same(names) or (other := table.collision(names)) is None:
        return None
    return (
        f"the configured app {names.id} shares its id, its key or the start of a prefix with app {other}, which "
        f"`riverbus app add` has made{'' if other in table.present else ' (it is removed, and its data may be left)'}"
    )
