"""Logs of levels 12 to 15 replay with the shares that tables had then. test_table_shares.py has the present rule."""

import pytest

from riverbus import limits
from riverbus.commands import (
    Hook,
    HooksSeen,
    PresenceMember,
    PresenceUpdate,
    QueueHooks,
    RevokeTokens,
    WebClientLeft,
    WebClientOpen,
    WithdrawAccess,
)
from riverbus.core.model.levels import APP_SHARES, TENANTS
from riverbus.core.model.rules import Rules
from riverbus.core.state.restore import Restore
from riverbus.core.state.table_shares import NO_OWNERS
from tests.core.state.shard import Shard, limit_table

ROWS = 32
both_levels = pytest.mark.parametrize("level", [APP_SHARES - 1, APP_SHARES, TENANTS - 1])


@pytest.fixture(autouse=True)
def small_tables(monkeypatch) -> None:
    for table in ("REVOCATIONS", "WEB_OFFSETS", "HOOKS"):
        limit_table(monkeypatch, table, ROWS)
    monkeypatch.setattr(limits, "PRESENCE_MEMBERS_MAX", ROWS)
    monkeypatch.setattr(limits, "PRESENCE_MEMORY_PERCENT", 0)


def restart(shard: Shard) -> None:
    writer, restore = shard.machine.begin_snapshot(), Restore(Rules())
    for piece in iter(lambda: writer.next_slice(1000), None):
        restore.feed(piece)
    shard.machine = restore.finish()


def ban(shard: Shard, app: int, user: int) -> bool:
    return shard.do(WithdrawAccess(str(app), f"{user:03}", shard.at_ms // 1000, "*")) == 1


def join(shard: Shard, app: int, user: int) -> bool:
    return bool(shard.do(PresenceUpdate(1, (PresenceMember(b"%d:room-%03d" % (app, user), b"ann"),))))


def connect(shard: Shard, app: int, user: int) -> bool:
    return shard.do(WebClientOpen(b"%d:%03d" % (app, user), b"1", 1, (1,))) is not None


@both_levels
@pytest.mark.parametrize(("add", "reserved"), [(ban, [16, 8]), (join, [4, 0]), (connect, [4, 0])])
def test_a_full_table_has_a_bounded_reserve_for_other_apps(level, add, reserved) -> None:
    shard, taken = Shard(Rules(), level), []
    for app in (1, 2, 3):
        taken.append(sum(add(shard, app, user) for user in range(ROWS + 2)))
        restart(shard)
    assert taken == [ROWS, *(reserved if level >= APP_SHARES else [0, 0])]
    assert not add(shard, 1, 99)


def test_an_app_does_not_inherit_the_expired_revocations_of_another() -> None:
    shard, day_ms = Shard(level=APP_SHARES), 1000 * limits.TOKEN_TTL_S_MAX
    shard.tick(2 * day_ms)
    assert all(ban(shard, 1, user) for user in range(ROWS))
    assert shard.do(RevokeTokens("2", "long ago", 1)) == 1
    assert not ban(shard, 1, 99)
    shard.tick(2 * day_ms)
    assert ban(shard, 1, 99)


@both_levels
def test_web_clients_evict_only_offsets_of_their_own_app(level) -> None:
    shard = Shard(Rules(), level)
    for name in (b"2:000", *(b"1:%03d" % user for user in range(2 * ROWS))):
        assert shard.do(WebClientLeft(name, b"1", (1,))) == 1
    offsets = shard.machine.keyspace.tables.web_clients.offsets
    assert (b"2:000" in offsets, b"1:000" in offsets) == (level >= APP_SHARES, False)


@both_levels
@pytest.mark.parametrize(("name", "room"), [("member_added", ROWS), ("client_event", ROWS // 2)])
def test_the_app_with_the_most_hooks_loses_its_oldest(level, name, room) -> None:
    shard = Shard(Rules(), level)
    shard.do(QueueHooks((Hook(name, b"2:room"),)))
    restart(shard)
    shard.do(HooksSeen(1, 1, (Hook(name, b"1:room"),) * 99))
    oldest, *newest = range(101 - room, 101)
    assert list(shard.machine.keyspace.tables.hooks.waiting.values()) == [1 if level >= APP_SHARES else oldest, *newest]


def test_a_colon_in_the_id_of_a_user_makes_no_other_app() -> None:
    names = b"7:#server-to-user-a:b", b"#server-to-user-a:b", b"news"
    assert list(map(NO_OWNERS.of, names)) == ["7", "", ""]


@both_levels
def test_only_an_older_level_refills_forgotten_offsets_in_an_overdrawn_shard(level, monkeypatch) -> None:
    monkeypatch.setattr(limits, "WEB_OFFSETS_PART", 1)
    shard = Shard(Rules(shard_bytes_max=limits.MIB), level)
    assert all(connect(shard, 1, user) for user in range(ROWS))
    assert shard.do(WebClientLeft(b"1:gone", b"1", (1,))) == 1
    monkeypatch.setattr(type(shard.machine.store), "room", -10_000)
    shard.at_ms += 2 * limits.WEB_AWAY_MS
    assert connect(shard, 1, 99) == (level < APP_SHARES)
