"""What a browser's `EventSource` gets: server-sent events (`WebEncoder` in core/pusher/ports.py).

https://html.spec.whatwg.org/multipage/server-sent-events.html

An event has its id, so that the browser itself says where it was when it comes back (`Last-Event-ID`).
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import starmap
from urllib.parse import unquote

import msgspec

from riverbus.messages import ID_MIN, ErrorReply, MessageId, Reply
from riverbus.messages.event_streams import ITEM, Events, Position
from riverbus.messages.pusher import App, BadRequest, Failure, Notice
from riverbus.messages.refusals import Cause
from riverbus.wire.pusher.encoder import read_event
from riverbus.wire.pusher.reading import read_since
from riverbus.wire.redis.parsing import CommandError

_COMMENT = b":\n\n"
_STARTS = "an event's id, `now`, or a number of events such as -50"
_LINE_END = re.compile("\r\n|\r|\n")


class EventStreamEncoder:
    """For streams of one channel."""

    def __init__(self, app: str) -> None:
        self.key = f"event stream {app}"

    # --- to one listener ----------------------------------------------------------------------------------------------

    def notice(self, notice: Notice) -> bytes:
        """A stream has no protocol events. It gets the id where its subscription begins, or else a comment."""
        return _COMMENT if notice.id is None else b"id: %b\n\n" % notice.id.to_bytes()

    def keepalive(self) -> bytes:
        return _COMMENT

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
        events = [read_event(payload) for payload in payloads]
        return self._events(channel, first, [(event.event, data) for event, data in events])

    def gap(self, space: str, channel: bytes, pattern: bytes | None, after: MessageId, until: MessageId) -> bytes:
        data = msgspec.json.encode({"after": str(after), "until": str(until)}).decode()
        return self._events(channel, until, [("gap", data)])

    def _events(self, channel: bytes, first: MessageId, events: Sequence[tuple[str, str]]) -> bytes:
        """Each event is its name and its data."""
        if first == ID_MIN:
            return b"".join(starmap(_event, events))
        return b"".join([b"id: %d-%d\n%b" % (*first.plus(at), _event(*each)) for at, each in enumerate(events)])


class ChannelsEncoder(EventStreamEncoder):
    """For streams of several channels. An event's name begins with its channel's, and the session adds the ids.

    An `EventSource` shows no other field than the name, the id and the data. The data stays as it was published.
    """

    def __init__(self, app: str, prefix: bytes) -> None:
        self.key = f"event stream of channels {app}"
        self._prefix_size = len(prefix)

    def notice(self, notice: Notice) -> bytes:
        return _COMMENT

    def _events(self, channel: bytes, first: MessageId, events: Sequence[tuple[str, str]]) -> bytes:
        name = channel[self._prefix_size :].decode(errors="replace")
        named = Events(channel, first, [_event(f"{name}:{event}", data) for event, data in events])
        if "," in name:
            named.unnamed = Events(channel, first, list(starmap(_event, events)))
        return named


def encoder_for(app: App, channels: int) -> EventStreamEncoder:
    return EventStreamEncoder(app.id) if channels == 1 else ChannelsEncoder(app.id, app.prefix)


def read_names(escaped: str) -> list[str]:
    """The channels in the last segment of a path. A comma separates them, unless it is escaped."""
    return [unquote(name) for name in escaped.split(",")]


def read_start(since: str | None) -> Position | MessageId | int | None:
    """The value of `Last-Event-ID` or `since`. Raises BadRequest."""
    if since is None:
        return None
    try:
        return Position.read(since) if since.startswith(ITEM) else read_since(since)
    except (CommandError, ValueError):
        raise BadRequest(Cause.PARAMETER_INVALID(name="since or Last-Event-ID", rule=_STARTS, got=since)) from None


def retry(milliseconds: int) -> bytes:
    """How long the browser waits before it comes back."""
    return b"retry: %d\n\n" % milliseconds


def _event(name: str, data: str) -> bytes:
    lines = [] if name == "message" else ["event: " + _LINE_END.sub(" ", name)]
    lines += ["data: " + line for line in _LINE_END.split(data)]
    return ("\n".join(lines) + "\n\n").encode(errors="replace")


def _comment(text: str) -> bytes:
    return (": " + _LINE_END.sub(" ", text) + "\n\n").encode(errors="replace")
