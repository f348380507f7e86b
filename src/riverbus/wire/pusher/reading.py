"""Parses what web clients send into messages (messages/pusher.py). `_READERS` has an entry for each event."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, TypeVar

import msgspec

from riverbus.messages import SEQ_MAX, MessageId
from riverbus.messages.pusher import ClientEvent, Join, Malformed, Ping, Pong, Quit, Renew, Said, SignIn, decode_json
from riverbus.wire.redis.parsing import CommandError, stream_id

_COUNT = re.compile(r"-\d{1,20}")
_SIGNED = re.compile(r"(\d+-\d+)(?:\.\d{1,20})?\.[0-9a-f]{16}", re.ASCII)
_ANY = msgspec.Raw(b"{}")
_NULL = msgspec.Raw(b"null")
Parsed = TypeVar("Parsed")


class _Message(msgspec.Struct):
    event: str
    data: msgspec.Raw = _ANY
    channel: str | None = None


_messages = msgspec.json.Decoder(_Message)
_texts = msgspec.json.Decoder(str)
_optional_texts: msgspec.json.Decoder[str | None] = msgspec.json.Decoder(str | None)


def _reader(kind: type[Parsed]) -> Callable[[_Message], Parsed]:
    """Its data is an object, or text that has the object as JSON."""
    decoder = msgspec.json.Decoder(kind)

    def read(message: _Message) -> Parsed:
        data = bytes(message.data)
        return decode_json(decoder, _texts.decode(data) if data.startswith(b'"') else data)

    return read


class _Subscribe(msgspec.Struct):
    """For a public channel, the Ruby gem sends null for `auth` and `channel_data`."""

    channel: str
    auth: str | None = None
    channel_data: msgspec.Raw = _NULL
    since: str | None = None
    was: tuple[str, ...] = ()
    issued: bool | None = None  # true if `since` came from the server; false if it is a time, which is not checked


_subscribe = _reader(_Subscribe)


def _join(message: _Message) -> Join:
    channel, auth, channel_data, since, was, issued = msgspec.structs.astuple(_subscribe(message))
    start = None if since is None else read_since(since)
    witness = None
    if issued is not None and isinstance(start, MessageId):
        witness = channel, start if issued else MessageId(start.ms, SEQ_MAX)
    return Join(channel, auth or "", _signed_text(channel_data), start, was, witness, proof_of(since))


def _signed_text(channel_data: msgspec.Raw) -> str | None:
    """Some clients embed the signed JSON as an object. Its text is kept as it was sent, so that the signature fits."""
    data = bytes(channel_data)
    return data.decode() if data.startswith(b"{") else _optional_texts.decode(data)


def read_since(since: str) -> MessageId | int:
    """`now`, `-50` for the newest 50 events, or an id. Raises CommandError."""
    if since == "now":
        return 0
    if _COUNT.fullmatch(since):
        return -int(since)
    return read_id(since)


def read_id(text: str) -> MessageId:
    """Parses an ID, which may be followed by a signature. Raises CommandError."""
    signed = _SIGNED.fullmatch(text)
    return stream_id((text if signed is None else signed[1]).encode())


def proof_of(since: str | None) -> str:
    """Returns `since` if it has the form of a signed ID (core/pusher/admissions.py), or else an empty text."""
    return since if since and _SIGNED.fullmatch(since) else ""


class _PingData(msgspec.Struct):
    keepalive: bool = False


_ping_data = _reader(_PingData)


def _ping(message: _Message) -> Ping:
    """Libraries put anything into a ping's data, so data of another form is ignored."""
    try:
        return Ping(_ping_data(message).keepalive)
    except msgspec.DecodeError:
        return Ping()


_READERS: dict[str, Callable[[_Message], Any]] = {
    "pusher:subscribe": _join,
    "pusher:unsubscribe": _reader(Quit),
    "pusher:signin": _reader(SignIn),
    "riverbus:token": _reader(Renew),
    "pusher:ping": _ping,
    "pusher:pong": lambda message: Pong(),
}


def read(text: str | bytes) -> Said:
    """One message of a client. What can't be read is `Malformed`, which says why."""
    try:
        message = decode_json(_messages, text)
        bytes(message.data).decode()  # others may get it as it is
        if (reader := _READERS.get(message.event)) is not None:
            said: Said = reader(message)
            return said
        if message.event.startswith("client-") and message.channel is not None:
            return ClientEvent(message.event, message.channel, message.data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError, CommandError) as error:
        return Malformed(f"a message must be JSON of Pusher's protocol: {error}")
    return Malformed(
        f"there is no event {message.event[:50]!r}: a client's own must begin with client-, and have a channel"
    )
