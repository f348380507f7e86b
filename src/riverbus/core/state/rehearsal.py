"""Executes the commands of scripts speculatively, to learn what they will answer once they are in the log.

Reads go to the replica until a name is written, and then to its copy in an overlay. A copy of a stream has only the
parts that commands have needed so far. A command that needs more replays that stream's few writes on a larger copy.
Stamps say whether the names have changed since. admission.py also rehearses transactions on an overlay.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import cached_property
from struct import Struct
from typing import Any
from zlib import crc32

from msgspec.structs import replace

from riverbus import limits
from riverbus._native import Channel
from riverbus.commands import (
    APART_PREFIX,
    XAck,
    XAdd,
    XAutoClaim,
    XClaim,
    XDel,
    XLen,
    XPending,
    XRange,
    XRead,
    XReadGroup,
    XTrim,
)
from riverbus.core.model.rules import UNLIMITED
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.state.channels.ranking import Ranking
from riverbus.core.state.channels.store import Store
from riverbus.core.state.channels.windows import Window
from riverbus.core.state.execute import ON_STREAMS, WRITES, query
from riverbus.core.state.idempotency.keys import PublishKeys
from riverbus.core.state.idempotency.sequences import Sequences
from riverbus.core.state.keys.deletions import Deletions
from riverbus.core.state.keys.expiries import Expiries
from riverbus.core.state.keys.key import CollectionKey, Key, StreamKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.keys.lifetime import make_implicit
from riverbus.core.state.operations import AnyCommand
from riverbus.core.state.replies import Outcome
from riverbus.messages import SEQ_MAX, MessageId

Parts = frozenset[bytes | str]  # of a stream; bytes are the name of a group
ENTRIES: Parts = frozenset({"entries"})
WHOLE: Parts = ENTRIES | {"all groups and producers"}
_EPOCH = -1  # no shard has it, so whatever a copy shares with its original is copied before it changes


class _Channels(Store):
    ranking = Ranking([])  # never built
    snapshot = mixed = None
    due_ms = UNLIMITED
    hidden = disk_refusals = 0

    def __init__(self, real: Store) -> None:
        self.sources: dict[bytes, Store] = {}  # by borrowed name
        self.volume = real.volume
        self.partitions, self.database_flushes = [{}], {}
        self.epoch, self.applies_rules, self.memory_max = _EPOCH, False, UNLIMITED
        self.level, self.restore_gaps, self.window_ms_max = real.level, real.restore_gaps, real.window_ms_max
        self.archive, self.stored_max = real.catalog.archive, real.stored_max and UNLIMITED

    def window_for(self, name: bytes) -> Window:
        return self.sources[name].window_for(name)

    def last_id(self, name: bytes, time_ms: int) -> MessageId:
        return Store.last_id(self.sources[name] if self.get(name) is None else self, name, time_ms)

    def dropped_id(self, log_name: bytes) -> MessageId:
        return self.sources[log_name.removeprefix(APART_PREFIX)].dropped_id(log_name)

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
    """A keyspace that holds copies of a few names. Commands run on it as on a shard's, and change nothing there.

    It has none of a shard's tables, so it costs a few microseconds. A copy shares the chunks of its channel, which are
    immutable. Plain channels are not trimmed: their messages matter only if a later command makes a stream of them.
    Memory has no limit, unless one is set in `store`.
    """

    store: _Channels
    partitions: Any
    index = 1
    is_admitted = wants_events = False
    is_small = True
    freeable: Iterator[int] = iter(())  # memory of keys that are flushed and not copied, counted when a write needs it
    bytes_before_script = 0  # the memory in use when a script began, while it may still get an overdraft
    expired = work = digest = cataloged = _other_bytes = 0
    publish_keys: Any = cached_property(lambda _: PublishKeys())
    sequences: Any = cached_property(lambda _: Sequences())
    deletions: Any = cached_property(lambda _: Deletions())

    def __init__(self, real: Keyspace) -> None:
        self.store = _Channels(real.store)
        self.time_ms = real.time_ms
        self.partitions, self.others = defaultdict(dict), {}
        self.flushed, self.changes = [], []
        self.count = 0
        self._expiries = Expiries()

    def borrow(self, name: bytes, real: Keyspace, parts: Parts = WHOLE) -> bool:
        """Copies a key with its channel, but of a stream only these parts. False if some are left out."""
        store = self.store
        store.sources[name] = real.store
        key = real.find(name)
        is_whole = not isinstance(key, StreamKey) or parts >= WHOLE
        if isinstance(key, StreamKey) and not is_whole:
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
        return is_whole

    def give_back(self, name: bytes) -> None:
        """Forgets the copies of a name, so that it can be borrowed again."""
        if (key := self.find(name)) is not None:
            self.leave(key)
        for log_name in (name, APART_PREFIX + name):
            self.store.partitions[0].pop(log_name, None)

    def _note_deletion(self, key: Key) -> None:
        """Nobody watches a copy."""

    def expiry_event(self, event: str, key: StreamKey) -> None:
        """Nobody reads a copy."""

    def _reclaim(self, memory: int) -> bool:
        while memory > self.store.room:
            if (freed := next(self.freeable, None)) is None:
                self._grant_overdraft()
                return memory <= self.store.room
            self.store.explicit_bytes -= freed
        return True

    def _grant_overdraft(self) -> None:
        """Raises the limit, once, for a script that has freed memory. So a worker can take a job from a full queue."""
        store = self.store
        freed = self.bytes_before_script - store.explicit_bytes
        if not self.bytes_before_script or freed <= 0:
            return
        wanted = self.bytes_before_script + freed + limits.SCRIPT_OVERDRAFT_BYTES
        ceiling = store.memory_max + store.memory_max // limits.OVERDRAFT_SHARE
        store.memory_max = min(max(store.memory_max, wanted), ceiling)
        self.bytes_before_script = 0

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


# --- stamps -----------------------------------------------------------------------------------------------------------

_pack = Struct("<6Q").pack
_IS_APART = 1 << 63
WITHOUT_GROUPS = slice(-8)
ALWAYS = b""
NEVER = b"\xff" * 16


def stamp_of(space: Keyspace, name: bytes, now_ms: int) -> bytes:
    """The version of everything under a name. A script's writes count only if its stamps are still current.

    Unlike the version that WATCH compares, it covers a channel without a key, and other names never change it. It
    matches by prefix. Its end covers the groups and settings of a stream, and a script that used neither leaves it out.
    """
    key, store = space.see(name, now_ms), space.store
    version = 0 if key is None else key.version + 1
    if not store.may_have_apart or (log_name := store.log_name(name)) == name:
        return _stamp(store, name, key, version)
    stamp = _stamp(store, log_name, key, version | _IS_APART)
    # Without the rule, a script that deletes the stream goes on with the channel.
    return stamp if store.keeps_apart(name) else _stamp(store, name, None, version) + stamp


def _stamp(store: Store, name: bytes, key: Key | None, version: int) -> bytes:
    channel = store.get(name)
    if channel is None:
        last = store.tombstones.get(name) or 0
        return _pack(version, last >> 64, last & SEQ_MAX, 0, 0, 0)
    if type(key) is StreamKey:
        revision = max(key.version, key.revision)
        return _pack(version, channel.last_ms, channel.last_seq, channel.length, channel.added, revision)
    return _pack(version, channel.last_ms, channel.last_seq, 0, 0, 0)


# --- scripts ----------------------------------------------------------------------------------------------------------

_KEY_ONLY: Parts = frozenset()
_PARTS_MAX, _WRITES_MAX = 4, 64  # beyond these, a stream is copied whole, which bounds the replays


def _parts_for(command: AnyCommand) -> Parts:
    """What a stream command reads or changes."""
    if isinstance(command, (XAdd, XTrim)) and command.trim is not None and command.trim.references != "keepref":
        return WHOLE
    if isinstance(command, XAdd):
        return _KEY_ONLY if command.producer is None else WHOLE
    if isinstance(command, (XAck, XPending)):
        return frozenset({command.group})
    if isinstance(command, (XAutoClaim, XClaim, XReadGroup)):
        return ENTRIES | {command.group}
    return ENTRIES if isinstance(command, (XDel, XLen, XRange, XRead, XTrim)) else WHOLE


class Rehearsal:
    """The names may belong to several shards. As in Redis, time stands still while a script runs."""

    def __init__(self, keyspace_of: Callable[[bytes], Keyspace], time_ms: int) -> None:
        self.time_ms = time_ms
        self.stamps: dict[bytes, bytes] = {}  # NEVER: the name has changed during the rehearsal
        self.order_sensitive: set[bytes] = set()  # names with a command that does not commute with a PUBLISH
        self._keyspace_of = keyspace_of
        self._overlay: Overlay | None = None
        self._partial: dict[bytes, tuple[Parts, list[AnyCommand]]] = {}  # streams with their parts, and their writes
        self._states: set[tuple[Keyspace, int]] = set()  # the shards that it has read, and at which entries
        self._stamped_at: dict[bytes, tuple[Keyspace, int]] = {}

    def execute(self, command: AnyCommand, names: Sequence[bytes]) -> Outcome:
        """`names` are those that the command touches."""
        kind, overlay = type(command), self._overlay
        write = WRITES.get(kind)
        parts = _parts_for(command) if kind in ON_STREAMS else _KEY_ONLY
        if parts or (kind is XAdd and (command.id or (command.trim and not command.trim.is_approximate))):
            self.order_sensitive.update(names)
        if write is None and len(names) == 1 and (overlay is None or names[0] not in overlay.store.sources):
            return query(self._use(names[0], parts), command, self.time_ms)
        if write is not None and len(names) > 1:
            parts = WHOLE  # it could not be replayed for one of its names
        for name in names:
            if overlay is None or name not in overlay.store.sources:
                overlay = self._borrow(name, parts, [])
            elif name in self._partial:
                had, writes = self._partial[name]
                if len(writes) >= _WRITES_MAX or (not parts <= had and len(had) >= _PARTS_MAX):
                    self._borrow(name, WHOLE, writes)
                elif not parts <= had:
                    self._borrow(name, had | parts, writes)
        assert overlay is not None
        if write is None:
            return query(overlay, command, self.time_ms)
        if names[0] in self._partial:
            self._partial[names[0]][1].append(command)
        outcome = write(overlay, command)
        if overlay.changes:  # such as the deletion of a stream
            overlay.changes.clear()
            self.order_sensitive.update(names)
        return outcome

    def _borrow(self, name: bytes, parts: Parts, writes: list[AnyCommand]) -> Overlay:
        """Copies a name, or replaces its partial copy, which has had these writes."""
        real = self._use(name, parts)
        if (overlay := self._overlay) is None:
            overlay = self._overlay = Overlay(real)
            overlay.time_ms = self.time_ms
        if self._partial.pop(name, None) is not None:
            overlay.give_back(name)
        if not overlay.borrow(name, real, parts):
            self._partial[name] = parts, writes
        for command in writes:
            WRITES[type(command)](overlay, command)
        overlay.changes.clear()
        return overlay

    def _use(self, name: bytes, parts: Parts) -> Keyspace:
        real, with_groups = self._keyspace_of(name), not parts <= ENTRIES
        if self._stamped_at.get(name) == (state := (real, real.index)) and not with_groups:
            return real
        self._states.add(state)
        self._stamped_at[name] = state
        stamp, before = stamp_of(real, name, self.time_ms), self.stamps.get(name)
        channel = real.store.log_of(name)
        is_newer = channel is not None and self.time_ms < channel.last_ms <= real.time_ms  # its ids could go back
        if is_newer or (before is not None and not stamp.startswith(before)):
            self.stamps[name] = NEVER
        elif with_groups or before is None:
            self.stamps[name] = stamp if with_groups else stamp[WITHOUT_GROUPS]
        return real

    @property
    def has_read_one_state(self) -> bool:
        """All its reads were of one shard, which applied no entry between them."""
        return len(self._states) <= 1

    def keyspace_to_weigh(self, name: bytes) -> Keyspace:
        """For an `Estimate`. It finds a collection as the rehearsal has left it, and so needs no forecast of that."""
        if self._overlay is not None and isinstance(self._overlay.find(name), CollectionKey):
            return self._overlay
        return self._keyspace_of(name)

    def is_apart(self, name: bytes) -> bool:
        """True if no publish can change the stream of this name, as long as its stamp is current."""
        store = self._keyspace_of(name).store
        return store.keeps_apart(name) and store.log_name(name) != name

    def is_current(self, name: bytes) -> bool:
        """Is the name unchanged, as far as this node knows?"""
        return stamp_of(self._keyspace_of(name), name, self.time_ms).startswith(self.stamps[name])
