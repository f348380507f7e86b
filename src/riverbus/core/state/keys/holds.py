"""Holds keep expired keys in memory while a script runs on the slow path.

Time stands still for a script, but the log goes on, and frees the keys that expire. Each would be a conflict, which no
reservation prevents. So a script that uses many keys with TTLs would never commit.

A hold is named by the time of the entry that began it, and its script runs at that time. No sweep frees a key that
expires later, and the script's stamps are compared at that time. For all other clients these keys expire as usual, and
a write that names one frees it. A hold that is not renewed ends by itself.

The script must see no key that was written after that entry, because its writer may have seen another one expire.
"""

from __future__ import annotations

from riverbus import limits
from riverbus.commands import HoldExpiry
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.messages import Reply


def hold_expiry(space: Keyspace, command: HoldExpiry) -> Reply:
    """Begins, renews or ends a hold."""
    holds = space.expiry_holds
    since_ms = command.since_ms or space.entry.time_ms
    may_begin = not command.since_ms and len(holds) < limits.EXPIRY_HOLDS_MAX
    if command.ends:
        holds.pop(since_ms, None)
    elif may_begin or since_ms in holds:
        holds[since_ms] = space.entry.time_ms + limits.EXPIRY_HOLD_MS
    return [since_ms, space.entry.index] if since_ms in holds else None
