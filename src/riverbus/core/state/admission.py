"""Decides before a transaction's first write whether the whole transaction may run.

A transaction must not stop halfway because the shard is full. If the memory limit or another Riverbus limit would
reject one command, none of the commands is executed. Other errors, such as WRONGTYPE, affect only the failing command,
as in Redis. The total size of the replies is also limited, because larger replies would be lost. The total work
(work.py) is limited because all clients of the shard wait while a transaction runs.

For most transactions, cheap upper bounds prove that no limit can be reached (write_bounds.py, reply_bounds.py). The
remaining transactions are *rehearsed*: they run once on copies of their keys. A rehearsal accounts for the order of
commands, so the memory that a DEL frees is available to a later SET. After admission, no command is rejected for lack
of memory. A bound that is too low can therefore let the shard slightly exceed its limit, but cannot leave a transaction
half done.

The writes of a script are also logged as a transaction, with these additional rules:

- The script records a *stamp*, or version, for each name that it uses (drafts/stamps.py). If a stamp has changed, the
  transaction is rejected as a conflict.
- If no stamps cover the script's stream writes, as at format version 6, the transaction is rehearsed. Those writes must
  then return the results that the script saw (`Transaction.expected`).
- The writes set and check expiry times as of the time when the script ran, so a key that the script saw cannot expire
  between two of the writes.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain
from types import GeneratorType

from xxhash import xxh3_64_intdigest

from riverbus import commands, limits
from riverbus._native import reply_work
from riverbus.commands import Transaction, split_name, touched_by
from riverbus.core.loop.steps import whole
from riverbus.core.model.levels import (
    ISOLATED_LISTINGS,
    LAZY_FLUSHDB,
    MEASURED_WORK,
    OVERDRAFTS,
    SCRIPT_CLOCKS,
    STAMPS,
)
from riverbus.core.model.refusals import REPLY_TOO_LARGE
from riverbus.core.model.rules import UNLIMITED
from riverbus.core.state import execute, replies
from riverbus.core.state.drafts.draft import Draft
from riverbus.core.state.drafts.listing import DraftLister
from riverbus.core.state.drafts.listing_stamps import is_listing_current, is_listing_name
from riverbus.core.state.drafts.stamps import stamp_with
from riverbus.core.state.keys.flushing import memory_by_partition
from riverbus.core.state.keys.key import NO_EXPIRY, Key, StreamKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.operations import AnyCommand
from riverbus.core.state.pubsub import refusal_of_keys, refusal_of_producer, refuses_producer
from riverbus.core.state.replies import Deferred, Outcome
from riverbus.core.state.reply_bounds import may_reply_too_much
from riverbus.core.state.work import NO_LOOKUPS, Lookups, pause, with_pauses
from riverbus.core.state.write_bounds import needs_rehearsal
from riverbus.messages import NULL_ARRAY, ErrorReply, Reply, reply_bytes

ANY_RESULT = 0  # in place of a digest: any result but an error will do

_FREED_PER_STEP = 8192
_CONSUMERS_PER_WRITE = 4  # to copy so many takes as long as a small write
_IDLE_FIELDS: dict[type, str] = {
    commands.XAutoClaim: "min_idle_ms",
    commands.XClaim: "min_idle_ms",
    commands.XReadGroup: "claim_ms",
}


def execute_whole(space: Keyspace, command: Transaction) -> Lookups[Outcome]:
    """Carries out all commands of a transaction, or none."""
    if command.function_stamps and not space.tables.scripts.libraries.has_all(command.function_stamps):
        return NULL_ARRAY
    is_script = bool(command.stamps)
    if is_script:
        if (yield from is_stale(space, command.stamps, command.time_ms)):
            return NULL_ARRAY
        command = delayed(command, space.entry.time_ms - command.time_ms)
    is_measured = space.store.level >= MEASURED_WORK and owes_replies(command, is_script)
    work_max = limits.TRANSACTION_WORK_MAX if is_measured else None
    refusal = yield from refusal_of(space, command, work_max)
    if refusal is not None:
        return refusal
    space.entry.is_admitted = True
    if command.time_ms:
        space.entry.lag_ms = lag_of(space, command.time_ms)
    try:
        return (yield from execute.execute_unchecked(space, command))
    finally:
        space.entry.is_admitted = False
        space.entry.lag_ms = 0


def is_stale(space: Keyspace, stamps: Sequence[tuple[bytes, bytes]], ran_at_ms: int) -> Lookups[bool]:
    """True if a name that a script has used, or a listing, has changed since it ran.

    To expire is a change, unless the script has a hold (keys/holds.py). So is a step of the clocks.
    """
    if 0 < ran_at_ms <= space.store.clock.last_ms:
        return True
    now_ms = ran_at_ms if ran_at_ms in space.expiry_holds else space.entry.time_ms
    writes_at_ms = space.entry.time_ms - lag_of(space, ran_at_ms)
    earlier_ms, later_ms = sorted((writes_at_ms, now_ms))
    for name, stamp in stamps:
        if is_listing_name(name) and space.level >= ISOLATED_LISTINGS:
            is_current = yield from with_pauses(space, is_listing_current(space, name, stamp, now_ms))
        else:
            key = space.see(name, earlier_ms)
            has_expired = key is not None and NO_EXPIRY < key.expire_ms <= later_ms
            is_current = not has_expired and stamp_with(space.store, name, key).startswith(stamp)
        if not is_current:
            return True
    return False


def lag_of(space: Keyspace, ran_at_ms: int) -> int:
    """Returns the keyspace's `lag_ms` for the writes of a script that ran at this time. 0 stands for no script."""
    return space.entry.time_ms - ran_at_ms if ran_at_ms and space.level >= SCRIPT_CLOCKS else 0


def delayed(script: Transaction, delay_ms: int) -> Transaction:
    """Returns the script with `delay_ms` added to the minimum idle times of its claims.

    So a claim takes the entries that were idle for long enough when its script ran.
    """
    if _IDLE_FIELDS.keys().isdisjoint(map(type, script.commands)):
        return script
    return script._replace(commands=tuple(_delayed(each, delay_ms) for each in script.commands))


def _delayed(command: AnyCommand, delay_ms: int) -> AnyCommand:
    field = _IDLE_FIELDS.get(type(command))
    if field is None:
        return command
    idle_ms = getattr(command, field)
    if not idle_ms:
        return command
    return command._replace(**{field: max(0, idle_ms + delay_ms)})


def refusal_of(space: Keyspace, transaction: Transaction, work_max: int | None) -> Lookups[Reply]:
    """Decides whether a transaction may be carried out.

    Returns None if it is admitted, NULL_ARRAY for a conflict, or else an error. The state does not change.
    Without `work_max`, neither its work nor its replies can refuse it.
    """
    has_keys = commands.PublishOnce in map(type, transaction.commands)
    if has_keys and (refusal := refusal_of_keys(transaction.commands, transaction, space)) is not None:
        return refusal
    room = limits.OUTBOX_REPLIES_BYTES_MAX - transaction.earlier_reply_bytes
    if space.entry.reply_bytes:
        room -= _taken_by_entry(space, transaction)
    may_be_too_large = work_max is not None and may_reply_too_much(space, transaction.commands, work_max, room)
    if not may_be_too_large and not needs_rehearsal(space, transaction):
        return None
    if execute.has_conflict(space, transaction):
        return NULL_ARRAY
    return (yield from rehearse(space, transaction, [transaction], work_max, is_script=bool(transaction.stamps)))


def _taken_by_entry(space: Keyspace, transaction: Transaction) -> int:
    """Returns by how many bytes the entry's earlier transactions lower the limit of this one's replies.

    A replica holds all replies of an entry at once. Together they may be as large as the shard's memory, or as one
    reply. Small ones always pass. So does the later part of an EXEC, because its first part has taken effect.
    """
    if transaction.earlier_reply_bytes:
        return 0
    beside_one_reply = max(0, space.store.rules.shard_bytes_max - limits.OUTBOX_REPLIES_BYTES_MAX)
    most = limits.OUTBOX_REPLIES_BYTES_MAX - limits.SMALL_REPLIES_BYTES
    return max(0, min(space.entry.reply_bytes - beside_one_reply, most))


def owes_replies(transaction: Transaction, is_script: bool) -> bool:
    """True if the transaction is to be refused when its replies are too large to send.

    A script has had its replies already. So has the later part of one, which `ignores_memory`. The later part of an
    EXEC differs from that by its `earlier_reply_bytes`.
    """
    continues_exec = transaction.earlier_reply_bytes > 0
    is_answered = is_script or transaction.ignores_memory
    return continues_exec or not is_answered


def rehearse(
    space: Keyspace,
    transaction: Transaction,
    parts: Sequence[Transaction],
    work_max: int | None,
    is_script: bool = False,
    reply_sizes: list[int] | None = None,
) -> Lookups[Reply]:
    """Runs a transaction on a draft, and returns its refusal, or None if it is admitted.

    `parts` have the commands. Each begins with a pause, unless it is the transaction itself. If it is admitted,
    `reply_sizes` gets the bytes of its replies and of the earlier ones.
    """
    draft = Draft(space)
    draft.counts_reads = False
    draft.entry.lag_ms = lag_of(space, transaction.time_ms)
    draft.work_max = UNLIMITED if work_max is None else work_max
    draft.pause_at = min(space.pause_at - space.work, limits.STEP_WORK)
    counts_replies = work_max is not None
    refusal = yield from _run_on(draft, space, transaction, parts, counts_replies, is_script, reply_sizes)
    space.work += draft.work
    while len(parts) > 1 and draft.free_some(_FREED_PER_STEP):  # to free all at once would be a long step
        yield NO_LOOKUPS
    return refusal


def _borrow_all(draft: Draft, space: Keyspace, queued: Sequence[AnyCommand]) -> Lookups[None]:
    """Copies the keys that these commands touch into the draft, and stops once its work limit is exceeded."""
    for name in [name for command in queued for name in touched_by(command)]:
        if name in draft.store.sources:
            continue
        key = space.find(name)
        if isinstance(key, StreamKey):  # the consumers are the only part of a key that is costly to copy
            draft.work += sum([1 + len(group.consumers) // _CONSUMERS_PER_WRITE for group in key.groups.values()])
        if draft.work > draft.work_max:
            return
        draft.borrow(name, space)
        if draft.work >= draft.pause_at:
            yield pause(draft)


def _run_on(
    draft: Draft,
    space: Keyspace,
    transaction: Transaction,
    parts: Sequence[Transaction],
    counts_replies: bool,
    is_script: bool,
    reply_sizes: list[int] | None,
) -> Lookups[Reply]:
    """Runs the commands on an empty draft, and returns the first refusal."""
    room = _ReplyRoom(space, transaction, counts_replies, is_measured=draft.work_max < UNLIMITED)
    skipped = () if counts_replies else execute.READS  # a read matters only for its reply and its work

    for part in parts:
        if part is not transaction:
            yield pause(draft, part)
        yield from _borrow_all(draft, space, [each for each in part.commands if type(each) not in skipped])
        if draft.work > draft.work_max:
            return replies.TOO_MUCH_WORK
    _set_memory_limits(draft, space, transaction, is_script)

    rehearsal = _Rehearsal(draft, space, transaction, room)
    for part in parts:
        if part is not transaction:
            yield pause(draft, part)
        refusal = yield from rehearsal.run([each for each in part.commands if type(each) not in skipped])
        if refusal is not None:
            return refusal
    if reply_sizes is not None:
        reply_sizes.append(limits.OUTBOX_REPLIES_BYTES_MAX - room.left)
    return None


class _ReplyRoom:
    """The bytes that the replies of a rehearsed transaction may still take."""

    def __init__(self, space: Keyspace, transaction: Transaction, counts_replies: bool, is_measured: bool) -> None:
        self._counts_replies = counts_replies
        self._is_measured = is_measured
        self._taken_by_entry = _taken_by_entry(space, transaction) if is_measured else -UNLIMITED
        self.left = limits.OUTBOX_REPLIES_BYTES_MAX - transaction.earlier_reply_bytes
        if is_measured:
            self.left -= reply_bytes([])  # of the array itself

    def take(self, outcome: Outcome) -> Reply:
        """Counts a reply. Returns the transaction's refusal if it does not fit, or else None."""
        if self._counts_replies:
            self.left -= _counted_bytes(outcome, self._is_measured)
            if self.left < 0:
                return REPLY_TOO_LARGE
        return replies.NO_ROOM_FOR_REPLIES if self.left < self._taken_by_entry else None


class _Rehearsal:
    """Runs the parts of a transaction, one after the other, on a draft that has copies of all their keys."""

    def __init__(self, draft: Draft, space: Keyspace, transaction: Transaction, room: _ReplyRoom) -> None:
        self._draft = draft
        self._space = space
        self._room = room
        self._expected = iter(transaction.expected)
        self._lister = DraftLister(draft, [space])
        # The databases in which a flush would still make room.
        self._unflushed = set() if transaction.ignores_memory else {None, *range(limits.DATABASES)}

    def run(self, queued: Sequence[AnyCommand]) -> Lookups[Reply]:
        """Runs commands with pauses, and returns the first refusal, or None."""
        draft = self._draft
        for command in queued:
            if draft.work >= draft.pause_at:
                yield pause(draft)
            outcome = self._start(command)
            draft.work += 1 + reply_work(outcome)
            if type(outcome) is GeneratorType:
                outcome = yield from with_pauses(draft, outcome, draft.work_max)

            if type(command) not in execute.READS:
                refusal = _refusal_after_write(self._space, draft, outcome, next(self._expected, None))
                if refusal is not None:
                    return refusal
            if outcome is replies.TOO_MUCH_WORK or draft.work > draft.work_max:
                return replies.TOO_MUCH_WORK
            if (refusal := self._room.take(outcome)) is not None:
                return refusal
        return None

    def _start(self, command: AnyCommand) -> Outcome:
        """Carries a command out on the draft. A long one returns its task."""
        is_flush = isinstance(command, commands.FlushAll | commands.FlushDatabase)
        if is_flush and self._unflushed:
            count_flush(self._space, self._draft, command, self._unflushed)
        read = execute.READS.get(type(command))
        if read is None:
            return _rehearse_write(self._space, self._draft, command)
        if type(command) is commands.ListKeys:
            return self._lister.answer(command)
        return read(self._draft, command, self._space.entry.time_ms)


def _set_memory_limits(draft: Draft, space: Keyspace, transaction: Transaction, is_script: bool) -> None:
    """Gives a draft the room that the transaction would have in the shard. Its keys must be borrowed already."""
    if not transaction.ignores_memory:
        draft.store.take_limits()
        draft.stream_ceiling = space.stream_ceiling
    if transaction.allows_oom:
        draft.store.memory_max = draft.overdraft_ceiling
        draft.overdraws_caps = True
    elif is_script and space.level >= OVERDRAFTS:
        draft.bytes_before_script = draft.store.explicit_bytes
    draft.freeable = flushed_memory(space)


def flushed_memory(space: Keyspace) -> Iterator[int]:
    """Yields, part by part, the memory of the keys that FLUSHDB has deleted and that are not freed yet."""
    if space.store.database_flushes:
        yield from memory_by_partition(space, lambda key: space.store.flush_of(key) is not None)


def _counted_bytes(outcome: Outcome, is_counted_fully: bool) -> int:
    """Returns the size of a reply. It renders no deferred one, for which every replica might have to read its disk."""
    if isinstance(outcome, Deferred):
        return outcome.size if is_counted_fully else 0
    if outcome is REPLY_TOO_LARGE and is_counted_fully:
        return limits.OUTBOX_REPLIES_BYTES_MAX + 1
    return reply_bytes(outcome)


def _rehearse_write(space: Keyspace, draft: Draft, command: AnyCommand) -> Outcome:
    """Carries a write out on the copies. A long one returns its task."""
    if isinstance(command, commands.LibrariesChange):
        return None  # its node has tried it, on the table that `function_stamps` names
    if type(command) is commands.PublishRun and refuses_producer(space, command.channel, command.producer):
        # The draft has no copy of the shard's producers.
        return refusal_of_producer(draft.store, space.store.accounts.tenants, command)
    if isinstance(command, commands.Publish | commands.PublishOnce | commands.PublishRun):
        draft.take(command.channel)  # an expired key of that name frees its memory
    if type(command) is commands.Publish:
        outcomes: list[Outcome] = []
        whole(execute.execute_each(draft, [command], outcomes, UNLIMITED))
        return replies.together(outcomes)
    outcome = execute.WRITES[type(command)](draft, command)
    is_flushall = isinstance(command, commands.FlushAll) and command.command == "flushall"
    if is_flushall and space.level < STAMPS:
        draft.store.memory_max = space.store.rules.shard_bytes_max  # level 6 forgets the shard's share here
    return outcome


def _refusal_after_write(space: Keyspace, draft: Draft, outcome: Outcome, digest: int | None) -> Reply:
    """Returns the refusal that a rehearsed write means for its transaction, or None if that may go on."""
    if draft.store.shortage is not None:
        space.store.refuse(draft.store.shortage)
        return draft.store.refusal
    if type(outcome) is ErrorReply and (outcome in replies.LIMIT_ERRORS or digest == ANY_RESULT):
        return outcome
    is_as_expected = digest in (None, ANY_RESULT) or digest == digest_of(outcome)
    return None if is_as_expected else NULL_ARRAY


def count_flush(space: Keyspace, draft: Draft, command: AnyCommand, unflushed: set[int | None]) -> None:
    """Credits the draft with the memory that a flush frees in keys that were not copied.

    `unflushed` has databases, and None for the whole shard.
    """
    if isinstance(command, commands.FlushAll) or space.sizes(command.database)[0] == space.count > 0:
        draft.store.explicit_bytes = space.memory - space.store.key_bytes + draft.store.key_bytes
        draft.freeable = iter(())
        unflushed.clear()
    elif command.database in unflushed and space.sizes(command.database)[0]:
        unflushed.remove(command.database)
        copied = draft.store.sources

        def is_counted(key: Key) -> bool:
            is_there = split_name(key.name)[0] == command.database and space.store.flush_of(key) is None
            return is_there and key.name not in copied

        if space.level >= LAZY_FLUSHDB:
            draft.freeable = chain(draft.freeable, memory_by_partition(space, is_counted))
        else:
            draft.store.explicit_bytes -= sum(memory_by_partition(space, is_counted))


def digest_of(outcome: Outcome) -> int:
    """Returns a hash of a write's result, which is above `ANY_RESULT`.

    Idle times, which change by themselves, don't count.
    """
    if isinstance(outcome, commands.Pairs):  # XREADGROUP with CLAIM
        outcome = [[entry[0] for entry in entries] for _, entries in outcome.items if isinstance(entries, list)]
    effect = b" ".join(b"%d" % number for number in replies.effect_of(outcome))
    return 1 + xxh3_64_intdigest(effect) // 4
