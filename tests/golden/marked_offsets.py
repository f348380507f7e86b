"""Streams with marked offsets in `story.py`. Stored sets were made of this: never change it."""

from __future__ import annotations

from riverbus.commands import Del, StreamWrite, XAdd, XGroupCreate, stream_entry
from riverbus.messages import MessageId

REUSED, AHEAD = b"marked:reused", b"marked:ahead"
_BODY = stream_entry(b"1")

MARKED_OFFSET_ENTRIES = (
    XAdd(REUSED, _BODY, MessageId(1, 1)),
    Del((REUSED,)),
    XAdd(REUSED, _BODY, MessageId(1, 1)),
    XAdd(AHEAD, _BODY, MessageId(2**60, 0)),
    XGroupCreate(AHEAD, b"g", None),
    StreamWrite(AHEAD, "append", (_BODY,), b"application/json"),
)
