"""Checks rule C34: eviction frees no more than necessary, so memory is still nearly full afterward.

An eviction may leave one eighth of the memory free, plus the size of one evicted key. Any additional free memory must
be accounted for by the next few entries that contain clients' writes. Both the growth of keys and the size of the
entries themselves count, because a replica requests memory for a write before it knows whether the write adds anything.
For the same reason, a replica requests memory for each new element of a collection as if it could not be packed.

The checker compares the sizes of all keys between entries, so it covers every command.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from riverbus._native import size_of
from riverbus.commands import FACTS, Evict, Transaction
from riverbus.core.ports.results import AppliedEntry
from riverbus.core.state.machine import StateMachine

_FREE_PART = 8
_ENTRIES_MAX = 3  # a leader that runs scripts may split the writes for which it has evicted
_OPERATION_BYTES = 500  # about what a new key takes beside its strings
_UNPACKED_BYTES = 64  # about what an unpacked element takes more than a packed one, for each of its strings


class EvictionChecker:
    """Follows the entries that one leader applies in one term. A deposed leader's writes may never come."""

    def __init__(self, machine: StateMachine) -> None:
        self._sizes = _key_sizes(machine)
        self._memory_max = machine.store.memory_max
        self._evicted_bytes = 0
        self._seen: dict[int, tuple[int, int]] = {}  # by index: the free memory, and `_evicted_bytes`
        self._unused_bytes = 0  # that the last eviction has freed for writes
        self._entries_left = 0
        self._note_free(machine)

    def fault_after(self, machine: StateMachine, applied: AppliedEntry) -> str | None:
        """Takes in the entry that was just applied. Returns a fault if an eviction has turned out to be too large."""
        before, self._sizes = self._sizes, _key_sizes(machine)
        operations = [operation for batch in applied.results for operation in batch.ops]
        if applied.evicted_keys:
            [eviction] = operations
            self._on_eviction(eviction, before, machine.store.memory_max - machine.store.memory_bytes)
        elif operations and type(operations[0]) is not Evict:
            growth = sum([max(0, size - before.get(name, 0)) for name, size in self._sizes.items()])
            own_bytes = applied.size_bytes + _OPERATION_BYTES * len(operations) + _unpacked_bytes(operations)
            given_up = max(0, self._memory_max - machine.store.memory_max)
            self._unused_bytes -= growth + own_bytes + given_up
            if any(batch.seq for batch in applied.results):  # the leader's own bookkeeping has sequence number 0
                self._entries_left -= 1
        self._note_free(machine)
        if self._entries_left > 0 or self._unused_bytes <= 0:
            return None
        unused, self._unused_bytes = self._unused_bytes, 0
        return f"{unused} of {self._memory_max} bytes were evicted in vain before entry {machine.applied_index}"

    def _on_eviction(self, eviction: Evict, sizes_before: dict[bytes, int], free_now: int) -> None:
        victims = [sizes_before.get(name, 0) for name in eviction.names if name not in self._sizes]
        self._evicted_bytes += sum(victims)
        if eviction.chosen_at in self._seen:  # the leader could not know what later entries would delete
            free_then, evicted_then = self._seen[eviction.chosen_at]
            # It did know about the writes that it had already proposed, which may have used the memory since.
            free = min(free_now, free_then + self._evicted_bytes - evicted_then)
            self._unused_bytes = free - self._memory_max // _FREE_PART - max(victims)
            self._entries_left = _ENTRIES_MAX

    def _note_free(self, machine: StateMachine) -> None:
        store = machine.store
        self._memory_max = store.memory_max
        self._seen[machine.applied_index] = store.memory_max - store.memory_bytes, self._evicted_bytes


def _unpacked_bytes(operations: Sequence[Any]) -> int:
    commands = [each for it in operations for each in (it.commands if type(it) is Transaction else [it])]
    writes = tuple(each for each in commands if type(each) in FACTS and FACTS[type(each)].changes_elements)
    return size_of(writes, _UNPACKED_BYTES) - size_of(writes, 0)


def _key_sizes(machine: StateMachine) -> dict[bytes, int]:
    partitions = filter(None, machine.keyspace.partitions)
    return {name: key.memory for partition in partitions for name, key in partition.items()}
