"""Puts the records of an app's debug log (core/pusher/watches.py) into words, with advice for what has gone wrong.

This is done at the node that a watcher asks, so that no delivery waits for it.
"""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Callable, Collection
from itertools import accumulate

import msgspec
from msgspec import UNSET

from riverbus.core.pusher import watches
from riverbus.core.pusher.redaction import redacted, redacted_path
from riverbus.core.pusher.watches import Record
from riverbus.messages.pusher import App, is_target
from riverbus.messages.refusals import CAUSES, Cause
from riverbus.runtime.admin.answers import LogRecord
from riverbus.wire.pusher.encoder import read_event

Words = tuple[str, str]  # what happened, and what to do
_NAME = re.compile(rb'\{\s*"event"\s*:\s*"([^"\\]{1,200})"')
_CUT_BYTES = 1024  # of an event that is too long to be decoded
_DEPTH_MAX = 64  # deeper data stays text: not every reader of JSON could take it
_BRACKETS = re.compile(r'"(?:[^"\\]|\\.)*"|([\[{])|([\]}])')
_REFUSED = {
    "signin": "sign-in",
    "client_event": "client event",
    "stream": "request for a stream",
    "presence": "adding a member",
}
_STREAM_CHANGES = {
    "created": "was created",
    "closed": "was closed and accepts no more messages",
    "removed": "no longer exists: it expired, or was deleted or renamed",
}
_ENDS = {
    "complete": ("is complete", ""),
    "stopped": ("was stopped", ""),
    "failed": ("has failed", "See the backend's log for the error."),
    "cancelled": ("was cancelled", ""),
    "abandoned": ("was abandoned", "The stream's writer crashed, or could not reach the bus before its lease expired."),
}
_IDLE = (
    "Nothing was appended within the app's stream_idle time. Close each stream when it is complete, or raise "
    "stream_idle."
)
_AGAIN = {"restart": ", which starts from the beginning", "continue": ", which continues the stream"}
_WAYS = {"http": "over HTTP", "xadd": "by XADD", "writer": "from its writer"}
_READ_MODES = {"sse": "with server-sent events", "long-poll": "with a long poll", "plain": "once"}

_MISSING_RIGHTS = (Cause.TOKEN_LACKS_CHANNEL, Cause.TOKEN_LACKS_STREAM)
_TEMPLATES = (
    "The permissions of an identity provider's token come from the app's `tokens` setting. Check that the token has "
    "the claims that the setting uses, and that the name is escaped. For example, auth0|1 is written auth0=7C1 in a "
    "channel name."
)
_NO_SUBSCRIBER = (
    "Nobody is subscribed to this channel. Compare its name with the subscriptions in this log, including any "
    "private- or presence- prefix, and look for a refused subscription."
)
_NO_CHANNEL = (
    "Browsers cannot subscribe to this name. A channel name has at most 200 characters from A-Z a-z 0-9 _-=@,.;"
)
_NO_EVENT = 'Publish JSON such as {"event": "name", "data": {}}. The name must not begin with pusher:.'
_KEEP_MORE = "If events are missing, give the channel a rule that retains more history."
_HOOK_ADVICE = {
    **dict.fromkeys((301, 302, 303, 307, 308), "Redirects are not followed: set the webhook's final URL."),
    **dict.fromkeys(
        (401, 403),
        "The backend must verify X-Pusher-Signature with this app's secret, and must not require a login for this "
        "route.",
    ),
    **dict.fromkeys((404, 405), "The backend has no route for POST at this URL."),
    419: "Exempt this route from the backend's CSRF check.",
    0: "Check that every node can reach this URL, and that the backend responds promptly.",
}


def worded(record: Record, process: str, app: App, secrets: Collection[str]) -> LogRecord:
    """Turns a record of the debug log into a text with advice, and redacts the secrets in it.

    `secrets` are those of all apps: a client of no app may have sent one as its key.
    """
    details = record.details
    if details.get("has_no_app"):
        details["request"] = redacted_path(details["request"], secrets)
    text, advice = _WORDS[record.kind](record, app)
    kept = {
        name: redacted(value, app) if isinstance(value, str) else value
        for name, value in details.items()
        if value or name in ("subscribers", "data", "duration_ms", "length")
    }
    subject = {name: redacted(value, app) for name, value in msgspec.structs.asdict(record.subject).items()}
    return LogRecord(record.at_ms, process, record.kind, record.what, redacted(text, app), kept, advice, **subject)


def _connection(record: Record, _: App) -> Words:
    details, subject = record.details, record.subject
    reader = f"user {subject.user} " if subject.stream and subject.user else ""
    if record.what == "opened":
        origin = f", origin {details['origin']}" if details["origin"] else ""
        how = f"to stream {subject.stream}" if subject.stream else f"by {details['transport']}"
        return f"{reader}connected {how} from {details['address']}{origin}", ""
    if not details["reason"]:
        details["reason"] = "the client closed it" if details["code"] else "the client or a proxy ended it"
    code = f" ({details['code']})" if details["code"] else ""
    return f"{reader}disconnected after {details['age_s']:g} s: {details['reason']}{code}", ""


def _subscription(record: Record, _: App) -> Words:
    if record.what == "removed":
        return f"the app removed user {record.subject.user} from {record.subject.channel}", ""
    return f"{'subscribed to' if record.what == 'subscribed' else 'unsubscribed from'} {record.subject.channel}", ""


def _signin(record: Record, app: App) -> Words:
    record.details["user_info"] = user_info_of(record.payload, app)
    return f"signed in as user {record.subject.user}", ""


def _member(record: Record, app: App) -> Words:
    record.details["user_info"] = user_info_of(record.payload, app)
    subject = record.subject
    return f"member {subject.member} {'joined' if record.what == 'added' else 'left'} {subject.channel}", ""


def _refusal(record: Record, app: App) -> Words:
    details, channel = record.details, record.subject.channel
    error_code = details["error_code"]  # a process of a later release may know more codes
    cause = CAUSES.get(error_code)
    advice = "" if cause is None else cause.advice
    what = _REFUSED.get(record.what, record.what) + (f" to {channel}" if channel else "")
    if record.subject.stream and record.subject.user:
        what += f" by user {record.subject.user}"
    request = f" ({details['request']})" if details["request"] else ""
    times = f", {details['count']} times" if details["count"] > 1 else ""
    named = f" ({error_code})" if error_code else ""
    if app.provider is not UNSET and cause in _MISSING_RIGHTS:
        advice = f"{advice} {_TEMPLATES}"
    return f"{what}{request} refused with {details['code']}{times}: {details['reason']}{named}", advice


def _event(record: Record, app: App) -> Words:
    details, channel = record.details, record.subject.channel
    if details["bytes"] > len(record.payload):
        name = found[1].decode(errors="replace") if (found := _NAME.match(record.payload)) else "?"
        start = redacted(record.payload.decode(errors="replace"), app)[:_CUT_BYTES]
        details |= {"event": name, "data": start, "is_cut": True}
    else:
        event, data = read_event(record.payload)
        details |= {"event": event.event[:_CUT_BYTES], "data": _readable(redacted(data, app))}
        if record.what == "client_event":
            return f"client event {details['event']} to {channel}", ""
        details["except_socket_id"] = event.socket
        if data.encode() in (record.payload, b64encode(record.payload)):  # an event's data is only a part of it
            record.what = "invalid"
    if record.what == "invalid":
        return (
            f"a message to {channel} is not a valid event, so browsers receive it as the event {details['event']}",
            _NO_EVENT,
        )
    text, count = f"event {details['event']} to {channel}", details.get("subscribers")
    if count is None:
        return text, ""
    text += f", for {count} subscriber{'s' * (count != 1)}"
    if details.get("except_socket_id"):
        text += f", except socket {details['except_socket_id']}"
    return text, "" if count else _NO_SUBSCRIBER if is_target(channel) else _NO_CHANNEL


def _stream(record: Record, _: App) -> Words:
    details = record.details
    stream = f"stream {record.subject.stream}"
    attempt = details.get("attempt", 0)
    if record.what == "taken":
        again = _AGAIN.get(details["again"], "") if attempt > 1 else ""
        return f"{stream} was claimed by {details['writer']} for attempt {attempt}{again}", ""
    if record.what == "created" or not details.get("end"):
        return f"{stream} {_STREAM_CHANGES[record.what]}", ""
    verb, advice = _ENDS[details["end"]]
    text = f"{stream} {verb} after {_messages(details.get('length', 0))}"
    if not attempt:
        return text, _IDLE
    waits = ", and is waiting for another attempt" if record.what == "interrupted" else ""
    return f"{text} in attempt {attempt}{waits}", advice


def _messages(count: int) -> str:
    return f"{count} message{'s' * (count != 1)}"


def _append(record: Record, app: App) -> Words:
    details = record.details
    data = redacted(record.payload.decode(errors="replace"), app)
    details["is_cut"] = len(data) > _CUT_BYTES
    details["data"] = _readable(data[:_CUT_BYTES])
    return f"{_messages(details['messages'])} to {record.subject.stream} {_WAYS[record.what]}", ""


def _reader(record: Record, _: App) -> Words:
    subject = record.subject
    who = f"user {subject.user}" if subject.user else "a client without a user"
    start = f"from {first}" if (first := record.details["first_id"]) else "from its tail"
    return f"{who} reads {subject.stream} {_READ_MODES[record.what]}, {start}", ""


def _history(record: Record, _: App) -> Words:
    count = record.details["length"]
    text = f"the backend read {count} event{'s' * (count != 1)} of {record.subject.channel}"
    return (f"{text}; older ones may be gone", _KEEP_MORE) if record.details["has_gap"] else (text, "")


def _webhook(record: Record, app: App) -> Words:
    details = record.details
    details["events"] = _readable(redacted(record.payload.decode(errors="replace"), app))
    names = ", ".join(details.pop("names"))
    outcome = f"answered {details['status']}" if details["status"] else f"failed: {details['error']},"
    text = f"{names} to {details['url']} {outcome} in {details['duration_ms']} ms"
    text += f", attempt {details['attempt']}" if details["attempt"] > 1 else ""
    if record.what == "taken":
        return text, ""
    advice = _HOOK_ADVICE.get(details["status"], "The backend must respond with a 2xx status. Check its log.")
    return f"{text}; {'it will not be retried' if record.what == 'given_up' else 'it will be retried'}", advice


_WORDS: dict[str, Callable[[Record, App], Words]] = {
    watches.CONNECTION: _connection,
    watches.SUBSCRIPTION: _subscription,
    watches.SIGNIN: _signin,
    watches.MEMBER: _member,
    watches.REFUSAL: _refusal,
    watches.EVENT: _event,
    watches.WEBHOOK: _webhook,
    watches.STREAM: _stream,
    watches.APPEND: _append,
    watches.READER: _reader,
    watches.HISTORY: _history,
}


def user_info_of(info: bytes, app: App) -> object:
    """Returns the `user_info` in a presence member's signed `info`, with the app's secrets redacted."""
    signed = _readable(redacted(info.decode(errors="replace"), app))
    if not isinstance(signed, msgspec.Raw):
        return signed or None
    fields = msgspec.json.decode(signed, type=dict[str, msgspec.Raw] | list[object])
    if not isinstance(fields, dict):
        return signed
    return _as_written(fields.get("user_info", msgspec.Raw(b"null")))


def _readable(text: str) -> object:
    """Returns a text that is a JSON object or array as JSON, and any other text as a string."""
    if not text.lstrip().startswith(("{", "[")):
        return text
    try:
        json = _as_written(msgspec.Raw(text.encode()))
    except msgspec.DecodeError, RecursionError:
        return text
    return text if text.count("[") + text.count("{") > _DEPTH_MAX and _is_deep(text) else json


def _as_written(json: msgspec.Raw) -> object:
    """Keeps an object or array as it was written, because decoding would turn 10.50 into 10.5 and drop repeated keys.

    Returns the value of any other JSON. Raises DecodeError.
    """
    value = msgspec.json.decode(json)
    return json if value and isinstance(value, dict | list) else value


def _is_deep(json: str) -> bool:
    return max(accumulate(len(opens) - len(closes) for opens, closes in _BRACKETS.findall(json))) > _DEPTH_MAX
