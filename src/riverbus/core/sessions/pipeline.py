"""Decides when each command of a connection is carried out.

A command starts at once if the commands that it must follow (`Order`) are done. Otherwise it and all behind it go to
the backlog, which resumes at the end of a turn, never while an entry is being applied. Writes don't wait for each
other: many are in flight, and their slots keep the replies in order. The connection's state (not logged in, a RESP2
subscriber, in MULTI, CLIENT REPLY OFF) is checked only while `_is_ordinary` is false. An ordinary connection without
a backlog `is_direct`: the crate then sees which of its writes and reads may start (`Registry.receive`).

core/handlers/ carries the commands out. long_replies.py makes the replies that take more than one quantum.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from itertools import chain
from types import GeneratorType
from typing import TYPE_CHECKING, Any, TypeAlias

from riverbus import limits
from riverbus._native import NotYet, ReadBase
from riverbus.commands import (
    FACTS,
    Answered,
    ClientReply,
    Command,
    Eval,
    Exec,
    Facts,
    Multi,
    Order,
    Pairs,
    Publish,
    Reset,
    XRead,
    declared_names,
    in_database,
    is_plain,
    name_of,
    touched_by,
)
from riverbus.core.delivery.claims import DeferredRead
from riverbus.core.delivery.replies import Owner, PendingReply, error_reply
from riverbus.core.loop.cold_reads import STUCK_REPLY, DiskStuck
from riverbus.core.loop.steps import NOTHING, Task
from riverbus.core.model.refusals import NO_AUTH, subscriber_refusal
from riverbus.core.sessions.client_memory import command_bytes
from riverbus.core.sessions.long_replies import CHUNK_BYTES, BoundedEncoder, LongReplies
from riverbus.core.sessions.transaction import Execution, may_write, names_of_exec, refuse
from riverbus.core.sessions.work_window import WorkWindow
from riverbus.core.sessions.writing import start_batch
from riverbus.messages import BusError, Couples, ErrorReply, Members, Push, Reply, Several

if TYPE_CHECKING:
    from riverbus.core.access.rights import Rights
    from riverbus.core.sessions.session import Session


Handler: TypeAlias = Callable[["Session", Any], Reply]  # NOTHING: it has reserved a reply slot, or has no reply

_WRITE, _READ = Order.WRITE, Order.READ  # an enum lookup takes as long as a call
_UNBOUNDED = frozenset((bytes, list, dict, Couples, Members, Pairs, GeneratorType))  # such replies may be long


class Pipeline:
    """A session's commands. It is the `Owner` of their reply slots, except for those inside EXEC."""

    __slots__ = (
        "_asked",
        "_backend",
        "_backlog",
        "_backlog_bytes",
        "_backpressure",
        "_claims",
        "_commands",
        "_deferred",
        "_exclusive",
        "_handlers",
        "_is_ordinary",
        "_long",
        "_pending",
        "_queue",
        "_rights",
        "_session",
        "_waiting",
        "_warming",
        "command_name",
        "execution",
        "is_awaited",
        "is_muted",
        "owner",
        "reply_mode",
        "window",
    )

    def __init__(self, session: Session) -> None:
        self._session = session
        self._backend = session.backend
        self._backpressure = session.registry.backpressure
        self._handlers = session.registry.handlers
        self._commands = session.counters.commands
        self._claims = session.registry.blocked.claims.newest
        self._deferred: DeferredRead | None = None
        self._warming: Task[None] | None = None  # fetches from the disk what the next command needs
        self._backlog: deque[Command] = deque()
        self._backlog_bytes = 0
        self._queue = session.registry.queue
        self._long = LongReplies(session, self, session.registry)
        self._exclusive: PendingReply | None = None  # all commands behind it wait: EXEC, XREAD BLOCK
        self._waiting: Command | None = None  # the command of `_exclusive`
        self._is_ordinary = False
        self._rights: Rights | None = None  # the session's
        self._asked: Command | None = None  # the present command
        self.command_name = ""  # ... and its name
        self.is_muted = False  # the present command is not answered
        self.owner: Owner = self  # gets the reply of the present command: this pipeline, or an EXEC
        self.execution: Execution | None = None
        self.window = WorkWindow()
        self._pending: dict[PendingReply, tuple[type, int] | None] = {}  # each with its share of the window
        self.is_awaited = False  # the session has commands of its own that wait for its replies
        self.reply_mode = "on"  # on | off | skip (the next reply)

    def has_room(self) -> bool:
        """True if it takes more commands."""
        return (
            self._session.commands_in_flight + len(self._backlog) < limits.SESSION_INFLIGHT_COMMANDS_MAX
            and self._session.bytes_in_flight + self._backlog_bytes < limits.SESSION_INFLIGHT_BYTES_MAX
            and self._session not in self._backpressure.waiting
        )

    @property
    def is_idle(self) -> bool:
        """No command waits to be carried out, and none keeps the others waiting."""
        return not self._backlog and not self._session.is_alone

    @property
    def has_backlog(self) -> bool:
        """Commands wait to be carried out."""
        return bool(self._backlog)

    @property
    def is_in_blocking_read(self) -> bool:
        """All later commands wait for an XREAD BLOCK."""
        return type(self._waiting) is XRead and self._exclusive is not None

    @property
    def held_bytes(self) -> int:
        """The memory of the commands that are under way or wait."""
        executed = 0 if self.execution is None else self.execution.held_bytes
        return self._session.bytes_in_flight + self._backlog_bytes + executed + self._long.held_bytes

    def update_ordinary(self) -> None:
        """Call it after any change that decides whether a command is carried out, queued or answered."""
        session = self._session
        self._rights = session.rights
        self._is_ordinary = (
            session.is_authenticated
            and session.transaction is None
            and self.reply_mode == "on"
            and not self._session.is_closing
            and not session.registry.pause.is_on
            and not (session.protocol == 2 and session.is_subscriber)
        )
        self.update_direct()

    def update_direct(self) -> None:
        session = self._session
        session.is_direct = (
            self._is_ordinary and not self._backlog and session.tracking is None and session.may_be_direct
        )

    # --- commands in ------------------------------------------------------------------------------------------------

    def handle(self, commands: Sequence[Command]) -> None:
        session, at, end = self._session, 0, len(commands)
        while at < end and not self._backlog and (count := self._start(commands[at], commands, at + 1)):
            at += count
        if at < end and not session.is_closing:
            self._backlog += commands[at:]
            self._backlog_bytes += sum(map(command_bytes, commands[at:]))
            session.is_direct = False
        if not session.is_direct:
            session.mark_dirty()

    def _start(self, asked: Command, behind: Sequence[Command], at: int) -> int:
        """Carries out a command, perhaps with some from `behind[at]` on. Returns how many; 0 if it must wait."""
        session = self._session
        if session.is_closing:
            return 1
        if session.is_alone and (self.execution is None or not self.execution.admits(asked)):
            return 0
        if session.reply_bytes > limits.OUTBOX_HIGH_BYTES:
            session.wants_room = True
            return 0
        if session.unread_bytes > limits.OUTBOX_UNREAD_BYTES and not is_plain(asked):
            return 0  # until `on_writable`
        facts, registry, queued = FACTS[type(asked)], session.registry, session.transaction
        if type(asked) is Multi and (taken := self._start_short_transaction(behind, at)) is not None:
            return taken
        if registry.warming is not None and (self._rights is not None or facts.is_plain is not True):
            self._warming = self._warming or registry.warming.for_command(session, asked, behind, at)
        if self._warming is not None:
            try:
                if next(self._warming, None) is not None:
                    return 0
            except DiskStuck:
                self._warming, self.command_name = None, ""
                _answer_by_mode(self, refuse(session, asked, STUCK_REPLY))
                return 1
            self._warming = None
        if self._rights is not None or not self._is_ordinary:
            if registry.pause.is_on and registry.pause.holds(facts.order, may_write(session, asked)):
                return 0
            if (reply := _reply_by_state(session, asked, facts)) is not None:
                _answer_by_mode(self, reply)
                return 1 if queued is None else 1 + queued.queue_writes(session, asked, behind, at)
        command = in_database(asked, session.database) if session.database else asked
        order = facts.order if facts.order_of is None else facts.order_of(command, self._backend.shard_of)
        if (session.commands_in_flight or session.writes_in_flight or session.is_blocked) and self.execution is None:
            names = touched_by(command)
            if type(command) is Exec and (names := names_of_exec(session)):
                order = _WRITE
            if not session.may_start(order, names) or (order is _READ and session.is_blocked):
                return 0
            if order is _WRITE and self.window.in_flight >= limits.SESSION_INFLIGHT_WORK and not is_plain(command):
                return 0
            if order is _WRITE and session.commands_in_flight and self.is_held_back(names):
                return 0
        if self._claims and (order is _READ or type(command) is Eval) and self._defers_to_pops(asked, command):
            return 0
        if self._queue.left <= 0:
            session.want_turn()
            return 0
        tracking, names_read = session.tracking, None
        if tracking is not None and session.protocol == 3:
            names_read = tracking.read_by(asked, () if queued is None else queued.commands, session.database)
        if facts.is_plain and self._is_ordinary and (count := start_batch(session, asked, behind, at)):
            self._queue.left -= facts.cost_us + count
            return count
        if self.reply_mode == "on":
            self.run(facts, command)
        else:
            _run_muted(self, facts, command)
        if names_read and tracking is not None and tracking is session.tracking:
            tracking.cache(names_read)
        return 1

    def _start_short_transaction(self, behind: Sequence[Command], at: int) -> int | None:
        """Like `_start`, for a MULTI. None if its transaction is not short."""
        begin_batch = self._session.registry.short_transactions
        if begin_batch is None or not self._is_ordinary or self._session.tracking is not None or self._queue.left <= 0:
            return None
        transactions = begin_batch()
        taken = transactions.take_all(self._session, behind, at)
        transactions.submit()
        return taken

    def _defers_to_pops(self, read: Command, in_its_database: Command) -> bool:
        """True if a read or a script has to wait for the pops of blocked clients, which it would overtake."""
        if self._deferred is None or self._deferred.read is not read:
            names = declared_names(in_its_database)
            if self._claims.keys().isdisjoint(names):
                return False
            self._deferred = DeferredRead(read, names, self._claims, self._backend, self._session.want_turn)
        return self._deferred.must_wait()

    def is_held_back(self, names: tuple[bytes, ...]) -> bool:
        """Must a write wait, behind others of the connection, because its shard has no room for it?"""
        return bool(self._backend.view.full_shards) and self._backpressure.holds_back(self._session, names)

    def run(self, facts: Facts, command: Command) -> None:
        """Calls the command's handler, on behalf of the present owner."""
        self._queue.left -= facts.cost_us
        self._asked = command
        name = self.command_name = facts.name if isinstance(facts.name, str) else facts.name(command)
        self._commands[name] += len(command.payloads) if type(command) is Publish else 1
        if self.owner is self:
            self._session.last_command = name
        try:
            reply = self._handlers[type(command)](self._session, command)
        except OSError as error:  # a write reads the state before it reserves a reply slot
            if facts.order is not _WRITE and type(command) is not Exec:
                raise
            reply = self._session.registry.reads.report(error)
        if reply is not NOTHING:
            if type(reply) is ErrorReply:
                self._session.note_error(command, reply)
            self.answer(reply)
            if not self._session.registry.settings.slow_usec:  # it took no time: SLOWLOG has it if it has everything
                self._session.registry.slowlog.add(command, 0, self._session)
        elif self._exclusive is not None:
            self._waiting = command
        self._asked = None  # it may be large

    # --- waiting ----------------------------------------------------------------------------------------------------

    def go_on_with(self, parts: list[Command]) -> None:
        """The present command has begun. These are the rest of it, and nothing behind it is carried out before them."""
        if self.execution is not None and self.owner is self.execution:
            self.execution.go_on_with(parts)
            return
        self._backlog.extendleft(reversed(parts))
        self._session.is_direct = False
        self._backlog_bytes += sum(map(command_bytes, parts))
        self._session.want_turn()

    def resume(self) -> None:
        """Runs a quantum of the connection's task: continues long replies, then EXEC, then the backlog."""
        backlog = self._backlog
        if self._long.tasks:
            self._long.advance()
        else:
            self._session.wants_room = False
        self._backpressure.let_in(self._session)
        if self.execution is not None:
            self.execution.advance()
        while backlog:
            command = backlog.popleft()
            size = command_bytes(command)
            self._backlog_bytes -= size
            if not (count := self._start(command, backlog, 0)):
                backlog.appendleft(command)
                self._backlog_bytes += size
                break
            for _ in range(min(count - 1, len(backlog))):  # it is empty if the connection was closed meanwhile
                self._backlog_bytes -= command_bytes(backlog.popleft())
        if not backlog:
            self._backpressure.waiting.pop(self._session, None)
        self.update_direct()

    def on_taken(self) -> None:
        """The output was written. What waited for that goes on, unless too much is held behind some reply."""
        if self._long.may_advance() if self._long.tasks else self._session.reply_bytes <= limits.OUTBOX_HIGH_BYTES:
            self._session.wants_room = False
            self._session.want_turn()

    @property
    def room_bytes(self) -> int:
        """The bytes that a reply may take."""
        if self.execution is not None:
            return self.execution.room_bytes
        return self._session.registry.request_budget.reply_bytes

    def answer_with(self, pending: PendingReply, produce: Callable[[], Reply], error: BusError | None = None) -> None:
        """Calls `produce` once there is time and room, unless there is an `error`. It returns the reply, or a task.

        `produce` is a read (loop/cold_reads.py), and is repeated if it needs the disk. A task does its own fetching.
        """
        session = self._session
        if session.is_closed:
            return
        if error is not None:
            pending.resolve(error_reply(error))
            return
        if self._long.tasks or self._queue.left <= 0 or session.is_congested:
            self._long.add(pending, produce, pending.asked)
            return
        volume = self._queue.reads.volume
        volume.may_block = False  # `without_blocking`, inlined to save every read a call
        try:
            reply = produce()
        except NotYet:
            reply = NOTHING
        finally:
            volume.may_block = True
        if reply is not NOTHING and type(reply) is not GeneratorType:
            pending.resolve(reply)
        else:
            self._long.start(pending, produce if reply is NOTHING else lambda: reply)

    def close(self) -> None:
        """Nothing behind the present command is carried out."""
        self._session.is_closing = True
        self._backlog.clear()
        self._backlog_bytes = 0
        self.update_ordinary()

    def clear(self) -> None:
        """The connection is gone."""
        self.close()
        self._pending.clear()
        self._long.clear()
        execution, self.execution = self.execution, None
        if execution is not None:
            execution.on_closed()

    def release(self) -> None:
        """Breaks its reference cycles: an unanswered command refers to its owner."""
        del self.owner, self._exclusive, self._deferred, self._warming, self._long

    # --- replies ----------------------------------------------------------------------------------------------------

    def expect(self, pending: PendingReply, is_alone: bool = False) -> None:
        """Reserves a slot for a reply that is not known yet.

        With `is_alone`, nothing behind it is carried out before it is resolved. In EXEC that is so anyway.
        """
        session, asked = self._session, self._asked
        pending.name, pending.asked, pending.began = self.command_name, asked, session.active_at
        if self.execution is not None and pending.owner is self.execution:
            self.execution.reserve(pending)
            return
        if is_alone and self.execution is None:
            pending.asked, self._exclusive, session.is_alone = None, pending, True
        elif pending.writes:
            each = list(map(touched_by, pending.writes))
            pending.names = list(chain.from_iterable(each)) if all(each) else ()
        elif asked is not None and pending.order is _READ:
            pending.names = FACTS[type(asked)].keys_of(asked)
        elif asked is not None and pending.order is _WRITE:
            pending.names = touched_by(asked)
        pending.slot, pending.is_muted = session.reserve(), self.is_muted
        session.begin(pending.order, pending.count, pending.charge_bytes, pending.names)
        may_be_heavy = pending.order is _WRITE and asked is not None and not is_plain(asked)
        self._pending[pending] = self.window.enter(type(asked)) if may_be_heavy else None

    def adopt(self, batched: ReadBase) -> PendingReply:
        """Takes over the slot of a batched command, unless it has done so before. The connection is not closed."""
        if (pending := batched.pending) is None:
            pending = batched.pending = PendingReply(self, batched.order, 1, 0, batched.name, slot=batched.slot)
            pending.began, self._pending[pending] = batched.began, None
            if batched.is_alone:
                self._exclusive, self._waiting = pending, batched.command
            else:
                pending.asked, pending.names = batched.command, batched.channels
        return pending

    def answer(self, reply: Reply) -> None:
        """The reply to the present command."""
        session = self._session
        if session.is_closed:
            return
        if type(reply) is ErrorReply:
            session.counters.count_error(reply)
            session.counters.failed[self.command_name] += 1
        if self.execution is not None and self.owner is self.execution:
            self.execution.answer(reply)
        elif not self.is_muted or _is_push(reply):
            session.add_reply(session.encoder.encode(reply))

    def on_resolved(self, pending: PendingReply, reply: Reply) -> None:
        """A reply that was waited for is known (as `Owner`)."""
        session = self._session
        if session.is_closed:
            return
        if (share := self._pending[pending]) is not None:
            self._pending[pending] = None  # a long reply comes here again
            self.window.leave(*share)
        encoder: BoundedEncoder = session.encoder  # type: ignore[assignment]
        if pending.is_muted:
            encoded: bytes | None = b""
        elif type(reply) not in _UNBOUNDED:
            encoded = encoder.encode(reply)
        else:
            most = CHUNK_BYTES if self._queue.left > 0 else limits.SHORT_REPLY_BYTES
            encoded = None if type(reply) is GeneratorType else encoder.encode_within(reply, most)
        if encoded is None:
            self._queue.spend(limits.QUANTUM_US)  # to make the reply has taken time, too
            pending.owner = self  # its slot is kept until all of it is bytes
            self._long.add(pending, lambda: reply)
            return
        self._queue.left -= len(encoded) // limits.BYTES_PER_US
        del self._pending[pending]
        session.end(pending.order, pending.count, pending.charge_bytes, pending.names)
        session.fill(pending.slot, encoded)
        session.count_reply(pending, reply)
        if pending is self._exclusive:
            self._exclusive, session.is_alone = None, False
        if not session.is_direct or session.is_lagging:
            self.on_answered()

    def on_answered(self) -> None:
        """What waits for a reply goes on. A backlog that is held back has its turn, or waits until all is answered."""
        session = self._session
        may_go_on = self._backlog and not (session.commands_in_flight and session in self._backpressure.waiting)
        if may_go_on or session.is_lagging or self.is_awaited:
            session.want_resume()

    def unanswered(self) -> list[tuple[PendingReply, Command, bool]]:
        """The commands under way that are not refused. The flag says that all behind the command wait for it."""
        found = []
        for each in (*self._pending, *(() if self.execution is None else self.execution.slots)):
            command = self._waiting if each is self._exclusive else each.asked
            if command is not None and each.owner is not None and each.refusal is None:
                found.append((each, command, each is self._exclusive))
        return found

    # --- EXEC -------------------------------------------------------------------------------------------------------

    def begin_execution(self, execution: Execution, whole: PendingReply) -> None:
        """`whole` is the slot of EXEC's reply. Nothing else is carried out, or delivered, before it."""
        self.expect(whole, is_alone=True)
        self.execution = execution
        self._session.hold_behind(whole.slot)

    def run_for(self, execution: Execution, command: Command) -> None:
        """Carry out a command of a transaction: its reply goes to `execution`."""
        self.owner = execution
        self.run(FACTS[type(command)], command)
        self.owner = self

    def invariants(self) -> None:
        session = self._session
        if not session.is_closed:
            assert session.is_alone or self._exclusive is None
            assert session.has_long_replies == bool(self._long.tasks)
            assert self.execution is None or session.is_alone
            assert self._backlog_bytes == sum(map(command_bytes, self._backlog))
            was_ordinary, had_rights, was_direct = self._is_ordinary, self._rights, session.is_direct
            self.update_ordinary()
            assert was_direct <= session.is_direct, "a change of state without update_direct"
            session.is_direct = was_direct
            assert was_ordinary == self._is_ordinary, "a change of state without update_ordinary"
            assert had_rights is self._rights, "a change of rights without update_ordinary"


def _is_push(reply: Reply) -> bool:
    """Subscription commands answer by pushes, which CLIENT REPLY does not turn off."""
    return type(reply) is Push or (type(reply) is Several and type(reply.replies[0]) is Push)


# --- a connection that is not ordinary: its state refuses commands, queues them for EXEC, or mutes their replies ------


def _reply_by_state(session: Session, command: Command, facts: Facts) -> Reply | None:
    """The reply if the command is refused, or queued by MULTI. None if it is to be carried out."""
    transaction = session.transaction
    session.last_command = name_of(command)
    if (refusal := _refusal(session, command, facts)) is not None:
        session.pipeline.command_name = ""
        return refuse(session, command, refusal)
    if transaction is not None and not facts.is_immediate:
        return transaction.queue(command, command_bytes(command))
    return None


def _refusal(session: Session, command: Command, facts: Facts) -> ErrorReply | None:
    """Why the session may not run the command now. The checks are in Redis' order."""
    if type(command) is Answered and not command.command:
        return None  # not a valid command: the parser's error comes before any check of state
    if not session.is_authenticated and not (facts.needs_no_auth or _is_bad_log_in(command)):
        return NO_AUTH
    if session.rights is not None and (denial := session.rights.denial(command)) is not None:
        context = "toplevel" if session.transaction is None else "multi"
        session.on_denied(denial, context)
        return denial.reply(session.user)
    if session.protocol == 2 and session.is_subscriber and not facts.is_for_subscribers:
        return subscriber_refusal(name_of(command))
    return None


def _is_bad_log_in(command: Command) -> bool:
    """HELLO or AUTH in a form that the protocol has refused already."""
    return type(command) is Answered and command.command in ("hello", "auth")


def _answer_by_mode(pipeline: Pipeline, reply: Reply) -> None:
    """Answers a command that is refused or queued by MULTI, as far as CLIENT REPLY allows."""
    if pipeline.reply_mode == "on":
        pipeline.answer(reply)
    elif pipeline.reply_mode == "skip":
        pipeline.reply_mode = "on"
        pipeline.update_ordinary()
        if type(reply) is Several and len(reply.replies) > 1:
            pipeline.answer(Several(reply.replies[1:]))


def _run_muted(pipeline: Pipeline, facts: Facts, command: Command) -> None:
    """Carries a command out under CLIENT REPLY OFF, or under SKIP, which mutes one reply."""
    if isinstance(command, ClientReply | Reset):
        pipeline.run(facts, command)  # both turn replies on again before they answer
        return
    is_skip = pipeline.reply_mode == "skip"
    rest: Publish | None = None
    if is_skip and isinstance(command, Publish) and len(command.payloads) > 1:
        rest = command._replace(payloads=command.payloads[1:])
        command = command._replace(payloads=command.payloads[:1])
    pipeline.is_muted = True
    pipeline.run(facts, command)
    pipeline.is_muted = False
    if is_skip:
        pipeline.reply_mode = "on"
        pipeline.update_ordinary()
    if rest is not None:
        pipeline.run(facts, rest)
