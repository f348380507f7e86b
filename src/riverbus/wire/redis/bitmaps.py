"""SETRANGE, bitmaps and HyperLogLogs: their parsers and rows."""

from __future__ import annotations

import re
from functools import partial

from riverbus import commands
from riverbus.commands import BITS_MAX, BitAccess
from riverbus.limits import BIT_FIELDS_MAX
from riverbus.wire.redis.grammar import Arguments, one_of
from riverbus.wire.redis.parsing import (
    SYNTAX_ERROR,
    CommandError,
    LimitError,
    checked_body,
    checked_channel,
    in_range,
    integer,
    source_keys,
    writable_key,
)
from riverbus.wire.redis.row import CommandRow, row

_BAD_OFFSET = "ERR bit offset is not an integer or out of range"
_BAD_BIT = "ERR bit is not an integer or out of range"
_BAD_TYPE = "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."
_TYPE = re.compile(rb"[iu][1-9][0-9]?")
_VALUE_COUNTS = {b"get": 2, b"set": 3, b"incrby": 3, b"overflow": 1}
_unit, _operation = one_of("byte", "bit"), one_of("and", "or", "xor", "not")


def _offset(argument: bytes, factor: int = 1) -> int:
    if (offset := factor * integer(argument, _BAD_OFFSET, at_least=0)) >= BITS_MAX:
        raise CommandError(_BAD_OFFSET)
    return offset


def parse_setbit(args: list[bytes]) -> commands.SetBits:
    offset = _offset(args[2])
    if args[3] not in (b"0", b"1"):
        raise CommandError(_BAD_BIT)
    return commands.SetBits(writable_key(args[1]), (BitAccess("set", offset, value=int(args[3])),), "setbit")


def parse_getbit(args: list[bytes]) -> commands.GetBits:
    return commands.GetBits(checked_channel(args[1]), (BitAccess("get", _offset(args[2])),), "getbit")


def _access(verb: str, overflow: str, kind: bytes, start: bytes, value: bytes = b"0") -> BitAccess:
    """An offset with `#` counts fields of this type, and not bits."""
    is_signed = kind.startswith(b"i")
    if not _TYPE.fullmatch(kind) or (width := int(kind[1:])) > 63 + is_signed:
        raise CommandError(_BAD_TYPE)
    offset = _offset(start[1:], width) if start.startswith(b"#") else _offset(start)
    return BitAccess(verb, offset, width, is_signed, integer(value), overflow)


def _accesses(args: list[bytes]) -> tuple[BitAccess, ...]:
    found: list[BitAccess] = []
    at, overflow = 2, "wrap"
    while at < len(args):
        verb = args[at].lower()
        if (count := _VALUE_COUNTS.get(verb)) is None or at + count >= len(args):
            raise CommandError(SYNTAX_ERROR)
        if verb != b"overflow":
            found.append(_access(verb.decode(), overflow, *args[at + 1 : at + 1 + count]))
        elif (overflow := args[at + 1].lower().decode("latin-1")) not in ("wrap", "sat", "fail"):
            raise CommandError("ERR Invalid OVERFLOW type specified")
        if len(found) > BIT_FIELDS_MAX:
            raise LimitError(f"ERR too many subcommands: the limit is {BIT_FIELDS_MAX}")
        at += 1 + count
    return tuple(found)


def parse_bitfield(args: list[bytes]) -> commands.SetBits | commands.GetBits:
    accesses = _accesses(args)
    if all(access.verb == "get" for access in accesses):
        return commands.GetBits(checked_channel(args[1]), accesses, "bitfield")
    return commands.SetBits(writable_key(args[1]), accesses)


def parse_bitfield_ro(args: list[bytes]) -> commands.GetBits:
    accesses = _accesses(args)
    if any(access.verb != "get" for access in accesses):
        raise CommandError("ERR BITFIELD_RO only supports the GET subcommand")
    return commands.GetBits(checked_channel(args[1]), accesses)


def parse_bitcount(args: list[bytes]) -> commands.BitCount:
    if len(args) not in (2, 4, 5):
        raise CommandError(SYNTAX_ERROR)
    start, end = map(integer, args[2:4] or (b"0", b"-1"))
    return commands.BitCount(checked_channel(args[1]), start, end, len(args) == 5 and _unit(args[4]) == "bit")


def parse_bitpos(args: list[bytes]) -> commands.BitPos:
    bit = in_range(args[2], 0, "ERR The bit argument must be 1 or 0.", 1)
    if len(args) > 6:
        raise CommandError(SYNTAX_ERROR)
    start = integer(args[3]) if len(args) > 3 else 0
    in_bits = len(args) == 6 and _unit(args[5]) == "bit"
    end = integer(args[4]) if len(args) > 4 else None
    return commands.BitPos(checked_channel(args[1]), bool(bit), start, end, in_bits)


def parse_bitop(args: list[bytes]) -> commands.BitOp:
    operation = _operation(args[1])
    if operation == "not" and len(args) > 4:
        raise CommandError("ERR BITOP NOT must be called with a single source key.")
    return commands.BitOp((writable_key(args[2]), *source_keys(args[3:])), operation)


def parse_pfmerge(args: list[bytes]) -> commands.PfMerge:
    writable_key(args[1])
    return commands.PfMerge(source_keys(args[1:]))


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_bitmap = partial(row, group="bitmap", categories="bitmap", key_flags="RO access", layout=None)
_hll = partial(row, group="hyperloglog", categories="hyperloglog", layout=None)
_BYTES, _FIELDS, _KEYS = "O(N) over the bytes", "O(1) for each subcommand", "O(N) over the keys"
_setrange = Arguments(
    commands.SetRange, writable_key, lambda it: in_range(it, 0, "ERR offset is out of range"), checked_body
)

BITMAPS: list[CommandRow] = [
    row(_setrange, "denyoom", "2.2.0", "O(N) over the bytes written", "Overwrite a part of a string.",
        "<key> <offset> <value>", group="string", categories="string", key_flags="RW update", layout=None),
    _bitmap(parse_setbit, "denyoom", "2.2.0", "O(1)", "Set or clear a bit, and return the old one.",
            "<key> <offset> <value>", name="setbit", key_flags="RW access update"),
    _bitmap(parse_getbit, "fast", "2.2.0", "O(1)", "A bit of a string.", "<key> <offset>", name="getbit"),
    _bitmap(parse_bitcount, "", "2.6.0", _BYTES, "How many bits are set.", "<key> [<start> <end> [BYTE|BIT]]"),
    _bitmap(parse_bitpos, "", "2.8.7", _BYTES, "The position of the first 0 or 1.",
            "<key> <bit> [<start> [<end> [BYTE|BIT]]]"),
    _bitmap(parse_bitop, "denyoom", "2.6.0", _BYTES, "Combine strings of one shard bit by bit, and store the result.",
            "AND|OR|XOR|NOT <destkey> <key> [<key> ...]", keys=(2, -1, 1), key_flags="OW update",
            later_key_flags="RO access"),
    _bitmap(parse_bitfield, "denyoom", "3.2.0", _FIELDS, "Read and change integers of any width in a string.",
            "<key> [GET <type> <offset>] [SET <type> <offset> <value>] [INCRBY <type> <offset> <increment>] "
            "[OVERFLOW WRAP|SAT|FAIL] [...]", name="bitfield", key_flags="RW access update variable_flags"),
    _bitmap(parse_bitfield_ro, "fast", "6.0.0", _FIELDS, "BITFIELD that only reads.",
            "<key> [GET <type> <offset> ...]", name="bitfield_ro"),
    _hll(Arguments(commands.PfAdd, writable_key, rest=checked_body), "denyoom fast", "2.8.9", "O(1) for each element",
         "Add elements to a HyperLogLog.", "<key> [<element> ...]", key_flags="RW insert", layout="key values"),
    _hll(Arguments(commands.PfCount, tail=source_keys), "", "2.8.9", _KEYS,
         "About how many distinct elements HyperLogLogs of one shard have.", "<key> [<key> ...]",
         key_flags="RW access"),
    _hll(parse_pfmerge, "denyoom", "2.8.9", _KEYS, "Add HyperLogLogs to another one of their shard.",
         "<destkey> [<sourcekey> ...]", key_flags="RW access insert", later_key_flags="RO access"),
]
