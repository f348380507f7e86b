"""Applies the commands that revoke a user's tokens or withdraw a user's access.

The size limit of the revocation table (core/access/revocations.py) scales with the shard's memory. However, the table
does not count toward the shard's memory limit, because revoking access must work even when the shard is full.
"""

from __future__ import annotations

from functools import lru_cache

from riverbus import commands, limits
from riverbus.core.access.revocations import Revocations, row_ids_of
from riverbus.core.model.levels import APP_SHARES, SCALED_TABLES, TENANTS
from riverbus.core.model.shortages import Lack, Shortage
from riverbus.core.model.tenants import OUTSIDE, Tenants
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.messages import ErrorReply, Reply
from riverbus.messages.revocations import Revocation


def revoke_tokens(space: Keyspace, command: commands.RevokeTokens) -> Reply:
    return _add_row(space, Revocation(*command))


def withdraw_access(space: Keyspace, command: commands.WithdrawAccess) -> Reply:
    # The time keeps the stamp rising after all rows have expired.
    stamp = max(space.tables.revocations.stamp + 1, 1000 * space.entry.time_ms)
    return _add_row(space, Revocation(*command, stamp))


def _add_row(space: Keyspace, row: Revocation) -> Reply:
    space.work += limits.ROW_WORK
    table = space.tables.revocations
    now_s = min(
        (space.entry.time_ms - space.store.clock.ahead_ms) // 1000, row.until_s
    )  # one clock that is ahead drops no row
    remedy = "change the app's secret"
    has_freed_row = False
    if space.level >= SCALED_TABLES:
        has_freed_row = table.expire(now_s, limits.EXPIRED_PER_WRITE) > 0
        remedy += ", or raise limits.retained"
    else:
        table.expire_in_order(now_s)
    budget = space.tables.table_budget(limits.REVOCATIONS_PART)
    has_room = table.has_room(row, budget)
    if not has_room:
        has_room = _make_room(space, row, budget, now_s) if space.level >= APP_SHARES else has_freed_row
    if not has_room:
        table.refused += 1
        shortage = Shortage(_apps_by_row_id(space.store.accounts.tenants).get(row.app_id, OUTSIDE), Lack.REVOCATIONS)
        space.store.refuse(shortage)
        if shortage.app_id:
            return shortage.reply
        return ErrorReply(f"ERR the tokens of {len(table)} users were revoked within a day: {remedy}")
    table.merge([row._replace(step=table.step)])
    return 1


def _make_room(space: Keyspace, row: Revocation, budget: int, now_s: int) -> bool:
    """Frees expired rows of a full table, and returns whether the row's app may add one.

    One freed row is not enough for that, or the app that has filled the table would inherit the rows of the others.
    """
    table = space.tables.revocations
    freed = table.expire(now_s, limits.EXPIRED_WHEN_FULL)
    space.work += limits.ROW_WORK * freed
    is_shrinking = freed == limits.EXPIRED_WHEN_FULL
    if is_shrinking or table.has_room(row, budget):
        return True
    owners = space.tables.owners
    held = _held(table, owners.tenants, row.app_id) if space.level >= TENANTS else table.held_under([row.app_id])
    return owners.may_exceed(space.level, held, table.memory, table.capacity(budget), limits.REVOCATIONS_SHARE_OF_FREE)


def _held(table: Revocations, tenants: Tenants, row_id: str) -> int:
    """Returns the memory of all rows of the tenant that has rows under this app id."""
    apps = _apps_by_row_id(tenants)
    return table.held_under(row_ids_of(apps[row_id])) if row_id in apps else table.memory - table.held_under(apps)


@lru_cache(maxsize=1)
def _apps_by_row_id(tenants: Tenants) -> dict[str, str]:
    return {row_id: app_id for app_id in tenants.by_id for row_id in row_ids_of(app_id)}
