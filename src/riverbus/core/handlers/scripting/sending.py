"""Submits the command sequences of one event loop iteration as writes, and passes each its leader's answer.

A logged sequence is submitted as a `Transaction`, and a sequence that needs a draft as `ScriptCalls`.

A sequence that contains only reads needs no log entry. It runs on this node after a read index.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from operator import attrgetter
from typing import Any, Protocol

import msgspec

from riverbus import limits
from riverbus._native import Tickets
from riverbus.commands import Command, ScriptAnswers, ScriptCall, ScriptCalls, Transaction, UserStamp
from riverbus.core.handlers.scripting.answering import encode_reads, may_write
from riverbus.core.handlers.scripting.gathering import FoundScripts, GatheredPipeline
from riverbus.core.handlers.scripting.jobs import SlowReason
from riverbus.core.handlers.scripting.leader import read_on_draft
from riverbus.core.loop.steps import Task
from riverbus.core.ports.writes import Result, Write
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session
from riverbus.core.state.scripts import CompletedAnswers
from riverbus.messages import BusError

_new = tuple.__new__  # makes a named tuple in half the time


class Sendable(Protocol):
    """What this file needs of a `CommandSequence`."""

    session: Session
    gathered: GatheredPipeline
    was_passed_over: bool

    def gather(self, found: FoundScripts) -> bool: ...

    def on_result(self, result: Result) -> None: ...

    def on_logged(self, result: Result) -> None: ...

    def take_own_ways(self, reason: SlowReason) -> None: ...


class _Outgoing(msgspec.Struct):
    """The next write to a shard, with a command for each connection."""

    commands: list[Command] = []
    sequences: list[Any] = []
    work: int = 0
    size: int = 0
    has_pops: bool = False


def send_later(registry: Registry, sequences: Sequence[Sendable]) -> None:
    """Has these sequences leave at the end of the turn, with all commands that are behind them by then."""
    if not registry.scripting.due:
        registry.backend.schedule(registry.backend.time(), partial(send_due, registry))
    registry.scripting.due += sequences


def send_due(registry: Registry) -> None:
    """Gathers the waiting sequences, and sends them to their shards' leaders."""
    due: list[Sendable] = sorted(registry.scripting.due, key=attrgetter("was_passed_over"), reverse=True)
    registry.scripting.due = []
    sender = _Sender(registry)
    found: FoundScripts = {}
    for sequence in due:
        if not sequence.session.is_closed and sequence.gather(found):
            sender.add(sequence)
    for shard, is_logged in list(sender.outgoing):
        sender.submit(shard, is_logged)


class _Sender:
    """Collects the writes of one turn. It looks up each user once."""

    def __init__(self, registry: Registry) -> None:
        self.outgoing: dict[tuple[int, bool], _Outgoing] = defaultdict(_Outgoing)  # by shard and `is_logged`
        self._registry = registry
        self._user_stamps: dict[str, UserStamp | None] = {}

    def add(self, sequence: Sendable) -> None:
        """Adds a gathered sequence to its shard's write, or starts it at this node."""
        session = sequence.session
        gathered = sequence.gathered
        if session.user not in self._user_stamps:
            self._user_stamps[session.user] = self._registry.scripting.user_stamps.of(session.user)
        stamp = self._user_stamps[session.user]
        is_user_deleted = stamp is None or stamp[0] != session.user_created
        if is_user_deleted:
            sequence.take_own_ways("user_deleted")
            return

        steps = tuple(gathered.steps)
        learned = session.pipeline.sequencing
        awaited = () if learned is None else learned.awaited
        fields = steps, session.user, stamp, session.protocol, session.database, awaited, gathered.is_mixed
        calls = _new(ScriptCalls, fields)
        only_reads = gathered.is_mixed and not any(map(may_write, steps)) and ScriptCall not in map(type, steps)
        if only_reads:
            session.backend.await_read_index([gathered.shard], partial(_on_read_index, sequence, calls))
            return
        outgoing = self.outgoing[gathered.shard, gathered.is_logged]
        if gathered.is_logged:
            outgoing.commands.append(Transaction((), tuple(filter(None, steps)), is_sequence=True))
            outgoing.has_pops |= bool(gathered.pops)
        else:
            outgoing.commands.append(calls)
        outgoing.sequences.append(sequence)
        outgoing.work += gathered.work
        outgoing.size += gathered.size
        if outgoing.size + limits.WRITE_BYTES * outgoing.work >= limits.ENTRY_BYTES_TARGET:
            self.submit(gathered.shard, gathered.is_logged)

    def submit(self, shard: int, is_logged: bool) -> None:
        outgoing = self.outgoing.pop((shard, is_logged))
        tickets = Tickets.of(outgoing.sequences)
        write: Write = Write(outgoing.commands, _on_written, tickets.only_connection, self._registry, tickets=tickets)
        write.shards = [shard] * len(outgoing.commands)
        if is_logged:
            write.done = _on_logged
            write.slot = {sequence.session: sequence for sequence in outgoing.sequences}
            write.grace_s = limits.POP_GRACE_S if outgoing.has_pops else 0.0
        else:
            write.plain_count = outgoing.work
            write.size = outgoing.size
        self._registry.backend.submit(write)


def _on_logged(write: Write[dict[Session, Sendable]]) -> None:
    """Hands out the results of logged sequences, also to those whose connection has closed."""
    assert write.tickets is not None
    for session, result in zip(write.tickets.connections(), write.results, strict=True):
        write.slot.pop(session).on_logged(result)


def _on_written(write: Write[Registry]) -> None:
    """Hands out the results of a write, which may be a part of the one that was submitted."""
    assert write.tickets is not None
    registry = write.slot
    messages = timed_messages = 0
    for session, outcome in zip(write.tickets.connections(), write.results, strict=True):
        result = encode_reads(session, outcome) if type(outcome) is CompletedAnswers else outcome
        if type(result) is ScriptAnswers:
            messages += result.messages
            session.published += result.messages
        if not session.is_closed:
            sequence = session.pipeline.sequence
            assert sequence is not None
            sequence.on_result(result)
            timed_messages += sequence.timed_messages
    registry.counters.published_messages += messages
    if messages > timed_messages:
        seconds = registry.backend.time() - write.submitted_at
        registry.counters.count_publishes(messages - timed_messages, seconds, False)


def _on_read_index(sequence: Sendable, calls: ScriptCalls, error: BusError | None) -> None:
    """Answers a sequence of reads from the run queue, because a read index passes while an entry is being applied."""
    registry = sequence.session.registry

    def task() -> Task[None]:
        result = error or (yield from read_on_draft(registry, sequence.gathered.shard, calls))
        if not sequence.session.is_closed:
            sequence.on_result(result)

    if not sequence.session.is_closed:
        registry.spawn(task())
