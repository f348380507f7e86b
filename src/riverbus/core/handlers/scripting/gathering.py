"""Collects the next commands of a connection into a sequence, and converts each command to a step for the leader.

The sequence ends before the first command that needs its own execution path. A MULTI/EXEC transaction joins a sequence
either completely or not at all. In a cluster with several shards, a sequence contains only scripts.

A sequence of simple commands on keys is *logged*: its commands go into the log, and every replica executes them
(state/logged_sequences.py). Any other sequence runs on the leader's draft (leader.py), which costs more.

The leader may send any command back without running it, so gathering must have no effect that a client could observe.
The one exception is CLIENT TRACKING, which starts tracking keys during gathering. At worst, the client receives an
unnecessary invalidation.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from riverbus import commands, limits
from riverbus._native import size_of
from riverbus.commands import (
    LISTINGS,
    Answered,
    Command,
    Eval,
    Exec,
    ListMove,
    Multi,
    PopFirst,
    Publish,
    ScriptCall,
    declared_names,
    in_database,
    may_block,
)
from riverbus.commands.scripts import Step
from riverbus.core.access.rights import Denial
from riverbus.core.handlers.connection import caching
from riverbus.core.handlers.dumps import unpack_now
from riverbus.core.handlers.listings import as_listing
from riverbus.core.handlers.parts import COUNTED, SEEDED, bounded
from riverbus.core.handlers.scripting.jobs import SlowReason
from riverbus.core.handlers.scripting.sources import script_of
from riverbus.core.local.state import keyspace_of
from riverbus.core.model.known_scripts import SCRIPTS_SHARD
from riverbus.core.model.rules import NONE
from riverbus.core.ports.interfaces import Script
from riverbus.core.ports.queries import KeySummary, StoredKey
from riverbus.core.ports.writes import APPENDING, ack_of
from riverbus.core.sessions import stored_rights
from riverbus.core.sessions.client_memory import ITEM_BYTES
from riverbus.core.sessions.sequencing import AT_NODE, KEY_READS, MAY_BLOCK, ON_KEYS, Sequencing
from riverbus.core.sessions.session import Session
from riverbus.core.state.execute import ON_STREAMS
from riverbus.messages import ErrorReply, Reply

FoundScripts = dict[tuple[str, bytes], Script]  # by command and script; it lasts for one turn

_NEED_PREPARING = APPENDING | COUNTED | MAY_BLOCK | SEEDED | {commands.RestoreKey}
_RETURN_ENTRIES = (ON_STREAMS & KEY_READS) | {commands.XClaim, commands.XReadGroup}  # any number of them
_ONLY_SHARD = frozenset({0})
_new = tuple.__new__  # makes a named tuple in half the time


class _OwnWay(Exception):
    """The command can't join the sequence."""


class GatheredPipeline:
    """The commands of a sequence, as the client has sent them, and a step for each. Its dicts are by position."""

    def __init__(self, session: Session, found: FoundScripts, may_mix: bool) -> None:
        self.shard = 0
        self.size = 0
        self.work = 0  # by the count of commands, in small writes
        self.is_mixed = False  # see `ScriptCalls`
        self.slow_reason: SlowReason | None = None  # all commands are scripts for the slow path, and have no step
        self._needs_log = False  # a step cannot run on a draft
        self.commands: list[Command] = []
        self.steps: list[Step] = []
        self.known: dict[int, Reply] = {}  # replies that need no leader. Other commands without a step run at the node
        self.denials: dict[int, Denial] = {}
        self.caching_asked: list[bool] = []  # `Tracking.is_asked` after each command, if the client tracks keys
        self.is_logged = may_mix  # if False, it needs a draft
        self.pops: dict[int, tuple[bytes, int | None]] = {}  # each blocking pop's likely key, and that key's expiry
        self._has_cold_keys = self.is_logged and keyspace_of(session.registry, 0).store.absent > 0
        self._written: set[bytes] = set()  # by the steps before the last blocking pop
        self._session = session
        self._is_restricted = session.rights is not None
        self._found = found
        self._database = session.database
        self._sequencing: Sequencing | None = session.pipeline.sequencing
        self._sent_sources: set[bytes] = set()
        self._may_mix = may_mix
        self._multi_at: int | None = None  # of the open transaction
        self._checks_pops = len(session.registry.blocked.waiting) > 0 or bool(session.registry.blocked.claims.newest)
        self._fed: dict[bytes, bool] = {}  # written keys for which pops wait. True: by scripts only
        self._fed_before_multi: frozenset[bytes] = frozenset()

    def gather(self, upcoming: Iterable[Command]) -> None:
        """Adds commands until one can't join, or the sequence is full."""
        work_max = limits.SEQUENCE_COMMANDS_MAX if self._sequencing is None else self._sequencing.count_max
        try:
            for command in upcoming:
                if self.work >= work_max or self.size >= limits.ENTRY_BYTES_TARGET:
                    break
                self._add(command)
        except _OwnWay:
            pass
        if self._multi_at is not None:
            del self.commands[self._multi_at :], self.steps[self._multi_at :]
        if self._may_mix:
            self._keep_read_only_scripts_here()
            self.is_mixed = not all(type(step) is ScriptCall and not step.is_read_only for step in self.steps)
        if self._session.tracking is not None and self.steps:
            self._track()

    def _add(self, command: Any) -> None:
        """Adds a command and its step. Raises _OwnWay."""
        kind = type(command)
        if kind is not Eval and (not self._may_mix or self.slow_reason is not None):
            raise _OwnWay
        size = size_of(command, ITEM_BYTES)
        if size > limits.SEQUENCE_COMMAND_BYTES and kind is not Eval:
            raise _OwnWay
        step: Step
        if self._is_restricted and self._is_denied(command):
            step = None
        elif kind in ON_KEYS:
            step = in_database(command, self._database) if self._database else command
            if self._checks_pops:
                self._check_pops(step)
            if kind in _NEED_PREPARING:
                step = self._prepared(step)
            is_doubtful = kind in ON_STREAMS or self._has_cold_keys or self._is_restricted
            if is_doubtful and self.is_logged and step is not None and not self._may_log(command, step):
                self._need_draft()
        elif kind is Eval:
            self._need_draft()
            self._add_script(command, size)
            return
        elif (step := self._step_without_keys(command)) is not None:
            self._need_draft()
        self.size += size
        self.work += len(command.payloads) if kind is Publish else 1
        self.commands.append(command)
        self.steps.append(step)

    def _need_draft(self) -> None:
        """Notes that the next step can run only on a draft. Raises _OwnWay if an earlier step cannot."""
        if self._needs_log:
            raise _OwnWay
        self.is_logged = False

    def _may_log(self, command: Command, step: Any) -> bool:
        """True if a logged sequence may have this command on keys.

        In the log, a command that needs a slow disk holds up the whole shard. A plain write would do so anyway.
        """
        session = self._session
        kind = type(step)
        if kind in _RETURN_ENTRIES:
            return False
        if session.rights is not None and stored_rights.returns_messages(step) and session.rights.names_in_doubt(step):
            return False  # the right depends on the stored data at the moment when the command runs
        if kind in KEY_READS:  # only the disk knows that a key is missing
            space = keyspace_of(session.registry, 0)
            return not self._has_cold_keys or all(map(space.find_in_memory, declared_names(step)))
        prefetcher = session.registry.prefetcher
        if prefetcher is None or kind not in ON_STREAMS:
            return True
        return self._database == session.database and prefetcher.for_command(session, command, (), 0) is None

    def _add_script(self, command: Eval, size: int) -> None:
        """Adds a script. Raises _OwnWay unless it runs where the commands before it do."""
        if self._checks_pops:
            self._check_pops(command._replace(database=self._database))
        script = self._script_for_leader(command, size)
        reason = script if isinstance(script, str) else None
        if self.commands and reason != self.slow_reason:
            raise _OwnWay
        self.slow_reason = reason
        self.commands.append(command)
        self.size += size
        self.work += limits.SCRIPT_CALL_WORK
        if isinstance(script, str):
            return

        source = None
        is_asked_for = self._sequencing is not None and self._sequencing.sends_sources
        if (is_asked_for or "sha" not in command.command) and not script.is_library:
            source = None if script.digest in self._sent_sources else script.text
            self._sent_sources.add(script.digest)
            self.size += len(source or b"") if is_asked_for else 0
        database = None if self._database == self._session.database else self._database
        fields = script.digest, source, command.keys, command.arguments, database, script.is_read_only
        self.steps.append(_new(ScriptCall, fields))

    def _script_for_leader(self, command: Eval, size: int) -> Script | SlowReason:
        """Returns the command's script, or why this sequence's leader is not to run it. A first one sets `shard`."""
        backend = self._session.backend
        if size > limits.DRAFT_BYTES:
            return "large_arguments"
        script = self._found.get((command.command, command.script)) or self._find(command)
        if isinstance(script, str):
            return script
        if script.is_read_only and not self._may_mix:
            return "read_only"
        shards = _ONLY_SHARD if len(backend.view.shards) == 1 else set(map(backend.shard_of, command.keys))
        needs_other_shard = bool(self.steps) and self.shard not in shards
        lacks_library = script.is_library and SCRIPTS_SHARD not in shards  # other leaders may have an old one
        if len(shards) != 1 or needs_other_shard or lacks_library:
            return "shards"
        [self.shard] = shards
        return script

    def _find(self, command: Eval) -> Script | SlowReason:
        """Returns the command's script, and keeps it for this turn. Or returns why no leader is to run it."""
        registry = self._session.registry
        script = script_of(registry, command)
        if isinstance(script, ErrorReply):
            return "unknown_script"
        if registry.scripting.stays(script.digest):
            return "read_only" if script.is_read_only else "needs_node"
        self._found[command.command, command.script] = script
        return script

    def _is_denied(self, command: Command) -> bool:
        """True if the user may not run the command, whose reply is then known. Raises _OwnWay."""
        session = self._session
        assert session.rights is not None
        has_started = not self.commands and type(command) is Eval
        is_invalid = type(command) is Answered and not command.command
        if has_started or is_invalid:
            return False
        prefetcher = session.registry.prefetcher
        if prefetcher is not None and prefetcher.lacks_for_rights(session, command):
            raise _OwnWay
        denial = session.rights.denial(command)
        if denial is None:
            if not stored_rights.is_clear(session.registry, session.rights, in_database(command, self._database)):
                raise _OwnWay
            return False
        concerns_transaction = self._multi_at is not None or type(command) is Exec
        if concerns_transaction or not self._may_mix or self.slow_reason is not None:
            raise _OwnWay
        self.denials[len(self.commands)] = denial
        self.known[len(self.commands)] = denial.reply(session.user)
        return True

    def _prepared(self, command: Any) -> Step:
        """Returns a command on keys as the log takes it, or None for a publish that is in no log. Raises _OwnWay."""
        kind = type(command)
        view = self._session.backend.view
        if kind is commands.RestoreKey:
            return self._unpacked(command)
        if kind in MAY_BLOCK and may_block(command):
            self._add_pop(command)
        if kind in APPENDING and view.has_special_rules:
            ack = ack_of(command, view.rule_of)
            if isinstance(ack, ErrorReply):
                raise _OwnWay
            if ack == NONE:
                return None
        return bounded(self._session.registry, command)  # type: ignore[no-any-return]

    def _unpacked(self, command: commands.RestoreKey) -> commands.RestoreValue:
        """Returns a RESTORE as a logged sequence takes it. Raises _OwnWay for a stream, or a large or invalid value."""
        registry = self._session.registry
        short = unpack_now(registry, command) if self.is_logged and registry.queue.left > 0 else None
        if short is None or not isinstance(short.result, commands.RestoreValue):
            raise _OwnWay
        self.size += max(0, short.size - len(command.payload))  # the payload may be compressed
        self._needs_log = True
        return short.result

    def _add_pop(self, pop: Command) -> None:
        """Notes a blocking pop that is likely to find an element. Raises _OwnWay for any other blocking command.

        The pop must not overtake a blocked client of any node. It also stays alone if its client may be gone
        (handlers/pops.py).
        """
        session = self._session
        blocked = session.registry.blocked
        may_be_gone = session.is_proxy or session in session.registry.hung_up.sessions
        if not self.is_logged or may_be_gone or not isinstance(pop, PopFirst | ListMove):
            raise _OwnWay
        keys = pop.keys if isinstance(pop, PopFirst) else (pop.key,)
        if any(key in blocked.waiting or key in blocked.claims.newest or key in blocked.order.remote for key in keys):
            raise _OwnWay
        for step in self.steps[next(reversed(self.pops), -1) + 1 :]:
            if step is not None and type(step) not in KEY_READS:
                self._written.update(declared_names(step))
        for key in keys:
            stored: StoredKey | None = session.backend.query(0, KeySummary(key, True))
            if stored is not None or key in self._written:
                self.pops[len(self.steps)] = key, None if stored is None else stored.expire_ms
                self._needs_log = True
                return
        raise _OwnWay

    def _step_without_keys(self, command: Any) -> Step:
        """Returns the step of a command that names no key. Raises _OwnWay."""
        kind = type(command)
        is_queued = self._multi_at is not None
        if kind is Multi and not is_queued:
            self._multi_at = len(self.commands)
            self._fed_before_multi = frozenset(self._fed)
            return Multi()
        if kind is Exec and is_queued and not command.refusal:
            self._multi_at = None
            return Exec()
        if kind in LISTINGS:
            overtakes_pop = self._fed_before_multi if is_queued else self._fed
            if overtakes_pop:
                raise _OwnWay
            return as_listing(self._session.registry, in_database(command, self._database))
        if kind is commands.Time:  # it must agree with the TIME of scripts
            return commands.Time()
        if kind is commands.ClientCaching and not is_queued:
            return None
        if kind is Answered:
            fails_transaction = is_queued and (command.is_over_limit or not command.command)
            if fails_transaction or command.command == "watch":
                raise _OwnWay
        if kind not in AT_NODE:
            raise _OwnWay
        if kind is commands.Select:
            self._database = command.number
        return None

    def _check_pops(self, command: Command) -> None:
        """Raises _OwnWay for a read or a script that would overtake a blocked client's pop (`pops` in the start rule).

        That pop is under way, or an earlier write of the sequence may cause it. Scripts don't wait behind scripts.
        """
        blocked = self._session.registry.blocked
        is_script = type(command) is Eval
        is_read = type(command) in KEY_READS
        may_wait = (is_read or is_script) and self._multi_at is None and bool(self.commands)
        for name in declared_names(command):
            if is_read and name in self._fed_before_multi:
                raise _OwnWay
            if may_wait:
                is_fed = name in self._fed and not (is_script and self._fed[name])
                if is_fed or (name in blocked.claims.newest and name not in self._names_waited_for()):
                    raise _OwnWay
            if not is_read and name in blocked.waiting and (name in self._fed or blocked.has_pop_for(name)):
                self._fed[name] = is_script and self._fed.get(name, True)

    def _names_waited_for(self) -> Sequence[bytes]:
        """Returns the keys whose pops the first command has waited for, before the sequence began."""
        first = self.commands[0]
        has_waited = type(first) is Eval or type(first) in KEY_READS
        return declared_names(in_database(first, self._session.database)) if has_waited else ()

    def _keep_read_only_scripts_here(self) -> None:
        """Leaves a sequence of nothing but read-only scripts to the slow path, where they need no commit."""
        count = len(self.steps) - self.steps.count(None)
        if count and all(type(step) is ScriptCall and step.is_read_only for step in self.steps[:count]):
            self.slow_reason = "read_only"
            del self.commands[count:], self.steps[:]

    def _track(self) -> None:
        """Begins to track the keys that the client may cache from the replies, and answers CLIENT CACHING."""
        session = self._session
        tracking = session.tracking
        assert tracking is not None
        was_asked = tracking.is_asked
        database = session.database
        queued: list[Command] | None = None
        for at, command in enumerate(self.commands):
            if at in self.denials:
                pass
            elif type(command) is commands.ClientCaching:
                self.known[at] = caching(session, command)
            elif type(command) is Multi:
                queued = []
            elif queued is not None and type(command) is not Exec:
                queued.append(command)
            else:
                if session.protocol == 3:
                    tracking.cache(tracking.read_by(command, queued or (), database))
                database = _last_database(queued or [command], database)
                queued = None
            self.caching_asked.append(tracking.is_asked)
        tracking.is_asked = was_asked


def _last_database(some: Sequence[Command], database: int) -> int:
    """Returns a connection's database after these commands."""
    for command in some:
        if type(command) is commands.Select:
            database = command.number
    return database
