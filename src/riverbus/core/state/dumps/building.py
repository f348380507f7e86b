"""Builds a value from the parts of a RESTORE command (commands/dumps.py), without touching any keyspace.

Each value is built more than once. The client's node builds the value first, so that an invalid value is rejected
before it reaches the log. Each replica builds the value again before changing any state. Both apply the same validation
rules, so changing a rule requires a new format version.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from itertools import chain
from math import isnan
from typing import Any

from msgspec.msgpack import Decoder

from riverbus import commands, limits
from riverbus._native import Channel, PendingEntry, most_fields
from riverbus.commands.bounds import Value
from riverbus.core.model.rdb.payloads import Damaged, Unsupported, require
from riverbus.core.model.rules import ChannelRule
from riverbus.core.state.channels.windows import Window
from riverbus.core.state.idempotency.keys import Producers, Used
from riverbus.core.state.keys.key import (
    NOBODY,
    CollectionKey,
    Consumer,
    Group,
    HashKey,
    ListKey,
    SetKey,
    SortedSetKey,
    StreamKey,
    StringKey,
    new_pending,
)
from riverbus.core.state.streams.groups import estimate_read
from riverbus.costs import RESTORED_ELEMENT_US
from riverbus.messages import ID_MIN, XADD, MessageId

_STRINGS = Decoder(tuple[Value, ...])
_COLLECTIONS: dict[str, tuple[type[CollectionKey], Decoder[Any]]] = {
    "list": (ListKey, _STRINGS),
    "set": (SetKey, _STRINGS),
    "hash": (HashKey, Decoder(list[tuple[Value, Value]])),
    "zset": (SortedSetKey, Decoder(list[tuple[Value, float]])),
}
_RECORDS = Decoder(list[commands.StreamRecord])
_UNUSED_WINDOW = Window(ChannelRule("*"), 0)  # a channel needs one, also outside a store


class Builder(ABC):
    """Takes the parts of a value in order. Its methods raise ValueError if they don't make one."""

    def add(self, part: bytes) -> int:
        """Adds the items of a part, and returns the cost."""
        return self._add_items(part) + limits.WORK_US * len(part) // limits.COPIED_BYTES_OF_WRITE

    @abstractmethod
    def _add_items(self, part: bytes) -> int:
        """Adds the items of a part, and returns the cost that their number causes."""

    @abstractmethod
    def finish(self) -> None:
        """Checks that the value is complete."""


class StringBuilder(Builder):
    def __init__(self, name: bytes) -> None:
        self.key = StringKey(name, 0, 0, b"")
        self._part_count = 0

    def _add_items(self, part: bytes) -> int:
        [self.key.first] = _STRINGS.decode(part)
        self._part_count += 1
        return RESTORED_ELEMENT_US

    def finish(self) -> None:
        require(self._part_count == 1, "a string must have one part")


class CollectionBuilder(Builder):
    def __init__(self, name: bytes, kind: commands.ValueKind) -> None:
        key_type, self._decoder = _COLLECTIONS[kind]
        self.key = key_type(name, 0, 0, key_type.new_items())

    def _add_items(self, part: bytes) -> int:
        key = self.key
        elements = self._decoder.decode(part)
        expected_length = len(key.items) + len(elements)
        if isinstance(key, SortedSetKey):
            require(not any(isnan(score) for _, score in elements), "a score must be a number")
        if isinstance(key, ListKey):
            key.items.push(elements, False)
        elif isinstance(key, SetKey):
            key.items.add(elements)
        else:
            key.items.update(tuple(chain.from_iterable(elements)))
        require(len(key.items) == expected_length, "members and fields must be distinct")
        return RESTORED_ELEMENT_US * len(elements)

    def finish(self) -> None:
        require(self.key.items, "a collection must have an element")
        self.key.charged = self.key.items.memory


def value_builder(name: bytes, kind: commands.ValueKind) -> StringBuilder | CollectionBuilder:
    return StringBuilder(name) if kind == "string" else CollectionBuilder(name, kind)


class StreamBuilder(Builder):
    """Builds the `key` and the `channel` of a stream. The key's `memory` is only that of its groups and producers."""

    def __init__(self, name: bytes, now_ms: int) -> None:
        self.key = StreamKey(name, 0, 0, 0, {}, Producers(), 0)
        self.channel = Channel(0, name, _UNUSED_WINDOW, None, 0, ID_MIN)
        self._now_ms = now_ms
        self._used_ms = 0
        self._has_totals = False
        self._group: _GroupBuilder | None = None

    def _add_items(self, part: bytes) -> int:
        records = _RECORDS.decode(part)
        for record in records:
            if isinstance(record, commands.DumpedEntry):
                self._add_entry(record)
            elif isinstance(record, commands.DumpedTotals):
                self._set_totals(record)
            elif isinstance(record, commands.DumpedGroup):
                self._begin_group(record)
            elif isinstance(record, commands.WindowRecord):
                self._add_to_window(record)
            elif self._group is None:
                raise Damaged("consumers and pending entries must have a group")
            else:
                self._group.add(record)
        return limits.WORK_US * len(records)

    def finish(self) -> None:
        require(self._has_totals, "a stream must have its totals")
        self._end_group()
        self.key.memory += self.key.producers.memory

    def _add_entry(self, entry: commands.DumpedEntry) -> None:
        require(entry.id > self.channel.last_id, "the ids of entries must rise")
        most_fields((entry.body,))  # raises for a damaged body
        size = len(entry.body)
        self.channel.append(entry.id, XADD, 1, size, size.to_bytes(4, "little") + entry.body)

    def _set_totals(self, totals: commands.DumpedTotals) -> None:
        channel = self.channel
        require(channel.length == totals.length <= totals.added, "a stream must have its stated length")
        require(totals.last_id >= max(channel.last_id, totals.max_deleted), "the last id must be the highest")
        channel.last_ms, channel.last_seq = totals.last_id
        channel.added = totals.added
        self.key.max_deleted = totals.max_deleted
        self._has_totals = True

    def _begin_group(self, record: commands.DumpedGroup) -> None:
        self._end_group()
        groups = self.key.groups
        require(record.name not in groups, "groups must be distinct")
        if record.entries_read is None:
            entries_read = estimate_read(self.key, self.channel, record.last_id)
        else:
            entries_read = min(record.entries_read, self.channel.added)
        groups[record.name] = Group(record.name, record.last_id, entries_read, {}, {}, 0, new_pending())
        _check_count(len(groups), limits.GROUPS_PER_STREAM_MAX, "groups")
        self._group = _GroupBuilder(groups[record.name])

    def _end_group(self) -> None:
        if self._group is not None:
            self.key.memory += self._group.finished().memory

    def _add_to_window(self, record: commands.WindowRecord) -> None:
        producers = self.key.producers
        if isinstance(record, commands.DumpedWindow):
            producers.configure(record.duration_s, record.size)
        elif isinstance(record, commands.DumpedWindowTotals):
            producers.added = record.added
            producers.duplicates = record.duplicates
        else:
            # The format has only the time in the id. It must not fall, since producers are forgotten in their order.
            self._used_ms = max(self._used_ms, min(record.id.ms, self._now_ms))
            producer = producers.put(record.producer, record.idempotent_id, Used(self._used_ms, *record.id))
            require(len(producer.used) <= producers.size, "a producer's ids must fit the window")
            _check_count(len(producers.by_name), limits.IDMP_PRODUCERS_MAX, "producers")


class _GroupBuilder:
    """Fills a group. Until a pending entry has its owner, it has NOBODY and a time that is not negative."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._consumer: Consumer | None = None

    def add(self, record: commands.GroupRecord) -> None:
        pending = self._group.pending
        if isinstance(record, commands.DumpedDelivery):
            require(record.id > pending.last_id, "the ids of pending entries must rise")
            pending.put(PendingEntry(record.id, record.time_ms, record.deliveries, NOBODY))
        elif isinstance(record, commands.DumpedConsumer):
            self._add_consumer(record)
        elif isinstance(record, commands.DumpedNacked):
            self._group.nobody.seen_ms += 1
            self._give(record.id, self._group.nobody)
        else:
            self._give(record.id, self._consumer)

    def finished(self) -> Group:
        owned = sum(owner.pending for owner in self._group.numbers.values())
        require(owned == self._group.pending.length, "each pending entry must have an owner")
        return self._group

    def _add_consumer(self, record: commands.DumpedConsumer) -> None:
        group = self._group
        require(record.name not in group.consumers, "consumers must be distinct")
        consumer = self._consumer = Consumer(record.name, group.next_number, record.seen_ms)
        if record.active_ms is not None:
            consumer.active_ms = record.active_ms
        group.consumers[consumer.name] = group.numbers[consumer.number] = consumer
        group.next_number += 1
        _check_count(len(group.consumers), limits.CONSUMERS_PER_GROUP_MAX, "consumers in a group")

    def _give(self, id_: MessageId, owner: Consumer | None) -> None:
        entry = self._group.pending.find(id_)
        if entry is None or owner is None:
            raise Damaged("a consumer's entry must be pending in its group")
        require(entry.consumer == NOBODY and entry.time_ms >= 0, "a pending entry must have only one owner")
        time_ms = owner.seen_ms if owner.number == NOBODY else entry.time_ms
        self._group.pending.put(PendingEntry(id_, time_ms, entry.deliveries, owner.number))
        owner.pending += 1


def _check_count(count: int, most: int, what: str) -> None:
    if count > most:
        raise Unsupported(f"a stream must have at most {most} {what}, but it has more")
