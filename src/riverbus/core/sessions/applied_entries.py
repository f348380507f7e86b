"""Passes the effects of an applied log entry to local clients: messages, keyspace events and wake-ups of blocked reads.

Every node applies every entry, so each node serves its own subscribers from its own replica. turn/host.py calls
`on_batch` for each batch, which hands the appended messages to the fan-out (core/delivery/fanout.py). Effects are
passed on in log order. For example, if a batch changes a user between two publishes, only the second publish is
delivered under the new permissions.

Keyspace events (notify-keyspace-events) are messages to the local subscribers of `__keyspace@<database>__:<key>` and
`__keyevent@<database>__:<event>`. As in Redis, they are not stored, so a client misses them while it is not subscribed.
A subscriber that would miss one while it is connected is disconnected (core/delivery/losses.py).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

from riverbus.commands import (
    FACTS,
    AclDelUser,
    AclSetUser,
    Command,
    DurableSave,
    SettingsChange,
    StreamTake,
    split_name,
)
from riverbus.core.access.rules import User
from riverbus.core.access.users import Users
from riverbus.core.delivery.durable.names import DurableNames
from riverbus.core.delivery.subscriber import Delivery, Subscriber
from riverbus.core.ports.results import AppliedEntry, BatchResult, Event
from riverbus.core.sessions.settings import NodeSettings
from riverbus.messages import PUBLISH, ErrorReply
from riverbus.messages.pusher import App

_FOLLOWED = frozenset(kind for kind, facts in FACTS.items() if facts.is_followed)


class WriteTap(Protocol):
    """Forwards to gateways the applied commands that concern their clients (core/feeds/feeds.py)."""

    def on_write(self, command: Command, outcome: object) -> None: ...

    def on_user_changed(self, name: str, user: User | None) -> None: ...


class AppGate(Protocol):
    """Applies an app's settings to the Redis commands that carry its events (core/pusher/event_gate.py)."""

    def passes_whole(self, channel: bytes, payloads: Sequence[bytes], now: float) -> bool: ...

    def admit_trigger(
        self, session: Subscriber, channel: bytes, payloads: Sequence[bytes]
    ) -> tuple[int, ErrorReply | None]: ...

    def refusal_of_stream_write(self, session: Subscriber, key: bytes) -> ErrorReply | None: ...

    def refusal_of_outbox(self, session: Subscriber, outbox: bytes, rows: int) -> ErrorReply | None: ...


class WebClients(Protocol):
    """Applies the commands of `commands/pusher.py` to this node's Pusher clients (core/pusher/service.py)."""

    by_id: dict[str, App]

    @property
    def gate(self) -> AppGate: ...

    def on_write(self, command: Command, outcome: object) -> None: ...

    def app_of_stream(self, key: bytes) -> App | None: ...

    def with_hooks(self, take: StreamTake) -> StreamTake: ...

    def on_state_replaced(self, shard: int) -> None: ...


@dataclass(eq=False)
class AppliedEntries:
    """Passes the results of applied entries to subscribers, blocked readers and gateways."""

    _delivery: Delivery
    _durable: DurableNames
    _settings: NodeSettings
    _users: Users
    _on_user_changed: Callable[[str, User | None], None]
    web_clients: WebClients | None = None
    tap: WriteTap | None = None

    def __post_init__(self) -> None:
        self._fanout, self._blocked = self._delivery.fanout, self._delivery.blocked

    def wants_events(self) -> bool:
        """True if the state machine must record every keyspace event, for notifications or for CLIENT TRACKING."""
        return bool(self._settings.event_flags or self._blocked.tracked)

    def on_batch(self, batch: BatchResult) -> None:
        """Delivers the messages, events, presence changes and permission changes of an applied batch, in order.

        The replies to the batch's commands have already been queued.
        """
        runs, events = batch.appended, batch.events
        if self._delivery.watcher is not None:
            self._delivery.watcher.on_batch(batch)
        if (events and self._settings.event_flags) or not _FOLLOWED.isdisjoint(map(type, batch.ops)):
            delivered = 0
            for at, op in enumerate(batch.ops):
                if at in events or type(op) in _FOLLOWED:
                    self._fanout.on_runs(runs.between(delivered, at + 1))
                    delivered = at + 1
                    self._follow(op, batch.outcomes[at])
                    self._notify(events.get(at, ()))
            runs = runs.between(delivered, len(batch.ops))
        if runs:
            self._fanout.on_runs(runs)

    def on_entry(self, applied: AppliedEntry) -> None:
        """Wakes the readers of the keys that an entry changed, and publishes events for expired keys.

        Call it after `on_batch` has been called for each of the entry's batches.
        """
        if self._delivery.watcher is not None:
            self._delivery.watcher.on_entry(applied)
        if applied.has_flushed:
            self._blocked.wake_all()
        elif applied.changes:
            self._blocked.on_events(applied.changes)
        if applied.expired_keys:
            self._delivery.counters.expired_keys += applied.expired_keys
            self._notify(applied.events)
        self._delivery.counters.evicted_keys += applied.evicted_keys

    def on_missed(self, names: Sequence[bytes]) -> None:
        """Publishes a `keymiss` event for each missing key that a client tried to read."""
        self._notify([("m", "keymiss", name) for name in names])

    def _follow(self, command: Command, outcome: object) -> None:
        """Updates the durable cursors, users, settings or Pusher clients that an applied command affects."""
        if type(command) is DurableSave:
            self._durable.on_saves_applied(command)
        elif isinstance(command, AclSetUser | AclDelUser):
            self._follow_users(command)
        elif type(command) is SettingsChange:
            self._settings.follow(dict(command.settings))
        elif type(command) in _FOLLOWED and self.web_clients is not None:
            self.web_clients.on_write(command, outcome)
            if self.tap is not None:
                self.tap.on_write(command, outcome)

    def _follow_users(self, command: AclSetUser | AclDelUser) -> None:
        for name, user in self._delivery.backend.view.users.take_changes(command):
            if not self._users.is_configured(name):
                self._on_user_changed(name, user)
                if self.tap is not None:
                    self.tap.on_user_changed(name, user)

    def _notify(self, events: Sequence[Event]) -> None:
        """Publishes the keyspace events that notify-keyspace-events enables to the local subscribers."""
        flags = self._settings.event_flags
        for kind, event, stored in events:
            if kind not in flags:
                continue
            (database, key), name = split_name(stored), event.encode()
            if "K" in flags:
                self._fanout.deliver_now(b"__keyspace@%d__:%b" % (database, key), PUBLISH, [name], is_event=True)
            if "E" in flags:
                self._fanout.deliver_now(b"__keyevent@%d__:%b" % (database, name), PUBLISH, [key], is_event=True)
