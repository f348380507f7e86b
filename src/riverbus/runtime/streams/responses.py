"""The statuses and headers of the Durable Streams protocol (its section 5).

A writer chooses a stream's content type, and a browser would run HTML, SVG or JavaScript from this origin. So every
response forbids sniffing, scripts and embedding, and data is only ever a download.
"""

from __future__ import annotations

from datetime import UTC, datetime
from hashlib import blake2b

from riverbus._native import Request
from riverbus.commands import WRITER_REFUSALS, StreamVerdict, StreamWrite, StreamWritten
from riverbus.core.streams.writing import Change
from riverbus.limits import STREAM_PRODUCERS_MAX
from riverbus.messages import BusError, DiskFull, OutcomeUnknown, OutOfMemory
from riverbus.messages.http_streams import StreamFacts, StreamPage
from riverbus.messages.pusher import BadRequest
from riverbus.messages.refusals import Cause
from riverbus.runtime.pusher.responses import EVENT_STREAM, Response
from riverbus.wire.streams.pages import body_of, format_of
from riverbus.wire.streams.requests import offset_in, offset_text

METHODS = ("GET", "HEAD", "PUT", "POST", "DELETE")
_GUARDS = (
    "x-content-type-options: nosniff",
    "content-security-policy: sandbox",
    "cross-origin-resource-policy: same-origin",
    "cache-control: no-cache, no-store, no-transform",  # a proxy that compresses would hold events back
)
_EXPOSED = (
    "access-control-expose-headers: etag, location, stream-next-offset, stream-up-to-date, stream-closed, "
    "stream-cursor, stream-ttl, stream-expires-at, stream-sse-data-encoding, producer-epoch, producer-seq, "
    "producer-expected-seq, producer-received-seq, stream-attempt, stream-end"
)
_NEXT = "stream-next-offset: "
_CLOSED, _UP_TO_DATE = "stream-closed: true", "stream-up-to-date: true"
_LAST_DATE_S = 253_402_300_799  # PEXPIREAT may set a later one
_OTHER_TYPE = Cause.STREAM_KEY_TAKEN()
_UNREADABLE = {
    "other": _OTHER_TYPE,
    "gone": Cause.OFFSET_GONE(),
}
_REFUSED = {
    StreamVerdict.OTHER_TYPE: _OTHER_TYPE,
    StreamVerdict.OTHER_CONFIGURATION: Cause.STREAM_EXISTS(),
    StreamVerdict.CLOSED: Cause.STREAM_CLOSED(),
    StreamVerdict.OTHER_CONTENT_TYPE: Cause.STREAM_TYPE_DIFFERS(),
    StreamVerdict.STALE_EPOCH: Cause.PRODUCER_FENCED(),
    StreamVerdict.EPOCH_NOT_AT_ZERO: Cause.PRODUCER_START_INVALID(),
    StreamVerdict.SEQUENCE_GAP: Cause.PRODUCER_SEQ_GAP(),
    StreamVerdict.STALE_SEQ: Cause.STREAM_SEQ_STALE(),
    StreamVerdict.TOO_LARGE: Cause.STREAM_TOO_LARGE(),
    StreamVerdict.TOO_MANY_PRODUCERS: Cause.PRODUCERS_TOO_MANY(most=STREAM_PRODUCERS_MAX),
    **{verdict: Cause.WRITER_OVER_LIMIT(problem=reason) for verdict, reason in WRITER_REFUSALS.items()},
    StreamVerdict.STEP_EXISTS: Cause.WRITER_STEP_EXISTS(problem=WRITER_REFUSALS[StreamVerdict.STEP_EXISTS]),
}
_DONE = StreamVerdict.DONE  # an enum lookup takes as long as a call


class StreamResponse(Response):
    """A response with the headers that all routes of streams send. Its `content_type` may be empty."""

    def lines(self, request: Request) -> tuple[str, ...]:
        lines = Response.lines(self, request)[0 if self.content_type else 1 :] + _GUARDS
        return (*lines, _EXPOSED) if b"origin" in request.headers else lines


refused = StreamResponse.refused


def failure(error: Exception) -> Response:
    if isinstance(error, OutcomeUnknown | TimeoutError):
        return refused(Cause.STREAM_OUTCOME_UNKNOWN())
    if isinstance(error, BadRequest):
        reason = error.reason
    elif isinstance(error, OutOfMemory | DiskFull):
        reason = Cause.STORAGE_FULL(problem=error)
    else:
        assert isinstance(error, BusError)
        reason = Cause.NOT_DONE(problem=error)
    status = reason.cause.status
    if status == 401:
        return refused(reason, "www-authenticate: Bearer")
    return refused(reason, "retry-after: 1") if status in (429, 503) else refused(reason)


def _absent(key: bytes) -> Response:
    """Names the key, because an XADD may have left out the prefix. The client has a right to this one key only."""
    return refused(Cause.STREAM_NOT_FOUND(key=key.decode(errors="replace")))


# --- writes -----------------------------------------------------------------------------------------------------------


def refusal(verdict: StreamVerdict) -> Response:
    return refused(_REFUSED[verdict])


def of_write(command: Change, written: StreamWritten) -> Response:
    """Returns the response to a write or a deletion of a stream. The caller adds `Location`."""
    verdict, is_closed, tail, epoch, seq, mark, _ = written
    if verdict is not _DONE and verdict is StreamVerdict.ABSENT:
        return _absent(command.key)
    position = _NEXT + offset_text(tail, mark)
    headers = (position, _CLOSED) if is_closed else (position,)
    if type(command) is not StreamWrite:
        return StreamResponse(204, b"", "") if verdict is _DONE else refusal(verdict)
    if verdict is not _DONE and verdict in _REFUSED:
        return refused(_REFUSED[verdict], *_details(command, written, headers))
    if command.verb == "create":
        status = 201 if verdict is StreamVerdict.CREATED else 200
        return StreamResponse(status, b"", command.content_type.decode(), headers)
    if command.producer is None:
        return StreamResponse(204, b"", "", headers)
    status = 200 if verdict is _DONE and command.bodies else 204
    return StreamResponse(status, b"", "", (*headers, f"producer-epoch: {epoch}", f"producer-seq: {seq}"))


def _details(command: StreamWrite, written: StreamWritten, position: tuple[str, ...]) -> tuple[str, ...]:
    """Returns the headers of a refusal.

    The official JavaScript producer takes every 409 for a gap, and a missing Producer-Expected-Seq for 0. It would
    repeat an append to a closed stream for ever. It stops if the number that it sent is the expected one.
    """
    verdict, producer = written.verdict, command.producer
    if verdict is StreamVerdict.STALE_EPOCH:
        return (f"producer-epoch: {written.epoch}",)
    headers = position if verdict is StreamVerdict.CLOSED else ()
    status = _REFUSED[verdict].cause.status
    if producer is None or status != 409:
        return headers
    expected = written.seq if verdict is StreamVerdict.SEQUENCE_GAP else producer.seq
    return *headers, f"producer-expected-seq: {expected}", f"producer-received-seq: {producer.seq}"


# --- reads ------------------------------------------------------------------------------------------------------------


def _unreadable(key: bytes, page: StreamPage) -> Response:
    return _absent(key) if page.status == "absent" else refused(_UNREADABLE[page.status], *_of_writer(page.facts))


def _of_writer(facts: StreamFacts | None) -> list[str]:
    """Returns the headers that say which attempt has written a stream, and how that has ended."""
    headers = []
    if facts is not None and facts.attempt:
        headers.append(f"stream-attempt: {facts.attempt}")
    if facts is not None and facts.end:
        headers.append(f"stream-end: {facts.end}")
    return headers


def of_head(key: bytes, page: StreamPage) -> Response:
    if (facts := page.facts) is None:
        return _unreadable(key, page)
    headers = [_NEXT + offset_in(facts, facts.tail), *_of_writer(facts)]
    if facts.is_closed:
        headers.append(_CLOSED)
    if facts.ttl_s is not None:
        headers.append(f"stream-ttl: {facts.ttl_s}")
    elif facts.expire_ms is not None:
        seconds, ms = divmod(facts.expire_ms, 1000)
        headers.append(f"stream-expires-at: {datetime.fromtimestamp(min(seconds, _LAST_DATE_S), UTC):%FT%T}.{ms:03}Z")
    return StreamResponse(200, b"", facts.content_type.decode(), tuple(headers))


def of_page(key: bytes, page: StreamPage, cursor: int | None, has_tag: bool) -> Response:
    """Returns the response to a read of a stream.

    A long poll has a cursor. If there is an ETag, it is the first header.
    """
    if (facts := page.facts) is None or page.status != "found":
        return _unreadable(key, page)
    is_at_tail = page.cursor == facts.tail
    headers = [_NEXT + offset_in(facts, page.cursor), *_of_writer(facts)]
    if is_at_tail:
        headers += (_UP_TO_DATE, _CLOSED) if facts.is_closed else (_UP_TO_DATE,)
    polled = () if cursor is None else (f"stream-cursor: {cursor}",)
    if polled and is_at_tail and not page.runs:
        return StreamResponse(204, b"", "", (*headers, *polled))
    body = body_of(page)
    if has_tag:
        digest = blake2b("\n".join([*headers, ""]).encode() + facts.content_type + b"\n", digest_size=12)
        digest.update(body)
        headers.insert(0, f'etag: "{digest.hexdigest()}"')
    headers.append("content-disposition: attachment")
    return StreamResponse(200, body, facts.content_type.decode(), (*headers, *polled))


def unless_known(response: Response, if_none_match: str) -> Response:
    """Returns the response, or 304 if If-None-Match has its ETag. A proxy that compresses makes the tag weak."""
    name, _, tag = response.headers[0].partition(": ") if response.headers else ("", "", "")
    known = [each.strip().removeprefix("W/") for each in if_none_match.split(",")]
    return StreamResponse(304, b"", "", response.headers) if name == "etag" and {tag, "*"} & {*known} else response


def of_events(facts: StreamFacts | None) -> Response:
    """Returns the status and the headers with which a stream's server-sent events begin."""
    is_binary = facts is not None and format_of(facts.content_type) == "binary"
    encoding = ("stream-sse-data-encoding: base64",) if is_binary else ()
    return StreamResponse(200, b"", EVENT_STREAM, ("x-accel-buffering: no", *encoding, *_of_writer(facts)))
