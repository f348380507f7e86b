"""Applies the rule of model/shares.py to the replicated tables of a shard.

A row is charged to the tenant of its channel or web client. While a table is not full, any tenant may add rows. A full
table still takes the rows of a tenant that is within its share (`may_exceed`).

A table's limit shrinks when keys and streams leave the shard less memory. Shares are nevertheless computed from the
table's whole capacity, so that an app cannot take the shares of other apps by filling the memory.

Logs of format versions 13 to 15 have no tenants, and follow an older rule. This module is the only one that knows it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property

from riverbus import limits
from riverbus.core.model.levels import APP_SHARES, TENANTS
from riverbus.core.model.shares import spare
from riverbus.core.model.tenants import NO_APPS, Tenants

MOVED_ROW_US = 15  # to charge a row to another tenant. To examine a name takes one microsecond


class TableOwners:
    """Finds the tenant to which a table charges a name, and decides whether that tenant may exceed a full table."""

    def __init__(self, tenants: Tenants) -> None:
        self.tenants = tenants
        # Without tenants, the old owners stay in the counts, so that raising the format version needs no recount.
        self.of: Callable[[bytes], str] = tenants.owner_of if tenants.slots else _old_owner_of

    def have_shares(self, level: int) -> bool:
        """False if a full table treats all rows alike, as it does in a cluster without apps."""
        return self.tenants.count > 1 if level >= TENANTS else level >= APP_SHARES

    def may_exceed(
        self, level: int, held: int, total: int, capacity: int, old_multiple: int = limits.TABLES_SHARE_OF_FREE
    ) -> bool:
        """True if a tenant that holds `held` may add a row to a full table."""
        if level >= TENANTS:
            return spare_in_table(held, total, capacity, self.tenants) > 0
        # The old rule: a multiple of what is free, where a reserve of `capacity / old_multiple` counts as free.
        return level >= APP_SHARES and held < old_multiple * (capacity - total) + capacity


def spare_in_table(held: int, total: int, capacity: int, tenants: Tenants) -> int:
    """Returns how much a tenant may add to a full table. Capacity that a lack of memory has taken counts as used."""
    return spare(held, max(total, capacity), capacity, tenants.count)


def _old_owner_of(name: bytes) -> str:
    """Returns what stands for a name's app while a shard has no tenants: the name up to its first colon."""
    head, colon, _ = name.partition(b":")
    is_prefix = colon and b"#" not in head  # else the colon is part of a user's ID
    return head.decode("latin-1") if is_prefix else ""


NO_OWNERS: TableOwners = TableOwners(NO_APPS)


class Handover:
    """A change of a shard's tenants, after which some rows may have to be charged to another tenant."""

    def __init__(self, before: TableOwners, after: TableOwners) -> None:
        self.before, self.after = before, after

    def concerns(self, held_by: Callable[[str], int]) -> bool:
        """False if no row of a table changes its owner. `held_by` returns what a tenant holds of the table.

        For example, the rows of a new app can only come from the tenant that has owned its prefix so far.
        """
        if not (self.before.tenants.slots and self.after.tenants.slots):
            return True
        return any(map(held_by, self._losers))

    def moves(self, name: bytes) -> bool:
        return self.before.of(name) != self.after.of(name)

    @cached_property
    def _losers(self) -> set[str]:
        """The tenants that may lose names."""
        changed = _claims(self.before.tenants) ^ _claims(self.after.tenants)
        return {self.before.of(prefix) for prefix, _ in changed}


def _claims(tenants: Tenants) -> set[tuple[bytes, str]]:
    return {(prefix, app_id) for app_id, tenant in tenants.by_id.items() for prefix in tenant.prefixes}
