"""Manages the stream keys that are stored in the on-disk catalog together with their channels.

The key of a disk stream is stored in the catalog unless it has consumer groups, producer tables or a lease. Catalog
keys belong to no partition of the keyspace, and do not count toward the memory limit.

Keys must expire in the same order on every replica, regardless of what each replica has cached. Catalog keys that are
currently in memory are in the expiry heap. The other keys are found through an index in the catalog, and are loaded
when they are due to expire.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from contextlib import suppress
from struct import Struct
from typing import NamedTuple

import msgspec

from riverbus._native import Channel, NotYet
from riverbus.commands import APART_PREFIX
from riverbus.core.model.rules import UNLIMITED
from riverbus.core.state.channels.store import Store
from riverbus.core.state.idempotency.keys import Producers
from riverbus.core.state.keys.expiries import Expiries, Find
from riverbus.core.state.keys.key import NO_EXPIRY, HttpState, StreamKey, WriterState
from riverbus.messages import MessageId
from riverbus.messages.http_streams import Marking

_DEADLINE = Struct(">QQ")  # how often FLUSHALL had run, and when the key expires
_NEVER = (UNLIMITED, b"")
_ROWS_PER_READ = 256


class _Record(NamedTuple):
    version: int
    flushes: int
    idmp: tuple[int, int, int, int]
    expire_ms: int
    max_deleted: MessageId
    node_base: int
    floor: MessageId
    is_channel: bool | None
    revision: int
    created: int = 0  # these two are left out unless one is set, as level 9 lacks them
    http: HttpState | None = None
    marking: Marking | None = None  # left out if None, as level 10 lacks it
    writer: WriterState | None = None  # the same for level 11
    is_dated: bool = False  # left out if false, as level 14 lacks it


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(_Record).decode


class DiskKeys:
    """Encodes the keys that are in the catalog, and loads them when they expire."""

    def __init__(self, store: Store, expiries: Expiries, find_resident: Find) -> None:
        self._store = store
        self._expiries = expiries
        self._find_resident = find_resident
        self.absent_expiring = 0  # keys that expire, and are not resident
        self.next_due = _NEVER  # no such key has an earlier (time, name)

    def of(self, channel: Channel | None) -> StreamKey | None:
        """Returns a channel's key, if that is in the catalog and FLUSHALL has not deleted it."""
        key = None if channel is None else channel.stream
        return key if key is not None and key.is_cataloged and key.flushes == self._store.flushes else None

    def peek(self, name: bytes) -> StreamKey | None:
        peek = self._store.catalog.peek
        return self.of(peek(name)) or self.of(peek(APART_PREFIX + name))

    # --- for the catalog ----------------------------------------------------------------------------------------------

    def encode(self, channel: Channel) -> tuple[bytes, bytes]:
        """Encodes a disk stream's key for its catalog record, and its expiry time for the index of expiries.

        Both are empty if the channel has no key in the catalog.
        """
        if (key := channel.stream) is None or not key.is_cataloged:
            return b"", b""
        producers = key.producers
        idmp = producers.duration_s, producers.size, producers.added, producers.duplicates
        rest = key.max_deleted, key.node_base, key.floor, key.is_channel, max(key.revision, key.version)
        deadline = b"" if key.expire_ms == NO_EXPIRY else _DEADLINE.pack(key.flushes, key.expire_ms)
        newer: tuple[object, ...] = ()
        if key.is_dated:
            newer = key.created, key.http, key.marking, key.writer and key.writer.stored, True
        elif key.writer is not None:
            newer = key.created, key.http, key.marking, key.writer.stored
        elif key.marking is not None:
            newer = key.created, key.http, key.marking
        elif key.created or key.http is not None:
            newer = key.created, key.http
        return _encode((key.version, key.flushes, idmp, key.expire_ms, *rest, *newer)), deadline

    def decode(self, channel: Channel, data: bytes) -> None:
        """Builds a stream's key from its part of a record, and attaches it to the channel."""
        version, flushes, idmp, expire_ms, *rest, created, http, marking, writer, is_dated = _decode(data)
        name = channel.name.removeprefix(APART_PREFIX)
        key = StreamKey(name, channel.epoch, version, flushes, {}, Producers(*idmp), 0, expire_ms, expire_ms)
        key.created, key.http, key.marking, key.writer = created, http, marking, writer
        key.is_dated = is_dated
        key.memory = key.record_memory()
        key.max_deleted, key.node_base, key.floor, key.is_channel, key.revision = rest  # type: ignore[assignment]
        key.log_name, key.is_on_disk, key.is_cataloged, channel.stream = channel.name, True, True, key

    def on_loaded(self, channel: Channel) -> None:
        if (key := self.of(channel)) is not None and key.expire_ms != NO_EXPIRY:
            self.absent_expiring -= 1
            self._expiries.enter(key)

    def on_evicted(self, channel: Channel) -> None:
        if (key := self.of(channel)) is not None and key.expire_ms != NO_EXPIRY:
            self.absent_expiring += 1
            self.next_due = min(self.next_due, (key.expire_ms, key.name))
            self._expiries.leave(key, self._find_resident)

    # --- expiry -------------------------------------------------------------------------------------------------------

    def reset(self, absent_expiring: int) -> None:
        self.absent_expiring = absent_expiring
        self.next_due = (0, b"") if absent_expiring else _NEVER

    def pass_over_due(self) -> None:
        """Stops loading expired keys from disk, because their index can't be read.

        Keys that are not resident stay until a command names them.
        """
        self.next_due = _NEVER

    def _index(self) -> Iterator[tuple[int, bytes]]:
        """Yields the expiry times and names of disk keys from `next_due` on, as the index on disk has them.

        The time of a key that is loaded in memory may be out of date.
        """
        store = self._store
        first = _DEADLINE.pack(store.flushes, self.next_due[0]) + self.next_due[1]
        while self.absent_expiring:
            rows = store.catalog.archive.expiries(first, _ROWS_PER_READ)
            yield from [(_DEADLINE.unpack_from(row)[1], row[_DEADLINE.size :]) for row in rows]
            if len(rows) < _ROWS_PER_READ:
                return
            first = rows[-1] + b"\0"

    def load_due(self, time_ms: int, count: int) -> None:
        """Makes sure that the first `count` keys that have expired are resident."""
        for due_ms, name in self._index():
            if due_ms > time_ms or not count:
                self.next_due = due_ms, name
                return
            key = self._store.cataloged_key(name)
            if key is not None and key.expire_ms == due_ms:  # otherwise the index is out of date
                count -= 1
        assert not self.absent_expiring, "every key that expires must be in the index"
        self.next_due = _NEVER

    def due_names(self, time_ms: int, count: int, changing: Container[bytes]) -> Iterator[bytes]:
        """Yields the names of the disk keys that may expire by `time_ms`, as far as their index is cached.

        The keys in `changing` don't count towards `count`, because their expiry may still move.
        """
        with suppress(NotYet):
            for due_ms, name in self._index():
                if due_ms > time_ms or not count:
                    return
                yield name
                key = self.peek(name)
                unknown, _ = self._store.survey((name,))
                is_due = bool(unknown) if key is None else key.expire_ms == due_ms
                if is_due and name not in changing:
                    count -= 1
