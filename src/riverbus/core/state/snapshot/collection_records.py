"""The records of a hash, set, sorted set or list in a snapshot: COLLECTION, ELEMENTS+.

ELEMENTS is a msgpack array of bounded size: a list's values, or else alternating names and values.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

import msgspec

from riverbus._native import Deque, Table
from riverbus.core.state.collections.reading import chunks_of
from riverbus.core.state.keys.key import CollectionKey, HashKey, ListKey, SetKey, SortedSetKey
from riverbus.core.state.snapshot.pusher_records import Record

COLLECTION, ELEMENTS = 60, 61
_KINDS = {kind.type_name: kind for kind in (HashKey, SetKey, SortedSetKey, ListKey)}


class _Collection(NamedTuple):
    name: bytes
    version: int
    expire_ms: int
    type_name: str
    encoding: str
    length: int
    digest: int


_decode_collection = msgspec.msgpack.Decoder(_Collection).decode
_decode_elements = msgspec.msgpack.Decoder(tuple[bytes | float, ...]).decode


def _head_of(key: CollectionKey) -> _Collection:
    items = key.items
    return _Collection(key.name, key.version, key.expire_ms, key.type_name, items.encoding, len(items), items.digest)


def records_of_collection(key: CollectionKey) -> Iterator[Record]:
    yield COLLECTION, msgspec.msgpack.encode(_head_of(key))
    for chunk in chunks_of(key.items, Deque.values if isinstance(key, ListKey) else Table.flat, 0, len(key.items)):
        yield ELEMENTS, msgspec.msgpack.encode(chunk)


class CollectionRestore:
    """Reads one collection. Raises ValueError for what does not add up."""

    def __init__(self, payload: bytes) -> None:
        self._head = head = _decode_collection(payload)
        if (kind := _KINDS.get(head.type_name)) is None or head.length < 1:
            raise ValueError(f"a {head.type_name!r} of {head.length} elements")
        self._key = kind(head.name, 0, head.version, kind.new_items(head.encoding), expire_ms=head.expire_ms)

    def take(self, payload: bytes) -> CollectionKey | None:
        """Returns the key once it is complete."""
        key = self._key
        elements: tuple[Any, ...] = _decode_elements(payload)
        try:
            if isinstance(key.items, Deque):
                key.items.push(elements, False)
            else:
                key.items.update(elements)
        except TypeError as error:
            raise ValueError(f"an element of {key.name!r} has the wrong type") from error
        if len(key.items) < self._head.length:
            return None
        if _head_of(key) != self._head:
            raise ValueError(f"{key.name!r} does not hold what was announced")
        key.charged = key.items.memory
        return key
