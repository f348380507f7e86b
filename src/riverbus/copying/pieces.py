"""Reads and compares a large string or collection, one piece at a time."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Any

from riverbus.client.values import Refused
from riverbus.copying.keys import FIELD_DEADLINES, HASH, SET, STRING, VERBS, ZSET, Key, NotCopied, field_ttls
from riverbus.copying.server import Command, Server, checked
from riverbus.limits import COPY_PIECE_BYTES, COPY_PIECE_ELEMENTS

_GROWTH = 8  # of the count, from one piece to the next


class PieceReader:
    """Chooses how many elements to ask for by the size of the last ones, since no command takes a limit in bytes."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._count = 1

    async def read(self, command: Callable[[int], Command]) -> Any:
        """Returns the reply to `command(count)`. If it is refused, perhaps for its size, asks for one element."""
        try:
            reply = await self._server.call(*command(self._count))
        except Refused:
            self._count = 1
            reply = await self._server.call(*command(1))
        fitting = self._count * COPY_PIECE_BYTES // max(1, size_of(reply))
        self._count = max(1, min(fitting, self._count * _GROWTH, COPY_PIECE_ELEMENTS))
        return reply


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
    reader = PieceReader(server)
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
    reader = PieceReader(server)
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
        has_values = await server.call(b"HMGET", name, *piece) == list(piece.values())
        return has_values and not await _has_deadlines(server, name, piece)
    if type_ != SET:
        return bool(await server.call(*_range_command(type_, name, start, len(piece))) == piece)
    if server.version >= (6, 2):
        return all(await server.call(b"SMISMEMBER", name, *piece))
    return all(checked(await server.ask([(b"SISMEMBER", name, member) for member in piece])))
