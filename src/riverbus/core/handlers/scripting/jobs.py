"""Defines `Job`, which represents a script from its command to its reply, and the callbacks of slow-path tasks."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Literal

from riverbus.commands import Command, Order
from riverbus.core.sessions.registry import Batched
from riverbus.core.sessions.transaction import aborted
from riverbus.messages import ErrorReply

Answer = Callable[[Any], None]
# Why a script takes the slow path. docs/reference/scripts.md explains each.
SlowReason = Literal[
    "read_only",
    "transaction",
    "shards",
    "large_arguments",
    "unknown_script",
    "user_deleted",
    "disk_full",
    "needs_node",
    "sent_back",
    "reserved_keys",
    "leader_busy",
]


class Job(Batched):
    """One script, or an EXEC with scripts among its commands. It has the slot of its reply."""

    order = Order.FREE  # its queue holds up the connection
    size = 0
    queued: Sequence[Command] = ()  # of an EXEC
    watched: Mapping[bytes, int] | None = None  # None: it is no EXEC
    is_muted = False  # by CLIENT REPLY
    fresh_shards: frozenset[int] = frozenset()  # a read index of these has passed that began after the job came
    conflicts = 0
    reserved: frozenset[bytes] = frozenset()  # by its conflicts
    listings: frozenset[bytes] = frozenset()  # the listing names of the attempts that have conflicted; it locks them

    @property
    def commands(self) -> Sequence[Command]:
        return self.queued or (self.command,)

    def count_as_slow(self, reason: SlowReason) -> None:
        """Counts why the job runs at this node."""
        self.session.registry.counters.slow_path_scripts[reason] += 1

    def refused(self, error: ErrorReply) -> ErrorReply:
        """Returns the reply which says that nothing was done, for this reason."""
        return error if self.watched is None else aborted(error.text)
