"""Estimates what keys take at the target, and finds those beyond Riverbus' limits.

The estimate follows from the values, since the source's own figure may be refused, and is for other data structures.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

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
    packed_element: int
    element: int


# A test holds both tables to what the servers report.
_AT_RIVERBUS = {
    STRING: Cost(200, 0, 0),
    HASH: Cost(340, 136, 136),
    SET: Cost(340, 136, 136),
    ZSET: Cost(340, 136, 136),
    LIST: Cost(340, 48, 48),
    STREAM: Cost(2000, 30, 30),
}
_AT_REDIS = {
    STRING: Cost(90, 0, 0),
    HASH: Cost(100, 5, 60),
    SET: Cost(200, 50, 50),
    ZSET: Cost(100, 10, 110),
    LIST: Cost(200, 3, 3),
    STREAM: Cost(700, 15, 15),
}
_PACKED_ELEMENTS_MAX = 128
_PACKED_ELEMENT_BYTES_MAX = 64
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
    size = key.length if key.type == STRING else pieces.size_of(key.value)
    if key.type != STRING and key.value is None:
        async for piece in pieces.read(holder, key):
            _check_values(arguments(key.type, piece), target)
            size += pieces.size_of(piece)
    is_packed = key.length <= _PACKED_ELEMENTS_MAX and size <= key.length * _PACKED_ELEMENT_BYTES_MAX
    return Need(cost.key + len(key.name) + size + key.length * (cost.packed_element if is_packed else cost.element))


async def _measure_stream(holder: Server, key: Key, target: Server, cost: Cost) -> Need:
    outline = await streams.read_outline(holder, key.name, target)
    groups = outline.groups.values()
    is_crowded = any(len(group.consumers) > CONSUMERS_PER_GROUP_MAX for group in groups)
    if target.is_riverbus and (is_crowded or len(groups) > GROUPS_PER_STREAM_MAX):
        limits = f"{GROUPS_PER_STREAM_MAX:,} groups with {CONSUMERS_PER_GROUP_MAX:,} consumers each"
        raise NotCopied(f"has more than Riverbus' limit of {limits}")
    memory = cost.key + len(key.name)
    memory += sum(_GROUP_COST + len(each.consumers) * _CONSUMER_COST + each.pending * _PENDING_COST for each in groups)
    size = key.length * cost.element
    async for window in streams.windows(holder, key.name, outline):
        for fields in window.entries.values():
            _check_values(fields, target)
            size += pieces.size_of(fields)
    return Need(memory, size) if target.is_riverbus else Need(memory + size)


def _check_values(values: Iterable[bytes], target: Server) -> None:
    if target.is_riverbus and max(map(len, values)) > VALUE_BYTES_MAX:
        raise NotCopied(_TOO_LARGE)


def free_memory(target: Server) -> int | None:
    """Returns the bytes that keys could still take at the start, or None if the server states no limit."""
    limit = int(target.facts.get("maxmemory", 0))
    return max(0, limit - int(target.facts.get("used_memory", 0))) if limit else None
