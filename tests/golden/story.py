"""One of everything that a log or a link can hold: the commands whose stored bytes `test_golden.py` reads for ever.

Add what is new at the end of ENTRIES and FRAMES, and never change what stands before: stored sets were made of it. Then
`python -m tests.golden.record NAME` stores a new set beside the old ones. Give each key a partition of its own: a
snapshot reverses the keys of a partition, and the tests compare its bytes.
"""

from __future__ import annotations

from struct import pack
from typing import NamedTuple

import msgspec

from riverbus.commands import (
    COUNTS,
    MEMBERS,
    OCCUPANCY,
    AclDelUser,
    AclSetUser,
    Append,
    BusAck,
    ChannelGroupCreate,
    CountSubscribers,
    DbSize,
    Del,
    Dismiss,
    DurableCursor,
    DurableOffset,
    DurableOpen,
    DurableSave,
    DurableTarget,
    Erase,
    Exists,
    Expire,
    FlushAll,
    FlushDatabase,
    GetDel,
    GetEx,
    GetRange,
    GetString,
    Hook,
    HooksSeen,
    HooksSent,
    Increase,
    IncreaseFloat,
    Keys,
    LevelSet,
    MarkRestore,
    MembershipSet,
    MemoryShare,
    MGet,
    Move,
    MSet,
    Object,
    Persist,
    PresenceMember,
    PresenceUpdate,
    Publish,
    PublishOnce,
    PublishRun,
    PublishRuns,
    QueueHooks,
    RandomKey,
    Rename,
    RuleDel,
    RulesCopy,
    RuleSet,
    RuleSetStreams,
    Scan,
    SetString,
    SettingsChange,
    StrLen,
    Transaction,
    Trim,
    Ttl,
    Type,
    WebClientLeft,
    WebClientOpen,
    WebClientsAt,
    WebClientsLost,
    XAck,
    XAckDel,
    XAdd,
    XAddCapped,
    XAutoClaim,
    XCfgSet,
    XClaim,
    XDel,
    XDelEx,
    XGroupCreate,
    XGroupCreateConsumer,
    XGroupDelConsumer,
    XGroupDestroy,
    XGroupSetId,
    XInfoConsumers,
    XInfoGroups,
    XInfoStream,
    XLen,
    XNack,
    XPending,
    XRange,
    XRead,
    XReadGroup,
    XSetId,
    XTrim,
    stored_name,
)
from riverbus.commands.fields import encode_fields
from riverbus.core.model.levels import Levels
from riverbus.core.model.membership import NodeFacts, founded, to_bytes
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.messages import Kind, MessageId
from riverbus.messages.peer import (
    Answer,
    Ask,
    CheckedForward,
    Health,
    Held,
    Proposed,
    RaftMessage,
    Recall,
    Recalled,
    Received,
    Rejected,
    Relay,
    SnapshotStatus,
    Stage,
    StateCopy,
    SubscriberCounts,
    WatchCounts,
)
from riverbus.wire.peers.frame_types import (
    Accepted,
    BulkChunk,
    BulkMissing,
    BulkOffer,
    BulkRequest,
    BulkStart,
    BulkTree,
    Founded,
    Frame,
    Hello,
    JoinRequest,
    Known,
    Ping,
    Pong,
    Proof,
    Refused,
    Waits,
)
from tests.golden.apps import APP_CHANGES
from tests.golden.bits_and_algebra import BITS_AND_ALGEBRA_ENTRIES
from tests.golden.forwarded_scripts import ENTRIES_OF_FORWARDED_SCRIPTS
from tests.golden.functions import FUNCTION_ENTRIES
from tests.golden.http_streams import HTTP_STREAM_ENTRIES
from tests.golden.large_writes import LARGE_WRITES
from tests.golden.level_8 import COLLECTION_ENTRIES
from tests.golden.level_9 import disk_entries
from tests.golden.level_10 import ENTRIES_OF_10
from tests.golden.level_11 import ENTRIES_OF_11
from tests.golden.level_12 import entries_of_12
from tests.golden.level_13 import FRAMES_OF_13, entries_of_13
from tests.golden.level_14 import FRAMES_OF_14, entries_of_14
from tests.golden.level_15 import ENTRIES_OF_15, FRAMES_OF_15
from tests.golden.level_16 import ENTRIES_OF_16, FRAMES_OF_16
from tests.golden.listings import LISTINGS
from tests.golden.revocations import REVOCATIONS, WITHDRAWALS

START_MS = 1_700_000_000_000  # the time of the first entry; each further one is STEP_MS later
STEP_MS = 7


class Messages(NamedTuple):
    """Messages that arrived together, as a PUBLISH, SPUBLISH or plain XADD is written."""

    channel: bytes
    kind: int
    payloads: list[bytes]


def _id(ms: int, seq: int = 0) -> MessageId:
    return MessageId(START_MS + ms, seq)


_X = encode_fields([b"field", b"value"])
_CURSOR = DurableCursor(
    b"default", b"billing", 7, 60_000, DurableTarget("pattern", b"o*"), DurableOffset(_id(1), ((b"orders", _id(2)),))
)
_MEMBERSHIP = (
    founded({1: "12" * 16, 2: "ab" * 16}, {1: "a:7100", 2: "b:7100"})
    .invite(3)
    .enter(3, "cd" * 16, NodeFacts("c:7100", "c:6380", "0.1.0", Levels(1, 1)))
    .replace(2)
    .drain(1, True)
    .pin(5, 3)
)
_RULES = Rules(default=ChannelRule(count=50, age_ms=100_000), shard_bytes_max=10_000_000)
TOO_MUCH = Transaction((), (Del((b"only",)), SetString(b"large", bytes(12_000))))
OVERTAKEN = Transaction((), (Increase(b"runs", 1), XAdd(b"raced", _X, _id(0))))
_STAMP = pack("<6Q", 122, 1700000000840, 0, 2, 8, 123)  # of `wide`, before its script
_DIGESTS = (0, 2760472423071612736)  # any result, then the id `_id(9000)`

ENTRIES: tuple[NamedTuple | Rules | list[NamedTuple], ...] = (  # a list is an entry of several operations
    _RULES,
    Messages(b"chat", int(Kind.PUBLISH), [b"one", b"", b"three"]),
    Messages(b"shared", int(Kind.SPUBLISH), [b"\xff\x00"]),
    Messages(b"plain", int(Kind.XADD), [_X, _X]),
    XAdd(b"s", _X, _id(10), trim=Trim(maxlen=100)),
    XAdd(b"s", _X, _id(11, 5), no_mkstream=True),
    XAdd(b"s", _X, _id(12), is_seq_auto=True, trim=Trim(minid=_id(1), is_approximate=True, limit=10)),
    XAdd(b"s", _X, producer=b"p", idempotent_id=b"i"),
    XCfgSet(b"s", 300, 100),
    PublishOnce(b"chat", int(Kind.PUBLISH), b"once", b"key"),
    PublishRun(b"chat", b"producer", 1, (b"a", b"b")),
    XGroupCreate(b"s", b"g", _id(0), entries_read=0),
    XGroupCreateConsumer(b"s", b"g", b"ann"),
    XReadGroup(b"g", b"bob", (b"s",), (None,), 3),
    XClaim(b"s", b"g", b"ann", 0, (_id(10),), idle_ms=5, retry_count=3, force=True),
    XAutoClaim(b"s", b"g", b"ann", 1, _id(0), 10, just_id=True),
    XAck(b"s", b"g", (_id(10),)),
    XAckDel(b"s", b"g", "delref", (_id(11, 5),)),
    XGroupSetId(b"s", b"g", _id(11, 5), 2),
    XGroupDelConsumer(b"s", b"g", b"bob"),
    XGroupCreate(b"new", b"h", None, mkstream=True),
    XGroupDestroy(b"new", b"h"),
    XDel(b"plain", (_id(21),)),
    XDelEx(b"s", "keepref", (_id(12),)),
    XTrim(b"plain", Trim(maxlen=1)),
    XSetId(b"new", _id(1000), 5, _id(999)),
    SetString(b"k", b"v", 60_000),
    SetString(b"k", b"w", keep_ttl=True, xx=True, get=True),
    GetEx(b"k", 90_000),
    Expire(b"k", 5_000, is_absolute=False, condition="gt"),
    Persist(b"k"),
    Rename(b"k", b"l"),
    GetDel(b"l"),
    Transaction(
        ((b"k", 0),),
        (
            SetString(b"k", b"in a transaction"),
            Publish(b"chat", int(Kind.PUBLISH), [b"in a transaction"]),
            XRange(b"s", _id(0), _id(5000), 2, reverse=True),
            XLen(b"s"),
            XRead((b"s",), (_id(0),), 1, None),
            XInfoStream(b"s", full=True, limit=2),
            XPending(b"s", b"g"),
            XInfoGroups(b"s"),
            XInfoConsumers(b"s", b"g"),
            Exists((b"s", b"k")),
            Type(b"s"),
            Keys(b"*"),
            Scan(0, b"*", 5, b"stream"),
            RandomKey(3),
            DbSize(),
            Object("encoding", b"k"),
            Ttl(b"k", in_seconds=True),
            GetString(b"k"),
            StrLen(b"k"),
        ),
    ),
    Del((b"new", b"absent")),
    AclSetUser(b"ann", (b"on", b"#" + b"0a" * 32, b"~orders:*", b"&orders:*", b"+@read")),
    AclDelUser((b"nobody",)),
    DurableOpen(
        b"default", b"billing", 7, 60_000, (DurableTarget("channel", b"chat"), DurableTarget("pattern", b"o*"))
    ),
    DurableSave((_CURSOR,)),
    RuleSet(b"orders*", 10, 60_000, 10_000, "memory", 5_000, 1_000),
    RuleSet(b"gone"),
    RuleDel(b"gone"),
    RulesCopy(9, b'[{"match":"copied*","count":5}]'),
    Messages(b"orders:1", int(Kind.PUBLISH), [b"%d" % number for number in range(20)]),
    MemoryShare(5_000_000),
    XNack(b"s", b"g", "fail", (_id(10),), 3, force=True),
    MembershipSet(to_bytes(msgspec.structs.replace(_MEMBERSHIP, version=1))),
    LevelSet(2),
    MarkRestore(),
    PresenceUpdate(
        2**64 - 1,
        (PresenceMember(b"1:presence-a", b"ann", b'{"user_id":"ann","user_info":1}'), PresenceMember(b"1:b", b"")),
    ),
    PresenceUpdate(2**64 - 1, (), ((b"1:b", b""),)),
    Dismiss(b"1:#server-to-user-ann"),
    PresenceUpdate(5, (PresenceMember(b"1:c", b"bob", b"{}", OCCUPANCY | MEMBERS),)),
    QueueHooks((Hook("client_event", b"1:c", b'{"event":"client-x"}'),)),
    HooksSent((1,)),
    HooksSeen(5, 1, (Hook("client_event", b"1:c", b'{"event":"client-y"}'),)),
    PresenceUpdate(5, (PresenceMember(b"1:d", b"", b"", COUNTS),)),
    CountSubscribers(((b"1:d", 3),)),
    WebClientOpen(b"1:page", b"7.1", 5, (START_MS, START_MS + 1)),
    WebClientsAt(5, 1, (START_MS + 2, START_MS + 3)),
    WebClientOpen(b"1:other", b"7.2", 5, (START_MS, START_MS)),
    WebClientLeft(b"1:page", b"7.1", (START_MS + 4, START_MS + 5), (6, 7)),
    WebClientsLost(5, (b"1:other",)),
    SetString(stored_name(b"k", 3), b"of database 3"),
    FlushDatabase(3, 2, is_whole=True),
    FlushDatabase(4),
    SettingsChange(((b"notify-keyspace-events", b"KEA"),)),
    MSet((b"n", b"t"), (b"5", b"text")),
    Increase(b"n", -7),
    Append(b"t", b" and more"),
    Transaction((), (MGet((b"n", b"t")), Erase((b"chat",), (_id(0),)))),
    Move(b"t", 5),
    Messages(b"work", int(Kind.XADD), [_X] * 120),
    Messages(b"work", int(Kind.XADD), [_X] * 60),
    XGroupCreate(b"work", b"g", None),
    BusAck(b"work", b"g", (_id(0),)),
    Transaction((), (GetRange(b"n", -1, -1),)),
    IncreaseFloat(b"n", b"0.25"),
    XAddCapped((b"capped", b"work", b"n") * 6, (_X,) * 18, (2, 7, 1) * 6, 3, 20),
    PublishRuns((b"chat", b"work", b"fresh"), b"producer", 3, ([b"c"], [b"d", b"e"], [b""])),
    PublishRuns((b"fresh", b"chat"), b"producer", 6, ([b"", b"f"], [b"g"])),
    LevelSet(5),
    MemoryShare(20_000),
    SetString(b"only", b"copy"),
    TOO_MUCH,
    Messages(b"raced", int(Kind.PUBLISH), [b"first"]),
    OVERTAKEN,
    MemoryShare(1),
    SetString(b"n", b""),
    LevelSet(6),
    SetString(b"n", b""),
    Transaction((), (SetString(b"only", b"copy"),), ignores_memory=True),
    MemoryShare(20_000),
    TOO_MUCH,
    Messages(b"raced", int(Kind.PUBLISH), [b"second"]),
    OVERTAKEN._replace(expected=_DIGESTS),
    Transaction((), (Increase(b"runs", 1), XAdd(b"raced", _X, _id(9000))), _DIGESTS),
    MemoryShare(1_000_000),
    XAdd(b"queue", _X),
    Messages(b"shared", int(Kind.PUBLISH), [b"for a group"]),
    XGroupCreate(b"shared", b"g", None, mkstream=True),
    *(Messages(name, int(Kind.PUBLISH), [b"quiet"]) for name in (b"old", b"empty", b"same:1", b"same:2")),
    Erase((b"empty",), ()),
    *(Messages(name, int(Kind.PUBLISH), [bytes(520)] * 4) for name in (b"flood:1", b"flood:2") * 3),
    MemoryShare(28_000),
    *(Messages(name, int(Kind.PUBLISH), [bytes(520)] * 4) for name in (b"flood:1", b"same:1")),
    MemoryShare(1_000_000),
    Messages(b"wide", int(Kind.XADD), [encode_fields([b"f", bytes(1500)])] * 7),
    XTrim(b"wide", Trim(4, is_approximate=True)),
    LevelSet(7),
    XTrim(b"wide", Trim(4, is_approximate=True)),
    XAdd(b"wide", _X, trim=Trim(1, is_approximate=True)),
    XGroupCreate(b"wide", b"g", _id(0)),
    XReadGroup(b"g", b"ann", (b"wide",), (None,), 1),
    Transaction((), (Increase(b"stamped", 1),), stamps=((b"stamped", bytes(32)),)),
    Transaction((), (Increase(b"stamped", 1),), stamps=((b"stamped", bytes(32)),)),  # a conflict
    Transaction((), (XAutoClaim(b"wide", b"g", b"bob", 1, _id(0), 9),), stamps=((b"wide", _STAMP),), time_ms=START_MS),
    LevelSet(8),
    MemoryShare(5_000_000),
    *COLLECTION_ENTRIES,
    XAdd(b"apart:older", _X),
    RuleSetStreams(RuleSet(b"apart:*", 10), "apart"),
    XAdd(b"apart:newer", _X),
    ChannelGroupCreate(b"apart:group", b"g", _id(0), mkstream=True),
    *(Messages(b"apart:" + name, int(Kind.PUBLISH), [b"a", b"b"]) for name in (b"older", b"newer", b"group")),
    Messages(b"channel:" * 140, int(Kind.PUBLISH), [b"to a long name"]),
    *(XAdd(b"acked", _X, _id(ms)) for ms in range(1, 5)),
    XGroupCreate(b"acked", b"g", _id(0), entries_read=99),
    XReadGroup(b"g", b"ann", (b"acked",), (None,), 3),
    XAck(b"acked", b"g", (_id(2),)),
    XTrim(b"acked", Trim(1, references="acked")),
    *(XNack(b"acked", b"g", "fail", (_id(ms),)) for ms in (1, 3, 1)),
    Transaction((), (XRead((b"acked",), ("+",), None, None),)),
    *disk_entries(Messages),
    *ENTRIES_OF_10,
    *BITS_AND_ALGEBRA_ENTRIES,
    *HTTP_STREAM_ENTRIES,
    *ENTRIES_OF_FORWARDED_SCRIPTS,
    *LARGE_WRITES,
    *REVOCATIONS,
    *APP_CHANGES,
    *ENTRIES_OF_11,
)
ENTRIES += tuple(entries_of_12(len(ENTRIES) + 1))
ENTRIES += LISTINGS
ENTRIES += FUNCTION_ENTRIES
ENTRIES += WITHDRAWALS
ENTRIES += entries_of_13(len(ENTRIES) + 1)
ENTRIES += entries_of_14(len(ENTRIES) + 1) + ENTRIES_OF_15 + ENTRIES_OF_16
LAST: tuple[NamedTuple, ...] = (FlushAll(),)  # after the snapshot, which would have nothing to hold

FRAMES: tuple[Frame, ...] = (
    Hello(1, 2, 3, 8, "ab" * 16, "cd" * 8, bytes(range(32)), "ef" * 16, (1, 2, 3), ((1, "12" * 16), (2, "ab" * 16))),
    Proof(bytes(range(32))),
    Accepted(),
    Refused(7, "it lost its disk"),
    RaftMessage(3, b"opaque"),
    Proposed(1, 9, 100, 5),
    Rejected(1, 9, "CLUSTERDOWN", "no leader"),
    Ask(4, b"question"),
    Answer(4, b"answer"),
    SnapshotStatus(2, True),
    Health(False),
    Relay(b"batch"),
    Received(1, 5, 100),
    Held(1, 5, 100),
    Recall(6),
    Recalled(6, 5, 100),
    Ping(123_456),
    Pong(123_456),
    Founded("ef" * 16, ((1, "12" * 16), (2, "ab" * 16))),
    BulkRequest(1, 100),
    BulkOffer(1_000, bytes(range(16))),
    BulkMissing("it was replaced"),
    BulkStart(500),
    BulkChunk(500, 0xFEDC_BA98_7654_3210, b"bytes"),
    Hello(3, 4, 0, 8, "ab" * 16, "cd" * 8, bytes(range(32)), "", (4,), (), 1, 2, 1, 7, b"more"),
    JoinRequest("d:7100", "d:6380", "0.1.0"),
    Known(to_bytes(_MEMBERSHIP)),
    Waits("it is not invited"),
    Health(True, Stage.SERVES, 2**64 - 1),
    Health(True, Stage.SERVES, 7, (2, 1 << 32 | 3)),
    WatchCounts(2),
    SubscriberCounts(9, 5, 1, b"\x91\x93\xa7channel\xc4\x04news\x02"),
    BulkTree(2**62 + 1, True, 3, 18, 70_000),
    CheckedForward(1, 5, 3 << 61 | 9, 100, b"batch"),
    StateCopy(1, 100),
    *FRAMES_OF_13,
    *FRAMES_OF_14,
    *FRAMES_OF_15,
    *FRAMES_OF_16,
)
