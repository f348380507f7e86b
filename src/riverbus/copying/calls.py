"""Finds which commands a server has run, and what kinds they are. None always means that the server does not say."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable

from riverbus.copying.server import Server

Calls = dict[str, int]  # by `command` or `command|subcommand`
_FLAGS = 2  # their index in a row of COMMAND INFO


async def count_calls(server: Server) -> Calls | None:
    """Returns how often each command has run since the server's start."""
    listed = await server.info(b"commandstats")
    counts = {name: re.match(r"calls=([1-9]\d*)", text) for name, text in listed.items()}
    return {name.removeprefix("cmdstat_"): int(count[1]) for name, count in counts.items() if count} or None


async def count_writes(server: Server) -> Calls | None:
    """Like `count_calls`, for the commands that write."""
    calls = await count_calls(server)
    if calls is None:
        return None
    writing = await with_flag(server, calls, b"write")
    return None if writing is None else {name: calls[name] for name in writing}


async def writes_since(server: Server, before: Calls | None) -> list[str] | None:
    """Returns the writing commands that have run since `count_writes` returned `before`."""
    writes = await count_writes(server)
    if before is None or writes is None:
        return None
    return [name for name, count in writes.items() if count != before.get(name)]


async def with_flag(server: Server, names: Iterable[str], flag: bytes) -> list[str] | None:
    known = await known_commands(server, names)
    return None if known is None else [name for name, flags in known.items() if flag in flags]


async def known_commands(server: Server, names: Iterable[str]) -> dict[str, Collection[bytes]] | None:
    """Returns those of the commands that the server has, in the order of their names, each with its flags."""
    asked = sorted(names)
    if not asked:  # without names, COMMAND INFO lists all commands
        return {}
    rows = await server.maybe(b"COMMAND", b"INFO", *map(str.encode, asked))
    if rows is None or len(rows) != len(asked):
        return None
    return {name: row[_FLAGS] for name, row in zip(asked, rows, strict=True) if row}


def shown(name: str) -> str:
    return name.upper().replace("|", " ")
