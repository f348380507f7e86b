"""Pops from the first existing key among several lists or sorted sets, and can undo such a pop.

These operations never block. core/handlers/pops.py implements the waiting for blocking pops.
"""

from __future__ import annotations

from riverbus.commands import PopFirst, PutBack, name_in_database
from riverbus.core.loop.steps import Steps, Task, drained
from riverbus.core.state.collections import lists, sorted_sets
from riverbus.core.state.collections.common import changed, create, for_changing
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import ListKey, SortedSetKey
from riverbus.costs import POPPED_PAIRS_PER_US
from riverbus.messages import NULL_ARRAY, OK, ErrorReply, Reply


def pop_first(space: BaseKeyspace, command: PopFirst) -> Reply:
    """Pops from the first of the keys that exists, and returns its name with the elements."""
    name = next((name for name in command.keys if space.take(name) is not None), None)
    if name is None:
        return NULL_ARRAY
    count = command.limit or 1
    is_single = command.limit is None
    if command.key_type == "zset":
        pairs = sorted_sets.pop(space, name, count, command.end == "max")
        if not isinstance(pairs, list):
            return pairs if isinstance(pairs, ErrorReply) else _long_reply(name, pairs)
        return [name_in_database(name), *pairs[0]] if is_single else [name_in_database(name), [*map(list, pairs)]]
    if not isinstance(key := for_changing(space, name, ListKey), ListKey):
        return key
    if isinstance(elements := lists.take(space, key, count, command.end == "left"), ErrorReply):
        return elements
    return [name_in_database(name), elements[0] if is_single else elements]


def _long_reply(name: bytes, popping: Task[sorted_sets.Scored]) -> Steps:
    pairs: list[Reply] = []
    for some in drained((yield from popping)):
        pairs += map(list, some)
        yield len(some) // POPPED_PAIRS_PER_US
    return [name_in_database(name), pairs]


def put_back(space: BaseKeyspace, command: PutBack) -> Reply:
    """Undoes a pop: puts its elements back into their list or sorted set.

    A member that was added again meanwhile keeps its new score.
    """
    kind = SortedSetKey if command.scores else ListKey
    if isinstance(key := for_changing(space, command.key, kind), ErrorReply):
        return key
    if key is None:
        key = create(space, command.key, kind)
        if command.expire_ms is not None:
            space.set_expiry(key, command.expire_ms)
    if isinstance(key, ListKey):
        key.items.push(command.values[::-1], command.end == "left")
    for member, score in zip(command.values, command.scores, strict=False):
        if member not in key.items:
            key.items.set(member, score)
    changed(space, key, "zadd" if command.scores else "lpush" if command.end == "left" else "rpush")
    return OK
