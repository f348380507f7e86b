"""Measures how much free memory writes will need, so that the leader evicts no more keys than necessary.

The writes run on a draft, which is a copy-on-write working copy of the keyspace. The draft copies only strings and
collections. A stream write is estimated from its own size (growth.py), so measuring never reads from disk.

A write that would not fit even after evicting every evictable key counts as needing no memory, because the write will
be rejected anyway.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import compress
from types import GeneratorType
from typing import NamedTuple

from riverbus import commands, limits
from riverbus._native import NotYet
from riverbus.commands import LongTransaction, Transaction, touched_by
from riverbus.core.loop.cold_reads import without_blocking
from riverbus.core.model.rules import UNLIMITED
from riverbus.core.model.shortages import OUT_OF_MEMORY
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.state import long_transactions
from riverbus.core.state.admission import count_flush, flushed_memory
from riverbus.core.state.drafts.draft import Draft
from riverbus.core.state.drafts.store import COPY_EPOCH
from riverbus.core.state.execute import ON_VALUES, WRITES, has_conflict
from riverbus.core.state.growth import growth_bound
from riverbus.core.state.keys.key import ELEMENT_COST_MAX, CollectionKey, StreamKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.operations import AnyCommand
from riverbus.core.state.replies import LIMIT_ERRORS
from riverbus.core.state.work import NO_LOOKUPS, Lookups, pause, with_pauses
from riverbus.messages import ErrorReply

_VALUE_WRITES = ON_VALUES & WRITES.keys()
_HYPERLOGLOG_BYTES = 16 * limits.KIB  # sparse ones may merge into a dense one
_REPLACING = commands.SetString, commands.MSet


class Need(NamedTuple):
    """The room that some writes need, as long as the keys that they name stay as they are."""

    size: int
    operands: set[bytes]  # the names whose values they use. To evict one would change their result
    replaced: set[bytes]  # the names whose values they overwrite


def measure(space: Keyspace, operations: Sequence[AnyCommand], time_ms: int, spare: int) -> Lookups[Need]:
    """Returns what these operations need as the shard's next entry. No entry may be applied during its pauses.

    `spare` is the room that writes can take without any eviction. If they are sure to fit that, nothing is run.
    """
    units: list[Sequence[AnyCommand]] = []  # the commands of each are refused together
    bound = 0
    for operation in operations:
        parts = yield from _parts_of(operation)
        if any(_will_abort(space, part) for part in parts):
            continue
        units.append([command for part in parts for command in part.commands])
        for part in parts:
            bound += growth_bound(space, part.commands)
            if len(parts) > 1:
                yield NO_LOOKUPS
    if bound <= spare:
        return Need(bound, set(), set())

    draft = _MeasuringDraft(space, time_ms)
    for unit in units:
        yield from draft.borrow_values(unit)
    derived_count, own_bytes = divmod(bound, UNLIMITED)  # each command that derives a key from others counts UNLIMITED
    bound = own_bytes + derived_count * (own_bytes + draft.combined_bytes)
    if bound <= spare:
        return Need(bound, set(), set())
    for unit in units:
        yield from draft.run_whole(unit)
    return draft.need


def _parts_of(operation: AnyCommand) -> Lookups[list[Transaction]]:
    if type(operation) is LongTransaction:
        return (yield from long_transactions.decode(operation))
    return [operation if type(operation) is Transaction else Transaction((), (operation,))]


def _will_abort(space: Keyspace, transaction: Transaction) -> bool:
    """True if a key that the transaction watches is known to have changed."""
    if not transaction.watched:
        return False
    try:
        return without_blocking(space.store.volume, partial(has_conflict, space, transaction))
    except NotYet, OSError:
        return False


class _MeasuringDraft(Draft):
    """A draft that begins without room, and raises its limit whenever a write asks for more."""

    def __init__(self, space: Keyspace, time_ms: int) -> None:
        super().__init__(space)
        self.entry.time_ms = max(time_ms, space.entry.time_ms)
        self.counts_reads = False
        self.pause_at = limits.STEP_WORK
        self.freeable = flushed_memory(space)
        self.store.memory_max = self.store.explicit_bytes = self._bytes_before = space.store.explicit_bytes
        self._ceiling = space.store.memory_max  # with the evictable keys that are counted so far
        self._unflushed: set[int | None] = {None, *range(limits.DATABASES)}
        self.combined_bytes = _HYPERLOGLOG_BYTES  # at most, of one key with the contents of all copies
        self._operands: set[bytes] = set()
        self._replaced: set[bytes] = set()
        self._uncounted = _evictable_sizes(space, self._operands)

    @property
    def need(self) -> Need:
        return Need(self.store.memory_max - self._bytes_before, self._operands, self._replaced)

    def borrow_values(self, queued: Iterable[AnyCommand]) -> Lookups[None]:
        """Copies the strings and collections that these commands write or use for a write."""
        for command in queued:
            if type(command) not in _VALUE_WRITES:
                continue
            noted = self._replaced if type(command) in _REPLACING else self._operands
            for name in touched_by(command):
                noted.add(name)
                if name not in self.store.sources:
                    self._borrow_value(name)
                yield from self._count_step()
        self.store.explicit_bytes = self._bytes_before  # that includes the originals

    def run_whole(self, queued: Iterable[AnyCommand]) -> Lookups[None]:
        """Runs the commands of one operation. If one of them is refused, none of them counts."""
        store = self.store
        before = store.memory_max, store.explicit_bytes
        self.work_max = self.work + limits.TRANSACTION_WORK_MAX
        for command in queued:
            is_admitted = yield from self._run_one(command)
            if not is_admitted or self.work > self.work_max:
                store.memory_max, store.explicit_bytes = before
                return
            yield from self._count_step()

    def _count_step(self) -> Lookups[None]:
        self.work += 1
        if self.work >= self.pause_at:
            yield pause(self)

    def _borrow_value(self, name: bytes) -> None:
        real = self._real
        self.store.sources[name] = real.store
        key = real.find_in_memory(name)
        if key is None or type(key) is StreamKey or real.store.flush_of(key):
            return
        copy = key.frozen()
        copy.epoch = COPY_EPOCH
        self.add(copy, is_new=False)
        element_count = len(key.items) if isinstance(key, CollectionKey) else 0
        self.combined_bytes += key.memory + ELEMENT_COST_MAX * element_count

    def _run_one(self, command: AnyCommand) -> Lookups[bool]:
        """Runs a write to values, or charges any other command with its bound. False if it is refused."""
        if type(command) not in _VALUE_WRITES:
            return self._charge(growth_bound(self._real, [command]))
        if isinstance(command, commands.FlushAll | commands.FlushDatabase) and self._unflushed:
            count_flush(self._real, self, command, self._unflushed)
        outcome = WRITES[type(command)](self, command)
        if type(outcome) is GeneratorType:
            outcome = yield from with_pauses(self, outcome, self.work_max)
        is_refused = type(outcome) is ErrorReply and (outcome == OUT_OF_MEMORY or outcome in LIMIT_ERRORS)
        return not is_refused

    def _charge(self, memory: int) -> bool:
        fits = self._reclaim(memory)
        if fits:
            self.store.explicit_bytes += memory
        return fits

    def _reclaim(self, memory: int) -> bool:
        """Raises the limit until so much more memory fits. False if no eviction could free that much."""
        store = self.store
        if memory > self._real.store.memory_max:
            return False
        if memory <= 0 or super()._reclaim(memory):
            return True
        while store.explicit_bytes + memory > self._ceiling:
            evictable = next(self._uncounted, None)
            if evictable is None:
                return False
            self._ceiling += evictable
        store.memory_max = max(store.memory_max, store.explicit_bytes + memory)
        return True


def _evictable_sizes(space: Keyspace, operands: set[bytes]) -> Iterator[int]:
    """Yields the memory of each key that could be evicted for writes with these operands.

    As a method, it would form a reference cycle with the draft, which a node may never collect (runtime/collector.py).
    """
    assert space.evictable is not None
    for number in compress(range(PARTITIONS), space.evictable.names):
        for key in space.evictable_in(number):
            if key.name not in operands:
                yield key.memory
