"""Runs one attempt of a script on the slow path (slow_path.py).

The attempt runs on a draft, a copy-on-write working copy of the keyspace. It records the script's writes, called
effects, and a version stamp for each key that the script uses. commits.py uses the stamps to detect conflicts.

A PUBLISH is recorded but not executed on the draft, so that traffic on a busy channel does not cause a conflict.

An attempt uses memory for its effects, its copies of keys and the replies that the script reads. Once these or the Lua
interpreter need a large amount of memory, the attempt waits for the node's single permit for large scripts. It holds
the permit until its effects are in the Raft log.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import partial
from types import GeneratorType
from typing import Any, Protocol

import msgspec

from riverbus import commands, limits
from riverbus.commands import FACTS, READ, Command, Eval, LibraryCommand, Publish, ScriptLoad, XAdd
from riverbus.core.access.rights import Denial
from riverbus.core.delivery.awaiting import awaiting
from riverbus.core.handlers.atomic import prepared_for_log
from riverbus.core.handlers.listings import isolates_listings
from riverbus.core.handlers.reads import has_changed
from riverbus.core.handlers.scripting.calls import MAY_BLOCK, ON_DRAFTS, ScriptCaller
from riverbus.core.handlers.scripting.jobs import Answer, Job
from riverbus.core.handlers.scripting.libraries import LibrariesDraft
from riverbus.core.handlers.scripting.sources import call_of, fetch, load_script, script_of
from riverbus.core.local.state import keyspace_of, keyspaces_by_name, machine_of, machines_of
from riverbus.core.local.write_prefetch import warm
from riverbus.core.loop.permits import Permit
from riverbus.core.loop.steps import Made, Steps, Task
from riverbus.core.model import refusals
from riverbus.core.model.known_scripts import SCRIPTS_SHARD
from riverbus.core.model.shortages import OUT_OF_MEMORY
from riverbus.core.ports.interfaces import Script, ScriptAborted
from riverbus.core.sessions.session import Session
from riverbus.core.state.drafts.draft import Draft
from riverbus.core.state.drafts.listing import DraftLister
from riverbus.core.state.drafts.stamps import Stamps
from riverbus.core.state.execute import ON_STREAMS, ON_VALUES, WRITES
from riverbus.core.state.keys.key import StreamKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.replies import STREAM_CLOSED, Outcome
from riverbus.messages import ErrorReply, MessageId, Reply

_SMALL_PART = 16  # an attempt needs no permit for this part of the request budget
_READ_BYTES_PER_WORK = 2 * limits.COPIED_BYTES_OF_WRITE  # the most of a reply that a draft counts as one small write
_ON_KEYS_ALONE = (ON_DRAFTS & ON_VALUES) - MAY_BLOCK  # no rule refuses these, and they run as they are


class JobOwner(Protocol):
    """What a job needs of its `ScriptQueue`."""

    def await_read_index(self, shards: set[int]) -> Task[ErrorReply | None]: ...

    def ask(self, command: Command) -> Steps: ...


class Effect(msgspec.Struct, gc=False):
    """A write that a script has made on its draft, and that is to go into the log."""

    called: Command
    command: Command  # the same, but an XADD has the id that the script was given
    names: Sequence[bytes] = ()
    outcome: Outcome = None
    is_uncertain: bool = False  # the draft lacked messages that the script had published to its own keys

    @property
    def must_match(self) -> bool:
        """True if the write's result in the log must be what the script got, as with ids and popped elements."""
        if not self.names:
            return False  # a shard's piece of a command, which did not run by itself
        if type(self.command) in ON_STREAMS:
            return True
        facts = FACTS[type(self.command)]
        keys = facts.subjects_of(self.command).keys
        return facts.changes_elements and any(access & READ for _, access in keys)


class Attempt(ScriptCaller):
    """One run of a job on a draft of the local replicas."""

    def __init__(self, session: Session, job: Job, connection: JobOwner) -> None:
        registry = session.registry
        self.stamps = Stamps(keyspaces_by_name(registry))
        super().__init__(registry, Draft(keyspace_of(registry, 0), self.stamps.source_of))
        self.draft.work_max = limits.SCRIPT_WORK_MAX
        self._budget = registry.request_budget
        self.draft.size_max = min(limits.SCRIPT_COMMANDS_BYTES_MAX, self._budget.size)
        self.draft.reply_max = self._budget.unlogged_bytes
        self._permit = Permit(registry.scripting.large)
        self.session = session
        self.job = job
        self.replies: list[Reply] = []  # to the job's commands
        self.effects: list[Effect] = []
        self.used: dict[bytes, None] = {}  # keys, in the order of their first use
        self.messages = 0
        self.held_since_ms = 0  # the time of its hold on expiry, if it has one
        self.libraries = LibrariesDraft(registry, self._permit, self._await_libraries)
        self._oom_effects = 0  # how many are of scripts with `allow-oom`
        self._connection = connection
        self._bases: dict[int, Keyspace] = {}  # the states that it has read, by shard
        self._lister: DraftLister | None = None
        self._published: set[bytes] = set()
        self._uses_published = False  # one of its keys is also one of its channels
        self._is_outside_draft = False

    # --- the job's commands -------------------------------------------------------------------------------------------

    def begin(self, names: Sequence[bytes]) -> Task[bool]:
        """Fetches the declared and the watched keys from the disk. False if a watched one has changed."""
        watched = self.job.watched or {}
        if self._registry.prefetcher is not None:
            try:
                yield from warm(self._registry, [(name, None) for name in (*names, *watched)])
            except OSError as error:
                raise ScriptAborted(self._registry.reads.report(error)) from None
        return not any(has_changed(self.session, key, version) for key, version in watched.items())

    def run(self) -> Task[None]:
        """Runs the job's commands. Raises OSError, and ScriptAborted, also for an internal error on the draft."""
        for command in self.job.commands:
            self._follow_session()
            try:
                self.replies.append((yield from self._run_command(command)))
            except ScriptAborted, OSError:
                raise
            except Exception as error:
                if self._is_outside_draft:
                    raise
                self._registry.scripting.on_command_error(commands.name_of(command), error)
                raise ScriptAborted(self.job.refused(refusals.INTERNAL_ERROR)) from None

    def _run_command(self, command: Command) -> Steps:
        if isinstance(command, Eval | ScriptLoad):
            is_queued = self.job.watched is not None
            if is_queued:  # any other was counted when it started
                self.calls[commands.name_of(command)] += 1
            return (yield from self._run_script(command))
        if isinstance(command, LibraryCommand):
            return self._count(command) or (yield from self.libraries.carry_out(command))
        work_before = self.draft.work
        reply = yield from self._carry_out(command)
        yield limits.SCRIPT_CALL_US + limits.WORK_US * (self.draft.work - work_before)
        return reply

    def _outside_draft(self, task: Task[Made]) -> Task[Made]:
        """Runs a task that may change the node itself, so that an internal error in it has to stop the node."""
        self._is_outside_draft = True
        made = yield from task
        self._is_outside_draft = False
        return made

    @property
    def has_lost_its_base(self) -> bool:
        """True if a state that it has read was replaced, as by a snapshot. That is being freed, so it can't go on."""
        return any(keyspace_of(self._registry, shard) is not space for shard, space in self._bases.items())

    @property
    def allows_oom(self) -> bool:
        """True if there are effects, and all are of scripts with the flag `allow-oom`."""
        return 0 < self._oom_effects == len(self.effects)

    def drop_refused_effects(self) -> ErrorReply | None:
        """Discards the script's writes if one of its commands was refused, and returns the error for the client.

        Returns None if nothing was refused or nothing was written: then the script's own reply stands.
        """
        has_written = self.effects or self.libraries.changes
        if self.draft.refusal is None or not has_written:
            return None
        self.effects = []
        self.libraries.changes.clear()
        self.messages = 0
        return self.job.refused(self._budget.explained(self.draft.refusal))

    def count(self, reply: Reply) -> None:
        """Counts the commands of the job's last attempt, and the errors inside its reply to EXEC."""
        counters = self.session.counters
        counters.count_calls(self.calls.items())
        if reply is not self.replies:
            return
        for name, item in zip(map(commands.name_of, self.job.commands), self.replies, strict=True):
            ran_on_draft = name in self.calls  # the pipeline counts the others
            if ran_on_draft and type(item) is ErrorReply:
                counters.count_failure(name, item)

    def end(self) -> None:
        """Frees the attempt's memory, and lets the next large script go on."""
        del self.draft, self.libraries, self.effects, self.replies, self._lister
        self._permit.release()

    def _run_script(self, command: Eval | ScriptLoad) -> Steps:
        """Runs one script in the interpreter, or compiles and stores it for SCRIPT LOAD, and returns its reply."""
        script = yield from self._find(command)
        if isinstance(script, ErrorReply):
            return script
        script.protocol = self.session.protocol
        script.permit = self._permit
        self.database = command.database if isinstance(command, Eval) else 0
        assert self._registry.interpreter is not None
        effects_before = len(self.effects)
        reply = yield from self._registry.interpreter.run(script, self)
        if script.allows_oom:
            self._oom_effects += len(self.effects) - effects_before
        if isinstance(command, ScriptLoad) and not isinstance(reply, ErrorReply):
            loading = awaiting(self._registry, partial(load_script, self.session, command.script))
            return (yield from self._outside_draft(loading))
        return reply

    def _find(self, command: Eval | ScriptLoad) -> Task[Script | ErrorReply]:
        """Returns the command's script, which may have to come from another node."""

        def begin(done: Answer) -> None:
            fetch(self.session, [command.script.lower()], lambda: done(None), done)

        if isinstance(command, Eval) and command.is_function:
            return call_of(self._registry, (yield from self.libraries.find(command.script)), command)
        script = script_of(self._registry, command)
        if script is not refusals.NO_SCRIPT:
            return script
        error = yield from self._outside_draft(awaiting(self._registry, begin))
        if error is not None:
            raise ScriptAborted(self.job.refused(error))
        return script_of(self._registry, command)

    def _await_libraries(self) -> Task[ErrorReply | None]:
        """Waits for a read index of the libraries' shard. Returns the job's reply if that fails."""
        error = yield from self._await_fresh({SCRIPTS_SHARD})
        return None if error is None else self.job.refused(error)

    def _follow_session(self) -> None:
        """Gives the running script its session's present ACL rights. Raises ScriptAborted if the client has left."""
        if self.session.is_closed:
            raise ScriptAborted(refusals.NO_SCRIPT_RUNS)
        self.rights = self.session.rights

    # --- what a script calls ------------------------------------------------------------------------------------------

    def call(self, command: Any) -> Reply | Steps:
        self._follow_session()
        rights_may_need_disk = self.rights is not None and self._registry.prefetcher is not None
        if rights_may_need_disk and type(command) is Publish:
            return self._call_when_fetched(command)
        return super().call(command)

    def _call_when_fetched(self, command: Publish) -> Steps:
        """Fetches the channel from disk, and then publishes. The rights must see whether it is a stream."""
        yield from warm(self._registry, [(command.channel, None)])
        reply = super().call(command)
        return (yield from reply) if isinstance(reply, GeneratorType) else reply

    def _start(self, command: Command) -> Reply | Steps:
        """Carries a command out without a task if there is nothing to wait for, as in most calls of a long script."""
        shards = self._backend.view.shards
        is_shard_open = len(shards) == len(self._bases) == 1 and self._registry.prefetcher is None
        if not is_shard_open or type(command) not in _ON_KEYS_ALONE:
            return self._carry_out(command)
        names = commands.touched_by(command)
        self._note_used(names)
        self.calls[commands.name_of(command)] += 1
        return self._execute(command, names)

    def _deny(self, denial: Denial) -> Reply:
        self.session.on_denied(denial, "lua")
        return denial.reply(self.session.user)

    def _ask_node(self, command: Command) -> Steps:
        return self._outside_draft(self._connection.ask(command))

    def _publish(self, command: Publish) -> Task[ErrorReply | None]:
        if self._is_closed_stream(command.channel) and (error := (yield from self._confirm_closed(command.channel))):
            return error
        self._published.add(command.channel)
        self._uses_published |= command.channel in self.used
        self.messages += 1
        self.effects.append(Effect(command, command, (command.channel,)))
        yield from self._await_memory(self.draft.work)
        return None

    def _is_closed_stream(self, name: bytes) -> bool:
        """True if a publish to this name would meet a closed stream, by the draft or by the keys in memory."""
        real = machine_of(self._registry, name).keyspace
        if name in self.draft.store.sources:
            key = self.draft.find(name)
        else:
            key = real.find_in_memory(name) or real.disk_keys.peek(name)
        is_closed = type(key) is StreamKey and key.http is not None and key.http.is_closed
        return is_closed and not real.store.keeps_apart(name)

    def _confirm_closed(self, name: bytes) -> Task[ErrorReply | None]:
        """Reads a stream that seems closed like any key of the script, and returns the error for a publish, if any."""
        lookup = commands.Exists((name,))
        if (refusal := (yield from self._open(lookup, (name,)))) is not None:
            return self.draft.refuse(refusal)
        exists = self.draft.run(lookup, (name,)) == 1
        is_channel = machine_of(self._registry, name).store.log_name(name) == name
        return STREAM_CLOSED if exists and is_channel and self._is_closed_stream(name) else None

    def _open(self, command: Command, names: Sequence[bytes]) -> Task[ErrorReply | None]:
        """Waits for a read index of these keys' shards, fetches the keys from disk, and notes them as used.

        Returns an error if they can't be used.
        """
        shards = set(map(self._backend.shard_of, names))
        if len(shards) > 1:
            can_be_split = "keys" in command._fields and not commands.needs_one_shard(command)
            if not can_be_split:
                return refusals.CROSS_SHARD
        error = yield from self._await_fresh(shards)
        if error is not None:
            return error
        if self._registry.prefetcher is not None:
            yield from warm(self._registry, [(name, command) for name in names])
        self._follow_session()
        self._base_on(shards)
        self._note_used(names)
        return None

    def _note_used(self, names: Sequence[bytes]) -> None:
        for name in names:
            self.used[name] = None
        self._uses_published |= not self._published.isdisjoint(names)

    def _await_fresh(self, shards: set[int]) -> Task[ErrorReply | None]:
        """Waits for a read index of these shards, unless the job has had one. Returns the error, if any."""
        fresh = self.job.fresh_shards
        if shards <= fresh:
            return None
        return (yield from self._outside_draft(self._connection.await_read_index(shards | fresh)))

    def _base_on(self, shards: Collection[int]) -> None:
        """Notes the states that the attempt is about to read. As in Redis, time stands still from the first call."""
        if not self._bases:
            first = min(shards)
            self.stamps.time_ms = self.held_since_ms or self._backend.time_ms(first)
            self.draft.base_on(keyspace_of(self._registry, first), self.stamps.time_ms)
        for shard in shards:
            if shard not in self._bases:
                self._bases[shard] = keyspace_of(self._registry, shard)

    def _list(self, command: commands.ListKeys) -> Steps:
        view = self._backend.view
        if self._lister is None:
            error = yield from self._await_fresh(set(view.shards))
            if error is not None:
                return self.draft.refuse(error)
            self._base_on(view.shards)
            spaces = [self._bases[shard] for shard in view.shards]
            self._lister = DraftLister(self.draft, spaces, self.stamps if isolates_listings(view) else None)
        return (yield from self._finish_large(self.draft.read_in_steps(self._lister.answer(command)), self.draft.work))

    def _execute(self, command: Command, names: Sequence[bytes]) -> Reply | Steps:
        """Runs a command on the draft, notes it as an effect if it has written, and returns its reply."""
        draft = self.draft
        command = prepared_for_log(self.session, command, 1)
        work_before = draft.work
        reply = draft.run(command, names)
        if type(command) in WRITES and type(reply) is not ErrorReply:
            effect = Effect(command, command, names, draft.outcome)
            self.effects.append(effect)
            if type(command) in ON_STREAMS:
                self._pin_down(effect)
            if isinstance(reply, GeneratorType):
                reply = _noting_outcome(effect, reply)
        if type(reply) is GeneratorType or self._is_large(work_before):
            return self._finish_large(reply, work_before)
        return self._budget.explained(reply) if type(reply) is ErrorReply else reply

    def _pin_down(self, effect: Effect) -> None:
        """Rewrites a script's XADD with the id that it has generated, so that the log gives the entry the same id.

        If the script's own publishes may change a write's result, it marks that result as uncertain instead.
        """
        command = effect.command
        outcome = effect.outcome
        self.messages += type(command) is XAdd
        if type(command) is XAdd and type(outcome) is bytes and not self._shares_ids_with_messages(command.key):
            if command.id is None or command.is_seq_auto:
                ms, seq = map(int, outcome.split(b"-"))
                effect.command = command._replace(id=MessageId(ms, seq), is_seq_auto=False)
        elif self._uses_published:
            effect.is_uncertain = True

    def _shares_ids_with_messages(self, name: bytes) -> bool:
        """True if the script has published to this name, whose channel and stream are one log."""
        if name not in self._published:
            return False
        store = machine_of(self._registry, name).store
        is_apart = store.keeps_apart(name) and store.log_name(name) != name
        return not is_apart

    # --- memory -------------------------------------------------------------------------------------------------------

    def _is_large(self, work_before: int) -> bool:
        """True if this run of a script takes so much memory that it must queue with the other large scripts.

        `work_before` is from before the present command, whose reply counts too.
        """
        draft = self.draft
        reply_bytes = (draft.work - work_before) * _READ_BYTES_PER_WORK
        return max(draft.size, draft.store.explicit_bytes, reply_bytes) > self._budget.size // _SMALL_PART

    def _finish_large(self, reply: Reply | Steps, work_before: int) -> Steps:
        """Takes the remaining steps of a command, and waits for memory as soon as it needs much."""
        while isinstance(reply, GeneratorType):
            try:
                yield next(reply)
            except StopIteration as end:
                reply = end.value
            else:
                yield from self._await_memory(work_before)
        yield from self._await_memory(work_before)
        return self._budget.explained(reply) if type(reply) is ErrorReply else reply

    def _await_memory(self, work_before: int) -> Task[None]:
        """Makes a script that takes much memory wait until other large scripts let it go on.

        Raises ScriptAborted if its keys have grown far beyond what fits.
        """
        if not self._is_large(work_before):
            return
        excess = self.draft.store.explicit_bytes - self._budget.size
        if excess > 0:
            room = sum(max(0, machine.store.room) for machine in machines_of(self._registry))
            if excess > room:
                raise ScriptAborted(self.job.refused(OUT_OF_MEMORY))
        yield from self._become_large()

    def _become_large(self) -> Task[None]:
        if not (yield from self._permit.acquire()):
            raise ScriptAborted(refusals.SCRIPT_KILLED)


def _noting_outcome(effect: Effect, long_write: Steps) -> Steps:
    """Takes the steps of a long write, stores its result in the effect, and returns it."""
    effect.outcome = yield from long_write
    return effect.outcome
