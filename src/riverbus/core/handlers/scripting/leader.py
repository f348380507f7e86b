"""Runs command sequences at the leader to produce its next log entry. consensus/drafting.py decides when they run.

The sequences run one after another on a single draft, a copy-on-write working copy of the keyspace. Each command or
script in a sequence is one *step*. The shard's other writes wait in the meantime, so conflicts are impossible, but
every step must be short.

The leader *sends back* a step, without any effect, if the step runs too long, is too large, needs another shard or the
client's node, or exceeds a limit. A transaction is sent back as a whole. The client's node then runs a returned script
on the slow path, and any other command on its normal execution path. Only those paths decide whether to reject a
command. The node sends the later steps of the same connection again.

A read with a large reply is *deferred*. The log entry contains the read instead of its reply, and the client's node
executes the read when it applies the entry (state/drafts/deferred_reads.py).

If a script needs a page of a stream that is not in memory, the script is undone and starts over once the page has been
read from disk. Any other step that needs a missing page is sent back.

If a step raises an internal error, the step is undone and fails, together with its transaction if it is in one. The
alternatives are worse. Stopping the node would only move the step to the next leader, and sending the step back might
put it into the log, where it would stop every node.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from contextlib import closing, suppress
from functools import partial
from itertools import takewhile
from typing import Any

from riverbus import commands, limits
from riverbus._native import NotYet, size_of
from riverbus.commands import (
    Exec,
    LoggedRead,
    Multi,
    PartialAnswers,
    ScriptAnswers,
    ScriptCall,
    ScriptCalls,
    count_of,
    name_of,
)
from riverbus.commands.scripts import Step, UserStamp, Verdict
from riverbus.core.consensus.drafting import Answers, Drafted
from riverbus.core.consensus.reservations import Reservations, names_awaited_by
from riverbus.core.handlers.scripting.draft_caller import DraftCaller, SentBack, UndoFailed
from riverbus.core.local.state import read_time_ms
from riverbus.core.local.write_prefetch import warm
from riverbus.core.loop.cold_reads import waiting_for, without_blocking
from riverbus.core.loop.steps import Task, whole
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.refusals import INTERNAL_ERROR, SCRIPT_KILLED
from riverbus.core.ports.interfaces import Script, ScriptAborted
from riverbus.core.sessions import stored_rights
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.sequencing import KEY_READS
from riverbus.core.sessions.transaction import aborted
from riverbus.core.state.channels.store import Store
from riverbus.core.state.operations import refusal_at
from riverbus.core.state.probing import Use
from riverbus.messages import Encoded, ErrorReply

_COMMAND_US = 5  # what the run queue is charged for a step that is no script, beside its work
_COMMAND_SHARE = 4  # such a step may do this part of the work that a script may
_DEFERRABLE = KEY_READS | {commands.ListKeys}
_new = tuple.__new__  # makes a named tuple in half the time


def run_on_draft(
    registry: Registry, reservations: Reservations, shard: int, time_ms: int, batches: Sequence[Sequence[ScriptCalls]]
) -> Task[Drafted | None]:
    """Runs the sequences of as many batches as one entry takes. See `RunScripts`."""
    overdue_at = registry.backend.time() + limits.DRAFT_OVERDUE_S
    caller = DraftCaller(registry, reservations, shard, time_ms)
    with closing(_DraftRun(registry, caller, _deferrable_in(caller.real.store)).run(batches)) as steps:
        while True:
            is_overdue = registry.backend.time() >= overdue_at
            step = partial(steps.throw, SentBack("slow path")) if is_overdue else partial(next, steps)
            try:
                cost = without_blocking(caller.draft.store.volume, step)
            except StopIteration as end:
                return Drafted(caller.draft, end.value)
            except SentBack, UndoFailed, NotYet, OSError:  # between two sequences
                return None
            except Exception as error:  # noqa: BLE001 - it is of no single step, so all are sent back
                registry.scripting.on_command_error("sequence", error)
                return None
            yield cost


def read_on_draft(registry: Registry, shard: int, reads: ScriptCalls) -> Task[Answers]:
    """Answers a sequence of reads from this node's replica. They take one step, so no entry comes between them."""
    with suppress(OSError):  # the reads concerned are sent back
        yield from warm(registry, [(name, None) for name in names_awaited_by(reads, with_reads=True)])
    caller = DraftCaller(registry, None, shard, read_time_ms(registry, shard))
    return without_blocking(caller.draft.store.volume, partial(whole, _DraftRun(registry, caller).answer(reads)))


def _deferrable_in(store: Store) -> Container[type]:
    """Returns the types of read that may be deferred. No node could fetch ahead what a listing needs from its disk."""
    return KEY_READS if store.absent else _DEFERRABLE


class _DraftRun:
    """Goes through the sequences until the draft is full, and makes their answers."""

    def __init__(self, registry: Registry, caller: DraftCaller, deferrable: Container[type] = ()) -> None:
        self._registry = registry
        self._caller = caller
        self._deferrable = deferrable
        self._deferred_bytes = 0  # of the replies that stay out of the log
        self._ends_at = registry.backend.time() + limits.DRAFT_S
        self._is_full = False
        self._failures = 0  # steps that have raised an internal error
        self._sources: dict[bytes, bytes] = {}  # by digest
        self._user: tuple[str, UserStamp] | None = None  # whose rights the caller has
        self._pages: list[object] = []  # they stay in memory while they are referred to

    def run(self, batches: Sequence[Sequence[ScriptCalls]]) -> Task[list[list[Answers]]]:
        """Runs batch after batch until the draft is full, and returns the answers to each that it has begun."""
        answers: list[list[Answers]] = []
        if self._caller.real.store.absent:
            yield from self._fetch_keys([scripts for batch in batches for scripts in batch])
        for batch in batches:
            if self._is_full:
                break
            answers.append([])
            for scripts in batch:
                answers[-1].append((yield from self.answer(scripts)))
        self._registry.counters.count_calls(self._caller.calls.items())
        return answers

    def _fetch_keys(self, sequences: list[ScriptCalls]) -> Task[None]:
        """Fetches the keys of the sequences from the disk, which alone knows that a key is missing.

        The shard's writes wait for those that are only read for no more than DRAFT_READ_KEYS_S.
        """
        needed: list[Use] = [(name, None) for each in sequences for name in names_awaited_by(each)]
        wanted: list[Use] = [(name, None) for each in sequences for name in names_awaited_by(each, with_reads=True)]
        backend = self._registry.backend
        if len(wanted) > len(needed):
            until = backend.time() + limits.DRAFT_READ_KEYS_S
            with suppress(OSError), closing(warm(self._registry, wanted)) as steps:
                yield from takewhile(lambda _: backend.time() < until, steps)
        yield from warm(self._registry, needed)

    def answer(self, scripts: ScriptCalls) -> Task[Answers]:
        """Runs one connection's sequence, and returns the replies.

        It stops when the entry is full, or at a step that has to be sent back to its client's node.
        """
        caller = self._caller
        caller.scripts = scripts
        queue = self._registry.queue
        messages_before = caller.draft.messages
        deferred_before = self._deferred_bytes
        replies: list[bytes | LoggedRead] = []
        verdict: Verdict = "again"
        reserved: tuple[bytes, ...] = ()
        steps = iter(scripts.calls)
        try:
            if self._user != (scripts.user, scripts.user_stamp):
                self._take_rights(scripts)
            for step in steps:
                if self._is_full:
                    break
                if type(step) is ScriptCall:
                    replies.append((yield from self._run_script(self._script_of(step))))
                    continue
                if queue.left <= 0:
                    yield 0
                if type(step) is Multi:
                    queued = list(takewhile(lambda each: type(each) is not Exec, steps))
                    replies += yield from self._run_transaction(queued)
                else:
                    replies.append(self._run_command(step))
        except SentBack as sent_back:
            verdict, reserved = sent_back.verdict, sent_back.reserved
        messages = caller.draft.messages - messages_before
        fields = tuple(replies), messages, verdict, reserved
        return PartialAnswers(*fields) if self._deferred_bytes > deferred_before else _new(ScriptAnswers, fields)

    def _run_command(self, step: Any) -> bytes | LoggedRead:
        """Runs a step that is no script, and returns its reply for the log. Raises SentBack, after undoing it."""
        caller = self._caller
        draft = caller.draft
        kept = len(draft.effects)
        work_before = draft.work
        draft.work_max = work_before + limits.DRAFT_WORK // _COMMAND_SHARE
        draft.size_max = draft.size + limits.DRAFT_BYTES
        may_defer = type(step) in self._deferrable
        draft.reply_max = limits.DEFERRED_REPLY_BYTES if may_defer else limits.SEQUENCE_COMMAND_BYTES
        encoder = self._registry.scripting.encoders[caller.scripts.protocol - 2]
        try:
            if caller.rights is not None and not self._is_clear(step):
                raise SentBack("slow path")
            data = encoder.encode_within(caller.run_step(step), draft.reply_max)
            lacks_room = draft.store.shortage is not None
            if data is None or draft.refusal is not None or draft.work > draft.work_max or lacks_room:
                raise SentBack("slow path")
            if may_defer and len(data) > size_of(step) + limits.LOGGED_REPLY_BYTES:
                return self._defer(step, data)
            draft.size += len(data)
        except (SentBack, NotYet, OSError) as error:
            caller.undo(kept, is_damaged=not isinstance(error, SentBack))
            raise SentBack("slow path") from None
        except Exception as error:  # noqa: BLE001 - it has changed only the draft
            data = self._fail(name_of(step), error, kept) * count_of(step)
        finally:
            self._registry.queue.left -= _COMMAND_US + limits.WORK_US * (draft.work - work_before)
            self._is_full |= caller.draft.work >= limits.DRAFT_WORK or caller.draft.size >= limits.DRAFT_BYTES
        return data

    def _is_clear(self, step: Any) -> bool:
        """True if the stored data allows a step. Its node has checked that too, but may have been lagging."""
        assert self._caller.rights is not None
        return step is None or stored_rights.is_clear(self._registry, self._caller.rights, step)

    def _defer(self, read: commands.Command, data: bytes) -> LoggedRead:
        """Returns what the log gets in place of a read's reply. The draft keeps that for the leader's own clients."""
        draft = self._caller.draft
        number = len(draft.entry.read_replies)
        draft.entry.read_replies[number] = Encoded(data)
        self._deferred_bytes += len(data)
        self._is_full |= self._deferred_bytes >= limits.SEQUENCE_REPLIES_BYTES
        return LoggedRead(number, len(draft.effects), read)

    def _fail(self, command_name: str, error: Exception, kept: int) -> bytes:
        """Reports a step's internal error, undoes all but the first `kept` effects, and returns the step's reply."""
        self._registry.scripting.on_command_error(command_name, error)
        self._caller.undo(kept, is_damaged=True)
        self._failures += 1
        return _encoded(INTERNAL_ERROR)

    def _run_transaction(self, queued: list[Step]) -> Task[Sequence[bytes | LoggedRead]]:
        """Runs all of these steps or none, and returns the replies from MULTI to EXEC. Raises SentBack.

        Together they may be as long and as large as one script.
        """
        caller = self._caller
        kept = len(caller.draft.effects)
        work_max = caller.draft.work + limits.DRAFT_WORK
        size_max = caller.draft.size + limits.DRAFT_BYTES
        deferred_max = self._deferred_bytes + limits.SEQUENCE_REPLIES_BYTES
        failures_before = self._failures
        calls_before = caller.calls.copy()
        replies: list[bytes | LoggedRead] = []
        try:
            for step in queued:
                if caller.draft.work > work_max or caller.draft.size > size_max or self._deferred_bytes > deferred_max:
                    raise SentBack("slow path")
                if type(step) is ScriptCall:
                    replies.append((yield from self._run_script(self._script_of(step))))
                else:
                    replies.append(self._run_command(step))
                has_failed = self._failures > failures_before
                if has_failed or replies[-1] is _KILLED:
                    caller.undo(kept, is_damaged=False)
                    self._is_full = True  # the later steps are gathered again, because a SELECT may have been undone
                    return [_ABORTED if has_failed else _KILLED] + [b""] * (len(queued) + 1)
        except SentBack:
            caller.calls = calls_before
            caller.undo(kept, is_damaged=False)
            raise
        return [b"", *replies, b""]

    def _script_of(self, call: ScriptCall) -> Script:
        """Returns the script or the function that a call names. Raises SentBack if it is unknown here."""
        functions = self._caller.real.tables.scripts.libraries.by_stamp
        function = functions.get(call.digest) if functions else None
        source = function.code if function else self._sources.get(call.digest) or self._find_source(call)
        protocol = self._caller.scripts.protocol
        script = Script(source, call.digest, call, protocol, call.is_read_only, is_urgent=True, function=function)
        script.is_library = function is not None
        return script

    def _take_rights(self, scripts: ScriptCalls) -> None:
        """Makes the scripts run with their user's ACL rights.

        Raises SentBack if the node that sent them had another version of that user.
        """
        if self._registry.scripting.user_stamps.of(scripts.user) != scripts.user_stamp:
            raise SentBack("slow path")
        self._user = scripts.user, scripts.user_stamp
        self._caller.rights = self._registry.users.rights(scripts.user)

    def _find_source(self, call: commands.ScriptCall) -> bytes:
        """Returns a script's source, from the node's cache or from the call. Raises SentBack if neither has it.

        So it does for a function that was replaced or deleted. Its node then looks it up again.
        """
        known = self._registry.scripts
        source = known.get(call.digest)
        if source is None:
            if call.source is None or known.learn(call.source) != call.digest:
                raise SentBack("with source")
            source = call.source
        self._sources[call.digest] = source
        return source

    def _run_script(self, script: Script, fetches: int = 0) -> Task[bytes]:
        """Runs a script, and returns its encoded reply. Raises SentBack, after which the draft has nothing of it."""
        caller = self._caller
        draft = caller.draft
        interpreter = self._registry.interpreter
        if interpreter is None:
            raise SentBack("slow path")
        call: Any = script.call
        caller.database = caller.scripts.database if call.database is None else call.database
        kept = len(draft.effects)
        draft.work_max = draft.work + limits.DRAFT_WORK
        draft.size_max = draft.size + limits.DRAFT_BYTES
        draft.reply_max = limits.SCRIPT_SMALL_BYTES  # Lua could not take more
        calls_before = caller.calls.copy()
        try:
            reply = yield from interpreter.run(script, caller)
            data = _encoded(reply) if isinstance(reply, ErrorReply) else reply.data
            exceeds_draft = draft.work > draft.work_max or len(data) > limits.DRAFT_BYTES
            lacks_room = draft.store.shortage is not None
            is_too_new = draft.store.level < LEVEL and refusal_at(draft.store.level, *draft.effects[kept:]) is not None
            if draft.refusal is not None or exceeds_draft or lacks_room or is_too_new:
                raise SentBack("slow path")
            draft.size += len(data)
        except (SentBack, ScriptAborted, NotYet, OSError) as error:
            caller.calls = calls_before
            caller.undo(kept, is_damaged=isinstance(error, NotYet | OSError))
            data = yield from self._after_failure(error, script, fetches)
        except Exception as error:  # noqa: BLE001 - it has changed only the draft
            data = self._fail("fcall" if script.is_library else "eval", error, kept)
        finally:
            is_large = caller.draft.work >= limits.DRAFT_WORK or caller.draft.size >= limits.DRAFT_BYTES
            self._is_full |= is_large or self._registry.backend.time() >= self._ends_at
        return data

    def _after_failure(self, error: Exception, script: Script, fetches: int) -> Task[bytes]:
        """Returns the reply to a script that was undone, or raises SentBack.

        A script that has missed a page of a stream runs again once that is read.
        """
        if isinstance(error, SentBack):
            raise SentBack(error.verdict, error.reserved)
        if isinstance(error, ScriptAborted) and error.error == SCRIPT_KILLED:
            return _KILLED
        if not isinstance(error, NotYet) or fetches == limits.DRAFT_FETCHES_MAX:
            raise SentBack("slow path")
        [job] = error.args
        try:
            yield from waiting_for(job)
            self._pages.append(job.finish())
        except OSError:
            raise SentBack("slow path") from None
        return (yield from self._run_script(script, fetches + 1))


def _encoded(error: ErrorReply) -> bytes:
    return b"-%b\r\n" % error.text.encode(errors="surrogateescape")


_KILLED = _encoded(SCRIPT_KILLED)
_ABORTED = _encoded(aborted(INTERNAL_ERROR.text))
