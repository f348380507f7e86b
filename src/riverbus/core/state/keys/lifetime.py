"""Converts an ordinary channel into a stream with a key (an "explicit" channel), and back.

A channel stays attached to its name when the stream's key is deleted or renamed. DEL drops the messages and turns the
stream back into an ordinary channel, which is forgotten after it has been idle long enough. RENAME moves the messages
to the channel of the new name.

Keeping the channel has two benefits: the IDs that Riverbus generates for a name never decrease, and no channel has to
be removed from the middle of a heap.
"""

from __future__ import annotations

from riverbus._native import Channel
from riverbus.core.state.channels.base import BaseStore
from riverbus.core.state.channels.channel import last_id_without_key
from riverbus.messages import MessageId


def make_explicit(store: BaseStore, channel: Channel, time_ms: int) -> MessageId:
    """Makes a channel a stream: from now on nothing of it is dropped. Returns the floor for its key.

    Clients may begin an empty stream with any id. The ids that the bus makes for it stay above the floor.
    """
    if channel.length:
        store.expire(channel, store.cut_ms(channel, time_ms))
    store.set_explicit(channel, True)
    floor = channel.last_id
    if not channel.length:
        channel.last_ms = channel.last_seq = channel.dropped_ms = channel.dropped_seq = channel.added = 0
    return floor


def make_implicit(store: BaseStore, channel: Channel, time_ms: int) -> None:
    """Makes a stream an ordinary channel, without messages: its key is deleted."""
    store.preserve(channel)
    store.discard(channel)
    last = last_id_without_key(channel, time_ms)
    channel.last_ms, channel.last_seq = channel.dropped_ms, channel.dropped_seq = last
    channel.added = 0
    store.set_explicit(channel, False)
    if channel.is_on_disk and store.is_hidden(channel):
        store.on_freed(channel)
    store.set_key(channel, None)
    if channel.is_on_disk and not store.keeps_on_disk(channel.name, False):
        store.to_memory(channel)
    if channel.home is None and not channel.is_on_disk:
        channel.rule = store.window_for(channel.name)
        store.push(channel, channel.rule)


def empty_like(store: BaseStore, name: bytes, model: Channel, time_ms: int) -> Channel:
    """Empties or creates the channel of a name that is no stream, on disk or in memory as `model` is."""
    channel = store.get(name) or store.create(name, time_ms, model.is_on_disk)
    store.preserve(channel)
    store.discard(channel)
    if channel.is_on_disk and not model.is_on_disk:
        store.to_memory(channel)
    return store.to_disk(channel) if model.is_on_disk and not channel.is_on_disk else channel


def move(store: BaseStore, source: Channel, target: Channel) -> None:
    """Moves all messages of a stream to another one, which has none."""
    store.preserve(source)
    store.preserve(target)
    for channel in (source, target):
        store.hold_whole(channel, -1)
    target.take_messages(source)
    for channel in (source, target):
        store.hold_whole(channel, 1)
