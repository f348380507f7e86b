"""Lets a replica continue past a logged operation that cannot be applied because a history file is damaged.

The operation may have been acknowledged before a restart, so it must not be discarded. Instead, the replica *skips* the
operation and quarantines the keys and channels that the operation names. Reads of a quarantined name fail. A later
operation on a quarantined name is also skipped, and all of its names are quarantined in turn. The rest of the state is
the same as it would be without the damage.

A replica that has skipped writes takes no snapshots, so the writes remain in its log. They take effect when the file is
restored or the data is salvaged, and any other replica applies them normally.

If the index of expiry times is unreadable, expired streams in the on-disk catalog are not freed, but they are still
hidden from clients.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from zlib import crc32

from riverbus._native import Channel, HistoryDamaged, NotYet
from riverbus.commands import APART_PREFIX, Erase, FlushAll, FlushDatabase, Transaction, Unreadable
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.ports.results import AppliedEntry
from riverbus.core.state.entries import Batch, Entry, decode_entry
from riverbus.core.state.keys.keyspace import EXPIRE_STEPS
from riverbus.core.state.long_transactions import opened
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.operations import AnyCommand
from riverbus.core.state.probing import Reader, lists_keys, uses_of

# What a probe did not foresee, by entry and by position in a batch: the damage that applying it has met.
Failures = dict[int, dict[int, str]]

_IS_LOGGED = "; the command is in the log, and takes effect once the file is repaired"


@dataclass(eq=False)
class _FailingJob:
    damage: str
    bytes_done: int = 0

    def run(self) -> None: ...

    def cancel(self) -> None: ...

    def finish(self) -> None:
        raise HistoryDamaged(self.damage)


class Quarantine:
    """Skips the operations that meet damaged history, and makes reads of their names fail.

    The catalog keeps it once the state differs from other replicas.
    """

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self._space = machine.keyspace
        self.names: dict[bytes, str] = {}  # each with its damage, like the next three
        self._partitions: dict[int, str] = {}  # of those names
        self._everything = ""
        self._expiry = ""
        self._is_lifted = False

    @classmethod
    def of(cls, machine: StateMachine) -> Quarantine:
        known = machine.catalog.quarantine
        return known if isinstance(known, Quarantine) else cls(machine)

    @property
    def lacking(self) -> str:
        """A description of the disk damage that made this replica skip writes. Empty if it has skipped none."""
        return self._everything or next(iter(self.names.values()), "")

    @property
    def damage(self) -> str:
        """A description of the disk damage that made this replica skip writes or expiries. Empty if there is none."""
        return self.lacking or self._expiry

    # --- reads --------------------------------------------------------------------------------------------------------

    def check_scan(self) -> None:
        """Raises the error of a damaged read if writes were skipped, since a scan might then miss names."""
        if self.lacking and not self._is_lifted:
            raise self._error(self.lacking)

    def _damage_of(self, name: bytes) -> str:
        return self._everything or self.names.get(name.removeprefix(APART_PREFIX), "")

    def _guard_lookups(self) -> None:
        """Makes the lookups of the keyspace and the store fail for quarantined names.

        The store's guard shadows its method, so that a sound state pays no call for it.
        """
        store = self._space.store
        self._space.guard = self._check_name
        vars(store)["get"] = partial(self._look_up, store.get)

    def _check_name(self, name: bytes) -> None:
        """Raises the error of a damaged read if the name is quarantined."""
        if (damage := self._damage_of(name)) and not self._is_lifted:
            raise self._error(damage)

    def _look_up(self, get: Callable[[bytes], Channel | None], name: bytes) -> Channel | None:
        self._check_name(name)
        return get(name)

    def _error(self, damage: str) -> Exception:
        """Returns the exception for a read of a quarantined name.

        A read fails in the same steps as one that meets the damage itself (loop/cold_reads.py).
        """
        return HistoryDamaged(damage) if self._machine.store.volume.may_block else NotYet(_FailingJob(damage))

    @contextmanager
    def _lifted(self) -> Iterator[None]:
        self._is_lifted = True
        try:
            yield
        finally:
            self._is_lifted = False

    # --- writes -------------------------------------------------------------------------------------------------------

    def damage_for(self, ops: Sequence[AnyCommand], time_ms: int) -> list[str]:
        """Returns for each operation the damage that keeps it from being carried out, or "". It waits for the disk."""
        ops = list(map(opened, ops))
        reader = Reader(self._space, ops, time_ms)
        with self._lifted():
            return [self._quarantined(op) or reader.damage_for(op) for op in ops]

    def _quarantined(self, op: AnyCommand) -> str:
        """Returns the damage of a quarantined name that the operation depends on, or ""."""
        if not self.damage:
            return ""
        if lists_keys(op):
            return self.damage
        found = [self._damage_of(name) for name, _ in uses_of([op])]
        if type(op) is Transaction:  # the WATCH of a missing key depends on the deletions in its partition
            partitions = [crc32(name) % PARTITIONS for name, version in op.watched if not version % 2]
            found += [self._expiry or self._partitions.get(each, "") for each in partitions]
        return next(filter(None, found), "")

    def _expiry_damage(self, time_ms: int) -> str:
        """Loads the disk keys that have expired, and returns the damage that prevents it, or ""."""
        try:
            with self._lifted():
                if not self._expiry and self._space.disk_keys.next_due[0] <= time_ms:
                    self._space.disk_keys.load_due(time_ms, EXPIRE_STEPS)
        except HistoryDamaged as error:
            return str(error)
        return self._expiry

    def obstacle(self, entry: Entry, failures: dict[int, str]) -> str:
        """Returns the damage that keeps an entry from being applied as on other replicas, or ""."""
        time_ms = max(self._machine.time_ms, entry.time_ms)
        found = self.damage_for([op for batch in entry.batches for op in batch.ops], time_ms)
        return next(filter(None, [self.damage, *failures.values(), *found]), "") or self._expiry_damage(time_ms)

    def apply(
        self, index: int, entry: Entry, data: bytes, wants_events: bool, failures: dict[int, str]
    ) -> AppliedEntry:
        """Applies an entry, but skips the operations that meet damage. Raises like `StateMachine.apply`."""
        time_ms = max(self._machine.time_ms, entry.time_ms)
        self._expiry = failures.get(_end_of(entry)) or self._expiry_damage(time_ms)
        if self._expiry:
            self._space.disk_keys.pass_over_due()
        found = iter(self.damage_for([op for batch in entry.batches for op in batch.ops], time_ms))
        batches = []
        for batch in entry.batches:
            ops = [self._or_skipped(op, next(found) or failures.get(at, "")) for at, op in enumerate(batch.ops)]
            batches.append(Batch(batch.origin, batch.seq, ops))
        if self.damage:
            self._machine.catalog.quarantine = self
        with self._lifted():
            return self._machine.apply(index, data, wants_events, Entry(entry.time_ms, batches))

    def _or_skipped(self, op: AnyCommand, damage: str) -> AnyCommand:
        """Returns the operation if it can run. Otherwise it quarantines its names, and returns an `Unreadable`."""
        logged = op
        op = opened(op)
        if not (damage := damage or self._quarantined(op)):
            return logged
        names = [name.removeprefix(APART_PREFIX) for name, _ in uses_of([op])]
        had_any = bool(self.lacking)
        parts = op.commands if type(op) is Transaction else (op,)
        if any(type(each) in (Erase, FlushAll, FlushDatabase) for each in parts):
            self._everything = damage
        self.names |= dict.fromkeys(names, damage)
        self._partitions |= {crc32(name) % PARTITIONS: damage for name in names}
        if self.lacking and not had_any:
            self._guard_lookups()
        return Unreadable(damage + _IS_LOGGED)


def note_failure(failures: Failures, machine: StateMachine, index: int, error: HistoryDamaged) -> bool:
    """Records the operation at which damage has broken off an entry. False if it has failed at that point before."""
    known = failures.setdefault(index, {})
    position = machine.store.operation
    is_new = position not in known
    known[position] = str(error)
    return is_new


def replay(machine: StateMachine, index: int, data: bytes, failures: Failures) -> None:
    """Applies an entry to a state that nobody serves. Raises like `StateMachine.apply`."""
    if data and failures:
        Quarantine.of(machine).apply(index, decode_entry(data), data, False, failures.get(index, {}))
    else:
        machine.apply(index, data)


def _end_of(entry: Entry) -> int:
    """Returns the position after the last operation of an entry's last batch, which stands for its expiry of keys."""
    return len(entry.batches[-1].ops) if entry.batches else 0
