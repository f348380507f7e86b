"""Provides ordered mappings for replicated tables that grow with the number of users.

Like `TypedTable`, these mappings store their entries as msgpack in the persistent trees of the Rust extension. Growing,
copying or freeing a mapping therefore never pauses the event loop. Each read decodes a new object.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from copy import copy
from typing import Self, TypeVar

from msgspec.msgpack import Decoder, Encoder

from riverbus._native import Table
from riverbus.core.model.typed_table import TypedTable

_KEYS_PER_READ = 256
_encode = Encoder().encode

_Key = TypeVar("_Key")
_Value = TypeVar("_Value")


class SortedKeys(Mapping[_Key, int]):
    """A number for each key, in the order of the numbers. These are exact up to 2**53."""

    def __init__(self, key_type: type[_Key]) -> None:
        self._numbers: Table[float] = Table("zset")
        self._decode = Decoder(key_type).decode

    def __len__(self) -> int:
        return len(self._numbers)

    def __iter__(self) -> Iterator[_Key]:
        for start in range(0, len(self), _KEYS_PER_READ):
            yield from self.between(start, start + _KEYS_PER_READ)

    def __getitem__(self, key: _Key) -> int:
        if (number := self.find(key)) is None:
            raise KeyError(key)
        return number

    def find(self, key: _Key) -> int | None:
        """Returns a key's number or None. Unlike `get`, it is quick for a missing key too."""
        number = self._numbers.get(_name_of(key))
        return None if number is None else int(number)

    def put(self, key: _Key, number: int) -> None:
        self._numbers.set(_encode(key), float(number))

    def discard(self, key: _Key) -> None:
        self._numbers.remove((_encode(key),))

    def first(self) -> _Key:
        """Returns the key with the lowest number. There must be one."""
        return self._decode(self._numbers.names(0, 1)[0])

    def between(self, start: int, stop: int) -> list[_Key]:
        """Returns the keys of these ranks."""
        return list(map(self._decode, self._numbers.names(start, stop)))

    def with_numbers(self, run: range) -> list[_Key]:
        """Returns the keys whose numbers are in a range."""
        return list(map(self._decode, self._names_in(run)))

    def pop_numbers(self, run: range) -> list[_Key]:
        """Removes the keys whose numbers are in a range, and returns them."""
        names = self._names_in(run)
        self._numbers.remove(tuple(names))
        return list(map(self._decode, names))

    def _names_in(self, run: range) -> list[bytes]:
        rank = self._numbers.rank_of_score
        return self._numbers.names(rank(float(run.start), False), rank(float(run.stop), False))

    def count_up_to(self, number: int) -> int:
        """Counts the keys with this number or a lower one."""
        return self._numbers.rank_of_score(float(number), True)

    def frozen(self) -> Self:
        copied = copy(self)
        copied._numbers = self._numbers.frozen()
        return copied


class OrderedTable(Mapping[_Key, _Value]):
    """A value for each key, in the order of the numbers that the caller has given them."""

    def __init__(self, key_type: type[_Key], value_type: type[_Value]) -> None:
        self.order = SortedKeys(key_type)
        self._values = TypedTable(value_type)

    def __len__(self) -> int:
        return len(self._values)

    def __iter__(self) -> Iterator[_Key]:
        return iter(self.order)

    def __getitem__(self, key: _Key) -> _Value:
        if (value := self.find(key)) is None:
            raise KeyError(key)
        return value

    def find(self, key: _Key) -> _Value | None:
        """Returns a key's value or None. Unlike `get`, it is quick for a missing key too."""
        return self._values.find(_name_of(key))

    def put(self, key: _Key, value: _Value, number: int) -> None:
        self._values[_encode(key)] = value
        self.order.put(key, number)

    def remove(self, key: _Key) -> None:
        del self._values[_encode(key)]
        self.order.discard(key)

    def frozen(self) -> Self:
        copied = copy(self)
        copied.order = self.order.frozen()
        copied._values = self._values.frozen()
        return copied


def _name_of(key: object) -> bytes:
    """Encodes a key that is looked up. A client's text may have lone surrogates, which no stored key has."""
    try:
        return _encode(key)
    except UnicodeEncodeError:
        return b""
