"""What a browser's `EventSource` gets: server-sent events (`WebEncoder` in core/pusher/ports.py).

https://html.spec.whatwg.org/multipage/server-sent-events.html

An event has its id, so that the browser itself says where it was when it comes back (`Last-Event-ID`).

An `EventSource` can't listen for all names, and shows no field of ours. So a reader may ask for *envelopes*: each event
then has no name, and its data is the JSON of its WebSocket frame.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from urllib.parse import unquote

import msgspec

from riverbus.messages import ID_MIN, ErrorReply, MessageId, Reply
from riverbus.messages.event_streams import ITEM, Events, Position
from riverbus.messages.pusher import App, BadRequest, Event, Failure, Notice
from riverbus.messages.refusals import Cause
from riverbus.wire.pusher.encoder import GAP, IdWriters, event_json, gap_data, plain_ids, read_event
from riverbus.wire.pusher.reading import proof_of, read_since
from riverbus.wire.redis.parsing import CommandError

_COMMENT = b":\n\n"
_SUBSCRIBED = b'data: {"event":"riverbus:subscribed"}\n\n'
_PING = b'data: {"event":"pusher:ping"}\n\n'  # an `EventSource` hides comments
_PONG = b"event: pusher:pong\ndata: {}\n\n"
_ENVELOPED_PONG = b'data: {"event":"pusher:pong"}\n\n'
_STARTS = "an event's id, `now`, or a number of events such as -50"
_LINE_END = re.compile("\r\n|\r|\n")


class EventStreamEncoder:
    """For streams of one channel."""

    def __init__(
        self, app: str, prefix: bytes = b"", has_envelopes: bool = False, id_writers: IdWriters = plain_ids
    ) -> None:
        self._id_writers = id_writers
        self.key = f"enveloped event stream {app}" if has_envelopes else f"event stream {app}"
        self.confirmation = _SUBSCRIBED if has_envelopes else b""  # for a reader whose channels have all begun
        self._prefix_size = len(prefix)
        self._has_envelopes = has_envelopes

    # --- to one listener ----------------------------------------------------------------------------------------------

    def notice(self, notice: Notice) -> bytes:
        """A stream has no protocol events. It gets the id where its subscription begins, or else a comment."""
        return _COMMENT if notice.id is None else b"id: %b\n\n" % notice.id.encode()

    def keepalive(self) -> bytes:
        return _PING if self._has_envelopes else _COMMENT

    def pong(self) -> bytes:
        return _ENVELOPED_PONG if self._has_envelopes else _PONG

    def fail(self, failure: Failure) -> bytes:
        return _comment(failure.message)

    def encode(self, reply: Reply) -> bytes:
        """The error for a listener that the node disconnects."""
        assert isinstance(reply, ErrorReply)
        return _comment(reply.text)

    # --- to all of a channel ------------------------------------------------------------------------------------------

    def deliver(
        self, space: str, channel: bytes, pattern: bytes | None, first: MessageId, payloads: Sequence[bytes]
    ) -> bytes:
        """See `ReplyEncoder`. Client events have no ids."""
        return self._events(channel, first, [read_event(payload) for payload in payloads])

    def gap(
        self, space: str, channel: bytes, pattern: bytes | None, after: MessageId, until: MessageId, reason: str = ""
    ) -> bytes:
        data = msgspec.json.encode(gap_data(after, until, reason)).decode()
        return self._events(channel, until, [(Event(GAP if self._has_envelopes else "gap"), data)])

    def _events(self, channel: bytes, first: MessageId, events: Sequence[tuple[Event, str]]) -> bytes:
        """Encodes events with their ids. Each comes with its data as text."""
        name = self._name_of(channel)
        encoded = self._without_ids(name, events)
        if first == ID_MIN:
            return b"".join(encoded)
        write_id = self._id_writers(name)
        return b"".join([b"id: %b\n%b" % (write_id(first.plus(at)).encode(), each) for at, each in enumerate(encoded)])

    def _without_ids(self, name: str, events: Sequence[tuple[Event, str]], event_prefix: str = "") -> list[bytes]:
        if self._has_envelopes:
            return [b"data: %b\n\n" % event_json(event, name, data) for event, data in events]
        return [_event(event_prefix + event.event, data) for event, data in events]

    def _name_of(self, channel: bytes) -> str:
        return channel[self._prefix_size :].decode(errors="replace")


class ChannelsEncoder(EventStreamEncoder):
    """For streams of several channels. An event's name begins with its channel's, and the session adds the ids.

    An `EventSource` shows no other field than the name, the id and the data. The data stays as it was published.
    """

    def __init__(self, app: str, prefix: bytes, has_envelopes: bool = False) -> None:
        super().__init__(app, prefix, has_envelopes)
        self.key = f"channels of {self.key}"

    def notice(self, notice: Notice) -> bytes:
        return _COMMENT

    def _events(self, channel: bytes, first: MessageId, events: Sequence[tuple[Event, str]]) -> bytes:
        name = self._name_of(channel)
        return Events(channel, first, self._without_ids(name, events, f"{name}:"))


def encoder_for(
    app: App, channels: int, has_envelopes: bool = False, id_writers: IdWriters = plain_ids
) -> EventStreamEncoder:
    if channels == 1:
        return EventStreamEncoder(app.id, app.prefix, has_envelopes, id_writers)
    return ChannelsEncoder(app.id, app.prefix, has_envelopes)


def read_flag(query: Mapping[str, str], name: str) -> bool:
    """Parses a parameter that is 0 or 1, and 0 by default. Raises BadRequest."""
    value = query.get(name, "0")
    if value not in ("0", "1"):
        raise BadRequest(Cause.PARAMETER_INVALID(name=name, rule="0 or 1", got=value))
    return value == "1"


def read_names(escaped: str) -> list[str]:
    """The channels in the last segment of a path. A comma separates them, unless it is escaped."""
    return [unquote(name) for name in escaped.split(",")]


def read_start(since: str | None) -> Position | MessageId | int | None:
    """The value of `Last-Event-ID` or `since`. Raises BadRequest."""
    if since is None:
        return None
    try:
        return Position.read(since) if since.startswith(ITEM) else read_since(since)
    except CommandError, ValueError:
        raise BadRequest(Cause.PARAMETER_INVALID(name="since or Last-Event-ID", rule=_STARTS, got=since)) from None


def start_of(last_event_id: str | None, since: str | None) -> tuple[Position | MessageId | int | None, bool]:
    """Returns where a stream starts, and whether the server has issued that ID. Raises BadRequest.

    A stream's first ID repeats its `since`, which may be a time that a program has made up.
    """
    start = read_start(last_event_id or since)
    unsigned = str(last_event_id).partition(".")[0]
    return start, bool(last_event_id) and since not in (last_event_id, unsigned, unsigned.removesuffix("-0"))


def signed_id_of(last_event_id: str | None, since: str | None) -> str:
    """Returns the text of a stream's start if that is a signed ID of one channel."""
    return proof_of(last_event_id or since)


def retry(milliseconds: int) -> bytes:
    """How long the browser waits before it comes back."""
    return b"retry: %d\n\n" % milliseconds


def _event(name: str, data: str) -> bytes:
    lines = [] if name == "message" else ["event: " + _LINE_END.sub(" ", name)]
    lines += ["data: " + line for line in _LINE_END.split(data)]
    return ("\n".join(lines) + "\n\n").encode(errors="replace")


def _comment(text: str) -> bytes:
    return (": " + _LINE_END.sub(" ", text) + "\n\n").encode(errors="replace")
