"""Encodes and decodes the entries of the Raft log, which machine.py applies. All integers are little-endian.

    entry := u8 version, u64 time_ms, u32 batch_count, batch*
    batch := u64 origin, u64 seq, u32 ops_bytes, u32 op_count, op*
    op    := u8 1 (RUN), u8 kind, u16 channel_bytes, u32 count, u32 body_bytes, channel, u32 lengths[count], bodies
           | u8 2 (RULES), u32 bytes, rules                              canonical JSON, see rules.py
           | u8 3 (WRITE), u8 code, u32 bytes, fields                    a command, see operations.py

The process that received the writes encodes the batch, and the leader builds an entry by concatenating batches without
encoding them again. A publish is logged as a *run*: messages of one channel and kind that arrived together, and that
receive consecutive IDs.

An entry is validated completely before any part of it is returned. An entry written by a newer release raises
UnknownEntry. A node that cannot read a committed entry must stop, because skipping the entry would make its state
diverge.
"""

from __future__ import annotations

import struct
import sys
from collections.abc import Sequence
from struct import Struct

import msgspec

from riverbus import limits
from riverbus._native import BatchCodec
from riverbus.commands import Publish, ScriptCalls
from riverbus.commands.bounds import STORED_NAME_BYTES_MAX
from riverbus.commands.fields import decode_fields
from riverbus.core.state.operations import CODES, DECODERS, ENCODERS, AnyCommand, explain
from riverbus.core.state.operations import DamagedEntry as DamagedEntry
from riverbus.core.state.operations import UnknownEntry as UnknownEntry
from riverbus.messages import XADD

assert sys.byteorder == "little", "the processor must be little-endian: lengths are read and written in place"

ENTRY_VERSION = 1
ENTRY = Struct("<BQI")
BATCH = Struct("<QQII")
IN_MEMORY = 1 << 48  # flag in a batch's seq: it holds only publishes that are answered before their commit
OF_GATEWAY = 1 << 49  # flag in a batch's seq: its origin is a gateway. This does not affect how it is applied
CODEC = BatchCodec(Publish, ENCODERS, DECODERS, explain, STORED_NAME_BYTES_MAX)


SCRIPTS_OP = bytes((3, CODES[ScriptCalls]))  # the prefix of a script operation; a batch has only those or none
_CHECKED_MAX = 32
_CHECKED_BYTES_MAX = 256 * 1024  # larger batches are not cached in `_checked`


class Batch(msgspec.Struct):
    origin: int
    seq: int
    ops: list[AnyCommand]  # each is a `Run`, `Rules` or a command


class Entry(msgspec.Struct):
    time_ms: int
    batches: list[Batch]


# Caches decoded batches by header, so that a batch validated on its way into the log is not decoded again to be
# applied.
_checked: dict[bytes, tuple[bytes, Batch]] = {}


def encode_batch(
    origin: int, seq: int, commands: Sequence[AnyCommand], bytes_max: int = limits.OPERATION_BYTES_MAX
) -> bytes:
    """Encodes commands as a batch for the log. `bytes_max` limits the size of each operation.

    The result is decoded again as a check, and ValueError is raised if a replica could not read it.
    """
    try:
        data = CODEC.encode(origin, seq, commands, bytes_max)
        check_batch(data)
    except (DamagedEntry, UnknownEntry, OverflowError) as error:
        raise ValueError(str(error)) from error
    return data


def check_batch(data: bytes) -> Batch:
    """Decodes a batch that is about to be proposed, and caches the result for when the batch is applied."""
    batch = decode_batch(data)
    if len(data) <= _CHECKED_BYTES_MAX:
        if len(_checked) >= _CHECKED_MAX:
            _checked.clear()
        _checked[data[: BATCH.size]] = data, batch
    return batch


def encode_entry(time_ms: int, batches: Sequence[bytes]) -> bytes:
    return b"".join((ENTRY.pack(ENTRY_VERSION, time_ms, len(batches)), *batches))


def decode_entry(data: bytes) -> Entry:
    """Decodes a log entry with all its batches. Raises DamagedEntry or UnknownEntry."""
    try:
        version, time_ms, batch_count = ENTRY.unpack_from(data)
        if version != ENTRY_VERSION:
            raise UnknownEntry(f"entry of version {version}; this node knows {ENTRY_VERSION}")
        at = ENTRY.size
        batches = []
        for _ in range(batch_count):
            batch, at = _decode_batch(data, at)
            batches.append(batch)
    except struct.error as error:
        raise DamagedEntry(f"entry of {len(data)} bytes ends too early: {error}") from error
    if at != len(data):
        raise DamagedEntry(f"entry has {len(data) - at} bytes after its last batch")
    return Entry(time_ms, batches)


def operations_in(batch: bytes) -> Sequence[object]:
    """Returns the operations of a batch that is about to be proposed."""
    known = _checked.get(batch[: BATCH.size])
    decoded = known[1] if known is not None and known[0] == batch else check_batch(batch)
    return decoded.ops


def is_in_memory(data: bytes) -> bool:
    """True if the entry has batches and all of them are flagged IN_MEMORY. Only the batch headers are read."""
    at = ENTRY.size
    if len(data) <= at or data[0] != ENTRY_VERSION:
        return False
    while at + BATCH.size <= len(data):
        _, seq, ops_bytes, _ = BATCH.unpack_from(data, at)
        if not seq & IN_MEMORY:
            return False
        at += BATCH.size + ops_bytes
    return at == len(data)


def decode_batch(data: bytes) -> Batch:
    """Decodes data that contains exactly one batch. Raises DamagedEntry or UnknownEntry."""
    try:
        batch, at = _decode_batch(data, 0)
    except struct.error as error:
        raise DamagedEntry(f"batch of {len(data)} bytes ends too early: {error}") from error
    if at != len(data):
        raise DamagedEntry(f"batch has {len(data) - at} bytes after its end")
    return batch


def _decode_batch(data: bytes, at: int) -> tuple[Batch, int]:
    """Decodes the batch that begins at offset `at`, and returns it with the offset of its end."""
    known = _checked.pop(data[at : at + BATCH.size], None)
    if known is not None and data.startswith(known[0], at):
        return known[1], at + len(known[0])
    origin, seq, ops_bytes, op_count = BATCH.unpack_from(data, at)
    end = at + BATCH.size + ops_bytes
    try:
        ops = CODEC.decode(data, at + BATCH.size, end)
    except LookupError as error:
        raise UnknownEntry(str(error)) from None
    except ValueError as error:
        raise DamagedEntry(str(error)) from None
    if len(ops) != op_count:
        raise DamagedEntry(f"batch announces {op_count} operations and holds {len(ops)}")
    return Batch(origin, seq, ops), end


def message_fields(kind: int, body: bytes) -> list[bytes]:
    """Returns a message as a stream entry: a flat list of alternating fields and values. Raises DamagedFields."""
    return decode_fields(body) if kind == XADD else [b"message", body]
