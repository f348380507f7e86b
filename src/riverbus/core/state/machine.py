"""The replicated state machine of one shard, which applies log entries and answers reads.

Applying an entry must be deterministic: the same entries produce the same state on every replica, and replicas compare
`running_hash` to verify that. The state machine therefore has no clock. It uses the timestamp that the leader wrote
into each entry, and never lets that time go backward, so message IDs always increase.

A publish arrives as a *run*, which is a group of consecutive messages to one channel. `apply_batch` in the Rust
extension appends the run to the channel (channels/store.py) and assigns the IDs (time, 0), (time, 1), and so on. If the
channel's last ID is already at that time or later, the run continues after that ID, as `XADD *` does in Redis. For
example, two messages at time 1000 that follow the ID 1000-4 become 1000-5 and 1000-6.

An entry is decoded completely before anything changes. If the entry is damaged or has an unknown format, nothing is
applied and the node stops. An entry with a lot of work pauses and is applied over several turns (work.py), so that it
does not block the event loop.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain
from struct import Struct
from types import GeneratorType
from typing import Any

from xxhash import xxh3_128_digest

from riverbus import limits
from riverbus._native import Channel, Job, Volume, apply_batch
from riverbus.commands import OTHERS, LongTransaction, MemoryUsage, Transaction, name_in_database
from riverbus.core.loop.steps import whole
from riverbus.core.model.levels import ALL_OR_NOTHING, KEPT_KEYS, LEVEL
from riverbus.core.model.rules import Rules
from riverbus.core.ports.interfaces import ReadResult
from riverbus.core.ports.results import AppliedEntry, BatchResult
from riverbus.core.state import long_transactions
from riverbus.core.state.admission import execute_whole
from riverbus.core.state.channels import history
from riverbus.core.state.channels.history import View
from riverbus.core.state.channels.store import Store
from riverbus.core.state.channels.tombstones import unpack
from riverbus.core.state.drafts.effects import apply_effects
from riverbus.core.state.entries import Entry, decode_entry
from riverbus.core.state.execute import LOCAL_READS, WRITES, execute_unchecked, query
from riverbus.core.state.failed_operations import NOT_BUGS, FailedOperation
from riverbus.core.state.keys.commands import memory_usage
from riverbus.core.state.keys.key import StreamKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.logged_sequences import execute_sequence
from riverbus.core.state.operations import AnyCommand
from riverbus.core.state.pausing import BEHIND_GATE
from riverbus.core.state.recounting import check_accounts
from riverbus.core.state.replies import Deferred, Outcome, effect_of
from riverbus.core.state.scratch import EntryScratch
from riverbus.core.state.snapshot.writer import SnapshotWriter
from riverbus.core.state.streams.append import open_channel
from riverbus.core.state.streams.stream import is_of_xadd
from riverbus.core.state.work import NO_LOOKUPS, Lookups, pause, shared, with_pauses
from riverbus.messages import ID_MIN, Message, MessageId, Reply, is_made_up

_RELEASED_PER_STEP = 2000  # channels and keys freed per step, which takes about a millisecond
_pack_counters = Struct("11Q").pack


def _transact(space: Keyspace, command: Transaction) -> Outcome | Lookups[Outcome]:
    """Applies a transaction, a logged sequence, or the recorded effects of scripts."""
    if command.is_sequence:
        return execute_sequence(space, command)
    if command.drafted_for:
        return apply_effects(space, command)
    return (execute_whole if space.store.level >= ALL_OR_NOTHING else execute_unchecked)(space, command)


def _decode(_: Keyspace, command: LongTransaction) -> Lookups[list[Transaction]]:
    return long_transactions.decode(command)


def _configure(space: Keyspace, rules: Rules) -> Outcome:
    space.store.change_rules(rules.with_commands_of(space.store.latest_rules), space.entry.time_ms)
    return Deferred(lambda: None, ())


_APPLIERS = WRITES | {Transaction: _transact, LongTransaction: _decode, Rules: _configure}
# Memory use before an entry, and the values the sessions' view depends on.
_Before = tuple[int, tuple[int, int, object]]


class StateMachine:
    """The replicated state of one shard, which applies log entries and answers reads.

    `rules` are the channel rules in force until an entry replaces them. The log begins after `applied_index`.
    """

    def __init__(self, rules: Rules, applied_index: int = 0, volume: Volume | None = None) -> None:
        self.store = Store(rules, volume)
        self.catalog = self.store.catalog
        self.keyspace = Keyspace(self.store)
        self.applied_index = applied_index
        self.early_count = 0  # the number of applied entries that are not committed yet; the replica maintains it
        self.time_ms = 0
        self.running_hash = bytes(16)
        # The database sizes to report while an entry is partly applied.
        self._sizes_before: dict[int, tuple[int, int]] = {}
        self.paused: Lookups[AppliedEntry] | None = None  # the generator that applies the rest of a paused entry
        self.lookups = NO_LOOKUPS  # what the next step of the paused entry will read
        self.failure: FailedOperation | None = None  # where a bug interrupted an entry; the state is then unusable

    # --- the log ------------------------------------------------------------------------------------------------------

    def apply(self, index: int, data: bytes, wants_events: bool = False, entry: Entry | None = None) -> AppliedEntry:
        """Applies a whole log entry without pausing, and returns its results.

        `data` is empty for the entries that Raft itself creates. Pass `entry` if `data` has already been decoded.
        Keyspace events are recorded only if `wants_events` is true.

        Raises DamagedEntry or UnknownEntry, in which case nothing was applied and the node must stop. Raises
        HistoryDamaged, after which the state is unusable.
        """
        return whole(self._applying(index, data, wants_events, entry))

    def step(self, index: int, data: bytes, wants_events: bool, entry: Entry | None = None) -> AppliedEntry | None:
        """Applies an entry up to its next pause. Returns the entry's results, or None if the entry has paused.

        The next call continues a paused entry. Meanwhile the store rejects lookups, so that no read sees a half-applied
        entry. The replica reopens the store's gate after it has passed on the results. `applied_index`, `time_ms` and
        the running hash change only in the last step.
        """
        store = self.store
        steps = self.paused or self._applying(index, data, wants_events, entry)
        self.paused = None
        store.is_midway = False
        try:
            self.lookups = next(steps)
        except StopIteration as end:
            applied: AppliedEntry = end.value
            return applied
        self.paused = steps
        store.is_midway = store.gate.is_closed = True
        return None

    def _applying(self, index: int, data: bytes, wants_events: bool, entry: Entry | None) -> Lookups[AppliedEntry]:
        """Applies an entry's batches in order. At each pause, yields what the next step will read, for prefetching."""
        assert index > self.applied_index, f"entry {index} after {self.applied_index}"
        if not data:
            self.applied_index = index
            return AppliedEntry(self.time_ms, [])
        entry = entry or decode_entry(data)
        store, keyspace = self.store, self.keyspace
        time_ms = max(self.time_ms, entry.time_ms)
        scratch = keyspace.entry = EntryScratch(index, time_ms, wants_events, entry.batches, (self.running_hash, data))
        keyspace.work = 0
        keyspace.pause_at = limits.STEPPED_FROM_WORK // 2  # halved, since a second step may run at the end of this turn
        self._sizes_before = keyspace.database_sizes()
        before = store.memory_bytes, (store.generation, store.level, keyspace.tables.settings)

        functions = _APPLIERS, open_channel, effect_of
        hashed = [self.running_hash, data]
        results: list[BatchResult] = []
        try:
            for batch in entry.batches:
                keyspace.counts_reads = (
                    batch.origin == keyspace.uses.origin and batch.seq > 0
                )  # only for this node's clients
                ops = batch.ops.copy()
                outcomes: list[Any] = []
                marks = [keyspace.work]
                shared_until = 0
                while (
                    appended := apply_batch(store, keyspace, ops, time_ms, functions, (outcomes, marks, hashed))
                ) is None:
                    is_last = len(outcomes) == len(ops) and batch is entry.batches[-1]
                    for lookups in self._go_on(ops, outcomes, is_last):
                        scratch.reply_strings = scratch.reply_strings or {}
                        outcomes[shared_until:] = shared(scratch.reply_strings, outcomes[shared_until:])
                        shared_until = len(outcomes)
                        applied_ops = chain(*[result.ops for result in results], ops[: len(outcomes)])
                        if BEHIND_GATE.issuperset(map(type, applied_ops)):
                            yield lookups
                results.append(BatchResult(batch.origin, batch.seq, ops, outcomes, appended, scratch.events, marks))
                scratch.events = {}
                if store.ranking.heaps:
                    store.ranking.changed.update(dict(appended.counts()))
            return self._finish(index, data, results, hashed, before)
        except NOT_BUGS:
            raise
        except BaseException as error:
            self.failure = FailedOperation.of(index, entry, (len(results), store.operation), error)
            raise

    def _go_on(self, ops: list[AnyCommand], outcomes: list[Any], is_last: bool) -> Lookups[None]:
        """Runs the remaining steps of a batch's current operation, with pauses, and stores the result in `outcomes`.

        A `LongTransaction` in `ops` is replaced with the `Transaction` that it decodes to.
        """
        keyspace = self.keyspace
        at = len(outcomes) - 1
        if type(ops[at]) is LongTransaction:
            parts = yield from outcomes[at]
            outcomes[at] = yield from long_transactions.execute_in_steps(keyspace, parts)
            ops[at] = long_transactions.joined(parts)
        elif type(outcomes[at]) is GeneratorType:
            pauses_itself = type(ops[at]) is Transaction
            outcomes[at] = yield from (outcomes[at] if pauses_itself else with_pauses(keyspace, outcomes[at]))
        if keyspace.work >= keyspace.pause_at and not is_last:
            yield pause(keyspace)

    def _finish(
        self, index: int, data: bytes, results: list[BatchResult], hashed: list[bytes], before: _Before
    ) -> AppliedEntry:
        """Finishes an entry: frees expired and excess data, updates the running hash, and returns the entry's
        results.
        """
        store, keyspace = self.store, self.keyspace
        scratch = keyspace.entry
        memory_before, view = before
        time_ms = self.time_ms = scratch.time_ms
        self.lookups = NO_LOOKUPS
        scratch.reply_strings = None
        scratch.reply_bytes = 0
        scratch.read_replies = {}
        scratch.batches = scratch.lineage = ()
        keyspace.counts_reads = True
        for result in results:  # small operations cause no pause, because the entry's size limits their number
            keyspace.work += max(len(result.outcomes), len(result.appended))
        store.expire_due(time_ms)  # never reorder these steps, because all replicas must free the same data
        keyspace.free_due()
        tables = keyspace.tables
        if tables.kept_keys.count or (tables.publish_keys.count and store.level >= KEPT_KEYS):
            tables.forget_keys(keyspace.steady_ms)
        store.make_room(time_ms, memory_before)
        if store.stored_bytes:
            hashed.append(b"%d " % store.stored_bytes)
        if scratch.digest:
            hashed.append(b"%d" % scratch.digest)
        stored = store.channels, store.messages, store.bytes, store.memory_bytes, store.dropped
        keys = (
            keyspace.count,
            store.key_bytes,
            tables.publish_keys.count + tables.kept_keys.count,
            tables.sequences.count,
        )
        hashed.append(_pack_counters(*stored, *store.floor, *keys))
        self.running_hash = xxh3_128_digest(b"".join(hashed))
        self.applied_index = index
        return AppliedEntry(
            time_ms,
            results,
            scratch.events.get(store.operation, []),
            scratch.changes,
            scratch.expired,
            keyspace.work,
            scratch.has_flush,
            store.generation != view[0],
            (store.generation, store.level, keyspace.tables.settings) != view,
            len(data),
            scratch.evicted,
            scratch.failed_reads,
        )

    @property
    def next_expiry_ms(self) -> int | None:
        """The time from which an empty entry would free something, or None if there is nothing to free.

        The value may be too early, but never too late. If it is at or before `time_ms`, the leader should propose an
        entry immediately.
        """
        flushes = self.store.database_flushes
        if self.keyspace.has_flushed or (flushes and not all(flush.is_only_on_disk for flush in flushes.values())):
            return self.time_ms
        due_ms = self.store.next_due_ms(self.time_ms)
        if (kept := self.keyspace.tables.kept_keys).count:
            kept_ms = kept.next_due_ms(self.store.window_ms_max) + self.store.clock.jumped_ms
            due_ms = kept_ms if due_ms is None else min(due_ms, kept_ms)
        key_ms = self.keyspace.next_expiry_ms
        return due_ms if key_ms is None else key_ms if due_ms is None else min(due_ms, key_ms)

    # --- keys ---------------------------------------------------------------------------------------------------------

    def query(self, command: AnyCommand, now_ms: int) -> Reply:
        """Answers a read.

        `now_ms` determines which keys have expired and how long stream entries have been idle. If `now_ms` is behind
        the time of the last log entry, the log entry's time is used instead.
        """
        return query(self.keyspace, command, max(now_ms, self.time_ms))

    def query_in_steps(self, command: AnyCommand, now_ms: int) -> Any:
        """Answers a read, or returns a task if the read may take long.

        Entries may be applied between the task's steps, but the reply reflects the state at the first step.
        """
        return LOCAL_READS[type(command)](self.keyspace, command, now_ms if now_ms > self.time_ms else self.time_ms)

    def version(self, name: bytes, now_ms: int) -> int:
        """Returns the version of a key that WATCH records in the `watched` field of a `Transaction`.

        Entries that were applied before their commit are not counted, because they may still be lost.
        """
        return self.keyspace.version(name, max(now_ms, self.time_ms), self.applied_index - self.early_count)

    def has_changed(self, name: bytes, version: int, now_ms: int) -> bool:
        return self.keyspace.has_changed(name, version, max(now_ms, self.time_ms))

    def is_stream(self, name: bytes) -> bool:
        return isinstance(self.keyspace.see(name, self.time_ms), StreamKey)

    def is_xadd_stream(self, name: bytes) -> bool:
        """True if a publish to this name would write into a stream that XADD created."""
        key = self.keyspace.see(name, self.time_ms)
        if not isinstance(key, StreamKey) or (channel := self.store.get(name)) is None:
            return False
        return channel.is_explicit and is_of_xadd(key, channel) and not self.store.keeps_apart(name)

    def shown_log(self, name: bytes) -> bytes:
        """Returns the log that tools show for a name: the channel's log, unless only a separate stream has messages."""
        log_name = self.store.log_name(name)
        return log_name if log_name != name and self.length(log_name) and not self.length(name) else name

    def shown_name(self, log_name: bytes) -> bytes | None:
        """Returns the name under which tools show a log, or None if tools do not list the log."""
        if not log_name.startswith(OTHERS):
            return log_name
        name = name_in_database(log_name)
        return name if self.shown_log(name) == log_name else None

    def key_bytes(self, name: bytes, now_ms: int) -> int | None:
        """Returns the memory plus disk space that a key uses, or None if the key does not exist."""
        return memory_usage(self.keyspace, MemoryUsage(name), max(now_ms, self.time_ms))

    # --- statistics ---------------------------------------------------------------------------------------------------

    @property
    def level(self) -> int:
        """The format version, which determines what the shard's log may contain (model/levels.py)."""
        return self.store.level

    def database_sizes(self) -> dict[int, tuple[int, int]]:
        """Returns, for each database, the number of keys and the number of keys that have an expiry.

        An entry's changes are included only once the whole entry is applied.
        """
        return self._sizes_before if self.store.is_midway else self.keyspace.database_sizes()

    def key_count_of(self, database: int) -> int:
        return self.database_sizes().get(database, (0, 0))[0]

    @property
    def key_count(self) -> int:
        return self.keyspace.count - sum(flush.keys for flush in self.store.database_flushes.values())

    @property
    def rules(self) -> Rules:
        """The newest channel rules. They may still be pending until all channels have migrated to the previous
        rules.
        """
        return self.store.latest_rules

    def names(self) -> Iterator[bytes]:
        """Yields the names of all channels that have state, in arbitrary order."""
        return (channel.name for channel in self.store)

    @property
    def forgotten_until(self) -> MessageId:
        """An upper bound on the message IDs of all channels that have neither state nor a tombstone."""
        return max(self.store.floor, self.store.restore_gaps.last)

    def forgotten_after(self, id_: MessageId, partition: int | None = None) -> list[tuple[bytes, MessageId]]:
        """Returns (name, last ID) for each dropped channel whose last ID was greater than `id_`."""
        packed_id = id_.ms << 64 | id_.seq
        tombstones = self.store.tombstones
        items = tombstones.items() if partition is None else tombstones.of_partition(partition)
        return [(name, unpack(packed)) for name, packed in items if packed > packed_id]

    # --- history ------------------------------------------------------------------------------------------------------

    def length(self, name: bytes) -> int:
        channel = self.store.get(name)
        return 0 if channel is None else history.visible_length(channel, self.store.cut_ms(channel, self.time_ms))

    def figures(self, channel: Channel, now_ms: int) -> tuple[int, int, float]:
        """Returns a channel's message count, their size in bytes, and the messages per second since the oldest
        message.
        """
        cut_ms = self.store.cut_ms(channel, self.time_ms)
        count = history.visible_length(channel, cut_ms)
        if not count:
            return 0, 0, 0.0
        first_ms = (
            channel.first_id if count == channel.length else next(history.pieces_from(channel, cut_ms + 1, 0))
        ).ms
        return count, channel.retained_bytes * count // channel.length, count * 1000 / max(1000, now_ms - first_ms)

    def last_id(self, name: bytes) -> MessageId:
        """Returns the channel's last ID, or 0-0 if it never had a message. All later messages receive higher IDs.

        If the channel was dropped long ago, the result may be higher than its true last ID.
        """
        return self.store.last_id(name, self.time_ms)

    def end(self, name: bytes) -> MessageId:
        """Returns the ID from which a new reader receives all future messages without being told of a gap.

        For a channel without messages, this is the shard's start rather than 0-0. If the cluster is later replaced, a
        reader that resumes from this ID is told of the gap, whereas a reader that resumes from 0-0 would not be.
        """
        end = max(self.last_id(name), self.store.restore_gaps.last)
        return self.store.start if end == ID_MIN else end

    def is_before_start(self, name: bytes, id_: MessageId) -> bool:
        """True if an ID predates the shard, which means that the messages after it were lost with an earlier cluster.

        Returns False if retention already reports the gap, or if XADD has explicitly given the channel such old IDs.
        """
        start = self.store.start
        if id_ >= start or not start.ms or is_made_up(id_):
            return False
        channel = self.store.get(name)
        if channel is None or not channel.length:
            return id_ > self.last_id(name)
        return channel.first_id > start and id_ > channel.dropped_id

    def is_unknown(self, name: bytes, id_: MessageId) -> bool:
        """True if this state cannot have given a reader of the channel this ID.

        A reader receives the IDs of messages, the channel's `end`, or the ID just before the first message that it asks
        for. Any other ID is made up, is from a replica that is ahead, or was lost when the data was rolled back.

        Returns False if the message may have been deleted with XDEL, or if `read_after` reports a gap for the ID.
        """
        if id_ > (end := self.end(name)):
            return not is_made_up(id_) and not self.is_before_start(name, id_)
        view = self.view(name)
        if id_ == end or view is None or id_ <= max(self.store.start, self.store.restore_gaps.last):
            return False
        key = view.channel.stream
        if id_ <= history.dropped_until(view.channel, view.cut_ms) or (key is not None and id_ <= key.max_deleted):
            return False
        return not is_made_up(id_) and not view.range(id_, id_.next(), 1, False)

    def range(
        self, name: bytes, first: MessageId, last: MessageId, count: int | None = None, reverse: bool = False
    ) -> list[Message]:
        """Returns the oldest `count` messages from `first` to `last`. With `reverse`, returns the newest,
        newest first.
        """
        view = self.view(name)
        return [] if view is None else view.range(first, last, count, reverse)

    def view(self, name: bytes) -> View | None:
        """Returns a view for reading a range in parts, or None if the channel has no state.

        The view is valid until the next entry is applied (see `View.frozen`).
        """
        channel = self.store.get(name)
        return None if channel is None else View(channel, self.store.cut_ms(channel, self.time_ms))

    def stream_view(self, name: bytes) -> View | None:
        """Returns a view of the log that stream commands read under this name, or None if there is no such log."""
        return self.view(self.store.log_name(name) if self.store.may_have_apart else name)

    def read_after(
        self,
        name: bytes,
        after: MessageId,
        count: int | None = None,
        bytes_max: int | None = None,
        kinds: int | None = None,
    ) -> ReadResult:
        """Returns the messages after an ID, and at least one message if any exists. `kinds` is a mask of `1 << kind`.

        `gap_until` is exact while the channel has state or a tombstone. After that, any `after` below the shard's floor
        is reported as a gap. A result with `more` but no runs means that many messages of other kinds were skipped, and
        that the caller should continue reading.
        """
        if self.is_before_start(name, after):
            return ReadResult(self.store.start, [], self.store.start, True)
        channel = self.store.get(name)
        if channel is None:
            last_id = self.last_id(name)
            read = ReadResult(last_id if last_id > after else None, [], max(after, last_id), False)
        else:
            cut_ms = self.store.cut_ms(channel, self.time_ms)
            read = history.read_after(channel, cut_ms, after, count, bytes_max, kinds)
        return self.store.restore_gaps.split(read, after)

    # --- snapshots ----------------------------------------------------------------------------------------------------

    def begin_snapshot(self, start: Callable[[Job], object] = Job.run) -> SnapshotWriter:
        """Starts a snapshot of the current state. The snapshot is written while later entries are being applied.

        Only one snapshot may be in progress at a time. No snapshot may begin while entries are still freeing the keys
        that FLUSHALL deleted (`Keyspace.flushed`).
        """
        return SnapshotWriter(self.keyspace, self.applied_index, self.time_ms, self.running_hash, start)

    def settle(self) -> None:
        """Frees everything that FLUSHALL deleted, so that a snapshot can begin. This blocks, so use it only offline."""
        while self.keyspace.has_flushed:
            self.keyspace.discard_some()

    def leave_cluster(self) -> None:
        """Prepares the state from a backup to start a new cluster's log. Everything written after the backup is lost.

        Like any new cluster, the restored cluster starts at the highest format version that its only node supports.
        """
        self.store.restore_gaps.due_since = self.time_ms
        self.store.level = LEVEL
        self.keyspace.tables.membership = None
        self.keyspace.erased = 0

    def release_some(self) -> bool:
        """Frees a bounded part of a state machine that has been replaced. Returns False once nothing is left.

        Freeing everything at once would block the event loop. The garbage collector cannot do the job either, because
        channels and their windows refer to each other, and old cycles are never collected (runtime/collector.py).
        """
        store, keyspace = self.store, self.keyspace
        self.paused = None
        for window in (*store.windows, *store.retired):
            window.heap = []
        if store.aborted:
            if store.aborted[-1].discard_some():
                store.aborted.pop()
            return True
        freed = 0
        while store.resident and freed < _RELEASED_PER_STEP:
            freed += len(store.resident.pop())
        if store.resident:
            return True
        while keyspace.flushed and freed < _RELEASED_PER_STEP:
            freed += 1 + len(keyspace.flushed.pop())
        if len(keyspace.garbage) > _RELEASED_PER_STEP:
            del keyspace.garbage[-_RELEASED_PER_STEP:]
            return True
        partitions, keys = store.partitions, keyspace.partitions
        if freed + len(partitions) + store.channels + keyspace.count <= _RELEASED_PER_STEP:
            partitions.clear()  # free a small state at once, skipping the loop below
            keys.clear()
            store.ranking.heaps.clear()
        while partitions and freed < _RELEASED_PER_STEP:
            freed += 1 + len(partitions.pop()) + len(keys.pop())
            del store.ranking.heaps[len(partitions) :]
        if not partitions:  # these two refer back to the state, and would keep its LSM trees on disk
            vars(store.catalog).clear()
            vars(keyspace.disk_keys).clear()
        return bool(partitions)

    def invariants(self) -> None:
        self.store.invariants(self.keyspace.memory)
        self.keyspace.invariants()
        check_accounts(self.keyspace)
