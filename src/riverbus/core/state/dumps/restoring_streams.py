"""Applies RESTORE for a stream, whose entries appear without being published to subscribers, as with RENAME."""

from __future__ import annotations

from functools import partial

from riverbus.commands import RestoreStream
from riverbus.core.loop.steps import whole
from riverbus.core.state.dumps.building import StreamBuilder
from riverbus.core.state.dumps.restoring import restore_by
from riverbus.core.state.keys import stream_generations
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import Key, StreamKey
from riverbus.core.state.streams.stream import COST_MAX, Found, create, lack_of_room
from riverbus.messages import ErrorReply, Reply


def restore_stream(space: BaseKeyspace, command: RestoreStream) -> Reply:
    builder = StreamBuilder(command.key, space.entry.time_ms - space.store.clock.ahead_ms)
    return restore_by(space, command, builder, partial(_store, space, builder))


def _store(space: BaseKeyspace, built: StreamBuilder) -> Key | ErrorReply:
    name = built.key.name
    old = space.take(name)
    if (refusal := _lack_of_room(space, built, old)) is not None:
        return refusal
    if old is not None:
        space.remove(old)
    key, channel = _create_empty(space, name)
    space.touch(key)
    space.store.fill(channel, built.channel)
    key.is_channel = False
    key.node_base = channel.added - channel.length
    key.max_deleted = built.key.max_deleted
    key.groups = built.key.groups
    key.producers = built.key.producers
    whole(key.move_times(space.store.clock.ahead_ms))  # the payload has times of day
    space.charge_stream(key, built.key.memory)
    stream_generations.on_renamed(space, key, channel, key.floor)
    space.entry.changes.append(("g", "restore", name))
    return key


def _lack_of_room(space: BaseKeyspace, built: StreamBuilder, old: Key | None) -> ErrorReply | None:
    """Returns the error if memory or disk has no room for a stream. Its groups and producers are always in memory."""
    name = built.key.name
    growth = built.key.memory - _freed_with(space, old)
    if not space.store.keeps_on_disk(name, True):
        growth += COST_MAX + len(name) + built.channel.memory()
        return lack_of_room(space, name, None, growth) if growth > 0 else None
    if growth > 0 and not space.admits_stream(name, growth):
        return space.store.refusal
    return lack_of_room(space, name, None, built.channel.retained_bytes)


def _freed_with(space: BaseKeyspace, key: Key | None) -> int:
    """Returns the memory that is sure to be freed when a key is replaced."""
    if not isinstance(key, StreamKey):
        return 0 if key is None else key.memory
    channel = space.store.get(key.log_name)
    assert channel is not None
    return channel.memory() + (0 if key.is_cataloged else key.memory)


def _create_empty(space: BaseKeyspace, name: bytes) -> Found:
    """Makes a stream of a name without a key, whatever the room. A channel that shares its log loses its messages."""
    if (channel := space.store.log_of(name)) is not None:
        space.store.preserve(channel)
        space.store.discard(channel)
    with space.entry.admitted():
        created = create(space, name)
    assert isinstance(created, Found)
    return created
