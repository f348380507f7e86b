"""Makes the `View` that gateways get: rules, users, apps, and what CLIENT PAUSE and MONITOR ask of all sessions."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from riverbus.core.access.replicated import encode_users
from riverbus.core.rules import rules_to_bytes
from riverbus.feed_messages import View

if TYPE_CHECKING:
    from riverbus.core.edge.edge import Edge


class Views:
    def __init__(self, edge: Edge) -> None:
        self._edge = edge
        self._sources: tuple[object, ...] = ()
        self._view: View | None = None

    def current(self) -> View:
        """The same object until something changes."""
        registry = self._edge.registry
        view, pause = registry.backend.view, registry.pause
        sources = (
            *view.levels,
            *view.rules,
            view.users,
            view.users.changes,
            registry.backend.access().users(),
            self._edge.apps,
            registry.monitors.are_on,
            pause.is_on and (pause.until, pause.writes_only),
            registry.settings.slow_usec,
            registry.settings.slowlog_entries,
        )
        if self._view is None or sources != self._sources:
            self._sources, self._view = sources, self._make()
        return self._view

    def _make(self) -> View:
        registry = self._edge.registry
        backend, pause = registry.backend, registry.pause
        users = [replace(user, hashes={}) for name in registry.users.names() if (user := registry.users.get(name))]
        return View(
            list(backend.view.levels),
            list(map(rules_to_bytes, backend.view.rules)),
            encode_users(users),
            list(self._edge.apps.values()),
            {name: text.encode(errors="replace").decode() for name, text in backend.access().config().items()},
            registry.monitors.are_on,
            max(0.0, pause.until - backend.time()) if pause.is_on else 0.0,
            pause.writes_only,
            (registry.settings.slow_usec, registry.settings.slowlog_entries),
        )
