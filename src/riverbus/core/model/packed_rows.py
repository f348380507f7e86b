"""Provides a compact sorted set of numeric tuples, for indexes that must be far smaller than the data they refer to.

A row occupies only the bytes of its fields. In a dict, or in the trees of the Rust extension, each row would need
another 100 to 200 bytes.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from functools import partial
from struct import Struct
from typing import Generic, TypeVar, cast

_BLOCK_ROWS = 128  # a change moves the rest of its block

_Key = tuple[float, ...]  # the first fields of a row
_Row = TypeVar("_Row", bound=_Key)


class PackedRows(Generic[_Row]):
    """Distinct rows in ascending order. `fields` has their types, as the module `struct` writes them."""

    def __init__(self, fields: str) -> None:
        self._format = Struct(f"={fields}")
        self._first_field = Struct(f"={fields[0]}")
        self._blocks: list[bytearray] = []  # none is empty
        self._bounds: list[_Key] = []  # between the blocks: no row of the later one is lower

    def __bool__(self) -> bool:
        return bool(self._blocks)

    def add(self, row: _Row) -> None:
        packed = self._format.pack(*row)
        if not self._blocks:
            self._blocks.append(bytearray(packed))
            return
        index, at = self._locate(row)
        block = self._blocks[index]
        block[at:at] = packed
        half = _BLOCK_ROWS // 2 * self._format.size
        if len(block) > 2 * half:
            self._blocks[index : index + 1] = block[:half], block[half:]
            self._bounds.insert(index, self._format.unpack_from(block, half))

    def remove(self, row: _Row) -> None:
        """Removes a row, which must be there."""
        packed, size = self._format.pack(*row), self._format.size
        index = bisect_right(self._bounds, row)
        block = self._blocks[index]
        at = block.index(packed)  # faster than a bisection, which unpacks rows
        while at % size:  # the match spans two rows
            at = block.index(packed, at + 1)
        del block[at : at + size]
        if not block:
            del self._blocks[index]
            if self._bounds:
                del self._bounds[max(0, index - 1)]

    def first(self) -> _Row:
        """Returns the lowest row. There must be one."""
        return cast("_Row", self._format.unpack_from(self._blocks[0]))

    def find(self, key: int) -> _Row | None:
        """Returns the lowest row with this first field, or None."""
        packed, size = self._first_field.pack(key), self._format.size
        index = bisect_right(self._bounds, (key,))
        for block in self._blocks[index : index + 2]:  # the row may be the first of the next block
            at = block.find(packed)  # as in `remove`
            while at > 0 and at % size:
                at = block.find(packed, at + 1)
            if at >= 0:
                return cast("_Row", self._format.unpack_from(block, at))
        return None

    def matching(self, key: int) -> Iterator[_Row]:
        """Yields the rows with this first field. The set must not change meanwhile."""
        for row in self.starting_at(key):
            if row[0] != key:
                return
            yield row

    def starting_at(self, key: int) -> Iterator[_Row]:
        """Yields the rows with this first field or a higher one. The set must not change meanwhile."""
        first, start = self._locate((key,)) if self._blocks else (0, 0)
        for index in range(first, len(self._blocks)):
            block = self._blocks[index]
            for at in range(start, len(block), self._format.size):
                yield cast("_Row", self._format.unpack_from(block, at))
            start = 0

    def _locate(self, key: _Key) -> tuple[int, int]:
        """Returns the block and the offset at which a row with this key is, or would be inserted."""
        unpack, size = self._format.unpack_from, self._format.size
        index = bisect_right(self._bounds, key)
        block = self._blocks[index]
        if key <= unpack(block):  # a queue changes at its ends, which need no search
            return index, 0
        if key > unpack(block, -size):
            return index, len(block)
        return index, size * bisect_left(range(0, len(block), size), key, key=partial(unpack, block))
