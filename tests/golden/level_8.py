"""The collections in `story.py`, and what they hold afterwards. Stored sets were made of this: never change it."""

from __future__ import annotations

from math import inf

from riverbus.commands import Expire, Transaction, hashes, lists, sets, sorted_sets, stored_name
from riverbus.commands.pops import ListMove, PopFirst, PutBack
from riverbus.commands.sorted_sets import ZADD_CH, ZADD_GT, ZADD_INCR, RangeEnd

_LONG_NAME = b"long:" * 220
_MANY = tuple(b"%04d" % number for number in range(1100))  # too many for the packed form, and for one record
_WIDE = b"w" * 9000  # too large for the packed form
_LETTERS = (b"a", b"b", b"c", b"d", b"e", b"f", b"g", b"h")
_RANKS = RangeEnd(0, False), RangeEnd(-2, True)
_SCORES = RangeEnd(1.0, True), RangeEnd(4.0, True)
_NAMES = RangeEnd(b"b", False), RangeEnd(b"g", False)

_HASHES = (
    hashes.HSet(b"hash", (b"a", b"1", b"b", b"2", b"gone", b"3")),
    hashes.HSetNx(b"hash", b"\xff\x00", b""),
    hashes.HDel(b"hash", (b"gone", b"absent")),
    hashes.HIncrBy(b"hash", b"a", -7),
    hashes.HIncrByFloat(b"hash", b"b", b"0.25"),
    Expire(b"hash", 60_000, is_absolute=False),
    hashes.HSet(b"hash:large", tuple(part for name in _MANY for part in (name, name[::-1])), "hmset"),
    hashes.HSet(_LONG_NAME, (b"f", b"v" * 100)),
)
_SETS = (
    sets.SAdd(b"set", (b"a", b"b", b"c", b"d")),
    sets.SRem(b"set", (b"a", b"absent")),
    sets.SMove(b"set", b"set:moved", b"b"),
    sets.SAdd(stored_name(b"integers", 3), (b"10", b"-1", b"2")),
    sets.SAdd(b"set:large", _MANY),
    sets.SAdd(b"set:popped", _LETTERS),
    sets.SPop(b"set:popped", 3, 12345),
    sets.SAdd(b"set:popped:large", _MANY[:200]),
    sets.SPop(b"set:popped:large", None, 54321),
)
_SORTED_SETS = (
    sorted_sets.ZAdd(b"zset", tuple(zip((-inf, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, inf), _LETTERS, strict=True))),
    sorted_sets.ZAdd(b"zset", ((0.0, b"b"), (6.5, b"g")), ZADD_GT | ZADD_CH),
    sorted_sets.ZAdd(b"zset", ((0.25, b"g"),), ZADD_INCR, "zincrby"),
    sorted_sets.ZRem(b"zset", (b"f", b"absent")),
    sorted_sets.ZRemRange(b"zset", *_SCORES, "zremrangebyscore"),
    PopFirst((b"absent", b"zset"), "max", 2, command="zmpop"),
    PutBack(b"zset", (b"h", b"g"), (inf, 6.75), "max"),
    sorted_sets.ZAdd(b"zset:names", tuple((0.0, name) for name in _LETTERS)),
    sorted_sets.ZRemRange(b"zset:names", *_NAMES, "zremrangebylex"),
    sorted_sets.ZAdd(b"zset:large:1", tuple((int(name) / 4, name) for name in _MANY)),
    sorted_sets.ZRemRange(b"zset:large:1", *_RANKS, "zremrangebyrank", 3),
    sorted_sets.ZPop(b"zset:large:1", 2, "zpopmax"),
)
_LISTS = (
    lists.ListPush(b"list", _LETTERS),
    lists.ListPush(b"list", (b"e", b"z"), "lpushx"),
    lists.ListPop(b"list", 2, "rpop"),
    lists.LInsert(b"list", b"a", b"after", True),
    lists.LSet(b"list", -3, b"set"),
    lists.LRem(b"list", -1, b"e"),
    lists.LTrim(b"list", 1, -1),
    PopFirst((b"absent", b"list"), "left", 2, 500, "blmpop"),
    PutBack(b"list", (b"e", b"a"), (), "left"),
    ListMove(b"list", b"list:moved:1", "right", "left"),
    PopFirst((b"list:moved:1",), "left"),
    PutBack(b"list:moved:1", (b"f",), (), "left", 1_800_000_000_000),
    lists.ListPush(b"list:large", (*_MANY, _WIDE)),
)
_READS = (
    hashes.HGet(b"hash", b"a"),
    hashes.HMGet(b"hash", (b"a", b"absent")),
    hashes.HGetAll(b"hash", "hvals"),
    hashes.HLen(b"hash"),
    hashes.HExists(b"hash", b"a"),
    hashes.HStrLen(b"hash", b"b"),
    hashes.HRandField(b"hash", -2, True, 7),
    hashes.HScan(b"hash:large", 0, b"0*", 5),
    sets.SMembers(b"set"),
    sets.SCard(b"set"),
    sets.SIsMember(b"set", b"c"),
    sets.SMIsMember(b"set", (b"a", b"c")),
    sets.SRandMember(b"set", 2, 7),
    sets.SScan(b"set:large", 0, b"0*", 5),
    sorted_sets.ZCard(b"zset"),
    sorted_sets.ZScore(b"zset", b"g"),
    sorted_sets.ZMScore(b"zset", (b"a", b"absent")),
    sorted_sets.ZRank(b"zset", b"g", True, "zrevrank"),
    sorted_sets.ZCount(b"zset:large:1", *_SCORES, "zcount"),
    sorted_sets.ZRange(b"zset", *_RANKS, is_reversed=True),
    sorted_sets.ZRange(b"zset:large:1", *_SCORES, False, True, 2, 3, "zrangebyscore"),
    sorted_sets.ZRange(b"zset:names", *_NAMES, command="zrangebylex"),
    sorted_sets.ZRandMember(b"zset", 2, True, 7),
    sorted_sets.ZScan(b"zset:large:1", 0, b"0*", 5),
    lists.LLen(b"list"),
    lists.LIndex(b"list", -2),
    lists.LRange(b"list", 1, -2),
    lists.LPos(b"list", b"b", -1, 2, 5),
)
COLLECTION_ENTRIES = (*_HASHES, *_SETS, *_SORTED_SETS, *_LISTS, Transaction((), _READS))

HASHES = {
    b"hash": {b"a": b"-6", b"b": b"2.25", b"\xff\x00": b""},
    b"hash:large": {name: name[::-1] for name in _MANY},
    _LONG_NAME: {b"f": b"v" * 100},
}
MEMBERS = {
    b"set": [b"c", b"d"],
    b"set:moved": [b"b"],
    stored_name(b"integers", 3): [b"-1", b"10", b"2"],
    b"set:large": list(_MANY),
}
SCORES = {
    b"zset": {b"a": -inf, b"b": 1.0, b"g": 6.75, b"h": inf},
    b"zset:names": {b"a": 0.0, b"g": 0.0, b"h": 0.0},
    b"zset:large:1": {name: int(name) / 4 for name in _MANY[3:-2]},
}
LISTS = {b"list": [b"e", b"a", b"after", b"b", b"c", b"set"], b"list:moved:1": [b"f"], b"list:large": [*_MANY, _WIDE]}
