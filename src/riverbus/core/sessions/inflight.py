"""Counts the unanswered commands of a connection or a transaction, and decides whether the next one may start.

Reads and writes of different names need not wait for each other: an application may share one connection among all
that it does at the same time.
"""

from __future__ import annotations

from collections.abc import Reversible
from itertools import takewhile

from riverbus._native import size_of
from riverbus.commands import Command, Order, touched_by
from riverbus.core.delivery.outbox import PendingReply
from riverbus.limits import SESSION_READS_PENDING_MAX

# An enum lookup takes as long as a call.
_FREE, _WRITE, _AFTER_WRITES, _READ = Order.FREE, Order.WRITE, Order.AFTER_WRITES, Order.READ


class InFlight:
    """Commands that have started and have no reply yet. Pipelined publishes count one by one in `commands`."""

    __slots__ = ("_line", "bytes", "commands", "names", "reads", "unnamed", "writes")

    def __init__(self, line: Reversible[PendingReply]) -> None:
        """`line` has their slots. Names are indexed only once reads and writes meet."""
        self._line = line
        self.reads = 0
        self.writes = 0
        self.names: dict[bytes, int] = {}  # keys and channels: how many writes of each, or below 0, how many reads
        self.unnamed = 0  # reads and writes that may be about any of them
        self.commands = 0
        self.bytes = 0

    def add(self, pending: PendingReply) -> None:
        if pending.order is _WRITE:
            self.writes += 1
        elif pending.order is _READ:
            self.reads += 1
        self.commands += pending.count
        self.bytes += pending.charge_bytes

    def add_unlisted(self, pending: PendingReply, names: list[bytes]) -> None:
        """A write that has its reply already, and so is in no line."""
        self.add(pending)
        pending.names = names
        self._count_names(pending, 1)

    def remove(self, pending: PendingReply) -> None:
        if pending.order is _WRITE:
            self.writes -= 1
        elif pending.order is _READ:
            self.reads -= 1
        self.commands -= pending.count
        self.bytes -= pending.charge_bytes
        if pending.names is not None:
            self._count_names(pending, -1)

    def _index(self, pending: PendingReply) -> None:
        each = [touched_by(command) for command in pending.writes or (pending.asked,) if command is not None]
        pending.names = [name for names in each for name in names] if all(each) else ()
        if not pending.is_filled:
            self._count_names(pending, 1)

    def _count_names(self, pending: PendingReply, more: int) -> None:
        if pending.order is not _READ and pending.order is not _WRITE:
            return
        if not pending.names:
            self.unnamed += more
        for name in pending.names or ():
            if held := self.names.pop(name, 0) + (more if pending.order is _WRITE else -more):
                self.names[name] = held

    def may_start(self, order: Order, names: tuple[bytes, ...] = ()) -> bool:
        """May a command start now? Without `names` it waits for all commands that its order names."""
        if order is _FREE:
            return True
        if order is _WRITE:
            return not self.reads or self._is_elsewhere(names, -1)
        if order is _AFTER_WRITES:
            return not self.writes
        if order is _READ:
            return self.reads < SESSION_READS_PENDING_MAX and (not self.writes or self._is_elsewhere(names, 1))
        return not self.commands and not self.writes

    def _is_elsewhere(self, names: tuple[bytes, ...], sign: int) -> bool:
        """Is no command of the other kind, which has this sign, about these names?"""
        for pending in takewhile(lambda each: each.names is None, reversed(self._line)):
            self._index(pending)
        return bool(names) and not self.unnamed and all(self.names.get(name, 0) * sign <= 0 for name in names)

    def invariants(self) -> None:
        assert min(self.reads, self.writes, self.commands, self.bytes) >= 0
        assert self.commands >= self.reads
        assert not self.bytes or self.writes
        assert 0 <= self.unnamed <= self.reads + self.writes
        assert bool(self.names) <= (self.reads + self.writes > self.unnamed)


def command_bytes(command: Command) -> int:
    """About how much memory a command that waits to be carried out holds."""
    return 256 + size_of(command, 32)
