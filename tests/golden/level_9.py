"""The history on disk in `story.py`, and what it holds afterwards. Stored sets were made of this: never change it."""

from __future__ import annotations

from riverbus.commands import (
    APART_PREFIX,
    BusAck,
    Del,
    Expire,
    LevelSet,
    Rename,
    RuleSet,
    RuleSetStorage,
    StoredShare,
    Sweep,
    Trim,
    XAdd,
    XDel,
    XGroupCreate,
    XReadGroup,
    XTrim,
)
from riverbus.commands.fields import encode_fields
from riverbus.messages import Kind, MessageId

FLUSH = Sweep()  # it does nothing, and record.py flushes after it
DAY_MS = 86_400_000
LONG = 700  # messages of `disk:long`: enough for several chunks and summary rows

STREAMS = {  # the milliseconds of their ids
    b"holes": [2, 4, 6, 8],
    b"expiring": [1],
    b"pinned": [1, 2, 3],
    b"new name": [1, 2],
    b"reused": [1],
    APART_PREFIX + b"disk:apart": [1],
}
MOVED = (b"acked", b"wide", APART_PREFIX + b"apart:newer")


def body_of(number: int) -> bytes:
    return encode_fields((b"n", b"%d" % number))


def payload_of(number: int) -> bytes:
    return b"%04d" % number * 50


def _added(key: bytes, *times: int) -> list[XAdd]:
    return [XAdd(key, body_of(ms), MessageId(ms, 0)) for ms in times]


def disk_entries(messages):
    """`messages` makes a run of publishes."""

    def published(name, numbers):
        return messages(name, int(Kind.PUBLISH), [payload_of(number) for number in numbers])

    return (
        published(b"disk:moved", range(3)),
        LevelSet(9),
        StoredShare(1_000_000, 2_000_000, True),
        StoredShare(1, 1, True),  # it has a share already
        RuleSetStorage(RuleSet(b"disk:apart", 10, DAY_MS), "apart", "disk"),
        RuleSetStorage(RuleSet(b"disk:capped", 8, DAY_MS), "", "disk"),
        RuleSetStorage(RuleSet(b"disk:*", 1000, DAY_MS), "", "disk"),
        RuleSetStorage(RuleSet(b"in memory"), "", "memory"),
        Sweep((*MOVED, b"disk:moved", b"nothing")),
        *_added(b"holes", 1, 2, 3, 4),
        *_added(b"expiring", 1),
        Expire(b"expiring", DAY_MS, False),
        *_added(b"expired", 1),
        Expire(b"expired", 1, False),
        *_added(b"pinned", 1, 2, 3),
        XGroupCreate(b"pinned", b"g", MessageId(0, 0)),
        *_added(b"old name", 1),
        *_added(b"reused", 1, 2),
        *_added(b"disk:apart", 1),
        *_added(b"in memory", 1),
        published(b"disk:long", range(LONG)),
        published(b"disk:capped", range(8)),
        FLUSH,
        *_added(b"holes", 5, 6),
        XDel(b"holes", (MessageId(3, 0),)),
        XReadGroup(b"g", b"ann", (b"pinned",), (None,), 2),
        BusAck(b"pinned", b"g", (MessageId(1, 0),)),
        Rename(b"old name", b"new name"),
        Del((b"reused",)),
        *(published(b"disk:capped", [number]) for number in (8, 9, 10)),  # the second one exceeds the slack
        FLUSH,
        *_added(b"holes", 7, 8),
        XDel(b"holes", (MessageId(5, 0), MessageId(7, 0))),
        XTrim(b"holes", Trim(4)),
        *_added(b"new name", 2),
        *_added(b"reused", 1),
        StoredShare(160_000, 2_000_000),
        Sweep((b"disk:long",), cut_ms=2**50, scanned_ms=2**50),
        StoredShare(1_000_000, 2_000_000),
        RuleSet(b"later"),  # the snapshot has the cuts of the rules before it
    )
