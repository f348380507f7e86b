"""Reads a stream in any of Redis's five RDB encodings, and encodes the nodes of a stream.

A part in brackets is present only if the RDB value type is at least the given number. A "raw id" is a message ID stored
as two big-endian u64 values.

    stream    := count, (string with a raw id, string with a node)*, length, last id,
                 [19: first id, highest deleted id, entries added], count, group*, [26: producers]
    group     := name, last id, [19: entries read], count, (raw id, time, deliveries)*, count, consumer*,
                 [27: count, raw id*]                                             the IDs that XNACK released
    consumer  := name, time seen, [21: time active], count, raw id*
    producers := duration, size, count, (name, count, (idempotent id, id)*)*, added, duplicates

A node is a listpack, in which each entry's ID is stored as the difference from the node's raw id:

    node      := live entries, deleted entries, count, field*, 0, entry*
    entry     := flags, ms, seq, (value* | count, (field, value)*), the number of these items
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from struct import Struct
from typing import TypeAlias

from riverbus import commands, limits
from riverbus.commands.fields import encode_fields
from riverbus.core.model.rdb.packed import Packed, as_string, encode_listpack, listpack_items, next_item
from riverbus.core.model.rdb.payloads import Damaged, PayloadReader, Unsupported, ValueType, encode_string, require
from riverbus.messages import ID_MIN, SEQ_MAX, MessageId

Records: TypeAlias = Iterator[commands.StreamRecord | int]  # a number is the cost of a step between two records

STREAM_VERSIONS = {  # the version of RDB that has brought each form
    ValueType.STREAM: 9,
    ValueType.STREAM_WITH_COUNTS: 10,
    ValueType.STREAM_WITH_ACTIVITY: 11,
    ValueType.STREAM_WITH_PRODUCERS: 13,
    ValueType.STREAM_WITH_NACKS: 14,
}
RAW_ID = Struct(">2Q")
TIME = Struct("<q")

_DELETED, _SAME_FIELDS = 1, 2  # the flags of an entry
_ENTRY_HEAD_ITEMS = 3
_ENTRY_US = 12
_FIELDS_MAX = limits.COSTLY_ARGS_MAX // 2  # XADD takes no more


def stream_records(form: ValueType, source: PayloadReader) -> Records:
    for _ in range(source.length()):
        base = yield from source.string()
        require(len(base) == RAW_ID.size, "a node must begin with an id")
        node = yield from source.string()
        yield from _entries(MessageId(*RAW_ID.unpack(base)), listpack_items(node))
    length = source.length()
    last_id = _id(source)
    if form >= ValueType.STREAM_WITH_COUNTS:
        _id(source)  # the first one, which the entries show
        yield commands.DumpedTotals(length, last_id, max_deleted=_id(source), added=source.length())
    else:
        yield commands.DumpedTotals(length, last_id, max_deleted=ID_MIN, added=length)
    for _ in range(source.length()):
        yield from _group(form, source)
    if form >= ValueType.STREAM_WITH_PRODUCERS:
        yield from _producers(source)


def _entries(base: MessageId, items: Iterator[Packed]) -> Records:
    """Yields the entries of a node that are not deleted."""
    live = _integer(items)
    deleted = _integer(items)
    names = _strings(items, _field_count(items))
    require(_integer(items) == 0, "the fields of a node must end in 0")
    yield limits.WORK_US + len(names)
    for _ in range(live + deleted):
        flags = _integer(items)
        ms = (base.ms + _integer(items)) & SEQ_MAX
        seq = (base.seq + _integer(items)) & SEQ_MAX
        if flags & _SAME_FIELDS:
            values = _strings(items, len(names))
            fields = [string for pair in zip(names, values, strict=True) for string in pair]
            item_count = len(values)
        else:
            fields = _strings(items, 2 * _field_count(items))
            item_count = 1 + len(fields)
        require(_integer(items) == _ENTRY_HEAD_ITEMS + item_count, "an entry must end in the number of its items")
        yield _ENTRY_US + len(fields)
        if not flags & _DELETED:
            live -= 1
            yield commands.DumpedEntry(MessageId(ms, seq), encode_fields(fields))
    require(live == 0 and next(items, None) is None, "a node must have its stated entries")


def _integer(items: Iterator[Packed]) -> int:
    item = next(items, None)
    if not isinstance(item, int):
        raise Damaged("a node must have its counts and ids as integers")
    return item


def _field_count(items: Iterator[Packed]) -> int:
    count = _integer(items)
    require(count > 0, "an entry must have a field")
    if count > _FIELDS_MAX:
        raise Unsupported(f"an entry must have at most {_FIELDS_MAX} fields, but one has {count}")
    return count


def _strings(items: Iterator[Packed], count: int) -> list[bytes]:
    return [as_string(next_item(items)) for _ in range(count)]


def _group(form: ValueType, source: PayloadReader) -> Records:
    name = yield from source.string()
    last_id = _id(source)
    entries_read = _as_signed(source.length()) if form >= ValueType.STREAM_WITH_COUNTS else None
    yield commands.DumpedGroup(name, last_id, entries_read)
    for _ in range(source.length()):
        yield commands.DumpedDelivery(_raw_id(source), source.signed(TIME.size), source.length())
    for _ in range(source.length()):
        yield from _consumer(form, source)
    if form >= ValueType.STREAM_WITH_NACKS:
        for _ in range(source.length()):
            yield commands.DumpedNacked(_raw_id(source))


def _consumer(form: ValueType, source: PayloadReader) -> Records:
    name = yield from source.string()
    seen_ms = source.signed(TIME.size)
    active_ms = source.signed(TIME.size) if form >= ValueType.STREAM_WITH_ACTIVITY else seen_ms
    yield commands.DumpedConsumer(name, seen_ms, None if active_ms == -1 else active_ms)
    for _ in range(source.length()):
        yield commands.DumpedHeld(_raw_id(source))


def _producers(source: PayloadReader) -> Records:
    yield commands.DumpedWindow(duration_s=source.length(), size=source.length())
    for _ in range(source.length()):
        producer = yield from source.string()
        yield limits.WORK_US  # it may have no id
        for _ in range(source.length()):
            idempotent_id = yield from source.string()
            yield commands.DumpedIdempotentId(producer, idempotent_id, _id(source))
    yield commands.DumpedWindowTotals(added=source.length(), duplicates=source.length())


def _id(source: PayloadReader) -> MessageId:
    return MessageId(source.length(), source.length())


def _raw_id(source: PayloadReader) -> MessageId:
    return MessageId(*RAW_ID.unpack(source.take(RAW_ID.size)))


def _as_signed(number: int) -> int:
    """Returns the signed integer that has the same lowest 64 bits."""
    return (number + 2**63) % 2**64 - 2**63


def encode_node(entries: Sequence[tuple[MessageId, list[bytes]]]) -> bytes:
    """Encodes entries, each with its alternating fields and values, as a node with its id."""
    base, first_fields = entries[0]
    names = first_fields[::2]
    items: list[Packed] = [len(entries), 0, len(names), *names, 0]
    for id_, fields in entries:
        has_same_fields = fields[::2] == names
        contents: Sequence[Packed] = fields[1::2] if has_same_fields else [len(fields) // 2, *fields]
        items.append(_SAME_FIELDS if has_same_fields else 0)
        items += [_as_signed(id_.ms - base.ms), _as_signed(id_.seq - base.seq)]
        items += [*contents, _ENTRY_HEAD_ITEMS + len(contents)]
    return encode_string(RAW_ID.pack(*base)) + encode_string(encode_listpack(items))
