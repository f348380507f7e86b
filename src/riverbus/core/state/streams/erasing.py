"""BUS.ERASE: messages go out of the state for good, whoever published them and whatever would keep them.

They leave the disk, too: each node sees from `Keyspace.erased` that its log and snapshots have to be written anew
(storage/reclaiming.py). The groups of a stream stay, and ids are never used again.
"""

from __future__ import annotations

from riverbus.commands import Erase
from riverbus.core.ports.results import ERASED
from riverbus.core.state.channels.history import visible_length
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.streams.stream import Found, find
from riverbus.core.state.streams.trimming import delete, drop
from riverbus.messages import MessageId, Reply


def erase(space: Keyspace, command: Erase) -> Reply:
    space.erased = space.index
    space.changes += [("", ERASED, name) for name in command.channels]
    ids = command.ids
    return sum(_erase_stream(space, name, ids) + _erase_channel(space, name, ids) for name in command.channels)


def _erase_stream(space: Keyspace, name: bytes, ids: tuple[MessageId, ...]) -> int:
    found = find(space, name)
    if not isinstance(found, Found):
        return 0
    if ids:
        return len(delete(space, found, ids))
    count = found.channel.length
    drop(space, found.channel, count)
    space.changed(found.key)
    return count


def _erase_channel(space: Keyspace, name: bytes, ids: tuple[MessageId, ...]) -> int:
    store = space.store
    channel = store.get(name)
    if channel is None or channel.is_explicit:
        return 0
    store.preserve(channel)
    if ids:
        count = len(store.delete(channel, ids))
        store.requeue(channel)
    else:
        count = visible_length(channel, store.cut_ms(channel, space.time_ms))
        store.discard(channel)
    return count
