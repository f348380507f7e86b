"""Strings: their parsers, which make a command of the arguments, and their rows of the table."""

from __future__ import annotations

from functools import partial

from riverbus import commands
from riverbus.commands import Command
from riverbus.commands.bounds import I64_MAX, I64_MIN
from riverbus.wire.redis.grammar import Arguments, Option, Options
from riverbus.wire.redis.makers import row, row_of
from riverbus.wire.redis.parsing import (
    SYNTAX_ERROR,
    CommandError,
    bad_expire_time,
    checked_body,
    checked_channel,
    integer,
    writable_key,
    wrong_arity,
)
from riverbus.wire.redis.row import CommandRow

_SECOND_MS = 1000
_EXPIRY = {"ex": (_SECOND_MS, False), "px": (1, False), "exat": (_SECOND_MS, True), "pxat": (1, True)}
_LIFETIMES = frozenset([*_EXPIRY, "keepttl", "persist"])  # they exclude each other
_TIMES = [Option(f"{name.upper()} <time>") for name in _EXPIRY]
_SET = Options(*_TIMES, Option("NX"), Option("XX"), Option("GET"), Option("KEEPTTL"))
_GETEX = Options(*_TIMES, Option("PERSIST"))


def _expiry(given: dict[str, bytes], command: str) -> tuple[int | None, bool]:
    """What the options of SET or GETEX say: (milliseconds, whether that is Unix time)."""
    lifetimes = _LIFETIMES.intersection(given)
    if len(lifetimes) > 1:
        raise CommandError(SYNTAX_ERROR)
    for option in lifetimes:
        if option in _EXPIRY:
            unit_ms, is_absolute = _EXPIRY[option]
            return _positive_ms(given[option], unit_ms, command), is_absolute
    return None, False


def _positive_ms(value: bytes, unit_ms: int, command: str) -> int:
    amount = integer(value)
    if amount <= 0 or amount * unit_ms > I64_MAX:
        raise bad_expire_time(command)
    return amount * unit_ms


def parse_set(args: list[bytes]) -> Command:
    """SET key value [NX | XX] [GET] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]"""
    key, value = writable_key(args[1]), checked_body(args[2])
    given = _SET.read(args, 3)
    nx, xx = "nx" in given, "xx" in given
    if nx and xx:
        raise CommandError(SYNTAX_ERROR)
    expire_ms, is_absolute = _expiry(given, "set")
    return commands.SetString(key, value, expire_ms, is_absolute, "keepttl" in given, nx, xx, "get" in given)


def parse_setex(args: list[bytes]) -> Command:
    """SETEX key seconds value"""
    expire_ms = _positive_ms(args[2], _SECOND_MS, "setex")
    return commands.SetString(writable_key(args[1]), checked_body(args[3]), expire_ms, command="setex")


def parse_psetex(args: list[bytes]) -> Command:
    """PSETEX key milliseconds value"""
    expire_ms = _positive_ms(args[2], 1, "psetex")
    return commands.SetString(writable_key(args[1]), checked_body(args[3]), expire_ms, command="psetex")


def parse_mset(args: list[bytes]) -> Command:
    """MSET key value [key value ...], MSETNX"""
    command = args[0].lower().decode()
    if not len(args) % 2:
        raise wrong_arity(command)
    checked_body(b"".join(args[2::2]))
    return commands.MSet(tuple(map(writable_key, args[1::2])), tuple(args[2::2]), command)


def parse_incr(args: list[bytes]) -> Command:
    """INCR key, DECR key, INCRBY key increment, DECRBY key decrement"""
    command = args[0].lower().decode()
    by = integer(args[2]) if len(args) == 3 else 1
    if command.startswith("decr"):
        if by == I64_MIN:
            raise CommandError("ERR decrement would overflow")
        by = -by
    return commands.Increase(writable_key(args[1]), by, command)


def parse_getex(args: list[bytes]) -> Command:
    """GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]"""
    given = _GETEX.read(args, 2)
    expire_ms, is_absolute = _expiry(given, "getex")
    if not given:
        return commands.GetString(checked_channel(args[1]), "getex")
    return commands.GetEx(checked_channel(args[1]), expire_ms, is_absolute, "persist" in given)


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_string = partial(row, group="string", categories="string")

STRINGS: list[CommandRow] = [
    _string("set", "write denyoom", parse_set, "1.0.0", "O(1)", "Set a string, whatever the key held.",
            "<key> <value> [NX|XX] [GET] [EX <s>|PX <ms>|EXAT <unix-s>|PXAT <unix-ms>|KEEPTTL]",
            key_flags="RW access update variable_flags", layout="key value"),
    _string("setex", "write denyoom", parse_setex, "2.0.0", "O(1)", "SET with EX.", "<key> <seconds> <value>",
            key_flags="OW update", layout="key _ value"),
    _string("psetex", "write denyoom", parse_psetex, "2.6.0", "O(1)", "SET with PX.", "<key> <milliseconds> <value>",
            key_flags="OW update", layout="key _ value"),
    row_of(_string, commands.SetString, "denyoom fast", "1.0.0", "O(1)", "SET with NX.",
           fixed={"nx": True, "command": "setnx"}, key_flags="OW insert"),
    row_of(_string, commands.GetString, "fast", "1.0.0", "O(1)", "A string.", key_flags="RO access"),
    row_of(_string, commands.SetString, "denyoom fast", "1.0.0", "O(1)", "SET that answers with the old value.",
           fixed={"get": True, "command": "getset"}, key_flags="RW access update"),
    row_of(_string, commands.MGet, "fast", "1.0.0", "O(N) over the keys", "Several strings.", key_flags="RO access",
           tips="request_policy:multi_shard"),
    _string("mset", "write denyoom", parse_mset, "1.0.1", "O(N) over the keys", "Set several strings.",
            "<key> <value> [<key> <value> ...]", keys=(1, -1, 2), key_flags="OW update",
            tips="request_policy:multi_shard response_policy:all_succeeded"),
    _string("msetnx", "write denyoom", parse_mset, "1.0.1", "O(N) over the keys",
            "Set several strings if there is none of the keys; all must be of one shard.",
            "<key> <value> [<key> <value> ...]", keys=(1, -1, 2), key_flags="OW insert"),
    *[
        _string(name, "write denyoom fast", parse_incr, "1.0.0", "O(1)", summary, f"<key>{more}",
                key_flags="RW access update")
        for name, more, summary in (
            ("incr", "", "Add 1 to a number."),
            ("incrby", " <increment>", "Add to a number."),
            ("decr", "", "Take 1 from a number."),
            ("decrby", " <decrement>", "Take from a number."),
        )
    ],
    _string("incrbyfloat", "write denyoom fast", Arguments(commands.IncreaseFloat, writable_key, bytes), "2.6.0",
            "O(1)", "Add a number with decimals.", "<key> <increment>", key_flags="RW access update"),
    row_of(_string, commands.Append, "denyoom fast", "2.0.0", "O(N) over the string's bytes",
           "Add to the end of a string.", key_flags="RW insert"),
    row_of(_string, commands.GetDel, "fast", "6.2.0", "O(1)", "A string, which is deleted.",
           key_flags="RW access delete"),
    _string("getex", "write fast", parse_getex, "6.2.0", "O(1)", "A string, whose end is set.",
            "<key> [EX <s>|PX <ms>|EXAT <unix-s>|PXAT <unix-ms>|PERSIST]", key_flags="RW access update"),
    row_of(_string, commands.GetRange, "", "2.4.0", "O(N) over the bytes", "A part of a string.",
           key_flags="RO access"),
    row_of(_string, commands.StrLen, "fast", "2.2.0", "O(1)", "A string's length.", key_flags="RO"),
]
