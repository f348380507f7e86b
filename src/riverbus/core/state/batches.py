"""A node's own batch: its commands become bytes for the log, and what was applied becomes a result for each."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from riverbus import limits
from riverbus._native import Runs
from riverbus.commands import Command, Publish, Receivers, Transaction
from riverbus.core.state.entries import BatchBuilder, UnknownEntry, decode_batch
from riverbus.core.state.machine import BatchResult, WriteResult
from riverbus.core.state.operations import decode_noun, encode_noun
from riverbus.messages import BusError, Repeated, Reply, RunIds


class Audience(Protocol):
    """Counts this node's subscribers."""

    def receivers(self, channel: bytes, kind: int) -> int: ...

    def receivers_of(self, runs: Runs) -> list[int]: ...


def encode_batch(origin: int, seq: int, commands: Sequence[Command]) -> bytes:
    """Consecutive publishes to one channel become one run. Raises ValueError for what a replica could not read."""
    builder = BatchBuilder(origin)
    for command in commands:
        if type(command) is Publish:
            builder.add_run(*command[:3])
            continue
        code, fields = encode_noun(command)
        if len(fields) > limits.OPERATION_BYTES_MAX:
            raise ValueError(f"it has {len(fields)} bytes, the limit is {limits.OPERATION_BYTES_MAX}")
        decode_noun(code, fields)
        builder.add_encoded(code, fields)
    return builder.finish(seq)


def results_of(batch: BatchResult, commands: Sequence[Command], audience: Audience) -> tuple[list[Reply], list[int]]:
    """For each command its reply or a BusError, and how many messages it has appended."""
    replies: list[Reply] = []
    messages: list[int] = []
    results, offset = iter(batch.results), 0
    for command in commands:
        if not offset:
            result = next(results)
        if isinstance(result, WriteResult):
            reply = result.reply
            if type(command) is Transaction and type(reply) is list:
                counts = [audience.receivers(each.run.channel, each.run.kind) for each in result.runs]
                reply = [counts[item.run] if type(item) is Receivers else item for item in reply]
            replies.append(reply)
            messages.append(sum([each.run.count for each in result.runs]))
            continue
        channel, kind, payloads, style = command
        count = len(payloads)
        if result.first is None:
            replies.append(result.error)
        elif style == "id":
            replies.append(RunIds(result.first.plus(offset), count))
        else:
            receivers = audience.receivers(channel, kind)
            replies.append(receivers if count == 1 else Repeated(receivers, count))
        messages.append(0 if result.first is None else count)
        offset = (offset + count) % result.run.count
    return replies, messages


def writes_in(batch: bytes) -> int | BusError:
    """How many messages and commands a peer's batch has, or why this version can't propose it. Raises DamagedEntry."""
    try:
        return sum([part.messages if type(part) is Runs else 1 for part in decode_batch(batch).parts])
    except UnknownEntry as unknown:
        return BusError(f"the shard's leader is of an older version: {unknown}")
