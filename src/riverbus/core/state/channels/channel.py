"""One channel: its retained messages, and the ids of the last one and of the last one that was dropped.

Messages are appended at the tail, and dropped at the head by exact count or bytes. store.py decides when to drop;
history.py reads. Invariants:
- chunks[base:], then `tail`, hold the messages in order of id. Chunks below `base` are freed: they are None.
- `chunks` is None if there are none. `head` says which messages of the oldest chunk (or of a lone tail) are dropped.
- dropped id < every retained id <= last id; `length` and `retained_bytes` count exactly the retained messages. A stream
  may also have a few messages below the dropped id (streams/ack_retention.py).
- No field refers back to the channel, so the cyclic collector need not know it: a million channels cost it nothing.

The class is native (native/src/channel.rs, decision 32), and _native_types/channels.pyi lists its fields.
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
