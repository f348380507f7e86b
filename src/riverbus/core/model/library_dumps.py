"""Encodes and decodes the payload of FUNCTION DUMP and FUNCTION RESTORE.

The format is the same as in Redis, so libraries can be moved in either direction. For each library, the body of the
payload (rdb/payloads.py) contains the byte 0xF5 followed by a string with the library's code.
"""

from __future__ import annotations

from collections.abc import Iterable

from riverbus import limits
from riverbus.core.loop.steps import Task
from riverbus.core.model.libraries import TOO_MANY_LIBRARIES
from riverbus.core.model.rdb import payloads
from riverbus.messages import ErrorReply

_LIBRARY = b"\xf5"
_VERSION = 10  # that of Redis 7.0, which all later ones read
_MALFORMED = ErrorReply("ERR failed loading the given functions payload")


def dump(codes: Iterable[bytes]) -> Task[bytes]:
    """Returns the payload with these libraries."""
    return payloads.sealed([_LIBRARY + payloads.encode_string(code) for code in codes], _VERSION)


def codes_in(payload: bytes) -> Task[list[bytes] | ErrorReply]:
    """Returns the code of each library in a payload, or the error that refuses it."""
    try:
        source = yield from payloads.reader_of(payload, limits.LIBRARIES_BYTES_MAX)
        return (yield from _read_codes(source))
    except payloads.TooLarge:
        return TOO_MANY_LIBRARIES
    except payloads.WrongChecksum:
        return payloads.WRONG_CHECKSUM
    except payloads.Damaged:
        return _MALFORMED


def _read_codes(source: payloads.PayloadReader) -> Task[list[bytes] | ErrorReply]:
    """Reads libraries up to the end. Raises Damaged and TooLarge."""
    codes = []
    room = limits.LIBRARIES_BYTES_MAX
    while source.at < source.end:
        if source.take(1) != _LIBRARY:
            return ErrorReply("ERR given type is not a function")
        code = yield from source.string()
        room -= len(code) + limits.FUNCTION_EXTRA_BYTES
        if room < 0:
            raise payloads.TooLarge
        codes.append(code)
        yield limits.WORK_US
    return codes
