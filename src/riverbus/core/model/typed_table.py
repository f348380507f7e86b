"""Provides a mapping for replicated tables that may contain millions of rows.

A dict of that size blocks the event loop whenever it is resized, copied or freed. `TypedTable` instead uses the Rust
extension's `Table`, a persistent tree. The tree grows one node at a time, shares its nodes with its copies, and is
freed by another thread.
"""

from __future__ import annotations

from collections.abc import Iterator, MutableMapping
from copy import copy
from typing import Self, TypeVar

from msgspec.msgpack import Decoder, Encoder

from riverbus._native import Table

_Value = TypeVar("_Value")
_PART = 256
_encode = Encoder().encode


class TypedTable(MutableMapping[bytes, _Value]):
    """A mapping that stores its values as msgpack, so a read returns a copy. The order depends on the names only."""

    def __init__(self, value_type: type[_Value]) -> None:
        self._table: Table[bytes] = Table("hash", "hashtable")
        self._decode = Decoder(value_type).decode

    def __len__(self) -> int:
        return len(self._table)

    def __contains__(self, name: object) -> bool:
        return isinstance(name, bytes) and name in self._table

    def __iter__(self) -> Iterator[bytes]:
        for start in range(0, len(self), _PART):
            yield from self.names(start, start + _PART)

    def __getitem__(self, name: bytes) -> _Value:
        if (encoded := self._table.get(name)) is None:
            raise KeyError(name)
        return self._decode(encoded)

    def __setitem__(self, name: bytes, value: _Value) -> None:
        self._table.set(name, _encode(value))

    def __delitem__(self, name: bytes) -> None:
        if not self._table.remove((name,)):
            raise KeyError(name)

    def find(self, name: bytes) -> _Value | None:
        """Returns the value or None. Unlike `get`, it pays for no exception if the name is missing."""
        encoded = self._table.get(name)
        return None if encoded is None else self._decode(encoded)

    def names(self, start: int, stop: int) -> list[bytes]:
        return self._table.names(start, stop)

    def pairs(self, start: int, stop: int) -> list[tuple[bytes, _Value]]:
        return [(name, self._decode(encoded)) for name, encoded in self._table.pairs(start, stop)]

    def parts(self, size: int) -> Iterator[list[tuple[bytes, _Value]]]:
        """Yields all pairs, so many at a time."""
        for start in range(0, len(self), size):
            yield self.pairs(start, start + size)

    def frozen(self) -> Self:
        """Returns a copy, in constant time."""
        frozen = copy(self)
        frozen._table = self._table.frozen()
        return frozen
