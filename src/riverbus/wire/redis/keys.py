"""Keys of any type and their expiry: their parsers, which make a command of the arguments, and their rows."""

from __future__ import annotations

from functools import partial

from riverbus import commands
from riverbus.commands import Answered, Command
from riverbus.commands.bounds import I64_MAX, I64_MIN
from riverbus.messages import SEQ_MAX, ErrorReply
from riverbus.wire.redis.grammar import Arguments, Option, Options
from riverbus.wire.redis.makers import always, container, row, row_of
from riverbus.wire.redis.parsing import (
    SYNTAX_ERROR,
    CommandError,
    bad_expire_time,
    checked_channel,
    checked_pattern,
    database_index,
    in_range,
    integer,
    text_of,
    writable_key,
)
from riverbus.wire.redis.row import CommandRow

_SECOND_MS = 1000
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


def parse_flush(args: list[bytes]) -> Command:
    """FLUSHALL | FLUSHDB [ASYNC | SYNC]"""
    _FLUSH.read(args, 1)
    return commands.FlushAll() if args[0].lower() == b"flushall" else commands.FlushDatabase()


def parse_move(args: list[bytes]) -> Command:
    database = database_index(args[2])
    return commands.Move(checked_channel(args[1]), database)


def parse_object(args: list[bytes]) -> Command:
    return commands.Object(args[1].lower().decode(), checked_channel(args[2]))


# --- expiry -----------------------------------------------------------------------------------------------------------


def parse_expire(args: list[bytes]) -> Command:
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


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_key = partial(row, group="generic", categories="keyspace")
_SUM = "request_policy:multi_shard response_policy:agg_sum"

KEYS: list[CommandRow] = [
    row_of(_key, commands.Del, "", "1.0.0", "O(N) over the keys", "Delete keys.", key_flags="RM delete", tips=_SUM),
    row_of(_key, commands.Del, "fast", "4.0.0", "O(N) over the keys", "Delete keys.", fixed={"command": "unlink"},
           key_flags="RM delete", tips=_SUM),
    row_of(_key, commands.Exists, "fast", "1.0.0", "O(N) over the keys", "How many of the keys there are.",
           key_flags="RO", tips=_SUM),
    row_of(_key, commands.Exists, "fast", "3.2.1", "O(N) over the keys",
           "How many of the keys there are; no access times are kept.", fixed={"command": "touch"}, key_flags="RO",
           tips=_SUM),
    row_of(_key, commands.Type, "fast", "1.0.0", "O(1)", "A key's type.", key_flags="RO"),
    _key("keys", "readonly", Arguments(commands.Keys, checked_pattern), "1.0.0", "O(N) over all keys",
         "Keys that match.", "<pattern>", categories="keyspace dangerous",
         tips="request_policy:all_shards nondeterministic_output_order"),
    _key("scan", "readonly", Arguments(commands.Scan, scan_cursor, options=_SCAN), "2.8.0", "O(1) for each call",
         "All keys, step by step.", f"<cursor> {_SCAN.usage}",
         tips="nondeterministic_output request_policy:special response_policy:special"),
    _key("randomkey", "readonly", always(commands.RandomKey(0)), "1.0.0", "O(1)", "Any key.",
         tips="request_policy:all_shards response_policy:special nondeterministic_output"),
    _key("dbsize", "readonly fast", always(commands.DbSize()), "1.0.0", "O(1)", "How many keys there are.",
         group="server", tips="request_policy:all_shards response_policy:agg_sum"),
    _key("rename", "write", Arguments(commands.Rename, checked_channel, writable_key), "1.0.0", "O(1)",
         "Give a key another name; both must be of one shard.", "<key> <newkey>", keys=(1, 2, 1),
         key_flags="RW access delete", destination_flags="OW update"),
    _key("renamenx", "write fast", Arguments(commands.Rename, checked_channel, writable_key, nx=True), "1.0.0", "O(1)",
         "RENAME if the new name is free.", "<key> <newkey>", keys=(1, 2, 1), key_flags="RW access delete",
         destination_flags="OW insert"),
    _key("move", "write fast", parse_move, "1.0.0", "O(1)", "Put a key into another database, if it is free there.",
         "<key> <db>", key_flags="RW access update"),
    _key("swapdb", "write fast", always(Answered(ErrorReply(SWAPDB_REFUSED), "swapdb")), "4.0.0", "O(1)",
         "Refused: databases have keys in several shards.", "<index1> <index2>", group="server",
         categories="keyspace dangerous"),
    container(_key, "object", "2.2.3", "About the inner form of keys.", [
        _key("object|encoding", "readonly", parse_object, "2.2.3", "O(1)", "How a value is kept.", "<key>",
             key_flags="RO"),
        _key("object|freq", "readonly", parse_object, "4.0.0", "O(1)", "Not kept.", "<key>", key_flags="RO"),
        _key("object|idletime", "readonly", parse_object, "2.2.3", "O(1)", "Not kept.", "<key>", key_flags="RO"),
        _key("object|refcount", "readonly", parse_object, "2.2.3", "O(1)", "Always 1.", "<key>", key_flags="RO"),
    ]),
    _key("flushdb", "write", parse_flush, "1.0.0", "O(N) over all keys", "Delete all keys of the database.",
         _FLUSH.usage, group="server", categories="keyspace dangerous",
         tips="request_policy:all_shards response_policy:all_succeeded"),
    _key("flushall", "write", parse_flush, "1.0.0", "O(N) over all keys", "Delete all keys and all history.",
         _FLUSH.usage, group="server", categories="keyspace dangerous",
         tips="request_policy:all_shards response_policy:all_succeeded"),
    *[
        _key(name, "write fast", parse_expire, since, "O(1)", summary, f"<key> <{unit}> [NX|XX|GT|LT]",
             key_flags="RW update")
        for name, since, unit, summary in (
            ("expire", "1.0.0", "seconds", "Let a key end after seconds."),
            ("pexpire", "2.6.0", "milliseconds", "Let a key end after milliseconds."),
            ("expireat", "1.2.0", "unix-seconds", "Let a key end at a time."),
            ("pexpireat", "2.6.0", "unix-milliseconds", "Let a key end at a time."),
        )
    ],
    *[
        _key(name, "readonly fast",
             Arguments(commands.Ttl, checked_channel, in_seconds=in_seconds, is_absolute=is_absolute), since, "O(1)",
             summary, "<key>", key_flags="RO access", tips=tips)
        for name, in_seconds, is_absolute, since, tips, summary in (
            ("ttl", True, False, "1.0.0", "nondeterministic_output", "Seconds until a key ends."),
            ("pttl", False, False, "2.6.0", "nondeterministic_output", "Milliseconds until a key ends."),
            ("expiretime", True, True, "7.0.0", "", "When a key ends, in Unix seconds."),
            ("pexpiretime", False, True, "7.0.0", "", "When a key ends, in Unix milliseconds."),
        )
    ],
    row_of(_key, commands.Persist, "fast", "2.2.0", "O(1)", "Let a key not end.", key_flags="RW update"),
]
