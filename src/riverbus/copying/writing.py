"""Writes keys at the target, each whole and with its deadline, or not at all.

A key is built under a staging name, and then renamed. Unless it is to replace one, RENAMENX does that, so a key that
another client has made meanwhile stays. A large key is compared with the source before it gets its name: it may have
changed there, or the target may have evicted its first pieces. Small keys need no staging name if one command writes
them, or if WATCH ensures that their names are free.
"""

from __future__ import annotations

import re
import secrets
from binascii import crc_hqx
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import cache, partial
from itertools import chain, count, islice
from typing import Any, ClassVar

from riverbus.client.values import Refused
from riverbus.copying import pieces, streams
from riverbus.copying.keys import CHANGED, STREAM, VERBS, Key, NotCopied, arguments, problem_of
from riverbus.copying.server import SLOTS, Command, Interrupted, Server, Stopped, checked
from riverbus.limits import COPY_ATTEMPTS_MAX, COPY_PIECE_BYTES

STAGING = b"riverbus:copy:"  # the names of unfinished keys begin with this
_OF_TOOLS = (STAGING, b"riverbus:bridge:")  # such keys are no data
_HASH_TAG = re.compile(rb"[^{]*\{([^}]+)\}")
_DEADLINE_MS_MAX = 2**63 - 1
INTERRUPTED = f"was interrupted {COPY_ATTEMPTS_MAX} times: check the connection to the target, and try again"


@dataclass
class Edit:
    """The commands that change one key. They must run in one transaction."""

    name: bytes
    commands: list[Command]
    problem: str = ""  # why the change was not made
    may_lack_staging: ClassVar[bool] = True  # the staged key may have expired, or have its name from an earlier attempt


def of_users(names: list[bytes]) -> list[bytes]:
    return [name for name in names if not name.startswith(_OF_TOOLS)]


def staging_name(name: bytes) -> bytes:
    """Makes a new name in the hash slot of `name`, since RENAME works only within a shard."""
    tag = _HASH_TAG.match(name)
    slot = crc_hqx(tag[1] if tag else name, 0) % SLOTS
    return b"%b{%d}%b" % (STAGING, _tags()[slot], secrets.token_hex(8).encode())


@cache
def _tags() -> dict[int, int]:
    """Finds a number for each slot that hashes to it. A name with braces could not be its own tag."""
    tags: dict[int, int] = {}
    numbers = count()
    while len(tags) < SLOTS:
        number = next(numbers)
        tags[crc_hqx(b"%d" % number, 0) % SLOTS] = number
    return tags


async def write_each(ask: Callable[[list[Command]], Awaitable[list[Any]]], edits: Sequence[Edit]) -> None:
    """Sends edits in one pipeline, each as its own transaction. An edit that is refused gets a `problem`."""
    writes = [each.commands if len(each.commands) == 1 else [(b"MULTI",), *each.commands, (b"EXEC",)] for each in edits]
    results = await ask(list(chain.from_iterable(writes)))
    if not any(isinstance(result, (Exception, list)) for result in results):
        return
    replies = iter(results)
    for edit, commands in zip(edits, writes, strict=True):
        *queued, last = islice(replies, len(commands))
        check_results(edit, [*queued, *last] if isinstance(last, list) else [*queued, last])


def check_results(edit: Edit, results: list[Any]) -> None:
    """Makes the first refusal the edit's `problem`."""
    refusals = [result for result in results if isinstance(result, Exception)]
    try:
        checked([each for each in refusals if not (edit.may_lack_staging and str(each) == "ERR no such key")])
    except Refused as error:
        edit.problem = problem_of(error)


def set_command(key: Key, expires_at: int | None, replaces: bool) -> Command:
    """Writes a loaded string. Requires Redis 6.2."""
    expiry = () if expires_at is None else (b"PXAT", b"%d" % expires_at)
    condition = () if replaces else (b"NX",)
    return (b"SET", key.name, key.value, *expiry, *condition)


def staging_commands(key: Key, expires_at: int | None, replaces: bool) -> list[Command]:
    """Writes a loaded key of any type, through a staging name."""
    staging = staging_name(key.name)
    return [_fill_command(key, staging), *naming_commands(staging, key.name, expires_at, replaces)]


def creating_commands(key: Key, expires_at: int | None) -> list[Command]:
    """Writes a loaded key whose name is certain to be free when the commands run."""
    return [_fill_command(key, key.name), *expiry_commands(key.name, expires_at)]


def _fill_command(key: Key, name: bytes) -> Command:
    return (VERBS[key.type].add, name, *arguments(key.type, key.value))


def expiry_commands(name: bytes, expires_at: int | None) -> list[Command]:
    return [] if expires_at is None else [(b"PEXPIREAT", name, b"%d" % expires_at)]


def naming_commands(staging: bytes, name: bytes, expires_at: int | None, replaces: bool) -> list[Command]:
    expiry = expiry_commands(staging, expires_at)
    if replaces:
        return [*expiry, (b"RENAME", staging, name)]
    return [*expiry, (b"RENAMENX", staging, name), (b"UNLINK", staging)]


def expiry_time(key: Key, clock_offset: int) -> int | None:
    """Returns when a key of the source is to expire, by the target's clock."""
    return None if key.deadline is None else min(key.deadline.latest + clock_offset, _DEADLINE_MS_MAX)


@asynccontextmanager
async def staged(target: Server) -> AsyncIterator[list[bytes]]:
    """Yields a list for staging names, and afterwards removes the keys that still have those names."""
    names: list[bytes] = []
    try:
        yield names
    except Stopped:
        with suppress(Interrupted):
            await target.ask_once([(b"UNLINK", name) for name in names])
        raise
    await target.ask([(b"UNLINK", name) for name in names])


async def stage(
    target: Server, name: bytes, build: Callable[[bytes], AsyncIterator[list[Command]]], names: list[bytes]
) -> bytes:
    """Builds a key in pieces under a staging name, which it adds to `names` and returns. Raises NotCopied or Refused.

    A piece must not be added twice, so after an interruption the key begins anew, under another staging name.
    """
    for _ in range(COPY_ATTEMPTS_MAX):
        names.append(staging := staging_name(name))
        try:
            async for commands in build(staging):
                checked(await target.ask_once(commands))
            return staging
        except Interrupted:
            await target.ask([(b"UNLINK", staging)])
    raise NotCopied(INTERRUPTED)


async def stage_copy(source: Server, key: Key, target: Server, names: list[bytes]) -> bytes:
    """Like `stage`, for a key of the source."""
    staging = await stage(target, key.name, partial(pipelines, source, key, target), names)
    if not await are_large_equal(source, key, target, staging):
        raise NotCopied(CHANGED)
    return staging


def pipelines(source: Server, key: Key, target: Server, name: bytes) -> AsyncIterator[list[Command]]:
    """Yields the pipelines that build a large key of the source at the target, under a name that is free."""
    return streams.rebuild(source, key.name, target, name) if key.type == STREAM else _additions(source, key, name)


async def _additions(source: Server, key: Key, staging: bytes) -> AsyncIterator[list[Command]]:
    """Yields a pipeline for each piece. One that has turned out large gets a command for each element."""
    async for piece in pieces.read(source, key):
        words = arguments(key.type, piece)
        is_oversized = sum(map(len, words)) > 2 * COPY_PIECE_BYTES
        step = len(words) // len(piece) if is_oversized else len(words)
        yield [(VERBS[key.type].add, staging, *words[at : at + step]) for at in range(0, len(words), step)]


async def are_large_equal(source: Server, key: Key, target: Server, name: bytes) -> bool:
    """True if the target's key `name`, which has the type of the source's key, has its value too."""
    if key.type == STREAM:
        return await streams.are_equal(source, key.name, target, name)
    return await pieces.are_equal(source, key, target, name)
