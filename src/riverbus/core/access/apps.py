"""Stores the Pusher apps that operators have added at run time, as part of shard 0's replicated state.

The state machine interprets only an app's ID and key. The settings are opaque bytes, from which each node builds an
`App` (core/pusher/served_apps.py). Adding a setting therefore requires no change here, and the result of a log entry
never depends on a configuration file.

An added app has one of two channel prefixes: `ID@riverbus:` or `ID:`. IDs contain neither `@` nor a colon, so no app's
prefix is a prefix of another's. An ID reserves both prefixes.

A removed app leaves its data behind, and clients may still try to use its key. The app's row therefore stays in the
table, with empty settings.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from riverbus import limits
from riverbus._native import Table
from riverbus.core.model.ordered import OrderedTable
from riverbus.messages.pusher import App

ROW_COST = 500  # the memory of a row without its names and settings


class AppRow(NamedTuple):
    id: str
    key: str
    version: int  # that of the table after the row's last change
    settings: bytes  # empty if the app is removed


class AppNames(NamedTuple):
    """The names that a configured app takes."""

    id: str
    key: str
    prefix: str
    stream_prefix: str

    @classmethod
    def of(cls, app: App) -> AppNames:
        return cls(app.id, app.key, app.prefix.decode(), app.stream_prefix.decode())


class _StatedPrefix(msgspec.Struct):
    prefix: str | None = None


def prefix_of(app_id: str) -> str:
    """Returns the prefix of an app whose settings state none."""
    return f"{app_id}:"


def generated_prefix(app_id: str) -> str:
    """Returns the prefix for a new app. Browsers can read the app's channels, so no program may use it by accident.

    `prefix_of` is not safe for that, because many Redis programs name their channels like `TENANT:TOPIC`.
    """
    return f"{app_id}@riverbus:"


class AppTable:
    """The added apps by id and by key, with the rows of removed ones."""

    def __init__(self) -> None:
        self.rows = OrderedTable(str, AppRow)  # by id, in order of addition; also those of removed apps
        self.present: dict[str, AppRow] = {}  # without those
        self._ids: Table[bytes] = Table("hash")  # by key
        self._sorted_ids: Table[float] = Table("zset")  # all have the same score
        self.version = 0  # counts the changes
        self.memory = 0  # without the settings, which APPS_MAX bounds
        self.refused = 0  # new apps for which there was no room; not replicated

    def obstacle(self, app_id: str, key: str) -> str | None:
        """Returns why no app can be added with this id and key, or None."""
        if app_id in self.present:
            return f"there is an app {app_id} already"
        if app_id in self.rows:
            return f"app {app_id} was removed, and its data may still be there: an id is never used again"
        if (other := self._id_of(key)) is not None:
            return f"app {other} {'has' if other in self.present else 'had'} this key: a key is never used again"
        return None

    def lack_of_room(self, budget: int) -> str | None:
        """Returns why the table has no room for another app, or None."""
        if len(self.present) >= limits.APPS_MAX:
            return f"there are {limits.APPS_MAX} added apps already: remove one"
        if len(self.rows) >= limits.APP_IDS_MIN and self.memory >= budget:
            remedy = ": raise limits.retained" if budget else ""
            return f"{len(self.rows)} apps were added to this cluster, and it can remember no more ids{remedy}"
        return None

    def put(self, app_id: str, key: str, settings: bytes) -> int:
        """Adds, changes or removes an app. Returns the new version."""
        self.restore([AppRow(app_id, key, self.version + 1, settings)])
        return self.version

    def restore(self, rows: Iterable[AppRow]) -> None:
        """Stores rows with the versions that they have. Each replaces any row of its id."""
        for row in rows:
            if (number := self.rows.order.find(row.id)) is None:
                number = len(self.rows)
                self._ids.set(row.key.encode(), row.id.encode())
                self._sorted_ids.set(row.id.encode(), 0.0)
                self.memory += ROW_COST + 5 * len(row.id) + 2 * len(row.key)
            self.rows.put(row.id, row, number)
            self.version = max(self.version, row.version)
            if row.settings:
                self.present[row.id] = row
            else:
                self.present.pop(row.id, None)

    def collision(self, names: AppNames) -> str | None:
        """Returns the id of a present or removed app that shares a name with a configured one, or None."""
        if names.id in self.rows:
            return names.id
        found = self._id_of(names.key)
        return found or self._overlapping(names.prefix) or self._overlapping(names.stream_prefix)

    def has_same(self, names: AppNames) -> bool:
        """True if an added app has the id, the key and the prefix of this configured app."""
        if self._id_of(names.key) != names.id or not names.stream_prefix.startswith(names.prefix):
            return False
        if (row := self.present.get(names.id)) is None:  # a removed app's settings are gone
            return names.prefix in (prefix_of(names.id), generated_prefix(names.id))
        try:
            stated = msgspec.json.decode(row.settings, type=_StatedPrefix).prefix
        except msgspec.DecodeError:
            stated = None
        return names.prefix == (stated or prefix_of(names.id))

    def _overlapping(self, prefix: str) -> str | None:
        """Returns the id of an app whose prefix begins with this one, or is the beginning of it, or None."""
        app_id, at, _ = prefix.partition("@")
        if at and app_id in self.rows:
            generated = generated_prefix(app_id)
            return app_id if prefix.startswith(generated) or generated.startswith(prefix) else None
        app_id, colon, _ = prefix.partition(":")
        if colon:
            return app_id if app_id in self.rows else None
        rank = self._sorted_ids.rank_of_name(prefix.encode(), False)
        following = map(bytes.decode, self._sorted_ids.names(rank, rank + 1))
        return next((each for each in following if each.startswith(prefix)), None)

    def _id_of(self, key: str) -> str | None:
        app_id = self._ids.get(key.encode())
        return None if app_id is None else app_id.decode()
