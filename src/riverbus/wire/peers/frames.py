"""Encodes and decodes the frames between nodes.

    frame := u32 length, u8 kind, fixed fields, tail          little endian; `length` counts all that follows it

Until the handshake is done, a connection accepts only small frames, so an unauthenticated peer can make a node hold
HANDSHAKE_FRAME_BYTES_MAX and no more. After that it is a link, or carries a snapshot.

Whatever bytes come, a decoder raises nothing but FrameError. Every frame decodes to an equal one and has one encoding,
which the proofs of the handshake need.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from itertools import pairwise
from struct import Struct
from typing import Any, Final, NamedTuple

from riverbus.limits import HANDSHAKE_FRAME_BYTES_MAX, NODES_MAX, PEER_FRAME_BYTES_MAX, SHARDS_MAX
from riverbus.messages import peer as messages
from riverbus.messages.peer import Health, Piece, Rejected, SnapshotStatus, Stage
from riverbus.wire.peers import frame_types as control
from riverbus.wire.peers.frame_types import Founded, Frame, Hello, JoinRequest, OtherVersion, Refusal, Refused, Role

PROTOCOL_VERSION: Final = 1  # the version of HELLO itself: later versions only add to its end
MAGIC: Final = b"RBUS"
REASON_BYTES_MAX: Final = 1024


class FrameError(Exception):
    """The other node sent something that is not a frame of this phase. Its connection is of no more use."""


class Phase(NamedTuple):
    """What a connection accepts now: which kinds of frames, and how long they may be."""

    kinds: range
    bytes_max: int


HANDSHAKE: Final = Phase(range(1, 16), HANDSHAKE_FRAME_BYTES_MAX)
LINK: Final = Phase(range(16, 64), PEER_FRAME_BYTES_MAX)
BULK: Final = Phase(range(64, 80), PEER_FRAME_BYTES_MAX)

_HEAD = Struct("<IB")
_HEAD_BYTES = _HEAD.size
_HELLO = Struct("<BIIH16s8s32s16s")  # the fields from `role` to `cluster_id`
_HELLO_END = Struct("<BBIQ")  # from `oldest` to `membership`; left out if they are _HELLO_DEFAULTS, as at level 1
_HELLO_DEFAULTS = (1, 1, 0, 0)
_NO_CLUSTER = bytes(16)
_NODE = Struct("<I")
_INCARNATION = Struct("<I16s")
_U64 = Struct("<Q")
_new = tuple.__new__  # skips a NamedTuple's own, slower `__new__`

# --- fields that need conversion --------------------------------------------------------------------------------------


def _require(is_valid: object, problem: str) -> None:
    if not is_valid:
        raise FrameError(problem)


def _pack_text(text: str) -> bytes:
    """At most REASON_BYTES_MAX of the text, cut between two characters."""
    return text.encode()[:REASON_BYTES_MAX].decode(errors="ignore").encode()


def _pack_reason(frame: control.Waits | control.BulkMissing) -> tuple[bytes]:
    return (_pack_text(frame.reason),)


def _text(data: bytes) -> str:
    _require(len(data) <= REASON_BYTES_MAX, "a reason is too long")
    return data.decode()


def _flag(value: int) -> bool:
    _require(value <= 1, "a flag must be 0 or 1")
    return value == 1


def _node_ids(nodes: Sequence[int]) -> tuple[int, ...]:
    _require(len(nodes) <= NODES_MAX, f"a cluster must have at most {NODES_MAX} nodes, got {len(nodes)}")
    _require(all(first < second for first, second in pairwise(nodes)), "node ids are not rising")
    return tuple(nodes)


def _counted(row: Struct, data: bytes) -> tuple[list[tuple[Any, ...]], bytes]:
    """Reads a u8 count and as many rows. Returns them and the remaining bytes."""
    (count,) = struct.unpack_from("B", data)
    end = 1 + count * row.size
    return [row.unpack_from(data, at) for at in range(1, end, row.size)], data[end:]


def _pack_known(known: tuple[tuple[int, str], ...]) -> bytes:
    return bytes([len(known)]) + b"".join(_INCARNATION.pack(node, bytes.fromhex(text)) for node, text in known)


def _known(data: bytes) -> tuple[tuple[tuple[int, str], ...], bytes]:
    rows, rest = _counted(_INCARNATION, data)
    _node_ids([node for node, _ in rows])
    return tuple((node, incarnation.hex()) for node, incarnation in rows), rest


def _pack_hello(hello: Hello) -> tuple[bytes, bytes]:
    incarnation, process, cluster_id = map(bytes.fromhex, (hello.incarnation, hello.process, hello.cluster_id))
    tail = _HELLO.pack(hello.role, hello.node_id, hello.to, hello.shards, incarnation, process, hello.nonce, cluster_id)
    tail += bytes([len(hello.members)]) + b"".join(map(_NODE.pack, hello.members)) + _pack_known(hello.known)
    end = (hello.oldest, hello.newest, hello.disk_number, hello.membership)
    if end != _HELLO_DEFAULTS or hello.rest:
        tail += _HELLO_END.pack(*end) + hello.rest
    return MAGIC, bytes([PROTOCOL_VERSION]) + tail


def _hello(magic: bytes, tail: bytes) -> Hello | OtherVersion:
    _require(magic == MAGIC and tail, "not a Riverbus peer")
    if tail[0] != PROTOCOL_VERSION:
        return OtherVersion(tail[0])
    role, node_id, to, shards, incarnation, process, nonce, cluster_id = _HELLO.unpack_from(tail, 1)
    _require(role in tuple(Role), f"there is no role {role}")
    rows, tail = _counted(_NODE, tail[1 + _HELLO.size :])
    _require(rows, "a cluster must have a node, got none")
    members = _node_ids([node for (node,) in rows])
    known, tail = _known(tail)
    _require(bool(known) == (cluster_id != _NO_CLUSTER), "a cluster's id and its record must come together")
    _require(tail != _HELLO_END.pack(*_HELLO_DEFAULTS), "a HELLO must leave out an end that has only defaults")
    end: tuple[Any, ...] = (*_HELLO_END.unpack_from(tail), tail[_HELLO_END.size :]) if tail else ()
    cluster_hex = cluster_id.hex() if known else ""
    return Hello(role, node_id, to, shards, incarnation.hex(), process.hex(), nonce, cluster_hex, members, known, *end)


def _pack_health(health: Health) -> tuple[bool, bytes]:
    """Empty fields at the end are left out, for nodes that don't know them."""
    end = b"".join(map(_U64.pack, (health.origin, *health.linked))) if health.origin or health.linked else b""
    return health.is_writable, (bytes([health.stage]) if health.stage or end else b"") + end


def _health(is_writable: int, tail: bytes) -> Health:
    stage = tail[0] if tail else Stage.SERVES
    origin, *linked = [number for (number,) in _U64.iter_unpack(tail[1:])] or [0]
    health = Health(_flag(is_writable), stage, origin, _node_ids(linked))
    _require(
        stage in tuple(Stage) and _pack_health(health)[1] == tail,
        f"a health frame is invalid, got stage {stage} and origin {origin}",
    )
    return health


def _pack_rejected(rejected: Rejected) -> tuple[int, int, int, bytes]:
    code = rejected.code.encode()
    return rejected.shard, rejected.seq, len(code), code + _pack_text(rejected.reason)


def _rejected(shard: int, seq: int, code_bytes: int, tail: bytes) -> Rejected:
    _require(code_bytes <= len(tail), "the frame ends too soon")
    return Rejected(shard, seq, _text(tail[:code_bytes]), _text(tail[code_bytes:]))


def _watch_counts(mode: int) -> messages.WatchCounts:
    _require(mode in tuple(messages.Watch), f"there is no mode {mode} of watching")
    return messages.WatchCounts(mode)


def _subscriber_counts(seq: int, piece: int, names: int, counts: bytes) -> messages.SubscriberCounts:
    _require(not piece or piece & ~Piece.FIRST in (Piece.MORE, Piece.LAST), f"there is no piece {piece} of counts")
    return messages.SubscriberCounts(seq, piece, names, counts)


def _read_request(shard: int, term: int, context: bytes, may_use_lease: int) -> messages.ReadRequest:
    return messages.ReadRequest(shard, term, context, _flag(may_use_lease))


def _refused(code: int, tail: bytes) -> Refused:
    _require(code in tuple(Refusal), f"there is no refusal {code}")
    return Refused(code, _text(tail))


def _founded(cluster_id: bytes, tail: bytes) -> Founded:
    known, rest = _known(tail)
    _require(not rest, f"a Founded with {len(rest)} bytes too many")
    return Founded(cluster_id.hex(), known)


def _join_request(tail: bytes) -> JoinRequest:
    lines = _text(tail).split("\n")
    _require(len(lines) == len(JoinRequest._fields), "a JOINER must have three lines")
    return JoinRequest(*lines)


# --- the table --------------------------------------------------------------------------------------------------------


class _Layout:
    """`fields` is a format of `struct`, and a final `*` stands for the tail.

    `to_wire` and `from_wire` convert between a frame and these fields, unless they are the frame's own.
    """

    def __init__(
        self,
        kind: int,
        frame_type: Any,
        fields: str,
        from_wire: Callable[..., Frame] | None = None,
        to_wire: Callable[[Any], Sequence[Any]] | None = None,
    ) -> None:
        self.kind, self.frame_type, self.from_wire, self.to_wire = kind, frame_type, from_wire, to_wire
        fixed = fields.removesuffix("*")
        self.has_tail = fixed != fields
        self.has_shard = frame_type._fields[:1] == ("shard",)
        self.fixed = Struct("<" + fixed)
        self.with_head = Struct(_HEAD.format + fixed)
        self.tail_at = self.with_head.size
        self.phase = next(phase for phase in (HANDSHAKE, LINK, BULK) if kind in phase.kinds)


RETIRED_KINDS: Final = (17, 50, 51)  # only releases up to 0.3 sent them, and those get no link
_LAYOUTS = (
    _Layout(1, Hello, "4s*", _hello, _pack_hello),
    _Layout(2, control.Proof, "32s"),
    _Layout(3, control.Accepted, ""),
    _Layout(4, Refused, "B*", _refused, lambda it: (it.code, _pack_text(it.reason))),
    _Layout(16, messages.RaftMessage, "H*"),
    _Layout(18, messages.Proposed, "HQQQ"),
    _Layout(19, Rejected, "HQB*", _rejected, _pack_rejected),
    _Layout(20, messages.Ask, "Q*"),
    _Layout(21, messages.Answer, "Q*"),
    _Layout(22, SnapshotStatus, "HB", lambda shard, is_ok: SnapshotStatus(shard, _flag(is_ok))),
    _Layout(23, Health, "B*", _health, _pack_health),
    _Layout(24, messages.Relay, "*"),
    _Layout(25, messages.Received, "HQQ"),
    _Layout(26, messages.Held, "HQQ"),
    _Layout(27, messages.Recall, "H"),
    _Layout(28, messages.Recalled, "HQQ"),
    _Layout(29, messages.WatchCounts, "B", _watch_counts),
    _Layout(30, messages.SubscriberCounts, "QBQ*", _subscriber_counts),
    _Layout(31, messages.CheckedForward, "HQQQ*"),
    _Layout(32, control.Ping, "Q"),
    _Layout(33, control.Pong, "Q"),
    _Layout(34, Founded, "16s*", _founded, lambda it: (bytes.fromhex(it.cluster_id), _pack_known(it.known))),
    _Layout(35, JoinRequest, "*", _join_request, lambda it: ["\n".join(it).encode()]),
    _Layout(36, control.Known, "*"),
    _Layout(37, control.Waits, "*", lambda tail: control.Waits(_text(tail)), _pack_reason),
    _Layout(44, messages.StateCopy, "HQ"),
    _Layout(52, messages.AskPromise, "HQQ"),
    _Layout(53, messages.Promised, "HQQ"),
    _Layout(54, messages.ReleasePromise, "HQQ"),
    _Layout(55, messages.AskReadIndex, "H8s"),
    _Layout(56, messages.ReadIndexAnswer, "HQ8sQ"),
    _Layout(57, messages.FlushTime, "Q"),
    _Layout(58, messages.KeysRead, "*"),
    _Layout(59, messages.ReadRequest, "HQ8sB", _read_request),
    _Layout(60, messages.AskWaiters, ""),
    _Layout(61, messages.Waiters, "B*", lambda is_first, rows: messages.Waiters(_flag(is_first), rows)),
    _Layout(64, control.BulkRequest, "HQ"),
    _Layout(65, control.BulkOffer, "Q16s"),
    _Layout(66, control.BulkMissing, "*", lambda tail: control.BulkMissing(_text(tail)), _pack_reason),
    _Layout(67, control.BulkStart, "Q"),
    _Layout(68, control.BulkChunk, "QQ*"),
    _Layout(69, control.BulkTree, "Q?QQQ"),
)
_BY_TYPE: Final = {layout.frame_type: layout for layout in _LAYOUTS}
_BY_KIND: Final = {layout.kind: layout for layout in _LAYOUTS}
assert _BY_KIND.keys().isdisjoint(RETIRED_KINDS), "the kind of a retired frame must not be used again"


def encode(frame: Frame) -> bytes:
    parts: list[bytes] = []
    encode_into(parts, frame)
    return b"".join(parts)


def encode_into(parts: list[bytes], frame: Frame) -> int:
    """Appends the encoded frame to `parts`, and returns its size in bytes. Raises FrameError if the frame is too long.

    The frame's variable-length tail is appended as a separate item, so that a large payload is not copied.
    """
    layout = _BY_TYPE[type(frame)]
    fields: Sequence[Any] = frame if layout.to_wire is None else layout.to_wire(frame)
    tail = b""
    if layout.has_tail:
        fields, tail = fields[:-1], fields[-1]
    length = layout.tail_at - 4 + len(tail)
    if length > layout.phase.bytes_max:
        raise FrameError(f"a {type(frame).__name__} of {length} bytes is longer than a frame may be")
    parts.append(layout.with_head.pack(length, layout.kind, *fields))
    if tail:
        parts.append(tail)
    return 4 + length


class FrameDecoder:
    """Decodes frames from a byte stream that arrives in arbitrary chunks. `phase` may change between two frames."""

    __slots__ = ("_chunks", "buffered_bytes", "needed_bytes", "phase")

    def __init__(self, phase: Phase) -> None:
        self.phase = phase
        self.buffered_bytes = 0
        self._chunks: list[bytes] = []
        self.needed_bytes = 0  # chunks are joined only once they complete a frame, which keeps the cost linear

    def feed(self, data: bytes) -> None:
        self._chunks.append(data)
        self.buffered_bytes += len(data)

    def next(self) -> Frame | None:
        """The next complete frame."""
        return next(iter(self.drain(only_one=True)), None)

    def drain(self, only_one: bool = False) -> list[Frame]:
        """Returns all complete frames, and keeps any remaining bytes for the next call.

        Raises FrameError on invalid input. The invalid bytes stay buffered, so every later call raises the error again.
        """
        frames: list[Frame] = []
        if (size := self.buffered_bytes) < self.needed_bytes:
            return frames
        data, phase, at, end = b"".join(self._chunks), self.phase, 0, 0
        while at + _HEAD_BYTES <= size and not (only_one and frames):
            length, kind = _HEAD.unpack_from(data, at)
            if (layout := _BY_KIND.get(kind)) is None or layout.phase is not phase:
                raise FrameError(f"a frame of kind {kind} is not allowed here")
            if not 1 <= length <= phase.bytes_max:
                raise FrameError(f"a frame must have at most {phase.bytes_max} bytes, got {length}")
            if (end := at + 4 + length) > size:
                break
            if (tail_at := at + layout.tail_at) > end:
                raise FrameError("the frame ends too soon")
            fields = layout.fixed.unpack_from(data, at + _HEAD_BYTES)
            if layout.has_shard and fields[0] >= SHARDS_MAX:
                raise FrameError(f"there is no shard {fields[0]}")
            if layout.has_tail:
                fields += (data[tail_at:end],)
            elif tail_at < end:
                raise FrameError(f"a {layout.frame_type.__name__} with {end - tail_at} bytes too many")
            frames.append(_convert(layout.from_wire, fields) if layout.from_wire else _new(layout.frame_type, fields))
            at = end
        self._chunks = [data[at:]] if at < size else []
        self.buffered_bytes, self.needed_bytes = size - at, end - at
        return frames


def _convert(from_wire: Callable[..., Frame], fields: tuple[Any, ...]) -> Frame:
    try:
        return from_wire(*fields)
    except struct.error:
        raise FrameError("the frame ends too soon") from None
    except UnicodeDecodeError:
        raise FrameError("a text is not UTF-8") from None
