"""Implements expiry holds, which keep expired keys in memory while a script runs on the slow path.

On the slow path, a script runs while other log entries continue to be applied. Time is frozen for the script, but those
entries free keys as they expire. Each freed key that the script used would cause a conflict, which reserving the keys
cannot prevent. Without holds, a script that uses many keys with TTLs would never commit.

A hold is identified by the timestamp of the entry that started it. The script runs as of that time, and its stamps (key
versions) are also validated as of that time. While the hold exists, the expiry sweep frees no key that expires after
that time. A hold ends automatically unless it is renewed.

Other clients see the held keys expire as usual, and a write that names an expired key still frees the key.

The script must not see any key that was written after the hold's entry, because the writer of that key may already have
seen another key expire.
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
