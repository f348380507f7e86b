"""Commands on what a shard knows of subscribers: durable cursors, presence, hooks, and the offsets of web clients.

Each of these has a table in a module of its own. After a change, `recount` charges the shard for the table's memory.
"""

from __future__ import annotations

from functools import partial

from riverbus.commands import (
    CountSubscribers,
    Dismiss,
    DurableOffset,
    DurableOpen,
    DurableSave,
    DurableTarget,
    Hook,
    HooksSeen,
    HooksSent,
    PresenceUpdate,
    QueueHooks,
    WebClientLeft,
    WebClientOpen,
    WebClientsAt,
    WebClientsLost,
    whole_ms,
)
from riverbus.core.model.levels import AT_HOME, DISTINCT_SOCKETS
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.presence import count_of, member_hooks
from riverbus.messages import Reply


def open_cursors(space: Keyspace, command: DurableOpen) -> Reply:
    reply = space.cursors.open(command, space.time_ms, partial(_offset_now, space))
    space.recount()
    return reply


def save_cursors(space: Keyspace, command: DurableSave) -> Reply:
    reply = space.cursors.save(command, space.time_ms, space.level >= AT_HOME)
    space.recount()
    return reply


def update_presence(space: Keyspace, command: PresenceUpdate) -> Reply:
    changes = space.presence.change(command, space.store.epoch)
    space.hooks.add(hook for each in changes for hook in member_hooks(each.hooks, each.channel, each.member))
    space.recount()
    return changes


def queue_hooks(space: Keyspace, command: QueueHooks) -> Reply:
    space.hooks.add(command.hooks)
    space.recount()
    return len(space.hooks.waiting)


def see_hooks(space: Keyspace, command: HooksSeen) -> Reply:
    queued = space.hooks.add_seen(command)
    space.recount()
    return queued


def count_subscribers(space: Keyspace, command: CountSubscribers) -> Reply:
    new = space.presence.recount(command)
    space.hooks.add(Hook("subscription_count", channel, count_of(count)) for channel, count in new)
    space.recount()
    return len(new)


def hooks_sent(space: Keyspace, command: HooksSent) -> Reply:
    there = space.hooks.remove(command.numbers)
    space.recount()
    return there


def dismiss(space: Keyspace, command: Dismiss) -> Reply:
    """Changes nothing, as connections are not replicated. Each node that applies this checks its own clients."""
    return 1


def open_web_client(space: Keyspace, command: WebClientOpen) -> Reply:
    offset = space.web_clients.open(command, space.time_ms, space.level >= DISTINCT_SOCKETS)
    space.recount()
    return offset


def change_web_offsets(space: Keyspace, command: WebClientLeft | WebClientsLost) -> Reply:
    web_clients, time_ms = space.web_clients, space.time_ms
    changed = (
        web_clients.leave(command, time_ms)
        if isinstance(command, WebClientLeft)
        else web_clients.lose(command, time_ms)
    )
    space.recount()
    return changed


def advance_web_offsets(space: Keyspace, command: WebClientsAt) -> Reply:
    return space.web_clients.advance(command)


def _offset_now(space: Keyspace, target: DurableTarget) -> DurableOffset:
    """The offset of a subscriber that has everything. For a pattern, messages of this millisecond may still come."""
    last_id = max(space.store.last_id(target.name, space.time_ms), space.store.restore_gaps.last)
    return DurableOffset(whole_ms(space.time_ms - 1) if target.space == "pattern" else last_id)
