"""Makes the `View` that gateways get: rules, users, apps, and what CLIENT PAUSE and MONITOR ask of all sessions."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import msgspec

from riverbus.core.access.replicated import encode_users
from riverbus.core.model.levels import ORDERED_FEED
from riverbus.core.model.rules import rules_to_bytes
from riverbus.messages.feed import UsersChanged, View

if TYPE_CHECKING:
    from riverbus.core.access.rules import User
    from riverbus.core.pusher.service import PusherService


class Views:
    def __init__(self, pusher: PusherService) -> None:
        self._pusher = pusher
        self._sources: tuple[object, ...] = ()
        self._view: View | None = None
        self._older: View | None = None  # `_view` for gateways below ORDERED_FEED

    def current(self) -> View:
        """The same object until something changes."""
        registry = self._pusher.registry
        view, pause = registry.backend.view, registry.pause
        sources = (
            *view.levels,
            *view.rules,
            view.users,
            view.users.changes,
            registry.backend.access().users(),
            self._pusher.apps,
            registry.monitors.are_on,
            pause.is_on and (pause.until, pause.writes_only),
            registry.settings.slow_usec,
            registry.settings.slowlog_entries,
        )
        if self._view is None or sources != self._sources:
            self._sources, self._view, self._older = sources, self._make(), None
        return self._view

    def for_level(self, level: int) -> View:
        """`current`, as a gateway of this level can read it."""
        view = self.current()
        if level >= ORDERED_FEED:
            return view
        if self._older is None:
            users = [replace(user, version=0) for user in self._users()]
            self._older = msgspec.structs.replace(view, users=encode_users(users))
        return self._older

    def _users(self) -> list[User]:
        users = self._pusher.registry.users
        return [replace(user, hashes={}) for name in users.names() if (user := users.get(name))]

    def _make(self) -> View:
        registry = self._pusher.registry
        backend, pause = registry.backend, registry.pause
        return View(
            list(backend.view.levels),
            list(map(rules_to_bytes, backend.view.rules)),
            encode_users(self._users()),
            list(self._pusher.apps.values()),
            {name: text.encode(errors="replace").decode() for name, text in backend.access().config().items()},
            registry.monitors.are_on,
            max(0.0, pause.until - backend.time()) if pause.is_on else 0.0,
            pause.writes_only,
            (registry.settings.slow_usec, registry.settings.slowlog_entries),
        )


def change_of(name: str, user: User | None) -> UsersChanged:
    if user is None:
        return UsersChanged(encode_users([]), [name])
    return UsersChanged(encode_users([replace(user, hashes={})]), [])
