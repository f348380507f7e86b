"""Decides which transactions are operations of the log, and makes these operations: one for each shard.

A transaction that changes or watches keys has to be one. With WATCH it is all or nothing, so it is refused if its keys
are of several shards. Without, each shard has its part, one after the other. A transaction of plain XADDs is an
operation if one operation is enough. All others are carried out command by command (transactions.py), and so are
commands that belong to no operation, such as a message for a channel of another shard. They come after the operations.

An operation is applied at once on every node, so its work has a bound: it is weighed before it is in the log.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from operator import itemgetter
from typing import NamedTuple

from riverbus import commands
from riverbus.commands import FACTS, Command, Order, Publish, is_plain, names_keys
from riverbus.core.handlers.channels import own_stream_first
from riverbus.core.handlers.keys import has_databases
from riverbus.core.handlers.parts import admits_whole, bounded, by_shard, foreseen_refusal, new_estimate
from riverbus.core.handlers.tails import starts_of
from riverbus.core.local.state import machine_of
from riverbus.core.model.levels import STREAMS_OF_8_8
from riverbus.core.model.refusals import CROSS_SHARD, TRANSACTION_TOO_LONG
from riverbus.core.model.rules import NONE
from riverbus.core.ports.writes import ack_of
from riverbus.core.sessions.client_memory import command_bytes
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.transaction import aborted
from riverbus.core.sessions.writing import needs_node_size, with_node_size
from riverbus.core.state.keys.estimate import BOUND
from riverbus.limits import TRANSACTION_BYTES_MAX, TRANSACTION_WORK_MAX
from riverbus.messages import XADD, ErrorReply


class Operation(NamedTuple):
    """`positions` are those of its commands in the queue. A command with keys of several shards is in several."""

    shard: int
    transaction: commands.Transaction
    positions: list[int]


_FLUSHES = (commands.FlushAll, commands.FlushDatabase)
PARTS = {kind for kind, facts in FACTS.items() if facts.log is not None and names_keys(kind)} | set(_FLUSHES)
_WRITES = {kind for kind in PARTS if FACTS[kind].order is Order.WRITE and kind is not Publish}


def atomic_plan(
    session: Session, queued: Sequence[Command], watched: Mapping[bytes, int]
) -> list[Operation] | ErrorReply | None:
    """The operations of a transaction. None: it needs none. An error: it is refused as a whole."""
    shard_of = session.backend.shard_of
    is_needed = bool(watched) or not _WRITES.isdisjoint(map(type, queued))
    is_wanted = is_needed or any(isinstance(command, Publish) and command.kind == XADD for command in queued)
    if not is_wanted:
        return _publishes_to_streams(session, queued)
    too_long = TRANSACTION_TOO_LONG if is_needed else None
    if len(queued) > TRANSACTION_WORK_MAX:
        return too_long or _refusal_of_publishes(session, queued)
    if not watched and (operation := _of_plain_writes(session, queued)) is not None:
        return [operation]
    parts: dict[int, list[tuple[int, Command]]] = {shard_of(key): [] for key in watched}
    keyed = [(at, command) for at, command in enumerate(queued) if type(command) in PARTS and not _is_message(command)]
    for at, command in keyed:
        for shard, piece in _pieces(session, command).items():
            parts.setdefault(shard, []).append((at, piece))
    if len(parts) > 1:
        if watched:
            return CROSS_SHARD
        if not is_needed or (len(keyed) == 1 and isinstance(keyed[0][1], _FLUSHES)):
            return _refusal_of_publishes(session, queued)
    outside: list[Command] = []
    for at, command in enumerate(queued):
        if isinstance(command, Publish) and _is_message(command):
            if (shard := shard_of(command.channel)) in parts and not _is_ephemeral(session, command):
                parts[shard].append((at, command))
            else:
                outside.append(command)
    operations = []
    for shard, some in parts.items():
        some.sort(key=itemgetter(0))
        among = max(1, sum(type(command) in BOUND for _, command in some))
        prepared = tuple([prepared_for_log(session, command, among) for _, command in some])
        estimate = new_estimate(session)
        estimate.work = len(watched) // 4
        if not estimate.add(prepared):
            return too_long or _refusal_of_publishes(session, queued)
        transaction = commands.Transaction(tuple(watched.items()), prepared)
        operations.append(Operation(shard, transaction, [at for at, _ in some]))
    return _refusal_of_publishes(session, outside) or _admitted(session, operations)


def _of_plain_writes(session: Session, queued: Sequence[Command]) -> Operation | None:
    """Plain writes of one shard are an operation as they are: there is nothing to split, cut down or look up."""
    backend = session.backend
    if not all(map(is_plain, queued)) or len(shards := set(map(backend.shard_of, _names_of(queued)))) > 1:
        return None
    if backend.view.has_special_rules and any(_is_ephemeral(session, command) for command in queued):
        return None
    if needs_node_size(session.registry):
        queued = [with_node_size(session, command) for command in queued]
    transaction = commands.Transaction((), tuple(queued))
    is_small = Publish not in map(type, queued) or new_estimate(session).add(queued)
    return Operation(shards.pop(), transaction, list(range(len(queued)))) if is_small else None


def _names_of(plain: Sequence[Command]) -> set[bytes]:
    return {FACTS[type(command)].keys_of(command)[0] for command in plain}


def _is_ephemeral(session: Session, command: Command) -> bool:
    """It is in no log, so it is published after the operations."""
    return ack_of(command, session.backend.view.rule_of) == NONE


def _admitted(session: Session, operations: list[Operation]) -> list[Operation] | ErrorReply | None:
    """The first operation is admitted by its shard, and the later ones here."""
    if len(operations) < 2:
        return operations or None
    first, *later = operations
    if (refusal := foreseen_refusal(session, [(each.shard, each.transaction) for each in later])) is not None:
        return aborted(refusal.text)
    return [
        first,
        *(each._replace(transaction=each.transaction._replace(ignores_memory=admits_whole(session))) for each in later),
    ]


def _publishes_to_streams(session: Session, queued: Sequence[Command]) -> list[Operation] | ErrorReply | None:
    """A full shard refuses a PUBLISH to a stream. So such publishes are one operation, if they can be."""
    names = {command.channel for command in queued if type(command) is Publish}
    channels = (machine_of(session.registry, name).store.get(name) for name in names)
    if not any(channel is not None and channel.is_explicit for channel in channels):
        return None
    if sum(map(command_bytes, queued)) <= TRANSACTION_BYTES_MAX and (operation := _of_plain_writes(session, queued)):
        return [operation]
    return _refusal_of_publishes(session, queued)


def _refusal_of_publishes(session: Session, queued: Sequence[Command]) -> ErrorReply | None:
    """For publishes that are in no operation: would a shard refuse some, as far as this node knows?"""
    parts: dict[int, list[Command]] = {}
    for command in queued:
        if type(command) is Publish:
            parts.setdefault(session.backend.shard_of(command.channel), []).append(command)
    refusal = foreseen_refusal(session, [(at, commands.Transaction((), tuple(some))) for at, some in parts.items()])
    return None if refusal is None else aborted(refusal.text)


def _pieces(session: Session, command: Command) -> dict[int, Command]:
    """Each shard's part of a command."""
    if isinstance(command, _FLUSHES):
        return dict.fromkeys(session.backend.view.shards, command)
    return by_shard(session, command)


def _is_message(command: Command) -> bool:
    return isinstance(command, Publish) and command.kind != XADD


def prepared_for_log(session: Session, command: Command, among: int) -> Command:
    """The command as the log takes it: it does not block, nor depend on this node. See `bounded` for `among`."""
    match command:
        case commands.XRead() if session.backend.view.level >= STREAMS_OF_8_8:
            return command._replace(block_ms=None)
        case commands.XRead():
            starts = starts_of(session, command)
            after = tuple(None if one is None else start for one, start in zip(command.after, starts, strict=True))
            return command._replace(after=after, block_ms=None)
        case commands.Erase():
            return own_stream_first(session, command)
        case commands.FlushDatabase():
            return command._replace(is_whole=True) if has_databases(session) else commands.FlushAll("flushdb")
        case _:
            return bounded(session, command, among)  # type: ignore[no-any-return]
