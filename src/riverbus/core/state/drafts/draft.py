"""Implements the draft, a copy-on-write working copy of a shard's keyspace.

Commands run on a draft as they do on a shard, but the shard does not change, so discarding the draft undoes all writes.
Copying a name into the draft is called *borrowing* the name. Scripts use `run`, which borrows a name on its first write
and reads from the shard until then. admission.py borrows all names of a transaction at once.

Copies are cheap, because collections are persistent data structures and copies of a channel share its chunks. Two
further kinds of work are done lazily:

- A stream may have many consumer groups, so its copy contains only the parts that commands have needed so far. If a
  command needs more, the draft makes a larger copy and replays the stream's writes on it.
- A publish to a channel is executed only when a later command uses the channel's name.

A borrowed name is either a *value* (a string, a collection or a missing key) or a *log* (a stream or channel). When the
entry commits, the leader installs the draft's values directly, and executes only the writes to logs a second time
(effects.py).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from types import GeneratorType, NoneType
from typing import cast

from msgspec.structs import replace

from riverbus import limits
from riverbus._native import Channel, reply_work, size_of
from riverbus.commands import APART_PREFIX, FACTS, OTHERS, Hook, Publish, XAdd
from riverbus.core.loop.steps import Steps
from riverbus.core.model.refusals import REPLY_TOO_LARGE, SCRIPT_TOO_LARGE, SCRIPT_TOO_LONG
from riverbus.core.model.rules import UNLIMITED
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.state import pubsub
from riverbus.core.state.channels.store import Store
from riverbus.core.state.drafts.store import COPY_EPOCH, DraftStore
from riverbus.core.state.drafts.stream_parts import ENTRIES, KEY_ONLY, WHOLE, Parts, parts_for
from riverbus.core.state.execute import ON_STREAMS, ON_VALUES, READS, WRITES
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import NO_EXPIRY, Key, StreamKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.keys.leases import LeaseIndex
from riverbus.core.state.keys.lifetime import make_implicit
from riverbus.core.state.operations import AnyCommand
from riverbus.core.state.replies import LIMIT_ERRORS, TOO_MUCH_WORK, Deferred, Outcome
from riverbus.core.state.scratch import EntryScratch
from riverbus.core.state.tables import PublishTables
from riverbus.core.state.work import completed, measured
from riverbus.messages import ErrorReply, Reply, Status

_COMMAND_BYTES, _ITEM_BYTES = 256, 32  # the encoding of a command, and of each of its keys or ids, at most
_SMALL_BYTES = 1024  # a command or a reply up to this size adds nothing to the work of one small write
_PARTS_MAX, _REPLAYED_MAX = 4, 1024  # beyond these, a stream is copied whole, which bounds the replays
_SCALARS = frozenset((NoneType, int, float, Status))
_LOG_WRITES = WRITES | {Publish: pubsub.publish}


class Draft(BaseKeyspace):
    """A keyspace with copies of a few names, on which commands run without changing the shard.

    It copies none of a shard's tables, so it costs a few microseconds.
    Memory has no limit before `store.take_limits`. `source_of` finds the shard of a name, if there are several.
    """

    __slots__ = (
        "_keys",
        "_leases",
        "_lenders",
        "_partial",
        "_real",
        "_source_of",
        "_tables",
        "bytes_before_script",
        "deleted",
        "effects",
        "freeable",
        "is_installable",
        "log_writes",
        "messages",
        "originals",
        "outcome",
        "overdraws_caps",
        "refusal",
        "reply_max",
        "size",
        "size_max",
        "stream_ceiling",
        "values",
        "work_max",
    )
    store: DraftStore
    stream_ceiling: int
    is_small = True

    def __init__(self, real: Keyspace, source_of: Callable[[bytes, Parts], Keyspace] | None = None) -> None:
        self._keys: dict[bytes, Key] = {}
        super().__init__(
            DraftStore(real.store), [self._keys] * PARTITIONS, EntryScratch(1, real.entry.time_ms), real.uses
        )
        self._lenders: dict[Store, Keyspace] = {}  # the shards that names were borrowed from
        self._real = real
        self._source_of = source_of
        self._partial: dict[bytes, tuple[Parts, list[AnyCommand]]] = {}  # logs with their parts, and their writes
        self._tables: PublishTables | None = None  # few drafts need these two, so they are made on demand
        self._leases: LeaseIndex | None = None

        self.size = 0  # like `work`, of the commands that were run
        self.work_max = self.size_max = self.pause_at = UNLIMITED
        self.reply_max = UNLIMITED  # the bytes of a read's reply, if memory allows fewer than a client may get
        self.freeable: Iterator[int] = iter(())  # memory of flushed keys without a copy, counted when a write needs it
        self.bytes_before_script = 0  # the memory in use when a script began, while it may still get an overdraft
        self.overdraws_caps = False
        self.stream_ceiling = 0  # only a rehearsal has one: in a leader's draft, it would change with each script
        self.refusal: ErrorReply | None = None  # the first limit that one of them has met
        self.effects: list[AnyCommand] = []  # all writes. Even one that fails may have freed an expired key
        self.messages = 0  # that those have appended
        self.outcome: Outcome = None  # of the last write

        self.originals: dict[bytes, int] = {}  # the keys that were copied, with their `expire_ms` at that time
        self.values: set[bytes] = set()
        self.log_writes: list[AnyCommand] = []
        self.deleted: dict[bytes, int] = {}  # the version of the last deleted key of each name
        self.is_installable = True  # no value has become a log

    def base_on(self, real: Keyspace, time_ms: int) -> None:
        """Bases the draft on a shard's keyspace and level, and stops its clock at `time_ms`.

        No key may have been copied into it yet.
        """
        self._real = real
        self.store = DraftStore(real.store)
        self.entry.time_ms = time_ms

    # --- the commands of scripts --------------------------------------------------------------------------------------

    def run(self, command: AnyCommand, names: Sequence[bytes]) -> Reply | Steps:
        """Carries out a command that touches these names, and counts its work. A long one returns a task."""
        size = _COMMAND_BYTES + size_of(command, _ITEM_BYTES)
        is_within_limits = self.work < self.work_max and self.size + size <= self.size_max
        if size <= _SMALL_BYTES and is_within_limits:
            self.size += size
            self.work += 1
        elif (refusal := self.charge(command)) is not None:
            return refusal

        kind = type(command)
        has_copies = kind in ON_VALUES and self.values.issuperset(names)
        write = WRITES.get(kind)
        if write is None:
            space = self if has_copies else self._space_to_read(command, names)
            outcome = READS[kind](space, command, self.entry.time_ms)
        else:
            self.effects.append(command)
            outcome = write(self, command) if has_copies else self._borrow_and_write(command, names)
            self.outcome = outcome
        is_small = type(outcome) in _SCALARS or (type(outcome) is bytes and len(outcome) <= _SMALL_BYTES)
        return outcome if is_small else self._charge_reply(outcome, is_read=write is None)

    def publish(self, command: Publish) -> ErrorReply | None:
        """Adds a message to the effects. Returns the error if its channel is a stream, or on a full disk."""
        name = command.channel
        channel = self._real.store.get(name)
        is_stream = channel is not None and channel.is_explicit
        is_disk_full = self.store.stored_bytes >= self.store.stored_max > 0
        can_be_put_off = not (is_stream or is_disk_full or name in self.store.sources)
        if can_be_put_off:  # `_need` carries it out if a later command uses the name
            self.messages += len(command.payloads)
            self.effects.append(command)
            self.log_writes.append(command)
            _, writes = self._partial.setdefault(name, (KEY_ONLY, []))
            writes.append(command)
            return None
        [first, *_] = self.publish_now(command)
        return first if isinstance(first, ErrorReply) else None

    def publish_now(self, command: Publish) -> list[Reply]:
        """Appends messages to a copy of their channel, and returns a reply for each."""
        name = command.channel
        real = self._real.store
        channel = real.get(name)
        self.effects.append(command)
        separates_stream = channel is not None and channel.is_explicit and real.keeps_apart(name)
        self._need(name, WHOLE if separates_stream else KEY_ONLY)
        replies = cast("list[Reply]", self._write_to_log(command, name))
        if type(replies[0]) is not ErrorReply:
            self.messages += len(replies)
        return replies

    def charge(self, command: AnyCommand) -> ErrorReply | None:
        """Counts the size of a command, and the work that its arguments show. Returns a refusal beyond the limits."""
        work_of = FACTS[type(command)].work
        self.work += 1 if work_of is None else work_of(command)
        self.size += _COMMAND_BYTES + size_of(command, _ITEM_BYTES)
        if self.work > self.work_max:
            return self.refuse(SCRIPT_TOO_LONG)
        return self.refuse(SCRIPT_TOO_LARGE) if self.size > self.size_max else None

    def refuse(self, error: ErrorReply) -> ErrorReply:
        """Records a refusal and returns it. The effects must then not be logged, even if the script catches it."""
        self.refusal = self.refusal or error
        return error

    def _charge_reply(self, outcome: Outcome, is_read: bool) -> Reply | Steps:
        """Renders an outcome and counts its work. Returns the reply, a task, or a refusal."""
        if type(outcome) is GeneratorType:
            return self.read_in_steps(outcome) if is_read else self._write_in_steps(outcome)
        reply = outcome.render() if type(outcome) is Deferred else outcome
        if type(reply) is ErrorReply:
            return self.refuse(reply) if reply in LIMIT_ERRORS else reply
        work = reply_work(reply)
        self.work += work
        is_too_large = is_read and work > 0 and size_of((reply,)) > min(self.reply_max, limits.OUTBOX_REPLIES_BYTES_MAX)
        return self.refuse(REPLY_TOO_LARGE) if is_too_large else reply

    def _write_in_steps(self, steps: Steps) -> Steps:
        outcome = yield from self.read_in_steps(steps)
        return self._charge_reply(outcome, is_read=False) if type(outcome) in (Deferred, ErrorReply) else outcome

    def read_in_steps(self, steps: Steps) -> Steps:
        """Runs a command's task within the script's limits of work and reply size."""
        reply = yield from measured(self, steps, self.work_max, self.reply_max)
        if reply is TOO_MUCH_WORK:
            return self.refuse(SCRIPT_TOO_LONG)
        return self.refuse(REPLY_TOO_LARGE) if reply is REPLY_TOO_LARGE else reply

    def _space_to_read(self, command: AnyCommand, names: Sequence[bytes]) -> BaseKeyspace:
        """Returns the keyspace for a read: the shard's if possible, or else the draft with the needed copies."""
        parts = parts_for(command) if type(command) in ON_STREAMS else KEY_ONLY
        first = names[0]
        is_untouched = first not in self.store.sources and first not in self._partial
        if len(names) == 1 and is_untouched:
            real = self._real if self._source_of is None else self._source_of(first, parts)
            reads_channel = parts and real.find(first) is None  # its history ages, and the shard's time is behind
            if not reads_channel:
                return real
        for name in names:
            self._need(name, parts)
        return self

    def _borrow_and_write(self, command: AnyCommand, names: Sequence[bytes]) -> Outcome:
        """Copies what a write needs of its names, and carries it out."""
        kind = type(command)
        if len(names) > 1:
            parts = WHOLE  # the write could not be replayed for one of its names
        else:
            parts = parts_for(command) if kind in ON_STREAMS else KEY_ONLY
        had_values = not self.values.isdisjoint(names)
        for name in names:
            self._need(name, parts)
        if kind in ON_VALUES and self.values.issuperset(names):
            return WRITES[kind](self, command)
        self.values.difference_update(names)
        if had_values:
            self.is_installable = False
        return self._write_to_log(command, names[0])

    def _write_to_log(self, command: AnyCommand, name: bytes) -> Outcome:
        """Runs a write to a stream or a channel on the draft, and queues it for the shard to execute again.

        So it must not change the digest and the count of expired keys, which the shard takes over from the draft.
        """
        self.log_writes.append(command)
        if name in self._partial:
            _, writes = self._partial[name]
            writes.append(command)
        installed = self.entry.digest, self.entry.expired
        outcome = _LOG_WRITES[type(command)](self, command)
        self.entry.digest, self.entry.expired = installed
        if type(command) is XAdd and type(outcome) is bytes:
            self.messages += 1
        return outcome

    # --- copies -------------------------------------------------------------------------------------------------------

    def _need(self, name: bytes, parts: Parts) -> None:
        """Makes sure that the draft has a copy of the name with these parts. Copying counts against no limit."""
        store = self.store
        is_borrowed = name in store.sources
        if name not in self._partial:
            if not is_borrowed:
                self._borrow_to_run(name, parts, [])
            return
        had, writes = self._partial[name]
        is_replay_long = len(writes) >= _REPLAYED_MAX
        if is_borrowed and parts <= had and not is_replay_long:
            return
        parts = WHOLE if len(had) >= _PARTS_MAX or is_replay_long else had | parts

        # Replace the copy by a larger one, and replay its writes. They must be neither refused nor counted again.
        counts = store.explicit_bytes, store.stored_bytes, self.entry.digest, self.entry.expired
        del self._partial[name]
        self._give_back(name)
        self._borrow_to_run(name, parts, writes)
        self.entry.is_admitted = True
        for command in writes:
            completed(self, _LOG_WRITES[type(command)](self, command))
        self.entry.is_admitted = False
        store.explicit_bytes, store.stored_bytes, self.entry.digest, self.entry.expired = counts

    def _borrow_to_run(self, name: bytes, parts: Parts, writes: list[AnyCommand]) -> None:
        """Copies a key into the draft, or these parts of a stream, without counting it against memory or disk.

        A name that is no stream is noted in `values`. A partial copy is noted with the `writes` that it will have had.
        """
        store = self.store
        real = self._real if self._source_of is None else self._source_of(name, parts)
        counts = store.explicit_bytes, store.stored_bytes
        key = self.borrow(name, real, parts)
        store.explicit_bytes, store.stored_bytes = counts
        if type(key) is not StreamKey:
            self.values.add(name)
        elif not parts >= WHOLE:
            self._partial[name] = parts, writes

    def borrow(self, name: bytes, real: Keyspace, parts: Parts = WHOLE) -> Key | None:
        """Copies a key with its channel, but of a stream only these parts. Returns the copy of the key."""
        store = self.store
        key = real.find(name)
        channels = [real.store.get(name)]
        if real.store.may_have_apart:
            channels.append(real.store.get(APART_PREFIX + name))
            store.may_have_apart = True
            store.sources[APART_PREFIX + name] = real.store
        store.sources[name] = real.store
        self._lenders[real.store] = real
        if isinstance(key, StreamKey) and not parts >= WHOLE:
            key = replace(key, groups={group: key.groups[group].frozen() for group in key.groups.keys() & parts})
        elif key is not None:
            key = key.frozen()
        for channel in filter(None, channels):
            stream = key if channel.is_explicit and isinstance(key, StreamKey) else None
            self._borrow_channel(channel, real.store, stream, parts)
        if key is not None:
            key.epoch = COPY_EPOCH
            self.originals[name] = key.expire_ms
            self.add(key, is_new=False)
        return key

    def _borrow_channel(self, channel: Channel, real: Store, stream: StreamKey | None, parts: Parts) -> None:
        """Copies a channel into the draft. A stream's entries are left out unless `parts` has them."""
        store = self.store
        if stream is not None and not parts >= ENTRIES:
            copy = Channel(channel.queued, channel.name, channel.rule, None, COPY_EPOCH, channel.last_id)
            if channel.is_on_disk:
                store.to_disk(copy)
        else:
            copy = channel.frozen()
            copy.rule = channel.rule if store.applies_rules else store.window_for(channel.name)
            copy.home = None
            copy.epoch = COPY_EPOCH
            copy.wipes = store.wipes if channel.wipes == real.wipes else UNLIMITED
        store.partitions[0][channel.name] = copy
        if stream is not None:
            stream.flushes = 0
            copy.stream = stream
            copy.is_explicit = True
        elif real.is_deleted(channel):
            copy.stream = channel.stream
            make_implicit(store, copy, self.entry.time_ms)

    def _give_back(self, name: bytes) -> None:
        """Forgets the copies of a name, so that it can be borrowed again."""
        if (key := self.find(name)) is not None:
            self.leave(key)
        for log_name in (name, APART_PREFIX + name):
            self.store.partitions[0].pop(log_name, None)

    # --- where it differs from a shard's keyspace ---------------------------------------------------------------------

    @property
    def tables(self) -> PublishTables:
        if self._tables is None:
            self._tables = PublishTables(self.store)
        return self._tables

    @property
    def leases(self) -> LeaseIndex:
        if self._leases is None:
            self._leases = LeaseIndex()
        return self._leases

    def find(self, name: bytes) -> Key | None:
        return self._keys.get(name)

    def see(self, name: bytes, now_ms: int) -> Key | None:
        key = self._keys.get(name)
        return None if key is None or NO_EXPIRY < key.expire_ms <= now_ms else key

    def use(self, name: bytes, now_ms: int) -> Key | None:
        """Returns a name's copy for a client that reads its value. The use counts for the shard's key too."""
        key = self._keys.get(name)
        uses = self.uses
        if key is None or NO_EXPIRY < key.expire_ms <= now_ms:
            return self.inspect(name, now_ms)
        uses.counters.keyspace_hits += self.counts_reads
        if key.used_at < uses.clock.now and name in self.originals:
            original = self._lenders[self.store.sources[name]].find_in_memory(name) or key
            if original.used_at < uses.period_start:
                uses.read.append(name)
            original.used_at = key.used_at = uses.clock.now
        return key

    def take(self, name: bytes) -> Key | None:
        key = self._keys.get(name)
        if key is not None:
            key.used_at = self.uses.clock.now
        has_expired = key is not None and NO_EXPIRY < key.expire_ms <= self.entry.time_ms - self.entry.lag_ms
        return super().take(name) if has_expired or self.flushed else key

    def partition(self, number: int) -> Collection[Key]:
        """Returns all of the draft's keys for partition 0, and none for any other."""
        return () if number else self._keys.values()

    def add(self, key: Key, is_new: bool = True) -> None:
        is_cataloged = type(key) is StreamKey and key.is_on_disk and self._enters_catalog(key)
        if not is_cataloged:
            self._keys[key.name] = key
            self.store.charge_keys(key.name, key.memory)
        self.count += 1
        if is_new:
            key.used_at = self.uses.clock.now
        if key.name.startswith(OTHERS):
            self.count_in_database(key.name, 1, 0)

    def leave(self, key: Key) -> None:
        was_cataloged = type(key) is StreamKey and key.is_on_disk and self._leaves_catalog(key)
        if not was_cataloged:
            del self._keys[key.name]
            self.store.charge_keys(key.name, -key.memory)
        self.count -= 1
        self.deleted[key.name] = key.version
        if self.others:
            self.count_in_database(key.name, -1, 0)

    def set_expiry(self, key: Key, expire_ms: int) -> None:
        """Sets when a key expires, only in the key's own fields.

        No entry ends on a draft, so it neither counts nor orders expiries.
        """
        key.version = self.entry.index
        key.expire_ms = expire_ms

    def expiry_event(self, event: str, key: StreamKey) -> None:
        """Does nothing, because no client reads a copy."""

    def queue_hook(self, hook: Hook) -> None:
        """Does nothing, because the shard queues the hook when it executes the write."""

    def _preserve(self, key: Key) -> None:
        """Does nothing, because a copy is in no snapshot."""

    def _reclaim(self, memory: int) -> bool:
        """True if so much more memory fits, after counting flushed keys and any overdraft."""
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
        store.memory_max = min(max(store.memory_max, wanted), self.overdraft_ceiling)
        self.bytes_before_script = 0

    def _ceiling_of(self, cap: int) -> int:
        """Returns an app's `storage` with the same overdraft, so that the app can drain a queue that has filled it."""
        has_freed = self.bytes_before_script > self.store.explicit_bytes
        self.overdraws_caps |= has_freed
        return cap + cap // limits.OVERDRAFT_SHARE if self.overdraws_caps else cap

    @property
    def overdraft_ceiling(self) -> int:
        """The most memory that any overdraft lets the shard use.

        Streams within their reserve take none of it, and neither do the tenants beside the largest one.
        """
        memory_max = self.store.memory_max
        equal_part = self._real.store.rules.shard_bytes_max  # other shards may have left this one much less
        reserved = min(self._real.stream_bytes, self._real.store.reserve)
        *others, _ = sorted([account.streams + account.keys for account in self._real.store.accounts.accounts()])
        return memory_max + reserved + sum(others) + max(memory_max, equal_part) // limits.OVERDRAFT_SHARE

    def _file_on_disk(self, key: StreamKey, is_there: bool) -> None:
        """Adds a cataloged disk stream's key to the draft's keys, or removes it. A draft has no catalog."""
        if key.is_cataloged and is_there:
            self._keys[key.name] = key
        elif key.is_cataloged:
            del self._keys[key.name]

    def flush(self) -> None:
        self.partitions = [self._keys]
        super().flush()
        self._keys = {}
        self.partitions = [self._keys] * PARTITIONS

    def free_some(self, count: int) -> bool:
        """Frees up to so many keys of a draft that is done with. True if more are left."""
        for _ in range(min(count, len(self._keys))):
            self._keys.popitem()
        return bool(self._keys)
