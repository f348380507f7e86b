"""Executes commands on the leader's draft, the copy-on-write keyspace from which its next log entry is built.

`DraftCaller` executes both the commands that scripts call and the ordinary commands between the scripts of a sequence.
To undo a step, it creates a new draft and replays the effects of all earlier steps on it.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from functools import partial
from types import GeneratorType
from typing import Any

from riverbus import commands, limits
from riverbus.commands import FACTS, Command, Publish, ScriptCalls, XAdd, in_database, touched_by
from riverbus.commands.scripts import Verdict
from riverbus.core.access.rights import Denial
from riverbus.core.consensus.reservations import Reservations, names_awaited_by
from riverbus.core.handlers.connection import time_reply
from riverbus.core.handlers.parts import COUNTED, SEEDED, bounded
from riverbus.core.handlers.scripting.calls import MAY_BLOCK, ON_DRAFTS, ScriptCaller
from riverbus.core.local.state import machines_of
from riverbus.core.loop.cold_reads import Fetch, fetching
from riverbus.core.loop.steps import Steps, Task
from riverbus.core.model.rules import NONE
from riverbus.core.ports.writes import ack_of
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.sequencing import ON_KEYS
from riverbus.core.sessions.writing import needs_node_size
from riverbus.core.state.drafts.effects import draft_of_entry
from riverbus.core.state.drafts.listing import DraftLister
from riverbus.core.state.probing import names_needed
from riverbus.core.state.replies import WRONG_TYPE
from riverbus.core.state.streams.stream import COST_MAX, lack_of_room
from riverbus.messages import XADD, ErrorReply, Reply, Several

_ACROSS_DATABASES = commands.Move, commands.CopyKey
# These go into the log as they are, and their facts give all their names.
_DIRECT = {
    kind: FACTS[kind] for kind in ON_DRAFTS - {*MAY_BLOCK, *SEEDED, *COUNTED, commands.Erase, *_ACROSS_DATABASES}
}
_XADD = FACTS[XAdd]
_PUBLISH = FACTS[Publish]
_NAMED_BY_FACTS = {kind: FACTS[kind].keys_of for kind in ON_KEYS - {Publish, *_ACROSS_DATABASES}}
NO_REPLY = Several(())


class SentBack(Exception):
    """The leader does not run this step now. `verdict` says what its node is to do with it."""

    def __init__(self, verdict: Verdict, reserved: tuple[bytes, ...] = ()) -> None:
        self.verdict = verdict
        self.reserved = reserved


class UndoFailed(Exception):
    """The effects of the earlier steps don't fit into a new draft, so the whole draft is dropped."""


class DraftCaller(ScriptCaller):
    """Carries out the commands of the present `scripts` on the draft of a shard's next entry."""

    scripts: ScriptCalls
    _lister: DraftLister | None = None  # of the present draft

    def __init__(self, registry: Registry, reservations: Reservations | None, shard: int, time_ms: int) -> None:
        machine = machines_of(registry)[shard]
        super().__init__(registry, draft_of_entry(machine.keyspace, machine.applied_index + 1, time_ms))
        self.real = machine.keyspace
        self._shard = shard
        self._reservations = reservations
        view = self._backend.view
        has_reservations = reservations is not None and reservations.is_active
        self._checks_names = len(view.shards) > 1 or has_reservations or self.real.store.absent > 0
        self._checks_appends = view.has_special_rules or needs_node_size(registry)
        self._opened: set[bytes] = set()  # names that any script may use
        self._holds: list[object] = []  # they keep the opened names in memory while a script waits for a page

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
        if draft.store.shortage is not None:  # a smaller copy of a stream frees less
            raise UndoFailed
        self._registry.queue.spend(limits.WORK_US * draft.work)
        draft.work += old.work  # so a draft is soon full if many scripts are undone
        draft.size = old.size
        draft.entry.read_replies = old.entry.read_replies

    def run_step(self, step: Any) -> Reply:
        """Carries out a command of the sequence, which its node has checked and counted. Raises SentBack, NotYet."""
        kind = type(step)
        reply: Any
        if kind in _NAMED_BY_FACTS:
            reply = self.draft.run(step, _NAMED_BY_FACTS[kind](step))
        elif kind is Publish:
            reply = self._publish_all(step)
        elif kind in _ACROSS_DATABASES:
            reply = self.draft.run(step, touched_by(step))
        elif kind is commands.ListKeys:
            reply = self._list(step)
        elif kind is commands.Time:
            reply = time_reply(self._registry)
        elif step is None:
            reply = NO_REPLY
        else:
            raise SentBack("slow path")
        return _without_waiting(reply) if type(reply) is GeneratorType else reply

    def _publish_all(self, command: Publish) -> Reply:
        """Carries out pipelined publishes or XADDs. The client's node counts the receivers of a PUBLISH."""
        draft = self.draft
        name = command.channel
        if command.kind == XADD:
            replies = [draft.run(XAdd(name, body), (name,)) for body in command.payloads]
            if replies[0] is WRONG_TYPE and lack_of_room(draft, name, None, COST_MAX + limits.SEQUENCE_COMMAND_BYTES):
                raise SentBack("slow path")  # on its own way, as in Redis, a lack of room is the first error
            return Several(tuple(replies))
        draft.charge(command)
        if command.style == "id":
            return Several(tuple(draft.publish_now(command)))
        error = draft.publish(command)
        return NO_REPLY if error is None else Several((error,) * len(command.payloads))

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
        stored = in_database(command, self.database) if self.database else command
        rights = self.rights
        if rights is not None and (rights.denial(command) is not None or rights.names_in_doubt(stored)):
            return super().call(command)
        command = stored
        names = facts.keys_of(command)
        if self._checks_names and not self._opened.issuperset(names):
            return self._carry_out(command)
        command_name = facts.name if isinstance(facts.name, str) else facts.name(command)
        self.calls[command_name] += 1
        if kind is Publish:
            error = self.draft.charge(command) or self.draft.publish(command)
            return error or self._registry.fanout.receivers(command.channel, command.kind)
        return self.draft.run(command, names)

    def _open(self, command: Command, names: Sequence[bytes]) -> Task[ErrorReply | None]:
        """Fetches the names from disk.

        Raises SentBack for one of another shard, or one that is reserved for others.
        """
        if not self._checks_names:
            return None
        for name in names:
            if name in self._opened:
                continue
            if self._backend.shard_of(name) != self._shard:
                raise SentBack("stay")
            if self._reservations is None or not self._reservations.is_reserved(name):
                self._opened.add(name)
            elif name not in names_awaited_by(self.scripts):
                raise SentBack("again", (name,))
            if self.real.store.absent:
                for log_name in names_needed(self.real, [(name, None)]):
                    self._holds.append(self.real.store.catalog.hold_for_read(log_name))
                    yield from fetching(self.real.store.volume, partial(self.real.store.get, log_name))
        return None

    def _execute(self, command: Command, names: Sequence[bytes]) -> Reply | Steps:
        if type(command) is commands.Erase:
            raise SentBack("stay")
        return self.draft.run(bounded(self._registry, command), names)

    def _publish(self, command: Publish) -> Task[ErrorReply | None]:
        view = self._backend.view
        if view.has_special_rules and ack_of(command, view.rule_of) == NONE:
            raise SentBack("stay")  # such a message is in no entry
        yield from self._open(command, (command.channel,))
        return self.draft.publish(command)

    def _list(self, command: commands.ListKeys) -> Steps:
        if len(self._backend.view.shards) > 1:
            raise SentBack("stay")
        self._lister = self._lister or DraftLister(self.draft, [self.real])
        return self.draft.read_in_steps(self._lister.answer(command))

    def _become_large(self) -> Task[None]:
        raise SentBack("slow path")

    def _ask_node(self, command: Command) -> Steps:
        raise SentBack("stay")

    def _deny(self, denial: Denial) -> Reply:
        raise SentBack("slow path")  # ACL LOG names the connection


def _without_waiting(steps: Steps) -> Reply:
    """Runs the task of a command to its end. Raises SentBack if it needs the disk."""
    with closing(steps):
        try:
            while type(next(steps)) is not Fetch:
                continue
        except StopIteration as end:
            return end.value
    raise SentBack("slow path")
