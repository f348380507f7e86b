"""Validates the payload of a client's RESTORE and converts it into a command for the log, without using any state.

A small payload can claim a huge length or decompress to a huge value. The value is therefore measured while it is read,
and each item counts as the size of its strings plus a fixed overhead. Memory use stays proportional to the caller's
limit, regardless of what the payload claims or how well it is compressed.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from msgspec import ValidationError
from msgspec.msgpack import encode

from riverbus import commands, limits
from riverbus.commands import DumpedItem, RestoreKey, RestoreStream, RestoreValue
from riverbus.core.loop.steps import Task
from riverbus.core.model.rdb.payloads import WRONG_CHECKSUM, Damaged, TooLarge, Unsupported, WrongChecksum, reader_of
from riverbus.core.model.rdb.values import Items, value_in
from riverbus.core.state.dumps.building import Builder, StreamBuilder, value_builder
from riverbus.core.state.keys.key import CollectionKey, Key
from riverbus.core.state.replies import BAD_DATA_FORMAT
from riverbus.messages import ErrorReply

_ITEM_US = 3


class Unpacked(NamedTuple):
    """The command for the log or the error for the client, and the size that its value counts."""

    result: RestoreValue | RestoreStream | ErrorReply
    size: int = 0


def unpack(command: RestoreKey, bytes_max: int) -> Task[Unpacked | None]:
    """Reads and checks the payload of a RESTORE. Returns None as soon as its value counts more than `bytes_max`."""
    try:
        return (yield from _unpack(command, bytes_max))
    except TooLarge:
        return None
    except WrongChecksum:
        return Unpacked(WRONG_CHECKSUM)
    except Unsupported as reason:
        return Unpacked(ErrorReply(f"ERR Riverbus cannot restore this value: {reason}"))
    except Damaged, ValidationError:
        return Unpacked(BAD_DATA_FORMAT)


def _unpack(command: RestoreKey, bytes_max: int) -> Task[Unpacked]:
    name, payload, terms = command
    kind, items = value_in((yield from reader_of(payload, bytes_max)))
    if kind == "stream":
        stream = StreamBuilder(name, now_ms=0)
        parts, size = yield from _build(stream, items, bytes_max)
        return Unpacked(RestoreStream(name, parts, terms, stream.key.memory, stream.channel.memory()), size)
    value = value_builder(name, kind)
    try:
        parts, size = yield from _build(value, items, bytes_max)
    except ValueError:
        yield from _free(value.key)
        raise
    memory = value.key.memory
    yield from _free(value.key)
    return Unpacked(RestoreValue(name, kind, parts, terms, memory), size)


def _build(builder: Builder, items: Items, bytes_max: int) -> Task[tuple[tuple[bytes, ...], int]]:
    """Gives the items to the builder as parts, and returns these with the size that they count."""
    parts = []
    size = 0
    for step in _in_parts(items):
        if isinstance(step, int):
            yield step
            continue
        some, part_size = step
        size += part_size
        if size > bytes_max:
            raise TooLarge
        yield _ITEM_US * len(some)
        parts.append(encode(some))
        yield builder.add(parts[-1])
    builder.finish()
    return tuple(parts), size


def _free(key: Key) -> Task[None]:
    """Frees most of a collection, in steps. After a million elements at once, the next large allocation stalls."""
    while isinstance(key, CollectionKey) and len(key.items) > limits.CHUNK_ELEMENTS:
        key.items.remove_slice(0, limits.CHUNK_ELEMENTS)
        yield _ITEM_US * limits.CHUNK_ELEMENTS


def _in_parts(items: Items) -> Iterator[tuple[list[DumpedItem], int] | int]:
    """Yields the items of each part, with the size that they count. It passes costs on."""
    some: list[DumpedItem] = []
    size = 0
    for item in items:
        if isinstance(item, int):
            yield item
            continue
        some.append(item)
        size += _counted_size(item)
        if size >= limits.RESTORE_PART_BYTES:
            yield some, size
            some = []
            size = 0
    if some:
        yield some, size


def _counted_size(item: DumpedItem | float) -> int:
    """Returns the size that an item counts. Raises Unsupported if one of its strings is too long."""
    if type(item) is bytes:  # cheaper than a class pattern
        return limits.RESTORE_ELEMENT_BYTES + _length(item, limits.VALUE_BYTES_MAX, "a string")
    match item:
        case (name, value):
            return _counted_size(name) + _counted_size(value)
        case float():
            return limits.RESTORE_ELEMENT_BYTES
        case commands.DumpedEntry():
            return limits.RESTORE_ELEMENT_BYTES + _length(item.body, limits.FIELDS_BYTES_MAX, "an entry")
        case commands.DumpedGroup() | commands.DumpedConsumer():
            return _name_size(item.name)
        case commands.DumpedIdempotentId():
            return _name_size(item.producer) + _name_size(item.idempotent_id)
        case _:
            return 2 * limits.RESTORE_ELEMENT_BYTES


def _name_size(name: bytes) -> int:
    return limits.RESTORE_NAME_BYTES + _length(name, limits.CHANNEL_BYTES_MAX, "a name")


def _length(string: bytes, most: int, what: str) -> int:
    if len(string) > most:
        raise Unsupported(f"{what} must have at most {most} bytes, but one has {len(string)}")
    return len(string)
