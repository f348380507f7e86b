"""Finds the entry of a message that is older than the journal, as after a restart, while the log still has it."""

from __future__ import annotations

from bisect import bisect_left

from riverbus._native import ENTRY_NORMAL, Log, Run
from riverbus.commands import Publish, PublishOnce, PublishRun, PublishRuns, Transaction, XAdd, keys_of
from riverbus.core.state.entries import ENTRY, decode_entry
from riverbus.messages import MessageId


def in_log(log: Log, shard: int, channel: bytes, id_: MessageId) -> tuple[int, int] | None:
    """The index and term of the first entry of the id's time that publishes to the channel.

    Several may have the same millisecond. Then the message is in one of them.
    """
    indexes = range(log.first_index(shard), log.commit_index(shard) + 1)
    for index in indexes[bisect_left(indexes, id_.ms, key=lambda index: _time_ms(log, shard, index)) :]:
        term, kind, data = log.entry(shard, index)
        if kind != ENTRY_NORMAL or not data:
            continue
        entry = decode_entry(data)
        if entry.time_ms > id_.ms:
            break
        if any(_publishes(op, channel) for batch in entry.batches for op in batch.ops):
            return index, term
    return None


def _time_ms(log: Log, shard: int, index: int) -> int:
    """The time of an entry. An entry that Raft itself makes has none, so the time of the next entry is taken."""
    last = log.commit_index(shard)
    while index <= last:
        _, kind, data = log.entry(shard, index)
        if kind == ENTRY_NORMAL and data:
            time_ms: int = ENTRY.unpack_from(data)[1]
            return time_ms
        index += 1
    return 1 << 64


def _publishes(op: object, channel: bytes) -> bool:
    if isinstance(op, Transaction):
        return any(_publishes(each, channel) for each in op.commands)
    if isinstance(op, Publish | PublishOnce | PublishRun | PublishRuns | XAdd):
        return channel in keys_of(op)
    return isinstance(op, Run) and op.channel == channel
