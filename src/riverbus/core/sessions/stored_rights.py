"""Checks the permissions that depend on what is stored, at the moments when a command needs them.

`Rights.stored_denial` decides. It needs a replica, so a worker or an edge leaves these commands to its upstream node.
All functions take a command with the names of its database (commands/databases.py).

A write is checked before it is submitted. A read is checked again in the same step that reads the messages, and a write
that returns messages is checked again before its reply, because messages may be published while the command waits.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from types import GeneratorType
from typing import Protocol

from riverbus import limits
from riverbus._native import NotYet
from riverbus.commands import FACTS, Command, Order, Reach, XAutoClaim, XClaim, XReadGroup
from riverbus.core.access.rights import Denial, Rights
from riverbus.core.loop.cold_reads import ColdReads, DiskStuck, Fetch, fetching, without_blocking
from riverbus.core.loop.run_queue import RunQueue
from riverbus.core.loop.steps import Steps, Task
from riverbus.messages import NULL_ARRAY, ErrorReply, Reply

_DELIVERING = (XAutoClaim, XClaim, XReadGroup)


class StoredLogs(Protocol):
    def is_mixed(self, name: bytes, reach: Reach) -> bool | None:
        """See core/state/keys/mixed_logs.py."""


class CheckingProcess(Protocol):
    """What the checks need of the `Registry`."""

    @property
    def replicas(self) -> StoredLogs | None: ...

    @property
    def reads(self) -> ColdReads: ...

    @property
    def queue(self) -> RunQueue: ...


class CheckedClient(Protocol):
    """What the checks need of a `Session`."""

    user: str
    rights: Rights | None

    @property
    def registry(self) -> CheckingProcess: ...

    def on_denied(self, denial: Denial, context: str) -> None: ...

    def want_turn(self) -> None: ...


def returns_messages(command: Command) -> bool:
    return FACTS[type(command)].order is Order.READ or type(command) in _DELIVERING


def denial_of(registry: CheckingProcess, rights: Rights, command: Command) -> Denial | None:
    """Returns why the stored data forbids a command, or None. Like any read, it may raise NotYet or OSError."""
    logs = registry.replicas
    return None if logs is None else rights.stored_denial(command, partial(_search_to_end, logs))


def _search_to_end(logs: StoredLogs, name: bytes, reach: Reach) -> bool:
    while (found := logs.is_mixed(name, reach)) is None:
        pass
    return found


def refusal_of(session: CheckedClient, command: Command) -> ErrorReply | None:
    """Returns the error for a command that the stored data forbids, or None. It may raise NotYet or OSError."""
    denial = None if session.rights is None else denial_of(session.registry, session.rights, command)
    if denial is None:
        return None
    session.on_denied(denial, "toplevel")
    return denial.reply(session.user)


def is_clear(registry: CheckingProcess, rights: Rights, command: Command) -> bool:
    """True if the stored data allows a command now. Also returns False if finding out would take long."""
    reach = FACTS[type(command)].reach
    return all(_peek(registry, name, reach) is False for name in rights.names_in_doubt(command))


def is_settled(registry: CheckingProcess, rights: Rights, command: Command) -> bool:
    """True if the stored data allows a command now, and the command needs no later check."""
    return registry.replicas is not None and not returns_messages(command) and is_clear(registry, rights, command)


def _peek(registry: CheckingProcess, name: bytes, reach: Reach) -> bool | None:
    """Returns whether a log is mixed, or None if finding out takes the disk or more than one step."""
    assert registry.replicas is not None
    try:
        return without_blocking(registry.reads.volume, partial(registry.replicas.is_mixed, name, reach))
    except NotYet, OSError:
        return None


def searching(registry: CheckingProcess, rights: Rights, command: Command) -> Task[None]:
    """Reads in steps what the check of a command needs, so that the check takes little time. Raises OSError."""
    assert registry.replicas is not None
    reach = FACTS[type(command)].reach
    for at, name in enumerate(rights.names_in_doubt(command), 1):
        search = partial(registry.replicas.is_mixed, name, reach)
        while (yield from fetching(registry.reads.volume, search)) is None:
            yield limits.QUANTUM_US
        if not at % limits.KEYS_PER_STEP:
            yield limits.QUANTUM_US


def preparing(session: CheckedClient, command: Command, then: Callable[[], Task[None] | None]) -> Task[None]:
    """Runs `searching` and the task of `then` for a pipeline, which resumes the task when the session gets a turn."""
    registry = session.registry
    assert session.rights is not None
    try:
        for cost in searching(registry, session.rights, command):
            if type(cost) is not Fetch:
                registry.queue.spend(cost)
                if registry.queue.left <= 0:
                    session.want_turn()
                    yield 0
            elif registry.reads.parks(cost, session.want_turn):
                yield 0
    except DiskStuck:
        raise
    except OSError:
        pass  # the check meets the same error, and reports it
    yield from then() or ()


def checked_read(session: CheckedClient, command: Command, produce: Callable[[], Reply]) -> Reply:
    """Returns `produce()`, unless the stored data forbids the read."""
    reply = refusal_of(session, command) or produce()
    return _checked_after(session, command, reply) if type(reply) is GeneratorType else reply


def _checked_after(session: CheckedClient, command: Command, steps: Steps) -> Steps:
    reply = yield from steps
    return (yield from fetching(session.registry.reads.volume, partial(refusal_of, session, command))) or reply


def checked_reply(session: CheckedClient, command: Command, reply: Reply) -> Reply:
    """Returns the reply of a command that has run, or an error if the reply may have messages that are forbidden."""
    if reply is NULL_ARRAY or type(reply) is ErrorReply or not returns_messages(command):
        return reply
    try:
        return refusal_of(session, command) or reply
    except OSError as error:
        return session.registry.reads.report(error)
