"""The data that the feeds of all gateways share: a ring buffer of recently applied entries, and the current `View`.

Each feed has its own cursor into the ring. A slow gateway therefore needs no private copy of the entries, and a gateway
that moves here from another node can continue at its next entry.

The ring holds at most FEED_RING_BYTES, or less on a machine with little memory. Within that limit, an entry is dropped
once all feeds have read it and it is older than `keeps_s`.

Reading from the ring counts as delayed live delivery, so trimming and deleting messages do not affect the ring.
BUS.ERASE is the exception. Messages of the erased channel that a gateway has not been sent by the end of the event loop
iteration are withheld, and the gateway's subscribers read the channel's history instead.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import replace
from typing import NamedTuple, TypeAlias

import msgspec

from riverbus._native import Runs
from riverbus.commands import RevokeTokens, WithdrawAccess
from riverbus.core.access.replicated import encode_users
from riverbus.core.access.rules import User
from riverbus.core.model.rules import rules_to_bytes
from riverbus.core.ports.results import BatchResult
from riverbus.core.pusher.service import PusherService
from riverbus.messages.feed import (
    Ephemeral,
    OffsetsLost,
    Position,
    PresenceUpdated,
    TailsFed,
    TailsLost,
    UserDismissed,
    UsersChanged,
    View,
)

Item: TypeAlias = (
    list[Runs]
    | Ephemeral
    | PresenceUpdated
    | UserDismissed
    | OffsetsLost
    | UsersChanged
    | TailsFed
    | TailsLost
    | RevokeTokens
    | WithdrawAccess
)

_ENTRY_COST, _OPERATION_COST = 1000, 400  # memory beside an entry's bytes


class RingEntry(msgspec.Struct, gc=False):
    position: Position | None  # None: it has ephemeral messages only
    batches: list[BatchResult]  # of gateways, which wait for their outcomes
    items: list[Item]
    work: int
    held_bytes: int
    at: float


class Ring:
    """The entries that a home has applied lately, for its feeds to read.

    Entries are numbered. `starts` are the positions just before each shard's oldest one.
    """

    def __init__(self, ends: list[Position], keeps_s: float) -> None:
        self.entries: dict[int, RingEntry] = {}
        self.first = self.next = 0
        self.starts, self.ends = list(ends), ends
        self.held_bytes = 0
        self.users_changed = -1  # the number of the last entry that has changed a user
        self.apps_changed = -1  # likewise, an app
        self.erased = OrderedDict[bytes, int]()  # by channel: the entry of its last erasure, the oldest first
        self.fresh = 0  # the first entry of this turn
        self._keeps_s = keeps_s
        self._newest: list[list[int]] = [[] for _ in ends]  # by shard: the entries of its last millisecond

    def add(
        self, position: Position | None, batches: list[BatchResult], items: list[Item], size: int, work: int, now: float
    ) -> None:
        size += _ENTRY_COST + _OPERATION_COST * work
        self.entries[self.next] = RingEntry(position, batches, items, work, size, now)
        if position is not None:
            newest = self._newest[position.shard]
            if position.time_ms != self.ends[position.shard].time_ms or (newest and newest[-1] < self.first):
                newest.clear()
            elif len(newest) > 2 * len(self.entries):
                newest[:] = [number for number in newest if number >= self.first]
            newest.append(self.next)
            self.ends[position.shard] = position
        self.next += 1
        self.held_bytes += size

    def on_erased(self, channel: bytes) -> None:
        """Notes that the entry which is added next erases a channel."""
        self.erased.pop(channel, None)
        self.erased[channel] = self.next

    def newest_runs(self, shard: int) -> Iterator[list[Runs]]:
        """Yields what the shard has appended in the millisecond of its last entry."""
        for number in self._newest[shard]:
            if (entry := self.entries.get(number)) is not None:
                yield from (item for item in entry.items if type(item) is list)

    def trim(self, unread: int, now: float, bytes_max: int) -> None:
        """Drops the oldest entries that nobody needs, or that exceed `bytes_max`.

        Call it at the end of a turn. `unread` is the lowest cursor.
        """
        self.fresh = self.next
        while self.erased and self.erased[channel := next(iter(self.erased))] < self.first:
            del self.erased[channel]
        while (oldest := self.entries.get(self.first)) is not None:
            position = oldest.position
            is_newest = position is not None and position.time_ms == self.ends[position.shard].time_ms
            is_needed = is_newest or self.first >= unread or now - oldest.at < self._keeps_s
            if is_needed and self.held_bytes <= bytes_max:
                return
            del self.entries[self.first]
            self.first += 1
            self.held_bytes -= oldest.held_bytes
            if position is not None:
                self.starts[position.shard] = position

    def restart(self, end: Position) -> None:
        """Empties the ring, because a shard's state was replaced. Every cursor is before `first` afterwards."""
        self.ends[end.shard] = end
        self.starts = list(self.ends)
        self.entries.clear()
        self.first = self.next = self.next + 1
        self.held_bytes = 0

    def invariants(self) -> None:
        assert list(self.entries) == list(range(self.first, self.next))
        assert self.held_bytes == sum(entry.held_bytes for entry in self.entries.values())


class _ViewChanges(NamedTuple):
    earlier: View
    later: View
    record: View  # it brings a gateway from the one to the other


class Views:
    """The `View` that gateways get: rules, users, apps, and what CLIENT PAUSE and MONITOR ask of all sessions."""

    def __init__(self, pusher: PusherService) -> None:
        self._pusher = pusher
        self._sources: tuple[object, ...] = ()
        self._view: View | None = None
        self._changes: _ViewChanges | None = None

    def current(self) -> View:
        """Returns the levels, rules, users, apps and settings for gateways: the same object until one changes."""
        registry = self._pusher.registry
        view = registry.backend.view
        pause = registry.pause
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
            registry.settings.stream_node_entries,
        )
        if self._view is None or sources != self._sources:
            self._view = self._make()
            self._sources = sources
        return self._view

    def since(self, last: View | None) -> View:
        """Returns the present view for a gateway: only with the apps that differ from `last`."""
        view = self.current()
        if last is not None:
            return self._changes_between(last, view)
        return view

    def _changes_between(self, last: View, view: View) -> View:
        """Returns `view` without the apps that `last` has too. Most gateways need the same."""
        if self._changes is None or self._changes.earlier is not last or self._changes.later is not view:
            left = {app.key: app for app in last.apps}
            changed = [app for app in view.apps if left.pop(app.key, None) is not app]
            record = msgspec.structs.replace(view, apps=changed, removed_apps=list(left))
            self._changes = _ViewChanges(last, view, record)
        return self._changes.record

    def _users(self) -> list[User]:
        users = self._pusher.registry.users
        return [replace(user, hashes={}) for name in users.names() if (user := users.get(name))]

    def _make(self) -> View:
        registry = self._pusher.registry
        backend = registry.backend
        pause = registry.pause
        return View(
            levels=list(backend.view.levels),
            rules=[rules_to_bytes(rules.spelled_out()) for rules in backend.view.rules],
            users=encode_users(self._users()),
            apps=list(self._pusher.apps.values()),
            config={name: text.encode(errors="replace").decode() for name, text in backend.access().config().items()},
            is_monitored=registry.monitors.are_on,
            paused_s=max(0.0, pause.until - backend.time()) if pause.is_on else 0.0,
            pauses_only_writes=pause.writes_only,
            slowlog=(registry.settings.slow_usec, registry.settings.slowlog_entries),
            stream_node_entries=registry.settings.stream_node_entries,
        )


def change_of(name: str, user: User | None) -> UsersChanged:
    """Returns the record of a changed user, without password hashes. `user` is None if it was deleted."""
    if user is None:
        return UsersChanged(encode_users([]), [name])
    return UsersChanged(encode_users([replace(user, hashes={})]), [])
