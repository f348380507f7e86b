"""Plans a MULTI/EXEC transaction as Raft log operations, with one operation per shard.

Replicas apply an operation atomically, but an operation belongs to the log of a single shard. `atomic_plan` therefore
decides which commands must be logged together:

- A transaction that writes or watches keys must become an operation. With WATCH the transaction is all or nothing, so
  it is rejected if its keys span several shards. Without WATCH, each shard receives its own operation, and the
  operations are submitted one after another.
- A transaction with several reads or messages, which include plain XADDs, becomes an operation if they all belong to
  one shard. Otherwise another client's write could come between two reads, or a failover between two messages.
- In a cluster with one shard, a transaction that lists or counts keys also becomes an operation.
- Any other transaction runs command by command (transactions.py).

Commands that belong to no operation run individually after the operations. An example is a PUBLISH to a channel in a
different shard from the transaction's keys.

While an operation is being applied, the shard's clients wait on every node, so the work in one operation is limited.
This module counts only the work that the arguments reveal. Replicas measure the work that depends on stored data
(state/work.py).

Planning a long transaction must not block the event loop either, so planning runs as a task that handles STEP_WORK
commands per step.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import compress, islice
from typing import NamedTuple, TypeAlias

from riverbus import commands, limits
from riverbus.commands import FACTS, LISTINGS, Command, Order, Publish, argument_work, is_plain, names_keys
from riverbus.core.handlers.channels import own_stream_first
from riverbus.core.handlers.listings import as_listing, isolates_listings
from riverbus.core.handlers.parts import (
    COUNTED,
    are_replies_too_large,
    bounded,
    by_shard,
    foreseen_refusal,
    steps_of,
)
from riverbus.core.loop.steps import Task
from riverbus.core.model.refusals import CROSS_SHARD, REPLY_TOO_LARGE, TRANSACTION_TOO_LONG
from riverbus.core.model.rules import NONE
from riverbus.core.ports.writes import ack_of
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.transaction import aborted
from riverbus.core.sessions.writing import needs_node_size, with_node_size
from riverbus.core.state.replies import TOO_MUCH_WORK
from riverbus.limits import QUANTUM_US
from riverbus.messages import XADD, ErrorReply


class Operation(NamedTuple):
    """One shard's part of a transaction.

    `positions` are those of its commands in the queue. A command with keys of several shards is in several.
    """

    shard: int
    transaction: commands.Transaction
    positions: list[int]


_FLUSHES = (commands.FlushAll, commands.FlushDatabase)
PARTS = {kind for kind, facts in FACTS.items() if facts.log is not None and names_keys(kind)} | set(_FLUSHES)
_ON_ALL_KEYS = (*_FLUSHES, commands.ListKeys)
_LOGGED = PARTS | {commands.ListKeys}
_WRITES = {kind for kind in PARTS if FACTS[kind].order is Order.WRITE and kind is not Publish}
Planned: TypeAlias = list[Operation] | ErrorReply | None  # None: it needs no operation. An error refuses all of it


def atomic_plan(
    session: Session, queued: Sequence[Command], watched: Mapping[bytes, int], work_max: int
) -> Task[Planned]:
    """Returns a transaction's operations, each with at most `work_max`, or its refusal.

    Returns None if the transaction runs command by command.
    """
    kinds = set(map(type, queued))
    must_be_atomic = bool(watched) or not _WRITES.isdisjoint(kinds)
    if not kinds.isdisjoint(LISTINGS) and isolates_listings(session.backend.view):
        queued = yield from _with_logged_listings(session, queued)
        must_be_atomic = True
    if not must_be_atomic and not _has_several_parts(queued):
        return None
    if len(queued) > work_max:
        return TRANSACTION_TOO_LONG
    if not watched:
        operation = yield from _of_plain_writes(session, queued, work_max)
        if operation is not None:
            return [operation]

    shards, keyed = yield from _shards_of_keys(session, queued, watched)
    if not shards and not must_be_atomic:
        shards = yield from _shards_of_messages(session, queued)
    if len(shards) > 1:
        if watched:
            return CROSS_SHARD
        only_flushes = len(keyed) == 1 and isinstance(keyed[0], _FLUSHES)
        if only_flushes or not must_be_atomic:
            return (yield from _refusal_of_publishes(session, queued))

    parts, outside = yield from _by_operation(session, queued, shards)
    watch_work = len(watched) // 4
    # A node with little memory has a lower limit for the replies to reads.
    withheld = 0 if must_be_atomic else limits.OUTBOX_REPLIES_BYTES_MAX - session.registry.request_budget.reply_bytes
    operations = []
    for shard, (positions, pieces) in parts.items():
        prepared = yield from _prepared(session, pieces, watch_work, work_max)
        if prepared is None:
            return TRANSACTION_TOO_LONG
        transaction = commands.Transaction(tuple(watched.items()), prepared, earlier_reply_bytes=withheld)
        operations.append(Operation(shard, transaction, positions))

    refusal = yield from _refusal_of_publishes(session, outside)
    if refusal is not None:
        return refusal
    return (yield from _admitted(session, operations, work_max))


def _with_logged_listings(session: Session, queued: Sequence[Command]) -> Task[list[Command]]:
    """Returns the commands with a `ListKeys` in place of each that lists or counts keys."""
    logged: list[Command] = []
    for some in steps_of(queued):
        logged += [as_listing(session.registry, each) if isinstance(each, LISTINGS) else each for each in some]
        yield len(some)
    return logged


def _has_several_parts(queued: Sequence[Command]) -> bool:
    """True if the transaction has more than one read or message. A single one is atomic without an operation."""
    parts = islice(compress(queued, map(PARTS.__contains__, map(type, queued))), 2)
    return sum(map(commands.count_of, parts)) > 1


def _shards_of_keys(
    session: Session, queued: Sequence[Command], watched: Mapping[bytes, int]
) -> Task[tuple[dict[int, None], list[Command]]]:
    """Returns the shards whose keys a transaction watches or uses, in that order, and the commands that use keys."""
    shards = dict.fromkeys(map(session.backend.shard_of, watched))
    keyed: list[Command] = []
    for some in steps_of(queued):
        for command in some:
            if type(command) in _LOGGED and not _is_message(command):
                keyed.append(command)
                pieces = _pieces(session, command)
                shards.update(dict.fromkeys(pieces))
                if len(pieces) > 1:
                    yield len(commands.keys_of(command))  # to find a key's shard takes about a microsecond
        yield QUANTUM_US
    return shards, keyed


def _shards_of_messages(session: Session, queued: Sequence[Command]) -> Task[dict[int, None]]:
    """Returns the shards in whose logs a transaction publishes."""
    shards: dict[int, None] = {}
    for some in steps_of(queued):
        logged = [each for each in some if type(each) is Publish and not _is_ephemeral(session, each)]
        shards.update(dict.fromkeys([session.backend.shard_of(each.channel) for each in logged]))
        yield QUANTUM_US
    return shards


def _by_operation(
    session: Session, queued: Sequence[Command], shards: Mapping[int, None]
) -> Task[tuple[dict[int, tuple[list[int], list[Command]]], list[Command]]]:
    """Splits a transaction by shard: returns each shard's pieces of commands, with their positions in `queued`.

    Also returns the publishes that are left out: those of other shards, and those of durability none.
    """
    parts: dict[int, tuple[list[int], list[Command]]] = {shard: ([], []) for shard in shards}
    outside: list[Command] = []
    for positions in steps_of(range(len(queued))):
        for at in positions:
            command = queued[at]
            if type(command) not in _LOGGED:
                continue
            pieces = _pieces(session, command)
            if _is_message(command):
                is_of_other_shard = not pieces.keys() <= parts.keys()
                if is_of_other_shard or _is_ephemeral(session, command):
                    outside.append(command)
                    continue
            for shard, piece in pieces.items():
                shard_positions, shard_pieces = parts[shard]
                shard_positions.append(at)
                shard_pieces.append(piece)
        yield QUANTUM_US
    return parts, outside


def _prepared(session: Session, pieces: list[Command], work: int, work_max: int) -> Task[tuple[Command, ...] | None]:
    """Returns an operation's commands as the log takes them, or None if they are too much work.

    `work` is that of its WATCH.
    """
    among = max(1, sum(map(COUNTED.__contains__, map(type, pieces))))
    paused_at = 0
    prepared = []
    for command in pieces:
        prepared.append(prepared_for_log(session, command, among))
        own_work = argument_work(prepared[-1:])
        work += own_work
        is_too_long = own_work > limits.COMMAND_WORK_MAX and type(command) is not commands.Del  # which has pieces
        if is_too_long or work > work_max:
            return None
        if work - paused_at >= limits.STEP_WORK:
            paused_at = work
            yield QUANTUM_US
    return tuple(prepared)


def _of_plain_writes(session: Session, queued: Sequence[Command], work_max: int) -> Task[Operation | None]:
    """Returns the commands as one operation if all are plain writes of one shard within `work_max`, or else None.

    Such writes need not be split, cut down or looked up.
    """
    backend = session.backend
    shards: set[int] = set()
    logged: list[Command] = []
    has_publishes = Publish in map(type, queued)
    work = 0
    for some in steps_of(queued):
        if logged:
            yield QUANTUM_US
        if not all(map(is_plain, some)):
            return None
        shards.update(map(backend.shard_of, _names_of(some)))
        if has_publishes:
            work += argument_work(some)
        if len(shards) > 1 or work > work_max:
            return None
        if backend.view.has_special_rules and any(_is_ephemeral(session, command) for command in some):
            return None
        if needs_node_size(session.registry):
            logged += [with_node_size(session.registry, each) for each in some]
        else:
            logged += some
    return Operation(shards.pop(), commands.Transaction((), tuple(logged)), list(range(len(queued))))


def _names_of(plain: Sequence[Command]) -> set[bytes]:
    return {FACTS[type(command)].keys_of(command)[0] for command in plain}


def _is_ephemeral(session: Session, command: Command) -> bool:
    """True for a message of durability none. It is in no log, so it is published after the operations."""
    return ack_of(command, session.backend.view.rule_of) == NONE


def _admitted(session: Session, operations: list[Operation], work_max: int) -> Task[Planned]:
    """Returns the operations as they are to be submitted, or the reply to EXEC if a shard would refuse one."""
    if not operations:
        return None
    refusal = yield from _refusal_of_operations(session, operations, work_max)
    if refusal is TOO_MUCH_WORK:
        return TRANSACTION_TOO_LONG
    if refusal is not None:
        return aborted(refusal.text)

    # Once the first operation is done, a lack of memory must not stop the others.
    admitted = operations[:1]
    for shard, transaction, positions in operations[1:]:
        admitted.append(Operation(shard, transaction._replace(ignores_memory=True), positions))
    return admitted


def _refusal_of_operations(session: Session, operations: list[Operation], work_max: int) -> Task[ErrorReply | None]:
    """Returns why one of the operations would be refused, by this node's replicas.

    The first is left to its shard, which refuses it before anything is done.
    """
    if len(operations) == 1:
        return None
    parts = [(each.shard, each.transaction) for each in operations]
    refusal = yield from foreseen_refusal(session, parts[1:], work_max)
    if refusal is not None:
        return refusal
    are_too_large = yield from are_replies_too_large(session, parts, work_max)
    return REPLY_TOO_LARGE if are_too_large else None


def _refusal_of_publishes(session: Session, queued: Sequence[Command]) -> Task[ErrorReply | None]:
    """Returns EXECABORT if a shard would refuse some of the publishes, as far as this node knows.

    It is for those that are in no operation.
    """
    parts: dict[int, list[Command]] = {}
    for some in steps_of(queued):
        for command in some:
            if type(command) is Publish:
                parts.setdefault(session.backend.shard_of(command.channel), []).append(command)
        yield QUANTUM_US // 4
    transactions = [(shard, commands.Transaction((), tuple(some))) for shard, some in parts.items()]
    refusal = yield from foreseen_refusal(session, transactions)
    return None if refusal is None else aborted(refusal.text)


def _pieces(session: Session, command: Command) -> dict[int, Command]:
    """Returns each shard's part of a command."""
    if isinstance(command, _ON_ALL_KEYS):
        return dict.fromkeys(session.backend.view.shards, command)
    return by_shard(session, command)


def _is_message(command: Command) -> bool:
    """True for a publish to a channel, and false for an XADD."""
    return isinstance(command, Publish) and command.kind != XADD


def prepared_for_log(session: Session, command: Command, among: int) -> Command:
    """Returns the command as the log takes it: it does not block, nor depend on this node.

    See `bounded` for `among`.
    """
    match command:
        case commands.XRead():
            return command._replace(block_ms=None)
        case commands.Erase():
            return own_stream_first(session, command)
        case commands.FlushDatabase():
            return command._replace(is_whole=True)
        case _:
            return bounded(session.registry, command, among)  # type: ignore[no-any-return]
