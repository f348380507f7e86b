"""BUS.ERASE: messages go out of the state for good, whoever published them and whatever would keep them.

They leave the disk, too: each node sees from `Keyspace.erased` that its log and snapshots have to be written anew
(consensus/cleaning.py). The groups of a stream stay, and ids are never used again.
"""

from __future__ import annotations

from riverbus.commands import Erase
from riverbus.core.state.channels.channel import Channel
from riverbus.core.state.channels.history import visible_length
from riverbus.core.state.channels.store import Store
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.streams.stream import Found, find
from riverbus.core.state.streams.trimming import delete, drop
from riverbus.messages import MessageId, Reply


def erase(space: Keyspace, command: Erase) -> Reply:
    space.erased = space.index
    return sum(_erase(space, name, command.ids) for name in command.channels)


def _erase(space: Keyspace, name: bytes, ids: tuple[MessageId, ...]) -> int:
    store = space.store
    found = find(space, name)
    channel = store.get(name)
    if channel is None:
        return 0
    if isinstance(found, Found):
        if ids:
            return len(delete(space, found, ids))
        count = channel.length
        drop(space, channel, count)
        space.changed(found.key)
        return count
    if ids:
        return _erase_messages(store, channel, ids)
    count = visible_length(channel, store.cut_ms(channel, space.time_ms))
    store.preserve(channel)
    store.discard(channel)
    return count


def _erase_messages(store: Store, channel: Channel, ids: tuple[MessageId, ...]) -> int:
    """Erases messages of a channel that is not a stream. Its oldest chunk may then end earlier than the heap says."""
    store.preserve(channel)
    gone = store.delete(channel, ids)
    window = channel.home
    if window is not None and channel.key() < channel.queued:
        heap = window.heap
        at = next(at for at, each in enumerate(heap) if each is channel)  # some milliseconds in a large heap
        channel.queued = channel.key()
        while at and channel < heap[above := (at - 1) // 2]:
            heap[at] = heap[above]
            at = above
        heap[at] = channel
        store.due_ms = min(store.due_ms, store.tears.due_ms(channel.queued, window.age_ms))
    return len(gone)
