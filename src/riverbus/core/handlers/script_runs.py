"""EVAL and its kin: a script runs on the node that its client is connected to, and only what it did goes into the log.

A script's reads and writes work on copies (state/rehearsal.py), so it learns each reply at once and changes nothing.
When it has ended, its writes become one operation of the log, which says which keys the script has used. If one of
them has changed meanwhile, nothing is done, and the script runs again. So nobody sees a part of it, and it sees nothing
of anybody else. An EXEC with scripts among its commands is carried out in the same way.

If the bus refuses one of its commands, for a limit or a rule, none of its writes is done.

That holds for keys of one shard. A script may use keys of several: then only the first shard's part depends on whether
keys have changed. Once that is done, the other parts are carried out even if their results have become different.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from riverbus import limits
from riverbus.commands import (
    FACTS,
    Answered,
    Command,
    Eval,
    FlushAll,
    FlushDatabase,
    Order,
    Publish,
    PublishOnce,
    PublishRun,
    ScriptExists,
    ScriptFlush,
    ScriptLoad,
    Select,
    Transaction,
    XAdd,
    in_database,
    keys_of,
    name_of,
    stored_name,
    touched_by,
)
from riverbus.core.delivery import census
from riverbus.core.delivery.outbox import PendingReply, error_reply
from riverbus.core.handlers.admission import admits_whole, first_refusal, foreseen_refusal
from riverbus.core.handlers.atomic import PARTS, prepared_for_log
from riverbus.core.handlers.keys import Gather, GatheredWrite, has_databases
from riverbus.core.handlers.reads import version_of
from riverbus.core.handlers.script_writes import Part, Write, parts_of, rehearsed
from riverbus.core.handlers.shebang import flags_of
from riverbus.core.handlers.workload import Workload
from riverbus.core.refusals import (
    CROSS_SHARD,
    NO_INTERPRETER,
    NO_SCRIPT,
    NO_SCRIPT_RUNS,
    NOT_IN_SCRIPT,
    REPLY_TOO_LARGE,
    SCRIPT_BLOCKS,
    SCRIPT_CONFLICT,
    SCRIPT_TOO_LARGE,
    SCRIPT_TOO_LONG,
)
from riverbus.core.sessions.inflight import command_bytes
from riverbus.core.sessions.transaction import Execution, aborted
from riverbus.core.state.admission import LIMIT_ERRORS
from riverbus.core.state.rehearsal import Rehearsal
from riverbus.core.steps import NOTHING
from riverbus.messages import NULL_ARRAY, OK, XADD, BusError, ErrorReply, OutcomeUnknown, Reply, reply_bytes

if TYPE_CHECKING:
    from riverbus.core.sessions.session import Session

_NOT_REHEARSED = (Publish, PublishOnce, PublishRun, FlushAll, FlushDatabase)
SCRIPTS = (Eval, ScriptLoad)  # the commands that need the interpreter
_DIVERGED = ErrorReply(
    "UNKNOWN all writes of the script are done, but another client came between its shards, so ids or results differ "
    "from those that it saw: give its keys a common {hash tag}"
)

Answer = Callable[[Reply], None]


def one_by_one(commands: Sequence[Command]) -> list[Command]:
    """Pipelined publishes are one noun. This makes a noun of each publish."""
    singles: list[Command] = []
    for command in commands:
        if isinstance(command, Publish):
            singles += [command._replace(payloads=[payload]) for payload in command.payloads]
        else:
            singles.append(command)
    return singles


def _names_of(command: Command) -> list[bytes]:
    """The stored names of a command's keys."""
    database = command.database if isinstance(command, Eval) else 0
    return [stored_name(key, database) for key in keys_of(command)]


def _error_in(reply: Reply) -> ErrorReply | None:
    """The first error of a write. A reply that was too large does not count: the script has had its own."""
    if isinstance(reply, list):
        return next(filter(None, map(_error_in, reply)), None)
    return reply if isinstance(reply, ErrorReply) and reply is not REPLY_TOO_LARGE else None


def _partly_done(reason: str) -> ErrorReply:
    return error_reply(OutcomeUnknown(f"a part of the script's writes is done, and of the others: {reason}"))


def run_scripts(session: Session, commands: Sequence[Command], watched: Mapping[bytes, int], is_array: bool) -> Reply:
    """Carries out commands, some of them scripts, as one operation. With `is_array` the reply is that of EXEC."""
    line = session.registry.script_line
    if line.interpreter is None:
        return NO_INTERPRETER
    whole = PendingReply(session.pipeline, Order.FREE)
    execution = ScriptedExecution(session, commands, watched, whole, is_array)
    session.pipeline.begin_execution(execution, whole)
    execution.wait_until_fresh()
    return NOTHING


class ScriptedExecution(Execution):
    """Carries out the commands of scripts (`Caller`), waits in line (`ScriptRun`), and for the log (`Written`)."""

    __slots__ = (
        "_answer",
        "_called_bytes",
        "_commands",
        "_database",
        "_fleeting",
        "_fresh",
        "_has_begun",
        "_has_diverged",
        "_is_array",
        "_is_stepping",
        "_later",
        "_load",
        "_published",
        "_refusal",
        "_rehearsal",
        "_replies",
        "_tries",
        "_used",
        "_watched",
        "_writes",
        "_writing",
        "names",
    )

    def __init__(
        self,
        session: Session,
        commands: Sequence[Command],
        watched: Mapping[bytes, int],
        whole: PendingReply,
        is_array: bool,
    ) -> None:
        super().__init__(session, [], sum(map(command_bytes, commands)), whole)
        self.is_ready = False  # only the end of a script moves it on
        self.names = frozenset(name for command in commands for name in _names_of(command))
        self._commands = commands
        self._watched = watched  # the keys that the client watches
        self._is_array = is_array
        self._tries = 0
        self._is_stepping = False
        self._has_begun = False  # a part of the writes is done: the others have to be
        self._has_diverged = False  # one of these others has had a conflict
        self._fresh: set[int] = set()  # for these shards this node has all that was acknowledged before
        self._answer: Answer | None = None  # takes the reply of the command that is carried out now

    def wait_until_fresh(self) -> None:
        """Waits for fresh shards, and then in line. So the line, which runs one script at a time, waits for no node."""
        backend, line = self._session.backend, self._session.registry.script_line
        shards = sorted(set(map(backend.shard_of, self.names)))

        def enter(error: BusError | None) -> None:
            if error is None:
                self._fresh.update(shards)
                line.enter(self)
            elif not self._session.is_closed:
                self.end(error_reply(error))

        if shards:
            backend.fresh_shards(shards, enter)
        else:
            line.enter(self)

    def _reset(self) -> None:
        machine = self._session.backend.machines[0]
        self._rehearsal = Rehearsal(machine.rules)
        self._replies: list[Reply] = []  # the replies of `_commands`, as far as they are done
        self._database = 0  # the database of the present script
        self._used: dict[bytes, int] = {}  # versions of the keys that were used
        self._writes: list[Write] = []
        self._refusal: ErrorReply | None = None  # the first one that a command has got
        self._published: set[bytes] = set()
        self._writing: frozenset[bytes] = frozenset()  # keys
        self._load = Workload(self._session)
        self._called_bytes = 0
        self._fleeting: list[Publish] = []
        self._later: list[Part] = []  # parts behind the one that depends on versions

    # --- one command after another ------------------------------------------------------------------------------------

    def begin(self) -> None:
        self._tries += 1
        self._reset()
        if not self._session.is_closed and any(
            version_of(self._session, key) != at for key, at in self._watched.items()
        ):
            self._leave_line()
            self.end(NULL_ARRAY)
        else:
            self._step()

    def _step(self) -> None:
        """Goes on until a reply has to be waited for."""
        if self._is_stepping:
            return
        self._is_stepping = True
        while not self._session.is_closed and (done := len(self._replies)) < len(self._commands):
            command = self._commands[done]
            if isinstance(command, SCRIPTS):
                self._run(command)
            else:
                self._carry_out(command, self.ended)
            if len(self._replies) == done:
                self._is_stepping = False
                return
        self._is_stepping = False
        if self._session.is_closed:
            self._leave_line()
        else:
            self._write()

    def _leave_line(self) -> None:
        """The scripts have ended, and the next one may begin."""
        self._rehearsal.close()
        self._session.registry.script_line.leave(self._writing)

    def ended(self, reply: Reply) -> None:
        """One of the commands has its reply."""
        command = self._commands[len(self._replies)]
        if isinstance(command, ScriptLoad) and not isinstance(reply, ErrorReply):
            digest = self._session.registry.scripts.learn(command.script)
            question = census.encode(census.LearnScript(command.script))
            self._session.backend.ask_peers(question, lambda _: self._on_reply(digest))
        else:
            self._on_reply(reply)

    def stopped(self, error: ErrorReply) -> None:
        self._leave_line()
        if not self._session.is_closed:
            self.end(error)

    def _on_reply(self, reply: Reply) -> None:
        self._replies.append(reply)
        self._step()

    def _run(self, command: Eval | ScriptLoad) -> None:
        scripts = self._session.registry.scripts
        if isinstance(command, Eval) and "sha" in command.command:
            digest = command.script.lower()
            script = scripts.get(digest)
            if script is None:
                question = census.encode(census.ScriptsOf([digest]))
                self._session.backend.ask_peers(question, lambda answers: self._on_found(command, answers))
                return
        else:
            script = command.script
            digest = b""
        flags = flags_of(script)
        if isinstance(flags, ErrorReply):
            self._on_reply(flags)
            return
        asked: Eval | ScriptLoad = command
        if isinstance(command, Eval):
            digest = digest or scripts.learn(script)
            asked = command._replace(command="eval_ro") if b"no-writes" in flags else command
        self._database = command.database if isinstance(command, Eval) else 0
        interpreter = self._session.registry.script_line.interpreter
        assert interpreter is not None
        interpreter.run(asked, digest, script, self._session.protocol, self)

    def _on_found(self, command: Eval, answers: list[bytes]) -> None:
        """Other nodes were asked for a script that is not known here."""
        scripts = self._session.registry.scripts
        for answer in census.decode_answers(answers, census.Names):
            for script in answer.names:
                scripts.learn(script)
        if scripts.get(command.script.lower()) is None:
            self._on_reply(NO_SCRIPT)
        else:
            self._run(command)

    # --- what a script calls ------------------------------------------------------------------------------------------

    def call(self, command: Command, answer: Answer) -> None:
        session = self._session
        if session.is_closed:
            answer(NO_SCRIPT_RUNS)
            return
        if session.rights is not None and (denial := session.rights.denial(command)) is not None:
            session.on_denied(denial, "lua")
            answer(denial.reply(session.user))
        elif getattr(command, "block_ms", None) is not None:
            answer(SCRIPT_BLOCKS)  # in EXEC it only doesn't wait
        elif isinstance(command, Select):
            self._database = command.number if has_databases(session) else 0
            answer(OK)
        else:
            self._carry_out(in_database(command, self._database), answer)

    def is_allowed(self, command: Command) -> bool:
        rights = self._session.rights
        return rights is None or rights.denial(command) is None

    def _carry_out(self, command: Command, answer: Answer) -> None:
        session = self._session
        if (refusal := first_refusal(session, [command])) is not None:
            answer(self._refuse(refusal))
            return
        if isinstance(command, Publish) and command.kind == XADD:
            command = XAdd(command.channel, command.payloads[0])
        order = FACTS[type(command)].order
        if isinstance(command, Answered):
            answer(command.reply)
        elif isinstance(command, Publish) and command.style == "receivers":
            self._publish(command, answer)
        elif type(command) in PARTS and not isinstance(command, _NOT_REHEARSED):
            self._rehearse_fresh(command, answer)
        elif order is Order.FREE or order is Order.READ or isinstance(command, ScriptExists | ScriptFlush):
            self._load.work += 1
            if self._load.is_too_much:
                answer(self._refuse(SCRIPT_TOO_LONG))
                return
            self._answer = answer
            session.pipeline.run_for(self, command)
        else:
            answer(self._refuse(NOT_IN_SCRIPT))

    def _refuse(self, refusal: ErrorReply) -> ErrorReply:
        """The script may catch this error and go on, but none of its writes will be done."""
        self._refusal = self._refusal or refusal
        return refusal

    def answer(self, reply: Reply) -> None:
        """Answers a command that is about the node, or about all shards, and so has no part in the rehearsal."""
        answer, self._answer = self._answer, None
        assert answer is not None
        answer(reply)

    def reserve(self, pending: PendingReply) -> None:
        """Like `answer`, but the reply comes later."""

    def on_resolved(self, pending: PendingReply, reply: Reply) -> None:
        if self._answer is not None:
            self.answer(reply)

    def on_closed(self) -> None:
        if self._answer is not None:
            self.answer(NO_SCRIPT_RUNS)  # the interpreter waits for it

    def _weigh(self, command: Command) -> ErrorReply | None:
        """Counts a command that has a part in the operation. Returns its refusal if that gets too long or too large."""
        self._load.add(command)
        self._called_bytes += command_bytes(command)
        if self._load.is_too_much:
            return SCRIPT_TOO_LONG
        return SCRIPT_TOO_LARGE if self._called_bytes > limits.SCRIPT_COMMANDS_BYTES_MAX else None

    def _publish(self, command: Publish, answer: Answer) -> None:
        if (refusal := self._weigh(command)) is not None:
            answer(self._refuse(refusal))
            return
        self._session.counters.commands[name_of(command)] += 1
        self._published.add(command.channel)
        self._writes.append(Write(command, command))
        answer(self._session.registry.fanout.receivers(command.channel, command.kind))

    def _rehearse_fresh(self, command: Any, answer: Answer) -> None:
        """Rehearses a command once this node knows all that was acknowledged to anybody before the script began."""
        backend = self._session.backend
        shards = {backend.shard_of(key) for key in touched_by(command)}
        if len(shards) > 1 and "keys" not in command._fields:
            answer(self._refuse(CROSS_SHARD))
            return

        def go_on(error: BusError | None) -> None:
            if error is not None:
                answer(self._refuse(error_reply(error)))
            elif self._session.is_closed:
                answer(NO_SCRIPT_RUNS)
            else:
                self._fresh.update(shards)
                answer(self._rehearse(command))

        if shards <= self._fresh:
            go_on(None)
        else:
            backend.fresh_shards(sorted(shards - self._fresh), go_on)

    def _rehearse(self, command: Any) -> Reply:
        session, backend = self._session, self._session.backend
        command = prepared_for_log(session, command, 1)
        if (refusal := self._weigh(command)) is not None:
            return self._refuse(refusal)
        session.counters.commands[name_of(command)] += 1
        for key in touched_by(command):
            if key not in self._used:
                self._used[key] = version_of(self._session, key)
            backend.machine(key).lend(key, self._rehearsal, backend.time_ms(backend.shard_of(key)))
        if FACTS[type(command)].order is not Order.WRITE:
            found = self._rehearsal.read(command)
            return found if reply_bytes(found) <= limits.OUTBOX_REPLIES_BYTES_MAX else self._refuse(REPLY_TOO_LARGE)
        reply, digest = self._rehearsal.write(command)
        if not isinstance(reply, ErrorReply):
            self._writes.append(rehearsed(command, reply, digest, self._used.keys() & self._published))
        elif reply in LIMIT_ERRORS:
            self._refuse(reply)
        return reply

    # --- into the log -------------------------------------------------------------------------------------------------

    def _write(self) -> None:
        """All commands have their replies. What they changed is written, unless somebody came between."""
        backend = self._session.backend
        self._fleeting, parts = parts_of(self._session, self._writes)
        versions = {**self._used, **self._watched}
        shards = {backend.shard_of(key) for key in versions}
        keyed = [one.command for one in self._writes if type(one.command) is not Publish]
        self._writing = frozenset(key for one in keyed for key in touched_by(one))
        self._leave_line()
        if self._refusal is not None and self._writes:
            self._abort(self._refusal)
        elif self._watched and len(shards | parts.keys()) > 1:
            self._finish(CROSS_SHARD)
        elif any(version_of(self._session, key) != version for key, version in versions.items()):
            self._try_again()
        elif not parts and not self._watched:
            self._finish(None)  # all that was read is still the same now
        else:
            first = next((shard for shard in parts if shard in shards), min(parts or shards))
            watched = tuple((key, at) for key, at in versions.items() if backend.shard_of(key) == first)
            noun = parts.pop(first).noun if parts else Transaction((), ())
            self._later = list(parts.values())
            refusal = foreseen_refusal(self._session, [(part.shard, part.unconditional) for part in self._later])
            if refusal is None:
                backend.write_shard(first, noun._replace(watched=watched), self)
            else:
                self._abort(refusal)

    def _send_later(self, nouns: Sequence[Transaction]) -> None:
        """Writes one operation for each of the later parts. `written` gets the list of their replies."""
        gather = Gather(self, len(nouns), list)
        for at, (part, noun) in enumerate(zip(self._later, nouns, strict=True)):
            rest = noun._replace(ignores_memory=admits_whole(self._session))
            self._session.backend.write_shard(part.shard, rest, GatheredWrite(gather, at))

    def written(self, reply: Reply) -> None:
        if self._has_begun:
            self._on_later_written(reply)
        elif reply is NULL_ARRAY:
            self._try_again()
        elif isinstance(reply, ErrorReply):
            self._abort(reply)
        elif (error := _error_in(reply)) is not None:
            self._finish(error)  # below level 6, a shard refuses single writes
        elif self._later:
            self._has_begun = True
            self._send_later([part.noun for part in self._later])
        else:
            self._finish(None)

    def _on_later_written(self, replies: Reply) -> None:
        if (error := _error_in(replies)) is not None:
            self._finish(_partly_done(error.text))
            return
        assert isinstance(replies, list)
        self._later = [part for part, reply in zip(self._later, replies, strict=True) if reply is NULL_ARRAY]
        if self._later:
            self._has_diverged = True
            self._send_later([part.unconditional for part in self._later])
        else:
            self._finish(_DIVERGED if self._has_diverged else None)

    def _abort(self, refusal: ErrorReply) -> None:
        """Nothing was done."""
        self._finish(aborted(refusal.text) if self._is_array else refusal)

    def failed(self, error: BusError) -> None:
        self._finish(_partly_done(str(error)) if self._has_begun else error_reply(error))

    def is_abandoned(self) -> bool:
        return self._session.is_closed and not self._has_begun

    def _try_again(self) -> None:
        self._session.registry.script_line.written(self._writing)
        if self._session.is_closed:
            return
        if self._tries >= limits.SCRIPT_TRIES:
            self.end(SCRIPT_CONFLICT)
        else:
            self._session.registry.script_line.enter(self)

    def _finish(self, error: ErrorReply | None) -> None:
        session = self._session
        session.registry.script_line.written(self._writing)
        if session.is_closed:
            return
        if error is None or error is _DIVERGED:
            for publish in self._fleeting:
                session.backend.relay(publish.channel, publish.kind, publish.payloads)
        self.end(error or (self._replies if self._is_array else self._replies[0]))
