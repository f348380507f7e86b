"""Reads the requests of a stream's writer over HTTP: a POST with the header Stream-Writer (commands/writers.py).

They extend Durable Streams. Only messages are in the body, so a server that does not know them stores nothing wrong.
"""

from __future__ import annotations

from riverbus import limits
from riverbus.commands import StreamTake, StreamWrite, write_of_step, write_of_writer
from riverbus.messages.http_streams import LeaseRequest
from riverbus.messages.pusher import App, BadRequest
from riverbus.messages.refusals import Cause
from riverbus.wire import writer_fields
from riverbus.wire.streams.requests import PRODUCER_HEADERS, Headers, read_json_entries

ACTION = b"stream-writer"
_FIELD = b"writer-"


def read_request(app: App, key: bytes, headers: Headers, body: bytes) -> StreamTake | StreamWrite | LeaseRequest:
    """Returns what the request asks for. Raises BadRequest."""
    action = headers[ACTION].lower()
    try:
        if action == b"append":
            return _read_append(app, key, headers, body)
        if action not in (b"take", b"take-existing", b"step", b"renew"):
            given = action[:50].decode("latin-1")
            raise ValueError(f"Stream-Writer must be take, take-existing, append, step or renew, got {given!r}")
        if body:
            raise ValueError(f"Stream-Writer: {action.decode()} must have no body, got {len(body)} bytes")
        fields = {name[len(_FIELD) :].decode(): value for name, value in headers.items() if name.startswith(_FIELD)}
        if action == b"step":
            producer = writer_fields.read_producer(*[headers.get(name, b"") for name in PRODUCER_HEADERS])
            return write_of_step(key, producer, writer_fields.read_step(fields.get("step", b"")))
        lease = fields.get("lease-id", b"")
        if action == b"renew":
            return writer_fields.read_lease_request(lease, fields)
        writer = writer_fields.read_id(headers.get(b"producer-id", b""), "writer")
        ttl_ms = 1000 * app.stream_ttl_s if app.stream_ttl_s else limits.WRITER_TTL_MS_DEFAULT
        terms = writer_fields.read_terms(lease, fields, ttl_ms)
        again = writer_fields.read_again(fields)
        from_step = writer_fields.read_from_step(fields)
        take = StreamTake(key, writer, terms, again, must_exist=action == b"take-existing", from_step=from_step)
        return take._replace(is_default_ttl="ttl" not in fields or fields.get("keepttl", b"").lower() == b"true")
    except ValueError as error:
        raise BadRequest(Cause.WRITER_REQUEST_INVALID(problem=error)) from None


def _read_append(app: App, key: bytes, headers: Headers, body: bytes) -> StreamWrite:
    producer = writer_fields.read_producer(*[headers.get(name, b"") for name in PRODUCER_HEADERS])
    entries = read_json_entries(headers, body) if body else ()
    given_end = headers.get(b"writer-end")
    end = "" if given_end is None else writer_fields.read_end(given_end, bool(entries))
    return write_of_writer(key, producer, entries, end, app.stream_bytes_max)
