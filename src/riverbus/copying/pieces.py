"""Reads and compares a large string or collection, one piece at a time."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Any

from riverbus.client.values import Refused
from riverbus.copying.keys import FIELD_DEADLINES, HASH, SET, STRING, VERBS, ZSET, Key, NotCopied, field_ttls
from riverbus.copying.server import Bounded, Command, Server, TooLarge, checked
from riverbus.limits import COPY_PIECE_BYTES, COPY_PIECE_ELEMENTS, COPY_WEIGHED_ELEMENTS_MAX

_GROWTH = 8  # of the count, from one piece to the next
_FRAMING = 8  # RESP takes less than so many bytes for each byte of a string


class PieceReader:
    """Chooses how many elements to ask for, since no command takes a limit in bytes.

    It goes by the size of the last ones, and by the key's mean, which warns of large ones further on. A reply that is
    too large all the same is dropped while it arrives.
    """

    def __init__(self, server: Server, name: bytes, length: int) -> None:
        self._server = server
        self._name = name
        self._length = length
        self._count = 1
        self._count_max: int | None = None
        self._careful_reads = 0  # the count does not grow for so many, since large elements are near

    async def read(self, command: Callable[[int], Command]) -> Any:
        """Returns the reply to `command(count)`. Raises Refused."""
        if self._count > _GROWTH:
            self._count_max = self._count_max or await self._count_by_mean()
            self._count = min(self._count, self._count_max)
        reply = await self._read_what_fits(command)
        growth = 1 if self._careful_reads else _GROWTH
        self._careful_reads = max(0, self._careful_reads - 1)
        fitting = self._count * COPY_PIECE_BYTES // max(1, size_of(reply))
        self._count = max(1, min(fitting, self._count * growth, COPY_PIECE_ELEMENTS))
        return reply

    async def _read_what_fits(self, command: Callable[[int], Command]) -> Any:
        while self._count > 1:
            try:
                return checked(await self._server.ask(Bounded([command(self._count)])))[0]
            except TooLarge, Refused:  # a server may refuse a reply for its size
                self._count = max(1, self._count // _GROWTH)
                self._careful_reads = _GROWTH
        return await self._server.call(*command(1))

    async def _count_by_mean(self) -> int:
        if not _GROWTH < self._length <= COPY_WEIGHED_ELEMENTS_MAX:
            return COPY_PIECE_ELEMENTS
        size: int | None = await self._server.maybe(b"MEMORY", b"USAGE", self._name, b"SAMPLES", b"0")
        # Twice a piece, since the size includes the server's own structures.
        return max(1, 2 * COPY_PIECE_BYTES * self._length // size) if size else COPY_PIECE_ELEMENTS


async def read_like(server: Server, command: Command, expected: Any) -> Any:
    """Returns a command's reply, or None if it is too large to equal the expected one. Raises Refused."""
    try:
        return checked(await server.ask(Bounded([command], _FRAMING * size_of(expected))))[0]
    except TooLarge:
        return None


def size_of(reply: Any) -> int:
    """Adds up the bytes of the strings in a reply."""
    if isinstance(reply, bytes):
        return len(reply)
    if isinstance(reply, dict):
        return size_of([*reply, *reply.values()])
    return sum(map(size_of, reply)) if isinstance(reply, list | set) else 0


def read(server: Server, key: Key) -> AsyncIterator[Any]:
    """Yields pieces that have the form of a small key's value. Those of a hash or a set may overlap."""
    return _scanned(server, key) if key.type in (HASH, SET) else _ranges(server, key)


async def _scanned(server: Server, key: Key) -> AsyncIterator[Any]:
    reader = PieceReader(server, key.name, key.length)
    cursor = b"0"
    while True:
        cursor, piece = await reader.read(partial(_scan_command, key, cursor))
        if piece and key.type == HASH:
            piece = dict(zip(piece[::2], piece[1::2], strict=True))
            if await _has_deadlines(server, key.name, piece):
                raise NotCopied(FIELD_DEADLINES)
        if piece:
            yield piece
        if cursor == b"0":
            return


async def _has_deadlines(server: Server, name: bytes, fields: dict[bytes, bytes]) -> bool:
    return server.has_field_deadlines and max(await server.call(*field_ttls(name, fields)), default=-1) >= 0


async def _ranges(server: Server, key: Key) -> AsyncIterator[Any]:
    reader = PieceReader(server, key.name, key.length)
    start = 0
    while start < key.length:
        command = partial(_range_command, key.type, key.name, start)
        piece = await (server.call(*command(COPY_PIECE_BYTES)) if key.type == STRING else reader.read(command))
        if not piece:
            return
        yield piece
        start += len(piece)


def _scan_command(key: Key, cursor: bytes, count: int) -> Command:
    return (b"HSCAN" if key.type == HASH else b"SSCAN", key.name, cursor, b"COUNT", b"%d" % count)


def _range_command(type_: bytes, name: bytes, start: int, count: int) -> Command:
    bounds = b"%d" % start, b"%d" % (start + count - 1)
    if type_ == ZSET:
        return (b"ZRANGE", name, *bounds, b"WITHSCORES")
    return (b"GETRANGE" if type_ == STRING else b"LRANGE", name, *bounds)


async def are_equal(source: Server, key: Key, target: Server, name: bytes) -> bool:
    """True if the target's key `name` has every piece of the source's key, and is as long."""
    start = 0
    async for piece in read(source, key):
        if not await _has_piece(target, key.type, name, start, piece):
            return False
        start += len(piece)
    verb = VERBS[key.type].length
    return bool(key.length == await source.call(verb, key.name) == await target.call(verb, name))


async def _has_piece(server: Server, type_: bytes, name: bytes, start: int, piece: Any) -> bool:
    if type_ == HASH:
        has_values = await read_like(server, (b"HMGET", name, *piece), piece) == list(piece.values())
        return has_values and not await _has_deadlines(server, name, piece)
    if type_ != SET:
        return bool(await read_like(server, _range_command(type_, name, start, len(piece)), piece) == piece)
    if server.version >= (6, 2):
        return all(await server.call(b"SMISMEMBER", name, *piece))
    return all(checked(await server.ask([(b"SISMEMBER", name, member) for member in piece])))
