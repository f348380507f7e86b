"""Commands of `story.py` that level 11 bounds by their work. Stored sets were made of this: never change it."""

from __future__ import annotations

from riverbus.commands import Del, Transaction, XAdd, XClaim, XGroupCreate, XReadGroup
from riverbus.commands.fields import encode_fields
from riverbus.messages import ID_MIN, MessageId

_WIDE = encode_fields([b""] * 4000)
_ID = MessageId(1, 1)
MEASURED = (
    XAdd(b"wide", _WIDE, _ID),
    XAdd(b"wide", _WIDE, MessageId(1, 2)),
    XGroupCreate(b"wide", b"g", ID_MIN),
    XReadGroup(b"g", b"c", (b"wide",), (None,)),
    XReadGroup(b"g", b"c", (b"wide",) * 9, (ID_MIN,) * 9),  # each of the nine has fields for one entry
    Transaction((), (XClaim(b"wide", b"g", b"d", 0, (_ID,) * 600), Del((b"wide",)))),  # is too much work
    Del((b"wide",)),
)
