"""Reads the requests of the Durable Streams protocol (its sections 5 and 8). All raise BadRequest.

Header names are in lower case. No error quotes a query, which may hold a token.
"""

from __future__ import annotations

import re
from calendar import monthrange, timegm
from collections.abc import Mapping
from typing import Literal, NamedTuple
from urllib.parse import unquote, unquote_to_bytes

from riverbus import limits
from riverbus.commands.http_streams import StreamProducer, StreamWrite, media_type, stream_entry
from riverbus.messages import SEQ_MAX, MessageId
from riverbus.messages.http_streams import JSON, NO_MARK, NOW, OLDEST, AtEntry, Last, Start, StreamFacts
from riverbus.messages.pusher import App, BadRequest
from riverbus.messages.refusals import Cause
from riverbus.wire.content import unread_charset, unread_coding
from riverbus.wire.redis.parsing import RESERVED_PREFIX
from riverbus.wire.streams import json_mode
from riverbus.wire.writer_fields import NUMBER_MAX

Headers = Mapping[bytes, bytes]
OFFSET = "%016x_%016x"  # the format of an id: offsets must sort as text
_MARKED_OFFSET = OFFSET + "_%016x"
# Behind the id of a closed stream's last event. An `EventSource` that comes back with it has seen the end.
ENDED = ".end"
OCTETS = b"application/octet-stream"
_PLAIN_NAME = re.compile(r"[\w~:-][\w~:.-]*(?:/[\w~:-][\w~:.-]*)*", re.ASCII)  # most names need no other check
_CONTROL = re.compile("[\x00-\x1f\x7f-\x9f]")
_OFFSET = re.compile("([0-9a-f]{16})_([0-9a-f]{16})(?:_([0-9a-f]{16}))?")
_LAST = re.compile("last:([0-9]{1,18})")
_ENTRY = re.compile("(from:)?([0-9]{1,20})-([0-9]{1,20})")
_STARTS = "-1, now, last:COUNT, an id of XADD such as 1766500000000-0, from:ID"
_PRINTABLE = re.compile(b"[ -~]{1,%d}" % limits.STREAM_HEADER_BYTES_MAX)
_MEDIA_TYPE = re.compile(rb"[\w!#$%&'*+.^`|~-]+/[\w!#$%&'*+.^`|~-]+")
_TTL = re.compile(rb"0|[1-9][0-9]{0,15}")
_DATE = re.compile(rb"(\d{4})-(\d\d)-(\d\d)[Tt ](\d\d):(\d\d):(\d\d)(?:\.(\d+))?(?:[Zz]|([+-])(\d\d):([0-5]\d))")
_CURSOR = re.compile("[0-9]{1,18}")
_PARAMETERS = frozenset(("offset", "live", "cursor", "token", "keepalive"))
PRODUCER_HEADERS = (b"producer-id", b"producer-epoch", b"producer-seq")
_FORK = frozenset((b"stream-forked-from", b"stream-fork-offset", b"stream-fork-sub-offset"))
_FOR_APPENDS = frozenset((b"stream-seq", b"stream-closed", *PRODUCER_HEADERS))
_LAST_MS = 253_402_300_799_999  # of the year 9999


class Reading(NamedTuple):
    live: Literal["", "long-poll", "sse"]
    after: Start
    cursor: int  # the client's, or -1
    mark: int = NO_MARK  # of the offset


def read_name(app: App, escaped: str) -> tuple[str, bytes]:
    """A stream's name and key, from its part of the path."""
    name, size = escaped, len(escaped)
    if _PLAIN_NAME.fullmatch(escaped) is None:
        try:
            name = (data := unquote_to_bytes(escaped)).decode()
        except UnicodeDecodeError:
            raise BadRequest(Cause.STREAM_NAME_INVALID(rule="be UTF-8")) from None
        size = len(data)
        if _CONTROL.search(name):
            raise BadRequest(Cause.STREAM_NAME_INVALID(rule="have no control characters"))
        if not {"", ".", ".."}.isdisjoint(name.split("/")):
            raise BadRequest(
                Cause.STREAM_NAME_INVALID(rule="not be empty, or have a segment that is empty, `.` or `..`")
            )
    if size > limits.STREAM_NAME_BYTES_MAX:
        raise BadRequest(
            Cause.STREAM_NAME_INVALID(rule=f"have at most {limits.STREAM_NAME_BYTES_MAX} bytes, got {size}")
        )
    if name[:4] == "__ds" and name[4:5] in ("", "/"):
        raise BadRequest(Cause.STREAM_SUBSCRIPTIONS_UNSUPPORTED())
    key = app.stream_prefix + name.encode()
    if key.startswith(RESERVED_PREFIX):
        raise BadRequest(
            Cause.STREAM_NAME_INVALID(rule=f"not be one of the bus's own keys, {RESERVED_PREFIX.decode()}...")
        )
    return name, key


def read_query(query: str) -> dict[str, str]:
    """The parameters that the protocol knows. Others are ignored."""
    found: dict[str, str] = {}
    for pair in query.split("&"):
        name, _, value = pair.partition("=")
        if name in _PARAMETERS:
            if name in found:
                raise BadRequest(Cause.STREAM_QUERY_INVALID(name=name, rule="in the query once, got it twice"))
            found[name] = unquote(value)
    return found


def read_reading(query: Mapping[str, str], last_event_id: str) -> Reading:
    """An `EventSource` comes back with its first URL, so its `Last-Event-ID` overrides the offset."""
    live, offset, cursor = query.get("live", ""), query.get("offset"), query.get("cursor")
    if live not in ("", "long-poll", "sse"):
        raise BadRequest(Cause.STREAM_QUERY_INVALID(name="live", rule="long-poll or sse"))
    if cursor and _CURSOR.fullmatch(cursor) is None:
        raise BadRequest(Cause.STREAM_QUERY_INVALID(name="cursor", rule="a number that an earlier response gave"))
    if live == "sse" and last_event_id:
        after, mark = read_offset(last_event_id, "Last-Event-ID")
    elif offset is not None:
        after, mark = read_offset(offset.removesuffix(ENDED), "offset")
    elif live:
        raise BadRequest(
            Cause.STREAM_QUERY_INVALID(name="offset", rule="given in a live read: -1 is the beginning, and now the end")
        )
    else:
        after, mark = OLDEST, NO_MARK
    return Reading(live, after, int(cursor or -1), mark)  # type: ignore[arg-type]


def read_offset(text: str, source: str) -> tuple[Start, int]:
    """Returns an offset's position and its mark."""
    if found := _OFFSET.fullmatch(text):
        return MessageId(int(found[1], 16), int(found[2], 16)), int(found[3], 16) if found[3] else NO_MARK
    if found := _LAST.fullmatch(text):
        return Last(int(found[1])), NO_MARK
    if found := _ENTRY.fullmatch(text):
        id_ = MessageId(int(found[2]), int(found[3]))
        if max(id_) <= SEQ_MAX:
            return AtEntry(id_, is_included=bool(found[1])), NO_MARK
    if text not in ("-1", "now"):
        raise BadRequest(
            Cause.STREAM_QUERY_INVALID(name=source, rule=f"{_STARTS}, or an offset that an earlier response gave")
        )
    return NOW if text == "now" else OLDEST, NO_MARK


def offset_text(id_: MessageId, mark: int) -> str:
    return OFFSET % id_ if mark == NO_MARK else _MARKED_OFFSET % (*id_, mark)


def offset_in(stream: StreamFacts, id_: MessageId) -> str:
    """Returns the text that this stream gives as the offset of an id."""
    return OFFSET % id_ if stream.marking is None else offset_text(id_, stream.marking.mark_at(id_))


# --- writes -----------------------------------------------------------------------------------------------------------


def read_create(app: App, key: bytes, headers: Headers, body: bytes) -> StreamWrite:
    """PUT."""
    if not _FORK.isdisjoint(headers):
        raise BadRequest(Cause.STREAM_FORKS_UNSUPPORTED())
    content_type = _content_type(headers.get(b"content-type") or OCTETS)
    _check_encoding(headers, content_type, body)
    ttl, date = headers.get(b"stream-ttl"), headers.get(b"stream-expires-at")
    if ttl is not None and date is not None:
        raise BadRequest(Cause.STREAM_EXPIRY_TWICE())
    is_default = ttl is None and date is None and app.stream_ttl_s is not None
    return StreamWrite(
        key,
        "create",
        _entries(content_type, body) if body else (),
        content_type,
        _closes(headers),
        app.stream_bytes_max,
        ttl_s=app.stream_ttl_s if is_default else None if ttl is None else _ttl_s(ttl),
        expire_ms=None if date is None else _date_ms(date),
        is_default_ttl=is_default,
    )


def read_append(app: App, key: bytes, headers: Headers, body: bytes) -> StreamWrite:
    """POST."""
    closes, seq, producer = False, None, None
    if not _FOR_APPENDS.isdisjoint(headers):
        closes, seq, producer = _closes(headers), headers.get(b"stream-seq"), _producer(headers)
        seq = None if seq is None else _printable(seq, "Stream-Seq")
    if not body:
        if not closes:
            raise BadRequest(Cause.APPEND_INCOMPLETE(missing="a body, or Stream-Closed: true"))
        return StreamWrite(key, "append", (), b"", True, 0, seq, producer)
    if (content_type := headers.get(b"content-type")) != JSON:
        if not content_type:
            raise BadRequest(Cause.APPEND_INCOMPLETE(missing="the stream's Content-Type"))
        _content_type(content_type)
    if b"content-encoding" in headers or b";" in content_type:
        _check_encoding(headers, content_type, body)
    if not (entries := _entries(content_type, body)):
        raise BadRequest(Cause.APPEND_INCOMPLETE(missing="a message, and this array is empty"))
    return StreamWrite(key, "append", entries, content_type, closes, app.stream_bytes_max, seq, producer)


def read_json_entries(headers: Headers, body: bytes) -> tuple[bytes, ...]:
    """Returns the messages of a body that can only be JSON."""
    _check_encoding(headers, JSON, body)
    return _entries(JSON, body)


def _check_encoding(headers: Headers, content_type: bytes, body: bytes) -> None:
    """Refuses a compressed body, and text in a charset other than that of server-sent events, which is UTF-8."""
    if body and (reason := unread_coding(headers)):
        raise BadRequest(Cause.BODY_ENCODING_UNSUPPORTED(problem=reason))
    if media_type(content_type).startswith(b"text/") and (reason := unread_charset(content_type, body)):
        raise BadRequest(Cause.BODY_ENCODING_UNSUPPORTED(problem=reason))


def _entries(content_type: bytes, body: bytes) -> tuple[bytes, ...]:
    if content_type != JSON and media_type(content_type) != JSON:
        return (stream_entry(body),)
    try:
        messages = json_mode.split(body)
    except json_mode.INVALID as error:
        if reason := unread_charset(content_type, body):
            raise BadRequest(Cause.BODY_ENCODING_UNSUPPORTED(problem=reason)) from None
        raise BadRequest(Cause.APPEND_NOT_JSON(problem=error)) from None
    if len(messages) > limits.STREAM_MESSAGES_MAX:
        raise BadRequest(Cause.APPEND_TOO_LONG(most=limits.STREAM_MESSAGES_MAX, got=len(messages)))
    return tuple(map(stream_entry, messages))


def _bad_header(name: str, rule: str, value: bytes) -> BadRequest:
    return BadRequest(Cause.HEADER_INVALID(name=name, rule=rule, got=value.decode("latin-1")))


def _closes(headers: Headers) -> bool:
    """Any other value counts as none (section 4.1)."""
    return headers.get(b"stream-closed", b"").lower() == b"true"


def _content_type(value: bytes) -> bytes:
    if _MEDIA_TYPE.fullmatch(media_type(_printable(value, "Content-Type"))) is None:
        raise _bad_header("Content-Type", "be a type and a subtype, such as application/json", value)
    return value


def _printable(value: bytes, name: str) -> bytes:
    if _PRINTABLE.fullmatch(value) is None:
        raise _bad_header(name, f"have 1 to {limits.STREAM_HEADER_BYTES_MAX} printable ASCII characters", value)
    return value


def _producer(headers: Headers) -> StreamProducer | None:
    id_, epoch, seq = map(headers.get, PRODUCER_HEADERS)
    if id_ is None and epoch is None and seq is None:
        return None
    if id_ is None or epoch is None or seq is None:
        raise BadRequest(Cause.PRODUCER_INCOMPLETE())
    return StreamProducer(
        _printable(id_, "Producer-Id"), _number(epoch, "Producer-Epoch"), _number(seq, "Producer-Seq")
    )


def _number(value: bytes, name: str) -> int:
    if not (value.isdigit() and len(value) <= 16 and (number := int(value)) <= NUMBER_MAX):
        raise _bad_header(name, f"be a whole number from 0 to {NUMBER_MAX}", value)
    return number


def _ttl_s(value: bytes) -> int:
    if _TTL.fullmatch(value) is None or int(value) > limits.STREAM_TTL_S_MAX:
        raise _bad_header("Stream-TTL", f"be 0 to {limits.STREAM_TTL_S_MAX} seconds, in plain digits", value)
    return int(value)


def _date_ms(value: bytes) -> int:
    """RFC 3339. A leap second counts as the next one."""
    if found := _DATE.fullmatch(value):
        year, month, day, hour, minute, second = parts = tuple(map(int, found.groups()[:6]))
        fraction, sign, hours, minutes = found.groups(b"0")[6:]
        is_day = year > 0 and 1 <= month <= 12 and 1 <= day <= monthrange(year, month)[1]
        if is_day and hour < 24 and minute < 60 and second <= 60 and int(hours) < 24:
            zone_s = (int(hours) * 3600 + int(minutes) * 60) * (-1 if sign == b"-" else 1)
            if 0 <= (ms := (timegm(parts) - zone_s) * 1000 + int(fraction[:3].ljust(3, b"0"))) <= _LAST_MS:
                return ms
    raise _bad_header("Stream-Expires-At", "be a time from 1970 to 9999, such as 2030-01-31T12:00:00Z", value)
