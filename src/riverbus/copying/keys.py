"""Reads a batch of keys in a few round trips: first their types, sizes and deadlines, then the small ones' values."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any, NamedTuple

from riverbus.client.values import Refused
from riverbus.copying.server import Bounded, Command, Moment, Server, now_ms
from riverbus.limits import COPY_PIECE_BYTES, COPY_PIECE_ELEMENTS, COPY_TOLERANCE_MS

NONE, STRING, HASH, SET, ZSET, LIST, STREAM = b"none", b"string", b"hash", b"set", b"zset", b"list", b"stream"
FIELD_DEADLINES = "has hash fields with deadlines"
CHANGED = "changed while it was read"
_NO_CACHED_COUNT = bytes(7) + b"\x80"
_GUESSED_ELEMENT_BYTES = 4096  # where MEMORY USAGE is refused


class Verbs(NamedTuple):
    """The commands for one type of key."""

    length: bytes
    add: bytes
    read: Command = ()  # all of a collection; the key goes behind the first word


VERBS = {
    STRING: Verbs(b"STRLEN", b"APPEND"),
    HASH: Verbs(b"HLEN", b"HSET", (b"HGETALL",)),
    SET: Verbs(b"SCARD", b"SADD", (b"SMEMBERS",)),
    ZSET: Verbs(b"ZCARD", b"ZADD", (b"ZRANGE", b"0", b"-1", b"WITHSCORES")),
    LIST: Verbs(b"LLEN", b"RPUSH", (b"LRANGE", b"0", b"-1")),
    STREAM: Verbs(b"XLEN", b"XADD"),
}


class NotCopied(Exception):
    """One key can't be copied. The text says why."""


@dataclass(slots=True)
class Key:
    """What is known of a name at one side."""

    name: bytes
    type: bytes = NONE
    deadline: Moment | None = None
    length: int = 0  # elements, or a string's bytes
    size: int = 0  # about the bytes of its value
    is_underestimated: bool = False  # its group was too large to read at once
    value: Any = None  # a small key's, while its group is handled
    problem: str = ""  # why it can't be copied

    @property
    def exists(self) -> bool:
        return self.type != NONE or bool(self.problem)

    @property
    def content(self) -> Any:
        """The loaded value without the cached count of a HyperLogLog, which even the read PFCOUNT changes."""
        value = self.value
        if isinstance(value, bytes) and value.startswith(b"HYLL") and len(value) > 16:
            return value[:8] + _NO_CACHED_COUNT + value[16:]
        return value

    @property
    def is_small(self) -> bool:
        """True if one command reads it, and one writes it."""
        is_short = self.type == STRING or self.length <= COPY_PIECE_ELEMENTS
        return self.type != STREAM and is_short and self.size <= COPY_PIECE_BYTES and not self.is_underestimated

    @property
    def is_expiring(self) -> bool:
        """True if its deadline is so near that the other side may have passed it."""
        return self.deadline is not None and self.deadline.earliest <= now_ms() + COPY_TOLERANCE_MS

    def has_deadline_of(self, other: Key) -> bool:
        if self.deadline is None or other.deadline is None:
            return self.deadline is other.deadline
        return self.deadline.is_near(other.deadline)


Pair = tuple[Key, Key]  # at the source, and at the target


async def describe(server: Server, names: Sequence[bytes]) -> list[Key]:
    """Reads the type, the size and the deadline of each name."""
    keys = [Key(name) for name in names]
    await _read_types_and_lengths(server, keys)
    await _read_sizes(server, keys)
    await _read_deadlines(server, keys)
    return keys


async def describe_twins(server: Server, keys: Sequence[Key]) -> list[Key]:
    """Like `describe`, for the names of the other side's keys, which probably have the same types here."""
    twins = [Key(key.name) for key in keys]
    if not keys or await server.ask([(b"EXISTS", *[key.name for key in keys])]) == [0]:
        return twins
    # A positive length confirms the type, except that XLEN also counts the messages of a channel.
    pairs = [(key, twin) for key, twin in zip(keys, twins, strict=True) if key.type in VERBS and key.type != STREAM]
    lengths = await server.ask([(VERBS[key.type].length, key.name) for key, _ in pairs])
    for (key, twin), length in zip(pairs, lengths, strict=True):
        if isinstance(length, int) and length:
            twin.type = key.type
            twin.length = twin.size = length
    await _read_types_and_lengths(server, [twin for twin in twins if twin.type == NONE])
    if not server.is_riverbus:  # Riverbus limits a connection's unread replies, whereas Redis would build them all
        await _read_sizes(server, twins)
    await _read_deadlines(server, twins)
    return twins


async def _read_types_and_lengths(server: Server, keys: Sequence[Key]) -> None:
    for key, type_ in _accepted(keys, await server.ask([(b"TYPE", key.name) for key in keys])):
        key.type = type_
        if type_ not in VERBS and type_ != NONE:
            key.problem = f"has the type {type_.decode(errors='replace')}, which the copy does not know"
    found = [key for key in keys if key.type in VERBS]
    for key, length in _accepted(found, await server.ask([(VERBS[key.type].length, key.name) for key in found])):
        key.length = key.size = length


async def _read_sizes(server: Server, keys: Sequence[Key]) -> None:
    """Estimates the bytes of the collections that are short enough to be read at once."""
    short = [key for key in keys if key.type != STRING and key.type in VERBS and key.is_small]
    usages = await server.ask([(b"MEMORY", b"USAGE", key.name, b"SAMPLES", b"0") for key in short])
    for key, usage in zip(short, usages, strict=True):
        key.size = usage if isinstance(usage, int) else key.length * _GUESSED_ELEMENT_BYTES


async def _read_deadlines(server: Server, keys: Sequence[Key]) -> None:
    found = [key for key in keys if key.type in VERBS]
    ttls, read_at = await server.timed([(b"PTTL", key.name) for key in found])
    for key, ttl_ms in _accepted(found, ttls):
        if ttl_ms >= 0:
            key.deadline = read_at.plus(ttl_ms)
        elif ttl_ms == -2:
            key.type = NONE


def grouped(pairs: Sequence[Pair]) -> Iterator[list[Pair]]:
    """Splits small keys into groups whose values may be in memory together."""
    group: list[Pair] = []
    total = 0
    for pair in pairs:
        size = pair[0].size
        if group and total + size > COPY_PIECE_BYTES:
            yield group
            group, total = [], 0
        group.append(pair)
        total += size
    if group:
        yield group


async def load(server: Server, keys: Sequence[Key]) -> None:
    """Reads the values of small keys. One that has gone meanwhile gets the type NONE.

    Raises TooLarge if the collections are far larger than estimated. The strings are loaded even then.
    """
    if strings := [key for key in keys if key.type == STRING and not key.problem]:
        values = await server.maybe(b"MGET", *(key.name for key in strings))
        if values is None:  # a cluster takes only keys of one hash slot
            values = await server.ask([(b"GET", key.name) for key in strings])
        for key, value in _accepted(strings, values):
            key.value = value
            if value is None:
                key.type = NONE
    collections = [key for key in keys if key.type not in (NONE, STRING) and not key.problem]
    for key, value in _accepted(collections, await server.ask(Bounded(map(_read_command, collections)))):
        key.value = set(value) if key.type == SET else value
        if not value:
            key.type = NONE
    if server.has_field_deadlines:
        hashes = [key for key in collections if key.type == HASH and key.value]
        for key, ttls in _accepted(hashes, await server.ask([field_ttls(key.name, key.value) for key in hashes])):
            if max(ttls, default=-1) >= 0:
                key.problem = FIELD_DEADLINES


def field_ttls(name: bytes, fields: dict[bytes, bytes]) -> Command:
    return (b"HPTTL", name, b"FIELDS", b"%d" % len(fields), *fields)


def arguments(type_: bytes, value: Any) -> list[bytes]:
    """Turns a value, or a piece of one, into the arguments of the command that adds it."""
    if type_ == STRING:
        return [value]
    if type_ == HASH:
        return list(chain.from_iterable(value.items()))
    if type_ == ZSET:
        return [word for member, score in value for word in (repr(score).encode(), member)]
    return list(value)


def _read_command(key: Key) -> Command:
    verb, *options = VERBS[key.type].read
    return (verb, key.name, *options)


def _accepted(keys: Sequence[Key], replies: list[Any]) -> Iterator[tuple[Key, Any]]:
    """Yields each key with its reply. A refusal becomes the key's problem instead."""
    for key, reply in zip(keys, replies, strict=True):
        if isinstance(reply, Refused):
            key.problem = problem_of(reply)
        else:
            yield key, reply


def problem_of(error: Refused | NotCopied) -> str:
    """Says why a key can't be copied."""
    if isinstance(error, NotCopied):
        return str(error)
    is_changed = error.code in ("WRONGTYPE", "NOGROUP") or error.reason == "no such key"
    return CHANGED if is_changed else f"is refused: {error}"
