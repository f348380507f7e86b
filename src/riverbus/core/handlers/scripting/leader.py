"""Runs the scripts of a leader's next entry, one after the other, on one draft. consensus/drafting.py says when.

The shard's writes wait meanwhile, so nothing can conflict, and everything here has to be short. A script is sent back
without effect if it is long or large, if it needs another shard or its own node, or if one of its commands is refused.
It then takes the slow path, which alone decides about errors. The later scripts of its connection are sent again.

To undo a script, a new draft gets the effects of the scripts before it. That is also done when a command finds a page
of a stream missing halfway through its work. The script then begins again once the page has been read.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from functools import partial
from typing import Any

from riverbus import commands, limits
from riverbus._native import NotYet
from riverbus.commands import FACTS, Command, Publish, ScriptAnswers, ScriptCalls, XAdd, in_database, touched_by
from riverbus.commands.scripts import UserStamp, Verdict
from riverbus.core.access.rights import Denial
from riverbus.core.consensus.drafting import Drafted
from riverbus.core.consensus.reservations import Reservations, names_awaited_by
from riverbus.core.handlers.parts import COUNTED, SEEDED, bounded
from riverbus.core.handlers.scripting.calls import MAY_BLOCK, ON_DRAFTS, ScriptCaller
from riverbus.core.local.state import machines_of
from riverbus.core.local.warming import warm
from riverbus.core.loop.cold_reads import fetching, waiting_for, without_blocking
from riverbus.core.loop.steps import Steps, Task
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.refusals import SCRIPT_KILLED
from riverbus.core.model.rules import NONE
from riverbus.core.ports.interfaces import Interpreter, Script, ScriptAborted
from riverbus.core.ports.writes import ack_of
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.writing import needs_node_size
from riverbus.core.state.drafts.effects import draft_of_entry
from riverbus.core.state.drafts.listing import DraftLister
from riverbus.core.state.operations import refusal_at
from riverbus.messages import ErrorReply, Reply

_ACROSS_DATABASES = commands.Move, commands.CopyKey
# These go into the log as they are, and their facts give all their names.
_DIRECT = {
    kind: FACTS[kind] for kind in ON_DRAFTS - {*MAY_BLOCK, *SEEDED, *COUNTED, commands.Erase, *_ACROSS_DATABASES}
}
_XADD = FACTS[XAdd]
_PUBLISH = FACTS[Publish]
_new = tuple.__new__  # makes a named tuple in half the time


class _SentBack(Exception):
    """The leader does not run this script now. `verdict` says what its node is to do with it."""

    def __init__(self, verdict: Verdict, reserved: tuple[bytes, ...] = ()) -> None:
        self.verdict = verdict
        self.reserved = reserved


class _UndoFailed(Exception):
    """The effects of the earlier scripts don't fit into a new draft, so the whole draft is dropped."""


def run_on_draft(
    registry: Registry, reservations: Reservations, shard: int, time_ms: int, batches: Sequence[Sequence[ScriptCalls]]
) -> Task[Drafted | None]:
    """Runs the scripts of as many batches as one entry takes. See `RunScripts`."""
    if registry.interpreter is None:
        return None
    overdue_at = registry.backend.time() + limits.DRAFT_OVERDUE_S
    caller = _DraftCaller(registry, reservations, shard, time_ms)
    with closing(_DraftRun(registry, registry.interpreter, caller).run(batches)) as steps:
        while True:
            is_overdue = registry.backend.time() >= overdue_at
            step = partial(steps.throw, _SentBack("slow path")) if is_overdue else partial(next, steps)
            try:
                cost = without_blocking(caller.draft.store.volume, step)
            except StopIteration as end:
                return Drafted(caller.draft, end.value)
            except (_SentBack, _UndoFailed, NotYet, OSError):  # between two scripts
                return None
            yield cost


class _DraftRun:
    """Goes through the scripts until the draft is full, and makes their answers."""

    def __init__(self, registry: Registry, interpreter: Interpreter, caller: _DraftCaller) -> None:
        self._registry = registry
        self._interpreter = interpreter
        self._caller = caller
        self._ends_at = registry.backend.time() + limits.DRAFT_S
        self._is_full = False
        self._sources: dict[bytes, bytes] = {}  # by digest
        self._user: tuple[str, UserStamp] | None = None  # whose rights the caller has
        self._pages: list[object] = []  # they stay in memory while they are referred to

    def run(self, batches: Sequence[Sequence[ScriptCalls]]) -> Task[list[list[ScriptAnswers]]]:
        """Runs batch after batch until the draft is full, and returns the answers to each that it has begun."""
        answers: list[list[ScriptAnswers]] = []
        if self._caller.real.store.absent:
            names = [name for batch in batches for scripts in batch for name in names_awaited_by(scripts)]
            yield from warm(self._registry, [(name, None) for name in names])
        for batch in batches:
            if self._is_full:
                break
            answers.append([])
            for scripts in batch:
                answers[-1].append((yield from self._answer(scripts)))
        return answers

    def _answer(self, scripts: ScriptCalls) -> Task[ScriptAnswers]:
        """Runs one connection's scripts at the leader, and returns their replies.

        It stops when the entry is full, or at a script that has to be sent back to its client's node.
        """
        caller = self._caller
        caller.scripts = scripts
        functions = caller.real.tables.scripts.libraries.by_stamp
        first_effect = len(caller.draft.effects)
        replies: list[bytes] = []
        verdict: Verdict = "again"
        reserved: tuple[bytes, ...] = ()
        try:
            if self._user != (scripts.user, scripts.user_stamp):
                self._take_rights(scripts)
            for call in scripts.calls:
                if self._is_full:
                    break
                function = functions.get(call.digest) if functions else None
                source = function.code if function else self._sources.get(call.digest) or self._find_source(call)
                script = Script(source, call.digest, call, scripts.protocol, is_urgent=True, function=function)
                script.is_library = function is not None
                replies.append((yield from self._run_one(script)))
        except _SentBack as sent_back:
            verdict, reserved = sent_back.verdict, sent_back.reserved
        kinds = list(map(type, caller.draft.effects[first_effect:]))
        messages = kinds.count(Publish) + kinds.count(XAdd)
        return _new(ScriptAnswers, (tuple(replies), messages, verdict, reserved))

    def _take_rights(self, scripts: ScriptCalls) -> None:
        """Makes the scripts run with their user's ACL rights.

        Raises _SentBack if the node that sent them had another version of that user.
        """
        if self._registry.scripting.user_stamps.of(scripts.user) != scripts.user_stamp:
            raise _SentBack("slow path")
        self._user = scripts.user, scripts.user_stamp
        self._caller.rights = self._registry.users.rights(scripts.user)

    def _find_source(self, call: commands.ScriptCall) -> bytes:
        """Returns a script's source, from the node's cache or from the call. Raises _SentBack if neither has it.

        So it does for a function that was replaced or deleted. Its node then looks it up again.
        """
        known = self._registry.scripts
        source = known.get(call.digest)
        if source is None:
            if call.source is None or known.learn(call.source) != call.digest:
                raise _SentBack("with source")
            source = call.source
        self._sources[call.digest] = source
        return source

    def _run_one(self, script: Script, fetches: int = 0) -> Task[bytes]:
        """Runs a script, and returns its encoded reply. Raises _SentBack, after which the draft has nothing of it."""
        caller = self._caller
        draft = caller.draft
        caller.database = caller.scripts.database
        kept = len(draft.effects)
        draft.work_max = draft.work + limits.DRAFT_WORK
        draft.size_max = draft.size + limits.DRAFT_BYTES
        draft.reply_max = limits.SCRIPT_SMALL_BYTES  # Lua could not take more
        try:
            reply = yield from self._interpreter.run(script, caller)
            data = _encoded(reply) if isinstance(reply, ErrorReply) else reply.data
            exceeds_draft = draft.work > draft.work_max or len(data) > limits.DRAFT_BYTES
            lacks_room = draft.store.cut.refused or draft.store.disk_refusals
            is_too_new = draft.store.level < LEVEL and refusal_at(draft.store.level, *draft.effects[kept:]) is not None
            if draft.refusal is not None or exceeds_draft or lacks_room or is_too_new:
                raise _SentBack("slow path")
            draft.size += len(data)
        except (_SentBack, ScriptAborted, NotYet, OSError) as error:
            caller.undo(kept, is_damaged=isinstance(error, NotYet | OSError))
            data = yield from self._after_failure(error, script, fetches)
        finally:
            is_large = caller.draft.work >= limits.DRAFT_WORK or caller.draft.size >= limits.DRAFT_BYTES
            self._is_full = is_large or self._registry.backend.time() >= self._ends_at
        return data

    def _after_failure(self, error: Exception, script: Script, fetches: int) -> Task[bytes]:
        """Returns the reply to a script that was undone, or raises _SentBack.

        A script that has missed a page of a stream runs again once that is read.
        """
        if isinstance(error, _SentBack):
            raise _SentBack(error.verdict, error.reserved)
        if isinstance(error, ScriptAborted) and error.error == SCRIPT_KILLED:
            return _encoded(SCRIPT_KILLED)
        if not isinstance(error, NotYet) or fetches == limits.DRAFT_FETCHES_MAX:
            raise _SentBack("slow path")
        [job] = error.args
        try:
            yield from waiting_for(job)
            self._pages.append(job.finish())
        except OSError:
            raise _SentBack("slow path") from None
        return (yield from self._run_one(script, fetches + 1))


def _encoded(error: ErrorReply) -> bytes:
    return b"-%b\r\n" % error.text.encode(errors="surrogateescape")


class _DraftCaller(ScriptCaller):
    """Carries out the commands of the present `scripts` on the draft of a shard's next entry."""

    scripts: ScriptCalls
    _lister: DraftLister | None = None  # of the present draft

    def __init__(self, registry: Registry, reservations: Reservations, shard: int, time_ms: int) -> None:
        machine = machines_of(registry)[shard]
        super().__init__(registry, draft_of_entry(machine.keyspace, machine.applied_index + 1, time_ms))
        self.real = machine.keyspace
        self._shard = shard
        self._reservations = reservations
        view = self._backend.view
        self._checks_names = len(view.shards) > 1 or reservations.is_active or self.real.store.absent > 0
        self._checks_appends = view.has_special_rules or needs_node_size(registry)
        self._opened: set[bytes] = set()  # names that any script may use

    def undo(self, kept: int, is_damaged: bool) -> None:
        """Rebuilds the draft with only its first `kept` effects.

        `is_damaged` says that a command has broken off, so the copies can't be trusted.
        """
        old = self.draft
        old.refusal = None
        if len(old.effects) == kept and not is_damaged:
            return
        draft = self.draft = draft_of_entry(self.real, old.entry.index, old.entry.time_ms)
        self._lister = None
        for command in old.effects[:kept]:
            if type(command) is Publish:
                draft.publish(command)
            else:
                draft.run(command, touched_by(command))
        if draft.store.cut.refused or draft.store.disk_refusals:  # a smaller copy of a stream frees less
            raise _UndoFailed
        self._registry.queue.spend(limits.WORK_US * draft.work)
        draft.work += old.work  # so a draft is soon full if many scripts are undone
        draft.size = old.size

    def call(self, command: Any) -> Reply | Steps:
        """Carries out a command that a script calls, without the checks of `ScriptCaller.call` if none concerns it."""
        kind = type(command)
        if kind is XAdd:
            is_bounded = command.trim is None or command.trim.references == "keepref"
            facts = _XADD if is_bounded and not self._checks_appends else None
        elif kind is Publish:
            facts = _PUBLISH if command.style == "receivers" and not self._checks_appends else None
        else:
            facts = _DIRECT.get(kind)
        if facts is None:
            return super().call(command)
        is_denied = self.rights is not None and self.rights.denial(command) is not None
        if is_denied:
            return super().call(command)
        if self.database:
            command = in_database(command, self.database)
        names = facts.keys_of(command)
        if self._checks_names and not self._opened.issuperset(names):
            return self._carry_out(command)
        command_name = facts.name if isinstance(facts.name, str) else facts.name(command)
        self._counts[command_name] += 1
        if kind is Publish:
            error = self.draft.charge(command) or self.draft.publish(command)
            return error or self._registry.fanout.receivers(command.channel, command.kind)
        return self.draft.run(command, names)

    def _open(self, command: Command, names: Sequence[bytes]) -> Task[ErrorReply | None]:
        """Fetches the names from disk.

        Raises _SentBack for one of another shard, or one that is reserved for others.
        """
        if not self._checks_names:
            return None
        for name in names:
            if name in self._opened:
                continue
            if self._backend.shard_of(name) != self._shard:
                raise _SentBack("stay")
            if not self._reservations.is_reserved(name):
                self._opened.add(name)
            elif name not in names_awaited_by(self.scripts):
                raise _SentBack("again", (name,))
            if self.real.store.absent:
                yield from fetching(self.real.store.volume, partial(self.real.store.log_of, name))
        return None

    def _execute(self, command: Command, names: Sequence[bytes]) -> Reply | Steps:
        if type(command) is commands.Erase:
            raise _SentBack("stay")
        return self.draft.run(bounded(self._registry, command), names)

    def _publish(self, command: Publish) -> Task[ErrorReply | None]:
        view = self._backend.view
        if view.has_special_rules and ack_of(command, view.rule_of) == NONE:
            raise _SentBack("stay")  # such a message is in no entry
        yield from self._open(command, (command.channel,))
        return self.draft.publish(command)

    def _list(self, command: commands.ListKeys) -> Steps:
        if len(self._backend.view.shards) > 1:
            raise _SentBack("stay")
        self._lister = self._lister or DraftLister(self.draft, [self.real])
        return self.draft.read_in_steps(self._lister.answer(command))

    def _ask_node(self, command: Command) -> Steps:
        raise _SentBack("stay")

    def _deny(self, denial: Denial) -> Reply:
        raise _SentBack("slow path")  # ACL LOG names the connection
