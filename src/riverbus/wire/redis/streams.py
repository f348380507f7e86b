"""Streams without their groups: their parsers, which make a command of the arguments, and their rows of the table."""

from __future__ import annotations

from functools import partial
from typing import Literal

from riverbus import commands
from riverbus.commands import Command, Trim
from riverbus.commands.fields import encode_fields
from riverbus.limits import IDEMPOTENCY_KEY_BYTES_MAX
from riverbus.messages import ID_MIN, XADD, MessageId
from riverbus.wire.redis.groups import XINFO
from riverbus.wire.redis.makers import NO_CONTAINER, ONE, PER_ID, RETURNED, SECOND, container, row, row_of
from riverbus.wire.redis.parsing import (
    REFERENCES,
    SYNTAX_ERROR,
    CommandError,
    LimitError,
    checked_body,
    checked_channel,
    in_range,
    integer,
    options_of,
    range_start,
    range_stop,
    reference_ids,
    stream_id,
    stream_ids,
    timeout_ms,
    writable_key,
    wrong_arity,
    wrong_subcommand_use,
)
from riverbus.wire.redis.row import CommandRow

_XINFO_FULL_COUNT_DEFAULT = 10


class _Options:
    """The options of XADD and XTRIM between the stream's key and the id."""

    def __init__(self) -> None:
        self.maxlen: int | None = None
        self.minid: MessageId | None = None
        self.is_approximate = False
        self.limit: int | None = None
        self.references: str | None = None
        self.no_mkstream = False
        self.producer: bytes | None = None
        self.idempotent_id: bytes | None = None

    @property
    def has_strategy(self) -> bool:
        return self.maxlen is not None or self.minid is not None

    def take(self, args: list[bytes], at: int, *, is_xadd: bool) -> int:
        """Read the option at `at`; return where the next one begins. Returns `at` if there is no option."""
        option = args[at].upper()
        more = len(args) - 1 - at
        if option in (b"MAXLEN", b"MINID") and more:
            return self._take_strategy(option, args, at)
        if option == b"LIMIT" and more:
            self.limit = in_range(args[at + 1], 0, "ERR The LIMIT argument must be >= 0.")
            return at + 2
        if option in REFERENCES and self.references is None:
            self.references = REFERENCES[option]
            return at + 1
        if not is_xadd:
            raise CommandError(SYNTAX_ERROR)
        if option == b"NOMKSTREAM":
            self.no_mkstream = True
            return at + 1
        if option == b"IDMPAUTO" and more:
            self._take_key(args[at + 1], None)
            return at + 2
        if option == b"IDMP" and more >= 2:
            self._take_key(args[at + 1], args[at + 2])
            return at + 3
        return at

    def _take_strategy(self, option: bytes, args: list[bytes], at: int) -> int:
        if self.has_strategy:
            raise CommandError("ERR syntax error, MAXLEN and MINID options at the same time are not compatible")
        at += 1
        self.is_approximate = False
        if args[at] in (b"~", b"=") and at + 1 < len(args):
            self.is_approximate = args[at] == b"~"
            at += 1
        if option == b"MINID":
            self.minid = stream_id(args[at])
        else:
            self.maxlen = in_range(args[at], 0, "ERR The MAXLEN argument must be >= 0.")
        return at + 1

    def _take_key(self, producer: bytes, idempotent_id: bytes | None) -> None:
        if self.producer is not None:
            raise CommandError("ERR IDMP/IDMPAUTO specified multiple times")
        if not producer:
            raise CommandError("ERR IDMP requires a non-empty producer ID")
        if idempotent_id == b"":
            raise CommandError("ERR IDMP requires a non-empty idempotent ID")
        for part in (producer, idempotent_id or b""):
            if len(part) > IDEMPOTENCY_KEY_BYTES_MAX:
                raise LimitError(f"ERR idempotency key of {len(part)} bytes, the limit is {IDEMPOTENCY_KEY_BYTES_MAX}")
        self.producer, self.idempotent_id = producer, idempotent_id

    def check(self) -> None:
        if self.limit and not self.has_strategy:
            raise CommandError("ERR syntax error, LIMIT cannot be used without specifying a trimming strategy")

    def trim(self) -> Trim | None:
        if not self.has_strategy and self.limit is None:
            return None
        if self.limit is not None and not self.is_approximate:
            raise CommandError("ERR syntax error, LIMIT cannot be used without the special ~ option")
        return Trim(self.maxlen, self.minid, self.is_approximate, self.limit, self.references or "keepref")


def parse_xadd(args: list[bytes]) -> Command:
    """XADD key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO producer | IDMP producer id] [MAXLEN | MINID ...]
    <* | id> field value [field value ...]

    The plain form with `*` is a Publish, which travels as messages do.
    """
    if args[2] == b"*" and len(args) % 2:
        body = checked_body(encode_fields(args[3:]))
        return commands.Publish(writable_key(args[1]), XADD, [body], "id")
    options = _Options()
    at = 2
    while at < len(args) and args[at] != b"*":
        after = options.take(args, at, is_xadd=True)
        if after == at:
            break
        at = after
    id_, is_seq_auto = None, False
    if at < len(args) and args[at] != b"*":
        id_, is_seq_auto = _new_id(args[at])
    options.check()
    trim = options.trim()
    fields = args[at + 1 :]
    if len(fields) < 2 or len(fields) % 2:
        raise wrong_arity("xadd")
    if id_ == ID_MIN and not is_seq_auto:
        raise CommandError("ERR The ID specified in XADD must be greater than 0-0")
    if options.producer is not None and id_ is not None:
        raise CommandError("ERR IDMP/IDMPAUTO can be used only with auto-generated IDs")
    body = checked_body(encode_fields(fields))
    return commands.XAdd(
        writable_key(args[1]),
        body,
        id_,
        is_seq_auto,
        options.no_mkstream,
        trim,
        options.producer,
        options.idempotent_id,
    )


def _new_id(argument: bytes) -> tuple[MessageId, bool]:
    """An id, or `ms-*`, and which of the two it is."""
    ms, dash, seq = argument.partition(b"-")
    if dash and seq == b"*":
        return stream_id(ms), True
    return stream_id(argument), False


def parse_xtrim(args: list[bytes]) -> Command:
    """XTRIM key MAXLEN | MINID [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]"""
    options = _Options()
    at = 2
    while at < len(args):
        at = options.take(args, at, is_xadd=False)
    options.check()
    if not options.has_strategy:
        raise CommandError("ERR syntax error, XTRIM must be called with a trimming strategy")
    trim = options.trim()
    assert trim is not None
    return commands.XTrim(checked_channel(args[1]), trim)


def parse_xdel(args: list[bytes]) -> Command:
    """XDEL key id [id ...]"""
    return commands.XDel(checked_channel(args[1]), stream_ids(args[2:]))


def parse_xdelex(args: list[bytes]) -> Command:
    """XDELEX key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]"""
    references, ids = reference_ids(args, 2)
    return commands.XDelEx(checked_channel(args[1]), references, ids)


def parse_xsetid(args: list[bytes]) -> Command:
    """XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]"""
    last_id = stream_id(args[2])
    entries_added = max_deleted = None
    for option, value in options_of(args[3:], (b"ENTRIESADDED", b"MAXDELETEDID")):
        if option == b"ENTRIESADDED":
            entries_added = in_range(value, 0, "ERR entries_added must be positive")
        elif last_id < (max_deleted := stream_id(value)):
            raise CommandError("ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id")
    return commands.XSetId(checked_channel(args[1]), last_id, entries_added, max_deleted)


def parse_xcfgset(args: list[bytes]) -> Command:
    """XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE entries]: the window in which XADD's IDMP knows duplicates"""
    duration_s = max_size = None
    for option, value in options_of(args[2:], (b"IDMP-DURATION", b"IDMP-MAXSIZE")):
        if option == b"IDMP-DURATION":
            duration_s = in_range(value, 1, "ERR IDMP-DURATION must be between 1 and 86400 seconds", 86_400)
        else:
            max_size = in_range(value, 1, "ERR IDMP-MAXSIZE must be between 1 and 10000 entries", 10_000)
    return commands.XCfgSet(checked_channel(args[1]), duration_s, max_size)


# --- reading ----------------------------------------------------------------------------------------------------------


def parse_xrange(args: list[bytes]) -> Command:
    """XRANGE key start end [COUNT count] [CHANNEL]"""
    return _xrange(args, args[2], args[3], reverse=False)


def parse_xrevrange(args: list[bytes]) -> Command:
    """XREVRANGE key end start [COUNT count] [CHANNEL]"""
    return _xrange(args, args[3], args[2], reverse=True)


def _xrange(args: list[bytes], start: bytes, stop: bytes, *, reverse: bool) -> Command:
    first, last = range_start(start), range_stop(stop)
    limit, is_of_channel = None, False
    for option, value in options_of(args[4:], (b"COUNT",), (b"CHANNEL",)):
        if option == b"COUNT":
            limit = max(0, integer(value))
        else:
            is_of_channel = True
    kind = commands.ChannelRange if is_of_channel else commands.XRange
    return kind(checked_channel(args[1]), first, last, limit, reverse)


def parse_xread(args: list[bytes]) -> Command:
    """XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]"""
    limit = block_ms = None
    at = 1
    while True:
        if at + 1 >= len(args):  # every option has a value, and STREAMS ends the loop
            raise CommandError(SYNTAX_ERROR)
        match args[at].upper():
            case b"COUNT":
                limit = max(0, integer(args[at + 1])) or None
            case b"BLOCK":
                block_ms = timeout_ms(args[at + 1])
            case b"STREAMS":
                break
            case (b"GROUP" | b"NOACK") as option:
                name = option.decode()
                raise CommandError(f"ERR The {name} option is only supported by XREADGROUP. You called XREAD instead.")
            case _:
                raise CommandError(SYNTAX_ERROR)
        at += 2
    names = args[at + 1 :]
    if len(names) % 2:
        raise CommandError(
            "ERR Unbalanced 'xread' list of streams: for each stream key an ID, '+', or '$' must be specified."
        )
    half = len(names) // 2
    return commands.XRead(
        tuple(map(checked_channel, names[:half])), tuple(map(_read_position, names[half:])), limit, block_ms
    )


def _read_position(argument: bytes) -> MessageId | Literal["+"] | None:
    if argument == b"$":
        return None
    if argument == b"+":
        return commands.NEWEST
    if argument == b">":
        raise CommandError(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."
        )
    return stream_id(argument)


def parse_xinfo_stream(args: list[bytes]) -> Command:
    """XINFO STREAM key [FULL [COUNT count]]"""
    limit = _XINFO_FULL_COUNT_DEFAULT
    if len(args) == 3:
        return commands.XInfoStream(checked_channel(args[2]), False, limit)
    if args[3].upper() != b"FULL" or len(args) not in (4, 6):
        raise wrong_subcommand_use("xinfo", args[1])
    if len(args) == 6:
        if args[4].upper() != b"COUNT":
            raise wrong_subcommand_use("xinfo", args[1])
        limit = integer(args[5])
        if limit < 0:
            limit = _XINFO_FULL_COUNT_DEFAULT
    return commands.XInfoStream(checked_channel(args[2]), True, limit)


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_stream = partial(row, group="stream", categories="stream")

STREAMS: list[CommandRow] = [
    _stream("xadd", -5, "write denyoom fast", parse_xadd, "5.0.0", "O(1), and O(N) over what is trimmed",
            "Append an entry of fields to a channel's log.",
            "<key> [NOMKSTREAM] [KEEPREF|DELREF|ACKED] [IDMPAUTO <producer>|IDMP <producer> <id>] "
            "[MAXLEN|MINID [=|~] <threshold> [LIMIT <count>]] <*|id> <field> <value> [<field> <value> ...]",
            keys=ONE, key_flags="RW update", tips="nondeterministic_output", layout="key ..* fields"),
    row_of(_stream, commands.XLen, "fast", "5.0.0", "O(1)", "How many messages of a channel are kept.", key_flags="RO"),
    _stream("xrange", -4, "readonly", parse_xrange, "5.0.0", RETURNED,
            "Messages of a channel between two ids.", "<key> <start> <end> [COUNT <count>] [CHANNEL]",
            keys=ONE, key_flags="RO access"),
    _stream("xrevrange", -4, "readonly", parse_xrevrange, "5.0.0", RETURNED,
            "Messages of a channel between two ids, the newest first.",
            "<key> <end> <start> [COUNT <count>] [CHANNEL]",
            keys=ONE, key_flags="RO access"),
    _stream("xread", -4, "readonly blocking movablekeys", parse_xread, "5.0.0",
            RETURNED, "Messages of channels after ids, waiting for the first if asked to.",
            "[COUNT <count>] [BLOCK <milliseconds>] STREAMS <key> [<key> ...] <id|$|+> [<id|$|+> ...]",
            key_flags="RO access", key_keyword="STREAMS", layout="..STREAMS streams offsets"),
    _stream("xdel", -3, "write fast", parse_xdel, "5.0.0", PER_ID,
            "Delete entries of a stream.", "<key> <id> [<id> ...]", keys=ONE, key_flags="RW delete"),
    _stream("xdelex", -5, "write fast", parse_xdelex, "8.2.0", PER_ID,
            "Delete entries of a stream, and say what became of each and of who has it pending.",
            "<key> [KEEPREF|DELREF|ACKED] IDS <numids> <id> [<id> ...]", keys=ONE, key_flags="RW delete"),
    _stream("xtrim", -4, "write", parse_xtrim, "5.0.0", "O(N) over what is trimmed",
            "Drop a stream's oldest entries.",
            "<key> MAXLEN|MINID [=|~] <threshold> [LIMIT <count>] [KEEPREF|DELREF|ACKED]",
            keys=ONE, key_flags="RW delete", tips="nondeterministic_output"),
    _stream("xsetid", -3, "write denyoom fast", parse_xsetid, "5.0.0", "O(1)",
            "Set a stream's last id.", "<key> <last-id> [ENTRIESADDED <entries-added>] [MAXDELETEDID <id>]",
            keys=ONE, key_flags="RW update"),
    _stream("xcfgset", -4, "write fast", parse_xcfgset, "8.6.0", "O(1)",
            "Set the window in which a stream knows XADD's idempotency keys.",
            "<key> [IDMP-DURATION <seconds>] [IDMP-MAXSIZE <entries>]", keys=ONE, key_flags="RW update"),
    container(_stream("xinfo", -2, "", NO_CONTAINER, "5.0.0", "", "About channels' logs.", categories=""), "stream", [
        *XINFO,
        _stream("xinfo|stream", -3, "readonly", parse_xinfo_stream, "5.0.0", "O(1)",
                "The state of a channel's log.", "<key> [FULL [COUNT <count>]]", keys=SECOND, key_flags="RO access"),
    ]),
]
