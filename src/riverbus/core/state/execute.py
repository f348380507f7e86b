"""Maps each command type to the function that applies it to the state, and executes transactions and local reads.

The tables `WRITES` and `READS` are built from type annotations: the annotation of a function's second parameter names
the command that the function executes. A new command therefore needs only a function in one of `_MODULES`, and no
registration here. A test checks that every command that can appear in the log has such a function.

A transaction is a single operation. Nothing runs between its commands, and none of them runs if a watched key has
changed.

An ordinary publish is logged as a run and does not use these tables (machine.py). A publish inside a transaction passes
through `execute_each`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from inspect import getmodule, isfunction
from types import GeneratorType
from typing import Any, get_type_hints

from riverbus import limits
from riverbus._native import reply_work
from riverbus.commands import MemoryUsage, Publish, Transaction, types_taken_by
from riverbus.core.loop.steps import Steps, whole
from riverbus.core.model.refusals import REPLY_TOO_LARGE
from riverbus.core.state import (
    apps,
    clock_steps,
    cluster,
    legacy,
    outboxes,
    pubsub,
    recounting,
    revocations,
    scanning,
    scripts,
    sweeping,
)
from riverbus.core.state.collections import algebra, common, hashes, lists, pops, sets, sorted_sets
from riverbus.core.state.dumps import dumping, restoring, restoring_streams
from riverbus.core.state.keys import bitmaps, eviction, holds, hyperloglogs
from riverbus.core.state.keys import commands as key_commands
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.operations import CODES, AnyCommand
from riverbus.core.state.replies import Deferred, Outcome, together
from riverbus.core.state.streams import (
    ack_retention,
    append,
    attempts,
    deliveries,
    ends,
    groups,
    http_writes,
    inspection,
    stream,
    trimming,
    writers,
)
from riverbus.core.state.work import Lookups, completed, measured, pause, shared, with_pauses
from riverbus.messages import NULL_ARRAY, OK, Reply, reply_bytes

_OF_STREAMS = (
    append,
    attempts,
    deliveries,
    ack_retention,
    ends,
    groups,
    http_writes,
    inspection,
    stream,
    trimming,
    writers,
)
_STREAMS = (*_OF_STREAMS, dumping, restoring_streams)
_COLLECTIONS = (algebra, common, hashes, lists, pops, restoring, sets, sorted_sets)
_STRINGS = (bitmaps, hyperloglogs)
_SHARD_0 = (apps, cluster, revocations, scripts)
_ALL_KEYS = (clock_steps, eviction, holds, recounting, scanning, sweeping)
_MODULES = (*_STREAMS, *_COLLECTIONS, *_STRINGS, *_SHARD_0, *_ALL_KEYS, key_commands, legacy, outboxes, pubsub)

# A function that takes a `Keyspace` must never receive a draft (a copy-on-write working copy of the keyspace). A test
# checks this for every command that a transaction may contain.
Write = Callable[[Any, Any], Outcome | Steps]
Read = Callable[[Any, Any, int], Reply | Steps]  # the last parameter is the time of the read, in milliseconds


def _by_type(parameter_count: int) -> dict[type[AnyCommand], Any]:
    """Builds a table from command type to function, from the functions that take `parameter_count` parameters."""
    table: dict[type[AnyCommand], Any] = {}
    for name, function in (item for module in _MODULES for item in vars(module).items()):
        if name[0] == "_" or not isfunction(function) or function.__code__.co_argcount != parameter_count:
            continue
        if get_type_hints(function).get(function.__code__.co_varnames[0]) not in (BaseKeyspace, Keyspace):
            continue
        for command in types_taken_by(function):
            if command in CODES:
                assert table.setdefault(command, function) is function, (
                    f"{command.__name__} must have one handler, got two"
                )
    return table


def execute(space: Keyspace, command: AnyCommand) -> Outcome:
    """Executes a write as part of the entry described by `space.entry.time_ms` and `space.entry.index`."""
    return completed(space, WRITES[type(command)](space, command))


def query(space: Keyspace, command: AnyCommand, now_ms: int) -> Reply:
    """Answers a read in one step, even if the read takes long."""
    answer = READS[type(command)](space, command, now_ms)
    return whole(measured(space, answer)) if isinstance(answer, GeneratorType) else answer


def has_conflict(space: Keyspace, command: Transaction) -> bool:
    """True if a key that the transaction watches has changed."""
    return any(space.has_changed(name, version, space.entry.time_ms) for name, version in command.watched)


def _transaction(space: Keyspace, transaction: Transaction) -> Outcome:
    return whole(execute_unchecked(space, transaction))


def execute_unchecked(space: Keyspace, transaction: Transaction) -> Lookups[Outcome]:
    """Executes a transaction unless a watched key has changed, without first checking that it fits the limits."""
    if transaction.watched and has_conflict(space, transaction):
        return NULL_ARRAY
    outcomes: list[Outcome] = []
    room = yield from execute_each(space, transaction.commands, outcomes, limits.OUTBOX_REPLIES_BYTES_MAX)
    space.entry.reply_bytes += limits.OUTBOX_REPLIES_BYTES_MAX - room
    return together(outcomes)


def execute_each(
    space: BaseKeyspace, commands: Sequence[AnyCommand], outcomes: list[Outcome], room: int
) -> Lookups[int]:
    """Executes a transaction's commands, and appends their outcomes to `outcomes`.

    `room` is the limit in bytes for the replies, and the unused remainder is returned. The limit exists because each
    reply may be a copy of a large value, and every replica builds the replies.
    """
    for command in commands:
        if space.work >= space.pause_at:
            yield pause(space)
        space.work += 1
        if type(command) is Publish:
            outcomes += pubsub.publish(space, command)
            continue
        if (write := WRITES.get(type(command))) is not None:
            outcome = write(space, command)
        else:
            outcome = READS[type(command)](space, command, space.entry.time_ms) if room >= 0 else None
        is_small = outcome is OK or type(outcome) is int
        if type(outcome) is GeneratorType:
            outcome = yield from with_pauses(space, outcome)
            is_small = type(outcome) is int
        elif not is_small:
            space.work += reply_work(outcome)
            if space.entry.reply_strings is not None:
                outcome = shared(space.entry.reply_strings, outcome)
        if type(outcome) is Deferred:
            outcomes.append(outcome)
            continue
        outcomes.append(outcome if room >= 0 else REPLY_TOO_LARGE)
        if not is_small:
            room -= len(outcome) if type(outcome) is bytes else reply_bytes(outcome)
    return room


WRITES: dict[type[AnyCommand], Write] = _by_type(2) | {Transaction: _transaction}
READS: dict[type[AnyCommand], Read] = _by_type(3)
LOCAL_READS = READS | {MemoryUsage: key_commands.memory_usage}  # also those that no log may contain
# The commands that may use a stream's entries or consumer groups. All other commands treat a stream like any key.
ON_STREAMS = frozenset(kind for kind, function in (WRITES | READS).items() if getmodule(function) in _STREAMS)
# The commands that touch no channel, unless one of their keys is a stream.
_VALUES = (*_COLLECTIONS, *_STRINGS, key_commands)
ON_VALUES = frozenset(kind for kind, function in (WRITES | READS).items() if getmodule(function) in _VALUES)
