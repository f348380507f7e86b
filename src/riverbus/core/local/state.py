"""Serves client sessions from this node's state machines: queries, history reads, and the view of rules and users."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain
from math import inf
from types import GeneratorType
from typing import Any
from zlib import crc32

from riverbus.commands import APART_PREFIX, OTHERS, Reach, keys_of
from riverbus.core.access.users import USERS_SHARD
from riverbus.core.loop.cold_reads import waiting_for
from riverbus.core.loop.steps import Made, Task
from riverbus.core.model.glob import Glob
from riverbus.core.model.known_scripts import SCRIPTS_SHARD
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.ports import queries
from riverbus.core.ports.interfaces import ReadResult
from riverbus.core.ports.view import ClusterView
from riverbus.core.sessions.registry import Registry
from riverbus.core.state.channels.history import dropped_until, pieces_from
from riverbus.core.state.history_pages import read_history_page
from riverbus.core.state.keys import mixed_logs
from riverbus.core.state.keys.key import NO_EXPIRY, CollectionKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.keys.uses import KeyUses
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.scanning import Page
from riverbus.core.state.streams.http_reads import read_page
from riverbus.core.state.streams.inspection import unread_entries
from riverbus.limits import SCAN_NAMES_PER_STEP
from riverbus.messages import ID_MAX, ID_MIN, Message, MessageId, is_time
from riverbus.messages.history_pages import HistoryPage, HistoryQuery


class LocalState:
    """Answers queries and reads of history from this node's state machines. It implements `History`."""

    def __init__(
        self,
        shards: int,
        shard_of: Callable[[bytes], int],
        time_ms: Callable[[int], int],
        next_time_us: Callable[[], int],
        has_seen: Callable[[int, int], bool],
    ) -> None:
        self.time_ms = time_ms  # of a shard
        self.next_time_us = next_time_us
        self._has_seen = has_seen  # a time of a shard
        self.machines: list[StateMachine] = []
        self.shard_of = shard_of
        self.uses = KeyUses()
        self.view = ClusterView(shards, shard_of)

    def attach(self, machines: list[StateMachine]) -> None:
        """Sets the shards' state machines, and copies their levels, rules and tables to the view that sessions read.

        Call it at the start, and when one is replaced.
        """
        self.machines = machines
        self.uses.known_since = inf  # until the next tick
        for shard in self.view.shards:
            machines[shard].keyspace.uses = self.uses
            self.push_view(shard)

    def push_view(self, shard: int) -> None:
        """Copies a shard's level, rules and cluster-wide tables to the view that sessions read.

        Call it after an entry that changes the view, before any session hears of that entry.
        """
        view, keyspace = self.view, self.machines[shard].keyspace
        view.levels[shard] = keyspace.store.level
        view.level = min(view.levels)
        if keyspace.store.rules is not view.rules[shard]:
            view.set_rules(shard, keyspace.store.rules)
        if shard == USERS_SHARD:
            view.users = keyspace.tables.users
            view.settings = keyspace.tables.settings
            view.revocations = keyspace.tables.revocations
            view.apps = keyspace.tables.apps
        if shard == SCRIPTS_SHARD:
            view.scripts = keyspace.tables.scripts

    def query(self, shard: int, query: Any) -> Any:
        return ANSWERS.get(type(query), StateMachine.query)(self.machines[shard], query, self.time_ms(shard))

    def read_after(self, channel: bytes, after: MessageId, bytes_max: int, kinds: int) -> ReadResult:
        return self.machines[self.shard_of(channel)].read_after(channel, after, None, bytes_max, kinds)

    def newest(self, channel: bytes, count: int) -> list[Message]:
        return self.machines[self.shard_of(channel)].range(channel, ID_MIN, ID_MAX, count, reverse=True)

    def page(self, channel: bytes, query: HistoryQuery) -> Task[HistoryPage]:
        return read_history_page(lambda: self.machines[self.shard_of(channel)], channel, query)

    def last_id(self, channel: bytes) -> MessageId:
        return self.machines[self.shard_of(channel)].last_id(channel)

    def end(self, channel: bytes) -> MessageId:
        return self.machines[self.shard_of(channel)].end(channel)

    def is_unknown(self, channel: bytes, id_: MessageId) -> bool:
        shard = self.shard_of(channel)
        return not self._has_seen(shard, id_.ms) if is_time(id_) else self.machines[shard].is_unknown(channel, id_)

    def is_stream(self, channel: bytes, of_xadd: bool) -> bool:
        machine = self.machines[self.shard_of(channel)]
        try:
            return machine.is_xadd_stream(channel) if of_xadd else machine.is_stream(channel)
        except OSError:
            return True  # which takes more rights

    def is_mixed(self, name: bytes, reach: Reach) -> bool | None:
        machine = self.machines[self.shard_of(name)]
        return mixed_logs.is_mixed(machine.keyspace, name, reach, machine.time_ms)

    def invariants(self) -> None:
        view, first = self.view, self.machines[USERS_SHARD].keyspace.tables
        assert view.levels == [machine.level for machine in self.machines]
        assert view.rules == [machine.keyspace.store.rules for machine in self.machines]
        assert (view.users, view.settings, view.revocations) == (first.users, first.settings, first.revocations)
        assert view.apps is first.apps
        assert view.scripts is self.machines[SCRIPTS_SHARD].keyspace.tables.scripts


def machine_of(registry: Registry, name: bytes) -> StateMachine:
    """Returns the state machine of a name's shard, for rehearsals and scans. The process must have replicas."""
    assert isinstance(registry.replicas, LocalState)
    return registry.replicas.machines[registry.replicas.shard_of(name)]


def keyspaces_by_name(registry: Registry) -> Callable[[bytes], Keyspace]:
    """Returns a function from a name to the keyspace of its shard. The process must have replicas."""
    state = registry.replicas
    assert isinstance(state, LocalState)
    return lambda name: state.machines[state.shard_of(name)].keyspace


def machines_of(registry: Registry) -> list[StateMachine]:
    """Returns the state machines of all shards. The process must have replicas."""
    assert isinstance(registry.replicas, LocalState)
    return registry.replicas.machines


def between_entries(registry: Registry, steps: Task[Made]) -> Task[Made]:
    """Runs a task whose steps can't be repeated. Before each, it waits until no shard is halfway through an entry."""
    while True:
        while gates := [machine.store.gate for machine in machines_of(registry) if machine.store.is_midway]:
            yield from waiting_for(gates[0])
        try:
            cost = next(steps)
        except StopIteration as end:
            made: Made = end.value
            return made
        yield cost


def keyspace_of(registry: Registry, shard: int) -> Keyspace:
    return machines_of(registry)[shard].keyspace


def next_time_us(registry: Registry) -> int:
    """Returns the time for the command TIME, which is later at each call."""
    assert isinstance(registry.replicas, LocalState)
    return registry.replicas.next_time_us()


def read_time_ms(registry: Registry, shard: int) -> int:
    """Returns the time that decides which keys have expired for a read."""
    return max(registry.backend.time_ms(shard), machines_of(registry)[shard].time_ms)


def report_replacement(registry: Registry, shard: int, old: StateMachine, new: StateMachine) -> None:
    """Notifies sessions of the messages that a snapshot brought. It blocks: no later entry may be delivered first."""
    registry.durable.is_state_ahead = True
    known = max(ID_MIN, MessageId(old.time_ms, 0).previous())  # every message published since then has a higher id
    # If a channel's messages came and grew too old meanwhile, only its last id is left: that is a gap.
    names = [name for name, _ in new.forgotten_after(known)]
    if new.forgotten_until > known:
        names += registry.on_channels_forgotten(shard, known, new.forgotten_until)
    missed: dict[bytes, MessageId] = {}
    try:
        forgotten = [(name, new.last_id(name)) for name in names if _is_received(registry, name)]
        for name, last_id in chain(_subscribed(registry, shard, old, new), forgotten):
            if last_id > (after := old.last_id(name)):
                missed[name] = after
    except OSError as error:
        for session in [*registry.by_id.values(), *registry.web_clients.values()]:
            if session.is_subscriber:
                session.on_unreadable(registry.reads.report(error))
    had_events = bool(registry.settings.event_flags)
    registry.on_state_replaced(shard, missed)
    if had_events or registry.settings.event_flags:
        registry.fanout.on_events_lost()


def _is_received(registry: Registry, name: bytes) -> bool:
    """True if the name is a channel whose messages a subscriber of this node gets."""
    return not name.startswith(OTHERS) and any(registry.fanout.receiving((name,)))  # logs of streams are no channels


def _subscribed(
    registry: Registry, shard: int, old: StateMachine, new: StateMachine
) -> Iterator[tuple[bytes, MessageId]]:
    """Yields the channels that have state and a subscriber, with their last ids. Only patterns need a scan."""
    fanout, is_received = registry.fanout, partial(_is_received, registry)
    if not fanout.patterns():
        for name in filter(is_received, [*fanout.names(shard=False), *fanout.names(shard=True)]):
            if registry.backend.shard_of(name) == shard and new.store.get(name) is not None:
                yield name, new.last_id(name)
        return
    store, position = new.keyspace.store, (0, b"")
    if new.applied_index < old.applied_index:  # a rewind: the old state had seen all that the new one has on disk
        names = [name for table in (*store.partitions, *(store.resident or ())) for name in table if table[name]]
        yield from ((name, new.last_id(name)) for name in filter(is_received, names))
        return
    while position[0] < PARTITIONS:
        page = Page.of_about(new.keyspace, position, SCAN_NAMES_PER_STEP)
        for channel in page.channels(is_received):
            if is_received(name := channel.name):
                yield name, new.last_id(name) if store.is_deleted(channel) else channel.last_id
        old.catalog.evict(0, SCAN_NAMES_PER_STEP)  # what the comparison has loaded
        position = page.end


# --- the answers to the queries of core/ports/queries.py --------------------------------------------------------------


_PARTITION_COST = 4  # an empty one costs as much as examining this many channels
# A channel counts as idle once it has received nothing for this many of its mean intervals, and for at least this long.
_IDLE_INTERVALS, _IDLE_MS_MIN = 10, 2000


def _subscriber_lag(
    machine: StateMachine, query: queries.SubscriberLag, now_ms: int
) -> tuple[float, float | None] | None:
    """Returns how many seconds a subscriber is behind, and in how many it loses messages. None if it keeps up.

    It assumes that messages keep coming at their past rate. At a limit of the rule, each drops the oldest one.
    A channel that has become idle, as after a burst, loses messages only to the age limit.
    """
    if (view := machine.view(query.channel)) is None:
        return None
    channel = view.channel
    cut_ms = view.cut_ms
    first_kept = (cut_ms + 1, 0)
    first_wanted = max(query.after.next(), first_kept)
    unread = next(pieces_from(channel, *first_wanted), None)
    if unread is None:
        return None
    has_lost_messages = dropped_until(channel, cut_ms) > query.after
    if has_lost_messages:
        return max(0, now_ms - query.after.ms) / 1000, 0.0
    late_s = max(0, now_ms - unread.ms) / 1000
    if channel.is_explicit:  # a stream is trimmed by its clients
        return late_s, None

    oldest = next(pieces_from(channel, *first_kept))
    rule = machine.store.window_for(query.channel).rule
    covered_s = max(1, now_ms - oldest.ms) / 1000
    ahead_s = (unread.ms - oldest.ms) / 1000  # for so long, older messages are dropped first
    left_s = (unread.ms + rule.age_ms - now_ms) / 1000
    interval_ms = (channel.last_ms - oldest.ms) / max(1, channel.length - 1)
    is_idle = now_ms - channel.last_ms > max(_IDLE_MS_MIN, _IDLE_INTERVALS * interval_ms)
    for size, limit in ((channel.length, rule.count), (channel.retained_bytes, rule.bytes)):
        if size and not is_idle:
            until_full_s = max(0, limit - size) / size * covered_s
            left_s = min(left_s, ahead_s + until_full_s)
    return late_s, max(0.0, round(left_s, 1))


def _changed_channels(machine: StateMachine, query: queries.ChangedChannels, _: int) -> queries.Changes:
    """Scans one page of a shard for channels that got messages after an id, also forgotten ones."""
    page = Page.of_about(machine.keyspace, query.start, query.count)
    channels = page.channels(Glob(query.pattern).matches)
    last_ids = [(channel.name, channel.last_id) for channel in channels if channel.last_ms > query.after.ms]
    for number in page.partitions:
        forgotten = machine.forgotten_after(query.after, number)
        last_ids += [each for each in forgotten if page.start <= (number, each[0]) < page.end]
    last_ids = [each for each in last_ids if not each[0].startswith(OTHERS)]  # the logs of streams are no channels
    scanned = len(channels) + 4 * page.cost_us + _PARTITION_COST * len(page.partitions)
    return queries.Changes(last_ids, scanned, page.end, machine.forgotten_until)


def _look_up(machine: StateMachine, query: queries.LookUp, _: int) -> object:
    """Brings all records that a name may stand for into memory, and returns what holds them there."""
    machine.store.get(query.key)
    machine.stream_view(query.key)
    names = (query.key, APART_PREFIX + query.key) if machine.store.may_have_apart else (query.key,)
    return list(map(machine.catalog.hold_for_read, names))


def _long_read(machine: StateMachine, query: queries.LongRead, now_ms: int) -> object:
    """Starts a read that may take several turns. Returns its reply, or a task that makes it."""
    command: Any = query.command
    reply = machine.query_in_steps(command, now_ms)
    if type(reply) is GeneratorType and (machine.store.absent or machine.store.is_midway):
        for name in keys_of(command):
            machine.keyspace.find(name)  # here a miss can be retried, which it can't in the task's first step
    return reply


def _key_summary(machine: StateMachine, query: queries.KeySummary, _: int) -> queries.StoredKey | None:
    """Returns a key's type, length and expiry, or None if there is no such key.

    Blocked pops that can't wait get a hint from a half-applied entry. The log decides what they take.
    """
    key = machine.keyspace.partitions[crc32(query.key) % PARTITIONS].get(query.key)
    is_hint = machine.store.is_midway and machine.store.volume.may_block
    if not is_hint and (key is not None or not query.skips_disk):
        key = machine.keyspace.see(query.key, machine.time_ms)
    if key is None:
        return None
    length = len(key.items) if isinstance(key, CollectionKey) else 0
    return queries.StoredKey(key.type_name, length, None if key.expire_ms == NO_EXPIRY else key.expire_ms)


def _unread_entries(machine: StateMachine, query: queries.UnreadEntries, now_ms: int) -> int | None:
    """Its caller cannot wait for the rest of a half-applied entry, so it then leaves the decision to the log."""
    return None if machine.store.is_midway else unread_entries(machine.keyspace, query.key, query.group, now_ms)


def _lease_holders(machine: StateMachine, query: queries.LeaseHolders, _: int) -> tuple[int, dict[bytes, bytes]]:
    lease = machine.keyspace.leases.get(query.lease)
    return (0, {}) if lease is None else (lease.news_index, lease.writers)


def _about_hook_queue(machine: StateMachine, _: queries.AboutHookQueue, now_ms: int) -> queries.HookQueueFacts:
    hooks, steady_ms = machine.keyspace.tables.hooks, now_ms - machine.store.clock.jumped_ms
    return queries.HookQueueFacts(machine.level, steady_ms, hooks.first_report_ms, hooks.outages)


ANSWERS: dict[type, Callable[[StateMachine, Any, int], object]] = {
    queries.AppliedIndex: lambda machine, *_: machine.applied_index,
    queries.AppliedTime: lambda machine, *_: machine.time_ms,
    queries.LongRead: _long_read,
    queries.LookUp: _look_up,
    queries.KeyVersion: lambda machine, query, now_ms: machine.version(query.key, now_ms),
    queries.KeyHasChanged: lambda machine, query, now_ms: machine.has_changed(query.key, query.version, now_ms),
    queries.KeySummary: _key_summary,
    queries.StreamLastId: lambda machine, query, _: machine.last_id(machine.store.log_name(query.key)),
    queries.UnreadEntries: _unread_entries,
    queries.ReadStream: lambda machine, it, now_ms: read_page(machine.keyspace, it, max(now_ms, machine.time_ms)),
    queries.LeaseHolders: _lease_holders,
    queries.KeyCount: lambda machine, query, _: machine.key_count_of(query.database),
    queries.LatestRules: lambda machine, *_: machine.rules,
    queries.CursorCount: lambda machine, query, _: len(machine.keyspace.tables.cursors.names.get(query.owner, ())),
    queries.ResumePosition: lambda machine, query, _: machine.keyspace.tables.web_clients.offsets.find(query.name),
    queries.PresenceMembers: lambda machine, query, _: machine.keyspace.tables.presence.members(query.channel),
    queries.IsPresenceFull: lambda machine, *_: machine.keyspace.tables.is_presence_full,
    queries.CountedChannels: lambda machine, query, _: machine.keyspace.tables.presence.counted.names(
        query.start, query.stop
    ),
    queries.LoggedCounts: lambda machine, *_: machine.keyspace.tables.presence.counted,
    queries.QueuedHooks: lambda machine, query, _: (
        machine.keyspace.tables.hooks.after(query.after, query.most),
        machine.keyspace.tables.hooks.dropped,
    ),
    queries.HooksByNumber: lambda machine, query, _: machine.keyspace.tables.hooks.find(query.numbers),
    queries.HookProgress: lambda machine, query, _: machine.keyspace.tables.hooks.progress_of(query.numbers),
    queries.AboutHookQueue: _about_hook_queue,
    queries.EvictedHooks: lambda machine, query, _: machine.keyspace.tables.hooks.last_evicted(query.count),
    queries.SubscriberLag: _subscriber_lag,
    queries.ChangedChannels: _changed_channels,
}
