"""Checks the commands that a script calls, and executes them on a draft (a copy-on-write view of the keyspace).

`ScriptCaller` has one subclass for scripts that run at the leader (draft_caller.py, used by leader.py) and one for the
slow path (attempts.py). Each subclass decides what happens to a command that needs more than the keys of one shard.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from types import GeneratorType
from typing import Any

from riverbus import commands
from riverbus.commands import FACTS, LISTINGS, Answered, Command, Order, Publish, XAdd, in_database, name_of, touched_by
from riverbus.core.access.rights import Denial, Rights
from riverbus.core.handlers.atomic import PARTS
from riverbus.core.handlers.connection import PONG, time_reply
from riverbus.core.handlers.listings import as_listing
from riverbus.core.handlers.parts import first_refusal
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Steps, Task
from riverbus.core.model.refusals import NOT_IN_SCRIPT
from riverbus.core.sessions import stored_rights
from riverbus.core.sessions.registry import Registry
from riverbus.core.state.drafts.draft import Draft
from riverbus.core.state.dumps.unpacking import unpack
from riverbus.limits import RESTORE_SHORT_BYTES
from riverbus.messages import OK, XADD, ErrorReply, Reply

ON_DRAFTS = PARTS - {Publish, commands.PublishOnce, commands.PublishRun, commands.FlushAll, commands.FlushDatabase}
ON_DRAFTS -= {commands.ChannelGroupCreate}  # no stamp covers the channel of a name that is apart
MAY_BLOCK = {kind for kind in PARTS if hasattr(kind, "block_ms")}


class ScriptCaller(ABC):
    """Carries out the commands that a script calls. `rights` and `database` are those of the present script."""

    def __init__(self, registry: Registry, draft: Draft) -> None:
        self.draft = draft
        self.rights: Rights | None = None
        self.database = 0
        self.calls: defaultdict[str, int] = defaultdict(int)  # by name. Those of a run that is repeated never count
        self._registry = registry
        self._backend = registry.backend

    def is_allowed(self, command: Command) -> bool:
        return self.rights is None or self.rights.denial(command) is None

    def call(self, command: Any) -> Reply | Steps:
        """Checks the user's rights to a command, and carries it out in the script's database."""
        is_invalid = type(command) is Answered and not command.command  # the parser's error comes first
        denial = None if self.rights is None or is_invalid else self.rights.denial(command)
        if denial is not None:
            return self._deny(denial)
        if type(command) is commands.Select:
            self.database = command.number
            self.calls["select"] += 1
            return OK
        command = in_database(command, self.database) if self.database else command
        if self.rights is not None and self.rights.names_in_doubt(command):
            return self._carry_out_if_allowed(self.rights, command)
        return self._start(command)

    def _carry_out_if_allowed(self, rights: Rights, command: Command) -> Steps:
        """Carries out a command whose permissions depend on what is stored, once its keys can be read."""
        if type(command) in ON_DRAFTS or FACTS[type(command)].order is Order.WRITE:
            refusal = yield from self._open(command, touched_by(command))
            if refusal is not None:
                return self.draft.refuse(refusal)
        registry = self._registry
        yield from stored_rights.searching(registry, rights, command)
        denial = yield from fetching(registry.reads.volume, partial(stored_rights.denial_of, registry, rights, command))
        return (yield from self._carry_out(command)) if denial is None else self._deny(denial)

    def _start(self, command: Command) -> Reply | Steps:
        """Returns the task of `_carry_out`. A subclass may return the reply at once."""
        return self._carry_out(command)

    def _carry_out(self, command: Any) -> Steps:
        """Carries out a command that is allowed, and has the names of its database."""
        kind = type(command)
        may_be_refused = kind is Answered or self._backend.view.has_special_rules
        refusal = first_refusal(self._backend, [command]) if may_be_refused else None
        if refusal is not None:
            return self.draft.refuse(refusal)
        if kind in MAY_BLOCK and command.block_ms is not None:
            command = command._replace(block_ms=None)  # as in EXEC

        if kind in ON_DRAFTS:
            return (yield from self._use_keys(command))
        if kind is commands.RestoreKey:
            return (yield from self._restore(command))
        if kind is Publish and command.kind == XADD:
            return (yield from self._use_keys(XAdd(command.channel, command.payloads[0])))
        if kind is Publish and command.style == "receivers":
            error = self._count(command) or (yield from self._publish(command))
            return error or self._registry.fanout.receivers(command.channel, command.kind)
        if kind in LISTINGS:
            return self._count(command) or (yield from self._list(as_listing(self._registry, command)))
        if kind is Answered:
            self.calls[name_of(command)] += 1
            return command.reply
        if kind is commands.Ping:
            return self._count(command) or (PONG if command.text is None else command.text)
        if kind is commands.Time:
            return self._count(command) or time_reply(self._registry)
        changes_no_key = FACTS[kind].order in (Order.FREE, Order.READ)
        if changes_no_key or kind in (commands.ScriptExists, commands.ScriptFlush):
            return self.draft.charge(command) or (yield from self._ask_node(command))
        return self.draft.refuse(NOT_IN_SCRIPT)

    def _count(self, command: Command) -> ErrorReply | None:
        """Counts a command in the statistics and against the script's limits. Returns the refusal beyond those."""
        self.calls[name_of(command)] += 1
        return self.draft.charge(command)

    def _use_keys(self, command: Command) -> Steps:
        """Runs a script's command on the draft, a private copy of its keys, and returns its reply or refusal."""
        names = touched_by(command)
        refusal = yield from self._open(command, names)
        if refusal is not None:
            return self.draft.refuse(refusal)
        self.calls[name_of(command)] += 1
        reply = self._execute(command, names)
        return (yield from reply) if type(reply) is GeneratorType else reply

    def _restore(self, command: commands.RestoreKey) -> Steps:
        """Unpacks the payload of a RESTORE, and stores its value in the draft."""
        unpacked = yield from unpack(command, RESTORE_SHORT_BYTES)
        if unpacked is None:
            yield from self._become_large()
            unpacked = yield from unpack(command, self._registry.request_budget.size)
        if unpacked is None:
            return self.draft.refuse(self._registry.request_budget.value_too_large())
        if isinstance(unpacked.result, ErrorReply):
            return self._count(command) or unpacked.result
        return (yield from self._use_keys(unpacked.result))

    @abstractmethod
    def _become_large(self) -> Task[None]:
        """Waits until the script may take much memory."""

    @abstractmethod
    def _open(self, command: Command, names: Sequence[bytes]) -> Task[ErrorReply | None]:
        """Waits until a script's command can read these keys locally, or returns why it may not use them."""

    @abstractmethod
    def _execute(self, command: Command, names: Sequence[bytes]) -> Reply | Steps:
        """Gives the command the form that it has in the log, and runs it on the draft."""

    @abstractmethod
    def _publish(self, command: Publish) -> Task[ErrorReply | None]:
        """Records a script's PUBLISH, to be committed with its other writes."""

    @abstractmethod
    def _list(self, command: commands.ListKeys) -> Steps:
        """Lists or counts keys, with the script's own changes."""

    @abstractmethod
    def _ask_node(self, command: Command) -> Steps:
        """Answers a command about the connection or the node."""

    @abstractmethod
    def _deny(self, denial: Denial) -> Reply:
        """Answers a command that the script's user may not run."""
