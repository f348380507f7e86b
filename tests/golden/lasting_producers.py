"""A stream with more producers than its record holds, in `story.py`. Stored sets were made of this: never change it."""

from __future__ import annotations

from riverbus.commands import StreamProducer, StreamWrite, stream_entry

CROWDED = b"http:crowded"
_TEXT = b"text/plain"


def _append(number: int, seq: int) -> StreamWrite:
    return StreamWrite(CROWDED, "append", (stream_entry(b"x"),), _TEXT, producer=StreamProducer(b"%d" % number, 2, seq))


PRODUCER_ENTRIES = (
    StreamWrite(CROWDED, "create", (), _TEXT),
    *(_append(number, 0) for number in range(65)),
    _append(0, 0),
    _append(0, 1),
)
