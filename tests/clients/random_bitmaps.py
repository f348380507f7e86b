"""Random commands on bits, parts of strings and HyperLogLogs. Their keys are of one slot."""

from __future__ import annotations

from tests.clients.random_collections import I64_MAX, SCRIPTS, CollectionGenerator
from tests.clients.random_commands import Words

BITMAPS, COUNTERS, LIST = [b"{k}bits%d" % at for at in range(4)], [b"{k}hll%d" % at for at in range(4)], b"{k}list"
_WORDS = b"0 1 2 -1 x #1 #-1 BIT byte GET OVERFLOW u8 u64 i65 i0 4294967296".split()


class BitmapGenerator(CollectionGenerator):
    def words(self) -> Words:
        words = self._random.choices(*zip(*_MAKERS.items(), strict=True))[0](self)
        if self.chance(0.1) and words[0] in (b"SETBIT", b"GETBIT", b"BITCOUNT", b"BITPOS", b"BITFIELD", b"BITFIELD_RO"):
            at = self._random.randint(2, len(words))
            words[at : at + self._random.randrange(2)] = self.maybe(0.7, self.pick(*_WORDS))
        if self.chance(0.1) and len(words) < 100:
            return [b"EVAL", self.pick(*SCRIPTS[1:]), b"0", *words] if words[0][:8] != b"BITFIELD" else words
        return words

    def commands(self) -> list[Words]:
        return [self.words()]

    def bitmap(self) -> bytes:
        return self.pick(*BITMAPS) if self.chance(0.97) else LIST

    def counter(self) -> bytes:
        return self.pick(*COUNTERS) if self.chance(0.95) else self.bitmap()

    def offset(self) -> bytes:
        """Some are near the end of a string's first piece, of 64 KiB."""
        return b"%d" % (self._random.randrange(100) + (8 * 65_530 if self.chance(0.02) else 0))

    def end(self) -> bytes:
        return self.pick(b"%d" % self._random.randrange(-20, 20), self.offset(), b"-1", I64_MAX, b"-" + I64_MAX)

    def access(self, verbs: Words) -> Words:
        verb, kind = self.pick(*verbs), self.pick(*b"u1 u3 u8 u13 u63 i1 i5 i8 i32 i63 i64".split())
        start = self.offset() if self.chance(0.7) else b"#%d" % self._random.randrange(9)
        value = self.pick(*b"0 1 -1 7 -8 127 128 -129 255 256 4611686018427387904 -4611686018427387905".split())
        overflow = self.maybe(0.4, b"OVERFLOW", self.pick(b"WRAP", b"sat", b"FAIL"))
        return [*overflow, verb, kind, start, *self.maybe(verb != b"GET", value)]

    def accesses(self, *verbs: bytes) -> Words:
        return [word for _ in range(self._random.randrange(4)) for word in self.access([*verbs])]

    def visitors(self) -> Words:
        count = self._random.choice((0, 1, 1, 3, 30, 300))
        return [(b"%d" % self._random.randrange(20_000)) * self._random.randint(1, 4) for _ in range(count)]


def _bits(g: BitmapGenerator) -> Words:
    key, unit = g.bitmap(), g.maybe(0.5, g.pick(b"BIT", b"byte"))
    return g.one(
        [b"SETBIT", key, g.offset(), g.pick(b"0", b"1", b"1")],
        [b"GETBIT", key, g.offset()],
        [b"BITCOUNT", key, *g.maybe(0.8, g.end(), g.end(), *unit)],
        [b"BITPOS", key, g.pick(b"0", b"1"), *g.maybe(0.8, g.end(), *g.maybe(0.7, g.end(), *unit))],
        [b"BITOP", g.pick(b"AND", b"or", b"XOR", b"NOT"), key, *[g.bitmap() for _ in range(g.pick(1, 1, 2, 3))]],
        [b"BITFIELD", key, *g.accesses(b"GET", b"SET", b"INCRBY")],
        [b"BITFIELD", key, *g.accesses(b"SET", b"INCRBY")],
        [b"BITFIELD_RO", key, *g.accesses(*[b"GET"] * 9, b"SET")],
        [b"SETRANGE", key, g.pick(b"0", b"3", b"20", b"-1", b"65534"), g.pick(b"", b"ab", b"\xff" * 9)],
    )


def _counters(g: BitmapGenerator) -> Words:
    keys = [g.counter() for _ in range(g.pick(1, 1, 2, 3))]
    return g.one([b"PFADD", keys[0], *g.visitors()], g.one([b"PFCOUNT", *keys], [b"PFMERGE", *keys]))


def _whole_keys(g: BitmapGenerator) -> Words:
    key = g.pick(*BITMAPS, *COUNTERS)
    return g.one(
        [g.pick(b"GET", b"GET", b"STRLEN", b"TTL"), key],
        g.one([b"DEL", key], [b"EXPIRE", key, b"9999"], [b"RPUSH", LIST, b"e"]),
        [g.pick(b"SET", b"APPEND"), g.pick(*BITMAPS), g.pick(b"", b"\xff\xff", b"\x00", b"12")],
    )


_MAKERS = {_bits: 12, _counters: 4, _whole_keys: 5}
