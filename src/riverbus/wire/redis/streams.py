"""Streams without their groups: their parsers, which make a command of the arguments, and their rows of the table."""

from __future__ import annotations

from functools import partial
from typing import Any, Literal, NoReturn

from riverbus import commands
from riverbus.commands import Trim
from riverbus.commands.fields import encode_fields
from riverbus.limits import FIELDS_BYTES_MAX, IDEMPOTENCY_KEY_BYTES_MAX, IDMP_DURATION_S_MAX, IDMP_SIZE_MAX
from riverbus.messages import ID_MIN, XADD, MessageId
from riverbus.wire.redis.grammar import Arguments, Option, Options
from riverbus.wire.redis.groups import READ_OPTIONS, REFERENCES, keys_and_ids, reference_ids
from riverbus.wire.redis.parsing import (
    CommandError,
    LimitError,
    checked_body,
    checked_channel,
    in_range,
    integer,
    range_start,
    range_stop,
    stream_id,
    stream_ids,
    writable_key,
    wrong_arity,
    wrong_subcommand_use,
)
from riverbus.wire.redis.row import PER_ID, RETURNED, CommandRow, container, row

_XINFO_COUNT = 10  # the default of XINFO STREAM FULL
_UNBALANCED = "ERR Unbalanced 'xread' list of streams: for each stream key an ID, '+', or '$' must be specified."
_TWO_STRATEGIES = "ERR syntax error, MAXLEN and MINID options at the same time are not compatible"
_TWO_IDEMPOTENCY_KEYS = "ERR IDMP/IDMPAUTO specified multiple times"

# --- writing ----------------------------------------------------------------------------------------------------------


def _threshold_size(args: list[bytes], at: int) -> int:
    """[= | ~] threshold"""
    return 2 if args[at] in (b"~", b"=") and at + 1 < len(args) else 1


def _maxlen(values: list[bytes]) -> tuple[int, None, bool]:
    """The first three fields of `Trim`."""
    return in_range(values[-1], 0, "ERR The MAXLEN argument must be >= 0."), None, values[0] == b"~"


def _minid(values: list[bytes]) -> tuple[None, MessageId, bool]:
    return None, stream_id(values[-1]), values[0] == b"~"


def _idempotency_key(producer: bytes, idempotent_id: bytes | None = None) -> tuple[bytes, bytes | None]:
    if not producer:
        raise CommandError("ERR IDMP requires a non-empty producer ID")
    if idempotent_id == b"":
        raise CommandError("ERR IDMP requires a non-empty idempotent ID")
    for part in (producer, idempotent_id or b""):
        if len(part) > IDEMPOTENCY_KEY_BYTES_MAX:
            raise LimitError(f"ERR idempotency key of {len(part)} bytes, the limit is {IDEMPOTENCY_KEY_BYTES_MAX}")
    return producer, idempotent_id


_TRIM_OPTIONS = (
    Option("MAXLEN <threshold>", "strategy", _maxlen, size=_threshold_size, if_repeated=_TWO_STRATEGIES),
    Option("MINID <threshold>", "strategy", _minid, size=_threshold_size, if_repeated=_TWO_STRATEGIES),
    Option("LIMIT <count>", "limit", lambda it: in_range(it, 0, "ERR The LIMIT argument must be >= 0.")),
    REFERENCES,
)
_XTRIM = Options(*_TRIM_OPTIONS)
_XADD = Options(
    *_TRIM_OPTIONS,
    Option("NOMKSTREAM"),
    Option("IDMPAUTO <producer>", "idmp", _idempotency_key, if_repeated=_TWO_IDEMPOTENCY_KEYS),
    Option("IDMP <producer> <id>", "idmp", lambda it: _idempotency_key(*it), if_repeated=_TWO_IDEMPOTENCY_KEYS),
    rest="entry",
)


def _trim(given: dict[str, Any]) -> Trim | None:
    limit = given.get("limit")
    if limit and "strategy" not in given:
        raise CommandError("ERR syntax error, LIMIT cannot be used without specifying a trimming strategy")
    maxlen, minid, is_approximate = given.get("strategy", (None, None, False))
    if limit is not None and not is_approximate:
        raise CommandError("ERR syntax error, LIMIT cannot be used without the special ~ option")
    if "strategy" not in given:
        return None
    return Trim(maxlen, minid, is_approximate, limit, given.get("references", "keepref"))


def parse_xadd(args: list[bytes]) -> commands.XAdd | commands.Publish:
    """XADD key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO producer | IDMP producer id] [MAXLEN | MINID ...]
    <* | id> field value [field value ...]

    The plain form with `*` is a Publish, which travels as messages do.
    """
    if args[2] == b"*" and len(args) % 2:
        body = checked_body(encode_fields(args[3:]), FIELDS_BYTES_MAX, "entry")
        return commands.Publish(writable_key(args[1]), XADD, [body], "id")
    given = _XADD.read(args, 2)
    id_argument, *fields = given["entry"] or [b"*"]
    id_, is_seq_auto = (None, False) if id_argument == b"*" else _new_id(id_argument)
    trim = _trim(given)
    producer, idempotent_id = given.get("idmp", (None, None))
    if len(fields) < 2 or len(fields) % 2:
        raise wrong_arity("xadd")
    if id_ == ID_MIN and not is_seq_auto:
        raise CommandError("ERR The ID specified in XADD must be greater than 0-0")
    if producer is not None and id_ is not None:
        raise CommandError("ERR IDMP/IDMPAUTO can be used only with auto-generated IDs")
    body = checked_body(encode_fields(fields), FIELDS_BYTES_MAX, "entry")
    return commands.XAdd(
        writable_key(args[1]), body, id_, is_seq_auto, "nomkstream" in given, trim, producer, idempotent_id
    )


def _new_id(argument: bytes) -> tuple[MessageId, bool]:
    """An id, or `ms-*`, and which of the two it is."""
    ms, dash, seq = argument.partition(b"-")
    if dash and seq == b"*":
        return stream_id(ms), True
    return stream_id(argument), False


def parse_xtrim(args: list[bytes]) -> commands.XTrim:
    given = _XTRIM.read(args, 2)
    if "strategy" not in given and not given.get("limit"):
        raise CommandError("ERR syntax error, XTRIM must be called with a trimming strategy")
    trim = _trim(given)
    assert trim is not None
    return commands.XTrim(checked_channel(args[1]), trim)


def parse_xdelex(args: list[bytes]) -> commands.XDelEx:
    """XDELEX key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]"""
    references, ids = reference_ids(args, 2)
    return commands.XDelEx(checked_channel(args[1]), references, ids)


def parse_xsetid(args: list[bytes]) -> commands.XSetId:
    last_id = stream_id(args[2])

    def max_deleted(argument: bytes) -> MessageId:
        if last_id < (id_ := stream_id(argument)):
            raise CommandError("ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id")
        return id_

    given = Options(
        Option("ENTRIESADDED <n>", "entries_added", lambda it: in_range(it, 0, "ERR entries_added must be positive")),
        Option("MAXDELETEDID <id>", "max_deleted", max_deleted),
    ).read(args, 3)
    return commands.XSetId(checked_channel(args[1]), last_id, **given)


def _window_option(keyword: str, field: str, most: int, unit: str) -> Option:
    error = f"ERR {keyword} must be between 1 and {most} {unit}"
    return Option(f"{keyword} <{unit}>", field, lambda it: in_range(it, 1, error, most))


_XCFGSET = Options(  # the window in which XADD's IDMP knows duplicates
    _window_option("IDMP-DURATION", "duration_s", IDMP_DURATION_S_MAX, "seconds"),
    _window_option("IDMP-MAXSIZE", "max_size", IDMP_SIZE_MAX, "entries"),
)


def parse_xcfgset(args: list[bytes]) -> commands.XCfgSet:
    given = _XCFGSET.read(args, 2)
    return commands.XCfgSet(checked_channel(args[1]), given.get("duration_s"), given.get("max_size"))


# --- reading ----------------------------------------------------------------------------------------------------------


_XRANGE = Options(Option("COUNT <count>", "limit", lambda it: max(0, integer(it))), Option("CHANNEL"))


def parse_xrange(args: list[bytes]) -> commands.XRange | commands.ChannelRange:
    """XRANGE, and XREVRANGE, which names the end first."""
    reverse = args[0].lower() == b"xrevrange"
    start, stop = (args[3], args[2]) if reverse else args[2:4]
    first, last = range_start(start), range_stop(stop)
    given = _XRANGE.read(args, 4)
    kind = commands.ChannelRange if "channel" in given else commands.XRange
    return kind(checked_channel(args[1]), first, last, given.get("limit"), reverse)


def _only_for_groups(keyword: str) -> Option:
    def refuse(_: bytes) -> NoReturn:
        raise CommandError(f"ERR The {keyword} option is only supported by XREADGROUP. You called XREAD instead.")

    return Option(f"{keyword} <anything>", read=refuse)


_XREAD = Options(*READ_OPTIONS, _only_for_groups("GROUP"), _only_for_groups("NOACK"))


def parse_xread(args: list[bytes]) -> commands.XRead:
    given = _XREAD.read(args, 1)
    names, ids = keys_and_ids(given.get("streams"), _UNBALANCED)
    channels, after = tuple(map(checked_channel, names)), tuple(map(_read_position, ids))
    return commands.XRead(channels, after, given.get("limit"), given.get("block_ms"))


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


def parse_xinfo_stream(args: list[bytes]) -> commands.XInfoStream:
    """XINFO STREAM key [FULL [COUNT count]]"""
    keywords = [keyword.upper() for keyword in args[3:5]]
    if (len(args), keywords) not in ((3, []), (4, [b"FULL"]), (6, [b"FULL", b"COUNT"])):
        raise wrong_subcommand_use(args)
    limit = integer(args[5]) if len(args) == 6 else -1
    return commands.XInfoStream(checked_channel(args[2]), bool(keywords), _XINFO_COUNT if limit < 0 else limit)


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_stream = partial(row, group="stream", categories="stream")

STREAMS: list[CommandRow] = [
    _stream(parse_xadd, "denyoom fast", "5.0.0", "O(1), and O(N) over what is trimmed",
            "Append an entry of fields to a channel's log.",
            "<key> [NOMKSTREAM] [KEEPREF|DELREF|ACKED] [IDMPAUTO <producer>|IDMP <producer> <id>] "
            "[MAXLEN|MINID [=|~] <threshold> [LIMIT <count>]] <*|id> <field> <value> [<field> <value> ...]",
            key_flags="RW update", tips="nondeterministic_output", layout="key ..* fields"),
    _stream(commands.XLen, "fast", "5.0.0", "O(1)", "How many messages of a channel are kept.", key_flags="RO"),
    _stream(parse_xrange, "", "5.0.0", RETURNED, "Messages of a channel between two ids.",
            f"<key> <start> <end> {_XRANGE.usage}", name="xrange", key_flags="RO access"),
    _stream(parse_xrange, "", "5.0.0", RETURNED, "Messages of a channel between two ids, the newest first.",
            f"<key> <end> <start> {_XRANGE.usage}", name="xrevrange", key_flags="RO access"),
    _stream(parse_xread, "blocking", "5.0.0", RETURNED,
            "Messages of channels after ids, waiting for the first if asked to.",
            "[COUNT <count>] [BLOCK <milliseconds>] STREAMS <key> [<key> ...] <id|$|+> [<id|$|+> ...]",
            key_flags="RO access", key_keyword="STREAMS", layout="..STREAMS streams offsets"),
    _stream(Arguments(commands.XDel, checked_channel, tail=stream_ids), "fast", "5.0.0", PER_ID,
            "Delete entries of a stream.", "<key> <id> [<id> ...]", key_flags="RW delete"),
    _stream(parse_xdelex, "fast", "8.2.0", PER_ID,
            "Delete entries of a stream, and say what became of each and of who has it pending.",
            "<key> [KEEPREF|DELREF|ACKED] IDS <numids> <id> [<id> ...]", key_flags="RW delete"),
    _stream(parse_xtrim, "", "5.0.0", "O(N) over what is trimmed", "Drop a stream's oldest entries.",
            "<key> MAXLEN|MINID [=|~] <threshold> [LIMIT <count>] [KEEPREF|DELREF|ACKED]", key_flags="RW delete",
            tips="nondeterministic_output"),
    _stream(parse_xsetid, "denyoom fast", "5.0.0", "O(1)", "Set a stream's last id.",
            "<key> <last-id> [ENTRIESADDED <entries-added>] [MAXDELETEDID <id>]", key_flags="RW update"),
    _stream(parse_xcfgset, "fast", "8.6.0", "O(1)", "Set the window in which a stream knows XADD's idempotency keys.",
            f"<key> {_XCFGSET.usage}", arity=-4, key_flags="RW update"),
    container(_stream, "xinfo", "5.0.0", "About channels' logs.", [
        _stream(commands.XInfoConsumers, "", "5.0.0", "O(1)", "A group's consumers.", key_flags="RO access",
                tips="nondeterministic_output"),
        _stream(commands.XInfoGroups, "", "5.0.0", "O(1)", "A stream's groups.", key_flags="RO access"),
        _stream(parse_xinfo_stream, "", "5.0.0", "O(1)", "The state of a channel's log.",
                "<key> [FULL [COUNT <count>]]", key_flags="RO access"),
    ], layout="_ key"),
]
