"""Estimates what keys take at the target, and finds those beyond Riverbus' limits.

The estimate follows from the values, since the source's own figure may be refused, and is for other data structures.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from typing import Any, NamedTuple

from riverbus.copying import pieces, streams
from riverbus.copying.keys import HASH, LIST, SET, STREAM, STRING, ZSET, Key, NotCopied, arguments
from riverbus.copying.server import Server
from riverbus.limits import (
    CHANNEL_BYTES_MAX,
    COLLECTION_ELEMENTS_MAX,
    CONSUMERS_PER_GROUP_MAX,
    GROUPS_PER_STREAM_MAX,
    VALUE_BYTES_MAX,
)
from riverbus.units import format_bytes


class Cost(NamedTuple):
    """The bytes that a server needs beside names and values."""

    key: int
    element: int = 0
    tree: int = 0  # of a collection that is not packed
    packed_length_max: int = 0
    packed_element: int = 0


# These are the charges of core/state and of the crate. A test holds them to MEMORY USAGE.
_AT_RIVERBUS = {
    STRING: Cost(200),
    HASH: Cost(340, 88, tree=512, packed_length_max=512, packed_element=2),
    SET: Cost(340, 88, tree=512, packed_length_max=128, packed_element=2),
    ZSET: Cost(340, 144, tree=1024, packed_length_max=128, packed_element=10),
    LIST: Cost(340, 48, tree=1024, packed_length_max=3, packed_element=48),
    STREAM: Cost(1600, 40),
}
# These are rough, since they depend on the version and the allocator.
_AT_REDIS = {
    STRING: Cost(90),
    HASH: Cost(100, 60, tree=100, packed_length_max=512, packed_element=5),
    SET: Cost(200, 50),
    ZSET: Cost(100, 110, tree=800, packed_length_max=128, packed_element=10),
    LIST: Cost(200, 3),
    STREAM: Cost(700, 15),
}
_PACKED_STRING_BYTES_MAX = 64
_GROUP_COST, _CONSUMER_COST, _PENDING_COST = 500, 250, 40
_TOO_LARGE = f"has a value above Riverbus' limit of {format_bytes(VALUE_BYTES_MAX)}"


class Need(NamedTuple):
    memory: int
    disk: int = 0


def excess(key: Key) -> str:
    """Says which of Riverbus' limits a key's name or length passes, if any."""
    if len(key.name) > CHANNEL_BYTES_MAX:
        return f"has a name above Riverbus' limit of {format_bytes(CHANNEL_BYTES_MAX)}"
    if key.type == STRING:
        return _TOO_LARGE if key.length > VALUE_BYTES_MAX else ""
    if key.type != STREAM and key.length > COLLECTION_ELEMENTS_MAX:
        return f"has more elements than Riverbus' limit of {COLLECTION_ELEMENTS_MAX:,}"
    return ""


async def measure(holder: Server, key: Key, target: Server) -> Need:
    """Estimates what a key of `holder` takes at the target. Raises NotCopied or Refused."""
    cost = (_AT_RIVERBUS if target.is_riverbus else _AT_REDIS)[key.type]
    if key.type == STREAM:
        return await _measure_stream(holder, key, target, cost)
    memory = cost.key + len(key.name)
    if key.type == STRING:
        return Need(memory + key.length)
    longest = 0
    async for piece in pieces.read(holder, key) if key.value is None else _whole(key):
        longest = max(longest, _longest(arguments(key.type, piece), target))
        memory += pieces.size_of(piece)
    has_short_strings = longest <= _PACKED_STRING_BYTES_MAX or key.type == LIST
    if has_short_strings and key.length <= cost.packed_length_max:
        return Need(memory + key.length * cost.packed_element)
    return Need(memory + cost.tree + key.length * cost.element)


async def _whole(key: Key) -> AsyncIterator[Any]:
    yield key.value


async def _measure_stream(holder: Server, key: Key, target: Server, cost: Cost) -> Need:
    outline = await streams.read_outline(holder, key.name, target)
    groups = outline.groups.values()
    is_crowded = any(len(group.consumers) > CONSUMERS_PER_GROUP_MAX for group in groups)
    if target.is_riverbus and (is_crowded or len(groups) > GROUPS_PER_STREAM_MAX):
        limits = f"{GROUPS_PER_STREAM_MAX:,} groups with {CONSUMERS_PER_GROUP_MAX:,} consumers each"
        raise NotCopied(f"has more than Riverbus' limit of {limits}: delete some at the source")
    memory = cost.key + len(key.name)
    memory += sum(_GROUP_COST + len(each.consumers) * _CONSUMER_COST + each.pending * _PENDING_COST for each in groups)
    size = key.length * cost.element
    async for window in streams.windows(holder, key.name, outline):
        for fields in window.entries.values():
            _longest(fields, target)
            size += pieces.size_of(fields)
    has_disk = target.is_riverbus and target.facts.get("stored_bytes_max") != "0"
    return Need(memory, size) if has_disk else Need(memory + size)


def _longest(values: Iterable[bytes], target: Server) -> int:
    """Returns the length of the longest value. Raises NotCopied if the target can't take it."""
    longest = max(map(len, values))
    if target.is_riverbus and longest > VALUE_BYTES_MAX:
        raise NotCopied(_TOO_LARGE)
    return longest


def free_bytes(target: Server, used_field: str, limit_field: str) -> int | None:
    """Returns what was left of a budget of INFO at the start, or None if the server states no limit."""
    limit = int(target.facts.get(limit_field, 0))
    return max(0, limit - int(target.facts.get(used_field, 0))) if limit else None
