"""The entries and frames that level 15 adds to `story.py`. Never change them: its stored set was made of them."""

from __future__ import annotations

from riverbus.commands import (
    Expire,
    GetString,
    Increase,
    LevelSet,
    ListPush,
    PopFirst,
    Publish,
    PublishOnce,
    RuleChange,
    SAdd,
    SetString,
    StepClock,
    Transaction,
    WebClientAdmitted,
    WebClientLeft,
    WebClientOpen,
    XAdd,
    XDel,
    XGroupCreate,
    XReadGroup,
)
from riverbus.commands.fields import encode_fields
from riverbus.messages import ID_MIN, PUBLISH, MessageId
from riverbus.messages.peer import ReadRequest

DATE_MS = 4_000_000_000_000
BACK_MS = 3_600_000
JUMP_MS = 5  # less than the time between two entries, which therefore keep their timestamps
JUMP = StepClock(1, BACK_MS + JUMP_MS)
_JOB = encode_fields([b"job", b"1"])

_RULES = (
    RuleChange(b"15:orders*", messages=50_000),
    RuleChange(b"15:orders*", age_ms=90_000),
    RuleChange(b"15:orders.eu*", 5, 1000, 9999, "memory", 5000, 99, "shared", "disk"),
)
_APART = (
    XGroupCreate(b"15:jobs", b"workers", ID_MIN, mkstream=True),
    [XAdd(b"15:jobs", _JOB, MessageId(number, 0)) for number in range(1, 4)],
    PublishOnce(b"15:jobs", PUBLISH, b"wake", b"once"),
    PublishOnce(b"15:jobs", PUBLISH, b"wake", b"once"),
)
_IN_PIECES = (
    XDel(b"15:jobs", tuple(MessageId(number, 0) for number in range(3, 1100))),
    XReadGroup(b"workers", b"ann", (b"15:jobs",), (None,), None, None),
    XReadGroup(b"workers", b"ann", (b"15:jobs",), (ID_MIN,), None, None),
)
_CLOCKS = (
    SetString(b"15:dated", b"v", DATE_MS, is_absolute=True),
    SetString(b"15:lasting", b"v", DATE_MS),
    [SAdd(b"15:set", (b"member",)), Expire(b"15:set", DATE_MS, True), Expire(b"15:jobs", DATE_MS, True)],
    StepClock(0, -BACK_MS),
    StepClock(0, -BACK_MS),  # as by a second leader, so it does nothing
    XAdd(b"15:after", _JOB),
    JUMP,
)
_ADMITTED = b"\x94\x05\x00\x00\xc4\x08a digest"
_ADMITTED_AFTER_GAP = b"\x95\x06\x00\x00\xc4\x08digest 2\xc3"
_ADMISSIONS = (
    WebClientOpen(b"1:admitted", b"15.1", 15, (1, 1)),
    WebClientAdmitted(b"1:admitted", b"15.1", b"\x92" + _ADMITTED + _ADMITTED_AFTER_GAP),
    WebClientAdmitted(b"1:admitted", b"15.0", b"\x90"),  # of another connection, so it does nothing
    WebClientLeft(b"1:admitted", b"15.1"),
    WebClientOpen(b"1:admitted", b"15.2", 15, (1, 1)),
    WebClientOpen(b"1:admitted", b"15.3", 15, (1, 1)),
    WebClientLeft(b"1:admitted", b"15.2"),  # both attempts fail, so their socket IDs are dropped
    WebClientLeft(b"1:admitted", b"15.3"),
)
_POP = PopFirst((b"15:queue",), "left", timeout_ms=0)
_COUNT = Increase(b"15:count", 1)
_SEQUENCE = Transaction(
    (),
    (
        _COUNT,
        GetString(b"15:count"),
        ListPush(b"15:queue", (b"job",)),
        _POP,
        Publish(b"15:news", PUBLISH, [b"m"]),
        _COUNT,
        _POP,
        _COUNT,
    ),
    is_sequence=True,
)  # it stops at the second pop
FRAMES_OF_15 = (ReadRequest(1, 5, bytes(range(8)), may_use_lease=True),)
ENTRIES_OF_15 = (LevelSet(15), *_RULES, *_APART, *_IN_PIECES, *_ADMISSIONS, _SEQUENCE, *_CLOCKS)
