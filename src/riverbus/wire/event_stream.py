"""What a browser's `EventSource` gets: server-sent events (`WebEncoder` in core/pusher/ports.py).

https://html.spec.whatwg.org/multipage/server-sent-events.html

An event has its id, so that the browser itself says where it was when it comes back (`Last-Event-ID`).
"""

from __future__ import annotations

import re
from collections.abc import Sequence

import msgspec

from riverbus.messages import ID_MIN, ErrorReply, MessageId, Reply
from riverbus.messages.pusher import Failure, Notice
from riverbus.wire.pusher.encoder import read_event

_COMMENT = b":\n\n"
_LINE_END = re.compile("\r\n|\r|\n")


class EventStreamEncoder:
    """An app has one for all its streams."""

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
        parts = []
        for at, payload in enumerate(payloads):
            event, data = read_event(payload)
            id_ = first.plus(at) if first != ID_MIN else None
            parts.append(_event(event.event, data, id_))
        return b"".join(parts)

    def gap(self, space: str, channel: bytes, pattern: bytes | None, after: MessageId, until: MessageId) -> bytes:
        data = msgspec.json.encode({"after": str(after), "until": str(until)}).decode()
        return _event("gap", data, until)


def retry(milliseconds: int) -> bytes:
    """How long the browser waits before it comes back."""
    return b"retry: %d\n\n" % milliseconds


def _event(name: str, data: str, id_: MessageId | None) -> bytes:
    lines = [] if id_ is None else [f"id: {id_}"]
    if name != "message":
        lines.append("event: " + _LINE_END.sub(" ", name))
    lines += ["data: " + line for line in _LINE_END.split(data)]
    return ("\n".join(lines) + "\n\n").encode(errors="replace")


def _comment(text: str) -> bytes:
    return (": " + _LINE_END.sub(" ", text) + "\n\n").encode(errors="replace")
