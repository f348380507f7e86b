"""Implements SETRANGE and the bitmap commands, with the same replies as Redis 7.2.

A long string is stored in pieces (key.py), and a write changes only the pieces that it touches. A read of a long range
proceeds in steps over an immutable copy of the string.
"""

from __future__ import annotations

from collections.abc import Iterator

from riverbus import limits
from riverbus._native import combine_bits, count_bits, find_bit
from riverbus.commands import BitAccess, BitCount, BitOp, BitPos, GetBits, SetBits, SetRange
from riverbus.core.loop.steps import Steps, whole
from riverbus.core.state import replies
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.commands import delete_if_there, is_too_long
from riverbus.core.state.keys.key import KEY_COST, NO_EXPIRY, PIECE_BYTES, StringKey
from riverbus.costs import SCANNED_BYTES_PER_US
from riverbus.messages import ErrorReply, Reply

_STEP_BYTES = 4 * PIECE_BYTES  # of a long read
_NO_STRING = StringKey(b"", 0, 0, b"")

# --- writes -----------------------------------------------------------------------------------------------------------


def _grown(space: BaseKeyspace, name: bytes, size: int) -> tuple[StringKey, bool] | ErrorReply:
    """Pads a string with zeros up to this size, and returns its key and whether it has grown.

    A missing key is created.
    """
    key = space.take(name)
    if key is not None and not isinstance(key, StringKey):
        return replies.WRONG_TYPE
    if key is not None and size <= key.size:
        return key, False
    if is_too_long(space, size):
        return replies.TOO_LONG
    growth = size if key is None else size - key.size
    if not space.admits(name, growth + (KEY_COST + len(name) if key is None else 0)):
        return space.store.refusal
    space.work += growth // limits.COPIED_BYTES_OF_WRITE
    if key is None:
        return space.new_string(name, bytes(size)), True
    space.changed(key)
    space.store.charge_keys(name, growth)
    key.append(bytes(growth))
    return key, True


def _overwrite(space: BaseKeyspace, key: StringKey, start: int, data: bytes) -> None:
    space.changed(key)
    space.work += min(key.size, PIECE_BYTES) // limits.COPIED_BYTES_OF_WRITE
    key.overwrite(start, data)


def setrange(space: BaseKeyspace, command: SetRange) -> Reply:
    name, offset, value = command
    if not value:
        old = space.take(name) or _NO_STRING
        return old.size if isinstance(old, StringKey) else replies.WRONG_TYPE
    if isinstance(grown := _grown(space, name, offset + len(value)), ErrorReply):
        return grown
    key, _ = grown
    _overwrite(space, key, offset, value)
    space.event("$", "setrange", name)
    return key.size


def set_bits(space: BaseKeyspace, command: SetBits) -> Reply:
    """Carries out SETBIT or BITFIELD. The string grows first, even for a subcommand that fails."""
    if isinstance(grown := _grown(space, command.key, _reach(command)), ErrorReply):
        return grown
    key, has_grown = grown
    space.work += len(command.accesses)
    found: list[Reply] = []
    is_changed = False
    for access in command.accesses:
        old = _field(key, access)
        if access.verb == "get":
            found.append(old)
        elif (new := _fitted(access, old)) is None:
            found.append(None)
        else:
            found.append(old if access.verb == "set" else new)
            is_changed |= has_grown or new != old
            if new != old:
                start, stop, shift = _span(access)
                word = int.from_bytes(key.part(start, stop)) ^ (old ^ new) % (1 << access.width) << shift
                _overwrite(space, key, start, word.to_bytes(stop - start))
    if is_changed:
        space.event("$", "setbit", command.key)
    return found[0] if command.command == "setbit" else found


def bitop(space: BaseKeyspace, command: BitOp) -> Reply:
    name, *names = command.keys
    keys = [space.take(each) or _NO_STRING for each in names]
    sources = [key for key in keys if isinstance(key, StringKey)]
    if len(sources) < len(keys):
        return replies.WRONG_TYPE
    if (size := sum(source.size for source in sources)) > limits.BITOP_BYTES_MAX:
        return replies.BITOP_TOO_LARGE
    space.work += len(names) + size // limits.COPIED_BYTES_OF_WRITE
    if not (value := combine_bits(command.operation, [source.value for source in sources])):
        delete_if_there(space, name)
    elif (key := space.put_string(name, space.take(name), value, "set")) is None:
        return space.store.refusal
    elif key.expire_ms != NO_EXPIRY:
        space.set_expiry(key, NO_EXPIRY)
    return len(value)


# --- integers in a string ---------------------------------------------------------------------------------------------


def _span(access: BitAccess) -> tuple[int, int, int]:
    """Returns the range of bytes that holds the field, and how many bits of the last one follow it."""
    end = access.offset + access.width
    return access.offset // 8, (end + 7) // 8, -end % 8


def _reach(command: SetBits) -> int:
    """Returns the bytes that a string needs for all bit fields that the command writes."""
    ends = [access.offset + access.width for access in command.accesses if access.verb != "get"]
    return (max(ends) + 7) // 8 if ends else 0


def _wrapped(access: BitAccess, number: int) -> int:
    """Wraps a number around into the range of the bit field."""
    values = 1 << access.width
    number %= values
    return number - values if access.is_signed and 2 * number >= values else number


def _field(key: StringKey, access: BitAccess) -> int:
    start, stop, shift = _span(access)
    return _wrapped(access, int.from_bytes(key.part(start, stop).ljust(stop - start, b"\0")) >> shift)


def _fitted(access: BitAccess, old: int) -> int | None:
    """Returns the field's next value, or None if it fails.

    To Redis, a negative value of an unsigned SET is very large.
    """
    number = old + access.value if access.verb == "incrby" else access.value
    if access.verb == "set" and not access.is_signed:
        number %= 2**64
    if (wrapped := _wrapped(access, number)) == number or access.overflow == "wrap":
        return wrapped
    if access.overflow == "fail":
        return None
    lowest = -(1 << access.width - 1) if access.is_signed else 0
    return lowest + (0 if number < wrapped else (1 << access.width) - 1)


# --- reads ------------------------------------------------------------------------------------------------------------


def get_bits(space: BaseKeyspace, command: GetBits, now_ms: int) -> Reply:
    if not isinstance(key := space.use(command.key, now_ms) or _NO_STRING, StringKey):
        return replies.WRONG_TYPE
    found: list[Reply] = [_field(key, access) for access in command.accesses]
    return found[0] if found and command.command == "getbit" else found


def bitcount(space: BaseKeyspace, command: BitCount, now_ms: int) -> Reply:
    if not isinstance(key := space.use(command.key, now_ms) or _NO_STRING, StringKey):
        return replies.WRONG_TYPE
    if command.end < command.start < 0:
        return 0
    frozen = key.frozen()
    bits = _bits_of(command, key.size)

    def task() -> Steps:
        count = 0
        for at, part in _parts(frozen, bits):
            count += count_bits(part, max(0, bits.start - at), bits.stop - at)
            yield len(part) // SCANNED_BYTES_PER_US
        return count

    return task() if len(bits) > 8 * PIECE_BYTES else whole(task())


def bitpos(space: BaseKeyspace, command: BitPos, now_ms: int) -> Reply:
    if not isinstance(key := space.use(command.key, now_ms), StringKey):
        return -command.bit if key is None else replies.WRONG_TYPE
    frozen = key.frozen()
    bits = _bits_of(command, key.size)

    def task() -> Steps:
        for at, part in _parts(frozen, bits):
            if (found := find_bit(part, command.bit, max(0, bits.start - at), bits.stop - at)) is not None:
                return at + found
            yield len(part) // SCANNED_BYTES_PER_US
        return bits.stop if bits and not command.bit and command.end is None else -1

    return task() if len(bits) > 8 * PIECE_BYTES else whole(task())


def _bits_of(command: BitCount | BitPos, size: int) -> range:
    """Returns the positions of the bits that the command examines in a string of this size."""
    unit = 1 if command.in_bits else 8
    length = 8 * size // unit
    ends = (command.start, -1 if command.end is None else command.end)
    start, end = (max(0, at + length) if at < 0 else at for at in ends)
    return range(unit * min(start, length), unit * min(end + 1, length))


def _parts(key: StringKey, bits: range) -> Iterator[tuple[int, bytes]]:
    """Yields the bytes that hold these bits. Each part comes with the position of its first bit."""
    stop = (bits.stop + 7) // 8
    for at in range(bits.start // 8, stop, _STEP_BYTES) if bits else ():
        yield 8 * at, key.part(at, min(at + _STEP_BYTES, stop))
