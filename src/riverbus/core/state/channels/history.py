"""Reads a channel's retained messages, either starting at an ID or as a range in either direction.

Reads never change the channel. They hide messages that have exceeded the age limit as of the last log entry, even if
the memory of those messages has not been freed yet. The age limit is passed as a bound on IDs: a message is too old if
the millisecond part of its ID is at most `cut_ms`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from riverbus import _native
from riverbus._native import Channel, NotYet, Volume
from riverbus.commands.bounds import I64_MAX
from riverbus.core.loop.cold_reads import fetching, without_blocking
from riverbus.core.loop.steps import entries_per_quantum
from riverbus.core.ports.interfaces import ReadResult
from riverbus.limits import READ_GROUP_BYTES_MAX, READ_GROUP_PENDING_MAX
from riverbus.messages import ID_MAX, ID_MIN, SEQ_MAX, Message, MessageId

_new = tuple.__new__  # makes a named tuple in half the time

_IDS_AHEAD = 16
_COLD_SHARE = 8  # a read from disk takes this part of a quantum, so that little is repeated after a miss

Id = tuple[int, int]


class Piece(NamedTuple):
    """Messages of one kind, with consecutive ids from ms-seq on."""

    ms: int
    seq: int
    kind: int
    length: int
    body_bytes: int

    @property
    def last_id(self) -> MessageId:
        return MessageId(self.ms, self.seq + self.length - 1)


class Stored(NamedTuple):
    """A message whose body is still in its chunk, so only a caller that needs the body pays for a copy."""

    id: MessageId
    kind: int
    body: memoryview

    def copied(self) -> Message:
        return _new(Message, (self.id, self.kind, bytes(self.body)))


class View(msgspec.Struct, frozen=True, gc=False):
    """A channel as it is read: messages of `cut_ms` and before are too old."""

    channel: Channel
    cut_ms: int

    @property
    def body_bytes(self) -> int:
        """The average size of a message."""
        return self.channel.retained_bytes // (self.channel.length or 1)

    def range(self, first: MessageId, last: MessageId, count: int | None, reverse: bool) -> list[Message]:
        """Returns the oldest `count` messages from `first` to `last`, or with `reverse` the newest, newest first."""
        return read_range(self.channel, self.cut_ms, first, last, count, reverse)

    def maybe_short_range(
        self, volume: Volume, first: MessageId, last: MessageId, limit: int, reverse: bool
    ) -> list[Message] | None:
        """Returns the messages of a range, or None if they need the disk or may need several `pages`."""
        if min(limit, self.channel.length) > entries_per_quantum(self.body_bytes):
            return None
        try:
            return without_blocking(volume, partial(read_range, self.channel, self.cut_ms, first, last, limit, reverse))
        except NotYet:
            return None

    def chunk(self, first: MessageId, last: MessageId, reverse: bool) -> list[Message]:
        """Returns a range's messages up to the end of one chunk. Unlike a count, that bounds their bytes."""
        first = max(first, MessageId(self.cut_ms + 1, 0))
        pieces = _native.read_pieces(self.channel, (first, last), reverse)
        return self.range(first, last, sum(Piece._make(piece).length for piece in pieces), reverse)

    def pages(
        self, volume: Volume, first: MessageId, last: MessageId, limit: int, reverse: bool
    ) -> Iterator[list[Message] | int]:
        """Yields the messages of a range in lists, as they were at the first read.

        A number is a step of `fetching`, which the caller must yield.
        """
        most = entries_per_quantum(self.body_bytes)
        view = self
        cold_most = max(1, most // _COLD_SHARE)
        while first <= last:
            try:
                found = without_blocking(volume, partial(view.range, first, last, min(most, limit), reverse))
            except NotYet:
                found = None
            if found is None:
                view = self.frozen() if view is self else view
                most = cold_most
                found = yield from fetching(volume, partial(view.range, first, last, min(most, limit), reverse))
            limit -= len(found)
            if not limit or len(found) < most or (end := found[-1].id) == (first if reverse else last):
                yield found
                return
            view = self.frozen() if view is self else view
            yield found
            first, last = (first, end.previous()) if reverse else (end.next(), last)

    def frozen(self) -> View:
        """Returns a copy of the view that later changes leave as it is.

        Its files stay on disk while the copy exists.
        """
        return View(self.channel.frozen(), self.cut_ms)


def chunk_from(channel: Channel, first: Id) -> Iterator[Piece]:
    """Yields the retained pieces from an id to the end of their chunk."""
    return map(Piece._make, _native.read_pieces(channel, (first, ID_MAX), False))


def pieces_from(channel: Channel, ms: int, seq: int) -> Iterator[Piece]:
    """Yields the retained pieces from ms-seq on."""
    while True:
        piece = None
        for piece in chunk_from(channel, (ms, seq)):
            yield piece
        if piece is None or piece.last_id == ID_MAX:
            return
        ms, seq = piece.last_id.next()


def read_range(
    channel: Channel, cut_ms: int, first: Id, last: Id, count: int | None, reverse: bool = False
) -> list[Message]:
    """Returns up to `count` messages from `first` to `last` that are newer than `cut_ms`. See `View.range`."""
    most = SEQ_MAX if count is None else max(0, count)
    return _native.read_range(channel, (max(first, (cut_ms + 1, 0)), last), most, reverse)


def dropped_until(channel: Channel, cut_ms: int) -> MessageId:
    """Returns the id of the newest message that was dropped or is too old; 0-0 if there is none."""
    if not channel.length or channel.last_ms <= cut_ms:
        return channel.last_id if channel.length else channel.dropped_id
    if cut_ms < channel.first_id.ms:
        return channel.dropped_id
    too_old = Piece(*_native.read_pieces(channel, (ID_MIN, (cut_ms, SEQ_MAX)), True)[0])
    return max(too_old.last_id, channel.dropped_id)


def visible_length(channel: Channel, cut_ms: int) -> int:
    """Counts the messages that are not too old. Chunks that are too old but not freed yet cost it time."""
    return 0 if channel.last_ms <= cut_ms else channel.length - channel.count_below((cut_ms + 1, 0))


def read_after(
    channel: Channel, cut_ms: int, after: MessageId, count: int | None, bytes_max: int | None, kinds: int | None
) -> ReadResult:
    """Reads the messages above `after` whose kinds are in the mask. The first one may exceed `bytes_max`."""
    gone = dropped_until(channel, cut_ms)
    gap_until = gone if gone > after else None
    cursor = max(after, gone)
    runs: list[tuple[int, MessageId, list[bytes]]] = []
    if cursor < channel.last_id and (count is None or count > 0):
        room = I64_MAX if bytes_max is None else bytes_max
        mask = 0xFF if kinds is None else kinds
        runs, cursor = _native.read_after(channel, cursor, count or SEQ_MAX, room, mask)
    return ReadResult(gap_until, runs, cursor, cursor < channel.last_id)


def is_bulky(channel: Channel) -> bool:
    """True for a disk channel with messages so large that a command can't read all that it may examine.

    XAUTOCLAIM depends on it, so a change needs a new level.
    """
    fitting = READ_GROUP_BYTES_MAX * max(channel.length, READ_GROUP_PENDING_MAX) // READ_GROUP_PENDING_MAX
    return channel.is_on_disk and channel.retained_bytes > fitting


def read_ids(channel: Channel, ids: Sequence[MessageId]) -> Iterator[Stored | None]:
    """Yields the message of each id, if it exists. Those on disk are copies, so only a few are read ahead."""
    ahead = 1 if is_bulky(channel) else _IDS_AHEAD
    for offset in range(0, len(ids), ahead):
        rising = sorted(set(some := ids[offset : offset + ahead]))
        found = {
            rising[at]: _new(Stored, (rising[at], kind, memoryview(chunk)[start:end]))
            for at, kind, chunk, start, end in _native.find_messages(channel, rising)
        }
        yield from map(found.get, some)
