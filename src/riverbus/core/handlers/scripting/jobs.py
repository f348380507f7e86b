"""A script from its command until its reply, and how a task of the slow path waits for the node."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from riverbus.commands import Command, ScriptCall
from riverbus.core.delivery.replies import PendingReply
from riverbus.core.loop.cold_reads import Gate, waiting_for
from riverbus.core.loop.steps import Task
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.transaction import aborted
from riverbus.messages import ErrorReply

Answer = Callable[[Any], None]


class Job(msgspec.Struct, eq=False):
    """One script, or an EXEC with scripts among its commands."""

    commands: Sequence[Command]
    watched: Mapping[bytes, int] | None  # None: it is no EXEC
    pending: PendingReply
    size: int

    call: ScriptCall | None = None  # what the leader of `shard` is sent. None: it takes the slow path
    shard: int = 0
    source: bytes = b""
    awaited: tuple[bytes, ...] = ()  # see `ScriptCalls`

    fresh_shards: frozenset[int] = frozenset()  # a read index of these has passed that began after the job came
    conflicts: int = 0
    reserved: frozenset[bytes] = frozenset()  # by its conflicts

    def refused(self, error: ErrorReply) -> ErrorReply:
        """Returns the reply which says that nothing was done, for this reason."""
        return error if self.watched is None else aborted(error.text)


def awaiting(registry: Registry, begin: Callable[[Answer], object]) -> Task[Any]:
    """Calls `begin` with a callback, and returns what that is given.

    The task goes on in the run queue, and so never while an entry is being applied.
    """
    gate = Gate(is_closed=True)
    results: list[Any] = []

    def done(result: Any) -> None:
        results.append(result)
        gate.open()
        registry.ask_for_turn()

    begin(done)
    if not results:
        yield from waiting_for(gate)
    return results[0]
