"""Applies transactions that have too many commands to decode in one event loop iteration.

consensus/split_transactions.py splits a long transaction into parts. The first part contains every field except the
commands and the stamps (the versions of the keys that a script used). Each later part contains either stamps or
commands, amounting to about STEP_WORK units of work.

A replica decodes the parts, checks the stamps, rehearses the commands on copies of their keys, and then executes the
commands. The rehearsal is never skipped, because the bound that would make it unnecessary (write_bounds.py) must be
computed in one long step. lone_deletions.py does exempt some DEL commands from the rehearsal.

The division into parts is recorded in the log, and pausing between steps changes no state. A replica that runs all
steps at once therefore reaches the same state. Between steps the store rejects lookups (`StateMachine.step`), so no
client can observe a partly applied transaction.

The leader does not decode the parts before proposing them, because decoding would take several iterations. A malformed
part therefore causes the transaction to be rejected, instead of stopping the node. All replicas reach the same verdict,
because the format version in force determines which commands they recognize.
"""

from __future__ import annotations

from riverbus import limits
from riverbus.commands import Del, LongTransaction, Transaction
from riverbus.core.loop.steps import whole
from riverbus.core.model.levels import LONE_DELETIONS, MEASURED_WORK
from riverbus.core.model.rules import UNLIMITED
from riverbus.core.state import lone_deletions
from riverbus.core.state.admission import delayed, is_stale, lag_of, owes_replies, rehearse
from riverbus.core.state.execute import execute_each, has_conflict
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.operations import AnyCommand, DamagedEntry, UnknownEntry, decode_transaction
from riverbus.core.state.pubsub import refusal_of_keys
from riverbus.core.state.replies import Outcome, together
from riverbus.core.state.work import NO_LOOKUPS, Lookups, pause
from riverbus.messages import NULL_ARRAY, ErrorReply, Reply

MALFORMED = ErrorReply("ERR a part of the transaction cannot be read")


def decode(command: LongTransaction) -> Lookups[list[Transaction]]:
    """Decodes the parts of a long transaction, one in each step. There are none if one of them is malformed."""
    parts = []
    for data in command.parts:
        yield NO_LOOKUPS
        try:
            parts.append(decode_transaction(data))
        except DamagedEntry, UnknownEntry, ValueError, RecursionError:
            return []
    return parts


def joined(parts: list[Transaction]) -> Transaction:
    """Returns one transaction with the commands and stamps of all parts."""
    commands: list[AnyCommand] = []
    stamps: list[tuple[bytes, bytes]] = []
    for part in parts:
        commands += part.commands
        stamps += part.stamps
    return (parts[0] if parts else NO_LOOKUPS)._replace(commands=tuple(commands), stamps=tuple(stamps))


def opened(operation: AnyCommand) -> AnyCommand:
    """Returns a long transaction as the `Transaction` that it was, at once. Any other operation stays as it is."""
    return joined(whole(decode(operation))) if type(operation) is LongTransaction else operation


def execute_in_steps(space: Keyspace, parts: list[Transaction]) -> Lookups[Outcome]:
    """Carries out all commands of a long transaction, or none, with pauses between its parts."""
    if not parts:
        return MALFORMED
    head = parts[0]
    if not space.tables.scripts.libraries.has_all(head.function_stamps):
        return NULL_ARRAY
    is_script = any(part.stamps for part in parts)
    for part in parts:
        if part.watched or part.stamps:
            yield pause(space, part)
            if has_conflict(space, part) or (yield from is_stale(space, part.stamps, head.time_ms)):
                return NULL_ARRAY
    steps: list[Transaction] = []
    rests: set[int] = set()  # the steps that go on with the DEL of the step before
    for part in [part for part in parts if part.commands]:
        first, *others = [part] if head.expected else _pieces(part)
        steps.append(delayed(first, space.entry.time_ms - head.time_ms) if is_script else first)
        rests.update(range(len(steps), len(steps) + len(others)))
        steps += others
    if (refusal := (yield from _refusal_of(space, head, steps, is_script))) is not None:
        return refusal
    space.entry.lag_ms = lag_of(space, head.time_ms)
    outcomes = yield from _carry_out(space, steps, rests)
    space.entry.lag_ms = 0
    return together(outcomes)


def _refusal_of(space: Keyspace, head: Transaction, steps: list[Transaction], is_script: bool) -> Lookups[Reply]:
    """Rehearses the steps, and returns the transaction's refusal, or None if it is admitted."""
    parts = (command for step in steps for command in step.commands)
    if (refusal := refusal_of_keys(parts, head, space)) is not None:
        return refusal
    work_max = None
    if owes_replies(head, is_script):
        work_max = limits.TRANSACTION_WORK_MAX if space.level >= MEASURED_WORK else UNLIMITED
    if space.level >= LONE_DELETIONS and (yield from lone_deletions.is_admitted_without(space, head, steps, work_max)):
        return None
    return (yield from rehearse(space, head, steps, work_max, is_script))


def _pieces(part: Transaction) -> list[Transaction]:
    """Splits a part that ends in a DEL of many keys into several steps.

    Only its last command can be heavy. If it is a DEL, its further keys get steps of their own.
    """
    last, size = part.commands[-1], limits.WRITE_ITEMS_MAX
    if type(last) is not Del or len(last.keys) <= size:
        return [part]
    first, *others = (last._replace(keys=last.keys[at : at + size]) for at in range(0, len(last.keys), size))
    return [Transaction((), (*part.commands[:-1], first)), *(Transaction((), (each,)) for each in others)]


def _carry_out(space: Keyspace, steps: list[Transaction], rests: set[int]) -> Lookups[list[Outcome]]:
    """Executes admitted steps, and returns the outcomes. The steps in `rests` add to the DEL before them."""
    outcomes: list[Outcome] = []
    room = limits.OUTBOX_REPLIES_BYTES_MAX
    space.entry.is_admitted = True
    for at, step in enumerate(steps):
        yield pause(space, step)
        room = yield from execute_each(space, step.commands, outcomes, room)
        if at in rests:
            more = outcomes.pop()
            count = outcomes[-1]
            if isinstance(more, int) and isinstance(count, int):
                outcomes[-1] = count + more
    space.entry.is_admitted = False
    space.entry.reply_bytes += limits.OUTBOX_REPLIES_BYTES_MAX - room
    return outcomes
