"""Charges a shard's memory and disk space to its tenants (model/tenants.py), and applies the rule of model/shares.py.

The Rust base class counts each byte as it is stored or freed. The counts are replicated state: they decide what is
trimmed and refused. Only the counts for the disk are in a snapshot, because reading a snapshot rebuilds the others.

When the prefixes of the tenants change, existing data must be charged to its new owner. That *recount* goes through the
partitions in steps (recounting.py). Until the `cursor` has passed its partition, a name belongs to its previous owner.
"""

from __future__ import annotations

from itertools import zip_longest
from typing import NamedTuple

from riverbus._native import Account, Ledger
from riverbus.commands import Tenant
from riverbus.core.model.shares import equal_share
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.model.tenants import NO_APPS, OUTSIDE, Tenants
from riverbus.messages import MessageId


class StoredBytes(NamedTuple):
    """The bytes that a tenant stores."""

    memory: int = 0
    disk: int = 0


class Frozen(NamedTuple):
    """What a snapshot has of the accounts."""

    tenants: tuple[Tenant | None, ...]
    previous: tuple[Tenant | None, ...]
    cursor: int
    disk: list[tuple[int, int]]  # by number: the bytes of history and of streams
    floors: tuple[MessageId, ...]


class Accounts(Ledger):
    """The tenants of a shard, and what each of them stores."""

    def __init__(self) -> None:
        self.tenants = self.previous = NO_APPS
        self.floors: list[MessageId] = []  # by number: the highest ID of a dropped tombstone. Empty without apps

    @property
    def is_recounting(self) -> bool:
        return self.cursor < PARTITIONS

    def change(self, tenants: Tenants, floor: MessageId) -> None:
        """Replaces the tenants, and starts a recount if any name may have another owner now. `floor` is the shard's."""
        assert not self.is_recounting
        has_same_owners = _prefixes(tenants) == _prefixes(self.tenants)
        self.floors = self._floors_for(tenants, floor) if tenants.slots else []
        self._put(tenants, self.tenants, PARTITIONS if has_same_owners else 0)

    def _floors_for(self, tenants: Tenants, floor: MessageId) -> list[MessageId]:
        """Returns the floors after a change. A tenant that takes over names also takes over their floor."""
        old, new = _prefixes(self.tenants), _prefixes(tenants)
        floors = [floor] * len(tenants.ids)
        floors[0] = self.floors[0] if self.floors else floor
        for number, (before, after) in enumerate(zip(old, new, strict=False), 1):
            if before == after:
                floors[number] = self.floors[number]
        for number, (before, after) in enumerate(zip_longest(old, new), 1):
            for heir in map(tenants.owners.find, before if before and before != after else ()):
                floors[heir] = max(floors[heir], self.floors[number])
        return floors

    def raise_floor(self, name: bytes, last_id: MessageId) -> None:
        """Records the last ID of a channel whose tombstone is dropped."""
        if self.floors:
            number = self.tenants.owners.find(name)
            self.floors[number] = max(self.floors[number], last_id)

    def _put(self, tenants: Tenants, previous: Tenants, cursor: int) -> None:
        self.tenants, self.previous, self.cursor = tenants, previous, cursor
        caps = [0, *(0 if tenant is None else tenant.storage for tenant in tenants.slots)]
        caps += [0] * (len(previous.ids) - len(caps))
        self.assign(tenants.owners, previous.owners, caps)

    def app_of(self, account: Account) -> str:
        """Returns the ID of an account's app. During a recount, that may be an app that was dropped."""
        for tenants in (self.tenants, self.previous):
            if account.number < len(tenants.ids) and tenants.ids[account.number]:
                return tenants.ids[account.number]
        return OUTSIDE

    def usage(self) -> dict[str, StoredBytes]:
        """Returns what each tenant stores, by the app's ID. Tenants that store nothing are left out."""
        return {self.app_of(it): StoredBytes(it.memory, it.disk) for it in self.accounts() if it.memory or it.disk}

    def to_trim(self, limit: int) -> Account | None:
        """Returns the tenant whose history is trimmed next while memory is short, or None if all are protected."""
        largest = self.largest_with_history()
        if largest is None or self.tenants.count == 1:
            return largest
        return largest if largest.memory > equal_share(limit, self.tenants.count) else None

    def frozen(self) -> Frozen | None:
        """Returns what a snapshot must have, or None if the shard has no apps."""
        if not self.tenants.slots and not self.is_recounting:
            return None
        previous = self.previous.slots if self.is_recounting else ()
        accounts = self.accounts()[: 1 + max(len(self.tenants.slots), len(previous))]
        disk = [(account.disk_history, account.disk_streams) for account in accounts]
        return Frozen(self.tenants.slots, previous, self.cursor, disk, tuple(self.floors))

    def restore(self, frozen: Frozen) -> None:
        """Takes the tenants from a snapshot. It must precede the snapshot's channels and keys."""
        self._put(Tenants(frozen.tenants), Tenants(frozen.previous), frozen.cursor)
        self.set_disk(frozen.disk)
        self.floors = list(frozen.floors)


def _prefixes(tenants: Tenants) -> list[tuple[bytes, ...] | None]:
    return [None if tenant is None else tenant.prefixes for tenant in tenants.slots]


NO_ACCOUNTS = Accounts()  # for a draft without limits. Nothing is ever charged to it
