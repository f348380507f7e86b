"""MULTI, EXEC, DISCARD, WATCH, UNWATCH: https://redis.io/docs/latest/develop/using-commands/transactions/"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice, repeat
from typing import TYPE_CHECKING

from riverbus import limits
from riverbus.commands import (
    Command,
    Discard,
    Exec,
    Multi,
    Order,
    Publish,
    Select,
    Transaction,
    Unwatch,
    Watch,
    XAddCapped,
    count_of,
    in_database,
    name_of,
)
from riverbus.core.delivery.outbox import PendingReply, error_reply
from riverbus.core.handlers.admission import first_refusal
from riverbus.core.handlers.atomic import Operation, atomic_plan
from riverbus.core.handlers.keys import has_databases
from riverbus.core.handlers.parts import put_together
from riverbus.core.handlers.reads import version_of
from riverbus.core.handlers.script_runs import SCRIPTS, one_by_one, run_scripts
from riverbus.core.refusals import (
    DISCARD_WITHOUT_MULTI,
    EXEC_ABORTED,
    EXEC_WITHOUT_MULTI,
    MULTI_NESTED,
    TOO_MANY_WATCHED,
    TRANSACTION_TOO_LARGE,
    WATCH_IN_MULTI,
)
from riverbus.core.sessions.bundles import capped_adds
from riverbus.core.sessions.transaction import (
    AtomicWrite,
    Execution,
    PendingExec,
    QueuedTransaction,
    aborted,
    exec_refused,
    judged,
    names_of_exec,
)
from riverbus.core.steps import NOTHING
from riverbus.messages import OK, BusError, ErrorReply, NotAccepted, Reply

if TYPE_CHECKING:
    from riverbus.core.sessions.session import Session

NOT_BEGUN = error_reply(NotAccepted("an earlier part of the transaction, in another shard, has failed"))


def multi(session: Session, _: Multi) -> Reply:
    if session.transaction is not None:
        return MULTI_NESTED
    session.transaction = QueuedTransaction()
    session.pipeline.update_plain()
    return OK


def discard(session: Session, _: Discard) -> Reply:
    if session.transaction is None:
        return DISCARD_WITHOUT_MULTI
    session.transaction = None
    session.watched = {}
    session.pipeline.update_plain()
    return OK


def watch(session: Session, command: Watch) -> Reply:
    """Notes the versions that this replica knows now. If it is behind, EXEC aborts once too often, never too seldom."""
    if session.transaction is not None:
        return WATCH_IN_MULTI
    if len(session.watched) + len(command.keys) > limits.WATCHED_MAX:
        return TOO_MANY_WATCHED
    watched = session.watched
    if not watched:
        session.watched_bytes = 0
    for key in command.keys:
        if key not in watched:
            watched[key] = version_of(session, key)
            session.watched_bytes += len(key) + 128
    return OK


def unwatch(session: Session, _: Unwatch) -> Reply:
    session.watched = {}
    return OK


def exec_(session: Session, command: Exec) -> Reply:
    if command.refusal:
        return exec_refused(session, command.refusal)
    transaction, watched, names = session.transaction, session.watched, names_of_exec(session)
    if transaction is None:
        return EXEC_WITHOUT_MULTI
    session.transaction, session.watched = None, {}
    session.pipeline.update_plain()
    if transaction.is_failed:
        return EXEC_ABORTED
    if not watched and (adds := _as_capped_adds(session, transaction)) is not None:
        session.counters.commands["xadd"] += len(adds.keys)
        names = tuple(dict.fromkeys(adds.keys))
        return _write_whole(session, session.backend.shard_of(names[0]), adds, names, transaction.bytes)
    queued = _in_databases(session, judged(session, transaction.commands))
    if (refusal := first_refusal(session, queued)) is not None:
        return aborted(refusal.text)
    if any(isinstance(command, SCRIPTS) for command in queued):
        return run_scripts(session, one_by_one(queued), watched, is_array=True)
    plan = atomic_plan(session, queued, watched)
    if isinstance(plan, ErrorReply):
        return plan
    if plan is not None and transaction.bytes > limits.TRANSACTION_BYTES_MAX:
        return TRANSACTION_TOO_LARGE
    if names and plan is not None and plan[0].places == list(range(len(queued))):
        [(shard, noun, _)] = plan
        _count(session, noun)
        return _write_whole(session, shard, noun, names, transaction.bytes)
    whole = PendingReply(session.pipeline, Order.FREE)
    execution = Execution(session, queued, transaction.bytes, whole)
    session.pipeline.begin_execution(execution, whole)
    if plan is None:
        execution.advance()
    else:
        _Operations(session, execution, queued, plan).begin()
    return NOTHING


def _as_capped_adds(session: Session, transaction: QueuedTransaction) -> XAddCapped | None:
    """The whole transaction, if it is nothing else. That is what a pipeline of redis-py makes of XADDs with MAXLEN."""
    queued = transaction.commands
    if not 0 < len(queued) <= limits.TRANSACTION_WORK_MAX or transaction.bytes > limits.TRANSACTION_BYTES_MAX:
        return None
    adds = capped_adds(session, queued, transaction.bytes)
    return adds if adds is not None and len(adds.keys) == len(queued) else None


def _write_whole(session: Session, shard: int, noun: Command, names: tuple[bytes, ...], size: int) -> Reply:
    """The reply of this one write is that of EXEC."""
    pending = PendingExec(session.pipeline, Order.WRITE, charge_bytes=size, names=names, session=session)
    if isinstance(noun, XAddCapped):
        noun, pending.is_bundle = Transaction((), (noun,)), True
    session.pipeline.expect(pending)
    session.backend.write_shard(shard, noun, pending)
    return NOTHING


def _in_databases(session: Session, queued: list[Command]) -> list[Command]:
    """Puts each command that is queued after a SELECT into that database."""
    database = session.database
    found = []
    for command in queued:
        if isinstance(command, Select) and has_databases(session):
            database = command.number
        found.append(in_database(command, database))
    return found


class _Operations:
    """The operations of an EXEC, one after the other (`Written`). Another client may see some done and others not yet.

    When one fails, the commands of the others behind it are not carried out, and each says so in its place.
    """

    def __init__(self, session: Session, execution: Execution, queued: list[Command], left: list[Operation]) -> None:
        self._session = session
        self._execution = execution
        self._queued = queued
        self._left = left
        self._replies: list[list[Reply]] = [[] for _ in queued]  # the replies to the parts of each command, in order
        execution.is_ready = False
        for operation in left:
            _count(session, operation.noun)

    def begin(self) -> None:
        self._session.backend.write_shard(self._left[0].shard, self._left[0].noun, self)

    def written(self, reply: Reply) -> None:
        if self._session.is_closed:
            return
        if isinstance(reply, list):
            self._take(self._left.pop(0), iter(reply))
        if isinstance(reply, list) and self._left:
            self.begin()
        elif isinstance(reply, ErrorReply) and any(self._replies):
            self._fail_the_rest(reply)
        else:
            self._end(reply)

    def _take(self, operation: Operation, replies: Iterator[Reply]) -> None:
        for at in operation.places:
            self._replies[at] += islice(replies, count_of(self._queued[at]))

    def failed(self, error: BusError) -> None:
        if self._session.is_closed:
            return
        if any(self._replies):
            self._fail_the_rest(error_reply(error))
        else:
            self._execution.end(error_reply(error))

    def _fail_the_rest(self, reply: ErrorReply) -> None:
        while self._left:
            self._take(self._left.pop(0), repeat(reply))
            reply = NOT_BEGUN
        self._end([])

    def _end(self, reply: Reply) -> None:
        """A `reply` that is not an array answers the whole EXEC: it was refused, or a watched key has changed."""
        if isinstance(reply, list):
            found: list[Reply] = []
            for command, replies in zip(self._queued, self._replies, strict=True):
                if replies:
                    found += replies if isinstance(command, Publish) else [put_together(command, replies)]
            reply = found
        AtomicWrite(self._session, self._execution, list(map(bool, self._replies))).written(reply)

    def is_abandoned(self) -> bool:
        return self._session.is_closed


def _count(session: Session, operation: Transaction) -> None:
    for command in operation.commands:
        session.counters.commands[name_of(command)] += 1
