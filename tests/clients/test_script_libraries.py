"""Lua's libraries with random arguments: nothing crashes, and the results are those of redis-server."""

import random
from contextlib import closing
from hashlib import sha1

import hiredis
import pytest
import redis

from tests.core.lua import Lua

NUMBERS = "0 1 2 3 -1 7 8 31 32 33 127 128 255 256 -129 65536 0.5 -1.5 0.1 1e14 1e15 2^31 -2^31 2^32+5 2^53 1e300 '12'"
EXTREMES = "0/0 1/0 -1/0 2^63 -2^63 2^64 2^31-1 -2^31-1 1e-320 nil true {} cjson.null error ''"
BITWISE = ["band", "bor", "bxor", "lshift", "rshift", "arshift", "rol", "ror"]
SHOW = """local function show(...)
  local shown = {select('#', ...)}
  for i = 1, select('#', ...) do
    local it = select(i, ...)
    shown[i + 1] = type(it) == 'number' and (it ~= it and 'nan' or ('%.17g'):format(it)) or cmsgpack.pack(it)
  end
  return shown
end
"""


def quoted(data):
    return "'" + "".join(f"\\{byte:03}" for byte in data) + "'"


class Calls:
    """Each public method returns a function and its arguments, as Lua's text."""

    def __init__(self, seed):
        self.dice = random.Random(seed)

    def _joined(self, pieces, most):
        return quoted(b"".join(self.dice.choices(pieces, k=self.dice.randrange(most))))

    def _number(self):
        return self.dice.choice(NUMBERS.split())

    def _small(self):
        return str(self.dice.randint(-3, 9))

    def _text(self):
        return self._joined(
            [b"a", b"b", b"A1", b" ", b"(", b")", b'"', b"/", b"\n", b"\0", b"\x7f", b"\xe9", b"x" * 40], 6
        )

    def _value(self, depth=0):
        kind, some = self.dice.randrange(6 if depth < 3 else 4), range(self.dice.randrange(5))
        if kind == 4:
            return "{" + ", ".join(self._value(depth + 1) for _ in some) + "}"
        if kind == 5:
            keys = [self._text, self._small, lambda: self.dice.choice(["1.5", "20", "true"])]
            return "{" + ", ".join(f"[{self.dice.choice(keys)()}] = {self._value(depth + 1)}" for _ in some) + "}"
        others = ["true", "false", "nil", "cjson.null", "1/0"]
        return [self._number, self._number, self._text, lambda: self.dice.choice(others)][kind]()

    def _format(self):
        return self._joined([b" ", *b"b B h H l L T i I i1 i3 I5 i8 f d x s c c0 c3 < > ! !2 !4 !3 i33 q".split()], 5)

    def bit(self):
        name = self.dice.choice([*BITWISE, "tobit", "bnot", "bswap", "tohex"])
        count = [self._small()] if name == "tohex" else [self._number() for _ in range(self.dice.randrange(3))]
        return f"bit.{name}", self._number(), *count

    def struct_pack(self):
        values = [self.dice.choice([self._small, self._text, lambda: "2^40 + 0.5"])() for _ in range(4)]
        return "struct.pack", self._format(), *values

    def struct_unpack(self):
        data = self._joined([b"\0", b"\1", b"\2", b"abc", b"\x7f\0\0\0"], 20)
        return (
            "struct.unpack",
            self._format().replace("\\099\\048", "\\066\\099\\048"),
            data,
            str(self.dice.randrange(4)),
        )

    def struct_size(self):
        return "struct.size", self._format()

    def cmsgpack_pack(self):
        return "cmsgpack.pack", self._value(), self._value()

    def cmsgpack_unpack(self):
        marks = [0, 1, 2, 0x7F, 0x81, 0x92, 0xA1, *range(0xC0, 0xC5), *range(0xCA, 0xD4), 0xD9, 0xDA, 0xDC, 0xDE, 0xFF]
        data = self._joined([bytes([mark]) for mark in marks] + [b"\0\1"] * 20, 10)
        name = self.dice.choice(["unpack", "unpack_one", "unpack_limit"])
        return f"cmsgpack.{name}", data, str(self.dice.randrange(3)), str(self.dice.randrange(3))

    def cjson_encode(self):
        return "cjson.encode", self._value()

    def cjson_decode(self):
        pieces = rb'{ } [ ] , : " "a" "a": \ \n \u00e9 \ud83d \ude00 0 1 23 - + . e 0x inf true null'.split()
        return "cjson.decode", self._joined([b" ", b"\0", *pieces], 8)

    def string(self):
        pattern = self._joined(b"a . %a %s %W [a-z] [^a] * + - ? ( ) () ^ $ %1 %b() %f[%w] % [".split(), 6)
        name = self.dice.choice(["find", "match", "gsub", "rep"])
        rest = {"gsub": (pattern, "'<%0%1>'"), "rep": (self._small(),)}.get(name, (pattern, self._small()))
        return f"string.{name}", self._text(), *rest

    def tostring(self):
        return "tostring", f"{self._number()} * {self._number()} - {self._small()}"


KINDS = [name for name in vars(Calls) if not name.startswith("_")]


def script_of(calls):
    return SHOW + "return {" + ",\n".join(f"show(pcall({', '.join(call)}))" for call in calls) + "}"


def results_of(lua, script):
    reader = hiredis.Reader()
    reader.feed(lua.run(script, digest=sha1(script.encode()).hexdigest().encode()).data)
    return reader.gets()


@pytest.mark.needs("redis-server")
@pytest.mark.parametrize("kind", KINDS)
def test_a_library_answers_as_on_redis(redis_url, kind, is_long):
    lua, differences = Lua(), []
    with closing(redis.Redis.from_url(redis_url)) as theirs:
        for seed in range(40 if is_long else 2):
            make = getattr(Calls(seed), kind)
            calls = [make() for _ in range(200)]
            results = zip(calls, results_of(lua, script_of(calls)), theirs.eval(script_of(calls), 0), strict=True)
            differences += [result for result in results if result[1] != result[2]]
    assert not differences, "\n".join(map(str, differences[:5]))


def test_no_function_crashes_whatever_its_arguments(is_long):
    lua = Lua()
    listing = """local names = {}
        for library, fields in pairs(_G) do
          for name, it in pairs(type(fields) == 'table' and fields or {}) do
            if type(it) == 'function' then names[#names + 1] = library .. '.' .. name end
          end
        end
        return names"""
    names = [name.decode() for name in results_of(lua, listing)]
    assert {"cjson.decode", "_G.unpack", "string.gsub"} <= set(names)
    # These need a node, or take as much time or memory as a number says.
    others = {"redis.call", "redis.pcall", "redis.acl_check_cmd", "string.rep", "table.insert"}
    for seed in range(100 if is_long else 3):
        made = Calls(seed)
        calls = [getattr(made, kind)() for kind in KINDS for _ in range(30)]
        pool = [argument for call in calls for argument in call[1:]] + EXTREMES.split() * 30
        calls = [(name, *made.dice.choices(pool, k=len(rest))) for name, *rest in calls]
        calls += [(name, *made.dice.choices(pool, k=count)) for name in names for count in range(5)]
        calls = [call for call in calls if call[0] not in others]
        assert len(results_of(lua, script_of(calls))) == len(calls)
