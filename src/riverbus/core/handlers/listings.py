"""Converts KEYS, SCAN, RANDOMKEY and DBSIZE to the `ListKeys` command that transactions and scripts use.

core/state/scanning.py executes `ListKeys`.
"""

from __future__ import annotations

from riverbus.commands import DbSize, Keys, ListKeys, RandomKey, Scan
from riverbus.commands.bounds import I64_MAX
from riverbus.core.handlers.parts import new_seed
from riverbus.core.ports.view import ClusterView
from riverbus.core.sessions.registry import Registry
from riverbus.limits import PATTERN_BYTES_MAX


def isolates_listings(view: ClusterView) -> bool:
    """True if one log has all keys, and so can hold listings and their stamps."""
    return len(view.shards) == 1


def as_listing(registry: Registry, command: DbSize | Keys | RandomKey | Scan) -> ListKeys:
    """Returns the command as the log takes it."""
    if isinstance(command, DbSize):
        return ListKeys("dbsize", command.database)
    if isinstance(command, Keys):
        return ListKeys("keys", command.database, command.pattern)
    if isinstance(command, RandomKey):
        return ListKeys("randomkey", command.database, cursor=new_seed(registry))
    pattern = b"*" if command.pattern is None else command.pattern
    type_name = None if command.type is None else command.type[:PATTERN_BYTES_MAX]
    return ListKeys("scan", command.database, pattern, min(command.cursor, I64_MAX), command.limit, type_name)
