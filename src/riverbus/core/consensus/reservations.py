"""Holds back writes to contended keys until a script has committed, so that optimistic execution cannot starve.

A script that runs optimistically must be retried if its keys change before it commits, and on a busy key that could
happen forever. A conflicting script transaction therefore reserves its keys for the node that sent it. Every node sees
the reservation in the log, and *parks* its own writes and its gateways' batches for those keys.

The script is retried until the writes that were already in flight have drained. The owner's next transaction on a key
that does not conflict releases that key. A parked write waits only for the reservations that existed when it arrived,
so the write cannot starve either.

A script that has listed keys by pattern reserves the pattern, under a listing name (state/drafts/listing_stamps.py).
That holds back writes to all matching keys, including new keys. Publishes are not held back, because they create no
key.

A client that watches a contended key also reserves it (sessions/watch_turns.py). For these reservations the client's
node counts as a separate owner, so that the end of the client's attempt does not release a script's keys.

Reservations are advisory, and are not part of the replicated state. Scripts are atomic because of their version checks
(stamps) alone. A node that misses a reservation therefore does no harm, and a reservation whose owner has crashed
expires. Each further conflict renews a reservation.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Sequence
from functools import partial
from itertools import count
from math import inf
from typing import NamedTuple

from riverbus import limits
from riverbus._native import GlobIndex, Run
from riverbus.commands import (
    FACTS,
    Command,
    Order,
    OutboxPart,
    Publish,
    PublishOnce,
    PublishRun,
    ScriptCall,
    ScriptCalls,
    Transaction,
    split_name,
    stored_name,
    touched_by,
)
from riverbus.commands.transactions import WATCH_AWAITS, WATCH_RELEASES, WATCH_RESERVES
from riverbus.core.loop.timers import Timers
from riverbus.core.ports.results import BatchResult
from riverbus.core.ports.writes import Write
from riverbus.core.state.drafts.listing_stamps import is_listing_name, split_listing_name
from riverbus.messages import NULL_ARRAY, XADD

_PUBLISHES = (Run, Publish, PublishOnce, PublishRun, OutboxPart)
_ATTEMPTS = 4  # a reservation lasts for so many attempts like the one that has failed


class _Reservation(NamedTuple):
    number: int  # in log order
    name: bytes
    origin: int


class _Parked(NamedTuple):
    sender: Hashable | None
    go_on: Callable[[], None]
    ahead: set[_Reservation]


class _ReservedPatterns:
    """Finds the reserved listing names that cover a key."""

    def __init__(self) -> None:
        self._names: dict[bytes, dict[bytes, int]] = {}  # by pattern: its listing names, with their databases
        self._index: GlobIndex[dict[bytes, int]] = GlobIndex()

    def add(self, name: bytes) -> None:
        database, pattern = split_listing_name(name)
        self._names.setdefault(pattern, {})[name] = database
        self._index.add(pattern, self._names[pattern])

    def remove(self, name: bytes) -> None:
        _, pattern = split_listing_name(name)
        del self._names[pattern][name]
        if not self._names[pattern]:
            del self._names[pattern]
            self._index.remove(pattern)

    def covering(self, keys: Iterable[bytes]) -> list[bytes]:
        found: list[bytes] = []
        for database, key in map(split_name, keys) if self._names else ():
            for names in self._index.matching(key):
                found += [name for name, its_database in names.items() if its_database == database]
        return found


class Reservations:
    """Tracks which keys are reserved for scripts or WATCH, and holds back other writes to them.

    `submit` takes the writes that have waited, and `touch` asks for a turn.
    """

    def __init__(self, origin: int, timers: Timers, submit: Callable[[Write], None], touch: Callable[[], None]) -> None:
        self.is_active = False
        self._origin = origin
        self._timers = timers
        self._submit = submit
        self._touch = touch
        self._numbers = count()
        self._owners: dict[bytes, dict[int, _Reservation]] = {}  # by key and origin
        self._live: dict[_Reservation, float] = {}  # when each expires
        self._patterns = _ReservedPatterns()
        self._parked: list[_Parked] = []
        self._senders: set[Hashable] = set()  # who has a parked write, which its later ones must not overtake
        self._has_released = False

    def on_batch(self, batch: BatchResult, time_ms: int) -> None:
        """Reserves or releases keys, by the outcomes of the transactions in an applied batch."""
        for command, outcome in zip(batch.ops, batch.outcomes, strict=True):
            if type(command) is not Transaction or not command.stamps:
                continue
            signal = command.stamps[0][1]
            if signal in (WATCH_RESERVES, WATCH_RELEASES):
                self._on_stamps(_watcher_at(batch.origin), command, signal == WATCH_RESERVES, time_ms)
            elif signal != WATCH_AWAITS and (self.is_active or outcome is NULL_ARRAY):
                self._on_stamps(batch.origin, command, outcome is NULL_ARRAY, time_ms)

    def _on_stamps(self, origin: int, transaction: Transaction, is_conflict: bool, time_ms: int) -> None:
        """Reserves a transaction's stamped keys for `origin` after a conflict, and otherwise releases them."""
        attempt_s = (time_ms - (transaction.time_ms or time_ms)) / 1000
        lease_s = min(max(limits.SCRIPT_RESERVATION_S, _ATTEMPTS * attempt_s), limits.SCRIPT_RESERVATION_S_MAX)
        for name, _ in transaction.stamps:
            held = self._owners[name].get(origin) if name in self._owners else None
            if is_conflict:
                held = held or _Reservation(next(self._numbers), name, origin)
                if name not in self._owners and is_listing_name(name):
                    self._patterns.add(name)
                self._owners.setdefault(name, {})[origin] = held
                self._live[held] = self._timers.now + lease_s
                self.is_active = True
            elif held is not None:
                self._release(held)

    def _release(self, reservation: _Reservation) -> None:
        _, name, origin = reservation
        del self._live[reservation]
        del self._owners[name][origin]
        if not self._owners[name]:
            del self._owners[name]
            if is_listing_name(name):
                self._patterns.remove(name)
        self._has_released = True
        self._touch()

    def is_reserved(self, name: bytes) -> bool:
        return name in self._owners or bool(self._patterns.covering([name]))

    def parks(self, write: Write) -> bool:
        """Holds a write back if it has to wait for a reservation, and then returns True. It is submitted later."""
        sender = None if write.client is None else write.client.id or None  # 0 stands for several connections
        return self.delays(sender, write.commands, partial(self._submit, write))

    def delays(self, sender: Hashable | None, commands: Iterable[Command | Run], go_on: Callable[[], None]) -> bool:
        """True if the commands have to wait for a reservation; `go_on` is called when that ends.

        Those of one sender keep their order.
        """
        return self._park(_Parked(sender, go_on, {each for command in commands for each in self._ahead_of(command)}))

    def _park(self, write: _Parked) -> bool:
        """Adds a write to the parked ones if it has to wait, and returns whether it did.

        Between a release and the end of the turn every write waits, as it could overtake those that were freed.
        """
        if not write.ahead and not self._has_released and write.sender not in self._senders:
            return False
        self._parked.append(write)
        if write.sender is not None:
            self._senders.add(write.sender)
        return True

    def _ahead_of(self, command: Command | Run) -> Iterable[_Reservation]:
        """Returns the reservations that a command has to wait for."""
        if isinstance(command, Transaction):
            return self._ahead_of_transaction(command)
        return [each for name in self._names_of(command) for each in self._owners.get(name, {}).values()]

    def _names_of(self, command: Command | Run) -> Sequence[bytes]:
        """Returns the names that a command uses, and the reserved listing names that cover its keys."""
        names: Sequence[bytes]
        if isinstance(command, Run):
            names = [command.channel]
        elif isinstance(command, OutboxPart):
            names = [run.channel for run in command.runs]
        else:
            names = names_awaited_by(command) if isinstance(command, ScriptCalls) else touched_by(command)
        is_message = type(command) in _PUBLISHES and getattr(command, "kind", None) != XADD
        return names if is_message else [*names, *self._patterns.covering(names)]

    def _ahead_of_transaction(self, transaction: Transaction) -> Iterable[_Reservation]:
        """Returns the reservations of keys that a transaction has to wait for.

        If this node has reserved keys for it, only the earlier reservations count.
        """
        awaited = [name for name, stamp in transaction.stamps if stamp == WATCH_AWAITS]
        names = awaited or [name for each in transaction.commands for name in self._names_of(each)]
        queues = [self._owners[name] for name in names if name in self._owners]
        if not queues:
            return ()
        if transaction.ignores_memory and any(self._origin in queue for queue in queues):
            return ()  # the rest of an operation of several shards, whose logs may order the owners differently
        watched = awaited or [name for name, _ in transaction.watched]
        stamped = [] if awaited else [name for name, _ in transaction.stamps]
        own = [self._owners.get(name, {}).get(self._origin) for name in stamped]
        own += [self._owners.get(name, {}).get(_watcher_at(self._origin)) for name in watched]
        turn = min((each.number for each in own if each is not None), default=inf)
        return [each for queue in queues for each in queue.values() if each.number < turn]

    def end_turn(self) -> None:
        """Releases expired reservations, and lets the writes go on that no longer have to wait."""
        for expired in [each for each, expires_at in self._live.items() if expires_at <= self._timers.now]:
            self._release(expired)
        if not self._has_released:
            return
        parked, self._parked, self._senders = self._parked, [], set()
        self._has_released, self.is_active = False, bool(self._live)
        free = [each for each in parked if not self._park(each._replace(ahead=self._live.keys() & each.ahead))]
        for each in free:
            each.go_on()


def _watcher_at(origin: int) -> int:
    """Returns the owner of a node's reservations for WATCH. No origin is negative."""
    return ~origin


def names_awaited_by(scripts: ScriptCalls, with_reads: bool = False) -> list[bytes]:
    """Returns the names whose reservations a sequence waits for at its node, and perhaps those that it only reads.

    The leader checks the other names that its scripts use.
    """
    names = list(scripts.awaited)
    for step in scripts.calls:
        if type(step) is ScriptCall:
            database = scripts.database if step.database is None else step.database
            names += [stored_name(key, database) for key in step.keys]
        elif step is not None and (with_reads or FACTS[type(step)].order is Order.WRITE):
            names += touched_by(step)
    return names
