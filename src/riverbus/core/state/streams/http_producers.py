"""Tracks the epoch and last sequence number of each producer of an HTTP stream (Durable Streams, section 5.2.1).

A stream must remember all of its producers until it is closed or deleted. If the stream forgot a producer, a retried
append would be stored twice, and the producer's next append would receive a 409 response, which the official client
retries forever.

Up to STREAM_RECORD_PRODUCERS producers are stored in the key's `HttpState`, so they are evicted from memory together
with an idle disk stream. When one more producer arrives, all producers move to a persistent (copy-on-write) table,
which can be updated or copied without visiting every producer. That table counts toward the key's memory and pins the
key in memory.

Below format version LASTING_PRODUCERS there is no separate table, and the producer that has been idle longest is
forgotten instead.
"""

from __future__ import annotations

from msgspec.structs import replace

from riverbus import limits
from riverbus.commands import StreamProducer
from riverbus.commands import StreamVerdict as Verdict
from riverbus.core.model.levels import LASTING_PRODUCERS
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import (
    EPOCH_AND_SEQ,
    HTTP_PRODUCER_COST,
    OF_XADD,
    HttpState,
    StreamKey,
    new_producer_table,
)

Judgement = tuple[Verdict, tuple[int, int]]  # with the epoch and the number of the reply


def last_write(key: StreamKey, id_: bytes) -> tuple[int, int] | None:
    """Returns the epoch and the number of a producer's last append, or None if it is new."""
    if key.producer_table is not None:
        packed = key.producer_table.get(id_)
        return None if packed is None else EPOCH_AND_SEQ.unpack(packed)
    for known in reversed((key.http or OF_XADD).producers):
        if known.id == id_:
            return known.epoch, known.seq
    return None


def judge(last: tuple[int, int] | None, producer: StreamProducer) -> Judgement:
    """Checks a producer's epoch and number against its last append (section 5.2.1).

    An unknown producer may have any epoch, and begins at 0.
    """
    _, epoch, seq = producer
    last_epoch, last_seq = last or (epoch, -1)
    if epoch < last_epoch:
        return Verdict.STALE_EPOCH, (last_epoch, last_seq)
    if epoch > last_epoch:
        return (Verdict.EPOCH_NOT_AT_ZERO, (last_epoch, last_seq)) if seq else (Verdict.DONE, (epoch, seq))
    if seq <= last_seq:
        return Verdict.DUPLICATE, (epoch, last_seq)
    return Verdict.DONE if seq == last_seq + 1 else Verdict.SEQUENCE_GAP, (epoch, last_seq + 1)


def is_over_limit(key: StreamKey, id_: bytes) -> bool:
    """True if this producer is new, and the stream can keep no more."""
    table = key.producer_table
    return table is not None and len(table) >= limits.STREAM_PRODUCERS_MAX and id_ not in table


def has_memory_for(space: BaseKeyspace, key: StreamKey, id_: bytes) -> bool:
    """True if the producer is known, or fits the memory budget.

    The table is in memory even if the stream is on disk.
    """
    memory = HTTP_PRODUCER_COST + len(id_)
    if key.producer_table is not None:
        return id_ in key.producer_table or space.admits_stream(key.name, memory)
    if _outgrows_record(space, key, id_):
        return space.admits_stream(key.name, memory + (key.memory if key.is_cataloged else 0))
    return True


def remember(space: BaseKeyspace, key: StreamKey, state: HttpState, producer: StreamProducer) -> None:
    """Records the epoch and sequence number of a producer's append, and stores `state` in the stream's key."""
    if key.producer_table is None and not _outgrows_record(space, key, producer.id):
        others = [each for each in state.producers if each.id != producer.id]
        space.set_http(key, replace(state, producers=(*others, producer)[-limits.STREAM_RECORD_PRODUCERS :]))
        return
    space.set_http(key, replace(state, producers=()))
    before = key.table_memory
    if key.producer_table is None:
        key.producer_table = new_producer_table()
    for id_, epoch, seq in (*state.producers, producer):
        key.producer_table.set(id_, EPOCH_AND_SEQ.pack(epoch, seq))
    space.entry.digest += key.producer_table.digest
    if growth := key.table_memory - before:
        space.charge_stream(key, growth)


def drop_table(space: BaseKeyspace, key: StreamKey) -> None:
    """Frees the table of HTTP producers of a stream that takes no more appends. The caller has touched the key."""
    if freed := key.table_memory:
        key.producer_table = None
        space.charge_stream(key, -freed)


def _outgrows_record(space: BaseKeyspace, key: StreamKey, id_: bytes) -> bool:
    """True if this producer is one more than the stream's record can hold."""
    is_full = len((key.http or OF_XADD).producers) >= limits.STREAM_RECORD_PRODUCERS
    return is_full and space.level >= LASTING_PRODUCERS and last_write(key, id_) is None
