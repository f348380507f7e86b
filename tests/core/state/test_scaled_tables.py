"""Offsets of web clients, revocations, ids of apps and hooks: bounded by memory, and changed in small steps."""

from __future__ import annotations

import msgspec
import pytest

from riverbus import limits
from riverbus.commands import (
    AppRemove,
    AppSet,
    Hook,
    HooksSent,
    QueueHooks,
    RevokeTokens,
    WebClientOpen,
    WebClientsAt,
    WebClientsLost,
)
from riverbus.core.consensus.replica import count_for_entry
from riverbus.core.model.levels import SCALED_TABLES
from riverbus.core.model.rules import Rules
from riverbus.core.observe.headroom import cluster_budgets
from riverbus.core.state.hooks import HookQueue
from riverbus.core.state.restore import Restore
from riverbus.core.state.snapshot.records import HOOKS, keyspace_records
from tests.core.state.batches import BatchBuilder
from tests.core.state.shard import Shard

HOOK = Hook("member_added", b"c")


def add_user(shard: Shard, number: int) -> None:
    shard.do(WebClientOpen(b"%03d" % number, b"1", 1, (1,)))
    shard.do(RevokeTokens("1", f"{number:03}", shard.at_ms // 1000))
    shard.do(AppSet(f"{number:03}", f"key{number:03}", 0, b"{}"))
    shard.do(AppRemove(f"{number:03}"))
    shard.do(QueueHooks((HOOK,)))


def rows_of(shard: Shard) -> list[list]:
    space = shard.machine.keyspace
    tables = (
        space.tables.web_clients.offsets.items(),
        space.tables.revocations.since(),
        space.tables.apps.rows.values(),
        space.tables.hooks.waiting,
    )
    return list(map(list, tables))


@pytest.mark.parametrize(
    ("level", "memory", "sizes"),
    [(SCALED_TABLES - 1, 64_000, [3] * 4), (SCALED_TABLES, 1000, [3] * 4), (SCALED_TABLES, 64_000, [19, 12, 4, 6])],
)
def test_a_table_takes_its_part_of_the_memory_or_its_minimum(monkeypatch, level, memory, sizes) -> None:
    for name in ("WEB_OFFSETS_MIN", "REVOCATIONS_MIN", "APP_IDS_MIN", "HOOKS_MIN"):
        monkeypatch.setattr(limits, name, 3)
    shard = Shard(Rules(shard_bytes_max=memory), level)
    for number in range(25):
        add_user(shard, number)
    assert list(map(len, rows_of(shard))) == sizes
    space = shard.machine.keyspace
    counted = [
        space.tables.web_clients.dropped,
        space.tables.revocations.refused,
        space.tables.apps.refused,
        space.tables.hooks.dropped,
    ]
    assert counted == [25 - size for size in sizes]
    budgets = cluster_budgets([shard.machine])
    assert all(budgets[name].share > 0.9 for name in ("web_offsets", "revocations", "app_ids", "webhooks"))
    shard.tick(2000 * limits.TOKEN_TTL_S_MAX)
    assert cluster_budgets([shard.machine])["revocations"].used == 0
    assert shard.do(RevokeTokens("1", "next day", shard.at_ms // 1000)) == 1


def test_a_snapshot_of_many_records_has_the_tables_as_they_were_when_it_began(monkeypatch) -> None:
    monkeypatch.setattr("riverbus.core.state.snapshot.records.ROWS_PER_RECORD", 3)
    shard, copy, restore = Shard(Rules()), Shard(Rules()), Restore(Rules())
    for number in range(10):
        add_user(shard, number)
    before, writer = rows_of(shard), shard.machine.begin_snapshot()
    later = [WebClientsLost(1, (b"004",)), RevokeTokens("1", "004", 2000), HooksSent((4,)), AppSet("a", "b", 0, b"{}")]
    replies = list(map(shard.do, later))
    for piece in iter(lambda: writer.next_slice(100), None):
        restore.feed(piece)
    copy.machine = restore.finish()
    assert rows_of(copy) == before
    assert list(map(copy.do, later)) == replies
    assert (rows_of(copy), copy.machine.running_hash) == (rows_of(shard), shard.machine.running_hash)
    assert "never used again" in copy.do(AppSet("009", "new", 0, b"{}"))
    assert "never used again" in copy.do(AppSet("new", "key009", 0, b"{}"))


def test_hooks_in_several_records_pass_between_this_release_and_the_last() -> None:
    queue = HookQueue()
    for number in (1, 2):
        queue.restore(9, [(number, HOOK)])  # the last release gave all records the same next number
    with pytest.raises(ValueError, match="out of place"):
        queue.restore(9, [(2, HOOK)])
    shard = Shard()
    shard.do(QueueHooks((HOOK,) * 100))
    parts = [msgspec.msgpack.decode(data) for kind, data in keyspace_records(shard.machine.keyspace) if kind == HOOKS]
    assert [(hooks[0][0], next_number) for next_number, hooks in parts] == [(1, 65), (65, 101)]


@pytest.mark.parametrize(("level", "left"), [(SCALED_TABLES - 1, [1, 1]), (SCALED_TABLES, [8, 9])])
def test_a_write_frees_few_expired_rows_and_uses_none(level, left) -> None:
    shard = Shard(level=level)
    for number in range(10):
        add_user(shard, number)
    shard.do(WebClientsLost(1, tuple(b"%03d" % number for number in range(10))))
    shard.tick(2000 * limits.TOKEN_TTL_S_MAX)
    assert shard.do(WebClientOpen(b"009", b"2", 1, (5,))).mark == (5,)
    shard.do(RevokeTokens("1", "next day", shard.at_ms // 1000))
    assert list(map(len, rows_of(shard)[:2])) == left
    shard.do(WebClientsAt(1, 1, (6,)))
    assert len(rows_of(shard)[0]) == 1


def test_hooks_reach_a_lower_budget_in_steps(monkeypatch) -> None:
    monkeypatch.setattr(limits, "HOOKS_MIN", 3)
    queue, sizes = HookQueue(), []
    queue.add([HOOK] * 300, limits.MIB)
    for _ in range(3):
        queue.add([HOOK], 1)
        sizes.append(len(queue.waiting))
    assert sizes == [191, 82, 3]


def test_clients_that_connect_at_many_gateways_at_once_take_several_entries() -> None:
    builder = BatchBuilder(1)
    for number in range(limits.MEMBER_CHANGES_MAX // 2):
        builder.add_write(WebClientOpen(b"%d" % number, b"1", 1, (1,)))
    assert count_for_entry([(None, 0, builder.finish(1))] * 4) == 2
