"""Queues the commands after MULTI, executes them at EXEC, and combines their replies into one array.

`atomic_plan` turns a transaction into one Raft log operation per shard. An operation is all or nothing, and no other
client's command runs in the middle of it. WATCH is checked by comparing key versions. With WATCH, all keys must be in
one shard, or the transaction is rejected before anything runs. Commands that cannot be part of an operation, such as
PING and INFO, run after the operations, but their replies keep their positions in the array. A transaction that changes
subscriptions has no operation, because it may use no data (handlers/pubsub.py).

Some transactions need no operation, for example one with a single read, or one that only reads and publishes in several
shards. Their commands follow the same ordering rules as commands outside a transaction (`Order`).

While EXEC runs, no other command of the connection starts, and messages for the connection are delivered after EXEC's
reply. The exception is an EXEC of a few writes to one shard, which is ordered like any single write (see
`names_of_exec`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING

from riverbus import limits
from riverbus._native import size_of
from riverbus.commands import (
    FACTS,
    Answered,
    BusSubscribe,
    BusUnsubscribe,
    Command,
    Eval,
    Exec,
    LibraryWrite,
    Order,
    Publish,
    Select,
    Subscribe,
    Transaction,
    Unsubscribe,
    Watch,
    count_of,
    in_database,
    is_plain,
    name_of,
    touched_by,
    without_database,
)
from riverbus.core.delivery.replies import PendingReply, error_reply
from riverbus.core.loop.cold_reads import STUCK_REPLY
from riverbus.core.model.refusals import (
    REPLY_TOO_LARGE,
    TRANSACTION_TOO_LARGE,
)
from riverbus.core.model.request_budget import RequestBudget
from riverbus.core.model.rules import MEMORY, QUORUM
from riverbus.core.ports.writes import Result, Write, messages_in
from riverbus.core.sessions import stored_rights
from riverbus.core.sessions.client_memory import command_bytes
from riverbus.core.sessions.writing import admit, is_allowed_now, on_written
from riverbus.messages import (
    NULL_ARRAY,
    BusError,
    Encoded,
    ErrorReply,
    Repeated,
    Reply,
    RunIds,
    Several,
    Status,
    reply_bytes,
)

if TYPE_CHECKING:
    from riverbus.core.sessions.session import Session

FEW_WRITES = 64  # an EXEC of so many may be in flight beside other writes of its connection
_WEIGHED_BYTES_PER_US = 48  # by `reply_bytes`, if the reply's items are short
QUEUED = Status("QUEUED")
_RUNS = frozenset((Several, Repeated, RunIds))  # replies to several commands
SUBSCRIPTION_CHANGES = frozenset((Subscribe, Unsubscribe, BusSubscribe, BusUnsubscribe))


class QueuedTransaction:
    """The commands that MULTI gathers."""

    __slots__ = ("_budget", "bytes", "command_count", "commands", "is_failed", "subscription_changes")

    def __init__(self, budget: RequestBudget) -> None:
        self._budget = budget
        self.commands: list[Command] = []
        self.command_count = 0  # as the client counts: a Publish counts once for each payload
        self.is_failed = False  # something was refused: EXEC will be, too
        self.bytes = 0
        self.subscription_changes = 0  # such commands, except SSUBSCRIBE, which only fails in a transaction

    @property
    def held_bytes(self) -> int:
        return self.bytes if self.commands else 0

    def queue(self, command: Command, size: int) -> Reply:
        """Queues a command for EXEC, and returns QUEUED. An invalid command, or one too many, fails the transaction."""
        if type(command) is Answered and not command.command:
            self.is_failed = True  # there is no such command, or not with so many arguments
            return command.reply
        count = count_of(command)
        self.bytes += size
        self.command_count += count
        if self._is_too_large(self.command_count, self.bytes):
            self.is_failed = True
            self.commands.clear()
            error = self._budget.explained(TRANSACTION_TOO_LARGE)
            return error if count == 1 else Several((error,) * count)
        self.commands.append(command)
        if type(command) in SUBSCRIPTION_CHANGES:
            self.subscription_changes += not (type(command) is Subscribe and command.space == "shard")
        return QUEUED if count == 1 else Several((QUEUED,) * count)

    def queue_writes(self, session: Session, before: Command, commands: Sequence[Command], at: int) -> int:
        """If `before` is a write that was queued, queues the writes from `at` on, with one answer. Returns how many.

        It stops before one that pipeline.py would refuse.
        """
        queued = self.commands
        rights = session.rights
        if not queued or queued[-1] is not before or not is_plain(before) or session.pipeline.reply_mode != "on":
            return 0
        end = at
        answered = self.command_count
        while end < len(commands) and FACTS[type(each := commands[end])].is_plain:
            count = self.command_count + count_of(each)
            size = self.bytes + command_bytes(each)
            if self._is_too_large(count, size) or (rights is not None and not is_allowed_now(session, each)):
                break
            self.command_count = count
            self.bytes = size
            queued.append(each)
            end += 1
        if end > at:
            session.pipeline.answer(Encoded(session.encoder.encode(QUEUED) * (self.command_count - answered)))
        return end - at

    def _is_too_large(self, command_count: int, size: int) -> bool:
        size_max = min(limits.TRANSACTION_BYTES_MAX, self._budget.size)
        return command_count > limits.TRANSACTION_COMMANDS_MAX or size > size_max


class Execution:
    """One EXEC under way. It is the `Owner` of its commands' reply slots, and joins their replies into one array.

    A command that was carried out already, in an operation of the log, stands in its queue as a nameless `Answered`.
    """

    __slots__ = (
        "_command_bytes",
        "_items",
        "_orders",
        "_queue",
        "_reply_bytes",
        "_session",
        "_whole",
        "is_ready",
        "may_pause",
        "slots",
    )

    def __init__(self, session: Session, commands: list[Command], command_bytes: int, whole: PendingReply) -> None:
        self._session = session
        self._command_bytes = command_bytes
        self._queue = deque(commands)
        self._whole = whole
        self._items: list[Reply] = []  # None stands in for a reply that is not known yet
        self.slots: dict[PendingReply, int] = {}  # the index in `_items` of each missing reply
        self._orders = [0] * len(Order)  # how many of those have each order
        self._reply_bytes = 0
        self.is_ready = True
        self.may_pause = True  # if False, the commands run in one turn, so that no message comes between them

    @property
    def is_closed(self) -> bool:
        return self._session.is_closed

    @property
    def held_bytes(self) -> int:
        return self._command_bytes + self._reply_bytes

    @property
    def room_bytes(self) -> int:
        """Returns the bytes that further reads may add to EXEC's reply before it is too large."""
        return self._session.registry.request_budget.reply_bytes - self._reply_bytes

    def hold(self, size: int) -> None:
        """Counts the memory of what the commands were unpacked to."""
        self._command_bytes += size

    def advance(self) -> None:
        """Starts queued commands until one has to wait, and replies once all are answered.

        It is never called while an entry is being applied.
        """
        session = self._session
        run_queue = session.registry.queue
        while self._queue and self.is_ready and not session.is_closed:
            command = self._queue[0]
            if type(command) is Answered and not command.command:
                self._queue.popleft()
                size = reply_bytes(command.reply)
                self._reply_bytes += size
                self._items.append(command.reply)  # its shard has bounded it, and it may have data that is gone there
                run_queue.spend(2 + size // _WEIGHED_BYTES_PER_US)
                if run_queue.left <= 0 and self._queue:
                    session.want_turn()
                    return
            elif self._must_wait(command):
                return
            else:
                self._start(command)
        self._maybe_finish()

    def _must_wait(self, command: Command) -> bool:
        """True if a command of this EXEC has to wait: for earlier ones, for a full shard, or for the next turn."""
        session = self._session
        order = FACTS[type(command)].order
        if not self._may_start(order):
            return True
        is_pipelined_write = order is Order.WRITE and self.slots
        if is_pipelined_write and session.pipeline.is_held_back(touched_by(command)):
            return True
        if session.registry.queue.left <= 0 and self.may_pause:
            session.want_turn()
            return True
        return False

    def _start(self, command: Command) -> None:
        """Takes the first command from the queue and carries it out, with the plain writes that join it."""
        session = self._session
        may_show_data = FACTS[type(command)].order is not Order.WRITE and type(command) is not Answered
        if may_show_data and session.rights is not None:
            [judged_now] = judged(session, [without_database(command)])  # the rights may have changed since EXEC
            if type(judged_now) is Answered:
                command = judged_now
        count = self._start_batch(command)
        session.registry.queue.spend(5 * count)
        for _ in range(count or 1):
            self._queue.popleft()
        if not count:
            session.pipeline.run_for(self, command)

    def _may_start(self, order: Order) -> bool:
        """True if no unanswered command of this EXEC has to end before one of this order."""
        reads = self._orders[Order.READ]
        writes = self._orders[Order.WRITE]
        if order is Order.FREE:
            return True
        if order is Order.ALONE:
            return not self.slots
        if order is Order.WRITE:
            return not reads
        return not writes and reads < limits.SESSION_READS_PENDING_MAX

    def _start_batch(self, first: Command) -> int:
        """Submits the plain writes of one name and ack at the head of the queue. Returns how many."""
        session = self._session
        name = name_of(first)
        ack = QUORUM
        batch: list[Command] = []
        for command in session.registry.connections.plain_writes(first, self._queue, 1):
            admitted = admit(session, command)
            if admitted is None or name_of(command) != name or (batch and admitted[1] != ack):
                break
            batch.append(admitted[0])
            ack = admitted[1]
        if batch:
            count = sum(map(count_of, batch))
            size = sum(map(size_of, batch))
            session.counters.count_calls([(name, count)])
            pending = PendingReply(self, Order.WRITE, count, size, name, first, session.active_at, batch)
            self.reserve(pending)
            ack = QUORUM if ack == MEMORY else ack
            session.backend.submit(Write(batch, on_written, session, pending, ack, count, size))
        return len(batch)

    def go_on_with(self, parts: list[Command]) -> None:
        """Queues the remaining parts of the present command before all other commands."""
        self._queue.extendleft(reversed(parts))

    def reserve(self, pending: PendingReply) -> None:
        self._orders[pending.order] += 1
        self.slots[pending] = len(self._items)
        self._items.append(None)

    def answer(self, reply: Reply) -> None:
        self._items.append(self._bounded(reply))

    def on_resolved(self, pending: PendingReply, reply: Reply) -> None:
        session = self._session
        if session.is_closed:
            return
        self._orders[pending.order] -= 1
        session.count_reply(pending, reply)
        if type(reply) is ErrorReply:
            reply = session.registry.request_budget.explained(reply, pending.name)
        reply = self._bounded(reply)
        if pending.order is Order.READ and self.room_bytes < 0:  # nothing is lost with the reply to a read
            reply = self._too_large()
        self._items[self.slots.pop(pending)] = reply
        if self._queue:
            session.want_resume()
        else:
            self._maybe_finish()

    def _bounded(self, reply: Reply) -> Reply:
        """Counts a reply's size, and returns it, or errors instead once the array is too large."""
        self._reply_bytes += reply_bytes(reply)
        if self._reply_bytes <= limits.OUTBOX_REPLIES_BYTES_MAX:
            return reply
        return Several((self._too_large(),) * len(_flattened([reply])))

    def _too_large(self) -> ErrorReply:
        return self._session.registry.request_budget.explained(REPLY_TOO_LARGE, "exec")

    def _maybe_finish(self) -> None:
        if self._queue or not self.is_ready or self.slots or self.is_closed:
            return
        self.is_ready = False  # finished: nothing more to advance
        self.end(_flattened(self._items))

    def go_on(self, rest: Reply) -> None:
        """Resumes EXEC after its operations of the log. `rest` is the new queue, or else the whole reply."""
        if not isinstance(rest, deque):
            self.end(rest)
            return
        self._queue = rest
        self.is_ready = True
        self._session.want_resume()

    def on_closed(self) -> None:
        """Forgets the unanswered commands of a closed connection, which would be reference cycles."""
        self.slots.clear()

    def end(self, reply: Reply) -> None:
        self._session.pipeline.execution = None
        self._whole.resolve(reply)


def _flattened(items: Sequence[Reply]) -> list[Reply]:
    """Returns one reply for each command as the client counts them."""
    flat: list[Reply] = []
    if _RUNS.isdisjoint(map(type, items)):
        return list(items)
    for item in items:
        if type(item) is Several:
            flat += _flattened(item.replies)
        elif type(item) is Repeated:
            flat += [item.value] * item.times
        elif type(item) is RunIds:
            flat += item.to_bytes()
        else:
            flat.append(item)
    return flat


def names_of_exec(session: Session) -> tuple[bytes, ...]:
    """Returns the keys of the queued commands if those are a few writes to one shard, and else none.

    Then EXEC has the order of any write, and others of the connection may be under way beside it.
    """
    queued = session.transaction
    if queued is None or queued.is_failed or session.watched or len(queued.commands) > FEW_WRITES:
        return ()
    found: list[bytes] = []
    for command in queued.commands:
        names = touched_by(in_database(command, session.database))
        if not names or FACTS[type(command)].order is not Order.WRITE or type(command) is Publish:
            return ()
        found += names
    return tuple(found) if len(set(map(session.backend.shard_of, found))) == 1 else ()


def refuse(session: Session, command: Command, refusal: ErrorReply) -> Reply:
    """Counts the refusal, fails an open transaction, and returns the command's reply."""
    session.counters.count_rejection(command)
    if type(command) is Exec:
        discarded = exec_refused(session, refusal.text)
        return refusal if refusal is STUCK_REPLY else discarded  # clients retry by the error's code
    session.note_error(command, refusal)
    if session.transaction is not None:
        session.transaction.is_failed = True
    elif type(command) is Watch and refusal is STUCK_REPLY:
        session.is_watch_refused = True
    if not isinstance(command, Publish):
        return refusal
    session.counters.count_error(refusal, len(command.payloads))  # the pipeline counts only a single error
    return Several((refusal,) * len(command.payloads))


def exec_refused(session: Session, refusal: str) -> ErrorReply:
    """Discards the transaction and the watches of an EXEC that is refused. Returns its EXECABORT error."""
    session.transaction = None
    session.unwatch()
    session.pipeline.update_ordinary()
    return aborted(refusal)


def aborted(refusal: str) -> ErrorReply:
    """Returns the reply of an EXEC of which nothing was done."""
    return ErrorReply(f"EXECABORT Transaction discarded because of: {refusal.removeprefix('ERR ')}")


def reply_of_exec(session: Session, transaction: Transaction, began: float, result: Result) -> Reply:
    """Makes the reply of an EXEC that was one operation of the log, and counts its messages and errors."""
    count_publishes(session, messages_in(transaction.commands), began, result)
    if isinstance(result, BusError):
        return error_reply(result)
    budget = session.registry.request_budget
    if not isinstance(result, list):
        return aborted(budget.explained(result, "exec").text) if isinstance(result, ErrorReply) else result
    if session.rights is not None:
        ran = [command for command in transaction.commands for _ in range(count_of(command))]
        result = [stored_rights.checked_reply(session, *each) for each in zip(ran, result, strict=True)]
    if ErrorReply in map(type, result):
        names = [name_of(command) for command in transaction.commands for _ in range(count_of(command))]
        for at, reply in enumerate(result):
            if type(reply) is ErrorReply:
                result[at] = budget.explained(reply, "exec")
                session.counters.count_failure(names[at], reply)
    return result  # its shard has bounded it


def count_publishes(session: Session, count: int, began: float, result: Result) -> None:
    """Counts the messages of a transaction, unless WATCH has aborted it."""
    if count and result is not NULL_ARRAY:
        session.counters.count_publishes(count, session.backend.time() - began, not isinstance(result, list))


def judged(session: Session, commands: list[Command], database: int | None = None) -> list[Command]:
    """Returns a transaction's commands, with a refusal instead of each that the user may not run now.

    With the `database` of the first command, it also checks what depends on the stored data, and may raise OSError.
    """
    if session.rights is None:
        return commands
    kept: list[Command] = []
    for command in commands:
        denial = session.rights.denial(command)
        stored = denial
        if denial is None and database is not None:
            stored = stored_rights.denial_of(session.registry, session.rights, in_database(command, database))
            database = command.number if type(command) is Select else database
        if stored is None:
            kept.append(command)
            continue
        session.on_denied(stored, "multi")
        refusal = stored.reply(session.user) if denial is None else denial.reply_in_exec()
        kept += [Answered(refusal, name_of(command))] * count_of(command)
    return kept


def may_write(session: Session, command: Command) -> bool:
    """True for a script that is not read-only, a change of libraries, and an EXEC with one of these or a write."""
    queued = session.transaction
    if type(command) is Exec and queued is not None:
        return any(FACTS[type(one)].order is Order.WRITE or may_write(session, one) for one in queued.commands)
    if isinstance(command, Eval):
        return not command.is_read_only and not session.registry.scripts.declares_no_writes(command)
    return isinstance(command, LibraryWrite)
