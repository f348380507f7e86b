"""Strings as arrays of bits, and as HyperLogLogs. Bit 0 is the highest bit of the first byte."""

from __future__ import annotations

from functools import partial
from typing import Annotated, NamedTuple

from msgspec import Meta

from riverbus.commands.bounds import I64, BitOperation, Count, FieldVerb, Name, Overflow, Sources, Stored, Value, Word
from riverbus.commands.facts import READ, WRITE, Order, Reach, Subjects, command, has_few_elements, stored, storing
from riverbus.features import BITS_AND_ALGEBRA
from riverbus.limits import BIT_FIELDS_MAX

BITS_MAX = 2**32  # Redis parses offsets below this. A write is also bound by the size of a string
HLL_WORK = 4  # to read all registers of a HyperLogLog takes as long as so many small writes

_read = partial(command, order=Order.READ, keys=READ, level=BITS_AND_ALGEBRA, reach=Reach.NONE)
_write = partial(command, order=Order.WRITE, level=BITS_AND_ALGEBRA, changes_elements=True, reach=Reach.NONE)


class BitAccess(NamedTuple):
    """One subcommand of BITFIELD, on an integer of `width` bits that begins at bit `offset`."""

    verb: FieldVerb
    offset: Annotated[int, Meta(ge=0, lt=BITS_MAX)]
    width: Annotated[int, Meta(ge=1, le=64)] = 1
    is_signed: bool = False
    value: I64 = 0
    overflow: Overflow = "wrap"


Accesses = Annotated[tuple[BitAccess, ...], Meta(min_length=1, max_length=BIT_FIELDS_MAX)]


@_write("setrange", keys=WRITE, log=231, is_expanding=True)
class SetRange(NamedTuple):
    """SETRANGE: overwrites a part of a string. Reply: the string's length."""

    key: Name
    offset: Count
    value: Value


@_write(keys=READ | WRITE, log=232, is_expanding=True)
class SetBits(NamedTuple):
    """BITFIELD, and SETBIT (`command`), whose reply is one number and no array."""

    key: Name
    accesses: Accesses
    command: Word = "bitfield"


@_read(log=233, work=lambda it: len(it.accesses) or 1)
class GetBits(NamedTuple):
    """BITFIELD_RO, a BITFIELD that only reads, and GETBIT (`command`), whose reply is one number and no array."""

    key: Name
    accesses: Annotated[tuple[BitAccess, ...], Meta(max_length=BIT_FIELDS_MAX)]
    command: Word = "bitfield_ro"


@_read("bitcount", log=234)
class BitCount(NamedTuple):
    """BITCOUNT: counts the set bits in a range of a string.

    Both ends are inclusive, in bytes unless `in_bits`; below 0 they count from the string's end.
    """

    key: Name
    start: I64 = 0
    end: I64 = -1
    in_bits: bool = False


@_read("bitpos", log=235)
class BitPos(NamedTuple):
    """BITPOS: finds the first bit with this value.

    Its range is like that of `BitCount`. Without an `end`, the string counts as followed by zeros.
    """

    key: Name
    bit: bool
    start: I64 = 0
    end: I64 | None = None
    in_bits: bool = False


@storing("bitop", subjects=stored, log=236)
class BitOp(NamedTuple):
    """BITOP: combines strings bit by bit, into the first key. Reply: the length of the result."""

    keys: Stored
    operation: BitOperation


@_write("pfadd", keys=WRITE, log=237, is_plain=has_few_elements, work=lambda it: HLL_WORK + len(it.elements) // 32)
class PfAdd(NamedTuple):
    """PFADD: adds elements to a HyperLogLog. Reply: 1 if the key is new or has changed."""

    key: Name
    elements: tuple[Value, ...]


@_read("pfcount", log=238, one_shard=True, work=lambda it: HLL_WORK * len(it.keys))
class PfCount(NamedTuple):
    """PFCOUNT: estimates the distinct elements of HyperLogLogs.

    Unlike Redis, it does not keep the count in the value.
    """

    keys: Sources


def _merged(it: PfMerge) -> Subjects:
    return Subjects(((it.keys[0], READ | WRITE), *stored(it).keys[1:]))


@storing("pfmerge", subjects=_merged, log=239, work=lambda it: HLL_WORK * (1 + len(it.keys)))
class PfMerge(NamedTuple):
    """PFMERGE: unites HyperLogLogs. The first key is the destination, and a source too."""

    keys: Sources
