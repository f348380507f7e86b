"""Keeps a stream's HTTP offsets distinct from the offsets of earlier and later streams with the same name.

A reader may present an offset from a stream that has since been deleted and recreated, and the new stream must not
accept that offset. The IDs that Riverbus generates in a message log only increase, so an ID normally belongs to one
stream and can serve as the offset by itself.

Two streams can have the same ID if a client chooses its own IDs, after RENAME, or if a stream moves between the two
logs of a name (streams/stream.py). In these cases the stream receives a `Marking`, and every offset that could be
ambiguous includes the marking's hash, called the *mark*.

Invariant: an ID that was issued without a mark is at or below the last ID that the log retains after the stream is
deleted (`last_id_without_key`). A later stream with the same name accepts such an ID only together with that later
stream's own mark.
"""

from __future__ import annotations

from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from riverbus._native import Channel
from riverbus.commands import APART_PREFIX
from riverbus.core.model.levels import MARKED_OFFSETS
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import StreamKey
from riverbus.messages import ID_MAX, ID_MIN, MessageId
from riverbus.messages.http_streams import Marking

_MARKED = "marked"  # a change at which gateways fetch the stream's facts again


def on_created(space: BaseKeyspace, key: StreamKey, channel: Channel) -> None:
    """Makes a new stream's offsets carry a mark where an earlier stream of its name may have had the same ids.

    That concerns only the name's other log. The key's floor covers its own.
    """
    former = former_in_other_log(space, key)
    if former > (channel.dropped_id if channel.length else key.floor):
        _mark(space, key, reused_until=former)


def on_renamed(space: BaseKeyspace, key: StreamKey, channel: Channel, former: MessageId) -> None:
    """Decides anew which offsets of a renamed stream need a mark to differ from other streams of its new name.

    `former` is the last id that its new log had before.
    """
    key.marking = None
    former = max(former, former_in_other_log(space, key))
    if channel.dropped_id <= former and former != ID_MIN:
        _mark(space, key, reused_until=former)
    if channel.last_ms > space.entry.time_ms:
        _mark(space, key, unique_until=MessageId(space.entry.time_ms, 0))


def on_reopened(space: BaseKeyspace, key: StreamKey, channel: Channel) -> None:
    """Makes a stream the successor of itself, so that it refuses all offsets that it has given."""
    key.created = space.entry.index
    if key.marking is not None:
        key.marking = replace(key.marking, mark=_new_mark(space, key))
    _mark(space, key, reused_until=channel.last_id)


def on_id_chosen(space: BaseKeyspace, key: StreamKey, before: MessageId, chosen: MessageId) -> None:
    """Makes a stream's offsets carry a mark where a client's own id may clash with other streams of its name.

    XADD or XSETID has moved the last id from `before` to `chosen`.
    """
    was_below_floor = ID_MIN < before <= key.floor  # its offsets are marked already, or were given below level 11
    if chosen <= key.floor and not was_below_floor:
        _mark(space, key, reused_until=key.floor)
    may_be_forgotten = chosen.ms > space.entry.time_ms or chosen < before  # the log will keep a lower last id
    if may_be_forgotten:
        _mark(space, key, unique_until=before)


def former_in_other_log(space: BaseKeyspace, key: StreamKey) -> MessageId:
    """Returns an id at or above those of the earlier streams in the log of this name that the key does not use."""
    return space.store.dropped_id(APART_PREFIX + key.name if key.log_name == key.name else key.name)


def _mark(
    space: BaseKeyspace, key: StreamKey, reused_until: MessageId = ID_MIN, unique_until: MessageId = ID_MAX
) -> None:
    """Widens the ranges of ids whose offsets carry a mark, which sets a stream apart from others of its name."""
    if space.level < MARKED_OFFSETS:
        return
    old = key.marking or Marking(_new_mark(space, key))
    new = replace(
        old, reused_until=max(old.reused_until, reused_until), unique_until=min(old.unique_until, unique_until)
    )
    if new != old:
        space.touch(key)
        key.marking = new
        space.entry.changes.append(("", _MARKED, key.name))


def _new_mark(space: BaseKeyspace, key: StreamKey) -> int:
    """Returns a hash, never NO_MARK, that distinguishes a stream's offsets from those of others of its name.

    An index is not enough: it repeats after a restore, and within an entry.
    """
    return xxh3_64_intdigest(b"%d %d %d %d" % (space.entry.index, space.entry.time_ms, *key.floor)) | 1
