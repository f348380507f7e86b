"""Reads the retained messages of a channel by id: from an id on, or a range in either direction.

What is too old at the time of the last entry is not shown, whether or not its memory is freed yet. Here, age is a bound
on ids: messages of the millisecond `cut_ms` and before are too old. A read changes nothing. It finds its first chunk by
bisection, then touches only what it returns, except for runs of unwanted kinds.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from itertools import accumulate
from typing import NamedTuple, cast

from riverbus.core.history import ReadResult
from riverbus.core.state.channels.channel import Channel, Head
from riverbus.core.state.channels.chunks import FIRST_ID, PIECE_BYTES, Piece, lengths_of, summarize, walk
from riverbus.messages import SEQ_MAX, Message, MessageId

_new = tuple.__new__  # makes a noun in half the time

PIECES_PER_READ_MAX = 4096  # one `read_after` looks at no more pieces, even if it skips many of unwanted kinds
STEPS_TO_NEXT_ID_MAX = 32  # pieces that `read_ids` passes over before it searches again
NOTHING = Head(0, 0, 0, 0)
first_id_of = cast("Callable[[bytes | None], tuple[int, int]]", FIRST_ID.unpack_from)  # of a chunk that is not freed


class Stored(NamedTuple):
    """A message whose body is still in its chunk: only who needs it pays for a copy."""

    id: MessageId
    kind: int
    body: memoryview

    def copied(self) -> Message:
        return _new(Message, (self.id, self.kind, bytes(self.body)))


class View(NamedTuple):
    """A channel as it is read: messages of `cut_ms` and before are too old."""

    channel: Channel
    cut_ms: int

    @property
    def body_bytes(self) -> int:
        """The average size of a message."""
        return self.channel.retained_bytes // (self.channel.length or 1)

    def range(self, first: MessageId, last: MessageId, count: int | None, reverse: bool) -> list[Message]:
        """Messages with first <= id <= last; the oldest `count`, or with `reverse` the newest, newest first."""
        if count is not None and count <= 0:
            return []
        read = read_range_down if reverse else read_range
        return read(self.channel, self.cut_ms, first, last, count)

    def frozen(self) -> View:
        """The channel as it is now, whatever happens to it later."""
        return View(self.channel.frozen(), self.cut_ms)


def pieces_from(channel: Channel, ms: int, seq: int) -> Iterator[Piece]:
    """The retained pieces from ms-seq on. `skip` of the first piece counts its messages below that id."""
    while ms <= SEQ_MAX and (place := channel.seek(ms, seq)) is not None:
        for piece in walk(*place):
            yield piece
        ms, seq = (piece.ms, piece.seq + piece.count) if piece.last_seq < SEQ_MAX else (piece.ms + 1, 0)


def pieces_down_from(channel: Channel, ms: int, seq: int) -> Iterator[Piece]:
    """The retained pieces that begin at or below ms-seq, the newest first. That one may end above the id."""
    sealed: list[bytes | None] = channel.chunks or []
    target = (ms, seq)
    oldest = channel.base if channel.has_chunks else len(sealed)
    index = bisect_right(sealed, target, channel.base, len(sealed), key=first_id_of) - 1
    if channel.tail and FIRST_ID.unpack_from(channel.tail) <= target:
        index = len(sealed)
    while index >= oldest:
        chunk = sealed[index] if index < len(sealed) else channel.tail
        assert chunk is not None
        end = summarize(chunk).end if index < len(sealed) else len(chunk)
        head = (channel.head or NOTHING) if index == oldest else NOTHING
        pieces = [p for p in walk(chunk, head.offset, head.skip, end) if (p.ms, p.seq + p.skip) <= target]
        yield from reversed(pieces)
        index -= 1


def read_range(channel: Channel, cut_ms: int, first: MessageId, last: MessageId, count: int | None) -> list[Message]:
    """Messages with first <= id <= last, the oldest first, at most `count`."""
    found: list[Message] = []
    first = max(first, MessageId(cut_ms + 1, 0))
    for piece in pieces_from(channel, *first):
        wanted = _upto(piece, last) - piece.skip
        if count is not None:
            wanted = min(wanted, count - len(found))
        if wanted <= 0:
            break
        found += _messages(piece, wanted)
    return found


def read_range_down(
    channel: Channel, cut_ms: int, first: MessageId, last: MessageId, count: int | None
) -> list[Message]:
    """Messages with first <= id <= last, the newest first, at most `count`."""
    found: list[Message] = []
    first = max(first, MessageId(cut_ms + 1, 0))
    for piece in pieces_down_from(channel, *last):
        stop = _upto(piece, last)
        start = piece.skip
        if piece.ms == first.ms:
            start = max(start, first.seq - piece.seq)
        elif piece.ms < first.ms:
            break
        if count is not None:
            start = max(start, stop - (count - len(found)))
        if start >= stop:
            break
        piece.skip = start
        found += reversed(_messages(piece, stop - start))
    return found


def _upto(piece: Piece, last: MessageId) -> int:
    """How many messages of the piece are at or below `last`, counted from its message 0."""
    if piece.ms != last.ms:
        return piece.count if piece.ms < last.ms else 0
    return min(piece.count, last.seq - piece.seq + 1)


def _messages(piece: Piece, keep: int) -> list[Message]:
    ms, kind, seq = piece.ms, piece.kind, piece.seq + piece.skip
    bodies = enumerate(piece.payloads(keep), seq)
    return [_new(Message, (_new(MessageId, (ms, at)), kind, body)) for at, body in bodies]


def dropped_until(channel: Channel, cut_ms: int) -> MessageId:
    """The id of the newest message that was dropped or is too old; 0-0 if there is none."""
    if not channel.length or channel.last_ms <= cut_ms:
        return channel.last_id if channel.length else channel.dropped_id
    if cut_ms < 0:
        return channel.dropped_id
    for piece in pieces_down_from(channel, cut_ms, SEQ_MAX):
        return MessageId(piece.ms, piece.last_seq)
    return channel.dropped_id


def visible_length(channel: Channel, cut_ms: int) -> int:
    """Counts the messages that are not too old. Chunks that are too old but not freed yet cost it time."""
    if channel.last_ms <= cut_ms:
        return 0
    length = channel.length
    for piece in pieces_from(channel, 0, 0):
        if piece.ms > cut_ms:
            break
        length -= piece.count - piece.skip
    return length


def read_after(
    channel: Channel, cut_ms: int, after: MessageId, count: int | None, bytes_max: int | None, kinds: int | None
) -> ReadResult:
    """Messages above `after` of the kinds in the mask: at least one, if there is one, and more within the bounds."""
    gone = dropped_until(channel, cut_ms)
    gap_until = gone if gone > after else None
    cursor = max(after, gone)
    runs: list[tuple[int, MessageId, list[bytes]]] = []
    if count is not None and count <= 0:
        return ReadResult(gap_until, runs, cursor, cursor < channel.last_id)
    messages_left = SEQ_MAX if count is None else count
    bytes_left = SEQ_MAX if bytes_max is None else bytes_max
    looked_at = 0
    if cursor < channel.last_id:
        for piece in pieces_from(channel, *cursor.next()):
            looked_at += 1
            if looked_at > PIECES_PER_READ_MAX:
                break
            if kinds is None or kinds >> piece.kind & 1:
                keep = fitting(piece, messages_left, bytes_left, is_first=not runs)
                if not keep:
                    break
                payloads = piece.payloads(keep)
                runs.append((piece.kind, MessageId(piece.ms, piece.seq + piece.skip), payloads))
                cursor = MessageId(piece.ms, piece.seq + piece.skip + keep - 1)
                messages_left -= keep
                bytes_left -= sum(map(len, payloads))
                if keep < piece.count - piece.skip:
                    break
            else:
                cursor = MessageId(piece.ms, piece.last_seq)
        else:
            cursor = channel.last_id  # the last messages of a stream may have been deleted
    return ReadResult(gap_until, runs, cursor, cursor < channel.last_id)


def read_ids(channel: Channel, ids: Sequence[MessageId]) -> dict[MessageId, Stored]:
    """The messages that exist among these ids, which must rise. An id far from the one before costs a search."""
    found: dict[MessageId, Stored] = {}
    pieces: Iterator[Piece] = iter(())
    piece: Piece | None = None
    passed = passed_bytes = 0  # the messages of the piece that are before the last id
    for id_ in ids:
        steps = 0
        while piece is None or (piece.ms, piece.last_seq) < id_:
            steps += 1
            piece = next(pieces, None) if piece is not None and steps <= STEPS_TO_NEXT_ID_MAX else None
            if piece is None:
                pieces = pieces_from(channel, *id_)
                piece = next(pieces, None)
            if piece is None:
                return found
            passed = passed_bytes = 0
        at = id_.seq - piece.seq
        if piece.ms == id_.ms and piece.skip <= at:
            lengths = lengths_of(piece.chunk, piece.offset, piece.count)
            passed, passed_bytes = at, passed_bytes + sum(lengths[passed:at])
            start = piece.offset + PIECE_BYTES + 4 * piece.count + passed_bytes
            found[id_] = _new(Stored, (id_, piece.kind, memoryview(piece.chunk)[start : start + lengths[at]]))
    return found


def fitting(piece: Piece, messages_left: int, bytes_left: int, is_first: bool) -> int:
    """How many messages of the piece, from `skip` on, are within the bounds; at least one if `is_first`."""
    available = min(piece.count - piece.skip, messages_left)
    if piece.body_bytes <= bytes_left or not available:
        return available
    fitting = bisect_right(list(accumulate(piece.lengths()[:available])), bytes_left)
    return max(fitting, 1) if is_first else fitting
