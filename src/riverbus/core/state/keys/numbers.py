"""Numbers that are stored as text, in strings and in the fields of hashes."""

from __future__ import annotations

import re
from decimal import Context, Decimal

from riverbus.commands.bounds import I64_MAX, I64_MIN

FLOAT_BYTES_MAX = 512
_INTEGER = re.compile(rb"0|-?[1-9][0-9]{0,18}")
_FLOAT = re.compile(rb"[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d{1,4})?")
_FLOATS = Context(prec=40)  # more than Redis' 80 bits, and the same on every machine
_FLOAT_MAX = Decimal("1e308")


def parse_integer(text: bytes) -> int | None:
    """None unless the text is a signed 64-bit integer in canonical form."""
    return number if _INTEGER.fullmatch(text) and I64_MIN <= (number := int(text)) <= I64_MAX else None


def is_float(text: bytes) -> bool:
    return len(text) <= FLOAT_BYTES_MAX and _FLOAT.fullmatch(text) is not None


def float_sum(left: bytes, right: bytes) -> bytes | None:
    """None if it is too large."""
    total = _FLOATS.add(Decimal(left.decode()), Decimal(right.decode()))
    if abs(total) > _FLOAT_MAX:
        return None
    text = f"{total:.17f}".rstrip("0").rstrip(".").encode()
    return b"0" if text == b"-0" else text
