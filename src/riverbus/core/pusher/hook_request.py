"""Encodes and signs a webhook request, and describes it for an app's debug log."""

from __future__ import annotations

import hmac
from collections.abc import Mapping, Sequence
from hashlib import sha256
from typing import TypeAlias

import msgspec

from riverbus import limits
from riverbus.commands import Hook
from riverbus.core.pusher.debug_log import DebugLog
from riverbus.core.pusher.ports import HookAnswer
from riverbus.core.pusher.redaction import redacted_answer, redacted_url
from riverbus.core.pusher.watches import WEBHOOK, Subject
from riverbus.messages.http_streams import END_HOOKS
from riverbus.messages.pusher import App

Events: TypeAlias = Mapping[int, Sequence[tuple[int, Hook]]]  # by shard, each event with its number

EVENT_BYTES = 64  # the most that an event adds to a request besides `more`, and twice its channel
_STREAM_ENDS = frozenset(END_HOOKS.values())
_encode = msgspec.json.encode


class _Posted(msgspec.Struct):
    """The fields of an event by which the debug log is filtered."""

    name: str
    channel: str
    socket_id: str = ""
    user_id: int | str = ""


_decode_posted = msgspec.json.Decoder(list[_Posted]).decode


def signed_request(app: App, events: Events, time_ms: int, secret: str) -> tuple[dict[str, str], bytes]:
    """Returns the headers and the body."""
    body = b'{"time_ms":%d,"events":%b}' % (time_ms, _json_of(app, events))
    headers = {
        "Content-Type": "application/json",
        "X-Pusher-Key": app.key,
        "X-Pusher-Signature": hmac.new(secret.encode(), body, sha256).hexdigest(),
        "X-Riverbus-Hook": _ids_of(events),
    }
    return headers, body


def log_request(
    debug: DebugLog, app: App, url: str, events: Events, what: str, answer: HookAnswer, took_s: float, attempt: int
) -> None:
    """Records a request's events, response and duration. `what` is `taken`, `failed` or `given_up`."""
    encoded = _json_of(app, events)
    posted = _decode_posted(encoded)
    body = redacted_answer(answer.body.decode(errors="replace"), app, url)
    details = {
        "url": redacted_url(url),
        "names": list(dict.fromkeys([event.name for event in posted])),
        "status": answer.status,
        "error": redacted_answer(answer.error, app, url),
        "body": body.encode()[: limits.DEBUG_HOOK_BODY_BYTES].decode(errors="ignore"),
        "duration_ms": round(took_s * 1000),
        "attempt": attempt,
    }
    subjects = [Subject(event.channel, event.socket_id, member=str(event.user_id)) for event in posted]
    debug.offer(app.id, WEBHOOK, what, subjects, details, encoded)


def _ids_of(events: Events) -> str:
    """Lists each event's ID: `SHARD-NUMBER-TAG`, or `SHARD-NUMBER` if the event was queued without a tag."""
    ids = []
    for shard, some in events.items():
        for number, hook in some:
            tag = hook.tag
            ids.append(b"%d-%d-%b" % (shard, number, tag) if tag else b"%d-%d" % (shard, number))
    return b",".join(ids).decode()


def _json_of(app: App, events: Events) -> bytes:
    prefix_length, encoded = len(app.prefix), []
    for some in events.values():
        for _, (name, channel, more) in some:
            own_name = _encode(channel[prefix_length:].decode(errors="replace"))
            event = b'{"name":%b,"channel":%b' % (_encode(name), own_name)
            if name in _STREAM_ENDS:  # it has a channel too, which handlers of all events expect
                event += b',"stream":%b' % own_name
            fields = more.partition(b"{")[2]
            encoded.append(event + (fields if fields == b"}" else b"," + fields))
    return b"[%b]" % b",".join(encoded)
