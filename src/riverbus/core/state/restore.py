"""Rebuilds a shard's state from the slices of a snapshot, whose format snapshot/writer.py describes.

The reader verifies the checksum of each slice, the order of the records, the digest over all records, and the totals. A
flipped bit, or a missing, duplicated or reordered slice, raises `DamagedSnapshot`.

The restored state has the same running hash as the state that was written, and no later log entry or read can tell the
two states apart.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable

import msgspec
from xxhash import xxh3_128

from riverbus._native import Channel, Head, Volume
from riverbus.core.model.rules import Rules, rules_from_bytes
from riverbus.core.state.accounts import Frozen
from riverbus.core.state.channels.windows import RestoreGap, RestoreGaps, Window
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.snapshot import writer
from riverbus.core.state.snapshot.archive_records import ARCHIVE, PINNED, ArchiveRestore
from riverbus.core.state.snapshot.records import RECORDS, KeyspaceRestore
from riverbus.core.state.snapshot.writer import FRAME, RECORD, DamagedSnapshot, is_intact
from riverbus.messages import MessageId


class Restore:
    """Builds a shard's state from a snapshot.

    Feed it all slices in order, then call `finish`. `rules` hold until those of the snapshot are read.
    """

    def __init__(self, rules: Rules, volume: Volume | None = None) -> None:
        self._buffer = bytearray()
        self._digest = xxh3_128()
        self._machine = StateMachine(rules, volume=volume)
        self._store, self._keyspace = self._machine.store, self._machine.keyspace
        self.archive: ArchiveRestore | None = None
        self._is_begun = False
        self._retired: dict[int, Window] = {}
        self._keys = KeyspaceRestore(self._keyspace)
        self._has_keys = True
        self._explicit: list[Channel] = []
        self._channel: Channel | None = None
        self._chunks_left = 0
        self._chunks = 0
        self._is_ended = False
        self._announced: tuple[int, ...] = ()

    def feed(self, framed: bytes) -> None:
        """Takes one slice. Raises DamagedSnapshot."""
        if len(framed) < FRAME.size:
            raise DamagedSnapshot(f"a slice has an invalid size, got {len(framed)} bytes")
        if not is_intact(framed):
            raise DamagedSnapshot(f"checksum of a slice of {FRAME.unpack_from(framed)[0]} bytes does not hold")
        try:
            self._take(memoryview(framed)[FRAME.size :])
        except (struct.error, ValueError, OverflowError) as error:
            raise DamagedSnapshot(f"a record is damaged: {error}") from error

    def release_some(self) -> bool:
        """Frees a part of what an abandoned restore has read. False once nothing is left."""
        return self._machine.release_some()

    def finish(self) -> StateMachine:
        """Checks that the snapshot was complete, and returns the restored state.

        The volume must have the snapshot's trees by now. Raises DamagedSnapshot, HistoryDamaged.
        """
        if not self._is_ended or self._buffer:
            raise DamagedSnapshot("the end is missing")
        store = self._store
        counters = (store.channels, store.messages, store.bytes, store.memory_bytes, store.explicit_bytes)
        if counters != self._announced:
            raise DamagedSnapshot(f"it holds {counters} where {self._announced} were announced")
        for channel in self._explicit:
            if channel.stream is None:
                if self._has_keys:
                    raise DamagedSnapshot(f"stream {channel.name!r} has no key")
                self._keyspace.new_stream_key(channel, channel.dropped_id)
        if self.archive is not None:
            self.archive.finish()
        return self._machine

    def _take(self, payload: memoryview) -> None:
        """Reads the records of a slice, and buffers an incomplete last one.

        Nearly all bytes are chunks. One that lies within a slice is copied once.
        """
        if self._buffer:
            payload = self._finish_buffered(payload)
        at = 0
        while (end := _end_of_record(payload, at)) <= len(payload):
            self._take_record(payload[at:end])
            at = end
        self._buffer += payload[at:]

    def _finish_buffered(self, payload: memoryview) -> memoryview:
        """Goes on with the record that earlier slices began. Returns what is left of this one."""
        buffer = self._buffer
        while missing := _end_of_record(buffer, 0) - len(buffer):
            if not payload:
                return payload
            buffer += payload[:missing]
            payload = payload[missing:]
        self._buffer = bytearray()
        self._take_record(memoryview(buffer))
        return payload

    def _take_record(self, view: memoryview) -> None:
        kind = view[0]
        if self._is_ended or self._is_begun == (kind == writer.RECORD_HEAD):
            raise ValueError(f"record of type {kind} out of place")
        if kind == writer.RECORD_END:
            self._take_end(bytes(view))
            return
        self._digest.update(view)
        if kind == writer.RECORD_CHUNK:
            self._take_chunk(bytes(view[RECORD.size :]))
            return
        if self._chunks_left:
            raise ValueError("chunks are missing")
        record = bytes(view)
        if kind == writer.RECORD_CHANNEL:
            self._take_channel(record)
        elif kind == writer.RECORD_HEAD:
            self._take_head(record)
        elif kind == ARCHIVE:
            self.archive = ArchiveRestore(self._keyspace, record[RECORD.size :])
        elif kind == PINNED and self.archive is not None:
            self._explicit.append(self.archive.take_pinned(record[RECORD.size :]))
        elif kind == writer.RECORD_ACCOUNTS:
            self._store.accounts.restore(msgspec.msgpack.decode(record[RECORD.size :], type=Frozen))
        elif kind == writer.RECORD_SHARE:
            (self._store.share,) = writer.SHARE.unpack_from(record, RECORD.size)
            self._store.memory_max = self._store.share
        elif kind == writer.RECORD_START:
            self._store.start = MessageId(*writer.START.unpack_from(record, RECORD.size))
        elif kind == writer.RECORD_RESTORE_GAPS:
            (since,) = writer.RESTORE_GAPS.unpack_from(record, RECORD.size)
            gaps = map(
                RestoreGap._make, writer.RESTORE_GAP.iter_unpack(record[RECORD.size + writer.RESTORE_GAPS.size :])
            )
            self._store.restore_gaps = RestoreGaps(list(gaps), None if since < 0 else since)
        elif kind == writer.RECORD_TOMBSTONES:
            self._take_tombstones(record)
        elif kind in RECORDS and self._has_keys:
            self._keys.take(kind, record[RECORD.size :])
        else:
            raise ValueError(f"a record has the unknown type {kind}")

    def _take_head(self, record: bytes) -> None:
        magic, index, time_ms, running_hash, ms, seq, *counters, dropped, size = writer.HEAD.unpack_from(
            record, RECORD.size
        )
        self._has_keys = magic != writer.MAGIC_WITHOUT_KEYS
        if magic not in (writer.MAGIC, writer.MAGIC_WITH_TENANTS, writer.MAGIC_WITHOUT_KEYS):
            raise DamagedSnapshot(f"snapshot of format {magic!r}; this node knows up to {writer.MAGIC_WITH_TENANTS!r}")
        store = self._store
        rules_at = RECORD.size + writer.HEAD.size
        store.change_rules(rules_from_bytes(record[rules_at : rules_at + size]), time_ms)
        if rules_at + size < len(record):
            store.next_rules = rules_from_bytes(record[rules_at + size :])
        self._is_begun = True
        store.floor = MessageId(ms, seq)
        store.dropped = dropped
        self._announced = tuple(counters)
        *_, memory, _ = counters
        store.prepare_ranking(memory)  # it then grows slice by slice, and not at once in the next entry
        self._machine.applied_index = self._keyspace.entry.index = index
        self._machine.time_ms = self._keyspace.entry.time_ms = time_ms
        self._machine.running_hash = running_hash

    def _take_tombstones(self, record: bytes) -> None:
        at = RECORD.size
        while at < len(record):
            ms, seq, name_bytes = writer.TOMBSTONE.unpack_from(record, at)
            at += writer.TOMBSTONE.size
            self._store.tombstones.add(record[at : at + name_bytes], ms << 64 | seq)
            at += name_bytes

    def _take_channel(self, record: bytes) -> None:
        store = self._store
        values = writer.CHANNEL.unpack_from(record, RECORD.size)
        queued, last_ms, last_seq, dropped_ms, dropped_seq, length, size, added, chunks = values[:9]
        tail_count, tail_bytes, *head, cut_ms, name_bytes, flags = values[9:]
        name_at = RECORD.size + writer.CHANNEL.size
        name = record[name_at : name_at + name_bytes]
        rule = store.window_for(name) if cut_ms == writer.NOT_RETIRED else self._retired_window(cut_ms)
        home: Window | None = None
        if flags & writer.FLAG_RETIRED:
            home = rule if rule.is_retired else self._retired_window(-1)
            if home not in store.retired:
                store.retired.append(home)
        elif flags & writer.FLAG_QUEUED:
            home = store.window_for(name)
        channel = Channel(queued, name, rule, home, 0, (last_ms, last_seq))
        channel.dropped_ms, channel.dropped_seq = dropped_ms, dropped_seq
        channel.length, channel.retained_bytes, channel.added = length, size, added
        channel.tail = record[name_at + name_bytes :]
        channel.tail_count = tail_count
        channel.tail_bytes = tail_bytes
        channel.is_explicit = bool(flags & writer.FLAG_EXPLICIT)
        if any(head):
            channel.head = Head(*head)
        store.adopt(channel)
        if channel.is_explicit:
            self._explicit.append(channel)
        self._channel = channel
        self._chunks_left = chunks

    def _take_chunk(self, chunk: bytes) -> None:
        channel = self._channel
        if channel is None or not self._chunks_left:
            raise ValueError("a chunk without its channel")
        self._chunks_left -= 1
        self._chunks += 1
        self._store.adopt_chunk(channel, chunk)

    def _take_end(self, record: bytes) -> None:
        tombstones, chunks, digest = writer.END.unpack_from(record, RECORD.size)
        if digest != self._digest.digest() or self._chunks_left:
            raise DamagedSnapshot("digest does not hold: slices are lost, doubled or out of order")
        if (tombstones, chunks) != (len(self._store.tombstones), self._chunks):
            raise DamagedSnapshot("not all that was written is there")
        self._keys.finish()
        self._is_ended = True

    def _retired_window(self, cut_ms: int) -> Window:
        """Returns the window of channels that had not moved to the new rules yet when the snapshot began."""
        window = self._retired.get(cut_ms)
        if window is None:
            window = self._retired[cut_ms] = Window(self._store.rules.default, -1)
            window.is_retired = True
            window.cut_ms = cut_ms
        return window


def fed_with(slices: Iterable[bytes], volume: Volume | None = None) -> Restore:
    """Reads a whole snapshot at once. The trees may still come before `finish`. Raises DamagedSnapshot."""
    restore = Restore(Rules(), volume)
    for framed in slices:
        restore.feed(framed)
    return restore


def _end_of_record(data: bytearray | memoryview, at: int) -> int:
    """Returns the end of the record that begins at `at`, or the end of its header if that is incomplete."""
    header_end = at + RECORD.size
    size: int = RECORD.unpack_from(data, at)[1] if header_end <= len(data) else 0
    return header_end + size


__all__ = ["DamagedSnapshot", "Restore", "fed_with"]
