"""MULTI, EXEC, DISCARD, WATCH, UNWATCH: https://redis.io/docs/latest/develop/using-commands/transactions/"""

from __future__ import annotations

from collections import deque
from itertools import islice, repeat

from riverbus import commands, limits
from riverbus.commands import Command, Order, count_of, in_database, name_of
from riverbus.core.delivery.replies import PendingReply, error_reply
from riverbus.core.handlers.atomic import Operation, atomic_plan
from riverbus.core.handlers.keys import has_databases
from riverbus.core.handlers.parts import first_refusal, long_name_refusal, put_together
from riverbus.core.handlers.reads import answer_after, version_of
from riverbus.core.handlers.scripting.batches import SCRIPTS, one_by_one, run_scripts
from riverbus.core.loop.steps import NOTHING
from riverbus.core.model import refusals
from riverbus.core.ports.writes import Result, messages_in
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.transaction import Execution, QueuedTransaction, aborted, exec_refused, judged
from riverbus.core.sessions.writing import Plan, follow
from riverbus.messages import NULL_ARRAY, OK, BusError, ErrorReply, NotAccepted, Reply, Several, reply_bytes

NOT_BEGUN = error_reply(NotAccepted("an earlier part of the transaction, in another shard, has failed"))


def multi(session: Session, _: commands.Multi) -> Reply:
    if session.transaction is not None:
        return refusals.MULTI_NESTED
    session.transaction = QueuedTransaction()
    session.pipeline.update_plain()
    return OK


def discard(session: Session, _: commands.Discard) -> Reply:
    if session.transaction is None:
        return refusals.DISCARD_WITHOUT_MULTI
    session.transaction = None
    session.watched = {}
    session.pipeline.update_plain()
    return OK


def watch(session: Session, command: commands.Watch) -> Reply:
    """Notes the versions that this replica knows now. If it is behind, EXEC aborts once too often, never too seldom."""
    if session.transaction is not None:
        return refusals.WATCH_IN_MULTI
    if len(session.watched) + len(command.keys) > limits.WATCHED_MAX:
        return refusals.TOO_MANY_WATCHED
    watched = session.watched
    if not watched:
        session.watched_bytes = 0
    if session.watched_bytes + sum(map(len, command.keys)) > limits.WATCHED_BYTES_MAX:
        return refusals.TOO_MANY_WATCHED

    def read() -> dict[bytes, int]:
        return {key: version_of(session, key) for key in command.keys if key not in watched}

    def note(versions: dict[bytes, int]) -> Reply:
        watched.update(versions)
        session.watched_bytes += sum(map(len, versions)) + 128 * len(versions)
        return OK

    return answer_after(session, command, read, note)


def unwatch(session: Session, _: commands.Unwatch) -> Reply:
    session.watched = {}
    return OK


def exec_(session: Session, command: commands.Exec) -> Reply:
    if command.refusal:
        return exec_refused(session, command.refusal)
    transaction, watched = session.transaction, session.watched
    if transaction is None:
        return refusals.EXEC_WITHOUT_MULTI
    session.transaction, session.watched = None, {}
    session.pipeline.update_plain()
    if transaction.is_failed:
        return refusals.EXEC_ABORTED
    queued = _in_databases(session, judged(session, transaction.commands))
    if (refusal := first_refusal(session, queued) or long_name_refusal(session, queued)) is not None:
        return aborted(refusal.text)
    if not set(SCRIPTS).isdisjoint(map(type, queued)):
        return run_scripts(session, one_by_one(queued), watched)
    plan = atomic_plan(session, queued, watched)
    if isinstance(plan, ErrorReply):
        return plan
    if plan is not None and transaction.bytes > limits.TRANSACTION_BYTES_MAX:
        return refusals.TRANSACTION_TOO_LARGE
    for operation in plan or ():
        for name in map(name_of, operation.transaction.commands):
            session.counters.commands[name] += 1
    if plan is not None and len(plan) == 1 and len(plan[0].positions) == len(queued):
        pending = PendingReply(session.pipeline, Order.WRITE, charge_bytes=transaction.bytes, writes=queued)
        session.pipeline.expect(pending)
        follow(session, _as_one(session, plan[0], session.active_at), pending.resolve)
        return NOTHING
    whole = PendingReply(session.pipeline, Order.FREE)
    execution = Execution(session, queued, transaction.bytes, whole)
    session.pipeline.begin_execution(execution, whole)
    if plan is None:
        execution.advance()
    else:
        execution.is_ready = False
        follow(session, _in_turn(session, queued, plan, session.active_at), execution.go_on)
    return NOTHING


def _in_databases(session: Session, queued: list[Command]) -> list[Command]:
    """Puts each command that is queued after a SELECT into that database."""
    database = session.database
    if not database and commands.Select not in map(type, queued):
        return queued
    found = []
    for command in queued:
        if isinstance(command, commands.Select) and has_databases(session):
            database = command.number
        found.append(in_database(command, database))
    return found


def _count_publishes(session: Session, operation: Operation, began: float, result: Result) -> None:
    """Those of a transaction that WATCH has called off were never published."""
    if result is not NULL_ARRAY and (count := messages_in(operation.transaction.commands)):
        session.counters.count_publishes(count, session.backend.time() - began, not isinstance(result, list))


def _as_one(session: Session, operation: Operation, began: float) -> Plan:
    """The replies of an operation's commands. Anything but a list says why none of them was carried out."""
    [result] = yield {operation.shard: operation.transaction}
    _count_publishes(session, operation, began, result)
    if not isinstance(result, list):
        return aborted(result.text) if isinstance(result, ErrorReply) else result
    for reply in result:
        if type(reply) is ErrorReply:
            session.counters.count_error(reply)
    return result if reply_bytes(result) <= limits.OUTBOX_REPLIES_BYTES_MAX else refusals.REPLY_TOO_LARGE


def _in_turn(session: Session, queued: list[Command], operations: list[Operation], began: float) -> Plan:
    """One operation after the other, for `Execution.go_on`. Another client may see some done and others not yet.

    When a later one fails, the commands of those behind it are not carried out, and each says so in its slot.
    """
    parts: list[list[Reply]] = [[] for _ in queued]  # the replies to the parts of each command, in order
    result: Reply = []
    for operation in operations:
        [result] = (yield {operation.shard: operation.transaction}) if isinstance(result, list) else [NOT_BEGUN]
        _count_publishes(session, operation, began, result)
        if not isinstance(result, list) and operation is operations[0]:
            return aborted(result.text) if isinstance(result, ErrorReply) else result
        result = error_reply(result) if isinstance(result, BusError) else result
        replies = iter(result) if isinstance(result, list) else repeat(result)
        for at in operation.positions:
            parts[at] += islice(replies, count_of(queued[at]))
    rest: deque[Command] = deque()
    for command, some in zip(queued, parts, strict=True):
        known = tuple(some) if not some or isinstance(command, commands.Publish) else (put_together(command, some),)
        for reply in known:
            if type(reply) is ErrorReply:
                session.counters.count_error(reply)
        rest.append(commands.Answered(Several(known)) if known else command)
    return rest
