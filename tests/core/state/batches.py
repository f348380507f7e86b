"""Builds batches, malformed ones too, by an encoder of its own; and reads results one operation at a time."""

from __future__ import annotations

from struct import pack
from typing import NamedTuple

from riverbus.core.state.entries import decode_batch
from riverbus.core.state.operations import ENCODERS
from riverbus.core.state.replies import Deferred


def packed(payloads):
    return pack(f"<{len(payloads)}I", *map(len, payloads)) + b"".join(payloads)


def encode_command(command):
    code, encode = ENCODERS[type(command)]
    return code, encode(command)


def decode_command(code, fields):
    builder = BatchBuilder(1)
    builder.add_encoded(code, fields)
    return decode_batch(builder.finish(1)).ops[0]


class BatchBuilder:
    def __init__(self, origin):
        self._origin, self._ops = origin, []

    def add_run(self, channel, kind, payloads):
        if not self._ops or self._ops[-1][:2] != (channel, kind):
            self._ops.append((channel, kind, []))
        self._ops[-1][2].extend(payloads)

    def add_write(self, command):
        self.add_encoded(*encode_command(command))

    def add_encoded(self, code, fields):
        self._ops.append(pack("<BBI", 3, code, len(fields)) + fields)

    def add_rules(self, rules):
        self._ops.append(pack("<BI", 2, len(rules)) + rules)

    def finish(self, seq):
        ops = b"".join(op if isinstance(op, bytes) else _run(*op) for op in self._ops)
        return pack("<QQII", self._origin, seq, len(ops), len(self._ops)) + ops


def _run(channel, kind, payloads):
    return pack("<BBHII", 1, kind, len(channel), len(payloads), sum(map(len, payloads))) + channel + packed(payloads)


class Appended(NamedTuple):
    channel: bytes
    kind: int
    first: tuple
    payloads: list


class Result(NamedTuple):
    op: object
    outcome: object
    runs: list[Appended]
    events: list

    @property
    def reply(self):
        return self.outcome.render() if isinstance(self.outcome, Deferred) else self.outcome

    @property
    def first(self):
        return self.runs[0].first if self.runs else None


def results_in(applied, kind=object):
    """Those of the operations of one type. Commands are tuples."""
    return [
        Result(
            op, outcome, [*map(Appended._make, batch.appended.between(at, at + 1).select())], batch.events.get(at, [])
        )
        for batch in applied.results
        for at, (op, outcome) in enumerate(zip(batch.ops, batch.outcomes, strict=True))
        if isinstance(op, kind)
    ]
