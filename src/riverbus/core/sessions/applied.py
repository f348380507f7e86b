"""Tells this node what an applied entry did to keys: it wakes blocked readers, and delivers keyspace events.

Events (notify-keyspace-events) are messages to local subscribers of `__keyspace@<database>__:<key>` and
`__keyevent@<database>__:<event>`. They are in no log, as in Redis: a client that does not listen, or whose socket is
full, misses them, and that is counted.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Protocol

from riverbus.commands import (
    AclDelUser,
    AclSetUser,
    Attend,
    Command,
    CountSubscribers,
    Dismiss,
    DurableSave,
    FlushAll,
    FlushDatabase,
    HooksSeen,
    PagesLost,
    QueueHooks,
    SettingsChange,
    Transaction,
    split_name,
)
from riverbus.core.counters import EVENTS_UNREAD
from riverbus.messages import PUBLISH

if TYPE_CHECKING:
    from riverbus.core.access.users import Users
    from riverbus.core.delivery.durable.names import DurableNames
    from riverbus.core.delivery.subscriber import Delivery
    from riverbus.core.sessions.settings import NodeSettings
    from riverbus.core.state.keys.keyspace import Event
    from riverbus.core.state.machine import WriteResult


def _flushes(noun: Command) -> bool:
    return isinstance(noun, FlushAll | FlushDatabase) or (
        isinstance(noun, Transaction) and any(map(_flushes, noun.commands))
    )


_OF_PAGES = (Attend, CountSubscribers, Dismiss, HooksSeen, PagesLost, QueueHooks)


class PagesOfNode(Protocol):
    """The node's pages, which the commands of `commands/edge.py` concern (core/edge/edge.py)."""

    def on_write(self, noun: Command, outcome: object) -> None: ...

    def on_state_replaced(self, shard: int) -> None: ...


class Applied:
    def __init__(self, delivery: Delivery, durable: DurableNames, settings: NodeSettings, users: Users) -> None:
        self._fanout = delivery.fanout
        self._blocked = delivery.blocked
        self._counters = delivery.counters
        self._durable = durable
        self._settings = settings
        self._users = users
        self.pages: PagesOfNode | None = None

    def on_write(self, result: WriteResult) -> None:
        """A keyspace command was applied, whose reply is told already."""
        noun = result.op.noun
        if type(noun) is DurableSave:
            self._durable.on_saves_applied(noun)
        elif type(noun) in _OF_PAGES:
            if self.pages is not None:
                self.pages.on_write(noun, result.outcome)
        elif type(noun) is AclSetUser or type(noun) is AclDelUser:
            self._users.is_stale = True
        elif type(noun) is SettingsChange:
            self._settings.follow(dict(noun.settings))
        for run in result.runs:
            assert run.first is not None
            self._fanout.on_run(run.run.channel, run.run, run.first)
        blocked = self._blocked
        if blocked.waiting:
            if _flushes(noun):
                blocked.wake_all()  # a flush has no event
            for _, name, key in result.events:
                if name == "xadd":
                    blocked.on_run(key)
        if result.events:
            self.on_events(result.events)

    def on_events(self, events: Sequence[Event]) -> None:
        """Handles events of no command: expired keys, and plain XADDs, which also come as runs (`Fanout.on_run`)."""
        blocked = self._blocked
        if blocked.waiting:
            for _, name, key in events:
                if name != "xadd":
                    blocked.on_change(key)
        self._counters.expired_keys += len([event for event in events if event[0] == "x"])
        flags = self._settings.event_flags
        if flags and ("K" in flags or "E" in flags):
            for kind, name, key in events:
                if kind in flags:
                    self._tell(flags, name.encode(), key)

    def _tell(self, flags: frozenset[str], name: bytes, key: bytes) -> None:
        database, key = split_name(key)
        if "K" in flags:
            self._fanout.deliver_now(b"__keyspace@%d__:%b" % (database, key), PUBLISH, [name], EVENTS_UNREAD)
        if "E" in flags:
            self._fanout.deliver_now(b"__keyevent@%d__:%b" % (database, name), PUBLISH, [key], EVENTS_UNREAD)
