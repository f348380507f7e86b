"""What is in the file of a snapshot, and how it is read. snapshots.py writes it.

file   := slice*, footer                                       little endian
slice  := u32 length, u64 xxh3_64 of the payload, payload      as core/state/snapshot/writer.py frames them
footer := magic, u64 bytes of the slices, xxh3_128 of them
"""

from __future__ import annotations

import errno
import os
import re
import struct
from collections.abc import Iterator
from pathlib import Path

from riverbus import system
from riverbus.core.state.snapshot.writer import FRAME
from riverbus.limits import PEER_FRAME_BYTES_MAX

FOOTER = struct.Struct("<8sQ16s")
FOOTER_MAGIC = b"RBSNAP1\n"
SNAP = re.compile(r"shard-(\d+)-(\d+)\.snap")


def name_of(shard: int, index: int) -> str:
    return f"shard-{shard}-{index}.snap"


def read_snapshot(path: Path, at: int = 0) -> Iterator[bytes]:
    """The slices of a committed file, from an offset on. Raises OSError if it is missing or damaged."""
    with path.open("rb") as file:
        system.advise_sequential(file.fileno())
        size, _ = read_footer(file.fileno())
        for framed in read_slices(file.fileno(), at, size):
            at += len(framed)
            uncache(file.fileno(), at)
            yield framed
        if at != size:
            raise OSError(errno.EIO, "a slice is damaged or cut short", file.name)


def uncache(descriptor: int, size: int) -> None:
    """Take the first `size` bytes of a file out of the page cache.

    There a snapshot would double the state's memory, and its removal would free all of that at once (decision 28).
    """
    if size:  # 0 would mean all
        system.advise_unneeded(descriptor, size)


def read_footer(descriptor: int) -> tuple[int, bytes]:
    """The size of the slices, and their digest. Raises OSError if the footer is wrong."""
    size = os.fstat(descriptor).st_size - FOOTER.size
    data = os.pread(descriptor, FOOTER.size, max(size, 0))
    if size >= 0 and len(data) == FOOTER.size:
        magic, slices, digest = FOOTER.unpack(data)
        if magic == FOOTER_MAGIC and slices == size:
            return slices, digest
    raise OSError(errno.EIO, "a snapshot file is cut short or damaged")


def read_slices(descriptor: int, at: int, size: int) -> Iterator[bytes]:
    """The slices between two offsets. Ends early at a slice that is cut short."""
    while at + FRAME.size <= size:
        head = os.pread(descriptor, FRAME.size, at)
        length = FRAME.unpack(head)[0] if len(head) == FRAME.size else size
        if length > PEER_FRAME_BYTES_MAX or at + FRAME.size + length > size:
            return
        framed = os.pread(descriptor, FRAME.size + length, at)
        if len(framed) < FRAME.size + length:
            return
        yield framed
        at += len(framed)
