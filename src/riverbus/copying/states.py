"""Reads the state of keys at the target, and saves their values in the undo file.

An undo has to recognize whether a key has changed since the copy. It compares the key's *state*, which consists of a
digest of the value and an absolute expiry time. The digest does not depend on how the value was divided into pieces, or
on the order in which a server returns a hash or a set. The digest omits the idle times of a stream's pending entries,
because idle times cannot be read exactly.

A value is saved as the commands with which the copy would write it. If the copy cannot read a key with ordinary
commands, as with a module's type or a hash with expiring fields, the key is saved with DUMP instead.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from hashlib import blake2b
from typing import Any

from msgspec.msgpack import encode

from riverbus.client.values import Refused
from riverbus.copying import pieces, streams
from riverbus.copying.keys import (
    CHANGED,
    HASH,
    LIST,
    STREAM,
    STRING,
    VERBS,
    ZSET,
    Key,
    NotCopied,
    arguments,
    describe,
    grouped,
    load,
    problem_of,
)
from riverbus.copying.server import Bounded, Server, TooLarge, checked
from riverbus.copying.undo_file import Saved, State, UndoWriter
from riverbus.copying.writing import pipelines
from riverbus.limits import COPY_TOLERANCE_MS

ABSENT = State()
UNREADABLE = State(b"?")
_DIGEST_BYTES = 16
_PLACEHOLDER = secrets.token_bytes(16)  # the key's name in saved commands, which no value may equal


@dataclass(slots=True)
class Found:
    """A key at the target."""

    key: Key
    state: State = ABSENT
    saved: Saved | None = None
    exact_digest: bytes = b""  # of a HyperLogLog with its cached count, as in the undo files of 0.8
    may_have_messages: bool = False  # a saved entry of the stream has the form of a published message

    @property
    def was_changing(self) -> bool:
        return self.key.problem == CHANGED

    def holds(self, expected: State, now: int) -> bool:
        """True if the key is in the expected state, or has expired as that state would have by the target's `now`."""
        found = self.state
        if found == ABSENT:
            return expected == ABSENT or has_expired(expected, now)
        if found == UNREADABLE or expected.digest not in (found.digest, self.exact_digest or None):
            return False
        if found.expires_at is None or expected.expires_at is None:
            return found.expires_at == expected.expires_at
        return abs(found.expires_at - expected.expires_at) <= COPY_TOLERANCE_MS


def has_expired(state: State, now: int) -> bool:
    return state.expires_at is not None and state.expires_at <= now


class _Digest:
    def __init__(self, type_: bytes) -> None:
        self.length = 0
        self._type = type_
        self._ordered = blake2b(type_, digest_size=_DIGEST_BYTES)
        self._sum = 0  # of the digests of elements whose order does not matter

    def add(self, piece: Any) -> None:
        if self._type == STRING:
            self._ordered.update(piece)
        elif self._type == LIST:
            self._ordered.update(b"".join(map(encode, piece)))
        else:
            if self._type == ZSET:
                piece = [(member, score + 0.0) for member, score in piece]  # some servers store -0 as 0
            piece = set(piece.items() if self._type == HASH else piece)
            self._sum += sum(
                int.from_bytes(blake2b(encode(each), digest_size=_DIGEST_BYTES).digest()) for each in piece
            )
        self.length += len(piece)

    def result(self) -> bytes:
        self._ordered.update(b"%d" % self._sum)
        return self._ordered.digest()


def small_digest(key: Key) -> bytes:
    """Returns the digest of a key whose value is loaded."""
    return _digest_of(key.type, key.content)


def _digest_of(type_: bytes, value: Any) -> bytes:
    digest = _Digest(type_)
    digest.add(value)
    return digest.result()


async def large_digest(server: Server, key: Key) -> bytes:
    """Reads a key in pieces, and returns its digest. Raises NotCopied or Refused."""
    digest = _Digest(key.type)
    if key.type == STREAM:
        outline = await streams.read_outline(server, key.name, server)
        groups = [(name, *each[:-1], *sorted(each.consumers)) for name, each in outline.groups.items()]
        digest.add([(outline.length, outline.last_id, outline.counters), *groups])
        async for window in streams.windows(server, key.name, outline):
            digest.add([(str(id_), *fields) for id_, fields in window.entries.items()])
            digest.add([(group, str(id_), *each[:2]) for (group, id_), each in window.pending.items()])
        return digest.result()
    async for piece in pieces.read(server, key):
        digest.add(piece)
    if digest.length != key.length:  # also if a scan has repeated elements, which it does only after a write
        raise NotCopied(CHANGED)
    return digest.result()


async def read_states(server: Server, names: Sequence[bytes], undo: UndoWriter | None = None) -> list[Found]:
    """Returns the state of each key. With `undo`, the values are also saved there."""
    found = {key.name: Found(key) for key in await describe(server, names)}
    existing = [each.key for each in found.values() if each.key.exists]
    expiries = await _expiry_times(server, existing)
    for group in grouped([(key, key) for key in existing if key.is_small and not key.problem]):
        keys = [key for key, _ in group]
        try:
            await load(server, keys)
        except TooLarge:
            for key in keys:
                key.is_underestimated = key.type != STRING
        for key in keys:
            if key.exists and key.is_small and not key.problem:
                found[key.name].state = State(small_digest(key), expiries[key.name])
                if key.content is not key.value:
                    found[key.name].exact_digest = _digest_of(key.type, key.value)
                if undo is not None:
                    command = (VERBS[key.type].add, _PLACEHOLDER, *arguments(key.type, key.value))
                    found[key.name].saved = undo.save(_PLACEHOLDER, [command], None, is_small=True)
            key.value = None
    for key in existing:
        if key.exists and not key.is_small and not key.problem:
            await _read_large(server, found[key.name], expiries[key.name], undo)
        if key.problem:
            await _read_dump(server, found[key.name], expiries[key.name], undo)
    return list(found.values())


async def _read_large(server: Server, found: Found, expires_at: int | None, undo: UndoWriter | None) -> None:
    try:
        if undo is not None:
            async for commands in pipelines(server, found.key, server, _PLACEHOLDER):
                found.saved = undo.save(_PLACEHOLDER, commands, found.saved, is_small=False)
                found.may_have_messages |= any(each[0] == b"XADD" and each[3:-1] == (b"message",) for each in commands)
        found.state = State(await large_digest(server, found.key), expires_at)
    except (NotCopied, Refused) as error:
        found.key.problem = problem_of(error)


async def _read_dump(server: Server, found: Found, expires_at: int | None, undo: UndoWriter | None) -> None:
    found.state, found.saved = UNREADABLE, None
    if found.was_changing:
        return
    with suppress(Refused, TooLarge):
        [payload] = checked(await server.ask(Bounded([(b"DUMP", found.key.name)])))
        found.state = State(blake2b(payload, digest_size=_DIGEST_BYTES).digest(), expires_at) if payload else ABSENT
        if payload and undo is not None:
            found.saved = undo.save(_PLACEHOLDER, [(b"RESTORE", _PLACEHOLDER, b"0", payload)], None, is_small=True)


async def _expiry_times(server: Server, keys: Sequence[Key]) -> dict[bytes, int | None]:
    """Returns when keys expire by the server's clock: exactly from Redis 7 on, and otherwise never too late."""
    times: dict[bytes, int | None] = {key.name: None for key in keys}
    names = [key.name for key in keys if key.deadline is not None or key.problem]
    if not names:
        return times
    start, replies = 0, await server.ask([(b"PEXPIRETIME", name) for name in names])
    if any(isinstance(reply, Refused) for reply in replies):
        start = await server.time_ms()
        replies = await server.ask([(b"PTTL", name) for name in names])
    for name, reply in zip(names, replies, strict=True):
        if isinstance(reply, int) and reply != -1:  # -2 means that the key has just expired
            times[name] = start + max(1, reply)
    return times
