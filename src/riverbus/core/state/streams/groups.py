"""Implements XGROUP and the read counters of consumer groups, as in Redis 7.2.

A group stores its last delivered ID, its consumers and its pending entries. To report its lag, the group also counts
the entries that it has read, whenever that number can be determined.

deliveries.py delivers entries to consumers, and inspection.py implements the read-only commands.
"""

from __future__ import annotations

from sys import getsizeof
from typing import TypeVar, final

import msgspec

from riverbus import commands
from riverbus._native import Channel, Excerpt
from riverbus.core.model.levels import APART_BY_DEFAULT, STREAMS_OF_8_8
from riverbus.core.state import replies
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import (
    CONSUMER_COST,
    GROUP_COST,
    NOBODY,
    PENDING_COST,
    UNKNOWN,
    Consumer,
    Group,
    StreamKey,
    new_pending,
)
from riverbus.core.state.streams.stream import Found, create, find
from riverbus.limits import CONSUMERS_PER_GROUP_MAX, GROUPS_PER_STREAM_MAX
from riverbus.messages import ID_MIN, OK, ErrorReply, MessageId, Reply

_STREAM_IS_APART = ErrorReply('ERR this channel can have no group: a stream has its name, with streams = "apart"')
_SEARCHED_PER_WRITE = 256  # pending entries that are searched in the time of a small write

Name = TypeVar("Name")
Item = TypeVar("Item")


@final
class FoundGroup(msgspec.Struct, gc=False):
    """A group for a command that may change it. `touch` the key before the change."""

    key: StreamKey
    channel: Channel
    group: Group


def find_group(space: BaseKeyspace, name: bytes, group_name: bytes) -> FoundGroup | ErrorReply | None:
    key = space.take(name)
    if type(key) is not StreamKey:
        return None if key is None else replies.WRONG_TYPE
    group = key.groups.get(group_name)
    channel = space.store.get(key.log_name)
    assert channel is not None, "a stream must have a channel"
    return None if group is None else FoundGroup(key, channel, group)


def touched(space: BaseKeyspace, target: FoundGroup) -> FoundGroup:
    space.touch(target.key)
    return target


# --- XGROUP -----------------------------------------------------------------------------------------------------------


def xgroup_create(space: BaseKeyspace, command: commands.XGroupCreate | commands.ChannelGroupCreate) -> Reply:
    found = find(space, command.key)
    if isinstance(found, ErrorReply):
        return found
    if found is None and not command.mkstream:
        return replies.NO_KEY_FOR_GROUP
    if found is not None and command.group in found.key.groups:
        return replies.BUSY_GROUP
    if found is not None and type(command) is commands.ChannelGroupCreate and _misses_messages(space, found.key):
        return _STREAM_IS_APART
    if found is not None and len(found.key.groups) >= GROUPS_PER_STREAM_MAX:
        return replies.TOO_MANY_GROUPS
    if not space.admits_stream(command.key, GROUP_COST + len(command.group)):
        return space.store.refusal
    if found is None:
        created = create(space, command.key, is_for_group=True, is_shared=type(command) is commands.ChannelGroupCreate)
        if isinstance(created, ErrorReply):
            return created
        found = created
        space.changed(found.key)
    space.touch(found.key)
    if type(command) is commands.ChannelGroupCreate and space.store.keeps_apart(command.key):
        found.key.is_channel = True  # so that no publish separates it from its channel
    last_id = found.channel.last_id if command.after is None else command.after
    read = _stated_read(space, found.channel, command.entries_read)
    group = Group(command.group, last_id, read, {}, {}, 0, new_pending())
    found.key.groups[command.group] = group
    space.charge_stream(found.key, group.memory)
    space.event("t", "xgroup-create", command.key)
    return OK


def _misses_messages(space: BaseKeyspace, key: StreamKey) -> bool:
    """True if the stream's groups can't get the messages of the channel of its name."""
    if space.level >= APART_BY_DEFAULT:
        return key.log_name != key.name
    channel = None if key.log_name == key.name else space.store.get(key.name)
    return channel is not None and space.length_of(channel) > 0


def _find_for_xgroup(space: BaseKeyspace, name: bytes, group_name: bytes) -> FoundGroup | ErrorReply:
    found = find(space, name)
    if not isinstance(found, Found):
        return found or replies.NO_KEY_FOR_GROUP
    group = found.key.groups.get(group_name)
    return replies.no_group_in_key(name, group_name) if group is None else FoundGroup(*found, group)


def xgroup_setid(space: BaseKeyspace, command: commands.XGroupSetId) -> Reply:
    target = _find_for_xgroup(space, command.key, command.group)
    if isinstance(target, ErrorReply):
        return target
    group = touched(space, target).key.groups[command.group]
    group.last_id = target.channel.last_id if command.after is None else command.after
    group.entries_read = _stated_read(space, target.channel, command.entries_read)
    space.event("t", "xgroup-setid", command.key)
    return OK


def _shrunk(table: dict[Name, Item]) -> dict[Name, Item]:
    """Returns the dict, or a compact copy of it.

    A dict keeps the room of deleted items. A copy replaces it once it is larger than the rest is charged.
    """
    return dict(table) if getsizeof(table) > CONSUMER_COST * (len(table) + 1) else table


def xgroup_destroy(space: BaseKeyspace, command: commands.XGroupDestroy) -> Reply:
    found = find(space, command.key)
    if not isinstance(found, Found):
        return found or replies.NO_KEY_FOR_GROUP
    if command.group not in found.key.groups:
        return 0
    space.touch(found.key)
    space.charge_stream(found.key, -found.key.groups.pop(command.group).memory)
    found.key.groups = _shrunk(found.key.groups)
    space.event("t", "xgroup-destroy", command.key)
    return 1


def xgroup_createconsumer(space: BaseKeyspace, command: commands.XGroupCreateConsumer) -> Reply:
    target = _find_for_xgroup(space, command.key, command.group)
    if isinstance(target, ErrorReply):
        return target
    if command.consumer in target.group.consumers:
        return 0
    if not space.admits_stream(command.key, CONSUMER_COST + len(command.consumer)):
        return space.store.refusal
    consumer = consumer_of(space, touched(space, target), command.consumer)
    return consumer if isinstance(consumer, ErrorReply) else 1


def xgroup_delconsumer(space: BaseKeyspace, command: commands.XGroupDelConsumer) -> Reply:
    target = _find_for_xgroup(space, command.key, command.group)
    if isinstance(target, ErrorReply):
        return target
    group = touched(space, target).group
    consumer = group.consumers.pop(command.consumer, None)
    if consumer is None:
        return 0
    del group.numbers[consumer.number]
    group.consumers, group.numbers = _shrunk(group.consumers), _shrunk(group.numbers)
    if consumer.pending:
        space.work += group.pending.length // _SEARCHED_PER_WRITE
        group.pending.remove_consumer(consumer.number)
    held = CONSUMER_COST + len(consumer.name) + PENDING_COST * consumer.pending
    space.charge_stream(target.key, -held)
    space.event("t", "xgroup-delconsumer", command.key)
    return consumer.pending


def has_room_for(group: Group, consumer: bytes) -> bool:
    return consumer in group.consumers or len(group.consumers) < CONSUMERS_PER_GROUP_MAX


def consumer_of(space: BaseKeyspace, target: FoundGroup, name: bytes) -> Consumer | ErrorReply:
    """Returns a group's consumer, and creates it if it is new. The caller has touched the key."""
    group = target.group
    consumer = group.consumers.get(name)
    if consumer is None:
        if not has_room_for(group, name):
            return replies.TOO_MANY_CONSUMERS
        # Pending entries have 32 bits for the number. After so many consumers, free numbers are used again.
        while (number := group.next_number % NOBODY) in group.numbers:
            group.next_number += 1
        consumer = Consumer(name, number, space.entry.time_ms)
        group.next_number += 1
        group.consumers[name] = group.numbers[consumer.number] = consumer
        space.charge_stream(target.key, CONSUMER_COST + len(name))
        space.event("t", "xgroup-createconsumer", target.key.name)
    return consumer


# --- how many entries a group has read --------------------------------------------------------------------------------


def _stated_read(space: BaseKeyspace, channel: Channel, stated: int | None) -> int:
    """Returns the count of read entries for a group's ENTRIESREAD, capped at those that were added.

    More than was ever added would make the lag negative.
    """
    if stated is None:
        return UNKNOWN
    return min(stated, channel.added) if space.level >= STREAMS_OF_8_8 else stated


def has_tombstones(key: StreamKey, channel: Channel, start: MessageId) -> bool:
    """True if an entry at or above `start` was deleted from a stream that is not empty."""
    return bool(channel.length) and key.max_deleted != ID_MIN and start <= key.max_deleted


def estimate_read(key: StreamKey, channel: Channel, id_: MessageId) -> int:
    """Returns how many entries were ever added up to this id; UNKNOWN where Redis does not know it either."""
    if not channel.added:
        return 0
    if not channel.length and id_ <= channel.last_id:
        return channel.added
    if id_ != ID_MIN and id_ < key.max_deleted:
        return UNKNOWN
    if id_ >= channel.last_id:
        return channel.added if id_ == channel.last_id else UNKNOWN
    first = channel.first_id
    if key.max_deleted == ID_MIN or key.max_deleted < first:
        if id_ < first:
            return channel.added - channel.length
        if id_ == first:
            return channel.added - channel.length + 1
    return UNKNOWN


def advance(target: FoundGroup, new: Excerpt) -> None:
    """Moves a group's last id and its count of read entries past these new entries.

    It estimates until it can count the rest.
    """
    key, channel, group = target.key, target.channel, target.group
    first_id = channel.first_id
    left = len(new)
    ids = None
    while left and not (group.entries_read != UNKNOWN and first_id <= group.last_id > key.max_deleted):
        ids = ids or new.ids()
        group.last_id, left = ids[-left], left - 1
        if channel.added:
            group.entries_read = estimate_read(key, channel, group.last_id)
    group.entries_read += left
    group.last_id = new.last_id
