"""Answers the queries of core/ports/queries.py from a state machine."""

from __future__ import annotations

from collections.abc import Callable
from types import GeneratorType
from typing import Any
from zlib import crc32

from riverbus._native import node_entries
from riverbus.commands import OTHERS
from riverbus.core.model.glob import Glob
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.ports import queries
from riverbus.core.state.channels.history import dropped_until, pieces_from
from riverbus.core.state.keys.key import NO_EXPIRY, CollectionKey
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.scanning import Page

_PARTITION_COST = 4  # an empty one costs as much as examining this many channels


def _subscriber_lag(
    machine: StateMachine, query: queries.SubscriberLag, now_ms: int
) -> tuple[float, float | None] | None:
    """Assumes that messages keep coming at their past rate. At a limit of the rule, each drops the oldest one."""
    if (view := machine.view(query.channel)) is None:
        return None
    channel, cut_ms = view.channel, view.cut_ms
    if (unread := next(pieces_from(channel, *max(query.after.next(), (cut_ms + 1, 0))), None)) is None:
        return None
    if dropped_until(channel, cut_ms) > query.after:
        return max(0, now_ms - query.after.ms) / 1000, 0.0
    late_s = max(0, now_ms - unread.ms) / 1000
    if channel.is_explicit:  # a stream is trimmed by its clients
        return late_s, None
    oldest, rule = next(pieces_from(channel, cut_ms + 1, 0)), machine.store.window_for(query.channel).rule
    covered_s = max(1, now_ms - oldest.ms) / 1000
    ahead_s = (unread.ms - oldest.ms) / 1000  # for so long, older messages are dropped first
    left = [(unread.ms + rule.age_ms - now_ms) / 1000]
    for size, most in ((channel.length, rule.count), (channel.retained_bytes, rule.bytes)):
        if size:
            left.append(ahead_s + max(0, most - size) / size * covered_s)
    return late_s, max(0.0, round(min(left), 1))


def _changed_channels(machine: StateMachine, query: queries.ChangedChannels, _: int) -> queries.Changes:
    page = Page(machine.keyspace, query.start, query.count)
    channels = page.channels(Glob(query.pattern).matches)
    last_ids = [(channel.name, channel.last_id) for channel in channels if channel.last_ms > query.after.ms]
    for number in page.partitions:
        forgotten = machine.forgotten_after(query.after, number)
        last_ids += [each for each in forgotten if page.start <= (number, each[0]) < page.end]
    last_ids = [each for each in last_ids if not each[0].startswith(OTHERS)]  # the logs of streams are no channels
    scanned = len(channels) + 4 * page.cost_us + _PARTITION_COST * len(page.partitions)
    return queries.Changes(last_ids, scanned, page.end, machine.forgotten_until)


def _look_up(machine: StateMachine, query: queries.LookUp, _: int) -> None:
    machine.store.get(query.key)
    machine.stream_view(query.key)


def _long_read(machine: StateMachine, query: queries.LongRead, now_ms: int) -> object:
    command: Any = query.command
    reply = machine.query_in_steps(command, now_ms)
    if type(reply) is GeneratorType and machine.keyspace.store.absent:
        machine.keyspace.find(command.key)  # here a miss can be retried, which it can't in the task's first step
    return reply


def _key_summary(machine: StateMachine, query: queries.KeySummary, _: int) -> queries.StoredKey | None:
    if query.skips_disk and query.key not in machine.keyspace.partitions[crc32(query.key) % PARTITIONS]:
        return None
    if (key := machine.keyspace.see(query.key, machine.time_ms)) is None:
        return None
    length = len(key.items) if isinstance(key, CollectionKey) else 0
    return queries.StoredKey(key.type_name, length, None if key.expire_ms == NO_EXPIRY else key.expire_ms)


ANSWERS: dict[type, Callable[[StateMachine, Any, int], object]] = {
    queries.AppliedIndex: lambda machine, *_: machine.applied_index,
    queries.AppliedTime: lambda machine, *_: machine.time_ms,
    queries.LongRead: _long_read,
    queries.LookUp: _look_up,
    queries.KeyVersion: lambda machine, query, now_ms: machine.version(query.key, now_ms),
    queries.KeySummary: _key_summary,
    queries.KeyBytes: lambda machine, query, now_ms: machine.key_bytes(query.key, now_ms),
    queries.StreamLastId: lambda machine, query, _: machine.last_id(machine.store.log_name(query.key)),
    queries.NodeEntries: lambda machine, it, _: node_entries(machine.store.get(it.key), it.most, it.first_bytes),
    queries.KeyCount: lambda machine, query, _: machine.keyspace.sizes(query.database)[0],
    queries.LatestRules: lambda machine, *_: machine.rules,
    queries.CursorCount: lambda machine, query, _: len(machine.keyspace.cursors.names.get(query.owner, ())),
    queries.ResumePosition: lambda machine, query, _: machine.keyspace.web_clients.offsets.get(query.name),
    queries.PresenceMembers: lambda machine, query, _: machine.keyspace.presence.members(query.channel),
    queries.IsPresenceFull: lambda machine, *_: machine.keyspace.presence.is_full,
    queries.LoggedCounts: lambda machine, *_: machine.keyspace.presence.counted,
    queries.QueuedHooks: lambda machine, query, _: (
        machine.keyspace.hooks.after(query.after),
        machine.keyspace.hooks.dropped,
    ),
    queries.SubscriberLag: _subscriber_lag,
    queries.ChangedChannels: _changed_channels,
}
