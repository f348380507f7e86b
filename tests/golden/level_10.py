"""Users with versions and an unfinished FLUSHDB in `story.py`. Stored sets were made of this: never change it."""

from __future__ import annotations

from riverbus.commands import (
    AclDelUser,
    AclSetUser,
    FlushDatabase,
    LevelSet,
    SetString,
    Transaction,
    Unreadable,
    XAdd,
    stored_name,
)
from riverbus.messages import MessageId
from tests.golden.level_9 import FLUSH, body_of

DATABASE = 7
DELETED = [stored_name(name, DATABASE) for name in (b"flushed stream", b"flushed string")]
SPARED = stored_name(b"written after the flush", DATABASE)
VERSIONS = {"ann": 0, "bob": 1, "cat": 3}  # ann is of an earlier level

ENTRIES_OF_10 = (
    LevelSet(10),
    AclSetUser(b"bob", (b"on", b"~*")),
    AclDelUser((b"bob",)),
    AclSetUser(b"bob", (b"on",)),
    *(AclSetUser(b"cat", (rule,)) for rule in (b"on", b"&news", b"resetchannels")),
    Unreadable("tree 0000000000000001 is damaged"),
    XAdd(DELETED[0], body_of(1), MessageId(1, 0)),
    SetString(DELETED[1], b"gone"),
    FLUSH,
    Transaction((), (FlushDatabase(DATABASE, is_whole=True), SetString(SPARED, b"kept"))),
)
