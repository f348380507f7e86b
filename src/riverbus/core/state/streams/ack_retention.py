"""Implements BUS.ACK, which acknowledges messages and then applies retention limits to fully processed messages.

A channel with a consumer group is a stream, and only commands remove entries from a stream, so the channel would grow
forever. Deleting each message when the last group acknowledges it (XACKDEL) does not solve the problem, because a slow
or disconnected subscriber would miss the message without being told. BUS.ACK instead keeps a message for as long as the
channel's rule would retain it. A subscriber that arrives too late is notified of a gap, as on a channel without groups.

Messages are dropped in whole chunks, oldest first, so the work of a command does not depend on the channel's length.

If a group has not acknowledged a message, for example because the message cannot be processed, that message is kept
while the rest of its chunk is dropped. The message is then at or below the channel's dropped ID. Subscribers see a gap
there, but consumer groups can still read the message.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from riverbus._native import Channel, Excerpt
from riverbus.commands import BusAck
from riverbus.core.loop.steps import Steps
from riverbus.core.model.shares import equal_share
from riverbus.core.state.channels import history
from riverbus.core.state.channels.base import BaseStore
from riverbus.core.state.channels.windows import Window
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.replies import Outcome
from riverbus.core.state.streams.groups import FoundGroup, find_group, touched
from riverbus.core.state.streams.pieces import by_ids
from riverbus.core.state.streams.stream import Found
from riverbus.core.state.streams.trimming import (
    ASKS_PER_WRITE,
    ack_chunks_max,
    acknowledge,
    asked_ids_max,
    delete,
    drop,
    is_referenced,
    unreferenced,
)
from riverbus.messages import ID_MAX, ID_MIN, SEQ_MAX, MessageId, Reply

LEFT_BEHIND_EXAMINED = 256  # a command without ids examines so many messages
DISK_CHUNK = 64, 2048  # replicas have a disk channel in different chunks, so at most these messages and bytes are one


class Summary(NamedTuple):
    last: history.Id
    length: int
    bytes: int


def bus_ack(space: BaseKeyspace, command: BusAck) -> Outcome | Steps:
    """Acknowledges messages, and drops those that neither a group nor the channel's rule keeps."""
    target = find_group(space, command.key, command.group)
    if not isinstance(target, FoundGroup):
        return target or 0
    apply = partial(_acknowledge_and_drop, space, target)
    return by_ids(space, command, apply, asked_ids_max(target.key), _work_of(target, command))


def _work_of(target: FoundGroup, command: BusAck) -> int:
    return ack_chunks_max(command) * (len(target.key.groups) // ASKS_PER_WRITE)


def _acknowledge_and_drop(space: BaseKeyspace, target: FoundGroup, command: BusAck) -> Reply:
    space.work += _work_of(target, command)
    count = acknowledge(space, touched(space, target).key, command.group, command.ids)
    found = Found(target.key, target.channel)
    if _has_left_behind(found.channel):
        _drop_left_behind(space, found, command.ids)
    if found.channel.dropped_id != ID_MAX:  # there is no id above it
        _drop_done(space, found, ack_chunks_max(command))
    return count


def read_done(store: BaseStore, channel: Channel, command: BusAck, time_ms: int) -> None:
    """Does about the disk reads that a BUS.ACK will do, for a probe."""
    window = store.window_for(command.key)
    if _has_left_behind(channel):
        history.read_range(channel, -1, ID_MIN, channel.dropped_id, LEFT_BEHIND_EXAMINED)
    elif not channel.length or not _may_drop(store, window, store.restore_gaps.cut_ms(time_ms, window.age_ms), channel):
        return
    chunks = ack_chunks_max(command) + 1
    count, size = DISK_CHUNK
    Excerpt(channel, channel.dropped_id, chunks * count, chunks * max(size, channel.retained_bytes // channel.length))


def _has_left_behind(channel: Channel) -> bool:
    return channel.length > 0 and channel.first_id <= channel.dropped_id


def _drop_left_behind(space: BaseKeyspace, found: Found, ids: Sequence[MessageId]) -> None:
    """Drops messages that were left behind for a group, and that no group needs any more."""
    gone = found.channel.dropped_id
    if not ids:  # they may have been acknowledged by XACK, or the group is gone
        ids = [message.id for message in history.read_range(found.channel, -1, ID_MIN, gone, LEFT_BEHIND_EXAMINED)]
    delete(space, found, [id_ for id_ in ids if id_ <= gone and not is_referenced(found.key, id_)])


def _drop_done(space: BaseKeyspace, found: Found, chunks_max: int) -> None:
    """Drops the oldest chunks that all groups have read and the rule lets go. Pending messages stay."""
    key, channel = found
    store, cut, length = space.store, space.store.cut, channel.length
    window = store.window_for(key.name) if channel.rule.is_retired or channel.name != key.name else channel.rule
    cut_ms = store.restore_gaps.cut_ms(space.entry.time_ms, window.age_ms)
    behind = channel.count_below(channel.dropped_id.next()) if _has_left_behind(channel) else 0
    while chunks_max and channel.length > behind:
        if channel.is_on_disk and not behind and not _may_drop(store, window, cut_ms, channel):
            break
        oldest = _oldest(channel, behind)
        last = oldest.last
        reason = _reason_to_drop(store, window, cut_ms, channel, oldest, behind)
        if reason is None or any(last > group.last_id for group in key.groups.values()):
            break
        first = channel.dropped_id.next()
        if not behind and not any(next(group.pending.entries(first, last), None) for group in key.groups.values()):
            drop(space, channel, oldest.length)
        else:
            ids = Excerpt(channel, channel.dropped_id, oldest.length, SEQ_MAX).ids()
            behind += len(ids) - len(delete(space, found, unreferenced(key, ids)))
            store.preserve(channel)
            channel.dropped_ms, channel.dropped_seq = last
        setattr(cut, reason, getattr(cut, reason) + oldest.length)
        if reason == "memory":
            cut.memory_ms = max(cut.memory_ms, oldest.last[0])
        elif reason == "disk":
            cut.disk_ms = max(cut.disk_ms, oldest.last[0])
        chunks_max -= 1
    if channel.length < length:
        space.changed(key)
        space.event("t", "xtrim", key.name)


def _may_drop(store: BaseStore, window: Window, cut_ms: int, channel: Channel) -> bool:
    """True if a channel's retention rule allows dropping its oldest message. It needs no disk read."""
    return _reason_to_drop(store, window, cut_ms, channel, Summary(channel.first_id, 1, 0), 0) is not None


def _oldest(channel: Channel, behind: int) -> Summary:
    """Returns the last id, the length and the size of the oldest chunk above the dropped id."""
    if channel.is_on_disk:
        some = Excerpt(channel, channel.dropped_id, *DISK_CHUNK)
        return Summary(some.last_id, len(some), some.bytes)
    if not behind:
        return Summary(*channel.oldest())
    pieces = list(history.chunk_from(channel, channel.dropped_id.next()))
    return Summary(pieces[-1].last_id, sum(each.length for each in pieces), sum(each.body_bytes for each in pieces))


def _reason_to_drop(
    store: BaseStore, window: Window, cut_ms: int, channel: Channel, oldest: Summary, behind: int
) -> str | None:
    """Returns the limit that lets the oldest chunk go, by its name in `Cut`. None: the rule keeps it.

    `behind` is the number of messages that were left behind before. The rule applies only to the others.
    """
    if oldest.last[0] <= cut_ms:
        return "age"
    if channel.length - behind - oldest.length >= window.count:
        return "count"
    if channel.retained_bytes * (channel.length - behind) // channel.length - oldest.bytes >= window.bytes:
        return "bytes"
    # A full shard refuses new messages of streams, and nothing else makes room among them.
    account = store.accounts.account_of(channel.name, channel.is_on_disk)
    if account.cap and account.untrimmable + sum(store.growth) > account.cap // 2:
        return "bytes"
    if channel.is_on_disk:
        lack, total, most = "disk", store.stored_bytes, store.stored_max // 8 * 7
    else:
        lack, total, most = "memory", store.explicit_bytes, store.memory_max // 2
    held = account.disk + store.growth.disk if channel.is_on_disk else account.memory + store.growth.memory
    tenants = store.accounts.tenants.count
    return lack if total > most and (tenants == 1 or held > equal_share(most, tenants)) else None
