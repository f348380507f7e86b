"""Decodes the value in a key's DUMP payload into a sequence of items (commands/dumps.py), for any RDB encoding.

This module validates only the encoding. core/state/dumps/building.py checks that the items form a valid value.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import partial
from struct import Struct
from typing import Literal, TypeAlias

from riverbus.commands import DumpedItem, ValueKind
from riverbus.core.model.rdb.packed import Packed, as_string, intset_items, listpack_items, next_item, ziplist_items
from riverbus.core.model.rdb.payloads import PayloadReader, Unsupported, ValueType, require
from riverbus.core.model.rdb.streams import STREAM_VERSIONS, stream_records
from riverbus.limits import SCORE_BYTES_MAX, WORK_US

Items: TypeAlias = Iterator[DumpedItem | int]  # a number is the cost of a step between two items
Kind: TypeAlias = ValueKind | Literal["stream"]
_Unpack: TypeAlias = Callable[[bytes], Iterator[Packed]]

SCORE = Struct("<d")
_SCORE_TEXT = re.compile(rb"[+-]?(inf|\d+(\.\d*)?(e[+-]?\d+)?)")
_PLAIN_NODE, _PACKED_NODE = 1, 2
_VALKEY_VERSION_MIN = 80  # from here on, only the types of Redis 7.2 mean the same in both
_FIELD_TTLS = "the fields of a hash must have no TTLs: remove them with HPERSIST"
_OF_MODULE = "it must be a string, list, set, hash, sorted set or stream, but it belongs to a module"
_REFUSALS = dict.fromkeys((6, 7), _OF_MODULE) | dict.fromkeys((22, 23, 24), _FIELD_TTLS)


def value_in(source: PayloadReader) -> tuple[Kind, Items]:
    """Returns the type of a payload's value, and its items. These raise Damaged, TooLarge and Unsupported, too."""
    code = source.byte()
    is_only_of_valkey = source.version >= _VALKEY_VERSION_MIN and code > ValueType.STREAM_WITH_ACTIVITY
    if code not in _READERS or is_only_of_valkey:
        unknown = f"it must have a known encoding, but it has type {code} of RDB version {source.version}"
        raise Unsupported(_REFUSALS.get(code, unknown))
    kind, read = _READERS[code]
    return kind, _to_the_end(source, read(source))


def _to_the_end(source: PayloadReader, items: Items) -> Items:
    yield from items
    require(source.at == source.end, "nothing must follow the value")


def _string(source: PayloadReader) -> Items:
    string = yield from source.string()
    yield string


def _strings(source: PayloadReader) -> Items:
    for _ in range(source.length()):
        yield from _string(source)


def _fields(source: PayloadReader) -> Items:
    for _ in range(source.length()):
        name = yield from source.string()
        value = yield from source.string()
        yield name, value


def _scored(source: PayloadReader) -> Items:
    for _ in range(source.length()):
        name = yield from source.string()
        [score] = SCORE.unpack(source.take(SCORE.size))
        yield name, score


def _packed_strings(unpack: _Unpack, source: PayloadReader) -> Items:
    container = yield from source.string()
    yield WORK_US  # it may have no item
    yield from map(as_string, unpack(container))


def _packed_pairs(unpack: _Unpack, convert: Callable[[Packed], bytes | float], source: PayloadReader) -> Items:
    items = unpack((yield from source.string()))
    for name in items:
        yield as_string(name), convert(next_item(items))


def _as_score(item: Packed) -> float:
    is_number = isinstance(item, int) or (len(item) <= SCORE_BYTES_MAX and _SCORE_TEXT.fullmatch(item))
    require(is_number, "a score must be a number")
    return float(item)


def _fields_with_ttls(source: PayloadReader) -> Items:
    """Reads a hash whose fields once had TTLs. Redis keeps this encoding after HPERSIST."""
    source.take(8)  # the earliest deadline
    items = listpack_items((yield from source.string()))
    for name in items:
        yield as_string(name), as_string(next_item(items))
        if next_item(items) != 0:
            raise Unsupported(_FIELD_TTLS)


def _list_of_ziplists(source: PayloadReader) -> Items:
    for _ in range(source.length()):
        yield from _packed_strings(ziplist_items, source)


def _list_of_listpacks(source: PayloadReader) -> Items:
    for _ in range(source.length()):
        form = source.length()
        require(form in (_PLAIN_NODE, _PACKED_NODE), "a node of a list must have a known form")
        yield from _string(source) if form == _PLAIN_NODE else _packed_strings(listpack_items, source)


_READERS: dict[int, tuple[Kind, Callable[[PayloadReader], Items]]] = {
    ValueType.STRING: ("string", _string),
    ValueType.LIST: ("list", _strings),
    ValueType.LIST_ZIPLIST: ("list", partial(_packed_strings, ziplist_items)),
    ValueType.LIST_OF_ZIPLISTS: ("list", _list_of_ziplists),
    ValueType.LIST_OF_LISTPACKS: ("list", _list_of_listpacks),
    ValueType.SET: ("set", _strings),
    ValueType.SET_INTSET: ("set", partial(_packed_strings, intset_items)),
    ValueType.SET_LISTPACK: ("set", partial(_packed_strings, listpack_items)),
    ValueType.HASH: ("hash", _fields),
    ValueType.HASH_ZIPLIST: ("hash", partial(_packed_pairs, ziplist_items, as_string)),
    ValueType.HASH_LISTPACK: ("hash", partial(_packed_pairs, listpack_items, as_string)),
    ValueType.HASH_LISTPACK_WITH_TTLS: ("hash", _fields_with_ttls),
    ValueType.ZSET: ("zset", _scored),
    ValueType.ZSET_ZIPLIST: ("zset", partial(_packed_pairs, ziplist_items, _as_score)),
    ValueType.ZSET_LISTPACK: ("zset", partial(_packed_pairs, listpack_items, _as_score)),
    **{form: ("stream", partial(stream_records, form)) for form in STREAM_VERSIONS},
}
