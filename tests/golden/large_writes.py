"""A transaction in parts in `story.py`. Stored sets were made of this: never change it."""

from __future__ import annotations

from riverbus.commands import Del, Increase, LongTransaction, SetString, Transaction
from riverbus.core.state.operations import encode_part

_PARTS = (
    Transaction((), ()),
    Transaction((), (SetString(b"made in steps", b"1"), Increase(b"made in steps", 2))),
    Transaction((), (Del((b"made in steps", b"never made")),)),
)

LARGE_WRITES = (LongTransaction(tuple(map(encode_part, _PARTS))),)
