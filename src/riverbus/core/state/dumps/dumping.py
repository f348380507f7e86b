"""Implements DUMP.

The payload uses the oldest RDB version that can represent the value, so that as many servers as possible can restore
it. A large value is encoded in steps from a copy of the key.

The size of the payload and the work of encoding it can cause a logged transaction to be rejected (work.py), so changing
either requires a new format version.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from riverbus import limits
from riverbus._native import Deque, Table
from riverbus.commands import DumpKey
from riverbus.core.loop.steps import Steps, Task, holding, whole
from riverbus.core.model.rdb.payloads import TooLarge, ValueType, encode_length, encode_string, sealed
from riverbus.core.model.rdb.values import SCORE
from riverbus.core.model.refusals import REPLY_TOO_LARGE
from riverbus.core.state.collections.common import Read, chunks_of
from riverbus.core.state.dumps.dumping_streams import StreamDump
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import CollectionKey, StreamKey, StringKey
from riverbus.messages import Reply

_PLAIN_VERSION = 6  # of Redis 2.6, the first with RESTORE
_BINARY_SCORES_VERSION = 8
_SHORT_MEMORY_BYTES = 2048  # such a key needs no task


def _encode_scored(pair: tuple[bytes, float]) -> bytes:
    name, score = pair
    return encode_string(name) + SCORE.pack(score)


_FORMS: dict[str, tuple[ValueType, Read, Callable[[Any], bytes]]] = {
    "list": (ValueType.LIST, Deque.values, encode_string),
    "set": (ValueType.SET, Table.names, encode_string),
    "hash": (ValueType.HASH, Table.flat, encode_string),
    "zset": (ValueType.ZSET, Table.pairs, _encode_scored),
}


def dump(space: BaseKeyspace, command: DumpKey, now_ms: int) -> Reply | Steps:
    key = space.use(command.key, now_ms)
    if key is None:
        return None
    if isinstance(key, StreamKey):
        return _stream_payload(StreamDump(space, key, now_ms))
    task: Steps
    if isinstance(key, StringKey):
        task = sealed([ValueType.STRING.to_bytes(1), encode_length(key.size), key.value], _PLAIN_VERSION)
    else:
        task = _collection_payload(key.frozen())
    return whole(task) if key.memory <= _SHORT_MEMORY_BYTES else task


def _collection_payload(key: CollectionKey) -> Steps:
    form, read, encode = _FORMS[key.type_name]

    def encoded_chunks() -> Iterator[bytes | int]:
        for chunk in chunks_of(key.items, read, 0, len(key.items)):
            yield b"".join(map(encode, chunk))
            yield len(chunk)

    try:
        pieces = yield from _gathered(encoded_chunks())
    except TooLarge:
        return REPLY_TOO_LARGE
    version = _BINARY_SCORES_VERSION if form is ValueType.ZSET else _PLAIN_VERSION
    return (yield from sealed([form.to_bytes(1), encode_length(len(key.items)), *pieces], version))


def _stream_payload(stream: StreamDump) -> Steps:
    try:
        pieces = yield from _gathered(stream.pieces())
    except TooLarge:
        return REPLY_TOO_LARGE
    return (yield from sealed([stream.head(), *pieces], stream.version))


def _gathered(steps: Iterable[bytes | int]) -> Task[list[bytes]]:
    """Collects pieces as the client's memory, and passes the costs between them on. Raises TooLarge."""
    pieces = []
    size = 0
    for step in steps:
        if isinstance(step, int):
            yield step
            continue
        pieces.append(step)
        size += len(step)
        if size > limits.OUTBOX_REPLIES_BYTES_MAX:
            raise TooLarge
        yield holding(1 + limits.WORK_US * len(step) // limits.COPIED_BYTES_OF_WRITE, size)
    return pieces
