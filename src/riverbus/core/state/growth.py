"""Computes an upper bound on the memory that writes can add, from the arguments of the writes.

The leader needs to know whether a batch of writes fits in memory. The bound is a cheap test, because it does not depend
on the size of the stored values. If the bound cannot show that the batch fits, the leader measures the batch
(memory_needs.py).

These bounds never affect what a replica does, unlike the bounds in write_bounds.py. A release may therefore change them
without a new format version.
"""

from __future__ import annotations

from collections.abc import Iterable

from riverbus import commands
from riverbus._native import Run, size_of
from riverbus.commands import FACTS
from riverbus.core.model.rules import UNLIMITED
from riverbus.core.state.keys.key import COLLECTION_COST, ELEMENT_COST_MAX, StreamKey
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.operations import AnyCommand
from riverbus.core.state.streams.stream import COST_MAX
from riverbus.messages import XADD

_EXPANDING = frozenset(kind for kind, facts in FACTS.items() if facts.is_expanding)
_OF_MESSAGES = {Run, commands.Publish, commands.PublishOnce, commands.PublishRun, commands.XAdd, commands.StreamWrite}
_NOT_GROWING = {
    kind for kind, facts in FACTS.items() if facts.frees_space is True or facts.order is commands.Order.READ
}
# A sequence runs within the room that there is. A step that lacks room is sent back, and comes again as a write.
_NOT_GROWING.add(commands.ScriptCalls)
_NOT_GROWING.add(commands.OutboxPart)  # history gives way to keys, and a receipt is not charged


def growth_bound(space: Keyspace, operations: Iterable[AnyCommand]) -> int:
    """Returns the most room that these operations need. That is at least UNLIMITED if their arguments don't show it."""
    return sum([_bound_of(space, operation) for operation in operations])


def _bound_of(space: Keyspace, operation: AnyCommand) -> int:
    kind = type(operation)
    if kind in _NOT_GROWING:
        return 0
    if kind in _EXPANDING:
        return _bound_of_expanding(space, operation)
    if kind in _OF_MESSAGES:
        return _bound_of_messages(space, operation)
    if kind is commands.Transaction:
        return growth_bound(space, operation.commands)
    if kind is commands.LongTransaction:  # to decode it takes several turns
        return 0 if operation.frees_space else UNLIMITED
    if kind is commands.MemoryShare:
        return max(0, space.store.memory_max - int(operation.size))
    return _own_bytes(operation) if isinstance(operation, tuple) else 0


def _own_bytes(command: AnyCommand) -> int:
    return COLLECTION_COST + size_of(command, ELEMENT_COST_MAX)


def _bound_of_messages(space: Keyspace, operation: AnyCommand) -> int:
    """Bounds a publish or an append. History gives way to keys, so only the messages of a stream in memory count."""
    kind = type(operation)
    if kind in (commands.PublishOnce, commands.PublishRun):
        return COLLECTION_COST  # for what makes it idempotent
    if kind in (commands.XAdd, commands.StreamWrite):
        is_only_entry = kind is commands.XAdd and operation.producer is None  # its other options store nothing
        size = ELEMENT_COST_MAX + size_of(operation) if is_only_entry else _own_bytes(operation)
        return COST_MAX + _unless_on_disk(space, operation.key, size)
    if operation.kind != XADD:
        return 0
    size = operation.body_bytes + ELEMENT_COST_MAX * operation.count if kind is Run else _own_bytes(operation)
    return _unless_on_disk(space, operation.channel, COST_MAX + size)


def _unless_on_disk(space: Keyspace, stream: bytes, size: int) -> int:
    """Returns the size of a stream's messages, or 0 if they go to disk."""
    key = space.find_in_memory(stream)
    is_on_disk = key.is_on_disk if type(key) is StreamKey else space.store.keeps_on_disk(stream, True)
    return 0 if is_on_disk else size


def _bound_of_expanding(space: Keyspace, command: AnyCommand) -> int:
    """Bounds a command that may add more than its own bytes: padding, an unpacked value, or a copy of other keys."""
    if type(command) is commands.SetRange:
        return _own_bytes(command) + command.offset
    if type(command) is commands.SetBits:
        return _own_bytes(command) + max([access.offset for access in command.accesses], default=0) // 8
    if type(command) is commands.RestoreValue:
        return command.memory
    if type(command) is commands.RestoreStream:
        return COST_MAX + len(command.key) + command.memory + _unless_on_disk(space, command.key, command.entry_memory)
    return UNLIMITED
