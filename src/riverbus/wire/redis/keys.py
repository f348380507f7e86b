"""Keys of any type, their expiry, and strings: their parsers, which make a command of the arguments, and their rows."""

from __future__ import annotations

from functools import partial

from riverbus import commands
from riverbus.commands import Answered
from riverbus.commands.bounds import I64_MAX, I64_MIN
from riverbus.messages import SEQ_MAX, ErrorReply
from riverbus.wire.redis.grammar import Arguments, Option, Options
from riverbus.wire.redis.parsing import (
    SYNTAX_ERROR,
    CommandError,
    bad_expire_time,
    checked_body,
    checked_channel,
    checked_pattern,
    database_index,
    in_range,
    integer,
    text_of,
    writable_key,
    wrong_arity,
)
from riverbus.wire.redis.row import ALL_SHARDS, CommandRow, container, row

_SECOND_MS = 1000
_INVALID_FREQUENCY = "ERR Invalid FREQ value, must be >= 0 and <= 255"
SWAPDB_REFUSED = (
    "ERR SWAPDB is refused: the keys of a database belong to several shards, which can't all change at once"
)

# --- keys -------------------------------------------------------------------------------------------------------------


def scan_cursor(argument: bytes) -> int:
    if not argument.isdigit() or len(argument) > 20 or int(argument) > SEQ_MAX:
        raise CommandError("ERR invalid cursor")
    return min(int(argument), I64_MAX)


_MATCH = Option("MATCH <pattern>", "pattern", checked_pattern)
_COUNT = Option("COUNT <count>", "limit", lambda it: in_range(it, 1, SYNTAX_ERROR))
SCAN_OPTIONS = Options(_MATCH, _COUNT)  # of HSCAN, SSCAN and ZSCAN
_SCAN = Options(_MATCH, _COUNT, Option("TYPE <type>", "type", bytes.lower))
_FLUSH = Options(Option("ASYNC|SYNC", "mode", is_once=True))


def parse_flush(args: list[bytes]) -> commands.FlushAll | commands.FlushDatabase:
    """FLUSHALL | FLUSHDB [ASYNC | SYNC]"""
    _FLUSH.read(args, 1)
    return commands.FlushAll() if args[0].lower() == b"flushall" else commands.FlushDatabase()


_COPY = Options(Option("DB <db>"), Option("REPLACE"))


def parse_copy(args: list[bytes]) -> commands.CopyKey:
    options = _COPY.read(args, 3)
    database = database_index(options["db"]) if "db" in options else None
    return commands.CopyKey(checked_channel(args[1]), writable_key(args[2]), "replace" in options, database)


_RESTORE = Options(
    Option("REPLACE", "replaces"),
    Option("ABSTTL", "is_absolute"),
    Option("IDLETIME <seconds>", "idle_s", lambda it: in_range(it, 0, "ERR Invalid IDLETIME value, must be >= 0")),
    Option("FREQ <frequency>", "frequency", lambda it: in_range(it, 0, _INVALID_FREQUENCY, 255)),
)


def parse_restore(args: list[bytes]) -> commands.RestoreKey:
    options = _RESTORE.read(args, 4)
    if "idle_s" in options and "frequency" in options:
        raise CommandError(SYNTAX_ERROR)
    ttl_ms = in_range(args[2], 0, "ERR Invalid TTL value, must be >= 0")
    return commands.RestoreKey(writable_key(args[1]), args[3], commands.RestoreTerms(ttl_ms, **options))


def parse_move(args: list[bytes]) -> commands.Move:
    database = database_index(args[2])
    return commands.Move(checked_channel(args[1]), database)


# --- expiry -----------------------------------------------------------------------------------------------------------


def parse_expire(args: list[bytes]) -> commands.Expire:
    """EXPIRE, PEXPIRE, EXPIREAT, PEXPIREAT"""
    name = args[0].lower().decode()
    condition = _expire_condition(args[3:]) if len(args) > 3 else ""
    ms = integer(args[2]) * (1 if name.startswith("p") else _SECOND_MS)
    if not I64_MIN <= ms <= I64_MAX:
        raise bad_expire_time(name)
    return commands.Expire(checked_channel(args[1]), ms, name.endswith("at"), condition, name)


def _expire_condition(options: list[bytes]) -> str:
    """NX | XX | GT | LT. XX may stand beside GT or LT."""
    given = {option.upper() for option in options}
    for option in options:
        if option.upper() not in (b"NX", b"XX", b"GT", b"LT"):
            raise CommandError(f"ERR Unsupported option {text_of(option)}")
    if b"NX" in given and len(given) > 1:
        raise CommandError("ERR NX and XX, GT or LT options at the same time are not compatible")
    if b"GT" in given and b"LT" in given:
        raise CommandError("ERR GT and LT options at the same time are not compatible")
    return b"".join(name for name in (b"NX", b"XX", b"GT", b"LT") if name in given).decode().lower()


# --- strings ----------------------------------------------------------------------------------------------------------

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


def parse_set(args: list[bytes]) -> commands.SetString:
    """SET key value [NX | XX] [GET] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]"""
    key, value = writable_key(args[1]), checked_body(args[2])
    given = _SET.read(args, 3)
    nx, xx = "nx" in given, "xx" in given
    if nx and xx:
        raise CommandError(SYNTAX_ERROR)
    expire_ms, is_absolute = _expiry(given, "set")
    return commands.SetString(key, value, expire_ms, is_absolute, "keepttl" in given, nx, xx, "get" in given)


def parse_setex(args: list[bytes]) -> commands.SetString:
    """SETEX key seconds value, PSETEX key milliseconds value"""
    name = args[0].lower().decode()
    expire_ms = _positive_ms(args[2], _SECOND_MS if name == "setex" else 1, name)
    return commands.SetString(writable_key(args[1]), checked_body(args[3]), expire_ms, command=name)


def parse_mset(args: list[bytes]) -> commands.MSet:
    """MSET key value [key value ...], MSETNX"""
    command = args[0].lower().decode()
    if not len(args) % 2:
        raise wrong_arity(command)
    return commands.MSet(tuple(map(writable_key, args[1::2])), tuple(map(checked_body, args[2::2])), command)


def parse_incr(args: list[bytes]) -> commands.Increase:
    """INCR key, DECR key, INCRBY key increment, DECRBY key decrement"""
    command = args[0].lower().decode()
    by = integer(args[2]) if len(args) == 3 else 1
    if command.startswith("decr"):
        if by == I64_MIN:
            raise CommandError("ERR decrement would overflow")
        by = -by
    return commands.Increase(writable_key(args[1]), by, command)


def parse_getex(args: list[bytes]) -> commands.GetEx | commands.GetString:
    """GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]"""
    given = _GETEX.read(args, 2)
    expire_ms, is_absolute = _expiry(given, "getex")
    if not given:
        return commands.GetString(checked_channel(args[1]), "getex")
    return commands.GetEx(checked_channel(args[1]), expire_ms, is_absolute, "persist" in given)


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_key = partial(row, group="generic", categories="keyspace")
_SUM = "request_policy:multi_shard response_policy:agg_sum"

KEYS: list[CommandRow] = [
    _key(commands.Del, "", "1.0.0", "O(N) over the keys", "Delete keys.", key_flags="RM delete", tips=_SUM),
    _key(commands.Del, "fast", "4.0.0", "O(N) over the keys", "Delete keys.", name="unlink", key_flags="RM delete",
         tips=_SUM),
    _key(commands.Exists, "fast", "1.0.0", "O(N) over the keys", "How many of the keys there are.", key_flags="RO",
         tips=_SUM),
    _key(commands.Exists, "fast", "3.2.1", "O(N) over the keys",
         "Mark keys as used, and count them.", name="touch", key_flags="RO", tips=_SUM),
    _key(commands.Type, "fast", "1.0.0", "O(1)", "A key's type.", key_flags="RO"),
    _key(Arguments(commands.Keys, checked_pattern), "", "1.0.0", "O(N) over all keys", "Keys that match.", "<pattern>",
         categories="keyspace dangerous", tips="request_policy:all_shards nondeterministic_output_order"),
    _key(Arguments(commands.Scan, scan_cursor, options=_SCAN), "", "2.8.0", "O(1) for each call",
         "All keys, step by step.", f"<cursor> {_SCAN.usage}",
         tips="nondeterministic_output request_policy:special response_policy:special"),
    _key(commands.RandomKey(0), "", "1.0.0", "O(1)", "Any key.",
         tips="request_policy:all_shards response_policy:special nondeterministic_output"),
    _key(commands.DbSize(), "fast", "1.0.0", "O(1)", "How many keys there are.", group="server",
         tips="request_policy:all_shards response_policy:agg_sum"),
    _key(Arguments(commands.Rename, checked_channel, writable_key), "", "1.0.0", "O(1)",
         "Give a key another name; both must be of one shard.", "<key> <newkey>", layout="key key",
         key_flags="RW access delete",
         later_key_flags="OW update"),
    _key(Arguments(commands.Rename, checked_channel, writable_key, nx=True), "fast", "1.0.0", "O(1)",
         "RENAME if the new name is free.", "<key> <newkey>", key_flags="RW access delete",
         later_key_flags="OW insert", layout="key key"),
    _key(parse_copy, "denyoom", "6.2.0", "O(1)", "Copy a key that is no stream; both must be of one shard.",
         "<source> <destination> [DB <db>] [REPLACE]", key_flags="RO access", later_key_flags="OW update"),
    _key(commands.DumpKey, "", "2.6.0", "O(N) over the value", "A key's value in the format of Redis, for RESTORE.",
         key_flags="RO access", tips="nondeterministic_output"),
    _key(parse_restore, "denyoom", "2.6.0", "O(N) over the value", "Make a key of a DUMP, also of Redis or Valkey.",
         f"<key> <ttl> <payload> {_RESTORE.usage}", key_flags="OW update", categories="keyspace dangerous",
         layout=None),
    _key(parse_move, "fast", "1.0.0", "O(1)", "Put a key into another database, if it is free there.", "<key> <db>",
         key_flags="RW access update"),
    _key(Answered(ErrorReply(SWAPDB_REFUSED), "swapdb"), "write fast", "4.0.0", "O(1)",
         "Refused: databases have keys in several shards.", "<index1> <index2>", group="server",
         categories="keyspace dangerous"),
    container(_key, "object", "2.2.3", "About the inner form of keys.", [
        _key(Arguments(partial(commands.Object, fact), checked_channel), "", since, "O(1)", summary, "<key>",
             key_flags="RO")
        for fact, since, summary in (
            ("encoding", "2.2.3", "How a value is kept."),
            ("freq", "4.0.0", "Not kept."),
            ("idletime", "2.2.3", "Seconds since the last use."),
            ("refcount", "2.2.3", "Always 1."),
        )
    ]),
    _key(parse_flush, "", "1.0.0", "O(N) over all keys", "Delete all keys of the database.", _FLUSH.usage,
         name="flushdb", group="server", categories="keyspace dangerous", tips=ALL_SHARDS),
    _key(parse_flush, "", "1.0.0", "O(N) over all keys", "Delete all keys and all history.", _FLUSH.usage,
         name="flushall", group="server", categories="keyspace dangerous", tips=ALL_SHARDS),
    *[
        _key(parse_expire, "fast", since, "O(1)", summary, f"<key> <{unit}> [NX|XX|GT|LT]", name=name,
             key_flags="RW update", layout="key integer" if unit.endswith("milliseconds") else "key")
        for name, since, unit, summary in (
            ("expire", "1.0.0", "seconds", "Let a key end after seconds."),
            ("pexpire", "2.6.0", "milliseconds", "Let a key end after milliseconds."),
            ("expireat", "1.2.0", "unix-seconds", "Let a key end at a time."),
            ("pexpireat", "2.6.0", "unix-milliseconds", "Let a key end at a time."),
        )
    ],
    *[
        _key(Arguments(commands.Ttl, checked_channel, in_seconds=in_seconds, is_absolute=is_absolute), "fast", since,
             "O(1)", summary, "<key>", key_flags="RO access", tips=tips)
        for in_seconds, is_absolute, since, tips, summary in (
            (True, False, "1.0.0", "nondeterministic_output", "Seconds until a key ends."),
            (False, False, "2.6.0", "nondeterministic_output", "Milliseconds until a key ends."),
            (True, True, "7.0.0", "", "When a key ends, in Unix seconds."),
            (False, True, "7.0.0", "", "When a key ends, in Unix milliseconds."),
        )
    ],
    _key(commands.Persist, "fast", "2.2.0", "O(1)", "Let a key not end.", key_flags="RW update"),
]

_string = partial(row, group="string", categories="string")
_plain_set = partial(Arguments, commands.SetString, writable_key, checked_body)

STRINGS: list[CommandRow] = [
    _string(parse_set, "denyoom", "1.0.0", "O(1)", "Set a string, whatever the key held.",
            "<key> <value> [NX|XX] [GET] [EX <s>|PX <ms>|EXAT <unix-s>|PXAT <unix-ms>|KEEPTTL]", name="set",
            key_flags="RW access update variable_flags", layout="key value"),
    _string(parse_setex, "denyoom", "2.0.0", "O(1)", "SET with EX.", "<key> <seconds> <value>", name="setex",
            key_flags="OW update", layout="key _ value"),
    _string(parse_setex, "denyoom", "2.6.0", "O(1)", "SET with PX.", "<key> <milliseconds> <value>", name="psetex",
            key_flags="OW update", layout="key _ value"),
    _string(_plain_set(nx=True, command="setnx"), "denyoom fast", "1.0.0", "O(1)", "SET with NX.", "<key> <value>",
            layout="key value", key_flags="OW insert"),
    _string(commands.GetString, "fast", "1.0.0", "O(1)", "A string.", key_flags="RO access"),
    _string(_plain_set(get=True, command="getset"), "denyoom fast", "1.0.0", "O(1)",
            "SET that answers with the old value.", "<key> <value>", layout="key value", key_flags="RW access update"),
    _string(commands.MGet, "fast", "1.0.0", "O(N) over the keys", "Several strings.", key_flags="RO access",
            tips="request_policy:multi_shard"),
    _string(parse_mset, "denyoom", "1.0.1", "O(N) over the keys", "Set several strings.",
            "<key> <value> [<key> <value> ...]", name="mset", keys=(1, -1, 2), key_flags="OW update",
            tips="request_policy:multi_shard response_policy:all_succeeded"),
    _string(parse_mset, "denyoom", "1.0.1", "O(N) over the keys",
            "Set several strings if there is none of the keys; all must be of one shard.",
            "<key> <value> [<key> <value> ...]", name="msetnx", keys=(1, -1, 2), key_flags="OW insert"),
    *[
        _string(parse_incr, "denyoom fast", "1.0.0", "O(1)", summary, f"<key>{more}", name=name,
                key_flags="RW access update", layout="key integer" if name == "incrby" else "key")
        for name, more, summary in (
            ("incr", "", "Add 1 to a number."),
            ("incrby", " <increment>", "Add to a number."),
            ("decr", "", "Take 1 from a number."),
            ("decrby", " <decrement>", "Take from a number."),
        )
    ],
    _string(Arguments(commands.IncreaseFloat, writable_key, bytes), "denyoom fast", "2.6.0", "O(1)",
            "Add a number with decimals.", "<key> <increment>", key_flags="RW access update"),
    _string(commands.Append, "denyoom fast", "2.0.0", "O(N) over the string's bytes", "Add to the end of a string.",
            key_flags="RW insert"),
    _string(commands.GetDel, "fast", "6.2.0", "O(1)", "A string, which is deleted.", key_flags="RW access delete"),
    _string(parse_getex, "fast", "6.2.0", "O(1)", "A string, whose end is set.",
            "<key> [EX <s>|PX <ms>|EXAT <unix-s>|PXAT <unix-ms>|PERSIST]", key_flags="RW access update"),
    _string(commands.GetRange, "", "2.4.0", "O(N) over the bytes", "A part of a string.", key_flags="RO access"),
    _string(commands.StrLen, "fast", "2.2.0", "O(1)", "A string's length.", key_flags="RO"),
]
