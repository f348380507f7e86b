"""Disk channels are in no heap. A leader scans them, and names in a `Sweep` those that have something to give back.

A sweep also moves channels to the disk: after an upgrade, or when their rule has changed.
"""

from __future__ import annotations

from riverbus.commands import StoredShare, Sweep
from riverbus.core.state.channels.channel import Channel
from riverbus.core.state.channels.store import Store
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.keys.lifetime import make_implicit
from riverbus.messages import OK, Reply


def stored_share(space: Keyspace, command: StoredShare) -> Reply:
    store = space.store
    if not (command.is_first and store.stored_max):
        store.stored_max = max(1, command.size)
        store.stored_budget = command.budget or store.stored_max
    return OK


def sweep(space: Keyspace, command: Sweep) -> Reply:
    store = space.store
    space.work += len(command.names)
    for channel in filter(None, map(store.get, command.names)):
        if store.is_hidden(channel):
            make_implicit(store, channel, space.time_ms)
        elif not channel.is_on_disk:
            _move_to_disk(space, channel)
        elif not channel.is_explicit:
            _trim(store, channel, space.time_ms, command.cut_ms)
    if command.scanned_ms:
        store.past_cuts = store.past_cuts.since(command.scanned_ms)
    return OK


def _move_to_disk(space: Keyspace, channel: Channel) -> None:
    store, key = space.store, channel.stream
    if not store.keeps_on_disk(channel.name if key is None else key.name, channel.is_explicit):
        return
    if key is None:
        store.to_disk(store.open(channel.name, space.time_ms))
    else:
        space.touch(key)
        store.to_disk(channel)
        space.refile(key, 0)


def _trim(store: Store, channel: Channel, time_ms: int, room_ms: int) -> None:
    store.open(channel.name, time_ms)
    cut_ms = max(store.cut_ms(channel, time_ms), min(room_ms, time_ms))
    store.expire(channel, cut_ms)
    store.trim(channel, channel.length, channel.retained_bytes)
    if not channel.length and (channel.last_ms <= cut_ms or not store.keeps_on_disk(channel.name, False)):
        store.to_memory(channel)
        store.forget(channel)
