"""Finds and creates streams for other commands, as Redis 7.2 does, and implements XSETID and XCFGSET.

A stream consists of a key and a channel. The `StreamKey` stores metadata such as the consumer groups and the expiry
time, and the channel named by the key's `log_name` stores the messages. Only commands remove messages from a stream
(trimming.py), so a write that would exceed the shard's limits is rejected.

By default, a stream has a log of its own (decision 39). Under the rule `streams = "shared"`, it shares one message log
with the pub/sub channel of the same name. The key and the pub/sub channel keep their name, and only a separate
stream's log is stored under `APART_PREFIX`. The log is chosen when the stream is created (`Store.log_name`). A
name can therefore have two logs, of which at most one belongs to a key.
"""

from __future__ import annotations

from typing import NamedTuple

from riverbus._native import CHANNEL_COST, CHUNK_COST, CHUNK_FRAMING_BYTES, Channel
from riverbus.commands import APART_PREFIX, XCfgSet, XSetId
from riverbus.core.model.levels import STREAM_ORIGINS, STREAMS_OF_8_8
from riverbus.core.state import replies
from riverbus.core.state.channels.history import pieces_from, read_range
from riverbus.core.state.keys import mixed_logs, stream_generations
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import KEY_COST, STREAM_COST, StreamKey
from riverbus.core.state.keys.lifetime import empty_like, make_explicit, make_implicit, move
from riverbus.limits import RELOADED_BYTES_MAX
from riverbus.messages import ID_MIN, OK, XADD, ErrorReply, Reply

# Memory that a run may take beyond its own bytes:
COST_MAX = CHANNEL_COST + CHUNK_COST + CHUNK_FRAMING_BYTES + KEY_COST + STREAM_COST


class Found(NamedTuple):
    """A stream for a command that may change it. Before its key changes, `touch` it."""

    key: StreamKey
    channel: Channel


def find(space: BaseKeyspace, name: bytes) -> Found | ErrorReply | None:
    """Returns the stream of this name; an error if the key has another type."""
    key = space.take(name)
    if not isinstance(key, StreamKey):
        return None if key is None else replies.WRONG_TYPE
    channel = space.store.get(key.log_name)
    assert channel is not None
    return tuple.__new__(Found, (key, channel))


def lack_of_room(space: BaseKeyspace, name: bytes, channel: Channel | None, memory: int) -> ErrorReply | None:
    """Returns the error if memory or disk has no room for a write to this stream, or else None."""
    store = space.store
    on_disk = channel is not None and channel.is_on_disk
    if not on_disk and (channel is None or not channel.is_explicit):
        on_disk = store.keeps_on_disk(name, True)
    is_admitted = space.admits_on_disk(name, memory) if on_disk else space.admits_stream(name, memory)
    return None if is_admitted else store.refusal


def create(space: BaseKeyspace, name: bytes, is_for_group: bool = False, is_shared: bool = False) -> Found | ErrorReply:
    """Makes a stream of a name without a key. Unless it is apart, the channel's messages are its first entries."""
    store = space.store
    log_name = name if is_shared else store.log_name(name)
    on_disk = store.keeps_on_disk(name, True)
    channel = store.get(log_name)
    memory = COST_MAX + len(log_name) + (channel.memory() if channel is not None else 0)
    if (refusal := lack_of_room(space, name, channel, memory)) is not None:
        return refusal
    if channel is None:
        channel = store.create(log_name, space.entry.time_ms, on_disk)
    store.preserve(channel)
    if channel.is_on_disk or channel.rule.is_retired:
        store.renew(channel)
    if on_disk and not channel.is_on_disk:
        channel = store.to_disk(channel)
    key = space.new_stream_key(channel, make_explicit(store, channel, space.entry.time_ms))
    stream_generations.on_created(space, key, channel)
    if is_shared or channel.length:
        store.shared_index = space.entry.index
    if channel.length and store.level >= STREAM_ORIGINS:
        key.is_channel = is_for_group
    return Found(key, channel)


def renew(space: BaseKeyspace, key: StreamKey, ttl_s: int) -> None:
    """Postpones a stream's expiry by its sliding TTL.

    The expiry is set an eighth further than needed, so that few reads and appends move it.
    """
    if key.expire_ms < space.entry.time_ms + 1000 * ttl_s:
        space.set_expiry(key, space.entry.time_ms + 1125 * ttl_s)
        space.expiry_event("expire", key)


def xsetid(space: BaseKeyspace, command: XSetId) -> Reply:
    """Sets the last id of a stream, and on request its count of added entries and its highest deleted id."""
    if command.max_deleted is not None and command.last_id < command.max_deleted:
        return replies.SETID_BELOW_GIVEN_DELETED
    found = find(space, command.key)
    if not isinstance(found, Found):
        return found or replies.NO_SUCH_KEY
    key, channel = found
    if (refusal := _xsetid_refusal(command, key, channel)) is not None:
        return refusal
    space.store.preserve(channel)
    space.touch(key)
    stream_generations.on_id_chosen(space, key, channel.last_id, command.last_id)
    if command.last_id < channel.last_id:
        mixed_logs.on_rewound(space.store, channel)
    channel.last_ms, channel.last_seq = command.last_id
    if channel.dropped_id > channel.last_id:
        channel.dropped_ms, channel.dropped_seq = command.last_id
    if command.entries_added is not None:
        channel.added = command.entries_added
        for group in key.groups.values() if space.level >= STREAMS_OF_8_8 else ():
            group.entries_read = min(group.entries_read, channel.added)
    if command.max_deleted is not None and command.max_deleted != ID_MIN:
        key.max_deleted = command.max_deleted
    space.event("t", "xsetid", command.key)
    return OK


def _xsetid_refusal(command: XSetId, key: StreamKey, channel: Channel) -> ErrorReply | None:
    """Returns the error if the new values contradict the stream, or if it is too large for its id to be lowered."""
    if command.last_id < key.max_deleted:
        return replies.SETID_BELOW_DELETED
    if channel.length:
        [top] = read_range(channel, -1, ID_MIN, channel.last_id, 1, reverse=True)
        if command.last_id < top.id:
            return replies.SETID_BELOW_TOP
        if command.entries_added is not None and channel.length > command.entries_added:
            return replies.SETID_ADDED_BELOW_LENGTH
    if channel.stored() > RELOADED_BYTES_MAX and command.last_id < channel.last_id:
        return replies.SETID_TOO_LARGE
    return None


def xcfgset(space: BaseKeyspace, command: XCfgSet) -> Reply:
    found = find(space, command.key)
    if not isinstance(found, Found):
        return found or replies.NO_SUCH_KEY
    producers = found.key.producers
    space.touch(found.key)
    before = producers.memory
    duration_s = producers.duration_s if command.idmp_duration_s is None else command.idmp_duration_s
    producers.configure(duration_s, producers.size if command.idmp_max_size is None else command.idmp_max_size)
    space.charge_stream(found.key, producers.memory - before)
    return OK


# --- streams that share the log of their channel ----------------------------------------------------------------------


def is_of_xadd(key: StreamKey, channel: Channel) -> bool:
    """True if XADD has made the stream, and False if it is a channel that has got consumer groups."""
    if key.is_channel is not None:
        return not key.is_channel
    oldest = next(pieces_from(channel, 0, 0), None)
    return bool(channel.added and not key.groups) if oldest is None else oldest.kind == XADD


def separate(space: BaseKeyspace, key: StreamKey, channel: Channel) -> None:
    """Moves a stream that shares a log with its pub/sub channel into a log of its own, as the rule `apart` asks.

    In memory, both logs keep the messages, in the same chunks.
    """
    store, log_name = space.store, APART_PREFIX + key.name
    log = empty_like(store, log_name, channel, space.entry.time_ms)
    space.touch(key)
    mixed_logs.on_moving(store, key, log_name)
    store.preserve(channel)
    make_explicit(store, log, space.entry.time_ms)
    if channel.is_on_disk:
        _separate_on_disk(space, key, channel, log)
        return
    store.fill(log, channel.frozen())
    log.stream, key.log_name = key, log_name
    if not channel.length or channel.last_ms > space.entry.time_ms:  # a history can't have ids of the future
        make_implicit(store, channel, space.entry.time_ms)
        return
    store.drop_messages(channel, channel.count_below(channel.dropped_id.next()))  # those that BUS.ACK left behind
    store.set_explicit(channel, False)
    channel.stream = None
    channel.rule = store.window_for(channel.name)
    if channel.home is None:
        store.push(channel, channel.rule)
    store.requeue(channel)


def _separate_on_disk(space: BaseKeyspace, key: StreamKey, channel: Channel, log: Channel) -> None:
    """Moves a disk stream out of its channel into a log of its own.

    Two channels can't share rows. So the stream takes them, and the channel gets copies of the newest messages.
    """
    store = space.store
    move(store, channel, log)
    store.set_key(log, key)
    space.refile(key, 0, log.name)
    make_implicit(store, channel, space.entry.time_ms)
    if not log.length or log.last_ms > space.entry.time_ms:
        return
    store.open(channel.name, space.entry.time_ms)
    store.copy_newest(log, channel, channel.rule.count, min(channel.rule.bytes, RELOADED_BYTES_MAX))
    store.requeue(channel)
