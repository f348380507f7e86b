"""Executes a *logged sequence*: consecutive commands of one connection that are in the log as the client sent them.

A logged sequence is a `Transaction` with `is_sequence`, but it is not atomic. Each command has the effect and the reply
that it would have alone, and execution may stop between any two commands. The result has one reply for each command
that has run. The client's node starts the other commands again, which is safe because they have had no effect.

Execution stops before a command that must take its own execution path:

- a read that takes long or has a large reply, so that it does not hold up the shard;
- a write for which memory is short, so that the leader can evict keys for it alone;
- a blocking pop that finds no element.

It also stops after a long write, and when the sequence has used up its work or the entry's room for replies. Every
replica executes the reads too, because all replicas must stop at the same command. Changing any of these conditions or
their limits therefore requires a new format version.

A read that raises an exception has an error as its reply, and execution continues. If execution stopped there, a
release without the bug would apply the remaining writes when it replays the entry, although the client's node had
already sent them again.
"""

from __future__ import annotations

from types import GeneratorType

from riverbus import limits
from riverbus.commands import Publish, Receivers, Transaction, may_block
from riverbus.core.loop.steps import whole
from riverbus.core.model.levels import FAILED_READS
from riverbus.core.model.shortages import is_out_of_memory
from riverbus.core.state import pubsub
from riverbus.core.state.execute import READS, WRITES
from riverbus.core.state.failed_operations import NOT_BUGS
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.operations import AnyCommand
from riverbus.core.state.replies import TOO_MUCH_WORK, Deferred, Outcome, together
from riverbus.core.state.work import Lookups, measured, with_pauses
from riverbus.messages import NULL_ARRAY, OK, ErrorReply, Several, reply_bytes

_BY_RECEIVERS = Several(())  # the reply to a publish, for which the client's node counts the receivers


def execute_sequence(space: Keyspace, sequence: Transaction) -> Lookups[Outcome]:
    """Executes the first commands of a logged sequence, and returns their replies as an array."""
    entry = space.entry
    counters = space.uses.counters
    work_max = space.work + limits.LOGGED_SEQUENCE_WORK
    outcomes: list[Outcome] = []
    command: AnyCommand
    for command in sequence.commands:
        if space.work >= work_max or entry.reply_bytes >= limits.SEQUENCE_REPLIES_BYTES:
            break
        space.work += 1
        kind = type(command)
        if (read := READS.get(kind)) is not None:
            hits_before = counters.keyspace_hits
            misses_before = counters.keyspace_misses
            try:
                outcome = read(space, command, entry.time_ms)
                if type(outcome) is GeneratorType:
                    outcome = whole(measured(space, outcome, work_max))
            except NOT_BUGS:
                raise
            except Exception as error:  # noqa: BLE001 - a bug in a read must not stop every replica
                outcome = entry.fail_read(command, error)
                if space.level < FAILED_READS:
                    break
            size = 0 if type(outcome) is int else len(outcome) if type(outcome) is bytes else _size_of(outcome)
            if size > limits.DEFERRED_REPLY_BYTES or outcome is TOO_MUCH_WORK:
                counters.keyspace_hits, counters.keyspace_misses = hits_before, misses_before  # it is read again
                break
        elif kind is Publish:
            replies = pubsub.publish(space, command)
            if type(replies[0]) is ErrorReply and is_out_of_memory(replies[0]):
                break
            outcome = _BY_RECEIVERS if type(replies[0]) is Receivers else Several(tuple(replies))
            size = 0
        else:
            outcome = WRITES[kind](space, command)
            if outcome is OK or type(outcome) is int:
                outcomes.append(outcome)
                continue
            if type(outcome) is GeneratorType:  # reads change `space.work` during its pauses
                outcome = yield from with_pauses(space, outcome)
                work_max = 0
            has_found_nothing = (outcome is None or outcome is NULL_ARRAY) and may_block(command)
            if (type(outcome) is ErrorReply and is_out_of_memory(outcome)) or has_found_nothing:
                break
            size = len(outcome) if type(outcome) is bytes else _size_of(outcome)
            if size > limits.DEFERRED_REPLY_BYTES:  # the node encodes only the last reply in steps
                work_max = 0
        entry.reply_bytes += size
        outcomes.append(outcome)
    return together(outcomes)


def _size_of(outcome: Outcome) -> int:
    return outcome.size if type(outcome) is Deferred else reply_bytes(outcome)
