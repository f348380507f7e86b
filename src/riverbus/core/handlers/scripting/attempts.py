"""One run of a job: checks and rehearses each command that its scripts call, and collects their effects.

An attempt may end before its script does: it is aborted, dropped, or sent back to its client's node. Then every further
call gets an error, and the script's result is ignored.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from riverbus import commands, limits
from riverbus._native import size_of
from riverbus.commands import FACTS, Command, Eval, Order, Publish, ScriptLoad, XAdd, XTrim, in_database, touched_by
from riverbus.core.delivery.replies import error_reply
from riverbus.core.handlers.atomic import PARTS, prepared_for_log
from riverbus.core.handlers.keys import has_databases
from riverbus.core.handlers.parts import SEEDED, first_refusal
from riverbus.core.handlers.scripting.commits import Effect
from riverbus.core.handlers.scripting.jobs import SENT_BACK, Answer, Guest, Job
from riverbus.core.handlers.scripting.sources import fetch, load_script, script_of
from riverbus.core.model import refusals
from riverbus.core.model.rules import NONE
from riverbus.core.ports.writes import ack_of
from riverbus.core.sessions.transaction import aborted
from riverbus.core.sessions.writing import with_node_size
from riverbus.core.state.admission import LIMIT_ERRORS
from riverbus.core.state.execute import ON_STREAMS
from riverbus.core.state.keys.estimate import BOUND
from riverbus.core.state.replies import Deferred
from riverbus.messages import OK, XADD, BusError, ErrorReply, MessageId, Reply, reply_bytes

if TYPE_CHECKING:
    from riverbus.core.handlers.scripting.batches import ScriptBatch

_REHEARSED = PARTS - {Publish, commands.PublishOnce, commands.PublishRun, commands.FlushAll, commands.FlushDatabase}
_REHEARSED -= {commands.ChannelGroupCreate}  # no stamp covers the channel of a name that is apart
_MAY_BLOCK = {kind for kind in PARTS if hasattr(kind, "block_ms")}
_PREPARED = {*SEEDED, *BOUND, commands.XRead, commands.Erase}  # `prepared_for_log` changes no others of these
# Without special rules, these are rehearsed as they are. Each has the function that gives its names.
_UNCHECKED = {kind: FACTS[kind].keys_of for kind in _REHEARSED - _MAY_BLOCK - {commands.Move}}
_OF_ANY_NODE = (commands.Ping, commands.Time)  # their handlers answer at once, and need no connection
_COMMAND_BYTES, _ITEM_BYTES = 256, 32  # the encoding of a command, and of each of its keys or ids, at most
_WRITE = Order.WRITE  # to look up a member of an enum takes as long as a call
_ENDED = refusals.NO_SCRIPT_RUNS


class Attempt:
    """Implements `Caller`. `is_first`: no job of the batch has run before it."""

    def __init__(self, batch: ScriptBatch, job: Job, is_first: bool) -> None:
        self.job = job
        self.guest = guest = job.line if type(job.line) is Guest else None
        self.rights = job.session.rights if guest is None else guest.rights  # when it began
        self.replies: list[Reply] = []  # to the job's commands
        self.effects: list[Effect] = []
        self.used: dict[bytes, int] = {}  # keys, with their shards
        self.published: set[bytes] = set()
        self.messages = 0
        self.refusal: ErrorReply | None = None  # the first one of the bus: then there must be no effects
        self.has_ended = job.error is not None
        self.is_dropped = False  # its job has to run again, at the front of a batch
        self._batch = batch
        self._session = job.session
        self._is_first = is_first
        self._is_awaited = False  # the batch has paused for it
        self._uses_published = False  # one of its keys is also one of its channels
        self._database = 0  # of the present script

    # --- the job's commands -------------------------------------------------------------------------------------------

    def step(self) -> bool:
        """Runs the job's next command. False if that has not ended: then the batch is woken when it has."""
        done = len(self.replies)
        command = self.job.commands[done]
        if isinstance(command, (Eval, ScriptLoad)):
            self._run(command)
        else:
            self._execute(command, self._on_reply)
        self._is_awaited = not self.has_ended and len(self.replies) == done
        return not self._is_awaited

    def _on_reply(self, reply: Reply) -> None:
        if not self.has_ended:
            self.replies.append(reply)
            self.has_ended = len(self.replies) == len(self.job.commands)
            if self._is_awaited:
                self._wake_batch()

    def _wake_batch(self) -> None:
        self._is_awaited = False
        self._batch.wake()

    def _run(self, command: Eval | ScriptLoad, may_fetch: bool = True) -> None:
        if self.has_ended:
            return
        registry = self._session.registry
        script = script_of(registry.scripts, command)
        if script is refusals.NO_SCRIPT and may_fetch:
            fetch(self._session, [command.script.lower()], partial(self._run, command, False), self._fail)
        elif isinstance(script, ErrorReply):
            self._on_reply(script)
        else:
            self._database = command.database if isinstance(command, Eval) else 0
            script.protocol = (self.guest or self._session).protocol
            assert registry.script_scheduler.interpreter is not None
            registry.script_scheduler.interpreter.run(script, self)

    def ended(self, reply: Reply) -> None:
        command = self.job.commands[len(self.replies)]
        if isinstance(command, ScriptLoad) and not isinstance(reply, ErrorReply):
            load_script(self._session, command.script, self._on_reply)
        else:
            self._on_reply(reply)

    def stopped(self, error: ErrorReply) -> None:
        if not self.has_ended:
            self.job.error = error
            if self.guest is not None:
                self.guest.stopped_at = len(self.replies)
            self._end()

    def drop(self) -> None:
        if not self.has_ended:
            self.is_dropped = True
            self._end()

    def _end(self) -> None:
        self.has_ended = True
        if self._is_awaited:
            self._wake_batch()

    def _send_back(self) -> ErrorReply:
        self.stopped(SENT_BACK)
        return _ENDED

    def _fail(self, error: ErrorReply) -> ErrorReply:
        """A key or a script can't be read. Nothing is committed, even if the script catches the error."""
        self.stopped(SENT_BACK if self.guest else error if self.job.watched is None else aborted(error.text))
        return error

    def _refuse(self, refusal: ErrorReply) -> ErrorReply:
        """The script may catch this error and go on. The limit may be one that earlier jobs have used up."""
        self.refusal = self.refusal or refusal
        if not self._is_first:
            self.drop()
        elif self.guest is not None:
            self._send_back()
        return refusal

    # --- what a script calls ------------------------------------------------------------------------------------------

    def is_allowed(self, command: Command) -> bool:
        rights = (self.guest or self._session).rights
        return rights is None or rights.denial(command) is None

    def call(self, command: Any, answer: Answer) -> None:
        session, kind = self._session, type(command)
        if self.has_ended or session.is_closed:
            answer(self._refuse(_ENDED))
        elif (rights := (self.guest or session).rights) is not None and (denial := rights.denial(command)) is not None:
            if self.guest is None:
                session.on_denied(denial, "lua")
            answer(self._send_back() if self.guest else denial.reply(session.user))  # ACL LOG names the connection
        elif kind in _UNCHECKED and not self._database and not session.backend.view.has_special_rules:
            names = _UNCHECKED[kind](command)
            if len(names) == 1 and names[0] in self.used and not (self._uses_published or session.registry.warming):
                answer(self._reply_to(command, names))  # the key has passed the checks of `_rehearse`
            else:
                self._rehearse(command, answer)
        elif kind in _MAY_BLOCK and command.block_ms is not None:
            self.call(command._replace(block_ms=None), answer)  # as in EXEC
        elif kind is commands.Select:
            self._database = command.number if has_databases(session) else 0
            answer(OK)
        else:
            self._execute(in_database(command, self._database) if self._database else command, answer)

    def _execute(self, command: Any, answer: Answer) -> None:
        session, kind = self._session, type(command)
        if self.has_ended or session.is_closed:
            answer(self._refuse(_ENDED))
        elif (kind is commands.Answered or session.backend.view.has_special_rules) and (
            error := first_refusal(session, [command])
        ):
            answer(self._refuse(error))
        elif kind in _REHEARSED:
            self._rehearse(command, answer)
        elif kind is Publish and command.kind == XADD:
            self._rehearse(XAdd(command.channel, command.payloads[0]), answer)
        elif kind is Publish and command.style == "receivers":
            answer(self._count(command) or self._publish(command))
        elif kind is commands.Answered:
            answer(command.reply)
        elif kind in _OF_ANY_NODE:
            answer(self._count(command) or session.registry.handlers[kind](session, command))
        elif FACTS[kind].order in (Order.FREE, Order.READ) or kind in (commands.ScriptExists, commands.ScriptFlush):
            self._ask_node(command, answer)
        else:
            answer(self._refuse(refusals.NOT_IN_SCRIPT))

    def _ask_node(self, command: Command, answer: Answer) -> None:
        line, load = self.job.line, self._batch.load
        load.work += 1
        if isinstance(line, Guest):
            answer(self._send_back())
        elif not self._is_first and FACTS[type(command)].order is not Order.FREE:
            self.drop()  # KEYS and the like would miss the writes of the scripts before it
            answer(_ENDED)
        elif load.work > load.work_max:
            answer(self._refuse(refusals.SCRIPT_TOO_LONG))
        else:
            line.ask(command, answer)

    def _count(self, command: Command) -> ErrorReply | None:
        """Returns a refusal if the batch's transaction gets too long or too large."""
        batch, name = self._batch, FACTS[type(command)].name
        batch.size += size_of(command, _ITEM_BYTES) + _COMMAND_BYTES
        if not batch.load.add((command,)):
            return self._refuse(refusals.SCRIPT_TOO_LONG)
        if batch.size > batch.size_max:
            return self._refuse(refusals.SCRIPT_TOO_LARGE)
        self._session.counters.commands[name if isinstance(name, str) else name(command)] += 1
        return None

    def _publish(self, command: Publish) -> Reply:
        backend, channel = self._session.backend, command.channel
        if self.guest is not None and (
            backend.shard_of(channel) != self.guest.shard
            or (backend.view.has_special_rules and ack_of(command, backend.view.rule_of) == NONE)
        ):
            return self._send_back()  # the entry with its reply could not have this message
        self.published.add(channel)
        self._uses_published |= channel in self.used
        self.messages += 1
        self.effects.append(Effect(command, command, (channel,)))
        return self._session.registry.fanout.receivers(channel, command.kind)

    def _rehearse(self, command: Command, answer: Answer) -> None:
        """A key that the script has not declared may be of a shard whose read index has to be awaited."""
        batch, backend, names = self._batch, self._session.backend, touched_by(command)
        shards = {backend.shard_of(names[0])} if len(names) == 1 else set(map(backend.shard_of, names))
        if len(shards) > 1 and ("keys" not in command._fields or commands.needs_one_shard(command)):
            answer(self._refuse(refusals.CROSS_SHARD))
        elif self.guest is not None and (
            shards != self.job.shards or (len(self.job.commands) > 1 and not self.published.isdisjoint(names))
        ):
            answer(self._send_back())  # also if it could miss a message of the script before it
        elif not shards <= batch.shards:
            backend.await_read_index(shards | batch.shards, partial(self._on_read_index, shards, command, answer))
        elif (warming := self._session.registry.warming) is None:
            answer(self._use(names) or self._reply_to(command, names))
        else:
            warming.then(
                [(name, command) for name in names],
                lambda: answer(self._use(names) or self._reply_to(command, names)),
                lambda error: answer(self._fail(error_reply(error))),
            )

    def _on_read_index(self, shards: set[int], command: Command, answer: Answer, error: BusError | None) -> None:
        if error is None:
            self._batch.shards |= shards
            self._execute(command, answer)
        else:
            answer(self._refuse(error_reply(error)))

    def _use(self, names: Sequence[bytes]) -> ErrorReply | None:
        """Notes the names, unless the attempt has ended while it waited for them."""
        session, rehearsal = self._session, self._batch.rehearsal
        if self.has_ended or session.is_closed:
            return self._refuse(_ENDED)
        for name in names:
            if name not in self.used:
                self.used[name] = session.backend.shard_of(name)
                self._uses_published |= name in self.published
        rehearsal.time_ms = rehearsal.time_ms or session.backend.time_ms(self.used[names[0]])
        return None

    def _reply_to(self, command: Any, names: Sequence[bytes]) -> Reply:
        session, batch, kind = self._session, self._batch, type(command)
        rehearsal, facts, work_before = batch.rehearsal, FACTS[kind], batch.load.work
        try:
            if kind is XAdd or kind is XTrim:
                command = with_node_size(session, command)
            if kind in _PREPARED and not commands.is_plain(command):
                command = prepared_for_log(session, command, 1)
            if (refusal := self._count(command)) is not None:
                return refusal
            outcome = rehearsal.execute(command, names)
            reply = outcome.render() if type(outcome) is Deferred else outcome
        except OSError as error:
            return self._fail(session.registry.reads.report(error))
        if facts.order is not _WRITE:
            is_small = reply is None or type(reply) is int or reply_bytes(reply) <= limits.OUTBOX_REPLIES_BYTES_MAX
            return reply if is_small else self._refuse(refusals.REPLY_TOO_LARGE)
        if type(reply) is ErrorReply:
            return self._refuse(reply) if reply in LIMIT_ERRORS else reply
        self.effects.append(effect := Effect(command, command, names, batch.load.work - work_before, outcome))
        if kind in ON_STREAMS:
            self._pin_down(effect)
        elif facts.level == commands.COLLECTIONS and batch.load.ahead:
            batch.load.ahead.pop()  # the estimate sees its growth in the rehearsal
        return reply

    def _pin_down(self, effect: Effect) -> None:
        """An XADD is logged with the id that the script was given, unless the script's own messages may take that."""
        command, outcome, rehearsal = effect.command, effect.outcome, self._batch.rehearsal
        self.messages += type(command) is XAdd
        if (
            type(command) is XAdd
            and type(outcome) is bytes
            and (command.key not in self.published or rehearsal.is_apart(command.key))
        ):
            if command.id is None or command.is_seq_auto:
                id_ = tuple.__new__(MessageId, map(int, outcome.split(b"-")))
                effect.command = tuple.__new__(XAdd, (command.key, command.body, id_, False, *command[4:]))
        elif self._uses_published:
            effect.is_uncertain = True
            rehearsal.order_sensitive.update(effect.names)
