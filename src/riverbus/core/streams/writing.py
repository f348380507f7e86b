"""Submits HTTP stream writes. Requests that arrive together share one `Write` per shard.

Some clients abandon all their remaining output at the first 503 response, so a write waits through a leader election
instead of failing. A write that was definitely not accepted is submitted again. A write with an unknown outcome is
submitted again only if it cannot take effect twice. For example, a DELETE is not repeated, because it could delete a
newer stream with the same name.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from typing import Generic, TypeAlias, TypeVar

import msgspec

from riverbus import limits
from riverbus._native import size_of
from riverbus.commands import StreamDelete, StreamTake, StreamWrite, StreamWritten, written_of
from riverbus.core.delivery.subscriber import Delivery
from riverbus.core.model.rules import QUORUM
from riverbus.core.ports.writes import Result, Write, ack_of, error_of
from riverbus.messages import BusError, DiskFull, ErrorReply, OutcomeUnknown, OutOfMemory, Unavailable
from riverbus.messages.pusher import BadRequest
from riverbus.messages.refusals import Cause

Asker = TypeVar("Asker")  # stands for a request
Change: TypeAlias = StreamWrite | StreamTake | StreamDelete
Outcome: TypeAlias = StreamWritten | BusError


class PendingWrite(msgspec.Struct, Generic[Asker]):
    command: Change
    asker: Asker
    began: float
    may_be_done: bool = False  # an earlier attempt has an unknown outcome


class _Gathered(msgspec.Struct, Generic[Asker]):
    attempts: list[PendingWrite[Asker]] = []
    commands: list[Change] = []
    messages: int = 0
    size: int = 0
    is_plain: bool = True  # each command is as little work as any plain write


class Writes(Generic[Asker]):
    """Collects writes. The caller must `submit` them within the turn."""

    def __init__(self, registry: Delivery, notify: Callable[[list[PendingWrite[Asker]], list[Outcome]], None]) -> None:
        """Starts with no writes. `notify` gets the outcomes of many requests at once."""
        self._backend, self._counters = registry.backend, registry.counters
        self._notify = notify
        self._batches = defaultdict[int, _Gathered[Asker]](_Gathered)  # by shard

    def add(self, command: Change, asker: Asker) -> None:
        """Adds a write to the batch of its shard. Raises BadRequest."""
        view = self._backend.view
        if view.has_special_rules and isinstance(ack_of(command, view.rule_of), ErrorReply):
            raise BadRequest(Cause.PAYLOAD_TOO_LARGE(name="this stream", most=view.rule_of(command.key).payload))
        self._add(PendingWrite(command, asker, self._backend.time()))

    def _add(self, attempt: PendingWrite[Asker]) -> None:
        backend, command = self._backend, attempt.command
        shard = backend.shard_of(command.key) if len(backend.view.shards) > 1 else 0
        batch, messages = self._batches[shard], len(command.bodies) if type(command) is StreamWrite else 0
        batch.attempts.append(attempt)
        batch.commands.append(command)
        batch.messages += messages or 1
        batch.size += size_of(command)
        batch.is_plain &= messages < limits.STREAM_MESSAGES_PER_WRITE
        if batch.messages >= limits.BATCH_COMMANDS_MAX or batch.size >= limits.ENTRY_BYTES_TARGET:
            self._submit(self._batches.pop(shard))

    def submit(self) -> None:
        while self._batches:
            self._submit(self._batches.popitem()[1])

    def _submit(self, batch: _Gathered[Asker]) -> None:
        count = len(batch.commands) if batch.is_plain else 0
        self._backend.submit(Write(batch.commands, self._on_written, None, batch, QUORUM, count, batch.size))

    def _on_written(self, write: Write[_Gathered[Asker]]) -> None:
        attempts = write.slot.attempts
        seconds = self._backend.time() - attempts[0].began
        if write.may_have_errors:
            attempts, outcomes = self._settle(attempts, write.results)
            failed = sum(isinstance(outcome, BusError) for outcome in outcomes)
        else:
            outcomes, failed = list(map(written_of, write.results)), 0  # type: ignore[arg-type]
        if failed:
            self._counters.count_publishes(failed, seconds, True)
        if len(attempts) > failed:
            self._counters.count_publishes(len(attempts) - failed, seconds, False)
        if attempts:
            self._notify(attempts, outcomes)

    def _settle(
        self, attempts: Sequence[PendingWrite[Asker]], results: Sequence[Result]
    ) -> tuple[list[PendingWrite[Asker]], list[Outcome]]:
        """Returns the writes that have ended, and their outcomes. The others are submitted again after a pause."""
        backend, ended, again = self._backend, [], []
        outcomes: list[Outcome] = []
        for attempt, result in zip(attempts, results, strict=True):
            outcome = written_of(result) if isinstance(result, bytes) else error_of(result)
            if isinstance(outcome, BusError):
                attempt.may_be_done |= isinstance(outcome, OutcomeUnknown)
                if backend.time() < attempt.began + backend.wait_s and _may_repeat(attempt.command, outcome):
                    again.append(attempt)
                    continue
                if attempt.may_be_done:
                    outcome = OutcomeUnknown(outcome.reason)
            ended.append(attempt)
            outcomes.append(outcome)
        if again:
            backend.schedule(backend.time() + limits.STREAM_RETRY_S, partial(self._repeat, again))
        return ended, outcomes

    def _repeat(self, attempts: Sequence[PendingWrite[Asker]]) -> None:
        for attempt in attempts:
            self._add(attempt)
        self.submit()


def _may_repeat(command: Change, error: BusError) -> bool:
    """True if the write may be submitted again after this error.

    A second DELETE could hit a later stream of the name.
    """
    if isinstance(error, OutcomeUnknown):
        if type(command) is StreamWrite:
            return command.verb != "append" or command.producer is not None or not command.bodies
        return type(command) is StreamTake
    return isinstance(error, Unavailable) and not isinstance(error, OutOfMemory | DiskFull)
