"""Counts the unanswered commands of a connection or a transaction, and decides whether the next one may start.

Reads and writes of different names need not wait for each other: an application may share one connection among all
that it does at the same time.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from riverbus._native import Ids
from riverbus.commands import Command, Order, Publish, XAdd, touched_by
from riverbus.limits import SESSION_READS_PENDING_MAX

if TYPE_CHECKING:
    from riverbus.core.delivery.outbox import PendingReply

# To look a member of an enum up takes as long as a call.
_FREE, _WRITE, _AFTER_WRITES, _READ = Order.FREE, Order.WRITE, Order.AFTER_WRITES, Order.READ


class InFlight:
    """Commands that have started and have no reply yet. Pipelined publishes count one by one in `commands`."""

    __slots__ = ("bytes", "commands", "early", "names", "reads", "unnamed", "writes")

    def __init__(self) -> None:
        self.reads = 0
        self.writes = 0
        self.names: dict[bytes, int] = {}  # keys and channels: how many writes of each, or below 0, how many reads
        self.unnamed = 0  # reads and writes that may be about any of them
        self.early = 0  # how many of `writes` are answered, but not known to be in the log
        self.commands = 0
        self.bytes = 0

    def add(self, pending: PendingReply) -> None:
        if pending.order is _READ or pending.order is _WRITE:
            if not pending.names and pending.asked is not None:
                pending.names = touched_by(pending.asked)
            self._hold(pending, 1)
        self.commands += pending.count
        self.bytes += pending.charge_bytes

    def remove(self, pending: PendingReply) -> None:
        if pending.order is _READ or pending.order is _WRITE:
            self._hold(pending, -1)
        self.commands -= pending.count
        self.bytes -= pending.charge_bytes

    def _hold(self, pending: PendingReply, more: int) -> None:
        if not pending.names:
            self.unnamed += more
        if pending.order is _WRITE:
            self.writes += more
        else:
            self.reads += more
            more = -more
        for name in pending.names:
            if held := self.names.get(name, 0) + more:
                self.names[name] = held
            else:
                del self.names[name]

    def answer_early(self, pending: PendingReply) -> None:
        """The command has its reply, but still counts as a write until `settle`."""
        self.early += 1
        self.commands -= pending.count

    def settle(self, pending: PendingReply) -> None:
        self.early -= 1
        self._hold(pending, -1)
        self.bytes -= pending.charge_bytes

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
        return bool(names) and not self.unnamed and all(self.names.get(name, 0) * sign <= 0 for name in names)

    def invariants(self) -> None:
        assert min(self.reads, self.writes, self.early, self.commands, self.bytes) >= 0
        assert self.commands + self.early >= self.reads + self.writes
        assert not self.bytes or self.writes
        assert 0 <= self.unnamed <= self.reads + self.writes
        assert bool(self.names) <= (self.reads + self.writes > self.unnamed)


def command_bytes(command: Command) -> int:
    """About how much memory a command that waits to be carried out holds."""
    size = 256
    if type(command) is Publish:  # these two wait by the thousand
        return size + len(command.channel) + sum(map(len, command.payloads)) + 32 * len(command.payloads)
    if type(command) is XAdd and command.producer is None:
        return 2 * size + len(command.key) + len(command.body)
    for field in command:
        if isinstance(field, bytes):
            size += len(field)
        elif isinstance(field, tuple | list):
            size += sum(len(item) + 32 if isinstance(item, bytes) else 32 for item in field)
        elif isinstance(field, Ids):
            size += 32 * len(field)
    return size
