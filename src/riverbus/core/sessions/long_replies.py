"""The streaming encoder: a reply that is too long for one quantum is encoded in chunks, by a task.

Nothing predicts a reply's size. The protocol's encoder gives up at CHUNK_BYTES, and is then given fewer items.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain
from typing import Any, Protocol

from riverbus.commands import Command, Pairs, touched_by
from riverbus.core.loop.steps import LazyArray, Steps, Wrap, slices
from riverbus.core.model.refusals import REPLY_TOO_LARGE
from riverbus.core.ports.interfaces import Backend
from riverbus.core.ports.queries import LookUp
from riverbus.limits import BYTES_PER_US, QUANTUM_US
from riverbus.messages import (
    Couples,
    Encoded,
    EncodedArray,
    Entries,
    EntryRun,
    ErrorReply,
    Fields,
    Members,
    Reply,
    Several,
)

CHUNK_BYTES = QUANTUM_US * BYTES_PER_US
_SHAPES: dict[Wrap, str] = {Members: "set", Fields: "map"}


class BoundedEncoder(Protocol):
    @property
    def key(self) -> str: ...

    def encode(self, reply: Reply) -> bytes: ...

    def encode_within(self, reply: Reply, bytes_max: int) -> bytes | None:
        """None if the reply takes more bytes."""
        ...


def lookups(backend: Backend, command: Command | None) -> Iterator[Callable[[], object]]:
    """The parts of a read (loop/cold_reads.py): each looks up one of its keys."""
    keys = () if command is None else touched_by(command)
    for key in keys if len(keys) > 1 else ():
        yield partial(backend.query, backend.shard_of(key), LookUp(key))


class _ReplyTooLarge(Exception):
    """A lazy array has taken the reply above its limit."""


class StreamingEncoder:
    """Encodes one reply. `on_size` gets the bytes so far. Long lists are emptied: to free them at once is slow, too."""

    def __init__(self, encoder: BoundedEncoder, bytes_max: int, on_size: Callable[[int], None]) -> None:
        self._encoder = encoder
        self._bytes_max = bytes_max
        self._on_size = on_size
        self._size = 0

    def encode(self, reply: Reply) -> Steps:
        """Returns `Encoded`, or an error."""
        if type(reply) is ErrorReply:
            return reply
        try:
            return Encoded(self._encoder.encode((yield from self._reduce(reply))))
        except _ReplyTooLarge:
            return REPLY_TOO_LARGE

    def _reduce(self, reply: Reply) -> Steps:
        """An equal reply, whose arrays are bytes."""
        if type(reply) is LazyArray:
            return (yield from self._array(reply.chunks, reply.wrap, is_limited=True))
        if type(reply) is Pairs:
            pairs = []
            for key, value in reply.items:
                pairs.append((key, (yield from self._reduce(value))))
            return Pairs(tuple(pairs))
        if (data := self._encoder.encode_within(reply, CHUNK_BYTES)) is not None:
            self._size += len(data)
            yield 1 + len(data) // BYTES_PER_US
            return Encoded(data)
        if type(reply) is dict:
            return dict((yield from self._reduce(Pairs(tuple(reply.items())))).items)  # type: ignore[attr-defined]
        if isinstance(reply, Members | Fields | Couples):
            return (yield from self._array(slices(reply.items), type(reply)))
        if type(reply) is Entries:
            entries = (
                EntryRun(first.plus(at), kind, [body])
                for first, kind, bodies in reply.runs
                for at, body in enumerate(bodies)
            )
            return (yield from self._array(slices(entries)))
        return (yield from self._array([reply])) if type(reply) is list else reply

    def _array(self, chunks: Iterable[list[Any] | int], wrap: Wrap = None, *, is_limited: bool = False) -> Steps:
        parts: list[bytes] = []
        length, count = 0, QUANTUM_US
        is_flat = wrap is Couples and self._encoder.key == "resp2"
        for chunk in chunks:
            if isinstance(chunk, int):
                yield chunk
                continue
            items = list(chain.from_iterable(chunk)) if is_flat else chunk
            at = 0
            while some := items[at : at + count]:
                size, data = self._size, self._encoder.encode_within(Several(tuple(some)), CHUNK_BYTES)
                if data is None and len(some) > 1:
                    count = len(some) // 2
                    yield QUANTUM_US // 4
                    continue
                if data is None:
                    data = self._encoder.encode((yield from self._reduce(some[0])))
                elif 2 * len(data) < CHUNK_BYTES:
                    count = min(2 * count, QUANTUM_US)
                parts.append(data)
                items[at : at + len(some)] = [None] * len(some)
                at += len(some)
                self._size = size + len(data)
                if is_limited and self._size > self._bytes_max:
                    raise _ReplyTooLarge
                self._on_size(self._size)
                yield 2 * len(some) + len(data) // BYTES_PER_US
            length += at
        return EncodedArray(length, parts, _SHAPES.get(wrap, "array"))
