"""Random commands on hashes, sets, sorted sets and lists, among the generic ones of random_commands.py.

Both servers must stay in the same state. So SPOP takes all or nothing, unless its key is deleted next. Ranges by member
have a key of their own with equal scores, because Redis does not define them otherwise.
"""

from __future__ import annotations

import re

from tests.clients.random_commands import GENERIC, KEYS, SCANS, Generator, Words

HASH, SET, SORTED_SET, LIST, OTHER_LIST = KEYS[:5]
SAME_SCORES, POPPED, OTHER_SET, COMBINED = b"{k}lex", b"{k}popped", b"{k}set", b"{k}combined"
I64_MAX, I64_MIN = b"9223372036854775807", b"-9223372036854775808"
ELEMENTS = [b"a", b"b", b"c", b"d", b"ab", b"", b"1", b"-7", b"007", b"\xff\x00\r\n", b"long" * 30]
SCORES = b"0 1 1 2 3 -1 2.5 0.1 -1e3 1700000000.1234567 1e-7 1e19 inf +inf -inf 4611686018427387904".split()
ODD_SCORES = [*b"nan x 1e999 1e-999 5e-324 0x1p4 0x.8 1_0 .5 5. +1 1e Infinity (1".split(), b"", b" 1", b"1 "]
SCRIPTS = [
    b"return redis.call(unpack(ARGV))",
    b"return redis.pcall(unpack(ARGV))",
    b"redis.setresp(3) return redis.call(unpack(ARGV))",
]
_WORDS = b"0 1 -1 x NX XX GT CH INCR REV BYSCORE LIMIT WITHSCORES WITHVALUES COUNT RANK LEFT ( 1.5".split()


class CollectionGenerator(Generator):
    def words(self) -> Words:
        words = self._random.choices(*zip(*_MAKERS.items(), strict=True))[0](self)
        if self.chance(0.1):
            self._damage(words)
        is_for_scripts = words[0] not in SCANS and (self.is_7_2 or not words[0].startswith(b"B"))
        if is_for_scripts and self.chance(0.12):
            return [b"EVAL", self.pick(*SCRIPTS), b"0", *words]
        return words

    def commands(self) -> list[Words]:
        if self.chance(0.01):
            pop = [b"SPOP", POPPED, *self.maybe(0.7, self.number())]
            return [[b"SADD", POPPED, *self.elements()], pop, [b"SCARD", POPPED], [b"DEL", POPPED]]
        if self.chance(0.08):
            return [self._random.choices(GENERIC, [1, 1, 6, 10])[0](self)]
        return [self.words()]

    def shorten(self, words: Words) -> None:
        del words[1:]

    def _damage(self, words: Words) -> None:
        """The key stays, and so does whatever decides how long a command blocks or which other keys it has."""
        name = words[0]
        if name == b"SPOP" or name.startswith(b"B") or words[:2] == [b"ZADD", SAME_SCORES]:
            return
        if name.endswith((b"MPOP", b"MOVE", b"POPLPUSH")):
            words.append(self.pick(*_WORDS))
        elif re.search(rb"UNION|INTER|DIFF|STORE", name):
            words += self.maybe(name.startswith(b"Z") or name == b"SINTERCARD", self.pick(*_WORDS))
        elif self.is_7_2 or name not in (b"ZRANK", b"ZREVRANK"):
            at = self._random.randint(2, len(words))
            words[at : at + self._random.randrange(2)] = self.maybe(0.7, self.pick(*_WORDS))

    def chance(self, chance: float) -> bool:
        return self._random.random() < chance

    def one(self, *commands: Words) -> Words:
        return self._random.choice(commands)

    def mostly(self, key: bytes) -> bytes:
        return key if self.chance(0.85) else self.key()

    def element(self) -> bytes:
        return self.pick(*ELEMENTS) if self.chance(0.8) else b"e%d" % self._random.randrange(1000)

    def elements(self) -> Words:
        if self.chance(0.04):
            return [b"e%d" % self._random.randrange(1000) for _ in range(self._random.choice((20, 140, 600)))]
        return [self.element() for _ in range(self._random.choice((1, 1, 2, 5)))]

    def index(self) -> bytes:
        return self.pick(*b"0 0 0 1 2 5 130 -1 -1 -1 -2 -5 -130".split(), I64_MAX, b"-" + I64_MAX)

    def count(self) -> bytes:
        return self.pick(*b"0 1 1 2 3 150 -1 -3".split())

    def score(self) -> bytes:
        return self.pick(*(ODD_SCORES if self.chance(0.05) else SCORES))

    def score_range(self) -> Words:
        return [end if self.chance(0.4) else self.pick(b"", b"(") + self.score() for end in (b"-inf", b"+inf")]

    def member_range(self) -> Words:
        ends = self.one([b"-", b"+"], [b"-", b"+"], [b"+", b"-"])
        return [end if self.chance(0.4) else self.pick(b"[", b"(") + self.element() for end in ends]

    def limit(self) -> Words:
        return self.maybe(0.4, b"LIMIT", self.count(), self.count())

    def scan(self) -> Words:
        match = self.maybe(0.4, b"MATCH", self.pick(b"*", b"a*", b"e1?", b"[0-9]*"))
        return [b"0", *match, *self.maybe(0.7, b"COUNT", self.pick(b"0", b"30", b"1000"))]

    def side(self) -> bytes:
        return self.pick(b"LEFT", b"right")


def _hashes(g: CollectionGenerator) -> Words:
    key = g.mostly(HASH)
    if g.chance(0.25):
        return [g.pick(b"HSET", b"HMSET"), key, *(word for field in g.elements() for word in (field, g.element()))]
    return g.one(
        [b"HSETNX", key, g.element(), g.element()],
        [g.pick(b"HGET", b"HEXISTS", b"HSTRLEN"), key, g.element()],
        [b"HMGET", key, *g.elements()],
        [b"HDEL", key, *g.elements()],
        [g.pick(b"HGETALL", b"HKEYS", b"HVALS", b"HLEN"), key],
        [b"HINCRBY", key, g.pick(b"a", b"b", b"n"), g.pick(b"1", b"-3", I64_MAX, I64_MIN)],
        [b"HINCRBYFLOAT", key, g.pick(b"c", b"d", b"f"), g.pick(b"0.5", b"-2.250", b"3e2", b"nan")],
        [b"HRANDFIELD", key, *g.maybe(0.7, g.count(), *g.maybe(0.5, b"WITHVALUES"))],
        [b"HSCAN", key, *g.scan()],
    )


def _sets(g: CollectionGenerator) -> Words:
    key = g.mostly(SET)
    if g.chance(0.25):
        return [b"SADD", key, *g.elements()]
    return g.one(
        [b"SREM", key, *g.elements()],
        [b"SISMEMBER", key, g.element()],
        [b"SMISMEMBER", key, *g.elements()],
        [g.pick(b"SMEMBERS", b"SCARD"), key],
        [b"SRANDMEMBER", key, *g.maybe(0.7, g.count())],
        [b"SPOP", key, g.pick(b"0", b"-1", b"x", b"2000")],
        [b"SSCAN", key, *g.scan()],
    )


def _zadd(g: CollectionGenerator) -> Words:
    flags = [flag for flag in (b"NX", b"xx", b"GT", b"LT", b"CH", b"INCR") if g.chance(0.12)]
    first, *rest = g.elements()
    pairs = [word for member in rest for word in (g.pick(*SCORES), member)]
    return [b"ZADD", g.mostly(SORTED_SET), *flags, g.score(), first, *pairs]


def _sorted_sets(g: CollectionGenerator) -> Words:
    key, scores, ends = g.mostly(SORTED_SET), g.maybe(0.5, b"WITHSCORES"), g.score_range()
    return g.one(
        [b"ZINCRBY", key, g.score(), g.element()],
        [g.pick(b"ZREM", b"ZMSCORE"), key, *g.elements()],
        [b"ZCARD", key],
        [b"ZSCORE", key, g.element()],
        [g.pick(b"ZRANK", b"ZREVRANK"), key, g.element(), *g.maybe(0.5 * g.is_7_2, b"WITHSCORE")],
        [b"ZCOUNT", key, *ends],
        [g.pick(b"ZRANGE", b"ZREVRANGE"), key, g.index(), g.index(), *scores, *g.maybe(0.2, b"REV")],
        [*g.one([b"ZRANGEBYSCORE", key, *ends], [b"ZRANGE", key, *ends, b"BYSCORE"]), *scores, *g.limit()],
        [b"ZREVRANGEBYSCORE", key, *ends[::-1], *g.limit(), *scores],
        [b"ZRANGE", key, *ends[::-1], b"REV", *g.maybe(0.9, b"BYSCORE"), *g.limit(), *scores],
        g.one([b"ZREMRANGEBYSCORE", key, *ends], [b"ZREMRANGEBYRANK", key, g.index(), g.index()]),
        [g.pick(b"ZPOPMIN", b"ZPOPMAX"), key, *g.maybe(0.6, g.count())],
        [b"ZRANDMEMBER", key, *g.maybe(0.7, g.count(), *scores)],
        [b"ZSCAN", key, *g.scan()],
    )


def _ranges_by_member(g: CollectionGenerator) -> Words:
    key, ends = SAME_SCORES, g.member_range()
    return g.one(
        [b"ZADD", key, *(word for member in g.elements() for word in (b"5", member))],
        [g.pick(b"ZLEXCOUNT", b"ZLEXCOUNT", b"ZREMRANGEBYLEX"), key, *ends],
        [*g.one([b"ZRANGEBYLEX", key, *ends], [b"ZRANGE", key, *ends, b"BYLEX"]), *g.limit()],
        [*g.one([b"ZREVRANGEBYLEX", key, *ends[::-1]], [b"ZRANGE", key, *ends[::-1], b"BYLEX", b"REV"]), *g.limit()],
    )


def _lists(g: CollectionGenerator) -> Words:
    key = g.mostly(LIST)
    if g.chance(0.3):
        return [g.pick(b"LPUSH", b"RPUSH", b"RPUSH", b"LPUSHX", b"RPUSHX"), key, *g.elements()]
    search = [word for option in (b"RANK", b"COUNT", b"MAXLEN") for word in g.maybe(0.4, option, g.count())]
    return g.one(
        [g.pick(b"LPOP", b"RPOP"), key, *g.maybe(0.5, g.count())],
        [b"LLEN", key],
        [b"LINDEX", key, g.index()],
        [b"LRANGE", key, b"0", b"-1"],
        [g.pick(b"LRANGE", b"LTRIM"), key, g.index(), g.index()],
        [b"LSET", key, g.index()[:9], g.element()],  # 7.2 cuts a larger index to 32 bits
        [b"LREM", key, g.count(), g.element()],
        [b"LINSERT", key, g.pick(b"BEFORE", b"after"), g.element(), g.element()],
        [b"LPOS", key, g.element(), *search],
    )


def _several_keys(g: CollectionGenerator) -> Words:
    """They are of one slot, as moves and scripts need."""
    other = g.pick(*KEYS[:6])
    lists = [g.pick(LIST, OTHER_LIST) if g.chance(0.8) else other for _ in range(2)]
    sorted_sets = [g.pick(SORTED_SET, SAME_SCORES, other) for _ in range(2)]
    timeout = b"0.002" if g.chance(0.9) else g.pick(b"-1", b"x", b"")
    count = g.maybe(0.5, b"COUNT", g.count())
    return g.one(
        [b"SMOVE", *g.one([SET, other], [other, SET]), g.element()],
        g.one([b"RPOPLPUSH", *lists], [b"BRPOPLPUSH", *lists, timeout]),
        g.one([b"LMOVE", *lists, g.side(), g.side()], [b"BLMOVE", *lists, g.side(), g.side(), timeout]),
        [g.pick(b"BLPOP", b"BRPOP"), *lists, timeout],
        [g.pick(b"BZPOPMIN", b"BZPOPMAX"), *sorted_sets, timeout],
        [*g.one([b"LMPOP"], [b"BLMPOP", timeout]), b"2", *lists, g.side(), *count],
        [*g.one([b"ZMPOP"], [b"BZMPOP", timeout]), b"2", *sorted_sets, g.pick(b"MIN", b"max"), *count],
    )


def _algebra(g: CollectionGenerator) -> Words:
    """Sums have few operands, because Redis does not define their order among sources of equal length."""
    sets = [g.pick(SET, SET, OTHER_SET, OTHER_SET, *KEYS[:6]) for _ in range(g.pick(1, 2, 2, 3))]
    keys = [g.pick(SORTED_SET, SORTED_SET, SAME_SCORES, SET, OTHER_SET, COMBINED) for _ in range(g.pick(1, 2, 2))]
    operation, counted = g.pick(b"UNION", b"INTER", b"DIFF"), [b"%d" % len(keys), *keys]
    chance = 0.03 if operation == b"DIFF" else 0.4
    scoring = g.maybe(chance, b"WEIGHTS", *[g.score() for _ in keys])
    scoring += g.maybe(chance, b"AGGREGATE", g.pick(b"SUM", b"min", b"MAX"))
    limit, ends = g.maybe(0.5, b"LIMIT", g.count()), g.score_range()
    selection = g.one(
        [SORTED_SET, g.index(), g.index(), *g.maybe(0.3, b"REV")],
        [SORTED_SET, *g.one([*ends], [*ends[::-1], b"REV"]), b"BYSCORE", *g.limit()],
        [SAME_SCORES, *g.member_range(), b"BYLEX", *g.limit()],
    )
    return g.one(
        [b"SADD", OTHER_SET, *g.elements()],
        [b"S" + operation, *sets],
        [b"S%sSTORE" % operation, g.pick(OTHER_SET, COMBINED, SET, LIST), *sets],
        g.one([b"SINTERCARD", b"%d" % len(sets), *sets, *limit], [b"ZINTERCARD", *counted, *limit]),
        [b"Z" + operation, *counted, *scoring, *g.maybe(0.7, b"WITHSCORES")],
        [b"Z%sSTORE" % operation, g.pick(COMBINED, COMBINED, SORTED_SET), *counted, *scoring],
        [b"ZRANGESTORE", COMBINED, *selection],
        g.one([b"ZRANGE", COMBINED, b"0", b"-1", b"WITHSCORES"], [b"EXPIRE", COMBINED, b"9999"], [b"TTL", COMBINED]),
    )


def _wrong_types(g: CollectionGenerator) -> Words:
    """Commands of streams. DEL frees the keys that another type has taken."""
    return [g.pick(b"XLEN", b"TYPE", b"DEL", b"DEL"), g.key()]


_MAKERS = {
    _hashes: 20,
    _sets: 14,
    _zadd: 10,
    _sorted_sets: 20,
    _ranges_by_member: 6,
    _lists: 22,
    _several_keys: 6,
    _algebra: 20,
    _wrong_types: 3,
}
