"""One run of a job: checks and rehearses each command that its scripts call, and collects their effects."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from riverbus import commands, limits
from riverbus._native import size_of
from riverbus.commands import FACTS, Command, Eval, Order, Publish, ScriptLoad, XAdd, in_database, touched_by
from riverbus.core.delivery import cluster_query
from riverbus.core.delivery.replies import error_reply
from riverbus.core.handlers.atomic import PARTS, prepared_for_log
from riverbus.core.handlers.keys import has_databases
from riverbus.core.handlers.parts import CHECKED, first_refusal
from riverbus.core.handlers.scripting.commits import Effect
from riverbus.core.handlers.scripting.jobs import Answer, Job
from riverbus.core.handlers.scripting.sources import fetch, script_of
from riverbus.core.model import refusals
from riverbus.core.sessions.writing import with_node_size
from riverbus.core.state.admission import LIMIT_ERRORS
from riverbus.core.state.execute import ON_STREAMS
from riverbus.core.state.replies import Deferred
from riverbus.messages import OK, XADD, BusError, ErrorReply, MessageId, Reply, reply_bytes

if TYPE_CHECKING:
    from riverbus.core.handlers.scripting.batches import ScriptBatch

_REHEARSED = PARTS - {Publish, commands.PublishOnce, commands.PublishRun, commands.FlushAll, commands.FlushDatabase}
_REHEARSED -= {commands.ChannelGroupCreate}  # no stamp covers the channel of a name that is apart
_MAY_BLOCK = {kind for kind in PARTS if hasattr(kind, "block_ms")}
_COMMAND_BYTES, _ITEM_BYTES = 256, 32  # the encoding of a command, and of each of its keys or ids, at most
_WRITE = Order.WRITE  # to look up a member of an enum takes as long as a call


class Attempt:
    """Implements `Caller`. `at` is its position in the batch."""

    def __init__(self, batch: ScriptBatch, at: int, job: Job) -> None:
        self.at = at
        self.job = job
        self.replies: list[Reply] = []  # to the job's commands
        self.effects: list[Effect] = []
        self.used: dict[bytes, int] = {}  # keys, with their shards
        self.published: set[bytes] = set()
        self.refusal: ErrorReply | None = None  # the first one of the bus: then there must be no effects
        self._batch = batch
        self._session = job.session
        self._database = 0  # of the present script
        self._is_advancing = False

    # --- the job's commands -------------------------------------------------------------------------------------------

    def advance(self) -> None:
        """Goes on until a reply has to be waited for."""
        self._is_advancing = True
        while (done := len(self.replies)) < len(self.job.commands):
            command = self.job.commands[done]
            if isinstance(command, (Eval, ScriptLoad)):
                self._run(command)
            else:
                self._execute(command, self._on_reply)
            if len(self.replies) == done:
                self._is_advancing = False
                return
        self._batch.on_ended(self)

    def _on_reply(self, reply: Reply) -> None:
        self.replies.append(reply)
        if not self._is_advancing:
            self.advance()

    def _run(self, command: Eval | ScriptLoad, may_fetch: bool = True) -> None:
        registry = self._session.registry
        script = script_of(registry.scripts, command)
        if script is refusals.NO_SCRIPT and may_fetch:
            fetch(self._session, [command.script.lower()], partial(self._run, command, False))
        elif isinstance(script, ErrorReply):
            self._on_reply(script)
        else:
            self._database = command.database if isinstance(command, Eval) else 0
            script.protocol, script.is_exclusive = self._session.protocol, self.job.is_exclusive
            script.is_suspect = self.job.is_suspect
            assert registry.script_scheduler.interpreter is not None
            registry.script_scheduler.interpreter.run(script, self)

    def ended(self, reply: Reply) -> None:
        command = self.job.commands[len(self.replies)]
        if isinstance(command, ScriptLoad) and not isinstance(reply, ErrorReply):
            digest = self._session.registry.scripts.learn(command.script)
            question = cluster_query.encode(cluster_query.LearnScript(command.script))
            self._session.backend.ask_peers(question, lambda _: self._on_reply(digest))
        else:
            self._on_reply(reply)

    def stopped(self, error: ErrorReply | None, is_suspect: bool = False) -> None:
        self.job.error, self.job.is_exclusive, self.job.is_suspect = error, True, is_suspect
        self._batch.expel(self)
        self._batch.on_ended(self)

    # --- what a script calls ------------------------------------------------------------------------------------------

    def is_allowed(self, command: Command) -> bool:
        rights = self._session.rights
        return rights is None or rights.denial(command) is None

    def call(self, command: Any, answer: Answer) -> None:
        session = self._session
        if session.is_closed:
            answer(self._refuse(refusals.NO_SCRIPT_RUNS))
        elif session.rights is not None and (denial := session.rights.denial(command)) is not None:
            session.on_denied(denial, "lua")
            answer(denial.reply(session.user))
        elif type(command) in _MAY_BLOCK and command.block_ms is not None:
            self.call(command._replace(block_ms=None), answer)  # as in EXEC
        elif type(command) is commands.Select:
            self._database = command.number if has_databases(session) else 0
            answer(OK)
        else:
            self._execute(in_database(command, self._database) if self._database else command, answer)

    def _execute(self, command: Any, answer: Answer) -> None:
        session, kind = self._session, type(command)
        if session.is_closed:
            answer(self._refuse(refusals.NO_SCRIPT_RUNS))
        elif (kind in CHECKED or session.backend.view.has_special_rules) and (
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
        elif FACTS[kind].order in (Order.FREE, Order.READ) or kind in (commands.ScriptExists, commands.ScriptFlush):
            self._ask_node(command, answer)
        else:
            answer(self._refuse(refusals.NOT_IN_SCRIPT))

    def _refuse(self, refusal: ErrorReply) -> ErrorReply:
        """The script may catch this error and go on. In a batch, the limit may be one that others have used up."""
        self.refusal = self.refusal or refusal
        if len(self._batch.jobs) > 1:
            self._batch.expel(self)
        return refusal

    def _ask_node(self, command: Command, answer: Answer) -> None:
        if self.at and FACTS[type(command)].order is not Order.FREE:
            self._batch.expel(self)  # KEYS and the like would miss the writes of the scripts before it
        self._batch.load.work += 1
        if self._batch.load.work > self._batch.load.work_max:
            answer(self._refuse(refusals.SCRIPT_TOO_LONG))
        else:
            self.job.line.ask(command, answer)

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
        self.published.add(command.channel)
        self.effects.append(Effect(command, command, (command.channel,), True))
        return self._session.registry.fanout.receivers(command.channel, command.kind)

    def _on_read_index(self, shards: set[int], command: Command, answer: Answer, error: BusError | None) -> None:
        if error is None:
            self._batch.fresh |= shards
            self._execute(command, answer)
        else:
            answer(self._refuse(error_reply(error)))

    def _rehearse(self, command: Command, answer: Answer) -> None:
        """A key that the script has not declared may be of a shard whose read index has to be awaited."""
        batch, backend, names = self._batch, self._session.backend, touched_by(command)
        shards = set()
        for name in names:
            if name not in self.used:
                self.used[name] = backend.shard_of(name)
            shards.add(self.used[name])
            if batch.last_user.get(name, 0) > self.at:
                batch.expel(self)
            else:
                batch.last_user[name] = self.at
        if len(shards) > 1 and "keys" not in command._fields:
            answer(self._refuse(refusals.CROSS_SHARD))
        elif not shards <= batch.fresh:
            backend.await_read_index(shards - batch.fresh, partial(self._on_read_index, shards, command, answer))
        elif (warming := self._session.registry.warming) is None:
            self._answer(command, names, answer)
        else:
            on_warm = partial(self._on_warm, command, names, answer)
            warming.then([(name, command) for name in names], on_warm, partial(self._on_stuck, answer))

    def _on_stuck(self, answer: Answer, error: BusError) -> None:
        """Nothing is committed, even if the script catches the error."""
        self._batch.failure = error_reply(error)
        answer(self._batch.failure)

    def _on_warm(self, command: Command, names: Sequence[bytes], answer: Answer) -> None:
        if any(self._batch.last_user[name] > self.at for name in names):  # a later script has come between
            self._batch.expel(self)
        if self._session.is_closed:
            answer(self._refuse(refusals.NO_SCRIPT_RUNS))
        else:
            self._answer(command, names, answer)

    def _answer(self, command: Command, names: Sequence[bytes], answer: Answer) -> None:
        rehearsal = self._batch.rehearsal
        rehearsal.time_ms = rehearsal.time_ms or self._session.backend.time_ms(self.used[names[0]])
        try:
            reply = self._batch.failure or self._reply_to(command, names)
        except OSError as error:
            reply = self._batch.failure = self._session.registry.reads.report(error)
        answer(reply)

    def _reply_to(self, command: Any, names: Sequence[bytes]) -> Reply:
        is_plain, is_on_stream = commands.is_plain(command), type(command) in ON_STREAMS
        if not is_plain:
            command = prepared_for_log(self._session, command, 1)
        elif is_on_stream:
            command = with_node_size(self._session, command)
        if (refusal := self._count(command)) is not None:
            return refusal
        outcome = self._batch.rehearsal.execute(command, names)
        reply = outcome.render() if isinstance(outcome, Deferred) else outcome
        if not is_plain and FACTS[type(command)].order is not _WRITE:
            is_small = reply_bytes(reply) <= limits.OUTBOX_REPLIES_BYTES_MAX
            return reply if is_small else self._refuse(refusals.REPLY_TOO_LARGE)
        if isinstance(reply, ErrorReply):
            return self._refuse(reply) if reply in LIMIT_ERRORS else reply
        effect = Effect(command, command, names, is_plain, outcome, is_on_stream)
        if (
            type(command) is XAdd
            and type(outcome) is bytes
            and (command.key not in self.published or self._batch.rehearsal.is_apart(command.key))
        ):
            if command.id is None or command.is_seq_auto:
                id_ = tuple.__new__(MessageId, map(int, outcome.split(b"-")))
                effect.command = tuple.__new__(XAdd, (command.key, command.body, id_, False, *command[4:]))
        elif is_on_stream and not self.published.isdisjoint(self.used):
            effect.is_uncertain = True
            self._batch.rehearsal.order_sensitive.update(names)
        self.effects.append(effect)
        return reply
