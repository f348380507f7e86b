"""Decides whether the next commands of a connection are sent to the leader as a sequence.

A **sequence** is a group of consecutive commands from one connection that run in order, as part of a single
log entry. core/handlers/scripting/ implements sequences.

A sequence costs more CPU than a batch of only plain writes or only reads, and its reads take space in the log. Commands
therefore form a sequence only if they would otherwise wait for each other, as a GET must wait for an earlier SET. The
decision is a heuristic based on the commands' types. A wrong decision costs time, but never changes a reply.

A transaction that reads keys always forms a sequence, even on its own, because queueing and planning the transaction
would cost more. If the transaction only reads, the sequence runs on the local replica and needs no log entry.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from riverbus import commands, limits
from riverbus.commands import (
    FACTS,
    LISTINGS,
    Command,
    Eval,
    Exec,
    Multi,
    Order,
    Publish,
    is_plain,
    may_block,
    names_keys,
)
from riverbus.core.sessions.work_window import WorkWindow
from riverbus.messages import XADD

# These need a shard's tables, or a channel apart from its stream. A draft has neither.
_NOT_ON_DRAFTS = (commands.PublishOnce, commands.PublishRun, commands.PublishRuns, commands.ChannelGroupCreate)
_LOGGED = {kind for kind, facts in FACTS.items() if facts.log is not None and facts.name and names_keys(kind)}
# A `RestoreKey` is unpacked before it is logged.
ON_KEYS = frozenset(_LOGGED - {*_NOT_ON_DRAFTS, commands.Erase} | {commands.RestoreKey})
KEY_READS = frozenset(kind for kind in ON_KEYS if FACTS[kind].order is Order.READ)
MAY_OPEN = ON_KEYS | {*LISTINGS, Eval, Multi}  # a sequence begins with one of these

# These use no key, and have a short reply. Their node runs them when the leader has answered the rest.
AT_NODE = frozenset(
    (
        commands.AclGenPass,
        commands.AclWhoAmI,
        commands.Answered,
        commands.ClientGetName,
        commands.ClientId,
        commands.ClientNoEvict,
        commands.ClientNoTouch,
        commands.ClientSetInfo,
        commands.ClientSetName,
        commands.ClusterKeySlot,
        commands.ConfigGet,
        commands.LastSave,
        commands.Ping,
        commands.PubsubNumpat,
        commands.PubsubNumsub,
        commands.ReadOnly,
        commands.Role,
        commands.Select,
        commands.Unwatch,
    )
)
_KEYLESS = AT_NODE | {commands.ClientCaching, commands.Time}
MAY_BLOCK = frozenset(kind for kind in ON_KEYS if hasattr(kind, "block_ms") or hasattr(kind, "timeout_ms"))
_POPS = frozenset((commands.PopFirst, commands.ListMove))  # a sequence can take these even if they may block
_BLOCKING_READS = MAY_BLOCK - _POPS

# The commands of one of these sets don't wait for each other.
_LIGHT_WRITES = frozenset(kind for kind in ON_KEYS if FACTS[kind].is_plain)
FREE = frozenset(kind for kind in _KEYLESS if FACTS[kind].order is Order.FREE)
_ONLY_WRITES = _LIGHT_WRITES | FREE
_ONLY_READS = KEY_READS | FREE | {*LISTINGS}
SHORT_TRANSACTIONS = _LIGHT_WRITES - {Publish} | {Multi, Exec}

_READ_AND_WRITE = {Order.READ, Order.WRITE}


class Sequencing(msgspec.Struct, gc=False):
    """What a connection has learned from its last sequence.

    A command that the leader sends back has cost a round trip in vain, and all behind it are sent again. So while that
    goes on, sequences get shorter, and more and more commands take their own ways between them.
    """

    count_max: int  # of the next sequence
    own_ways: int = 0  # so many commands at the head of the backlog open no sequence
    backoff: int = 0  # what `own_ways` was last set to

    # For the first script of the next sequence.
    slow_reason: str | None = None  # it takes the slow path
    sends_sources: bool = False  # also with EVALSHA
    awaited: tuple[bytes, ...] = ()  # see `ScriptCalls`

    def on_cut_short(self, answered: int) -> None:
        """Shortens the next sequence, because the leader has answered only so many commands of the last."""
        wanted = max(2 * answered, self.count_max // 4, limits.SEQUENCE_COMMANDS_MIN)
        self.count_max = min(wanted, limits.SEQUENCE_COMMANDS_MAX)

    def on_sent_back(self, answered: int, unanswered: int) -> None:
        """Lets the first unanswered command take its own way, and more of them if sequences go on gaining nothing."""
        has_gained = answered >= limits.SEQUENCE_GAIN_MIN
        wanted = 1 if has_gained else max(1, 2 * self.backoff)
        self.own_ways = self.backoff = min(wanted, unanswered)


def count_without_sequence(upcoming: Sequence[Command], window: WorkWindow) -> int:
    """Returns how many of a connection's next commands take their own ways. 0 if the first one opens a sequence."""
    kinds = set(map(type, upcoming))
    has_only_plain_writes = kinds <= _ONLY_WRITES and is_plain(upcoming[0])  # the first stands for the others
    if has_only_plain_writes or kinds <= _ONLY_READS or (Multi in kinds and kinds <= SHORT_TRANSACTIONS):
        return len(upcoming)
    flight = _ImaginedFlight(window)
    for count, command in enumerate(upcoming):
        if not flight.add(command):
            return count or 1
        if flight.has_wait or flight.has_reading_transaction:
            return 0
    return len(upcoming)


class _ImaginedFlight:
    """Applies the rows `work` and `order` of the start rule (pipeline.py) to commands that have not started."""

    def __init__(self, window: WorkWindow) -> None:
        self.has_wait = False
        self.has_reading_transaction = False  # a whole one, which reads keys
        self._window = window
        self._count = 0  # of the commands that may wait for others. A transaction is one
        self._has_exclusive = False  # one of those is in flight with no other
        self._is_queueing = False
        self._queued_orders: set[Order] = set()  # of the queued commands on keys
        self._orders: set[Order] = set()  # of the commands in flight
        self._work = 0

    def add(self, command: Command) -> bool:
        """Notes the next command, and whether it would wait. False if no sequence would take it."""
        kind = type(command)
        if kind is Exec:
            self._is_queueing = False
            self.has_reading_transaction = Order.READ in self._queued_orders
            return True
        if kind in MAY_OPEN:
            is_heavy = self._window.estimate(kind) > limits.UNMEASURED_WORK
            if is_heavy or (kind in _BLOCKING_READS and may_block(command)):
                return False
        elif kind not in _KEYLESS:
            return False

        if self._is_queueing:
            self._add_queued(command)
        elif kind not in FREE:
            self._add_started(command)
        if self._orders == _READ_AND_WRITE or (self._has_exclusive and self._count > 1):
            self.has_wait = True
        return True

    def _add_queued(self, command: Command) -> None:
        is_message = type(command) is Publish and command.kind != XADD
        if type(command) in ON_KEYS and not is_message:
            self._queued_orders.add(FACTS[type(command)].order)
        if is_plain(command) and type(command) is not Publish:
            self._add_write(command)
        else:
            self._has_exclusive = True

    def _add_started(self, command: Command) -> None:
        kind = type(command)
        self._count += 1
        if kind is Multi:
            self._is_queueing = True
        elif FACTS[kind].order is Order.READ:
            self._orders.add(Order.READ)
        elif kind in ON_KEYS and not (kind in _POPS and may_block(command)):
            self._add_write(command)
        else:
            self._has_exclusive = True

    def _add_write(self, command: Command) -> None:
        self._orders.add(Order.WRITE)
        if not is_plain(command):
            self.has_wait |= self._work >= limits.SESSION_INFLIGHT_WORK
            self._work += self._window.estimate(type(command))
