"""Reads and writes the envelope of a DUMP payload, and the lengths and strings that make up its body.

    payload := body, u16 RDB version, u64 CRC-64 of all preceding bytes     the version and CRC are little endian
    length  := 00 and 6 bits | 01 and 14 bits | 0x80, u32 | 0x81, u64       big endian
    string  := length, bytes | 0xC0, i8 | 0xC1, i16 | 0xC2, i32 | 0xC3, compressed length, length, bytes in LZF

The reader checks each length against the payload and against its own limit before allocating any memory. Riverbus never
compresses the strings that it writes, but must read the compressed strings that Redis writes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from enum import IntEnum
from functools import cache

from crcmod import mkCrcFun

from riverbus.core.loop.steps import Task
from riverbus.limits import KIB
from riverbus.messages import ErrorReply

WRONG_CHECKSUM = ErrorReply("ERR DUMP payload version or checksum are wrong")

_VERSION_BYTES, _CRC_BYTES = 2, 8
_LENGTH_14, _LENGTH_32, _LENGTH_64, _COMPRESSED = 0x40, 0x80, 0x81, 0xC3
_INTEGER_BYTES = {0xC0: 1, 0xC1: 2, 0xC2: 4}
_JONES_POLYNOMIAL = 0x1AD93D23594C935A9
_CRC_STEP_BYTES, _CRC_BYTES_PER_US = 256 * KIB, 256
_LZF_STEP_BYTES, _LZF_BYTES_PER_US = 4 * KIB, 4  # of its input


class ValueType(IntEnum):
    """The first byte of a key's payload."""

    STRING = 0
    LIST = 1
    SET = 2
    HASH = 4
    ZSET = 5
    LIST_ZIPLIST = 10
    SET_INTSET = 11
    ZSET_ZIPLIST = 12
    HASH_ZIPLIST = 13
    LIST_OF_ZIPLISTS = 14
    STREAM = 15
    HASH_LISTPACK = 16
    ZSET_LISTPACK = 17
    LIST_OF_LISTPACKS = 18
    STREAM_WITH_COUNTS = 19  # Redis 7.0. Each type of stream has all that those before it have
    SET_LISTPACK = 20
    STREAM_WITH_ACTIVITY = 21  # Redis 7.2
    HASH_LISTPACK_WITH_TTLS = 25  # Redis 7.4
    STREAM_WITH_PRODUCERS = 26  # Redis 8.6
    STREAM_WITH_NACKS = 27  # Redis 8.8


class Damaged(ValueError):
    """The payload breaks the format, or holds a value that can't exist."""


class WrongChecksum(Damaged):
    """The payload was changed or cut after it was made."""


class TooLarge(ValueError):
    """The payload unpacks to more than its reader takes."""


class Unsupported(ValueError):
    """The payload has something that the bus can't store. The text is for the client."""


def require(condition: object, rule: str) -> None:
    """Raises Damaged unless a rule of the format holds."""
    if not condition:
        raise Damaged(rule)


class ByteCursor:
    """Reads bytes in order, up to `end`. Raises Damaged beyond that."""

    def __init__(self, data: bytes, end: int) -> None:
        self._data = data
        self.at = 0
        self.end = end

    def take(self, size: int) -> bytes:
        start = self.at
        self.at += size
        if self.at > self.end:
            raise Damaged("a length must not reach beyond the end")
        return self._data[start : self.at]

    def byte(self) -> int:
        return self.take(1)[0]

    def signed(self, size: int) -> int:
        """Reads an integer of so many bytes, little endian."""
        return int.from_bytes(self.take(size), "little", signed=True)

    def unsigned(self, size: int) -> int:
        return int.from_bytes(self.take(size), "little")


class PayloadReader(ByteCursor):
    """Reads the body of a payload. Its compressed strings may unpack to `bytes_max` together."""

    def __init__(self, payload: bytes, bytes_max: int) -> None:
        super().__init__(payload, len(payload) - _VERSION_BYTES - _CRC_BYTES)
        self.version = int.from_bytes(payload[self.end : -_CRC_BYTES], "little")
        self._room = bytes_max

    def length(self) -> int:
        return self._length_from(self.byte())

    def _length_from(self, first: int) -> int:
        if first < _LENGTH_14:
            return first
        if first < _LENGTH_32:
            return (first - _LENGTH_14) << 8 | self.byte()
        require(first <= _LENGTH_64, "a length must have a known form")
        return int.from_bytes(self.take(4 if first == _LENGTH_32 else 8), "big")

    def string(self) -> Task[bytes]:
        """Reads a string in any of its forms. Raises Damaged and TooLarge."""
        [first] = self.take(1)
        if first < _LENGTH_14:  # the usual case
            return self.take(first)
        if first in _INTEGER_BYTES:
            return b"%d" % self.signed(_INTEGER_BYTES[first])
        if first != _COMPRESSED:
            return self.take(self._length_from(first))
        stored_size = self.length()
        size = self.length()
        self._room -= size
        if self._room < 0:
            raise TooLarge
        return (yield from _decompressed(self.take(stored_size), size))


def reader_of(payload: bytes, bytes_max: int) -> Task[PayloadReader]:
    """Checks the size and the checksum of a payload, and returns its reader. Raises TooLarge and WrongChecksum."""
    if len(payload) > bytes_max:
        raise TooLarge
    expected = yield from _checksum([memoryview(payload)[:-_CRC_BYTES]])
    if len(payload) < _VERSION_BYTES + _CRC_BYTES or not payload.endswith(expected):
        raise WrongChecksum
    return PayloadReader(payload, bytes_max)


def _decompressed(data: bytes, size: int) -> Task[bytes]:
    """Decodes LZF, in steps."""
    output = bytearray()
    at = 0
    while at < len(data) and len(output) <= size:
        start = at
        try:
            at = _decode_items(data, start, min(start + _LZF_STEP_BYTES, len(data)), output)
        except IndexError:
            raise Damaged("a repetition must be complete") from None
        yield 1 + (at - start) // _LZF_BYTES_PER_US
    require(at == len(data) and len(output) == size, "a compressed string must have its stated lengths")
    return bytes(output)


def _decode_items(data: bytes, at: int, stop: int, output: bytearray) -> int:
    """Appends the items of LZF that begin before `stop`, and returns where the next begins.

    An item is literal bytes, or a repetition of earlier ones.
    """
    while at < stop:
        count, bits = divmod(data[at], 32)
        if count == 0:
            output += data[at + 1 : at + bits + 2]
            at += bits + 2
            continue
        if count == 7:
            at += 1
            count += data[at]
        count += 2
        distance = (bits << 8 | data[at + 1]) + 1
        at += 2
        start = len(output) - distance
        if start < 0:
            raise Damaged("a repetition must not begin before the start")
        repeated = output[start : start + count]
        overlaps_itself = count > distance
        output += (repeated * (count // distance + 1))[:count] if overlaps_itself else repeated
    return at


def encode_length(length: int) -> bytes:
    if length < 1 << 6:
        return length.to_bytes(1)
    if length < 1 << 14:
        return (_LENGTH_14 << 8 | length).to_bytes(2, "big")
    if length < 1 << 32:
        return (_LENGTH_32 << 32 | length).to_bytes(5, "big")
    return (_LENGTH_64 << 64 | length).to_bytes(9, "big")


def encode_string(string: bytes) -> bytes:
    return encode_length(len(string)) + string


def sealed(pieces: Iterable[bytes], version: int) -> Task[bytes]:
    """Returns the payload whose body is these pieces. Its costs count as an entry's work, so they must not change."""
    covered = [*pieces, version.to_bytes(_VERSION_BYTES, "little")]
    checksum = yield from _checksum(map(memoryview, covered))
    return b"".join([*covered, checksum])


def _checksum(pieces: Iterable[memoryview]) -> Task[bytes]:
    """Returns the CRC-64 that Redis uses."""
    crc = 0
    for piece in pieces:
        for at in range(0, len(piece), _CRC_STEP_BYTES):
            step = piece[at : at + _CRC_STEP_BYTES]
            crc = _crc_function()(step, crc)
            yield 1 + len(step) // _CRC_BYTES_PER_US
    return crc.to_bytes(_CRC_BYTES, "little")


@cache
def _crc_function() -> Callable[[memoryview, int], int]:
    return mkCrcFun(_JONES_POLYNOMIAL, initCrc=0, rev=True, xorOut=0)
