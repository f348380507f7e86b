"""Remembers the last message ID of each dropped channel, in the order in which the channels were dropped.

These tombstones are stored in copy-on-write blocks, so that a snapshot can capture any number of them at once. A block
is copied only if it changes before the snapshot has written it.

Names are partitioned in the same way as in the channel store, so a reader of one partition also finds the channels that
were dropped from that partition.
"""

from __future__ import annotations

from collections.abc import Iterator
from zlib import crc32

from riverbus.core.model.long_names import weight_of
from riverbus.messages import SEQ_MAX, MessageId

BLOCK_MAX = 512
_SHRINK_AT = (BLOCK_MAX // 4, BLOCK_MAX // 16, BLOCK_MAX // 64)  # a dict gives back no memory until it is copied

Block = dict[bytes, int]


def unpack(packed_id: int) -> MessageId:
    return MessageId(packed_id >> 64, packed_id & SEQ_MAX)


class Tombstones:
    """The last ids of dropped channels, by name. An id is packed as `ms << 64 | seq`: one object instead of three."""

    __slots__ = ("_blocks", "_count", "_index", "_last", "_unread", "weight")

    def __init__(self, partitions: int = 1) -> None:
        self._blocks: dict[int, Block] = {}  # none is empty
        self._index: list[dict[bytes, int]] = [{} for _ in range(partitions)]  # the block of each name
        self._count = 0
        self.weight = 0  # of their names
        self._last = 0  # number of the newest block
        self._unread: dict[int, Block] = {}  # the blocks that `frozen` has not given yet

    def __len__(self) -> int:
        return self._count

    def __contains__(self, name: bytes) -> bool:
        return name in self._index_of(name)

    def get(self, name: bytes) -> int | None:
        number = self._index_of(name).get(name) if self._count else None
        return None if number is None else self._blocks[number][name]

    def add(self, name: bytes, packed_id: int) -> None:
        """Adds a tombstone. The name must not have one yet."""
        if len(self._blocks.get(self._last, ())) >= BLOCK_MAX:
            self._last += 1
        self._writable(self._last)[name] = packed_id
        self._index_of(name)[name] = self._last
        self._count += 1
        self.weight += weight_of(name)

    def pop(self, name: bytes) -> int | None:
        number = self._index_of(name).pop(name, None)
        if number is None:
            return None
        self._count -= 1
        self.weight -= weight_of(name)
        block = self._writable(number)
        packed_id = block.pop(name)
        if not block:
            del self._blocks[number]
        elif len(block) in _SHRINK_AT:
            self._blocks[number] = block.copy()
        return packed_id

    def pop_oldest(self) -> tuple[bytes, int]:
        packed_id = self.pop(name := next(iter(next(iter(self._blocks.values())))))
        assert packed_id is not None
        return name, packed_id

    def _index_of(self, name: bytes) -> dict[bytes, int]:
        return self._index[crc32(name) % len(self._index)]

    def _writable(self, number: int) -> Block:
        """Returns a block that may be changed. It copies one that a snapshot has still to read."""
        block = self._blocks.setdefault(number, {})
        if self._unread.get(number) is block:
            block = self._blocks[number] = block.copy()
        return block

    def items(self) -> Iterator[tuple[bytes, int]]:
        for block in self._blocks.values():
            yield from block.items()

    def of_partition(self, partition: int) -> Iterator[tuple[bytes, int]]:
        """Yields the tombstones of one partition, in no meaningful order."""
        for name, number in self._index[partition].items():
            yield name, self._blocks[number][name]

    def frozen(self) -> Iterator[tuple[bytes, int]]:
        """Yields the items as they are now, whatever changes until they are read. One at a time: `thaw` ends it."""
        self._unread = self._blocks.copy()
        return _read(self._unread)

    def thaw(self) -> None:
        self._unread = {}

    def invariants(self) -> None:
        indexed = {name: number for partition in self._index for name, number in partition.items()}
        assert indexed == {name: number for number, block in self._blocks.items() for name in block}
        assert all(name in self for name in indexed)
        assert len(indexed) == self._count
        assert self.weight == sum(map(weight_of, indexed))
        assert all(self._blocks.values())
        assert list(self._blocks) == sorted(self._blocks)


def _read(unread: dict[int, Block]) -> Iterator[tuple[bytes, int]]:
    for number in list(unread):
        yield from unread[number].items()
        del unread[number]
