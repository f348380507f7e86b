"""What a copy asks about whole servers: whether they can be its sides, and which commands the source's clients use."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

from riverbus.client.values import Refused
from riverbus.copying.server import Server, Stopped

_NOT_USE = {"hpttl", "function", "unknown"}  # what the copy itself asks, and Riverbus' count of commands that it lacks
_FLAGS = 2  # their index in a row of COMMAND INFO


async def check_sides(source: Server, target: Server) -> None:
    """Raises Stopped unless the sides are two servers, each with all of its keys."""
    for server in (source, target):
        mode = server.facts.get("redis_mode") or server.facts.get("server_mode", "standalone")
        if mode != "standalone":
            raise Stopped(f"{server} must be a single Redis or Valkey, or Riverbus, not a Redis {mode.title()}")
    if target.facts.get("role") == "slave":
        raise Stopped(f"{target} must be a master, not a replica")
    if source.facts.get("master_link_status") == "down":
        raise Stopped(f"{source} must have current data, and is a replica that has lost its master")
    if await _are_same(source, target):
        raise Stopped(f"{source} and {target} must be different servers, and are the same")


async def _are_same(source: Server, target: Server) -> bool:
    if source.is_riverbus and target.is_riverbus:  # each node lists the clients of all
        [clients] = await target.ask([(b"CLIENT", b"LIST")])
        return isinstance(clients, bytes) and source.client_name.encode() in clients
    return "run_id" in source.facts and source.facts["run_id"] == target.facts.get("run_id")


async def count_calls(server: Server) -> dict[str, int]:
    """Returns how often each command has run since the server's start."""
    listed = await server.info(b"commandstats")
    counts = {name: re.match(r"calls=([1-9]\d*)", text) for name, text in listed.items()}
    return {name.removeprefix("cmdstat_"): int(count[1]) for name, count in counts.items() if count}


async def writes_since(server: Server, before: dict[str, int]) -> list[str]:
    """Returns the writing commands that have run since `count_calls` returned `before`."""
    calls = await count_calls(server)
    rows = await _command_rows(server, (name for name, _ in calls.items() - before.items()))
    return [name.upper() for name, row in rows.items() if row and b"write" in row[_FLAGS]]


async def missing_commands(source: Server, target: Server) -> list[str] | None:
    """Returns the commands that the source has run and the target lacks, except an operator's. None: not known."""
    used = {name.partition("|")[0] for name in await count_calls(source)} - _NOT_USE
    at_target = await _command_rows(target, used)
    if not at_target:
        return None
    at_source = await _command_rows(source, used)
    of_operators = {name for name, row in at_source.items() if row and b"admin" in row[_FLAGS]}
    return [name.upper() for name, row in at_target.items() if row is None and name not in of_operators]


async def _command_rows(server: Server, names: Iterable[str]) -> dict[str, Any]:
    """Returns each command's row of COMMAND INFO, which is None for an unknown one. Empty if that is refused."""
    if not (asked := sorted(names)):
        return {}
    [rows] = await server.ask([(b"COMMAND", b"INFO", *map(str.encode, asked))])
    return {} if isinstance(rows, Refused) else dict(zip(asked, rows, strict=False))


async def count_evicted(server: Server) -> int:
    return int((await server.info(b"stats")).get("evicted_keys", 0))
