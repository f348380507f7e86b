"""The body of an XADD message: its fields as one bytes object, the form in which the log and the windows keep them.

Little endian: u32 count, then count u32 lengths, then the bodies one after another. The items are flat and alternate,
[name, value, name, value]: what Redis takes and gives back. The format is in the log for ever; lengths stand in one
block so that encoding is one `pack` and one `join`, and decoding one `unpack` and slices.

Used by `wire/` (XADD's parser) and `core/state/entries.py` (the reader); imports nothing of Riverbus, so both may.
Invariant: decode_fields(encode_fields(x)) == x, and decode_fields accepts nothing that encode_fields can't have made.
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct, pack, unpack_from

_COUNT = Struct("<I")


class DamagedFields(ValueError):
    """The bytes aren't what `encode_fields` makes."""


def encode_fields(fields: Sequence[bytes]) -> bytes:
    """Packs alternating names and values into an entry's body. Raises ValueError unless they are one or more pairs."""
    count = len(fields)
    if count == 0 or count % 2:
        raise ValueError(f"fields must be pairs of a name and a value, got {count} items")
    return pack(f"<{count + 1}I", count, *map(len, fields)) + b"".join(fields)


def field_count(body: bytes | memoryview) -> int:
    """Returns how many names and values a sound body has."""
    count: int = _COUNT.unpack_from(body)[0]
    return count


def decode_fields(body: bytes) -> list[bytes]:
    """Returns the alternating names and values of a body. Raises DamagedFields, after work bounded by len(body)."""
    if len(body) < _COUNT.size:
        raise DamagedFields(f"packed fields must begin with their count, got only {len(body)} bytes")
    (count,) = _COUNT.unpack_from(body)
    at = _COUNT.size * (count + 1)
    if count == 0 or count % 2 or at > len(body):
        raise DamagedFields(f"packed fields must hold their {count} lengths, got only {len(body)} bytes")
    lengths = unpack_from(f"<{count}I", body, _COUNT.size)
    if at + sum(lengths) != len(body):
        raise DamagedFields(f"packed fields must have the {sum(lengths)} bytes of their lengths, got {len(body) - at}")
    fields = []
    for length in lengths:
        fields.append(body[at : at + length])
        at += length
    return fields
