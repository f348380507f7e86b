"""The format of a log entry: what is proposed, replicated, and applied by machine.py. All is little endian.

    entry := u8 version, u64 time_ms, u32 batch_count, batch*
    batch := u64 origin, u64 seq, u32 ops_bytes, u32 op_count, op*       its first node makes it; it never changes
    op    := u8 1 (RUN), u8 kind, u16 channel_bytes, u32 count, u32 body_bytes, channel, u32 lengths[count], bodies
           | u8 2 (RULES), u32 bytes, rules                              canonical JSON, see rules.py
           | u8 3 (WRITE), u8 code, u32 bytes, fields                    a command, see operations.py

A run is all messages of one channel and kind that arrived together. They get consecutive ids. An entry is checked as a
whole before anything of it is returned. One that a newer version wrote raises UnknownEntry: a node that can't read a
committed entry must stop, and never skip it. Runs in a row stay together, as the native `Runs`.
"""

from __future__ import annotations

import struct
import sys
from array import array
from collections.abc import Sequence
from itertools import chain, repeat
from struct import Struct
from typing import TypeAlias

import msgspec

from riverbus._native import Runs, encode_runs, split
from riverbus.commands import Publish
from riverbus.commands.fields import decode_fields
from riverbus.core.state.operations import DamagedNoun, Noun, UnknownNoun, decode_noun, encode_noun
from riverbus.core.state.rules import Rules, rules_from_bytes
from riverbus.limits import CHANNEL_BYTES_MAX, STORED_PREFIX_BYTES
from riverbus.messages import XADD, BusError, Kind, MessageId

assert sys.byteorder == "little", "lengths are read and written in place, as little-endian machine words"

ENTRY_VERSION = 1
OPCODE_RUN = 1
OPCODE_RULES = 2
OPCODE_WRITE = 3
ENTRY = Struct("<BQI")
BATCH = Struct("<QQII")
RUN = Struct("<BBHII")
RULES_OP = Struct("<BI")
WRITE = Struct("<BBI")
LENGTH = Struct("<I")
IN_MEMORY = 1 << 48  # in a batch's seq: it has only publishes that are answered before their commit
_RUN_BYTES = RUN.size
_NAME_BYTES_MAX = CHANNEL_BYTES_MAX + STORED_PREFIX_BYTES
_KIND_MAX = int(max(Kind))


class DamagedEntry(Exception):
    """The bytes are no entry: a length or a count does not add up."""


class UnknownEntry(Exception):
    """A newer version wrote the entry: this node does not know its version, or an opcode or kind in it."""


class Run(msgspec.Struct, gc=False):
    """Messages of one channel and kind. It refers to the bytes of the entry, so a run that is kept keeps them all."""

    channel: bytes
    kind: int
    count: int
    body_bytes: int
    data: bytes
    lengths_at: int  # where `data` has u32 lengths[count], then the bodies

    @classmethod
    def of(cls, channel: bytes, kind: int, payloads: Sequence[bytes]) -> Run:
        lengths = array("I", map(len, payloads))
        return cls(channel, kind, len(payloads), sum(lengths), lengths.tobytes() + b"".join(payloads), 0)

    @property
    def lengths(self) -> bytes:
        """The packed u32 lengths."""
        return self.data[self.lengths_at : self.lengths_at + 4 * self.count]

    @property
    def body(self) -> bytes:
        """All payloads, one after the other."""
        start = self.lengths_at + 4 * self.count
        return self.data[start : start + self.body_bytes]

    def payloads(self) -> list[bytes]:
        return split(self.data, self.lengths_at, self.count)


class RunResult(msgspec.Struct, gc=False):
    """`first` is the id of the run's first message; the ids of the others follow it. With an error it is None."""

    run: Run
    first: MessageId | None
    error: BusError | None


class RulesOp(msgspec.Struct, gc=False):
    """Replaces the configured rules of a shard."""

    rules: Rules


class WriteOp(msgspec.Struct, gc=False):
    """A command, as one of the nouns of `operations.TYPES`."""

    noun: Noun


Op: TypeAlias = Run | RulesOp | WriteOp
Part: TypeAlias = Runs | RulesOp | WriteOp
_OF_RUNS = (Run, RunResult)


class Batch(msgspec.Struct):
    origin: int
    seq: int
    parts: list[Part]

    @property
    def ops(self) -> list[Op]:
        """Each run by itself."""
        ops: list[Op] = []
        for part in self.parts:
            ops += map(part.run, range(len(part))) if isinstance(part, Runs) else (part,)
        return ops


class Entry(msgspec.Struct):
    time_ms: int
    batches: list[Batch]


class BatchBuilder:
    """Makes one batch: what a node wants to append to a shard's log in one turn."""

    __slots__ = ("_origin", "_parts", "_results", "_rules", "_runs", "_runs_at", "_size")

    def __init__(self, origin: int) -> None:
        self._origin = origin
        self._parts: list[bytes] = []
        self._runs: list[tuple[bytes, int, list[bytes]]] = []  # not encoded yet; the last one may grow
        self._runs_at = 0  # the batch's size without them
        self._rules = 0
        self._results = 0
        self._size = BATCH.size

    @property
    def size(self) -> int:
        """How many bytes `finish` would return."""
        return self._size

    def add_run(self, channel: bytes, kind: int, payloads: Sequence[bytes]) -> tuple[int, int]:
        """Returns (index of the run among the batch's results, index of the first payload in that run)."""
        runs, count = self._runs, len(payloads)
        size = 4 + len(payloads[0]) if count == 1 else 4 * count + sum(map(len, payloads))
        if not runs:
            self._runs_at = self._size
        elif (last := runs[-1])[0] == channel and last[1] == kind:
            offset = len(last[2])
            last[2].extend(payloads)
            self._size += size
            return self._results - 1, offset
        assert len(channel) <= _NAME_BYTES_MAX, "the front checks names"
        assert count, "a run holds a message"
        runs.append((channel, kind, [*payloads]))
        self._size += _RUN_BYTES + len(channel) + size
        self._results += 1
        return self._results - 1, 0

    def add_runs(self, publishes: list[Publish], count: int, size: int) -> None:
        """Each publish becomes a run of its own. They have `count` messages, and `size` bytes of names and payloads."""
        self._close_runs()
        size += _RUN_BYTES * len(publishes) + 4 * count
        self._parts.append(encode_runs(publishes, size))
        self._size += size
        self._results += len(publishes)

    def add_write(self, noun: Noun) -> int:
        """Returns its index among the batch's results: runs and writes have one each, in order."""
        return self.add_encoded(*encode_noun(noun))

    def add_encoded(self, code: int, fields: bytes) -> int:
        """Like `add_write`, but takes the result of `encode_noun`."""
        if self._runs:
            self._close_runs()
        self._parts += (WRITE.pack(OPCODE_WRITE, code, len(fields)), fields)
        self._size += WRITE.size + len(fields)
        self._results += 1
        return self._results - 1

    def add_rules(self, rules: bytes) -> None:
        self._close_runs()
        self._parts += (RULES_OP.pack(OPCODE_RULES, len(rules)), rules)
        self._rules += 1
        self._size += RULES_OP.size + len(rules)

    def finish(self, seq: int) -> bytes:
        """Returns the batch. Call it last, and once."""
        self._close_runs()
        header = BATCH.pack(self._origin, seq, self._size - BATCH.size, self._results + self._rules)
        batch = b"".join((header, *self._parts))
        assert len(batch) == self._size
        return batch

    def _close_runs(self) -> None:
        if self._runs:
            self._parts.append(encode_runs(self._runs, self._size - self._runs_at))
            self._runs = []


def runs_of(channels: Sequence[bytes], kind: int, payloads: Sequence[list[bytes]]) -> Runs:
    """A run for each channel, as if an entry had them."""
    messages = list(chain.from_iterable(payloads))
    size = _RUN_BYTES * len(channels) + sum(map(len, channels)) + 4 * len(messages) + sum(map(len, messages))
    data = encode_runs(list(zip(channels, repeat(kind), payloads)), size)
    return Runs(data, 0, size, _KIND_MAX, _OF_RUNS)


def encode_entry(time_ms: int, batches: Sequence[bytes]) -> bytes:
    return b"".join((ENTRY.pack(ENTRY_VERSION, time_ms, len(batches)), *batches))


def decode_entry(data: bytes) -> Entry:
    """Raises DamagedEntry, UnknownEntry."""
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


def is_in_memory(data: bytes) -> bool:
    """True if the entry has batches, and all of them are marked IN_MEMORY. It reads only their headers."""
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
    """A leader uses this to check a peer's batch before it goes into the log. Raises DamagedEntry, UnknownEntry."""
    try:
        batch, at = _decode_batch(data, 0)
    except struct.error as error:
        raise DamagedEntry(f"batch of {len(data)} bytes ends too early: {error}") from error
    if at != len(data):
        raise DamagedEntry(f"batch has {len(data) - at} bytes after its end")
    return batch


def _decode_batch(data: bytes, at: int) -> tuple[Batch, int]:
    origin, seq, ops_bytes, op_count = BATCH.unpack_from(data, at)
    at += BATCH.size
    end = at + ops_bytes
    if end > len(data):
        raise DamagedEntry(f"batch of {ops_bytes} bytes at {at} in {len(data)}")
    parts: list[Part] = []
    count = 0
    while at < end:
        if data[at] == OPCODE_RUN:
            try:
                runs = Runs(data, at, end, _KIND_MAX, _OF_RUNS)
            except LookupError as error:
                raise UnknownEntry(str(error)) from None
            except ValueError as error:
                raise DamagedEntry(str(error)) from None
            parts.append(runs)
            at, count = runs.end, count + len(runs)
        else:
            op, at = _decode_write(data, at, end) if data[at] == OPCODE_WRITE else _decode_rules(data, at, end)
            parts.append(op)
            count += 1
    if at != end or count != op_count:
        raise DamagedEntry(f"batch announces {op_count} operations and holds {count}")
    return Batch(origin, seq, parts), at


def _decode_rules(data: bytes, at: int, end: int) -> tuple[RulesOp, int]:
    if data[at] != OPCODE_RULES:
        raise UnknownEntry(f"operation {data[at]}")
    _, size = RULES_OP.unpack_from(data, at)
    at += RULES_OP.size
    if at + size > end:
        raise DamagedEntry("rules do not fit their batch")
    try:
        return RulesOp(rules_from_bytes(data[at : at + size])), at + size
    except ValueError as error:
        raise DamagedEntry(f"rules cannot be read: {error}") from error


def _decode_write(data: bytes, at: int, end: int) -> tuple[WriteOp, int]:
    _, code, size = WRITE.unpack_from(data, at)
    at += WRITE.size
    if at + size > end:
        raise DamagedEntry("a command does not fit its batch")
    try:
        return WriteOp(decode_noun(code, data[at : at + size])), at + size
    except UnknownNoun as error:
        raise UnknownEntry(str(error)) from error
    except DamagedNoun as error:
        raise DamagedEntry(f"a command cannot be read: {error}") from error


def message_fields(kind: int, body: bytes) -> list[bytes]:
    """The fields and values, in turn, of a message as a stream entry. Raises DamagedFields."""
    return decode_fields(body) if kind == XADD else [b"message", body]
