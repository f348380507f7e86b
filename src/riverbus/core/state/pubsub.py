"""Applies the logged commands of publishers and subscribers to a shard's state.

An ordinary publish is logged as a run (entries.py), which the Rust extension appends without this module. A publish is
logged as a command, and applied here, if it has an idempotency key or producer sequence numbers, or is part of a
transaction.

A shard also replicates some state about subscribers: durable cursors, presence, webhook events and the offsets of
Pusher clients. The functions here update that state, and the tables themselves have their own modules.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from functools import partial

from riverbus import commands, limits
from riverbus.commands import whole_ms
from riverbus.core.model.levels import LASTING_PRODUCERS
from riverbus.core.model.shortages import Lack, Shortage
from riverbus.core.model.tenants import Tenants
from riverbus.core.state import replies
from riverbus.core.state.channels.base import BaseStore
from riverbus.core.state.hooks import count_of, member_hooks
from riverbus.core.state.idempotency.keys import PublishKeys
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.replies import Deferred
from riverbus.core.state.streams.append import append
from riverbus.core.state.tables import ShardTables
from riverbus.messages import PUBLISH, ErrorReply, MessageId, Reply

# --- publishes --------------------------------------------------------------------------------------------------------


def publish(space: BaseKeyspace, command: commands.Publish) -> list[Reply]:
    """Appends a transaction's messages to their channel, and returns one reply per payload."""
    channel, kind, payloads, style = command
    first = append(space, channel, kind, payloads)
    if style == "id" or type(first) is ErrorReply:
        return id_replies([(len(payloads), first)])
    return [tuple.__new__(commands.Receivers, (channel, kind))] * len(payloads)


def publish_once(space: BaseKeyspace, command: commands.PublishOnce) -> Reply:
    """Publishes a message unless its idempotency key was already used. Returns the message's ID in both cases."""
    channel, kind, payload, key = command
    digest = PublishKeys.digest(channel, key)
    now_ms, window_ms = space.steady_ms, space.store.window_for(channel).rule.window_ms
    if (known := space.tables.find_publish(digest, now_ms, window_ms)) is not None:
        return known.to_bytes()
    if isinstance(tables := space.tables, ShardTables) and not (space.entry.is_admitted or tables.has_room_for_keys(1)):
        refusal = _refusal_in_full_table(tables, [channel], now_ms)
        if refusal is not None:
            return refusal
    first = append(space, channel, kind, (payload,))
    if isinstance(first, ErrorReply):
        # A copy, so that the running hash covers the error's current text (see `effect_of`).
        return ErrorReply(first.text)
    space.tables.remember_publish(channel, digest, first, now_ms, window_ms)
    return first.to_bytes()


def publish_run(space: BaseKeyspace, command: commands.PublishRun) -> Deferred:
    """Publishes the messages whose producer sequence numbers are new. The reply has an ID or an error per message."""
    channel, producer, sequence, payloads = command
    is_new = producer not in space.tables.sequences.producers
    if is_new and not space.entry.is_admitted:
        tenants = space.store.accounts.tenants
        if tenants.count > 1 and isinstance(space.tables, ShardTables):
            # Otherwise the app that has filled the table would inherit the room of the other apps' expired producers.
            space.tables.sequences.expire(space.steady_ms - space.store.window_ms_max, space.store.epoch)
            space.tables.recount()
        if refuses_producer(space, channel, producer):
            refusal = refusal_of_producer(space.store, tenants, command)
            return Deferred(partial(id_replies, [(len(payloads), refusal)]), (len(payloads), 0))
    parts: list[tuple[int, MessageId | ErrorReply]] = []
    effect: list[int] = []
    for offset, count, known in space.tables.sequences.split(producer, sequence, len(payloads)):
        if known is None:
            first = append(space, channel, PUBLISH, payloads[offset : offset + count])
            if type(first) is MessageId:
                space.tables.remember_run(channel, producer, sequence + offset, count, first, space.steady_ms)
        else:
            first = known if isinstance(known, MessageId) else replies.FORGOTTEN
        parts.append((count, first))
        effect += (count, first.ms, first.seq) if type(first) is MessageId else (count, 0)
    return Deferred(partial(id_replies, parts), tuple(effect))


def refusal_of_keys(parts: Iterable[object], head: commands.Transaction, space: Keyspace) -> ErrorReply | None:
    """Returns the error for a transaction whose new idempotency keys do not all fit the shard's table.

    A transaction that `ignores_memory` continues one that has taken effect, and is never refused.
    """
    if head.ignores_memory:
        return None
    tables, now_ms = space.tables, space.steady_ms
    channels = {
        PublishKeys.digest(part.channel, part.idempotency_key): part.channel
        for part in parts
        if type(part) is commands.PublishOnce
    }
    new = [
        channel
        for digest, channel in channels.items()
        if tables.find_publish(digest, now_ms, space.store.window_for(channel).rule.window_ms) is None
    ]
    return None if not new or tables.has_room_for_keys(len(new)) else _refusal_in_full_table(tables, new, now_ms)


def _refusal_in_full_table(tables: ShardTables, channels: Sequence[bytes], now_ms: int) -> ErrorReply | None:
    """Returns the error for a new idempotency key on each of these channels, unless their tenants have enough share."""
    counts = Counter(map(tables.store.accounts.tenants.owner_of, channels))
    if (app := tables.without_share_of_keys(counts, now_ms)) is None:
        return None
    tables.kept_keys.refused += len(channels)
    tables.store.refuse(Shortage(app, Lack.IDEMPOTENCY_KEYS))
    return tables.store.refusal


def refuses_producer(space: BaseKeyspace, channel: bytes, producer: bytes) -> bool:
    """True if the producer is new, the shard's table is full, and the channel's tenant has used up its share."""
    store, sequences = space.store, space.tables.sequences
    cut_ms = space.steady_ms - store.window_ms_max
    if space.level < LASTING_PRODUCERS or sequences.has_room_for(producer, cut_ms, store.room):
        return False
    tenants = store.accounts.tenants
    return not sequences.has_share(tenants.owner_of(channel), tenants, store.memory_budget)


def refusal_of_producer(store: BaseStore, tenants: Tenants, run: commands.PublishRun) -> ErrorReply:
    """Records in `store` that a run's producer was refused, and returns the error."""
    store.refuse(Shortage(tenants.owner_of(run.channel), Lack.PRODUCERS))
    return store.refusal


def id_replies(parts: Sequence[tuple[int, MessageId | ErrorReply]]) -> list[Reply]:
    """Returns one reply per message: the message's ID, or an error.

    Each part is (count, first), where `first` is the first of `count` consecutive IDs, or the error for those messages.
    """
    ids: list[Reply] = []
    for count, first in parts:
        if isinstance(first, MessageId):
            ms, seq = first
            ids += [b"%d-%d" % (ms, at) for at in range(seq, seq + count)] if count > 1 else [b"%d-%d" % first]
        else:
            ids += [first] * count
    return ids


# --- subscribers ------------------------------------------------------------------------------------------------------


def open_cursors(space: Keyspace, command: commands.DurableOpen) -> Reply:
    reply = space.tables.cursors.open(command, space.entry.time_ms, space.level, partial(_offset_now, space))
    return _charged(space, reply)


def save_cursors(space: Keyspace, command: commands.DurableSave) -> Reply:
    return _charged(space, space.tables.cursors.save(command, space.entry.time_ms, space.level))


def update_presence(space: Keyspace, command: commands.PresenceUpdate) -> Reply:
    tables = space.tables
    space.work += limits.MEMBER_WORK * (len(command.come) + len(command.gone))
    changes = tables.presence.change(command, space.level, tables.presence_budget, tables.shared_presence_budget)
    hooks = member_hooks(changes)
    space.work += len(hooks)
    tables.queue_hooks(hooks, space.hook_label)
    return _charged(space, changes)


def queue_hooks(space: Keyspace, command: commands.QueueHooks) -> Reply:
    tables = space.tables
    space.work += len(command.hooks)
    tables.queue_hooks(command.hooks, space.hook_label)
    return _charged(space, len(tables.hooks.waiting))


def see_hooks(space: Keyspace, command: commands.HooksSeen) -> Reply:
    tables = space.tables
    space.work += len(command.hooks)
    shared = tables.shared_budget(limits.HOOKS_PART)
    return _charged(space, tables.hooks.add_seen(command, space.level, tables.hooks_budget, space.hook_label, shared))


def count_subscribers(space: Keyspace, command: commands.CountSubscribers) -> Reply:
    tables = space.tables
    space.work += 2 * len(command.counts)
    new = tables.presence.recount(command)
    hooks = [commands.Hook("subscription_count", channel, count_of(count)) for channel, count in new]
    tables.queue_hooks(hooks, space.hook_label)
    return _charged(space, len(new))


def hooks_sent(space: Keyspace, command: commands.HooksSent) -> Reply:
    space.work += 2 * len(command.numbers)
    return _charged(space, space.tables.hooks.remove(command.numbers))


def record_hook_progress(space: Keyspace, command: commands.HooksProgress) -> Reply:
    space.work += 2 * command.rows
    return _charged(space, space.tables.hooks.record_progress(command, space.steady_ms))


def dismiss(space: Keyspace, command: commands.Dismiss) -> Reply:
    """Broadcasts an order to disconnect clients through the log.

    The state does not change, because connections are not replicated. Each node that applies the command checks its own
    clients.
    """
    return 1


def pass_replies(space: Keyspace, command: commands.ScriptReplies) -> Reply:
    """Carries the replies of scripts through the log, and returns their number.

    The state does not change. Each node that applies the command answers its own clients.
    """
    return len(command.replies)


def open_web_client(space: Keyspace, command: commands.WebClientOpen) -> Reply:
    tables = space.tables
    space.work += limits.ROW_WORK
    shared = tables.shared_budget(limits.WEB_OFFSETS_PART)
    reply = tables.web_clients.open(command, space.steady_ms, space.level, tables.web_offsets_budget, shared)
    return _charged(space, reply)


def change_web_offsets(space: Keyspace, command: commands.WebClientLeft | commands.WebClientsLost) -> Reply:
    tables = space.tables
    if isinstance(command, commands.WebClientLeft):
        space.work += limits.ROW_WORK
        shared = tables.shared_budget(limits.WEB_OFFSETS_PART)
        reply = tables.web_clients.leave(command, space.steady_ms, space.level, tables.web_offsets_budget, shared)
        return _charged(space, reply)
    space.work += limits.ROW_WORK * len(command.web_clients)
    return _charged(space, tables.web_clients.lose(command, space.steady_ms))


def admit_web_client(space: Keyspace, command: commands.WebClientAdmitted) -> Reply:
    space.work += limits.ROW_WORK
    return _charged(space, space.tables.web_clients.admit(command))


def advance_web_offsets(space: Keyspace, command: commands.WebClientsAt) -> Reply:
    return _charged(space, space.tables.web_clients.advance(command, space.steady_ms, space.level))


def _charged(space: Keyspace, reply: Reply) -> Reply:
    """Recomputes the memory of the shard's tables after a change to them, and returns `reply` unchanged."""
    space.tables.recount()
    return reply


def _offset_now(space: Keyspace, target: commands.DurableTarget) -> commands.DurableOffset:
    """Returns the offset of a subscriber that has received everything so far.

    A pattern's offset is the previous millisecond, because more messages may still arrive in the current millisecond.
    """
    last_id = max(space.store.last_id(target.name, space.entry.time_ms), space.store.restore_gaps.last)
    return commands.DurableOffset(whole_ms(space.entry.time_ms - 1) if target.space == "pattern" else last_id)
