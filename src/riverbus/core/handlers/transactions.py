"""Handles MULTI, EXEC, DISCARD, WATCH and UNWATCH.

See https://redis.io/docs/latest/develop/using-commands/transactions/ for their behavior in Redis.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from itertools import chain, islice, repeat

from riverbus import commands, limits
from riverbus._native import size_of
from riverbus.commands import Command, Order, count_of, in_database, name_of
from riverbus.core.delivery.replies import PendingReply, error_reply
from riverbus.core.handlers.atomic import Operation, Planned, atomic_plan
from riverbus.core.handlers.dumps import with_values_unpacked
from riverbus.core.handlers.parts import first_refusal, is_long_del, put_together, steps_of
from riverbus.core.handlers.pubsub import transaction_refusal
from riverbus.core.handlers.reads import answer_after, version_of
from riverbus.core.handlers.scripts import SCRIPTS, exec_with_scripts
from riverbus.core.local.state import between_entries
from riverbus.core.loop.permits import Permit
from riverbus.core.loop.steps import NOTHING, Task, whole
from riverbus.core.model import refusals
from riverbus.core.ports.writes import Result, messages_in
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.transaction import (
    Execution,
    QueuedTransaction,
    aborted,
    count_publishes,
    exec_refused,
    judged,
    reply_of_exec,
)
from riverbus.core.sessions.writing import Plan, follow
from riverbus.messages import OK, BusError, ErrorReply, NotAccepted, Reply, Several, reply_bytes

NOT_BEGUN = error_reply(NotAccepted("an earlier part of the transaction, in another shard, has failed"))
_SCRIPTS = frozenset(SCRIPTS)
_WATCHED_KEY_BYTES = 128  # the memory of a watched key, beside its name


def multi(session: Session, _: commands.Multi) -> Reply:
    if session.transaction is not None:
        return refusals.MULTI_NESTED
    session.transaction = QueuedTransaction(session.registry.request_budget)
    session.pipeline.update_ordinary()
    return OK


def discard(session: Session, _: commands.Discard) -> Reply:
    if session.transaction is None:
        return refusals.DISCARD_WITHOUT_MULTI
    session.transaction = None
    session.unwatch()
    session.pipeline.update_ordinary()
    return OK


def watch(session: Session, command: commands.Watch) -> Reply:
    """Handles WATCH: notes the versions that the keys have in this node's replicas.

    If a replica is behind, EXEC aborts once too often, never too seldom.
    """
    if session.transaction is not None:
        return refusals.WATCH_IN_MULTI
    was_refused = session.is_watch_refused
    session.is_watch_refused = True  # until the versions are noted: the disk may fail, too
    watched = session.watched
    if not watched:
        session.watched_bytes = 0
    new_keys = [key for key in dict.fromkeys(command.keys) if key not in watched]
    if len(watched) + len(new_keys) > limits.WATCHED_MAX:
        return refusals.TOO_MANY_WATCHED
    if session.watched_bytes + sum(map(len, new_keys)) > limits.WATCHED_BYTES_MAX:
        return refusals.TOO_MANY_WATCHED

    def read() -> dict[bytes, int]:
        return {key: version_of(session, key) for key in new_keys}

    def note(versions: dict[bytes, int]) -> Reply:
        session.is_watch_refused = was_refused
        watched.update(versions)
        session.watched_bytes += sum(map(len, versions)) + _WATCHED_KEY_BYTES * len(versions)
        return OK

    turns = session.registry.watch_turns
    gate = turns.take(session, new_keys) if turns.is_needed(session, new_keys) else None
    return answer_after(session, command, read, note, gate)


def unwatch(session: Session, _: commands.Unwatch) -> Reply:
    session.unwatch()
    return OK


def exec_(session: Session, command: commands.Exec) -> Reply:
    """Handles EXEC: ends MULTI and WATCH, and starts the queued commands unless an earlier error forbids that."""
    if command.refusal:
        return exec_refused(session, command.refusal)
    transaction = session.transaction
    watched = session.watched
    if transaction is None:
        return refusals.EXEC_WITHOUT_MULTI
    is_watch_refused = session.is_watch_refused
    session.transaction = None
    session.unwatch()
    session.pipeline.update_ordinary()
    if transaction.is_failed:
        return refusals.EXEC_ABORTED
    if is_watch_refused:
        return refusals.EXEC_UNGUARDED
    if transaction.subscription_changes and (refusal := transaction_refusal(session, transaction, bool(watched))):
        return refusal
    return _execute(session, transaction, watched)


def _execute(session: Session, transaction: QueuedTransaction, watched: Mapping[bytes, int]) -> Reply:
    """Checks, plans and starts a transaction. Returns its refusal, or NOTHING if the reply comes later."""
    splits_long_del = len(session.backend.view.shards) > 1 and any(map(is_long_del, transaction.commands))
    has_payloads = commands.RestoreKey in map(type, transaction.commands)
    is_long = splits_long_del or has_payloads or transaction.command_count > limits.STEP_WORK
    if is_long and _SCRIPTS.isdisjoint(map(type, transaction.commands)):
        return _begin_long(session, transaction, watched)
    queued = whole(_checked(session, transaction))
    if isinstance(queued, ErrorReply):
        return queued
    has_scripts = not _SCRIPTS.isdisjoint(map(type, queued))
    if has_scripts:
        return exec_with_scripts(session, queued, watched)

    plan = whole(_planned(session, queued, watched, transaction.bytes, limits.SHORT_WORK_MAX))
    if plan is refusals.TRANSACTION_TOO_LONG:
        return _begin_long(session, transaction, watched)  # its few commands are heavy, and so is their weighing
    if isinstance(plan, ErrorReply):
        return plan
    if plan is None:
        execution = _begin(session, queued, transaction.bytes)
        execution.may_pause = transaction.subscription_changes < 2
        execution.advance()
        return NOTHING

    is_one_operation = len(plan) == 1 and len(plan[0].positions) == len(queued)
    if is_one_operation:
        pending = PendingReply(session.pipeline, Order.WRITE, charge_bytes=transaction.bytes, writes=queued)
        session.pipeline.expect(pending)
        follow(session, _as_one(session, queued, plan[0], session.active_at), pending.resolve)
    else:
        execution = _begin(session, queued, transaction.bytes)
        execution.is_ready = False
        _OperationsInTurn(session, queued, plan, execution, is_long=False).submit_next()
    return NOTHING


def _begin(session: Session, queued: list[Command], size: int) -> Execution:
    """Returns a new `Execution` of the commands, which holds up the connection and has the slot of EXEC's reply."""
    pending = PendingReply(session.pipeline, Order.FREE)
    execution = Execution(session, queued, size, pending)
    session.pipeline.begin_execution(execution, pending)
    return execution


def _begin_long(session: Session, transaction: QueuedTransaction, watched: Mapping[bytes, int]) -> Reply:
    """Starts a task that plans and carries out a long transaction, and holds up the connection meanwhile."""
    execution = _begin(session, [], transaction.bytes)
    execution.is_ready = False
    session.registry.spawn(_long_exec(session, transaction, watched, execution))
    return NOTHING


def _long_exec(
    session: Session, transaction: QueuedTransaction, watched: Mapping[bytes, int], execution: Execution
) -> Task[None]:
    """Plans a transaction over several turns, and starts it. If the user's rights change meanwhile, it plans again."""
    permit = Permit(session.registry.scripting.large)

    def planning() -> Task[tuple[list[Command], Planned]]:
        queued = yield from _checked(session, transaction)
        if isinstance(queued, list) and commands.RestoreKey in map(type, queued):
            queued = yield from with_values_unpacked(session.registry, queued, transaction.bytes, permit)
            execution.hold(size_of(tuple(queued)))
        if isinstance(queued, ErrorReply):
            return [], queued
        plan = yield from _planned(session, queued, watched, transaction.bytes, limits.TRANSACTION_WORK_MAX)
        return queued, plan

    try:
        while True:
            rights = session.rights
            queued, plan = yield from between_entries(session.registry, planning())
            if session.is_closed or session.rights is rights:
                break
    except OSError as error:
        queued = []
        plan = session.registry.reads.report(error)
    finally:
        permit.release()
    if session.is_closed:
        return
    if isinstance(plan, list):
        _OperationsInTurn(session, queued, plan, execution, is_long=True).submit_next()
    else:
        execution.go_on(plan or deque(queued))


def _checked(session: Session, transaction: QueuedTransaction) -> Task[list[Command] | ErrorReply]:
    """Returns the queued commands as the user may run them, each in its database, or an error that refuses all."""
    if transaction.command_count > limits.TRANSACTION_COMMANDS_MAX:
        return refusals.TRANSACTION_TOO_LARGE
    queued: list[Command] = []
    database = session.database
    for some in steps_of(transaction.commands):
        if queued:
            yield limits.QUANTUM_US
        placed = judged(session, list(some), database)
        if database or commands.Select in map(type, placed):
            placed, database = _in_databases(session, placed, database)
        if (refusal := first_refusal(session.backend, placed)) is not None:
            return aborted(refusal.text)
        queued += placed
    return queued


def _in_databases(session: Session, queued: list[Command], database: int) -> tuple[list[Command], int]:
    """Puts each command that is queued after a SELECT into that database. Also returns the last database."""
    found = []
    for command in queued:
        if isinstance(command, commands.Select):
            database = command.number
        found.append(in_database(command, database))
    return found, database


def _planned(
    session: Session, queued: list[Command], watched: Mapping[bytes, int], size: int, work_max: int
) -> Task[Planned]:
    """Returns the result of `atomic_plan`, or an error if it is too large."""
    plan = yield from atomic_plan(session, queued, watched, work_max)
    if not isinstance(plan, list):
        return plan
    if size > limits.TRANSACTION_BYTES_MAX:
        return refusals.TRANSACTION_TOO_LARGE
    return plan


def _as_one(session: Session, queued: list[Command], operation: Operation, began: float) -> Plan:
    """Submits a transaction that is one operation, and returns the reply to EXEC."""
    [result] = yield {operation.shard: operation.transaction}
    if isinstance(result, list):
        session.counters.count_commands(queued)
    return reply_of_exec(session, operation.transaction, began, result)


class _OperationsInTurn:
    """Submits a transaction's operations to their shards, one after the other, until one fails.

    Another client may see some done and others not yet. Then `execution` gets their replies, and runs the queued
    commands that were in no operation.
    """

    def __init__(
        self, session: Session, queued: list[Command], plan: list[Operation], execution: Execution, *, is_long: bool
    ) -> None:
        self._session = session
        self._queued = queued
        self._operations = plan
        self._execution = execution
        self._is_long = is_long
        self._began = session.active_at
        self._results: list[Result] = []
        self._reply_bytes = 0

    def submit_next(self) -> None:
        follow(self._session, self._submitting(), self._on_result)

    def _submitting(self) -> Plan:
        """Submits the next operation. Its shard refuses it if the earlier replies leave no room for its own."""
        shard, transaction, _ = self._operations[len(self._results)]
        taken = transaction.earlier_reply_bytes + self._reply_bytes
        self._results += yield {shard: transaction._replace(earlier_reply_bytes=taken)}
        return None

    def _on_result(self, _: Reply) -> None:
        if self._is_long:
            self._session.registry.spawn(self._going_on())
        else:
            whole(self._going_on())

    def _going_on(self) -> Task[None]:
        replies = self._results[-1]
        has_more = len(self._results) < len(self._operations)
        if has_more and isinstance(replies, list):
            self._reply_bytes += yield from _measured(replies)
            self.submit_next()
            return
        rest = yield from _rest(self._session, self._queued, self._operations, self._results, self._began)
        if not self._session.is_closed:
            self._execution.go_on(rest)


def _measured(replies: list[Reply]) -> Task[int]:
    """Returns about how many bytes the replies take on the wire."""
    size = 0
    for some in steps_of(replies):
        size += reply_bytes(some)
        yield limits.QUANTUM_US
    return size


def _rest(
    session: Session, queued: list[Command], operations: list[Operation], results: list[Result], began: float
) -> Task[Reply]:
    """Returns the queued commands for `Execution.go_on`, with those of the operations replaced by their replies.

    If the first operation has failed, it returns the reply to EXEC. If a later one has, the commands of those behind it
    say so in their slots.
    """
    parts: dict[int, tuple[Reply, ...]] = {}  # by position: the replies to the parts of a command, in order
    for operation, result in zip(operations, chain(results, repeat(NOT_BEGUN)), strict=False):
        count = 0
        for some in steps_of(operation.transaction.commands):
            count += messages_in(some)
            yield limits.QUANTUM_US // 4
        count_publishes(session, count, began, result)
        reply = error_reply(result) if isinstance(result, BusError) else result
        has_first_failed = operation is operations[0] and not isinstance(result, list)
        if has_first_failed:
            return aborted(result.text) if isinstance(result, ErrorReply) else reply
        replies = iter(reply) if isinstance(reply, list) else repeat(reply)
        for positions in steps_of(operation.positions):
            for at in positions:
                own_replies = islice(replies, count_of(queued[at]))
                parts[at] = (*parts.get(at, ()), *own_replies)
            yield limits.QUANTUM_US // 2
    rest: deque[Command] = deque()
    for positions in steps_of(range(len(queued))):
        rest += [_answered(session, queued[at], parts.pop(at, ())) for at in positions]
        yield limits.QUANTUM_US
    return rest


def _answered(session: Session, command: Command, parts: tuple[Reply, ...]) -> Command:
    """Returns an `Answered` with the replies to the command's parts, or the command itself if it has no parts.

    A command with parts is counted here, with its errors.
    """
    if not parts:
        return command
    # Pipelined publishes are one command, with a reply for each.
    known = parts if isinstance(command, commands.Publish) else (put_together(command, [*parts]),)
    session.counters.count_commands([command])
    for reply in known:
        if type(reply) is ErrorReply:
            session.counters.count_failure(name_of(command), reply)
    return commands.Answered(known[0] if len(known) == 1 else Several(known))
