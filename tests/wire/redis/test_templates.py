"""A command that is made from a template equals what the Python parser makes, whatever came before it."""

from __future__ import annotations

import tracemalloc
from random import Random

import pytest

from riverbus.limits import CHANNEL_BYTES_MAX, MESSAGE_BYTES_MAX, MIB, REPEATS_MAX
from riverbus.wire.redis.table import ROWS, SCRIPT_PARSERS, command_of, parse, parse_in_script
from tests.kit.work import Work

COMMON = [  # each # is data
    "PUBLISH c# m#", "SPUBLISH c# m#", "BUS.PUBLISH c# m#", "XADD s# * f# v#", "XADD s# MAXLEN ~ 50 * f v# g# w",
    "XADD s# NOMKSTREAM MINID ~ 1 LIMIT 5 * f v#", "XADD s# IDMPAUTO p * f v#", "XTRIM s# MAXLEN 5", "SET k# v#",
    "SET k# v# NX EX 60", "SETEX k# 60 v#", "SETNX k# v#", "APPEND k# v#", "GET k#", "MGET a# b#", "DEL k#", "INCR k#",
    "EXPIRE k# 60", "XACK s# g# #-0 #-1", "BUS.ACK s# g# #-0", "XREAD COUNT 9 BLOCK 0 STREAMS s# #-#",
    "XREAD STREAMS s# t# $ 0", "XREADGROUP GROUP g# c# COUNT 1 STREAMS s# >", "XREADGROUP GROUP g c STREAMS s# #-1",
    "EVALSHA a# 2 k# l# x#", "EVAL a# 0", "MULTI", "PING",
    "ZADD z# # m#", "ZADD z# GT CH -#.5 m# #e3 n#", "ZADD z# INCR # m#", "ZINCRBY z# # m#",
    "XADD s# #-# f v#", "XADD s# MAXLEN 100 # f# v",
    "LREM l# -# v#", "LRANGE l# # -#", "HINCRBY h# f# #", "INCRBY k# -#", "PEXPIRE k# # GT", "ZCOUNT z# (# +inf",
    "ZRANGEBYSCORE z# 0 # LIMIT 0 9", "ZREVRANGEBYSCORE z# (#.5 -# WITHSCORES", "ZREMRANGEBYSCORE z# -inf #",
]  # fmt: skip
WORDS = [
    *b"* $ > + ~ 0 1 2 -1 01 1-1 1-* 01-1 1-18446744073709551616 18446744073709551615 g1 c1 s1".split(),
    *b"GROUP STREAMS streams NOACK COUNT IDMP IDMPAUTO KEY EX NX __riverbus__:a __riverbus__:db01:a".split(),
    *b"inf nan -0 +.5 5. 1e999 1e-999 0x1 1_0 INCR ( (1 ((1 (-inf - 9223372036854775808 -9223372036854775808".split(),
    b"", b"k" * CHANNEL_BYTES_MAX, b"k" * (CHANNEL_BYTES_MAX + 1),
]  # fmt: skip


def args_of(line, number=1):
    return line.replace("#", str(number)).encode().split()


def check(args):
    assert repr(command_of(args)) == repr(parse(args)), args


@pytest.mark.parametrize("is_read_only", [False, True])
def test_the_commands_of_scripts_are_parsed_and_refused_alike(is_read_only):
    for line in [*COMMON, *[f"{name.decode()} {rest}" for name in ROWS for rest in ("", "k#", "k# # #")]]:
        for args in (args_of(line), args_of(line, 22)):
            assert repr(SCRIPT_PARSERS[is_read_only](args)) == repr(parse_in_script(args, is_read_only)), args


@pytest.mark.parametrize("line", COMMON)
def test_a_command_with_known_options_runs_no_python(line):
    command_of(args_of(line))
    args = args_of(line, 22)
    with Work() as work:
        command_of(args)
    assert work.lines == 1, "the line that stops the count"
    check(args)


@pytest.mark.parametrize("line", COMMON)
def test_mutated_commands_are_parsed_alike(line):
    random = Random(line)
    for _ in range(1000):
        args = args_of(line, random.randrange(3))
        for _ in range(random.randrange(4)):
            at = random.randint(1, len(args))
            args[at : at + random.randrange(3)] = random.choices(WORDS, k=random.randrange(3))
        check(args)


def test_every_row_with_a_layout_is_parsed_alike():
    random = Random(1)
    for name, row in ROWS.items():
        for _ in range(0 if row.layout is None else 100):
            rest = random.choices(WORDS, k=max(0, abs(row.arity) - random.randint(1, 3)))
            for key in ([b"key"], [random.choice(WORDS)], []):
                check([random.choice([name, name.upper(), name.title()]), *key, *rest])


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("XREADGROUP GROUP g c GROUP g c STREAMS s >", "XREADGROUP GROUP x y GROUP g c STREAMS s >"),
        ("XREADGROUP NOACK COUNT 1 GROUP COUNT 1 STREAMS s >", "XREADGROUP NOACK COUNT 2 GROUP COUNT 1 STREAMS s >"),
        ("XADD s IDMP * a * f v", "XADD s IDMP * b * f v"),
        ("XADD s 1 f v", "XADD s 0 f v"),
        ("XADD s IDMP 1 2 * f v", "XADD s IDMP 1 3 * f v"),
        ("XADD s 1-* 1 1 v w", "XADD s 1-* 2 1 v w"),
        ("XADD s 1-1 f * g v", "XADD s 1-1 f * h w"),
        (
            "XREADGROUP GROUP g c STREAMS s 1-1",
            "XREADGROUP GROUP g c STREAMS" + " s" * (REPEATS_MAX + 2) + " 1-1" * (REPEATS_MAX + 2),
        ),
    ],
)
def test_a_command_that_only_resembles_its_layout_misleads_no_other(first, second):
    check(args_of(first))
    check(args_of(second))


@pytest.mark.parametrize(("line", "overhead"), [("SET k", 0), ("PUBLISH c", 0), ("XADD s * f", 13)])
def test_the_limit_of_a_value_holds_to_the_byte(line, overhead):
    for size in (1, MESSAGE_BYTES_MAX - overhead, MESSAGE_BYTES_MAX - overhead + 1):
        args = [*args_of(line), bytes(size)]
        assert command_of(args) == parse(args)


def test_the_cache_is_bounded_and_keeps_no_data():
    tracemalloc.start()
    for seconds in range(1, 10_000):
        command_of([b"SET", b"k", bytes(10_000), b"EX", b"%d" % seconds])
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < MIB / 2
