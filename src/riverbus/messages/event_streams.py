"""The ids of an event stream of several channels (docs/decisions/0051), and the events that get them.

An id is a `Position`. It has a time for each shard, and says that the reader has all events before that time. A channel
of which this does not say enough is *pinned*: the id also has the id of its last event. Pins name their channels by a
digest, so an id is valid for any list of channels.

A time does not show whether the data was rolled back, but the ID of an event does, because the event is then missing.
So a position always includes the ID of each shard's newest event in the reader's channels, called the *witness*.
Normally the witness is a pin. Otherwise it is an item of the same form with an inverted digest, which pins no channel.
A pin that only says where a channel began may be a time that a program made up, so that pin is no witness.

As text, an id is a sequence of items in any order. Each is `~` and bytes in base64url, whose length decides their kind:
- 7 bytes: a shard and its time;
- 11 to 19 bytes: a digest, 6 bytes of milliseconds and a sequence number. This is the first id that the reader lacks.
  A sequence number with a leading zero byte marks a pin that is no witness;
- 21 bytes: the same with 8 bytes for each number.

One more item begins with `~.`, and is the signed list of the reader's admissions (core/pusher/admissions.py).
"""

from __future__ import annotations

from base64 import b64decode, urlsafe_b64encode
from collections.abc import Mapping, Sequence
from functools import lru_cache
from hashlib import blake2b

from riverbus.limits import SHARDS_MAX, SSE_CHANNELS_MAX, SSE_FLOORS_MAX
from riverbus.messages import ID_MIN, MessageId, is_time

ITEM = "~"
TIME_ITEM_BYTES = 11
PIN_ITEM_BYTES = 19  # at most, unless a channel has 65,536 events in a millisecond or ids that a client has invented
_DIGEST_BYTES, _MS_BYTES, _WIDE_BYTES = 5, 6, 16
_IDS = 2**128
_PROOF = "."
_ADMISSION_BYTES, _FLOOR_BYTES, _SIGNATURE_BYTES = 11, 42, 24  # as text, at most


class Events(bytes):
    """Consecutive events of a channel, encoded once for all readers. These bytes lack the ids, which differ by reader.

    Ephemeral events get no ids: `first` is then ID_MIN.
    """

    shard = -1  # the first reader's session finds these two out for all
    time_ms = 0  # the shard's log has come at least so far

    def __new__(cls, channel: bytes, first: MessageId, events: Sequence[bytes]) -> Events:
        return super().__new__(cls, b"".join(events))

    def __init__(self, channel: bytes, first: MessageId, events: Sequence[bytes]) -> None:
        self.channel, self.digest, self.first = channel, digest_of(channel), first
        self.ids = [] if first == ID_MIN else [first.plus(at) for at in range(len(events))]
        self.pins = [_pin_item(self.digest, id_) for id_ in self.ids]
        self.tails = [b"%b\n%b" % each for each in zip(self.pins, events, strict=False)]


class Position:
    """How far a reader has come in all its channels."""

    __slots__ = ("_items", "_pins", "_starts", "_witnesses", "proof", "times")

    def __init__(self, times: Mapping[int, int]) -> None:
        self.times = dict(times)  # by shard
        self.proof = ""
        self._pins: dict[bytes, tuple[int, MessageId]] = {}  # by digest: the shard, and the id
        self._items: dict[int | bytes, bytes] = {shard: _time_item(shard, ms) for shard, ms in times.items()}
        self._starts: dict[bytes, MessageId] = {}  # by digest: the pins that are no witnesses
        self._witnesses: dict[int, tuple[MessageId, bytes]] = {}  # by shard, with the digest; in `_items` at `~shard`

    @classmethod
    def read(cls, text: str) -> Position:
        """Raises ValueError. The result is only good for `proof`, `after` and `witness_of`."""
        times, pins, starts = {}, {}, {}
        proof = ""
        for item in text.split(ITEM)[1:]:
            if item.startswith(_PROOF):
                proof = item.removeprefix(_PROOF)
                continue
            data = b64decode(item + "=" * (-len(item) % 4), b"-_", validate=True)
            if len(data) == 1 + _MS_BYTES and data[0] < SHARDS_MAX:
                times[data[0]] = int.from_bytes(data[1:])
            else:
                digest, packed = data[:_DIGEST_BYTES], data[_DIGEST_BYTES:]
                pins[digest] = -1, (after := _pinned_id(packed))
                if len(packed) == _WIDE_BYTES or packed[_MS_BYTES:].startswith(b"\0"):
                    starts[digest] = after
        if not times or not text.startswith(ITEM):
            raise ValueError("it has no time")
        position = cls(times)
        position._pins, position._starts, position.proof = pins, starts, proof
        return position

    def __bytes__(self) -> bytes:
        return b"".join(self._items.values())

    def after(self, channel: bytes, shard: int) -> MessageId:
        """The id after which the reader goes on. A channel that was added in another shard takes the latest time."""
        if (pin := self._pins.get(digest_of(channel))) is not None:
            return pin[1]
        time_ms = self.times[shard] if shard in self.times else max(self.times.values())
        return MessageId(time_ms, 0).previous() if time_ms else ID_MIN

    def witness_of(self, channel: bytes) -> MessageId:
        """Returns the newest ID in the position that the server has issued for this channel, or else 0-0."""
        digest = digest_of(channel)
        return max(self._issued_id(digest), self._issued_id(_inverted(digest)))

    def _issued_id(self, digest: bytes) -> MessageId:
        _, after = self._pins.get(digest, (-1, ID_MIN))
        return ID_MIN if is_time(after) or after == self._starts.get(digest) else after

    def pin(self, channel: bytes, shard: int, after: MessageId, is_issued: bool = True) -> None:
        digest = digest_of(channel)
        self._pins[digest], self._items[digest] = (shard, after), _pin_item(digest, after, is_issued)
        if not is_issued:
            self._starts[digest] = after

    def prove(self, proof: str) -> None:
        self.proof, self._items[_PROOF.encode()] = proof, (ITEM + _PROOF + proof).encode()

    def witness(self, digest: bytes, shard: int, id_: MessageId) -> None:
        """Makes an ID that the server has issued for a channel the shard's witness, unless that is newer.

        Witnesses give way to pins if the position would otherwise be too long for an HTTP header.
        """
        id_, digest = max((id_, digest), self._witnesses.get(shard, (ID_MIN, b"")))
        if id_ != ID_MIN:
            self._witnesses[shard], self._items[~shard] = (id_, digest), _pin_item(_inverted(digest), id_)
        while self._witnesses and len(self._pins) + len(self._witnesses) > SSE_CHANNELS_MAX:
            self._items.pop(~self._witnesses.popitem()[0], None)

    def advance(self, shard: int, time_ms: int) -> None:
        """The reader has all the shard's events before this time. Its next event becomes the shard's witness."""
        self.times[shard], self._items[shard] = time_ms, _time_item(shard, time_ms)
        self._items.pop(~shard, None)
        for digest, (its_shard, after) in list(self._pins.items()):
            if its_shard == shard and after.ms < time_ms:
                del self._pins[digest], self._items[digest]

    def advance_without_event(self, shard: int, time_ms: int) -> None:
        """Advances the shard's time, and keeps its witness."""
        pinned = [(self._issued_id(digest), digest) for digest, pin in self._pins.items() if pin[0] == shard]
        id_, digest = max(pinned, default=(ID_MIN, b""))
        self.advance(shard, time_ms)
        self.witness(digest, shard, id_)

    def take(self, events: Events, room_bytes: int) -> tuple[bytes, int]:
        """Moves past as many events as have room for their ids, and past one at least.

        Returns them with their ids, and their number.
        """
        self._items.pop(events.digest, None)
        head = b"id: " + b"".join(self._items.values())
        size = len(head) + PIN_ITEM_BYTES
        tails = events.tails[: room_bytes // size or 1]
        last = len(tails) - 1
        self._pins[events.digest], self._items[events.digest] = (events.shard, events.ids[last]), events.pins[last]
        return head.join([b"", *tails]), len(tails)

    def without_event(self) -> bytes:
        """An `EventSource` remembers this id, and calls no listener."""
        return b"id: %b\n\n" % bytes(self)


def digest_of(channel: bytes) -> bytes:
    return blake2b(channel, digest_size=_DIGEST_BYTES).digest()


def _inverted(digest: bytes) -> bytes:
    return bytes([byte ^ 0xFF for byte in digest])


def id_bytes_max(channels: int, shards: int, admissions: int = 0) -> int:
    proof = (
        admissions and admissions * _ADMISSION_BYTES + min(admissions, SSE_FLOORS_MAX) * _FLOOR_BYTES + _SIGNATURE_BYTES
    )
    return channels * PIN_ITEM_BYTES + min(channels, shards) * TIME_ITEM_BYTES + proof


@lru_cache(SHARDS_MAX)  # all readers of an event ask for the same
def _time_item(shard: int, time_ms: int) -> bytes:
    return _item(shard.to_bytes() + time_ms.to_bytes(_MS_BYTES))


def _pin_item(digest: bytes, after: MessageId, is_issued: bool = True) -> bytes:
    """It has the next id, because the last one of a millisecond is common, and has a long sequence number."""
    packed = ((after.ms << 64 | after.seq) + 1) % _IDS
    ms, seq = divmod(packed, 2**64)
    if ms >> 8 * _MS_BYTES:
        return _item(digest + packed.to_bytes(_WIDE_BYTES))
    seq_bytes = (seq.bit_length() + 7) // 8 + (not is_issued and not is_time(after))
    return _item(digest + ms.to_bytes(_MS_BYTES) + seq.to_bytes(seq_bytes))


def _pinned_id(data: bytes) -> MessageId:
    if len(data) == _WIDE_BYTES:
        packed = int.from_bytes(data)
    elif _MS_BYTES <= len(data) <= _MS_BYTES + 8:
        packed = int.from_bytes(data[:_MS_BYTES]) << 64 | int.from_bytes(data[_MS_BYTES:])
    else:
        raise ValueError("an item has a wrong length")
    return MessageId(*divmod((packed - 1) % _IDS, 2**64))


def _item(data: bytes) -> bytes:
    return ITEM.encode() + urlsafe_b64encode(data).rstrip(b"=")
