"""Reads Redis's compact container encodings, and writes listpacks.

Each container is stored as one string within a payload. The headers are little endian, and each item is a string or an
integer.

    intset   := u32 width, u32 count, integer*
    ziplist  := u32 size, u32 offset of the last item, u16 count, (size of the previous item, item)*, 0xFF
    listpack := u32 size, u16 count, (item, the item's size encoded backward)*, 0xFF

The readers are lazy, so a container is fully validated only after its last item has been read.
"""

from __future__ import annotations

from collections.abc import Iterator
from struct import pack
from typing import TypeAlias

from riverbus.core.model.rdb.payloads import ByteCursor, Damaged, require

Packed: TypeAlias = bytes | int

_END = b"\xff"
_UNCOUNTED = 0xFFFF  # the count of a container that has, or once had, at least so many items
_LISTPACK_FRAMING_BYTES = 7
_LISTPACK_INTEGER_BYTES = {0xF1: 2, 0xF2: 3, 0xF3: 4, 0xF4: 8}
_ZIPLIST_INTEGER_BYTES = {0xFE: 1, 0xC0: 2, 0xF0: 3, 0xD0: 4, 0xE0: 8}
_ZIPLIST_LONG_SIZE = 0xFE
# Redis 7.0 writes these sizes backwards with a leading zero, and 8.8 without. Neither can read the other's listpack.
_BORDER_SIZES = (2**14 - 1, 2**21 - 1)
_LONG_STRING_HEAD_BYTES = 5
UNPORTABLE_LENGTHS = frozenset(size - _LONG_STRING_HEAD_BYTES for size in _BORDER_SIZES)  # of strings


def as_string(item: Packed) -> bytes:
    return item if isinstance(item, bytes) else b"%d" % item


def next_item(items: Iterator[Packed]) -> Packed:
    """Returns an item that the container must still have."""
    item = next(items, None)
    if item is None:
        raise Damaged("a container must not end within a pair or an entry")
    return item


def intset_items(data: bytes) -> Iterator[Packed]:
    source = ByteCursor(data, len(data))
    width = source.unsigned(4)
    count = source.unsigned(4)
    require(width in (2, 4, 8) and width * count == source.end - source.at, "an intset must have its stated size")
    for _ in range(count):
        yield source.signed(width)


def _opened(data: bytes) -> ByteCursor:
    """Checks the size and the end of a ziplist or a listpack, and returns a cursor for what is between them."""
    source = ByteCursor(data, len(data) - len(_END))
    require(source.unsigned(4) == len(data) and data.endswith(_END), "a container must have its stated size")
    return source


def ziplist_items(data: bytes) -> Iterator[Packed]:
    source = _opened(data)
    last_at = source.unsigned(4)
    stated_count = source.unsigned(2)
    count = 0
    item_at = source.at
    while source.at < source.end:
        size_before = source.at - item_at
        item_at = source.at
        first = source.byte()
        stated_size = source.unsigned(4) if first == _ZIPLIST_LONG_SIZE else first
        require(stated_size == size_before, "an item must state the size of the one before")
        yield _ziplist_item(source)
        count += 1
    require(stated_count in (count, _UNCOUNTED) and last_at == item_at, "a ziplist must agree with its header")


def _ziplist_item(source: ByteCursor) -> Packed:
    first = source.byte()
    if first < 0x40:
        return source.take(first)
    if first < 0x80:
        return source.take((first & 0x3F) << 8 | source.byte())
    if first == 0x80:
        return source.take(int.from_bytes(source.take(4), "big"))
    if first in _ZIPLIST_INTEGER_BYTES:
        return source.signed(_ZIPLIST_INTEGER_BYTES[first])
    require(0xF1 <= first <= 0xFD, "an item must have a known form")
    return first - 0xF1


def listpack_items(data: bytes) -> Iterator[Packed]:
    source = _opened(data)
    stated_count = source.unsigned(2)
    count = 0
    while (item_at := source.at) < source.end:
        item = _listpack_item(source)
        size = source.at - item_at
        if size in _BORDER_SIZES and data[source.at] == 0:
            trailer = _padded_backwards(size)
        else:
            trailer = _backwards(size)
        require(source.take(len(trailer)) == trailer, "an item must end in its size")
        yield item
        count += 1
    require(stated_count in (count, _UNCOUNTED), "a listpack must agree with its header")


def _listpack_item(source: ByteCursor) -> Packed:
    first = source.byte()
    if first < 0x80:
        return first
    if first < 0xC0:
        return source.take(first & 0x3F)
    if first < 0xE0:
        bits = (first & 0x1F) << 8 | source.byte()
        return bits if bits < 1 << 12 else bits - (1 << 13)
    if first < 0xF0:
        return source.take((first & 0x0F) << 8 | source.byte())
    if first == 0xF0:
        return source.take(source.unsigned(4))
    require(first in _LISTPACK_INTEGER_BYTES, "an item must have a known form")
    return source.signed(_LISTPACK_INTEGER_BYTES[first])


def _backwards(size: int) -> bytes:
    """Encodes a size so that it can be read from its end: 7 bits in a byte, and a flag in all bytes but the first."""
    if size < 0x80:
        return size.to_bytes(1)
    return _backwards(size >> 7) + (0x80 | size & 0x7F).to_bytes(1)


def _padded_backwards(size: int) -> bytes:
    return b"\0" + bytes(0x80 | byte for byte in _backwards(size))


def _encode_item(item: Packed) -> bytes:
    if isinstance(item, int):
        if 0 <= item < 0x80:
            return item.to_bytes(1)
        return pack("<Bh", 0xF1, item) if abs(item) < 1 << 15 else pack("<Bq", 0xF4, item)
    size = len(item)
    if size < 1 << 6:
        return (0x80 | size).to_bytes(1) + item
    if size < 1 << 12:
        return (0xE000 | size).to_bytes(2, "big") + item
    return pack("<BI", 0xF0, size) + item


def encode_listpack(items: list[Packed]) -> bytes:
    encoded = b"".join([item + _backwards(len(item)) for item in map(_encode_item, items)])
    header = pack("<IH", _LISTPACK_FRAMING_BYTES + len(encoded), min(len(items), _UNCOUNTED))
    return b"".join((header, encoded, _END))
