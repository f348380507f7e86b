"""Bitmaps, HyperLogLogs and set algebra in `story.py`. Stored sets were made of this: never change it."""

from __future__ import annotations

from riverbus import commands
from riverbus.commands import BitAccess, RangeEnd, Transaction

_VISITORS = tuple(b"visitor %d" % at for at in range(2000))
_ACCESSES = BitAccess("set", 3, 13, True, -77), BitAccess("incrby", 40, 8, False, 300, "sat"), BitAccess("get", 5, 7)
_SETS, _SCORED = (b"algebra:left", b"algebra:right"), (b"algebra:scored", b"algebra:left")
_READS = (
    commands.GetBits(b"bits", _ACCESSES[2:]),
    commands.BitCount(b"bits", 1, -2, True),
    commands.BitPos(b"bits", True, 1, 5),
    commands.PfCount((b"hll:sparse", b"hll:dense")),
    commands.Combine(_SCORED, "inter", True, (2.0, 0.5), "max", True),
    commands.CombineCount(_SETS, limit=5),
)

BITS_AND_ALGEBRA_ENTRIES = (
    commands.SetRange(b"bits", 2, b"range"),
    commands.SetBits(b"bits", _ACCESSES),
    commands.BitOp((b"bits:inverted", b"bits"), "not"),
    commands.PfAdd(b"hll:sparse", _VISITORS[:20]),
    commands.PfAdd(b"hll:dense", _VISITORS[10:]),
    commands.PfMerge((b"hll:merged", b"hll:sparse", b"hll:dense")),
    commands.SAdd(_SETS[0], (b"a", b"b", b"c")),
    commands.SAdd(_SETS[1], (b"c", b"d")),
    commands.CombineStore((b"algebra:rest", *_SETS), "diff"),
    commands.CombineStore((_SCORED[0], *_SETS), "union", True, (0.1, 3.0)),
    commands.ZRangeStore((b"algebra:top", _SCORED[0]), RangeEnd(0.0, False), RangeEnd(9.0, True), True, 1, 2),
    Transaction((), _READS),
)
