"""How the messages of a channel lie in memory: runs as packed pieces, and pieces in chunks. All is little endian.

    piece := u64 ms, u64 seq, u8 kind, u32 count, u32 body_bytes, u32 lengths[count], bodies
    chunk := piece | piece+ trailer            trailer := u64 last_ms, u64 last_seq, u32 count, u32 bytes

The messages of a piece have the same kind and millisecond, and consecutive sequence numbers. A chunk is an immutable
`bytes`: the cyclic collector ignores it, and a snapshot shares it and writes it as it is. Its first id is at offset 0,
where a bisection finds it. A chunk of one piece needs no trailer, as the piece's header says the same.
An object for each message would take 200 bytes more. Arrays for each channel would have to be copied for a snapshot.
"""

from __future__ import annotations

from collections.abc import Iterator
from struct import Struct

import msgspec

from riverbus._native import split

PIECE = Struct("<QQBII")
PIECE_BYTES = PIECE.size
TRAILER = Struct("<QQII")
FIRST_ID: Struct = Struct("<QQ")


class Summary(msgspec.Struct, gc=False):
    """The sums of a whole chunk. Its pieces end at `end`."""

    last_ms: int
    last_seq: int
    count: int
    bytes: int
    end: int


class Piece(msgspec.Struct, gc=False):
    """Messages skip ... count - 1 of the piece at `offset` of `chunk`. Message 0 has the id ms-seq."""

    ms: int
    seq: int
    kind: int
    count: int
    body_bytes: int
    skip: int
    chunk: bytes
    offset: int
    next_offset: int

    @property
    def last_seq(self) -> int:
        return self.seq + self.count - 1

    def payloads(self, keep: int | None = None) -> list[bytes]:
        """The messages from `skip` on: `keep` of them, or all."""
        return split(self.chunk, self.offset + PIECE_BYTES, self.count, self.skip, keep)

    def lengths(self) -> memoryview:
        """The lengths of the messages from `skip` on."""
        return lengths_of(self.chunk, self.offset, self.count)[self.skip :]


def lengths_of(chunk: bytes, offset: int, count: int) -> memoryview:
    start = offset + PIECE_BYTES
    return memoryview(chunk)[start : start + 4 * count].cast("I")


def summarize(chunk: bytes) -> Summary:
    ms, seq, _, count, body_bytes = PIECE.unpack_from(chunk)
    size = len(chunk)
    if PIECE_BYTES + 4 * count + body_bytes == size:
        return Summary(ms, seq + count - 1, count, body_bytes, size)
    end = size - TRAILER.size
    last_ms, last_seq, messages, size = TRAILER.unpack_from(chunk, end)
    return Summary(last_ms, last_seq, messages, size, end)


def walk(chunk: bytes, offset: int, skip: int, end: int) -> Iterator[Piece]:
    """The pieces from `offset` to `end`, the first without `skip` messages."""
    while offset < end:
        ms, seq, kind, count, body_bytes = PIECE.unpack_from(chunk, offset)
        next_offset = offset + PIECE_BYTES + 4 * count + body_bytes
        yield Piece(ms, seq, kind, count, body_bytes, skip, chunk, offset, next_offset)
        offset = next_offset
        skip = 0


assert TRAILER.size < PIECE_BYTES + 4, "readers tell the end of the pieces by that"
