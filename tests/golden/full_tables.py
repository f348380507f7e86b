"""`python -m tests.golden.full_tables LEVEL`: store what entries do when three apps overfill the shared tables.

`story.py` can't show that: it would need 65,536 rows of a table. Stored files were made of this: never change it.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from zlib import crc32

import pytest

from riverbus import limits
from riverbus.commands import (
    Hook,
    HooksSeen,
    PresenceMember,
    PresenceUpdate,
    QueueHooks,
    WebClientLeft,
    WebClientOpen,
    WithdrawAccess,
)
from riverbus.core.model.rules import Rules
from riverbus.core.state.operations import AnyCommand
from tests.core.state.batches import BatchBuilder
from tests.core.state.shard import Shard, limit_table

STORED = Path(__file__).with_name("full-tables")
_ROWS = 64
_DAY_MS = 86_400_000
# The pause before an entry, its app, and how many users it adds to each table.
_STEPS = ((0, 1, 70), (0, 2, 5), (0, 3, 70), (0, 2, 70), (0, 1, 5), (60_000, 3, 20), (2 * _DAY_MS, 1, 1), (0, 2, 70))


def _commands_of(app: int, user: int, now_s: int) -> Iterator[AnyCommand]:
    name = b"%d:%d" % (app, user)
    yield WithdrawAccess(str(app), str(user), now_s, "*")
    yield PresenceUpdate(1, (PresenceMember(name, b"ann"),))
    yield WebClientOpen(name, b"1", 1, (1,)) if user % 2 else WebClientLeft(name, b"1", (1,))
    yield QueueHooks((Hook("member_added", name),))
    yield HooksSeen(1, user, (Hook("client_event", name),))


def _summary_of(shard: Shard) -> str:
    """Returns the running hash, and the count and checksum of each table's rows."""
    tables = shard.machine.keyspace.tables
    held = {
        "revocations": [tuple(row) for row in tables.revocations.since()],
        "presence": sorted(tables.presence.rooms.by_channel),
        "offsets": sorted(tables.web_clients.offsets),
        "hooks": list(tables.hooks.waiting.values()),
    }
    parts = [f"{name}={len(rows)}/{crc32(repr(rows).encode()):08x}" for name, rows in held.items()]
    return " ".join([shard.machine.running_hash.hex(), *parts])


def outcomes_at(level: int) -> list[str]:
    """Applies the entries to small tables, and returns a line for each."""
    with pytest.MonkeyPatch.context() as patch:
        for table in ("REVOCATIONS", "WEB_OFFSETS", "HOOKS"):
            limit_table(patch, table, _ROWS)
        patch.setattr(limits, "PRESENCE_MEMBERS_MAX", _ROWS)
        patch.setattr(limits, "PRESENCE_MEMORY_PERCENT", 0)
        shard, lines = Shard(Rules(), level), []
        for step, (pause_ms, app, count) in enumerate(_STEPS, 1):
            shard.at_ms += pause_ms
            builder = BatchBuilder(1)
            for user in range(100 * step, 100 * step + count):
                for command in _commands_of(app, user, shard.at_ms // 1000):
                    builder.add_write(command)
            shard.apply(builder)
            lines.append(_summary_of(shard))
        return lines


if __name__ == "__main__":
    outcomes = outcomes_at(int(sys.argv[1]))
    with (STORED / f"level-{sys.argv[1]}.txt").open("x") as file:  # what is stored is not stored again
        file.write("\n".join(outcomes) + "\n")
