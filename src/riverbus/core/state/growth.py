"""Estimates the memory that a batch will add, before it is in the log. The evictor makes that much room.

The estimates are on the high side. Unlike the bounds of write_bounds.py, they decide nothing on a replica, so a release
may change them. A script counts by its arguments. If it adds more and lacks room, it comes again as a transaction.
"""

from __future__ import annotations

from collections.abc import Iterable

from riverbus import commands, limits
from riverbus._native import Run, size_of
from riverbus.commands import FACTS
from riverbus.core.state.keys.key import COLLECTION_COST, ELEMENT_COST_MAX
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.operations import AnyCommand
from riverbus.core.state.streams.stream import COST_MAX
from riverbus.messages import XADD

_PACKED_FACTOR = 4  # a result in a table may take so many times the memory of its packed sources
_EXPANDING = frozenset(kind for kind, facts in FACTS.items() if facts.is_expanding)
_NOT_GROWING = {
    kind for kind, facts in FACTS.items() if facts.frees_space is True or facts.order is commands.Order.READ
}


def estimate_growth(space: Keyspace, operations: Iterable[AnyCommand]) -> int:
    """Returns by how many bytes these operations may reduce the room for keys."""
    return sum([_growth_of(space, operation) for operation in operations])


def _growth_of(space: Keyspace, operation: AnyCommand) -> int:
    kind = type(operation)
    if kind is Run:  # the history of channels gives way to keys
        return operation.body_bytes + ELEMENT_COST_MAX * operation.count if operation.kind == XADD else 0
    if kind is commands.Transaction:
        return estimate_growth(space, operation.commands)
    if kind is commands.ScriptCalls:
        return estimate_growth(space, operation.calls)
    if kind is commands.LongTransaction:
        return 0 if operation.frees_space else sum(map(_growth_of_part, operation.parts))
    if kind is commands.MemoryShare:
        return max(0, space.store.memory_max - int(operation.size))
    if kind is commands.RestoreValue or kind is commands.RestoreStream:
        return _growth_of_restore(space, operation)
    if kind in _NOT_GROWING or not isinstance(operation, tuple):
        return 0
    by_arguments = COLLECTION_COST + size_of(operation, ELEMENT_COST_MAX)
    return by_arguments + _expansion_of(space, operation) if kind in _EXPANDING else by_arguments


def _growth_of_restore(space: Keyspace, command: commands.RestoreValue | commands.RestoreStream) -> int:
    if isinstance(command, commands.RestoreValue):
        return command.memory
    of_entries = 0 if space.store.keeps_on_disk(command.key, True) else command.entry_memory
    return COST_MAX + len(command.key) + command.memory + of_entries


def _growth_of_part(part: bytes) -> int:
    """Estimates a part of a long transaction by its size, because decoding all parts would take too long."""
    commands_max = min(limits.STEP_WORK, len(part) // 16)
    return len(part) + commands_max * (COLLECTION_COST + ELEMENT_COST_MAX)


def _expansion_of(space: Keyspace, command: AnyCommand) -> int:
    """Returns what a command may add beyond its arguments: padding, or a copy of its sources."""
    keys = map(space.find_in_memory, commands.keys_of(command))
    stored = sum([key.memory for key in keys if key is not None])
    if type(command) is commands.SetRange:
        end = command.offset
    elif type(command) is commands.SetBits:
        end = max([access.offset for access in command.accesses]) // 8
    else:
        return stored * _PACKED_FACTOR if type(command) is commands.CombineStore else stored
    return max(0, end - stored) if end <= limits.VALUE_BYTES_MAX else 0
