"""Consumer groups of streams: their parsers, which make a command of the arguments, and their rows of the table."""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from functools import partial

from riverbus import commands
from riverbus.limits import REPEATS_MAX
from riverbus.messages import MessageId
from riverbus.wire.redis.grammar import Arguments, Option, Options, counted, quoting, wrong_use
from riverbus.wire.redis.parsing import (
    SYNTAX_ERROR,
    CommandError,
    LimitError,
    acknowledged_ids,
    checked_channel,
    in_range,
    integer,
    range_start,
    range_stop,
    stream_id,
    stream_ids,
    text_of,
    timeout_ms,
    writable_key,
    wrong_subcommand_use,
)
from riverbus.wire.redis.row import PER_ID, RETURNED, CommandRow, container, row

_UNBALANCED = "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be specified."
_DOLLAR = (
    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by "
    "specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set."
)

# --- XGROUP -----------------------------------------------------------------------------------------------------------


def _entries_read(argument: bytes) -> int | None:
    count = in_range(argument, -1, "ERR value for ENTRIESREAD must be positive or -1")
    return None if count == -1 else count


_ENTRIES_READ = Option("ENTRIESREAD <count>", "entries_read", _entries_read)
_CREATE = Options(Option("MKSTREAM"), _ENTRIES_READ, unknown=wrong_use)
_SETID = Options(_ENTRIES_READ, unknown=wrong_use)


def parse_xgroup_create(args: list[bytes]) -> commands.XGroupCreate | commands.ChannelGroupCreate:
    is_of_channel = len(args) > 5 and args[-1].upper() == b"CHANNEL"
    kind, args = (commands.ChannelGroupCreate, args[:-1]) if is_of_channel else (commands.XGroupCreate, args)
    given = _CREATE.read(args, 5)
    if len(args) > 8:
        raise wrong_subcommand_use(args)
    after = None if args[4] == b"$" else stream_id(args[4])
    return kind(writable_key(args[2]), checked_channel(args[3]), after, **given)


def parse_xgroup_setid(args: list[bytes]) -> commands.XGroupSetId:
    given = _SETID.read(args, 5)
    if len(args) > 7:
        raise wrong_subcommand_use(args)
    after = None if args[4] == b"$" else range_start(args[4]) if args[4] in (b"-", b"+") else stream_id(args[4])
    return commands.XGroupSetId(checked_channel(args[2]), checked_channel(args[3]), after, **given)


# --- reading and acknowledging ----------------------------------------------------------------------------------------


def _claim_ms(argument: bytes) -> int:
    if (ms := integer(argument, "ERR min-idle-time is not an integer or out of range")) < 0:
        raise CommandError("ERR min-idle-time must be a positive integer")
    return ms


READ_OPTIONS = (  # of XREAD and XREADGROUP
    Option("COUNT <count>", "limit", lambda it: max(0, integer(it)) or None),
    Option("BLOCK <milliseconds>", "block_ms", timeout_ms),
    Option("STREAMS <keys-and-ids>", size=lambda args, at: len(args) - at),
)
_XREADGROUP = Options(
    *READ_OPTIONS,
    Option("GROUP <group> <consumer>"),
    Option("NOACK", "no_ack"),
    Option("CLAIM <min-idle>", "claim_ms", _claim_ms),
)


def keys_and_ids(names: list[bytes] | None, unbalanced: str) -> tuple[list[bytes], list[bytes]]:
    """The two halves of what follows STREAMS. `names` is None if that option is missing."""
    if names is None:
        raise CommandError(SYNTAX_ERROR)
    half, odd = divmod(len(names), 2)
    if odd:
        raise CommandError(unbalanced)
    return names[:half], names[half:]


def parse_xreadgroup(args: list[bytes]) -> commands.XReadGroup:
    given = _XREADGROUP.read(args, 1)
    names, ids = keys_and_ids(given.pop("streams", None), _UNBALANCED)
    if "group" not in given:
        raise CommandError("ERR Missing GROUP option for XREADGROUP")
    after = tuple(map(_group_position, ids))
    keys = tuple(map(checked_channel, names))
    group, consumer = map(checked_channel, given.pop("group"))
    _check_repeats(keys)
    return commands.XReadGroup(group, consumer, keys, after, **given)


def _check_repeats(names: Sequence[Hashable]) -> None:
    if len(names) - len(set(names)) > REPEATS_MAX:
        raise LimitError(f"ERR the command repeats keys or ids more than {REPEATS_MAX} times")


def _group_position(argument: bytes) -> MessageId | None:
    if argument == b">":
        return None
    if argument in (b"$", b"+"):
        raise CommandError(_DOLLAR.replace("$", argument.decode()))
    return stream_id(argument)


REFERENCES = Option("KEEPREF|DELREF|ACKED", "references", is_once=True)
_NUMIDS = counted(
    "ERR Number of IDs must be a positive integer", "ERR The `numids` parameter must match the number of arguments"
)
_DELETE = Options(REFERENCES, Option("IDS <numids>", size=_NUMIDS, is_once=True))


def reference_ids(args: list[bytes], at: int) -> tuple[str, tuple[MessageId, ...]]:
    """The options of XACKDEL and XDELEX: what becomes of references to the entries, and their ids."""
    given = _DELETE.read(args, at)
    if "ids" not in given:
        raise CommandError(SYNTAX_ERROR)
    return given.get("references", "keepref"), stream_ids(given["ids"][1:])


def parse_xackdel(args: list[bytes]) -> commands.XAckDel:
    """XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]"""
    references, ids = reference_ids(args, 3)
    return commands.XAckDel(checked_channel(args[1]), checked_channel(args[2]), references, ids)


_XNACK = Options(
    Option(
        "IDS <numids>",
        size=counted("ERR numids must be a positive integer", "ERR number of IDs doesn't match numids"),
        if_incomplete="ERR syntax error, missing numids after IDS",
    ),
    Option(
        "RETRYCOUNT <count>",
        "deliveries",
        lambda it: in_range(it, 0, "ERR Invalid RETRYCOUNT value, must be >= 0"),
        if_incomplete="ERR syntax error, missing value after RETRYCOUNT",
    ),
    Option("FORCE"),
    unknown=quoting("ERR Unrecognized XNACK option"),
)


def parse_xnack(args: list[bytes]) -> commands.XNack:
    mode = text_of(args[3]).lower()
    if mode not in ("silent", "fail", "fatal"):
        raise CommandError("ERR mode must be SILENT, FAIL, or FATAL")
    given = _XNACK.read(args, 4)
    if "ids" not in given:
        raise CommandError("ERR syntax error, expected IDS keyword")
    key, group = map(checked_channel, args[1:3])
    return commands.XNack(key, group, mode, stream_ids(given.pop("ids")[1:]), **given)


# --- who has what -----------------------------------------------------------------------------------------------------


def parse_xpending(args: list[bytes]) -> commands.XPending:
    """XPENDING key group [[IDLE min-idle] start end count [consumer]]"""
    key, group = checked_channel(args[1]), checked_channel(args[2])
    if len(args) == 3:
        return commands.XPending(key, group)
    if not 6 <= len(args) <= 9:
        raise CommandError(SYNTAX_ERROR)
    at, min_idle_ms = 3, 0
    if args[3].upper() == b"IDLE":
        min_idle_ms = integer(args[4])
        if len(args) < 8:
            raise CommandError(SYNTAX_ERROR)
        at = 5
    limit = max(0, integer(args[at + 2]))
    first, last = range_start(args[at]), range_stop(args[at + 1])
    consumer = checked_channel(args[at + 3]) if at + 3 < len(args) else None
    return commands.XPending(key, group, first, last, limit, consumer, min_idle_ms)


def _claim_number(option: str, argument: bytes) -> int:
    return integer(argument, f"ERR Invalid {option} option argument for XCLAIM")


_XCLAIM = Options(
    Option("IDLE <ms>", "delivered", lambda it: (_claim_number("IDLE", it), None)),
    Option("TIME <unix-ms>", "delivered", lambda it: (None, _claim_number("TIME", it))),
    Option("RETRYCOUNT <count>", "retry_count", partial(_claim_number, "RETRYCOUNT")),
    Option("FORCE"),
    Option("JUSTID", "just_id"),
    Option("LASTID <id>", "last_id", stream_id),
    unknown=quoting("ERR Unrecognized XCLAIM option"),
)


def parse_xclaim(args: list[bytes]) -> commands.XClaim:
    min_idle_ms = max(0, integer(args[4], "ERR Invalid min-idle-time argument for XCLAIM"))
    ids: list[MessageId] = []
    at = 5
    while at < len(args):
        try:
            ids.append(stream_id(args[at]))
        except CommandError:
            break
        at += 1
    key, group, consumer = map(checked_channel, args[1:4])
    _check_repeats(ids)
    given = _XCLAIM.read(args, at)
    idle_ms, time_ms = given.pop("delivered", (None, None))
    return commands.XClaim(key, group, consumer, min_idle_ms, tuple(ids), idle_ms, time_ms, **given)


def _autoclaim_count(argument: bytes) -> int:
    if (limit := integer(argument, "ERR COUNT must be > 0", at_least=1)) > 2**59:  # LONG_MAX / sizeof(streamID)
        raise CommandError("ERR COUNT must be > 0")
    return limit


_XAUTOCLAIM = Options(Option("COUNT <count>", "limit", _autoclaim_count), Option("JUSTID", "just_id"))


def parse_xautoclaim(args: list[bytes]) -> commands.XAutoClaim:
    min_idle_ms = max(0, integer(args[4], "ERR Invalid min-idle-time argument for XAUTOCLAIM"))
    start = range_start(args[5])
    given = _XAUTOCLAIM.read(args, 6)
    key, group, consumer = map(checked_channel, args[1:4])
    return commands.XAutoClaim(key, group, consumer, min_idle_ms, start, **given)


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_stream = partial(row, group="stream", categories="stream")

GROUPS: list[CommandRow] = [
    container(_stream, "xgroup", "5.0.0", "Groups of consumers.", [
        _stream(parse_xgroup_create, "denyoom", "5.0.0", "O(1)", "Make a group, which reads on from an id.",
                f"<key> <group> <id|$> {_CREATE.usage} [CHANNEL]", key_flags="RW insert"),
        _stream(Arguments(commands.XGroupCreateConsumer, *[checked_channel] * 3), "denyoom", "6.2.0", "O(1)",
                "Make a consumer.", "<key> <group> <consumer>", key_flags="RW insert"),
        _stream(commands.XGroupDelConsumer, "", "5.0.0", "O(N) over what it has pending",
                "Delete a consumer and what it has pending.", key_flags="RW delete"),
        _stream(commands.XGroupDestroy, "", "5.0.0", "O(N) over what is pending", "Delete a group.",
                key_flags="RW delete"),
        _stream(parse_xgroup_setid, "", "5.0.0", "O(1)", "Set where a group reads on.",
                f"<key> <group> <id|$> {_SETID.usage}", key_flags="RW update"),
    ]),
    _stream(parse_xreadgroup, "blocking", "5.0.0", RETURNED,
            "Entries for a consumer of a group: new ones, which become pending, or its own pending ones.",
            "GROUP <group> <consumer> [COUNT <count>] [BLOCK <milliseconds>] [NOACK] [CLAIM <min-idle>] "
            "STREAMS <key> [<key> ...] <id|>> [<id|>> ...]", key_flags="RO access", key_keyword="STREAMS",
            key_keyword_from=4, layout="_ key key ..STREAMS streams offsets"),
    _stream(Arguments(commands.XAck, checked_channel, checked_channel, tail=acknowledged_ids), "fast", "5.0.0", PER_ID,
            "Entries are done: they are pending no more.", "<key> <group> <id> [<id> ...]", key_flags="RW update",
            layout="key key ids"),
    row(Arguments(commands.BusAck, checked_channel, checked_channel, tail=acknowledged_ids), "fast", "0.1.0", PER_ID,
        "XACK that also drops old messages, if no group needs them and the channel's rule no longer keeps them.",
        "<channel> <group> [<id> ...]", group="bus", categories="stream", key_flags="RW delete", layout="key key ids"),
    _stream(parse_xackdel, "fast", "8.2.0", PER_ID, "Acknowledge entries and delete them.",
            "<key> <group> [KEEPREF|DELREF|ACKED] IDS <numids> <id> [<id> ...]", key_flags="RW delete"),
    _stream(parse_xnack, "fast", "8.8.0", PER_ID,
            "Give pending entries back: they stay pending, and any consumer may claim them at once.",
            "<key> <group> (SILENT|FAIL|FATAL) IDS <numids> <id> [<id> ...] [RETRYCOUNT <count>] [FORCE]",
            key_flags="RW update"),
    _stream(parse_xpending, "", "5.0.0", "O(N) over what is returned", "What a group has pending.",
            "<key> <group> [[IDLE <min-idle>] <start> <end> <count> [<consumer>]]", key_flags="RO access",
            tips="nondeterministic_output"),
    _stream(parse_xclaim, "fast", "5.0.0", PER_ID, "Make pending entries another consumer's.",
            f"<key> <group> <consumer> <min-idle> <id> [<id> ...] {_XCLAIM.usage}", key_flags="RW update",
            tips="nondeterministic_output"),
    _stream(parse_xautoclaim, "fast", "6.2.0", "O(1) for a small COUNT",
            "Make entries that are pending for long another consumer's.",
            f"<key> <group> <consumer> <min-idle> <start> {_XAUTOCLAIM.usage}", key_flags="RW delete",
            tips="nondeterministic_output"),
]
