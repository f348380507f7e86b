"""Encodes the output of web clients as WebSocket frames (`WebEncoder` in core/pusher/ports.py). Each app has its own.

Clients get an event's data as text. Data that is not text on the bus is written as JSON text. A published message that
is not an event arrives as the event `message` with the payload as data, or as `binary` with the payload in base64.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable, Sequence
from copy import copy
from typing import TypeAlias

import msgspec

from riverbus._native import close_frame, data_frame
from riverbus.messages import ID_MIN, ErrorReply, MessageId, Reply
from riverbus.messages.pusher import (
    RESERVED_EVENTS,
    App,
    Event,
    Failure,
    Notice,
    SparingFrames,
    decode_json,
    failure_of,
)
from riverbus.messages.refusals import Cause
from riverbus.wire.pusher.deflate import Deflater

GAP = "pusher:gap"
PING_FRAME = b"\x89\x00"

IdWriters: TypeAlias = Callable[[str], Callable[[MessageId], str]]  # by a channel's name (core/pusher/admissions.py)

_MESSAGE, _BINARY = Event("message"), Event("binary")
_events = msgspec.json.Decoder(Event)
_texts = msgspec.json.Decoder(str)
_encode = msgspec.json.Encoder(enc_hook=str).encode  # a MessageId is a tuple, and is written as text before


class _Delivered(msgspec.Struct, omit_defaults=True):
    event: str
    channel: str
    data: str
    user_id: int | str | None = None
    traceparent: str | None = None
    outbox_row: str | None = None
    id: str | None = None


def plain_ids(name: str) -> Callable[[MessageId], str]:
    return str


class PusherEncoder:
    def __init__(self, app: str, prefix: bytes, has_ids: bool = False, id_writers: IdWriters = plain_ids) -> None:
        """`has_ids`: events say their ids, for clients that resume."""
        self.key = f"pusher {app} with ids" if has_ids else f"pusher {app}"
        self._prefix_size = len(prefix)
        self._has_ids = has_ids
        self._id_writers = id_writers
        self._frame: Callable[[bytes], bytes] = data_frame
        self._deflating: PusherEncoder | None = None

    def deflating(self, deflater: Deflater) -> PusherEncoder:
        """Its counterpart for the clients that have agreed on compression. They all share one."""
        if self._deflating is None:
            self._deflating = copy(self)
            self._deflating.key, self._deflating._frame = f"deflating {self.key}", deflater.frame
        return self._deflating

    # --- to one client ------------------------------------------------------------------------------------------------

    def notice(self, notice: Notice) -> bytes:
        message: dict[str, object] = {"event": notice.event, "data": _encode(notice.data).decode()}
        if notice.channel is not None:
            message["channel"] = notice.channel
        if notice.id is not None and self._has_ids:
            message["id"] = notice.id
        return self._frame(_encode(message))

    def keepalive(self) -> bytes:
        return PING_FRAME

    def pong(self) -> bytes:
        return self.notice(Notice("pusher:pong", {}))

    def fail(self, failure: Failure) -> bytes:
        """The error, and the frame that closes the connection, unless the code lets it go on."""
        message: dict[str, object] = {"event": "pusher:error"}
        if failure.channel is not None:
            message["channel"] = failure.channel
        message["data"] = {
            "code": failure.code,
            "message": str(failure.message),
            "error_code": failure.message.cause.code,
        }
        frame = data_frame(_encode(message))
        return frame + close_frame(failure.code, failure.message) if failure.is_final else frame

    def encode(self, reply: Reply) -> bytes:
        """The error for a client that the node disconnects."""
        assert isinstance(reply, ErrorReply)
        return self.fail(failure_of(Cause.CLIENT_DROPPED(problem=reply.text)))

    # --- to all clients of a channel ----------------------------------------------------------------------------------

    def deliver(
        self, space: str, channel: bytes, pattern: bytes | None, first: MessageId, payloads: Sequence[bytes]
    ) -> bytes:
        """See `ReplyEncoder`. Clients are subscribed in the space "bus"."""
        name = channel[self._prefix_size :].decode(errors="replace")
        frames, spared, size = [], [], 0
        write_id = self._id_writers(name) if self._has_ids and first != ID_MIN else None
        for at, payload in enumerate(payloads):
            event, data = read_event(payload)
            id_ = None if write_id is None else write_id(first.plus(at))
            frame = self._frame(event_json(event, name, data, id_))
            if event.socket is not None:
                spared.append((event.socket, size, size + len(frame)))
            frames.append(frame)
            size += len(frame)
        if not spared:
            return frames[0] if len(frames) == 1 else b"".join(frames)
        sparing = SparingFrames(b"".join(frames))
        sparing.spared = spared
        return sparing

    def gap(
        self, space: str, channel: bytes, pattern: bytes | None, after: MessageId, until: MessageId, reason: str = ""
    ) -> bytes:
        name = channel[self._prefix_size :].decode(errors="replace")
        return self.notice(Notice(GAP, gap_data(after, until, reason), name, self._id_writers(name)(until)))


def encoders_for(app: App, id_writers: IdWriters) -> tuple[PusherEncoder, PusherEncoder]:
    """Returns an app's encoder for plain clients, and that for clients that resume."""
    return PusherEncoder(app.id, app.prefix), PusherEncoder(app.id, app.prefix, True, id_writers)


def gap_data(after: MessageId, until: MessageId, reason: str) -> dict[str, str]:
    return {"after": str(after), "until": str(until), **({"reason": reason} if reason else {})}


def event_json(event: Event, channel: str, data: str, id_: str | None = None) -> bytes:
    """Returns the text of an event's frame."""
    return _encode(_Delivered(event.event, channel, data, event.user_id, event.traceparent, event.outbox_row, id_))


def read_event(payload: bytes) -> tuple[Event, str]:
    """The event that a message of the bus is, whoever published it, and its data as clients get it."""
    if payload.startswith(b"{"):
        try:
            event = decode_json(_events, payload)
            data = bytes(event.data)
            if not event.event.startswith(RESERVED_EVENTS):
                return event, _texts.decode(data) if data.startswith(b'"') else data.decode()
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            pass
    try:
        return _MESSAGE, payload.decode()
    except UnicodeDecodeError:
        return _BINARY, b64encode(payload).decode()
