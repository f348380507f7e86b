"""Streams over HTTP in `story.py`. Stored sets were made of this: never change it."""

from __future__ import annotations

from riverbus.commands import BusClose, StreamDelete, StreamProducer, StreamWrite, XGroupCreate, stream_entry

OPEN, CLOSED, GROUPED, DELETED = b"http:open", b"http:closed", b"http:grouped", b"http:deleted"
TEXT = b"text/plain"
PRODUCER = StreamProducer(b"writer", 3, 0)
_BODIES = stream_entry(b"one"), stream_entry(b"two")

HTTP_STREAM_ENTRIES = (
    StreamWrite(OPEN, "create", _BODIES[:1], TEXT, ttl_s=86_400, is_default_ttl=True),
    StreamWrite(OPEN, "append", _BODIES[1:], TEXT, False, 1000, b"0007", PRODUCER),
    StreamWrite(OPEN, "append", _BODIES[1:], TEXT, False, 1000, b"0007", PRODUCER),
    StreamWrite(OPEN, "renew"),
    StreamWrite(CLOSED, "create", (), TEXT, expire_ms=4_000_000_000_000),
    StreamWrite(CLOSED, "append", _BODIES, TEXT, True, producer=PRODUCER),
    StreamWrite(GROUPED, "create", _BODIES, TEXT),
    XGroupCreate(GROUPED, b"g", None),
    BusClose(GROUPED),
    StreamWrite(DELETED, "create", _BODIES, TEXT, True),
    StreamDelete(DELETED),
)
