"""Reads a page of a stream for the Durable Streams protocol, and decides whether the reader's offset is still valid.

A message ID does not identify the stream that issued it, so an offset might come from data that no longer exists. An ID
is suspect in these cases:

- The ID is at or below the key's `floor`, so an earlier stream with the same name may have issued it.
- The name's other log (stream.py) has dropped the ID, which also points to an earlier stream.
- The ID is below the last restore gap, so its message may have been lost when a backup was restored.

A suspect ID is accepted only if the current stream could have issued it, for example because the stream contains an
entry with that ID. If both the current and an earlier stream could have issued the ID, the reader tells them apart by
the mark in the offset (keys/stream_generations.py).
"""

from __future__ import annotations

from riverbus._native import Channel, ChannelStore
from riverbus.core.model.clock_steps import ClockSteps
from riverbus.core.ports.queries import ReadStream
from riverbus.core.state.channels import history
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import NO_EXPIRY, OF_XADD, StreamKey
from riverbus.core.state.keys.stream_generations import former_in_other_log
from riverbus.limits import STREAM_PAGE_ENTRIES_MAX
from riverbus.messages import ID_MIN, MessageId
from riverbus.messages.http_streams import NOW, AtEntry, Last, StreamFacts, StreamPage


def read_page(space: BaseKeyspace, query: ReadStream, now_ms: int) -> StreamPage:
    """Reads a stream from an offset for an HTTP client, or says that it is absent or the offset is gone.

    It may need the disk.
    """
    key = space.see(query.key, now_ms)
    if type(key) is not StreamKey:
        return StreamPage("absent" if key is None else "other")
    channel = space.store.get(key.log_name)
    assert channel is not None
    facts = facts_of(key, channel, space.store.clock)
    start = query.after
    after = start.id if isinstance(start, AtEntry) else start
    if query.incarnation is not None and query.incarnation != key.created:
        return StreamPage("gone", facts)
    if isinstance(after, str):
        after = facts.tail if after == NOW else facts.floor
    elif isinstance(after, Last):
        after = _before_last(channel, after.count)
    elif after == ID_MIN and channel.added == channel.length:
        after = facts.floor  # the tail of a stream that XGROUP CREATE has made, before its first entry
    elif not facts.floor <= after <= facts.tail or (
        query.incarnation is None and not _is_own(space, key, channel, after)
    ):
        return StreamPage("gone", facts)
    elif isinstance(start, AtEntry) and start.is_included:
        if after == facts.floor:  # the newest entry that was trimmed
            return StreamPage("gone", facts)
        after = after.previous()
    if after == facts.tail:
        return StreamPage("found", facts, [], after)
    read = history.read_after(channel, -1, after, STREAM_PAGE_ENTRIES_MAX, query.bytes_max, None)
    return StreamPage("found", facts, read.runs, read.cursor)


def facts_of(key: StreamKey, channel: Channel, clock: ClockSteps) -> StreamFacts:
    state = key.http or OF_XADD
    expire_ms = None if key.expire_ms == NO_EXPIRY else key.expire_ms
    if expire_ms is not None and state.ttl_s is None:
        expire_ms -= clock.ahead_ms  # clients receive it as a time of day
    writer = key.writer
    return StreamFacts(
        incarnation=key.created,
        content_type=state.content_type,
        floor=channel.dropped_id,
        tail=channel.last_id,
        is_closed=state.is_closed,
        ttl_s=state.ttl_s,
        expire_ms=expire_ms,
        marking=key.marking,
        attempt=0 if writer is None else writer.producer.epoch,
        end=writer.end if writer is not None and state.is_closed else "",
    )


def _before_last(channel: Channel, count: int) -> MessageId:
    """Returns the offset that `count` entries follow. It trims a copy, which skips most of a history on disk unread."""
    if count == 0:
        return channel.last_id
    if count >= channel.length:
        return channel.dropped_id
    copy = channel.frozen()
    ChannelStore().drop_messages(copy, channel.length - count)
    return copy.dropped_id


def _is_own(space: BaseKeyspace, key: StreamKey, channel: Channel, offset: MessageId) -> bool:
    """True if this stream can have given the offset, as opposed to an earlier stream of its name.

    The offset is between the stream's dropped id and its last one.
    """
    may_be_replaced = key.writer is not None and channel.dropped_id < offset < key.writer.replaced_below
    if may_be_replaced:
        return bool(history.read_range(channel, -1, offset, offset, 1))
    is_recent = offset > key.floor and offset >= space.store.restore_gaps.last
    if is_recent and not _may_be_of_other_log(space, key, channel, offset):
        return True
    if offset in (channel.last_id, key.max_deleted, (key.http or OF_XADD).start):
        return True
    if offset == channel.dropped_id:  # until something is trimmed, that is the last id of the stream before this one
        return offset > key.floor or (channel.added > channel.length and key.max_deleted < offset)
    return bool(history.read_range(channel, -1, offset, offset, 1))


def _may_be_of_other_log(space: BaseKeyspace, key: StreamKey, channel: Channel, offset: MessageId) -> bool:
    """True if an offset before this stream's entries may be from an earlier stream in its name's other log.

    Below level 11 no marking says so.
    """
    return key.max_deleted < offset < channel.first_id and offset <= former_in_other_log(space, key)
