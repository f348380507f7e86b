"""DUMP and RESTORE in `story.py`. The parts are written out, so a changed tag or order of fields changes the state."""

from __future__ import annotations

from msgspec.msgpack import encode

from riverbus import commands as c
from riverbus.commands.fields import encode_fields
from tests.golden import level_12

_BODY = encode_fields([b"field", b"\xff"])
_ENTRIES = [(0, (1, 2), _BODY), (0, (3, 4), _BODY), (1, 2, (9, 0), (5, 6), 7)]
_GROUPS = [
    (2, b"estimated", (9, 0), None),
    (2, b"group", (3, 4), 2),
    (3, (1, 2), 1000, 3),
    (3, (3, 4), 0, 1),
    (4, b"idle", 2000, None),
    (4, b"ann", 3000, 1000),
    (5, (1, 2)),
    (6, (3, 4)),
]
_WINDOW = [(7, 60, 5), (8, b"producer", b"once", (3, 4)), (9, 2, 1)]
_PARTS = {
    "string": [[b"\xff"]],
    "list": [[b"a", b""], [b"a"]],
    "set": [[b"2"], [b"1"]],
    "hash": [[(b"f", b"v")]],
    "zset": [[(b"a", 1.5), (b"b", float("-inf"))]],
}
_TERMS = c.RestoreTerms(86_400_000, False, True, 7, None)
_VALUES = [
    c.RestoreValue(b"restored " + kind.encode(), kind, tuple(map(encode, parts)), _TERMS)
    for kind, parts in _PARTS.items()
]
_STREAM_PARTS = tuple(map(encode, (_ENTRIES, _GROUPS, _WINDOW)))
_STREAMS = [
    c.RestoreStream(level_12.key_of(place, b"restored"), _STREAM_PARTS, c.RestoreTerms(2**50, True, False, None, 9))
    for place in (b"memory", b"disk")
]
KEY_DUMP_ENTRIES = (*_VALUES, *_STREAMS, c.Transaction((), (_VALUES[0], _STREAMS[0], c.DumpKey(_STREAMS[1].key))))
