"""Defines the channel operations that commands can use both on a shard (store.py) and on a draft (drafts/store.py)."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import OrderedDict
from typing import Any, cast

import msgspec

from riverbus._native import Archive, Channel, ChannelStore, Volume
from riverbus.commands import APART_PREFIX, OTHERS, split_name
from riverbus.commands.bounds import Count
from riverbus.core.model.clock_steps import NO_STEPS
from riverbus.core.model.levels import APART_BY_DEFAULT
from riverbus.core.model.rules import APART, DISK, MEMORY, UNLIMITED
from riverbus.core.model.shortages import Lack, Shortage
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.state.accounts import Accounts, StoredBytes
from riverbus.core.state.channels.windows import RestoreGaps, Window
from riverbus.messages import ErrorReply, MessageId


class DatabaseFlush(msgspec.Struct, array_like=True, gc=False):
    """What a shard remembers of a FLUSHDB until all its keys are freed (keys/flushing.py).

    The database's keys whose version is at most `index` are deleted, unless they are `spared`.
    """

    index: Count  # of the entry
    keys: Count  # deleted, and still stored
    expiring: Count  # the part of `keys` that has a time of expiry
    cursor: Count = 0  # the partitions below it have none of them
    spared: dict[bytes, None] = msgspec.field(default_factory=dict)  # the names that the same entry made afterwards

    @property
    def is_only_on_disk(self) -> bool:
        return self.cursor >= PARTITIONS


class _Level:
    """Enables the lookups of separate streams when a store reaches the format version that makes them the default.

    There is no `__get__`, so that commands read the level from the instance without a call.
    """

    def __set__(self, store: BaseStore, level: int) -> None:
        vars(store)["level"] = level
        store.may_have_apart |= level >= APART_BY_DEFAULT
        store.on_level()


class BaseStore(ChannelStore, ABC):
    """Channels by their names, and the ways in which commands find, open and move them."""

    __slots__ = ("__dict__", "clock", "database_flushes", "hidden")  # every command reads these, and slots are faster
    level = cast("int", _Level())  # of the shard's log
    accounts: Accounts

    def __init__(self, volume: Volume, partitions: list[dict[bytes, Channel]], restore_gaps: RestoreGaps) -> None:
        self.volume = volume
        self.partitions = partitions
        self.restore_gaps = restore_gaps
        self.clock = NO_STEPS  # how the log's time relates to the time of day
        self.is_all_apart = False  # no rule lets a new stream share its log, which saves lookups
        self.level = 1
        self.window_ms_max = 0  # the longest time for which a rule remembers idempotency keys
        self.stream_key_bytes = 0  # the part of `key_bytes` that streams have; a draft's is not kept exact
        self.table_bytes = 0  # the part of `explicit_bytes` that the tables have (tables.py)
        self.hidden = 0  # streams in the catalog that FLUSHALL has deleted, and no sweep has freed yet
        self.database_flushes: dict[int, DatabaseFlush] = {}  # by database
        self.disk_refusals = 0  # appends refused at `stored_max`; not replicated
        self.shortage: Shortage | None = None  # why the last write was refused; not replicated
        self.shared_index = 0  # of the last entry that gave the messages of a channel a key; not replicated
        self.searched = OrderedDict[tuple[bytes, int], tuple[int, MessageId]]()  # see keys/mixed_logs.py

    def on_level(self) -> None:
        """Lets a store with rules update what depends on the format version."""

    def keeps_apart(self, name: bytes) -> bool:
        """True if a new stream of this name gets a log apart from its channel's.

        A key of another database has one by its prefix.
        """
        if not self.may_have_apart or name.startswith(OTHERS):
            return False
        return self.is_all_apart or self.window_for(name).rule.streams_at(self.level) == APART

    def keeps_on_disk(self, name: bytes, is_stream: bool) -> bool:
        """True if a new channel, or a new stream, of this name is stored on disk."""
        if not self.stored_max:
            return False
        storage = self.window_for(name).rule.storage
        return storage != MEMORY if is_stream else storage == DISK and not name.startswith(OTHERS)

    def log_name(self, name: bytes) -> bytes:
        """Returns the name of the log in which stream commands find this name's entries.

        An existing stream stays where it is, whatever the rule says.
        """
        if not self.may_have_apart:
            return name
        for each in (apart := APART_PREFIX + name, name):
            if (channel := self.get(each)) is not None and channel.is_explicit:
                return each
        return apart if self.keeps_apart(name) else name

    def log_of(self, name: bytes) -> Channel | None:
        """Returns the log that stream commands use for a name, if it exists."""
        return self.get(self.log_name(name) if self.may_have_apart else name)

    def cut_ms(self, channel: Channel, time_ms: int) -> int:
        """Returns the last millisecond whose messages are too old for this channel."""
        if channel.is_explicit:
            return UNLIMITED if self.is_deleted(channel) else -1
        if channel.is_on_disk:
            return self.disk_cut_ms(channel.name, time_ms) if channel.wipes == self.wipes else UNLIMITED
        window = channel.rule
        if window.is_retired:
            age_ms = self.window_for(channel.name).age_ms
            return max(-1, self.restore_gaps.cut_ms(time_ms, age_ms), window.cut_ms)
        return max(-1, self.restore_gaps.cut_ms(time_ms, window.age_ms))

    def is_hidden(self, channel: Channel) -> bool:
        """True for a stream that FLUSHALL has deleted, and whose messages are not freed yet."""
        return channel.stream is not None and channel.stream.flushes != self.flushes

    def flush_of(self, key: Any) -> DatabaseFlush | None:
        """Returns the FLUSHDB that has deleted a key which is still stored, if any."""
        flush = self.database_flushes.get(split_name(key.name)[0])
        return flush if flush is not None and key.version <= flush.index and key.name not in flush.spared else None

    def is_deleted(self, channel: Channel) -> bool:
        """True for a stream that FLUSHALL or FLUSHDB has deleted, and whose messages are not freed yet."""
        if (key := channel.stream) is None:
            return False
        return key.flushes != self.flushes or (bool(self.database_flushes) and self.flush_of(key) is not None)

    def renew(self, channel: Channel) -> Window:
        """Puts a channel under the rule that now holds for it. What was too old by the former rule is dropped."""
        if not channel.is_on_disk:  # a disk channel's `rule` is that of the moment when this replica loaded it
            self.expire(channel, channel.rule.cut_ms)
        elif channel.wipes != self.wipes:
            self.expire(channel, UNLIMITED)
            channel.wipes = self.wipes
        channel.rule = self.window_for(channel.name)
        return channel.rule

    def open(self, name: bytes, time_ms: int) -> Channel:
        """Finds or creates the channel of a name that is no stream, and prepares it for a change."""
        channel = self.get(name) or self.create(name, time_ms, self.keeps_on_disk(name, False))
        self.preserve(channel)
        if channel.is_on_disk or (channel.rule.is_retired and self.applies_rules):
            self.renew(channel)
        return channel

    def push(self, channel: Channel, window: Window) -> None:
        """Schedules a channel for the expiry of its messages, by putting it into a retention window's heap."""
        channel.queued = channel.key()
        channel.home = window
        self.enqueue(channel, window)

    def set_explicit(self, channel: Channel, is_explicit: bool) -> None:
        """Sets whether a channel is a stream, and updates the shard's counts of the bytes that it may evict."""
        size = channel.memory() + channel.stored()
        self.hold(channel, -size)
        channel.is_explicit = is_explicit
        self.hold(channel, size)

    def hold_whole(self, channel: Channel, sign: int) -> None:
        """Adds all memory or disk space of a channel to the counts of the shard and its tenant, or subtracts it."""
        self.hold(channel, sign * (channel.memory() + channel.stored()))

    def refuse(self, shortage: Shortage) -> bool:
        """Records why a write is refused, and returns False. The command then replies with `refusal`."""
        self.shortage = shortage
        self.cut.refused += shortage.lack is Lack.MEMORY
        self.disk_refusals += shortage.lack is Lack.DISK
        return False

    @property
    def refusal(self) -> ErrorReply:
        """The error for the write that has just been refused."""
        assert self.shortage is not None
        return self.shortage.reply

    def fill(self, stream: Channel, source: Channel) -> None:
        """Gives an empty stream the messages of a memory channel that is in no store, without copying them."""
        empty_memory = stream.resident_memory()
        empty_stored = stream.stored()
        if stream.is_on_disk:
            source.set_archive(self.disk_archive)
            source.wipes = stream.wipes
        stream.take_messages(source)
        growth = stream.resident_memory() - empty_memory
        self.messages += stream.length
        self.bytes += stream.retained_bytes
        if not stream.is_on_disk:
            self.hold(stream, growth)
            return
        self.disk_messages += stream.length
        self.disk_bytes += stream.retained_bytes
        self.hold(stream, stream.stored() - empty_stored)
        self.resident_bytes += growth
        self.unflushed_bytes += growth

    def set_key(self, channel: Channel, key: Any) -> None:
        """Attaches a stream's key to its channel, or with None detaches it.

        What HTTP keeps of a stream may be large, so it counts for the cache while the channel is resident.
        """
        if channel.is_on_disk:
            old = channel.stream
            self.resident_bytes += (0 if key is None else key.http_memory) - (0 if old is None else old.http_memory)
        channel.stream = key

    # --- what a shard and a draft do differently ----------------------------------------------------------------------

    @property
    @abstractmethod
    def disk_archive(self) -> Archive:
        """Where disk channels have their messages."""

    @property
    @abstractmethod
    def growth(self) -> StoredBytes:
        """What has been written here, but is not in `accounts`."""

    @property
    @abstractmethod
    def memory_budget(self) -> int:
        """The memory of which the tenants get equal shares."""

    @abstractmethod
    def window_for(self, name: bytes) -> Window:
        """Returns the window of the first rule that matches a name."""

    @abstractmethod
    def disk_cut_ms(self, name: bytes, time_ms: int) -> int:
        """Returns the last millisecond that is too old for a disk channel, by present and past rules."""

    @abstractmethod
    def last_id(self, name: bytes, time_ms: int) -> MessageId:
        """Returns an id at or above every id that the channel ever had."""

    @abstractmethod
    def dropped_id(self, log_name: bytes) -> MessageId:
        """Returns the last id that a log has dropped."""

    @abstractmethod
    def create(self, name: bytes, time_ms: int, on_disk: bool = False) -> Channel:
        """Creates an empty channel, whose ids go on above those that its name has had."""

    @abstractmethod
    def preserve(self, channel: Channel) -> None:
        """Prepares a channel for a change."""

    @abstractmethod
    def to_disk(self, old: Channel) -> Channel:
        """Makes a disk channel of a memory channel, and returns it."""

    @abstractmethod
    def to_memory(self, channel: Channel) -> None:
        """Makes a memory channel of an empty disk channel that is no stream."""

    @abstractmethod
    def enqueue(self, channel: Channel, window: Window) -> None:
        """Puts a channel into a window's heap."""

    @abstractmethod
    def requeue(self, channel: Channel) -> None:
        """Moves a channel up in its window's heap, if its oldest chunk now ends earlier than the heap says."""

    @abstractmethod
    def on_freed(self, hidden: Channel) -> None:
        """Updates the counts after a disk stream that FLUSHALL had deleted is freed."""

    @abstractmethod
    def forget_messages(self) -> None:
        """Hides the messages of all channels that are not streams, as if new rules had excluded all of them."""
