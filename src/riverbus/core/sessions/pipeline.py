"""Decides when each command of a connection may start. core/handlers/ executes the command.

Pipelined commands must take effect in the order sent, whatever their keys. Writes overlap because the log orders them,
and reads because they are answered in order. A command starts when no row of this table, the **start rule**, applies.

| row     | which commands wait       | condition                                                                    |
|---------|---------------------------|------------------------------------------------------------------------------|
| backlog | all                       | an earlier command of the same connection has not started                    |
| proxy   | all, at a gateway         | the proxy is busy; for a proxied command, the gateway still owes a reply     |
| feed    | some, at a gateway        | the feed lags (applies to some subscriptions, and to a subscriber's PING)    |
| alone   | all                       | an EXEC, a sequence, a script, a blocking command or a SUBSCRIBE is running  |
| output  | all                       | more than OUTBOX_HIGH_BYTES of replies have not been written                 |
| unread  | all except plain writes   | the client has more than OUTBOX_UNREAD_BYTES left to read                    |
| fetch   | all                       | data for the command's checks is loading from disk or from the upstream node |
| pause   | all, or only writes       | CLIENT PAUSE is active                                                       |
| socket  | reads                     | the socket's buffer is full                                                  |
| work    | writes that are not plain | the connection has too much work in flight (work_window.py)                  |
| order   | depends on the `Order`    | earlier commands are in flight: for example, any write before a read         |
| shard   | writes behind others      | the write's shard is full (backpressure.py)                                  |
| barrier | some, on subscriptions    | acknowledged messages may not have been delivered yet (message_barrier.py)   |
| pops    | reads and scripts         | a blocked client's pop from one of the same keys is in flight                |
| turn    | all                       | the turn's CPU budget is exhausted                                           |

A waiting command joins the backlog, which resumes at the end of a turn, never while an entry is being applied. If
`work` or `order` would delay commands, they start as one ALONE sequence instead (sequencing.py). A command that MULTI
queues, or that the connection's state rejects, is answered after the row `pause`. `GatewaySession` checks `proxy` and
`feed`, `Pipeline._try_start` the later rows, and `Execution` checks `order`, `shard` and `turn` inside EXEC.

A connection is *ordinary* if its state rejects, queues and mutes nothing, and *direct* if it also has no backlog.
`Registry.receive` starts a direct connection's commands in batches, and falls back to the pipeline if a check fails.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice
from types import GeneratorType
from typing import TYPE_CHECKING, Any, Protocol, TypeAlias

from riverbus import limits
from riverbus._native import NotYet, ReadBase, size_of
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
    Subscribe,
    Trigger,
    XRead,
    count_of,
    declared_names,
    in_database,
    is_plain,
    may_block,
    name_of,
    touched_by,
)
from riverbus.core.delivery.claims import DeferredRead
from riverbus.core.delivery.replies import Owner, PendingReply, error_reply
from riverbus.core.loop.cold_reads import STUCK_REPLY, DiskStuck
from riverbus.core.loop.steps import NOTHING, Task
from riverbus.core.model.eviction import NO_TOUCH
from riverbus.core.model.refusals import NO_AUTH, subscriber_refusal
from riverbus.core.model.rules import QUORUM
from riverbus.core.ports.writes import Result, ack_of
from riverbus.core.sessions import stored_rights
from riverbus.core.sessions.client_memory import ITEM_BYTES, command_bytes, commands_bytes
from riverbus.core.sessions.long_replies import CHUNK_BYTES, BoundedEncoder, LongReplies
from riverbus.core.sessions.message_barrier import MAY_NEED_BARRIER, MessageBarrier, needs_barrier
from riverbus.core.sessions.sequencing import MAY_OPEN, Sequencing, count_without_sequence
from riverbus.core.sessions.transaction import Execution, may_write, names_of_exec, refuse
from riverbus.core.sessions.work_window import WorkWindow
from riverbus.core.sessions.writing import start_batch, start_triggers
from riverbus.messages import BusError, Couples, ErrorReply, Members, Push, Reply, Several

if TYPE_CHECKING:
    from riverbus.core.access.rights import Rights
    from riverbus.core.ports.interfaces import AwaitReadIndex
    from riverbus.core.sessions.session import Session


Handler: TypeAlias = Callable[["Session", Any], Reply]  # returns NOTHING if it reserved a reply slot or has no reply

_WRITE, _READ, _ALONE = Order.WRITE, Order.READ, Order.ALONE  # cached, because an enum lookup is as slow as a call
_UNBOUNDED = frozenset((bytes, list, dict, Couples, Members, Pairs, GeneratorType))  # reply types that may be large


class SequenceInFlight(Protocol):
    """What a connection needs of its `CommandSequence` (core/handlers/scripting/sequence.py)."""

    is_last: bool
    timed_messages: int

    @property
    def command(self) -> Command: ...

    def on_result(self, result: Result) -> None: ...


class Pipeline:
    """Starts a session's commands in order. It is the `Owner` of their reply slots, except for commands inside EXEC."""

    __slots__ = (
        "_arrival",
        "_asked",
        "_backend",
        "_backlog_bytes",
        "_backpressure",
        "_barrier",
        "_claims",
        "_deferred",
        "_exclusive",
        "_handlers",
        "_is_ordinary",
        "_lease",
        "_long",
        "_own_ways",
        "_pending",
        "_prefetch",
        "_queue",
        "_rights",
        "_session",
        "_waiting",
        "await_read_index",
        "backlog",
        "command_name",
        "execution",
        "is_awaited",
        "is_muted",
        "owner",
        "reply_mode",
        "sequence",
        "sequencing",
        "window",
    )

    def __init__(self, session: Session) -> None:
        self._session = session
        self._backend = session.backend
        self._backpressure = session.registry.backpressure
        self._handlers = session.registry.handlers
        self._claims = session.registry.blocked.claims.newest
        self._deferred: DeferredRead | None = None
        self._barrier: MessageBarrier | None = None  # the newest one
        self._prefetch: Task[None] | None = None  # the task that prefetches the next command's data from disk
        self.backlog: deque[Command] = deque()
        self._backlog_bytes = 0
        self._arrival: AwaitReadIndex | None = None  # valid for all commands in the backlog (`Backend.note_arrival`)
        self.await_read_index: AwaitReadIndex | None = None  # `_arrival`, while a command from the backlog starts
        self._queue = session.registry.queue
        self._long = LongReplies(session, self, session.registry)
        self._exclusive: PendingReply | None = None  # a command that all later commands wait for, such as EXEC
        self._waiting: Command | None = None  # the command that `_exclusive` belongs to
        self._lease: BusError | bool = False  # True while a command waits for a renewal, or the error of that
        self._is_ordinary = False
        self._rights: Rights | None = None  # a copy of `session.rights`
        self._asked: Command | None = None  # the command that is being executed
        self.command_name = ""  # the name of that command
        self.is_muted = False  # CLIENT REPLY suppresses the reply to that command
        self.owner: Owner = self  # receives the reply to that command: this pipeline, or an EXEC
        self.execution: Execution | None = None
        self.sequence: SequenceInFlight | None = None
        self.sequencing: Sequencing | None = None  # set if the last sequence was cut short
        self._own_ways = 0  # this many upcoming commands are known not to open a sequence
        self.window = WorkWindow()
        self._pending: dict[PendingReply, tuple[type, int] | None] = {}  # the value is the reply's part of `window`
        self.is_awaited = False  # the session holds further commands that wait for this pipeline's replies
        self.reply_mode = "on"  # CLIENT REPLY: "on", "off", or "skip" for the next reply only

    def has_room(self) -> bool:
        """True if the connection may send more commands: it is within its in-flight limits, and no full shard blocks
        it.
        """
        return (
            self._session.commands_in_flight + len(self.backlog) < limits.SESSION_INFLIGHT_COMMANDS_MAX
            and self._session.bytes_in_flight + self._backlog_bytes < limits.SESSION_INFLIGHT_BYTES_MAX
            and self._session not in self._backpressure.waiting
        )

    @property
    def is_idle(self) -> bool:
        """True if no command is waiting to start, and no running command blocks later commands."""
        return not self.backlog and not self._session.is_alone

    @property
    def has_backlog(self) -> bool:
        """True if commands are waiting to start."""
        return bool(self.backlog)

    @property
    def is_in_blocking_read(self) -> bool:
        """True while an XREAD BLOCK makes all later commands wait."""
        return type(self._waiting) is XRead and self._exclusive is not None

    @property
    def held_bytes(self) -> int:
        """The memory held by the commands that are in flight or waiting."""
        executed = 0 if self.execution is None else self.execution.held_bytes
        if self.sequence is not None:
            executed += command_bytes(self.sequence.command)
        return self._session.bytes_in_flight + self._backlog_bytes + executed + self._long.memory_bytes

    def update_ordinary(self) -> None:
        """Recomputes whether the connection is ordinary and direct (see the module docstring).

        Call it after any change that affects whether commands are executed, queued or answered.
        """
        session = self._session
        self._rights = session.rights
        self._is_ordinary = (
            session.is_authenticated
            and not session.awaits_lease
            and session.transaction is None
            and self.reply_mode == "on"
            and not self._session.is_closing
            and not session.registry.pause.is_on
            and not (session.protocol == 2 and session.is_subscriber)
        )
        self.update_direct()

    def update_direct(self) -> None:
        """Recomputes whether the connection's commands may bypass this pipeline."""
        session = self._session
        has_plain_reads = session.tracking is None and NO_TOUCH not in session.flags
        is_free = not self.backlog and session.starts is None
        session.is_direct = self._is_ordinary and is_free and has_plain_reads and session.may_be_direct

    # --- incoming commands --------------------------------------------------------------------------------------------

    def handle(self, commands: Sequence[Command]) -> None:
        """Starts commands in order. The first command that must wait joins the backlog, along with all later
        commands.
        """
        session = self._session
        at = 0
        end = len(commands)
        self._own_ways = 0
        if self._barrier is not None:
            self._barrier.later_commands += end
        while at < end and not self.backlog:
            started = self._try_start(commands[at], commands, at + 1)
            if not started:
                break
            at += started
            self._own_ways -= started
        if at < end and not session.is_closing:
            self._arrival = self._backend.note_arrival() if session.writes_in_flight else None
            self.backlog += commands[at:]
            self._backlog_bytes += commands_bytes(commands[at:])
            session.is_direct = False
        if not session.is_direct:
            session.mark_dirty()

    def _try_start(self, asked: Command, behind: Sequence[Command], at: int) -> int:
        """Starts a command unless it must wait, possibly in one batch with the commands from `behind[at]` on.

        Returns the number of commands consumed, or 0 if this command must wait. Cheap preliminary tests let most
        commands skip the full checks of the start rule.
        """
        session = self._session
        registry = session.registry
        trigger = None
        if type(asked) is Trigger:  # it is checked, and queued by MULTI, as the publish that it wraps
            trigger, asked = asked, asked.write
        facts = FACTS[type(asked)]
        if session.is_closing:
            return 1  # the command is dropped

        is_occupied = session.is_alone or session.reply_bytes or session.unread_bytes or session.starts is not None
        if is_occupied and self._waits_for_connection(asked):
            return 0

        # RESET or AUTH would separate withheld output from the subscriptions and the user that it must be judged by.
        awaits_lease = session.awaits_lease and (session.is_withheld or not facts.needs_no_auth)
        if awaits_lease and (count := self._without_lease(asked)) is not None:
            return count

        has_followers = at < len(behind)
        if has_followers and self._own_ways <= 0 and trigger is None and self.opens_sequence(asked, behind, at):
            return self._try_sequence(asked, len(behind) - at)

        if type(asked) is Multi:
            taken = self._try_short_transaction(behind, at)
            if taken is not None:
                return taken

        is_restricted = self._rights is not None
        may_need_data = is_restricted or facts.is_plain is not True
        if is_restricted and self._prefetch is None:
            self._prefetch = self._search_for_rights(asked)
        if may_need_data and self._prefetch is None and registry.prefetcher is not None:
            self._prefetch = registry.prefetcher.for_command(session, asked, behind, at)
        try:
            if self._prefetch is not None and self._waits_for_fetch(self._prefetch):
                return 0
        except DiskStuck:
            self._refuse_as_stuck(asked)
            return 1

        if is_restricted or not self._is_ordinary:
            is_paused = registry.pause.is_on and registry.pause.holds(facts.order, may_write(session, asked))
            if is_paused:
                return 0
            if answered := _answer_by_state(session, asked, behind, at):
                return answered

        command = in_database(asked, session.database) if session.database else asked
        is_busy = session.commands_in_flight or session.writes_in_flight or session.is_blocked
        if is_busy and self._waits_for_earlier(facts, command):
            return 0
        if type(asked) in MAY_NEED_BARRIER and self._waits_for_messages(asked, len(behind) - at):
            return 0
        if self._claims and self._waits_for_pops(facts, asked, command):
            return 0
        if self._queue.left <= 0:
            session.want_turn()
            return 0
        if trigger is None:
            return self._start(asked, command, behind, at)
        count = start_triggers(session, trigger, behind, at) if self._is_ordinary else 0
        self._queue.left -= facts.cost_us * count
        return count or self._start(trigger, trigger, behind, at)

    # --- why a command waits ----------------------------------------------------------------------------------------

    def _waits_for_connection(self, command: Command) -> bool:
        """True if a command must wait for a command that runs alone, or for the client to read its replies."""
        session = self._session
        if session.is_alone or (session.starts is not None and type(command) is not Subscribe):
            return True
        if session.reply_bytes > limits.OUTBOX_HIGH_BYTES:
            session.wants_room = True
            return True
        return session.unread_bytes > limits.OUTBOX_UNREAD_BYTES and not is_plain(command)  # until `on_writable`

    def _without_lease(self, asked: Command) -> int | None:
        """Makes a command wait for the process's lease (stored_users.py), or refuses it if the renewal has failed.

        Returns the number of commands answered, or None if the lease is held again.
        """
        session = self._session
        lease = session.registry.access_lease
        if self._lease is False and not lease.is_held:
            self._lease = True
            lease.renew(self._on_lease)
        if self._lease is True:
            return 0
        error, self._lease = self._lease, False
        if isinstance(error, BusError) and not lease.is_held:
            self.command_name = ""
            _answer_by_mode(self, refuse(session, asked, error_reply(error)))
            return 1
        if not lease.is_held:  # the answer came too late, for example after a freeze
            return self._without_lease(asked)
        session.awaits_lease = False
        self.update_ordinary()
        return None

    def _on_lease(self, error: BusError | None) -> None:
        self._lease = error or False
        if not self._session.is_closed:
            self._session.want_turn()

    def _search_for_rights(self, asked: Command) -> Task[None] | None:
        """Returns a task that reads what the permissions for a command depend on, or None if they depend on nothing."""
        session, rights = self._session, self._rights
        registry = session.registry
        assert rights is not None
        command = in_database(asked, session.database) if session.database else asked
        if registry.replicas is None or not session.is_authenticated or not rights.names_in_doubt(command):
            return None
        if rights.denial(asked) is not None:
            return None

        def prefetch() -> Task[None] | None:
            return None if registry.prefetcher is None else registry.prefetcher.for_command(session, asked, (), 0)

        return stored_rights.preparing(session, command, prefetch)

    def _waits_for_fetch(self, prefetch: Task[None]) -> bool:
        """Advances the prefetch of the next command's data. Returns True while it is unfinished. Raises DiskStuck."""
        if next(prefetch, None) is not None:
            return True
        self._prefetch = None
        return False

    def _waits_for_earlier(self, facts: Facts, command: Command) -> bool:
        """True if a command must wait for the connection's earlier commands, a full socket or a full shard.

        These are the rows `socket` to `shard` of the start rule.
        """
        session = self._session
        if session.starts is not None:  # only SUBSCRIBE commands are in flight, and they share their read index
            return False
        order = facts.order if facts.order_of is None else facts.order_of(command, self._backend.shard_of)
        names = names_of_exec(session) if type(command) is Exec else touched_by(command)
        if type(command) is Exec and names:
            order = _WRITE
        if order is _READ and session.is_blocked:
            return True
        if order is _READ and may_block(command):  # its first attempt would not queue behind earlier reads
            order = _ALONE
        has_much_work = self.window.in_flight >= limits.SESSION_INFLIGHT_WORK
        if order is _WRITE and has_much_work and not is_plain(command):
            return True
        return self.waits_by_order(order, names)

    def waits_by_order(self, order: Order, names: tuple[bytes, ...]) -> bool:
        """True if a command with this order and these keys must wait for earlier commands or for a full shard."""
        session = self._session
        if not session.may_start(order):
            return True
        is_pipelined_write = order is _WRITE and session.commands_in_flight > 0
        if is_pipelined_write and self._backend.view.full_shards:
            return self._backpressure.holds_back(session, names)
        return False

    def _waits_for_messages(self, command: Command, followers: int) -> bool:
        """True while a command waits for the messages that were acknowledged before it arrived.

        `followers` is the number of commands that have arrived after it.
        """
        session = self._session
        queued_changes = 0 if session.transaction is None else session.transaction.subscription_changes
        if session.registry.is_sentinel or not needs_barrier(session, command, queued_changes):
            return False
        if self._barrier is None or followers < self._barrier.later_commands:
            self._barrier = MessageBarrier(session)
        if self._barrier.is_passed:
            session.registry.fanout.spill()
        return not self._barrier.is_passed

    def _waits_for_pops(self, facts: Facts, asked: Command, command: Command) -> bool:
        """True if a read or a script must wait so that it does not overtake the pops of blocked clients."""
        order = facts.order if facts.order_of is None else facts.order_of(command, self._backend.shard_of)
        if order is not _READ and type(command) is not Eval:
            return False
        if self._deferred is None or self._deferred.read is not asked:
            names = declared_names(command)
            if self._claims.keys().isdisjoint(names):
                return False
            self._deferred = DeferredRead(asked, names, self._claims, self._backend, self._session.want_turn)
        return self._deferred.must_wait()

    def is_held_back(self, names: tuple[bytes, ...]) -> bool:
        """True if a write to these keys must wait behind the connection's other commands because its shard is full."""
        return bool(self._backend.view.full_shards) and self._backpressure.holds_back(self._session, names)

    # --- starting ---------------------------------------------------------------------------------------------------

    def _start(self, asked: Command, command: Command, behind: Sequence[Command], at: int) -> int:
        """Executes a command that need not wait, and any commands that join its batch. Returns their total number.

        `asked` is the command as the client sent it. `command` is the same command with its keys translated to the
        names under which the selected database stores them.
        """
        session = self._session
        facts = FACTS[type(asked)]
        tracking = session.tracking
        names_read = None
        if tracking is not None and session.protocol == 3:
            queued = () if session.transaction is None else session.transaction.commands
            names_read = tracking.read_by(asked, queued, session.database)
        if facts.is_plain and self._is_ordinary:
            count = start_batch(session, asked, behind, at)
            if count:
                self._queue.left -= facts.cost_us + count
                return count
        if facts.order is _READ and self._is_ordinary and at < len(behind):
            count = session.registry.start_reads(session, asked, behind, at)
            if count:
                return count
        if self.reply_mode == "on":
            self.run(facts, command)
        else:
            _run_muted(self, facts, command)
        if names_read and tracking is not None and tracking is session.tracking:  # an EXEC may have disabled tracking
            tracking.cache(names_read)
        return 1

    def may_mix(self) -> bool:
        """True if the connection's sequences may contain commands other than scripts."""
        session = self._session
        has_one_leader = len(self._backend.view.shards) == 1
        is_watching = bool(session.watched) or session.is_watch_refused
        touches_keys = NO_TOUCH not in session.flags  # a sequence's reads always update the keys' access times
        return has_one_leader and touches_keys and not is_watching and bool(session.registry.scripting.encoders)

    def opens_sequence(self, asked: Command, behind: Sequence[Command], at: int) -> bool:
        """True if a command should form a sequence with the commands from `behind[at]` on.

        Always False for a script, because the script handler makes this decision itself.
        """
        if not self._is_ordinary or type(asked) not in MAY_OPEN or type(asked) is Eval:
            return False
        is_pair = len(behind) == at + 1 and type(behind[at]) is not Eval
        # For two commands, a sequence doubles the CPU time and saves at most a read index.
        if is_pair or not self.may_mix():
            self._own_ways = len(behind)
            return False
        view = self._backend.view
        needs_no_commit = view.has_special_rules and ack_of(asked, view.rule_of) != QUORUM
        if needs_no_commit:
            return False
        upcoming = [asked, *islice(behind, at, at + limits.SEQUENCE_LOOKAHEAD)]
        self._own_ways = count_without_sequence(upcoming, self.window)
        return not self._own_ways

    def _try_sequence(self, asked: Command, followers: int) -> int:
        """Opens a sequence with a command and returns 1, or returns 0 if the command must wait."""
        session = self._session
        if not session.may_start(_ALONE) or session.unread_bytes > limits.OUTBOX_UNREAD_BYTES:
            return 0
        if self._claims and self._waits_for_pops(FACTS[type(asked)], asked, in_database(asked, session.database)):
            return 0
        if self._queue.left <= 0:
            session.want_turn()
            return 0
        # The cost of collecting the commands.
        self._queue.left -= limits.WORK_US * min(followers, limits.SEQUENCE_COMMANDS_MAX)
        session.registry.open_sequence(session, asked)
        return 1

    def _try_short_transaction(self, behind: Sequence[Command], at: int) -> int | None:
        """Submits the short transactions that begin with the MULTI just before `behind[at]`.

        Returns the number of commands consumed, 0 if the first transaction must wait, or None if it is not short.
        """
        session = self._session
        begin_batch = session.registry.short_transactions
        may_skip_queueing = self._is_ordinary and session.tracking is None
        if begin_batch is None or not may_skip_queueing or self._queue.left <= 0:
            return None
        transactions = begin_batch(session.registry)
        taken = transactions.take_all(session, behind, at)
        transactions.submit()
        return taken

    def _refuse_as_stuck(self, command: Command) -> None:
        """Rejects a command because the disk read for its data is stuck."""
        self._prefetch = None
        self.command_name = ""
        _answer_by_mode(self, refuse(self._session, command, STUCK_REPLY))

    def run(self, facts: Facts, command: Command) -> None:
        """Counts a command and calls its handler. An immediate reply goes to the client, or to the enclosing EXEC."""
        self._queue.left -= facts.cost_us
        self._asked = command
        name = self.command_name = facts.name if isinstance(facts.name, str) else facts.name(command)
        self._session.counters.commands[name] += len(command.payloads) if type(command) is Publish else 1
        if self.owner is self:
            self._session.last_command = name
        try:
            refusal = None if self._rights is None else self._stored_refusal(facts, command)
            reply = refusal or self._handlers[type(command)](self._session, command)
        except OSError as error:  # safe to answer here, because a write reads the state before it reserves a reply slot
            if facts.order is not _WRITE and type(command) is not Exec:
                raise
            reply = self._session.registry.reads.report(error)
        if reply is not NOTHING:
            if type(reply) is ErrorReply:
                self._session.note_error(command, reply)
            self.answer(reply)
            logs_every_command = self._session.registry.settings.slow_usec == 0
            if logs_every_command:  # with a threshold of 0, even a command that took no time is logged
                self._session.registry.slowlog.add(command, 0, self._session)
        elif self._exclusive is not None:
            self._waiting = command
        self._asked = None  # release the command, which may be large

    def _stored_refusal(self, facts: Facts, command: Command) -> Reply:
        """Returns the reply to a command that the stored data forbids, or None. Raises OSError for a write."""
        try:
            refusal = stored_rights.refusal_of(self._session, command)
        except OSError:
            if facts.order is _WRITE:
                raise
            return None  # a read is checked again when it reads
        count = count_of(command)
        return refusal if refusal is None or count == 1 else Several((refusal,) * count)

    # --- waiting ----------------------------------------------------------------------------------------------------

    def go_on_with(self, parts: list[Command]) -> None:
        """Queues the remaining parts of the current command ahead of all waiting commands."""
        if self.execution is not None and self.owner is self.execution:
            self.execution.go_on_with(parts)
            return
        self._arrival = None  # it may be older than the current command
        self.backlog.extendleft(reversed(parts))
        self._session.is_direct = False
        self._backlog_bytes += commands_bytes(parts)
        self._session.want_turn()

    def resume(self) -> None:
        """Runs one scheduling quantum for the connection: continues long replies, then EXEC, then the backlog."""
        backlog = self.backlog
        if self._long.tasks:
            self._long.advance()
        else:
            self._session.wants_room = False
        self._backpressure.let_in(self._session)
        if self.execution is not None:
            self.execution.advance()
        learned = self.sequencing
        self._own_ways = 0 if learned is None else learned.own_ways
        while backlog:
            command = backlog.popleft()
            size = command_bytes(command)
            self._backlog_bytes -= size
            self.await_read_index = self._arrival
            count = self._try_start(command, backlog, 0)
            self.await_read_index = None
            if not count:
                backlog.appendleft(command)
                self._backlog_bytes += size
                break
            self._own_ways -= count
            if learned is not None:
                learned.own_ways -= count
            if count > 1:
                self.drop_from_backlog(count - 1)
        if not backlog:
            self._backpressure.waiting.pop(self._session, None)
        self.update_direct()

    def drop_from_backlog(self, count: int) -> None:
        """Removes `count` commands from the head of the backlog. The backlog is already empty if the connection
        closes.
        """
        backlog = self.backlog
        if count >= len(backlog):
            backlog.clear()
            self._backlog_bytes = 0
            return
        self._backlog_bytes -= commands_bytes([backlog.popleft() for _ in range(count)])

    def on_taken(self) -> None:
        """Resumes work that was waiting for output to be written, unless too much is still queued behind a
        reply slot.
        """
        has_room = self._session.reply_bytes <= limits.OUTBOX_HIGH_BYTES
        may_go_on = self._long.may_advance() if self._long.tasks else has_room
        if may_go_on:
            self._session.wants_room = False
            self._session.want_turn()

    @property
    def room_bytes(self) -> int:
        """The maximum size of the current reply."""
        if self.execution is not None:
            return self.execution.room_bytes
        return self._session.registry.request_budget.reply_bytes

    def answer_with(self, pending: PendingReply, produce: Callable[[], Reply], error: BusError | None = None) -> None:
        """Answers `pending` with `error`, or else with the result of `produce` once CPU time and buffer space allow.

        `produce` returns the reply or a task. It counts as a read (loop/cold_reads.py), so it is called again if it
        needs data from the disk. A task must fetch its own data.
        """
        session = self._session
        if session.is_closed:
            return
        if error is not None:
            pending.resolve(error_reply(error))
            return
        if self._rights is not None and pending.asked is not None and self._rights.names_in_doubt(pending.asked):
            produce = partial(stored_rights.checked_read, session, pending.asked, produce)
        must_queue = self._long.tasks or self._queue.left <= 0 or not session.has_room_for(pending.slot)
        if must_queue:
            self._long.add(pending, produce, pending.asked)
            return
        volume = self._queue.reads.volume
        volume.may_block = False  # `without_blocking`, inlined to save one call per read
        try:
            reply = produce()
        except NotYet:
            reply = NOTHING
        finally:
            volume.may_block = True
        if reply is NOTHING:  # the read needs the disk
            self._long.start(pending, produce)
        elif type(reply) is GeneratorType:
            self._long.start(pending, reply)
        else:
            pending.resolve(reply)

    def close(self) -> None:
        """Marks the connection as closing, and drops all commands after the current command."""
        self._session.is_closing = True
        self.backlog.clear()
        self._backlog_bytes = 0
        self.update_ordinary()

    def clear(self) -> None:
        """Drops all waiting commands and unfinished replies after the connection has closed."""
        self.close()
        self._pending.clear()
        self._long.clear()
        self.sequence = None
        execution, self.execution = self.execution, None
        if execution is not None:
            execution.on_closed()

    def release(self) -> None:
        """Breaks the pipeline's reference cycles, such as that from an unanswered command back to its owner."""
        del self.owner, self._exclusive, self._deferred, self._barrier, self._prefetch, self._long

    # --- replies ----------------------------------------------------------------------------------------------------

    def expect(self, pending: PendingReply, is_alone: bool = False) -> None:
        """Reserves a slot in the reply queue for a reply that is not known yet, so that replies stay in request order.

        With `is_alone`, no later command starts until the reply is resolved. Inside EXEC, that is always the case.
        """
        session = self._session
        asked = self._asked
        pending.name = self.command_name
        pending.asked = asked
        pending.began = session.active_at
        if self.execution is not None and pending.owner is self.execution:
            self.execution.reserve(pending)
            return
        if is_alone and self.execution is None:
            pending.asked = None
            self._exclusive = pending
            session.is_alone = True
        elif asked is not None and pending.order is _READ:
            pending.charge_bytes = size_of(asked, ITEM_BYTES)
        pending.slot = session.reserve()
        pending.is_muted = self.is_muted
        session.begin(pending.order, pending.count, pending.charge_bytes)
        may_be_heavy = pending.order is _WRITE and asked is not None and not is_plain(asked)
        self._pending[pending] = self.window.enter(type(asked)) if may_be_heavy else None

    def adopt(self, batched: ReadBase) -> PendingReply:
        """Takes over a command that was started in a batch outside this pipeline, and returns its `PendingReply`.

        The first call creates the `PendingReply` in the command's existing reply slot. The connection must be open.
        """
        if (pending := batched.pending) is None:
            pending = batched.pending = PendingReply(self, batched.order, 1, 0, batched.name, slot=batched.slot)
            pending.began = batched.began
            self.take_over(pending)
            if batched.is_alone:
                self._exclusive = pending
                self._waiting = batched.command
            else:
                pending.asked = batched.command
        return pending

    def take_over(self, pending: PendingReply) -> None:
        """Becomes responsible for a command that is already in flight, and whose reply slot is reserved."""
        self._pending[pending] = None

    def answer(self, reply: Reply) -> None:
        """Sends the current command's reply to the client, or to the enclosing EXEC. An error reply is also counted."""
        session = self._session
        if session.is_closed:
            return
        if type(reply) is ErrorReply:
            reply = session.registry.request_budget.explained(reply, self.command_name)
            session.counters.count_failure(self.command_name, reply)
        if self.execution is not None and self.owner is self.execution:
            self.execution.answer(reply)
        elif not self.is_muted or _is_push(reply):
            session.add_reply(session.encoder.encode(reply))

    def on_resolved(self, pending: PendingReply, reply: Reply) -> None:
        """Encodes a deferred reply into its slot, and resumes the commands that were waiting for it."""
        session = self._session
        if session.is_closed:
            return
        if (share := self._pending[pending]) is not None:
            self._pending[pending] = None  # a long reply passes through this method again
            self.window.leave(*share)
        if type(reply) is ErrorReply:
            reply = session.registry.request_budget.explained(reply, pending.name)
        encoder: BoundedEncoder = session.encoder  # type: ignore[assignment]
        if pending.is_muted:
            encoded: bytes | None = b""
        elif type(reply) not in _UNBOUNDED:
            encoded = encoder.encode(reply)
        else:
            most = CHUNK_BYTES if self._queue.left > 0 else limits.SHORT_REPLY_BYTES
            encoded = None if type(reply) is GeneratorType else encoder.encode_within(reply, most)
        if encoded is None:
            self._queue.spend(limits.QUANTUM_US)  # building the reply has also taken time
            pending.owner = self  # the slot stays reserved until the whole reply is encoded
            self._long.add(pending, lambda: reply)
            return
        self._queue.left -= len(encoded) // limits.BYTES_PER_US
        del self._pending[pending]
        session.end(pending.order, pending.count, pending.charge_bytes)
        session.fill(pending.slot, encoded)
        session.count_reply(pending, reply)
        if pending is self._exclusive:
            self._exclusive = None
            session.is_alone = False
        if not session.is_direct or session.is_lagging:
            self.on_answered()

    def on_answered(self) -> None:
        """Schedules the session to resume after a reply, if commands or messages were waiting for that reply.

        A backlog that is blocked by a full shard resumes only when the shard has capacity, or when all commands in
        flight have been answered.
        """
        session = self._session
        waits_for_shard = session.commands_in_flight and session in self._backpressure.waiting
        may_go_on = self.backlog and not waits_for_shard
        if may_go_on or session.is_lagging or self.is_awaited:
            session.want_resume()

    def unanswered(self) -> list[tuple[PendingReply, Command, bool]]:
        """Returns the commands in flight that have not been rejected, as (pending reply, command, flag).

        The flag is True if all later commands are waiting for this command.
        """
        found = []
        in_exec = () if self.execution is None else self.execution.slots
        for each in (*self._pending, *in_exec):
            command = self._waiting if each is self._exclusive else each.asked
            if command is not None and each.owner is not None and each.refusal is None:
                found.append((each, command, each is self._exclusive))
        return found

    # --- EXEC -------------------------------------------------------------------------------------------------------

    def begin_execution(self, execution: Execution, whole: PendingReply) -> None:
        """Begins an EXEC and reserves `whole` for its reply. Until that reply, nothing else is executed or
        delivered.
        """
        self.expect(whole, is_alone=True)
        self.execution = execution
        self._session.hold_behind(whole.slot)

    def run_for(self, execution: Execution, command: Command) -> None:
        """Executes one command of a transaction, and passes the reply to `execution`."""
        self.owner = execution
        self.run(FACTS[type(command)], command)
        self.owner = self

    def invariants(self) -> None:
        session = self._session
        if not session.is_closed:
            assert session.is_alone or self._exclusive is None
            assert session.has_long_replies == bool(self._long.tasks)
            assert self.execution is None or session.is_alone
            assert self._backlog_bytes == sum(map(command_bytes, self.backlog))
            was_ordinary = self._is_ordinary
            had_rights = self._rights
            was_direct = session.is_direct
            self.update_ordinary()
            assert was_direct <= session.is_direct, "a change of state without update_direct"
            session.is_direct = was_direct
            assert was_ordinary == self._is_ordinary, "a change of state without update_ordinary"
            assert had_rights is self._rights, "a change of rights without update_ordinary"


def _is_push(reply: Reply) -> bool:
    """True if a reply consists of pushes, like the reply to SUBSCRIBE. CLIENT REPLY does not suppress pushes."""
    return type(reply) is Push or (type(reply) is Several and type(reply.replies[0]) is Push)


# --- connections that are not ordinary: they reject commands, queue them for EXEC, or mute their replies --------------


def _answer_by_state(session: Session, command: Command, behind: Sequence[Command], at: int) -> int:
    """Answers a command that is rejected or that MULTI queues. Writes from `behind[at]` on may be queued with it.

    Returns the number of commands answered, or 0 if this command should be executed.
    """
    facts = FACTS[type(command)]
    pipeline = session.pipeline
    transaction = session.transaction
    session.last_command = name_of(command)
    refusal = _refusal(session, command, facts)
    if refusal is not None:
        reply = refuse(session, command, refusal)
    elif transaction is not None and not facts.is_immediate:
        reply = transaction.queue(command, command_bytes(command))
    else:
        return 0
    pipeline.command_name = ""  # the command has not run, so an error must not count as a failed call
    _answer_by_mode(pipeline, reply)
    if transaction is None:
        return 1
    return 1 + transaction.queue_writes(session, command, behind, at)


def _refusal(session: Session, command: Command, facts: Facts) -> ErrorReply | None:
    """Returns the error if the session may not run the command now. The checks run in the same order as in Redis."""
    if type(command) is Answered and not command.command:
        return None  # an invalid command: the parser's error takes precedence over the checks below
    if not session.is_authenticated and not (facts.needs_no_auth or _is_bad_log_in(command)):
        return NO_AUTH
    denial = None if session.rights is None else session.rights.denial(command)
    if denial is not None:
        context = "toplevel" if session.transaction is None else "multi"
        session.on_denied(denial, context)
        return denial.reply(session.user)
    if session.protocol == 2 and session.is_subscriber and not facts.is_for_subscribers:
        return subscriber_refusal(name_of(command))
    return None


def _is_bad_log_in(command: Command) -> bool:
    """True for a HELLO or AUTH that the parser has already rejected."""
    return type(command) is Answered and command.command in ("hello", "auth")


def _answer_by_mode(pipeline: Pipeline, reply: Reply) -> None:
    """Answers a command that is rejected or that MULTI queues, unless CLIENT REPLY suppresses the reply."""
    if pipeline.reply_mode == "on":
        pipeline.answer(reply)
    elif pipeline.reply_mode == "skip":
        pipeline.reply_mode = "on"
        pipeline.update_ordinary()
        if type(reply) is Several and len(reply.replies) > 1:
            pipeline.answer(Several(reply.replies[1:]))


def _run_muted(pipeline: Pipeline, facts: Facts, command: Command) -> None:
    """Executes a command under CLIENT REPLY OFF, or under CLIENT REPLY SKIP, which suppresses only one reply."""
    if isinstance(command, ClientReply | Reset):
        pipeline.run(facts, command)  # both commands re-enable replies before they answer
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
