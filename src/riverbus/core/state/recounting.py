"""Applies `TenantsChange`, which changes a shard's tenants and charges existing data to its new owners (accounts.py).

One operation recounts a bounded number of partitions. The leader proposes further operations until all are done.
"""

from __future__ import annotations

from collections import Counter

from msgspec import UNSET
from msgspec.structs import replace

from riverbus._native import Channel
from riverbus.commands import TenantsChange
from riverbus.core.loop.steps import Steps
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.state.keys.key import Key
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.messages import OK

NAMES_PER_STEP = 8192  # they take a few milliseconds
_NAMES_PER_RECORD = 4  # to read a record of the catalog takes as long as to examine so many names in memory


def tenants_change(space: Keyspace, command: TenantsChange) -> Steps:
    """Changes the tenants unless an earlier change is still being recounted, and takes one step of the recount."""
    accounts = space.store.accounts
    if not accounts.is_recounting and (command.put or command.dropped):
        accounts.change(accounts.tenants.changed(command.put, command.dropped), space.store.floor)
        rules = replace(space.store.latest_rules, of_apps=accounts.tenants.histories() or UNSET)
        space.store.change_rules(rules, space.entry.time_ms)
        yield from space.tables.on_tenants()
        space.work += accounts.tenants.count
    if accounts.is_recounting:
        _recount_some(space)
    return OK


def _recount_some(space: Keyspace) -> None:
    store = space.store
    accounts = store.accounts
    names = space.count + store.channels + _NAMES_PER_RECORD * store.catalog.channels
    start = accounts.cursor
    stop = min(PARTITIONS, start + max(1, NAMES_PER_STEP * PARTITIONS // max(1, names)))
    moves = accounts.changes_owner
    keys = [table[name] for table in space.partitions[start:stop] for name in filter(moves, table)]
    channels = [table[name] for table in store.partitions[start:stop] for name in filter(moves, table)]
    if store.catalog.channels:
        channels += store.catalog.scan(start, stop, moves)
    _charge(space, keys, channels, -1)
    accounts.cursor = stop
    _charge(space, keys, channels, 1)
    store.ranking.renew(range(start, stop))
    space.work += min(names, NAMES_PER_STEP) // 16


def _charge(space: Keyspace, keys: list[Key], channels: list[Channel], sign: int) -> None:
    for key in keys:
        space.store.charge_keys(key.name, sign * key.memory)
    for channel in channels:
        space.store.hold_whole(channel, sign)


def check_accounts(space: Keyspace) -> None:
    """Asserts that each account has exactly the bytes of its tenant's keys and channels."""
    accounts = space.store.accounts
    counted = Counter[tuple[int, str]]()
    for partition in space.partitions:
        for key in partition.values():
            counted[accounts.number_of(key.name), "keys"] += key.memory
    for channel in space.store:
        kind = ("disk_" if channel.is_on_disk else "") + ("streams" if channel.is_explicit else "history")
        counted[accounts.number_of(channel.name, channel.is_on_disk), kind] += channel.memory() + channel.stored()
    for account in accounts.accounts():
        for kind in ("keys", "history", "streams", "disk_history", "disk_streams"):
            assert getattr(account, kind) == counted[account.number, kind], (account.number, kind)
