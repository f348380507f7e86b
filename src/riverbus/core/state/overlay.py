"""A keyspace that holds copies of a few names. Commands run on it as on a shard's, and change nothing there.

It has none of a shard's tables, so it costs a few microseconds. A copy shares the chunks of its channel, which are
immutable. Plain channels are not trimmed: their messages matter only if a later command makes a stream of them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from functools import cached_property
from typing import Any
from zlib import crc32

from msgspec.structs import replace

from riverbus.commands import APART_PREFIX
from riverbus.core.model.rules import UNLIMITED
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.state.channels.channel import Channel
from riverbus.core.state.channels.ranking import Ranking
from riverbus.core.state.channels.store import Store
from riverbus.core.state.channels.windows import Window
from riverbus.core.state.idempotency.publish_keys import PublishKeys
from riverbus.core.state.idempotency.sequences import Sequences
from riverbus.core.state.keys.expiries import Expiries
from riverbus.core.state.keys.key import StreamKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.keys.lifetime import make_implicit
from riverbus.messages import MessageId

Parts = frozenset[bytes | str]  # of a stream; bytes are the name of a group
ENTRIES: Parts = frozenset({"entries"})
WHOLE: Parts = ENTRIES | {"all groups and producers"}
_EPOCH = -1  # no shard has it, so whatever a copy shares with its original is copied before it changes


class _Channels(Store):
    ranking = Ranking([])  # never built
    snapshot = mixed = None
    memory_max = due_ms = UNLIMITED
    flushes = hidden = disk_refusals = 0
    may_have_apart = False

    def __init__(self, real: Store) -> None:
        self.sources: dict[bytes, Store] = {}  # by borrowed name
        self.partitions, self.database_flushes = [{}], {}
        self.epoch, self.applies_rules = _EPOCH, False
        self.level, self.restore_gaps, self.window_ms_max = real.level, real.restore_gaps, real.window_ms_max
        self.archive, self.stored_max = real.catalog.archive, real.stored_max and UNLIMITED

    def window_for(self, name: bytes) -> Window:
        return self.sources[name].window_for(name)

    def last_id(self, name: bytes, time_ms: int) -> MessageId:
        return Store.last_id(self.sources[name] if self.get(name) is None else self, name, time_ms)

    def create(self, name: bytes, time_ms: int, on_disk: bool = False) -> Channel:
        window, last = self.window_for(name), self.sources[name].last_id(name, time_ms)
        channel = self.partitions[0].setdefault(name, Channel(time_ms, name, window, window, _EPOCH, last))
        return self.to_disk(channel) if on_disk else channel

    def to_disk(self, old: Channel) -> Channel:
        old.set_archive(self.archive)
        old.wipes, old.home = self.wipes, None
        self.stored_bytes += old.stored()
        return old

    def to_memory(self, channel: Channel) -> None:
        self.stored_bytes -= channel.stored()
        channel.set_archive(None)

    def disk_cut_ms(self, name: bytes, time_ms: int) -> int:
        return self.sources[name].disk_cut_ms(name, time_ms)

    def on_freed(self, hidden: Channel) -> None:
        """There is no catalog."""

    def enqueue(self, channel: Channel, window: Window) -> None:
        """The windows are the shard's, and must not get copies."""

    def forget_messages(self) -> None:
        self.wipes += 1
        for channel in self.partitions[0].values():
            channel.rule = Window(channel.rule.rule, 0)
            channel.rule.is_retired, channel.rule.cut_ms = True, UNLIMITED


class Overlay(Keyspace):
    """Memory has no limit, unless one is set in `store`."""

    store: _Channels
    partitions: Any
    forgotten: Any
    index = 1
    is_admitted = wants_events = False
    is_small = True
    freeable: Iterator[int] = iter(())  # memory of keys that are flushed and not copied, counted when a write needs it
    expired = work = digest = cataloged = _other_bytes = 0
    publish_keys: Any = cached_property(lambda _: PublishKeys())
    sequences: Any = cached_property(lambda _: Sequences())

    def __init__(self, real: Keyspace) -> None:
        self.store = _Channels(real.store)
        self.time_ms = real.time_ms
        self.partitions, self.forgotten, self.others = defaultdict(dict), {}, {}
        self.flushed, self.changes = [], []
        self.count = self.bytes = 0
        self._expiries = Expiries()

    def borrow(self, name: bytes, real: Keyspace, parts: Parts = WHOLE) -> None:
        """Copies a key with its channel, but of a stream only these parts."""
        store = self.store
        store.sources[name] = real.store
        key = real.find(name)
        if isinstance(key, StreamKey) and not parts >= WHOLE:
            key = replace(key, groups={group: key.groups[group].frozen() for group in key.groups.keys() & parts})
        elif key is not None:
            key = key.frozen()
        logs = [name]
        if real.store.may_have_apart:
            logs.append(APART_PREFIX + name)
            store.may_have_apart, store.sources[logs[-1]] = True, real.store
        for channel in filter(None, map(real.store.get, logs)):
            if channel.is_explicit and isinstance(key, StreamKey) and not parts >= ENTRIES:
                copy = Channel(channel.queued, channel.name, channel.rule, None, _EPOCH, channel.last_id)
                if channel.is_on_disk:
                    store.to_disk(copy)
            else:
                copy = channel.frozen()
                copy.rule, copy.home, copy.epoch = store.window_for(channel.name), None, _EPOCH
                copy.wipes = store.wipes if channel.wipes == real.store.wipes else UNLIMITED
            store.partitions[0][channel.name] = copy
            if channel.is_explicit and isinstance(key, StreamKey):
                key.flushes, copy.stream, copy.is_explicit = 0, key, True
            elif real.store.is_deleted(channel):
                copy.stream = channel.stream
                make_implicit(store, copy, self.time_ms)
        if key is not None:
            key.epoch = _EPOCH
            self.adopt(key)

    def _reclaim(self, memory: int) -> bool:
        for freed in self.freeable:
            self.store.explicit_bytes -= freed
            if self.store.explicit_bytes + memory <= self.store.memory_max:
                return True
        return False

    def _file_on_disk(self, key: StreamKey, is_there: bool) -> None:
        """There is no catalog, so all keys are in partitions."""
        if key.is_cataloged and is_there:
            self.partitions[crc32(key.name) % PARTITIONS][key.name] = key
        elif key.is_cataloged:
            del self.partitions[crc32(key.name) % PARTITIONS][key.name]

    def flush(self) -> None:
        self.partitions = list(self.partitions.values())
        super().flush()
        self.partitions = defaultdict(dict)
