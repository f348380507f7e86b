"""Defines a channel: its retained messages, its last message ID, and the ID of the last message that it dropped.

Messages are appended at the tail and dropped from the head, by an exact message count or byte count. store.py decides
when to drop messages, and history.py reads them. `Channel` is implemented in Rust (native/src/channel.rs, decision 32),
and _native_types/channels.pyi lists its fields.

Invariants:

- `chunks[base:]`, followed by `tail`, contain the messages in ID order. The chunks below `base` have been freed and are
  None. `chunks` itself is None if there are no chunks.
- `head` records which messages of the oldest chunk have been dropped. If there are no chunks, `head` refers to `tail`.
- dropped ID < every retained ID <= last ID. As an exception, a stream may keep a few unacknowledged messages at or
  below the dropped ID (streams/ack_retention.py).
- `length` and `retained_bytes` count exactly the retained messages.
- No field refers back to the channel. The cyclic garbage collector therefore does not need to track channels, and a
  million channels add nothing to its work.
"""

from __future__ import annotations

from riverbus._native import Channel as Channel  # for the console, which may not import the crate
from riverbus.core.state.channels.history import pieces_from
from riverbus.messages import MessageId


def last_id_without_key(channel: Channel, time_ms: int) -> MessageId:
    """Returns the last id of the log that is left once the stream's key is gone.

    An id later than now was invented by a client. It does not bind the ids that are made from now on. The ids that
    were given as offsets without a mark do (keys/stream_generations.py).
    """
    key = channel.stream
    assert key is not None
    last = max(channel.last_id, key.floor, MessageId(channel.queued, 0))
    if last.ms > time_ms:
        last = MessageId(time_ms, 0)
    if key.marking is None:
        return last
    return max(each for each in (last, key.floor, key.marking.unique_until) if each.ms <= time_ms)


def check_invariants(channel: Channel, is_restored: bool = False) -> None:
    may_be_behind = channel.is_explicit or (
        is_restored and channel.is_on_disk
    )  # see streams/ack_retention.py, salvage_repair.py
    previous = (-1, 0) if may_be_behind else (channel.dropped_ms, channel.dropped_seq)
    assert all(chunk is None for chunk in (channel.chunks or ())[: channel.base])
    assert channel.chunks is None or channel.base < len(channel.chunks)
    assert channel.is_sound()
    count = size = 0
    for piece in pieces_from(channel, 0, 0):
        assert previous < (piece.ms, piece.seq)
        previous, count, size = piece.last_id, count + piece.length, size + piece.body_bytes
    assert (count, size) == (channel.length, channel.retained_bytes)
    assert previous <= (channel.last_ms, channel.last_seq)
    assert channel.is_explicit == (channel.stream is not None)
    assert channel.is_explicit or channel.is_on_disk or channel.queued <= channel.key()
