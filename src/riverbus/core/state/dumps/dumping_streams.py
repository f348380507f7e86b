"""Encodes a stream for DUMP, in the format that core/model/rdb/streams.py describes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from heapq import merge
from typing import TypeAlias

from riverbus import limits
from riverbus._native import Channel
from riverbus.core.loop.steps import slices, whole
from riverbus.core.model.rdb.packed import UNPORTABLE_LENGTHS
from riverbus.core.model.rdb.payloads import ValueType, encode_length, encode_string
from riverbus.core.model.rdb.streams import RAW_ID, STREAM_VERSIONS, TIME, encode_node
from riverbus.core.state.channels.history import View
from riverbus.core.state.entries import message_fields
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import NOBODY, UNKNOWN, Consumer, Group, StreamKey
from riverbus.core.state.streams.groups import estimate_read
from riverbus.costs import DUMPED_PENDING_US
from riverbus.messages import ID_MAX, ID_MIN, SEQ_MAX, MessageId

_Pieces: TypeAlias = Iterator[bytes | int]  # a number is the cost of a step, or a fetch from the disk

_NODE_BYTES = 4096  # Redis' default of stream-node-max-bytes
_UNPORTABLE_VERSION = 14  # older servers then refuse the payload, where some would store a node that they can't read
_DEFAULT_WINDOW = limits.IDMP_DURATION_S_DEFAULT, limits.IDMP_SIZE_DEFAULT


class StreamDump:
    """A stream as it was when DUMP began."""

    def __init__(self, space: BaseKeyspace, key: StreamKey, now_ms: int) -> None:
        channel = space.store.get(key.log_name)
        assert channel is not None
        self._key = key.frozen()
        for group in self._key.groups.values():
            whole(group.move_times(-space.store.clock.ahead_ms))  # the payload has times of day
        self._channel = channel.frozen()
        self._first_id = channel.first_id
        self._volume = space.store.volume
        self._form = _oldest_form(key, channel, now_ms)
        self._now_ms = now_ms
        self._node_count = 0
        self.version = STREAM_VERSIONS[self._form]

    def head(self) -> bytes:
        """Returns what comes before the pieces. Like `version`, it is known only after them."""
        return self._form.to_bytes(1) + encode_length(self._node_count)

    def pieces(self) -> _Pieces:
        key = self._key
        channel = self._channel
        yield from self._nodes()
        yield _numbers(channel.length, *channel.last_id)
        if self._form >= ValueType.STREAM_WITH_COUNTS:
            yield _numbers(*self._first_id, *key.max_deleted, channel.added)
        yield _numbers(len(key.groups))
        for name in sorted(key.groups):
            yield from self._group(key.groups[name])
        if self._form >= ValueType.STREAM_WITH_PRODUCERS:
            yield from self._producers()

    def _nodes(self) -> _Pieces:
        """Yields the entries as nodes. Neither these nor the costs depend on the reads, which differ among replicas."""
        entries: list[tuple[MessageId, list[bytes]]] = []
        size = 0
        left = self._channel.length
        for read in View(self._channel, -1).pages(self._volume, ID_MIN, ID_MAX, SEQ_MAX, False):
            if isinstance(read, int):
                yield read
                continue
            for id_, kind, body in read:
                fields = message_fields(kind, body)
                if not UNPORTABLE_LENGTHS.isdisjoint(map(len, fields)):
                    self.version = _UNPORTABLE_VERSION
                entries.append((id_, fields))
                size += len(body)
                left -= 1
                is_full = size >= _NODE_BYTES or len(entries) == limits.STREAM_NODE_ENTRIES
                if is_full or not left:
                    self._node_count += 1
                    yield encode_node(entries)
                    yield sum(limits.WORK_US + len(fields) for _, fields in entries)
                    entries = []
                    size = 0

    def _group(self, group: Group) -> _Pieces:
        yield encode_string(group.name) + _numbers(*group.last_id)
        if self._form >= ValueType.STREAM_WITH_COUNTS:
            yield _numbers(group.entries_read & SEQ_MAX)
        yield _numbers(group.pending.length)
        raw_ids: defaultdict[int, bytearray] = defaultdict(bytearray)  # by consumer
        for some in slices(group.pending.entries(ID_MIN, ID_MAX)):
            rows = []
            for entry in some:
                raw_id = RAW_ID.pack(*entry.id)
                raw_ids[entry.consumer] += raw_id
                rows.append(raw_id + TIME.pack(max(0, entry.time_ms)) + encode_length(entry.deliveries))
            yield b"".join(rows)
            yield DUMPED_PENDING_US * len(some)
        yield _numbers(len(group.consumers))
        for name in sorted(group.consumers):
            consumer = group.consumers[name]
            yield self._consumer_head(consumer) + raw_ids[consumer.number]
            yield limits.WORK_US
        if self._form >= ValueType.STREAM_WITH_NACKS:
            yield from _nacked(group)

    def _consumer_head(self, consumer: Consumer) -> bytes:
        activity = TIME.pack(consumer.active_ms) if self._form >= ValueType.STREAM_WITH_ACTIVITY else b""
        return encode_string(consumer.name) + TIME.pack(consumer.seen_ms) + activity + _numbers(consumer.pending)

    def _producers(self) -> _Pieces:
        """Yields the idempotent ids within the window. The copy shares them, so it may have those of later entries."""
        producers = self._key.producers
        cut_ms = self._now_ms - 1000 * producers.duration_s
        last_id = self._channel.last_id
        pieces = []
        for name, producer in producers.by_name.items():
            rows = [
                encode_string(key) + _numbers(used.ms, used.seq)
                for key, used in producer.used.items()
                if used.time_ms > cut_ms and (used.ms, used.seq) <= last_id
            ]
            if rows:
                pieces.append(b"".join([encode_string(name), _numbers(len(rows)), *rows]))
            yield limits.WORK_US * len(producer.used)
        yield _numbers(producers.duration_s, producers.size, len(pieces))
        yield from pieces
        yield _numbers(producers.added, producers.duplicates)


def _nacked(group: Group) -> _Pieces:
    """Yields the ids that XNACK gave back, in the order in which it did."""
    runs = []
    for entries in slices(group.pending.entries(ID_MIN, ID_MAX, NOBODY)):
        runs.append(sorted((entry.time_ms, RAW_ID.pack(*entry.id)) for entry in entries))
        yield DUMPED_PENDING_US * len(entries)
    yield _numbers(sum(map(len, runs)))
    for some in slices(merge(*runs)):
        yield b"".join(raw_id for _, raw_id in some)
        yield len(some)


def _oldest_form(key: StreamKey, channel: Channel, now_ms: int) -> ValueType:
    """Returns the oldest form from which a server gets the same stream.

    The time when a consumer was last active doesn't count. Only XINFO shows it, and it would keep almost any stream
    with a group from Redis 7.0.
    """
    groups = key.groups.values()
    producers = key.producers
    if any(NOBODY in group.numbers and group.nobody.pending for group in groups):
        return ValueType.STREAM_WITH_NACKS
    has_own_window = (producers.duration_s, producers.size) != _DEFAULT_WINDOW
    has_live_ids = producers.tracked and not producers.have_expired(now_ms)
    if has_own_window or has_live_ids:
        return ValueType.STREAM_WITH_PRODUCERS
    has_all_entries = channel.added == channel.length and key.max_deleted == ID_MIN
    can_estimate = all(group.entries_read in (UNKNOWN, estimate_read(key, channel, group.last_id)) for group in groups)
    return ValueType.STREAM if has_all_entries and can_estimate else ValueType.STREAM_WITH_COUNTS


def _numbers(*numbers: int) -> bytes:
    return b"".join(map(encode_length, numbers))
