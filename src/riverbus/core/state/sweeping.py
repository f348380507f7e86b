"""Applies `Sweep` operations, which reclaim space from channels that are stored on disk.

Unlike channels in memory, disk channels are not tracked in a heap that shows when their messages expire. The leader
therefore scans the disk channels, and proposes a `Sweep` that names the channels with space to free. A sweep also moves
channels to disk after an upgrade or a rule change, and discards expired XADD IDMP producers.

When disk space runs short, a sweep drops old messages early, but never from streams. The other channels share the part
of `stored_max` that streams do not use. Dropping starts when the channels fill 15/16 of that part, which leaves time
for a scan to finish before appends are rejected. Dropping stops when the channels are down to 7/8. The largest
tenants drop first, and none drops below its equal share. An app also drops what exceeds its own `storage`.
"""

from __future__ import annotations

from riverbus import limits
from riverbus._native import Account, Channel
from riverbus.commands import StoredShare, Sweep
from riverbus.core.model.rules import UNLIMITED
from riverbus.core.model.shares import equal_share, fair_level
from riverbus.core.state.channels.store import Store
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.keys.lifetime import make_implicit
from riverbus.messages import OK, Reply


def claimed_bytes(store: Store) -> int:
    """Returns the lowest share of the disk with which the shard need not drop its channels' messages early."""
    return store.stored_bytes + store.cuttable_bytes // 15


def is_short(store: Store) -> bool:
    """True if some tenant's channels on disk, other than streams, must drop old messages."""
    if not store.cuttable_bytes:
        return False
    is_full = claimed_bytes(store) > store.stored_max
    if not is_full and not store.accounts.has_caps:
        return False
    accounts = [account for account in store.accounts.accounts() if account.disk_history]
    return any(_is_over_cap(it) or (is_full and _beyond_share(store, it) > 0) for it in accounts)


def _excess_of_shard(store: Store) -> int:
    """Returns how many bytes disk channels must drop to fill only 7/8 of the space that streams leave them.

    If there are apps, the streams of one must leave the others a part, as in memory (model/reserves.py).
    """
    room = store.stored_max - store.stored_bytes + store.cuttable_bytes
    least = store.stored_max // limits.RESERVE_PART if store.accounts.tenants.count > 1 else 0
    return store.cuttable_bytes - max(least, room) // 8 * 7


def _beyond_share(store: Store, account: Account) -> int:
    """Returns how many bytes of the shard's excess a tenant may have to drop."""
    tenants = store.accounts.tenants.count
    protected = equal_share(store.stored_max, tenants) if tenants > 1 else 0
    return min(_excess_of_shard(store), account.disk - protected)


def _room_within_cap(account: Account) -> int:
    return max(0, account.cap - account.untrimmable - account.history)


def _is_over_cap(account: Account) -> bool:
    return account.cap > 0 and account.disk_history > _room_within_cap(account)


def _beyond_cap(account: Account) -> int:
    return account.disk_history - _room_within_cap(account) // 8 * 7 if account.cap else 0


def excess_bytes(store: Store, name: bytes) -> int:
    """Returns the most bytes that the tenant of a disk channel must drop, for the shard's limit or its own."""
    account = store.accounts.account_of(name, True)
    return max(_beyond_share(store, account), _beyond_cap(account))


def planned_cuts(store: Store) -> dict[int, int]:
    """Returns how many bytes each tenant is to drop, by its number. The largest tenants shrink to one common size."""
    accounts = [account for account in store.accounts.accounts() if account.disk_history]
    level = UNLIMITED
    if claimed_bytes(store) > store.stored_max:
        room = sum(account.disk for account in accounts) - _excess_of_shard(store)
        level = fair_level([(account.disk, account.disk_streams) for account in accounts], room)
    cuts = {
        it.number: max(min(it.disk - level, _beyond_share(store, it)), _beyond_cap(it) if _is_over_cap(it) else 0)
        for it in accounts
    }
    return {number: size for number, size in cuts.items() if size > 0}


def count_to_cut(store: Store, channel: Channel, cut_ms: int) -> int:
    """Returns how many of a channel's messages up to `cut_ms` are dropped for lack of disk space.

    The leader has only estimated the time, so a cut stops earlier if it has freed enough.
    """
    enough = -(-max(0, excess_bytes(store, channel.name)) * channel.length // channel.stored())
    return min(enough, channel.count_below((cut_ms + 1, 0)))


def belongs_on_disk(store: Store, channel: Channel) -> bool:
    return store.keeps_on_disk(channel.name if channel.stream is None else channel.stream.name, channel.is_explicit)


def stored_share(space: Keyspace, command: StoredShare) -> Reply:
    """Sets the shard's share of the disk. A first share never replaces another."""
    store = space.store
    if not (command.is_first and store.stored_max):
        store.stored_max = max(1, command.size)
        store.stored_budget = command.budget or store.stored_max
    return OK


def sweep(space: Keyspace, command: Sweep) -> Reply:
    """Frees what the named channels no longer need, or moves them to the disk."""
    store = space.store
    space.work += len(command.names)
    for channel in filter(None, map(store.get, command.names)):
        if store.is_hidden(channel):
            make_implicit(store, channel, space.entry.time_ms)
            _forget(store, channel)
        elif channel.stream is not None and store.flush_of(channel.stream):
            space.remove(channel.stream)
            _forget(store, channel)
        elif not channel.is_on_disk:
            _move_to_disk(space, channel)
        elif not channel.is_explicit:
            _trim(store, channel, space.entry.time_ms, min(command.cut_ms, space.entry.time_ms))
        elif (key := channel.stream) is not None and key.producers.have_expired(space.entry.time_ms):
            space.touch(key)
            freed = key.producers.memory
            key.producers.clear()
            space.charge_stream(key, -freed)
    if command.names:
        store.last_sweep = command
    if command.scanned_ms:
        store.past_cuts = store.past_cuts.since(command.scanned_ms)
    return OK


def _move_to_disk(space: Keyspace, channel: Channel) -> None:
    store, key = space.store, channel.stream
    if not belongs_on_disk(store, channel):
        return
    if key is None:
        store.to_disk(store.open(channel.name, space.entry.time_ms))
    else:
        space.touch(key)
        store.to_disk(channel)
        space.refile(key, 0)


def _trim(store: Store, channel: Channel, time_ms: int, room_ms: int) -> None:
    """Applies a disk channel's rule, and cuts it up to `room_ms` if space is short. An idle, empty one goes."""
    cut_ms = store.cut_ms(channel, time_ms)
    store.open(channel.name, time_ms)
    store.expire(channel, cut_ms)
    store.trim(channel, channel.length, channel.retained_bytes)
    if room_ms and excess_bytes(store, channel.name) > 0:
        if count := count_to_cut(store, channel, room_ms):
            store.cut.disk += store.drop_messages(channel, count)
            store.cut.disk_ms = max(store.cut.disk_ms, channel.dropped_ms)
        cut_ms = max(cut_ms, room_ms)
    if not channel.length and (channel.last_ms <= cut_ms or not store.keeps_on_disk(channel.name, False)):
        _forget(store, channel)


def _forget(store: Store, empty: Channel) -> None:
    if empty.is_on_disk:
        store.to_memory(empty)
    elif empty.home is not None:
        empty.home.remove(empty)
    store.forget(empty)
