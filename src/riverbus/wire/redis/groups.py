"""Consumer groups of streams: their parsers, which make a command of the arguments, and their rows of the table."""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from functools import partial

from riverbus import commands
from riverbus.commands import Command
from riverbus.limits import REPEATS_MAX
from riverbus.messages import MessageId
from riverbus.wire.redis.makers import NO_CONTAINER, ONE, PER_ID, RETURNED, SECOND, container, row, row_of
from riverbus.wire.redis.parsing import (
    SYNTAX_ERROR,
    CommandError,
    LimitError,
    acknowledged_ids,
    checked_channel,
    in_range,
    integer,
    options_of,
    range_start,
    range_stop,
    reference_ids,
    stream_id,
    stream_ids,
    text_of,
    timeout_ms,
    writable_key,
    wrong_subcommand_use,
)
from riverbus.wire.redis.row import CommandRow

_DOLLAR = (
    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by "
    "specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set."
)

# --- XGROUP -----------------------------------------------------------------------------------------------------------


def parse_xgroup_create(args: list[bytes]) -> Command:
    """XGROUP CREATE key group id|$ [MKSTREAM] [ENTRIESREAD entries-read] [CHANNEL]"""
    is_of_channel = len(args) > 5 and args[-1].upper() == b"CHANNEL"
    kind, args = (commands.ChannelGroupCreate, args[:-1]) if is_of_channel else (commands.XGroupCreate, args)
    mkstream, entries_read = _group_options(args, is_create=True)
    if len(args) > 8:
        raise wrong_subcommand_use("xgroup", args[1])
    after = None if args[4] == b"$" else stream_id(args[4])
    return kind(writable_key(args[2]), checked_channel(args[3]), after, mkstream, entries_read)


def parse_xgroup_setid(args: list[bytes]) -> Command:
    """XGROUP SETID key group id|$ [ENTRIESREAD entries-read]"""
    _, entries_read = _group_options(args, is_create=False)
    if len(args) > 7:
        raise wrong_subcommand_use("xgroup", args[1])
    after = None if args[4] == b"$" else range_start(args[4]) if args[4] in (b"-", b"+") else stream_id(args[4])
    return commands.XGroupSetId(checked_channel(args[2]), checked_channel(args[3]), after, entries_read)


def _group_options(args: list[bytes], *, is_create: bool) -> tuple[bool, int | None]:
    mkstream, entries_read = False, None
    flags = (b"MKSTREAM",) if is_create else ()
    wrong = partial(wrong_subcommand_use, "xgroup", args[1])
    for option, value in options_of(args[5:], (b"ENTRIESREAD",), flags, lambda _: wrong()):
        if option == b"MKSTREAM":
            mkstream = True
        else:
            count = in_range(value, -1, "ERR value for ENTRIESREAD must be positive or -1")
            entries_read = None if count == -1 else count
    return mkstream, entries_read


def parse_xgroup_createconsumer(args: list[bytes]) -> Command:
    return commands.XGroupCreateConsumer(*map(checked_channel, args[2:5]))


# --- reading and acknowledging ----------------------------------------------------------------------------------------


def parse_xreadgroup(args: list[bytes]) -> Command:
    """XREADGROUP GROUP group consumer [COUNT n] [BLOCK ms] [NOACK] [CLAIM min-idle] STREAMS key [...] id [...]"""
    group = consumer = None
    limit = block_ms = claim_ms = None
    no_ack = False
    at = 1
    while True:
        more = len(args) - 1 - at
        if more < 0:
            raise CommandError(SYNTAX_ERROR)
        match args[at].upper():
            case b"BLOCK" if more:
                block_ms = timeout_ms(args[at + 1])
                at += 2
            case b"COUNT" if more:
                limit = max(0, integer(args[at + 1])) or None
                at += 2
            case b"CLAIM" if more:
                claim_ms = integer(args[at + 1], "ERR min-idle-time is not an integer or out of range")
                if claim_ms < 0:
                    raise CommandError("ERR min-idle-time must be a positive integer")
                at += 2
            case b"GROUP" if more >= 2:
                group, consumer = args[at + 1 : at + 3]
                at += 3
            case b"NOACK":
                no_ack = True
                at += 1
            case b"STREAMS" if more:
                break
            case _:
                raise CommandError(SYNTAX_ERROR)
    names = args[at + 1 :]
    if len(names) % 2:
        raise CommandError(
            "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be specified."
        )
    if group is None or consumer is None:
        raise CommandError("ERR Missing GROUP option for XREADGROUP")
    half = len(names) // 2
    after = tuple(map(_group_position, names[half:]))
    keys = tuple(map(checked_channel, names[:half]))
    group, consumer = checked_channel(group), checked_channel(consumer)
    _check_repeats(keys)
    return commands.XReadGroup(group, consumer, keys, after, limit, block_ms, no_ack, claim_ms)


def _check_repeats(names: Sequence[Hashable]) -> None:
    if len(names) - len(set(names)) > REPEATS_MAX:
        raise LimitError(f"ERR the command repeats keys or ids more than {REPEATS_MAX} times")


def _group_position(argument: bytes) -> MessageId | None:
    if argument == b">":
        return None
    if argument in (b"$", b"+"):
        raise CommandError(_DOLLAR.replace("$", argument.decode()))
    return stream_id(argument)


def parse_xack(args: list[bytes]) -> Command:
    """XACK key group id [id ...]"""
    return commands.XAck(checked_channel(args[1]), checked_channel(args[2]), acknowledged_ids(args[3:]))


def parse_ack(args: list[bytes]) -> Command:
    """BUS.ACK channel group [id ...]"""
    return commands.BusAck(checked_channel(args[1]), checked_channel(args[2]), acknowledged_ids(args[3:]))


def parse_xackdel(args: list[bytes]) -> Command:
    """XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]"""
    references, ids = reference_ids(args, 3)
    return commands.XAckDel(checked_channel(args[1]), checked_channel(args[2]), references, ids)


def parse_xnack(args: list[bytes]) -> Command:
    """XNACK key group SILENT | FAIL | FATAL IDS numids id [id ...] [RETRYCOUNT count] [FORCE]"""
    mode = text_of(args[3]).lower()
    if mode not in ("silent", "fail", "fatal"):
        raise CommandError("ERR mode must be SILENT, FAIL, or FATAL")
    ids: list[bytes] = []
    deliveries, force = None, False
    at = 4
    while at < len(args):
        option = args[at].upper()
        value = args[at + 1] if at + 1 < len(args) else None
        at += 2
        if option == b"FORCE":
            force = True
            at -= 1
        elif option == b"IDS":
            if value is None:
                raise CommandError("ERR syntax error, missing numids after IDS")
            count = integer(value, "ERR numids must be a positive integer", at_least=1)
            ids = args[at : at + count]
            if len(ids) < count:
                raise CommandError("ERR number of IDs doesn't match numids")
            at += count
        elif option == b"RETRYCOUNT":
            if value is None:
                raise CommandError("ERR syntax error, missing value after RETRYCOUNT")
            deliveries = in_range(value, 0, "ERR Invalid RETRYCOUNT value, must be >= 0")
        else:
            raise CommandError(f"ERR Unrecognized XNACK option '{text_of(args[at - 2])}'")
    if not ids:
        raise CommandError("ERR syntax error, expected IDS keyword")
    key, group = map(checked_channel, args[1:3])
    return commands.XNack(key, group, mode, stream_ids(ids), deliveries, force)


# --- who has what -----------------------------------------------------------------------------------------------------


def parse_xpending(args: list[bytes]) -> Command:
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


def parse_xclaim(args: list[bytes]) -> Command:
    """XCLAIM key group consumer min-idle id [id ...] [IDLE ms] [TIME ms] [RETRYCOUNT n] [FORCE] [JUSTID] [LASTID id]"""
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
    command = commands.XClaim(key, group, consumer, min_idle_ms, tuple(ids))
    valued = (b"IDLE", b"TIME", b"RETRYCOUNT", b"LASTID")
    for option, value in options_of(args[at:], valued, (b"FORCE", b"JUSTID"), _unknown_claim_option):
        command = _claim_option(command, option, value)
    return command


def _unknown_claim_option(option: bytes) -> CommandError:
    return CommandError(f"ERR Unrecognized XCLAIM option '{text_of(option)}'")


def _claim_option(command: commands.XClaim, option: bytes, value: bytes) -> commands.XClaim:
    if option == b"FORCE":
        return command._replace(force=True)
    if option == b"JUSTID":
        return command._replace(just_id=True)
    if option == b"LASTID":
        return command._replace(last_id=stream_id(value))
    number = integer(value, f"ERR Invalid {option.decode()} option argument for XCLAIM")
    if option == b"IDLE":
        return command._replace(idle_ms=number, time_ms=None)
    if option == b"TIME":
        return command._replace(time_ms=number, idle_ms=None)
    return command._replace(retry_count=number)


def parse_xautoclaim(args: list[bytes]) -> Command:
    """XAUTOCLAIM key group consumer min-idle start [COUNT count] [JUSTID]"""
    min_idle_ms = max(0, integer(args[4], "ERR Invalid min-idle-time argument for XAUTOCLAIM"))
    start = range_start(args[5])
    limit, just_id = 100, False
    for option, value in options_of(args[6:], (b"COUNT",), (b"JUSTID",)):
        if option == b"JUSTID":
            just_id = True
        elif (limit := integer(value, "ERR COUNT must be > 0", at_least=1)) > 2**59:  # LONG_MAX / sizeof(streamID)
            raise CommandError("ERR COUNT must be > 0")
    key, group, consumer = map(checked_channel, args[1:4])
    return commands.XAutoClaim(key, group, consumer, min_idle_ms, start, limit, just_id)


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_stream = partial(row, group="stream", categories="stream")

GROUPS: list[CommandRow] = [
    container(_stream("xgroup", -2, "", NO_CONTAINER, "5.0.0", "", "Groups of consumers.", categories=""), "stream", [
        _stream("xgroup|create", -5, "write denyoom", parse_xgroup_create, "5.0.0", "O(1)",
                "Make a group, which reads on from an id.",
                "<key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>] [CHANNEL]",
                keys=SECOND, key_flags="RW insert"),
        _stream("xgroup|createconsumer", 5, "write denyoom", parse_xgroup_createconsumer, "6.2.0", "O(1)",
                "Make a consumer.", "<key> <group> <consumer>", keys=SECOND, key_flags="RW insert"),
        row_of(_stream, commands.XGroupDelConsumer, "", "5.0.0", "O(N) over what it has pending",
               "Delete a consumer and what it has pending.", key_flags="RW delete"),
        row_of(_stream, commands.XGroupDestroy, "", "5.0.0", "O(N) over what is pending", "Delete a group.",
               key_flags="RW delete"),
        _stream("xgroup|setid", -5, "write", parse_xgroup_setid, "5.0.0", "O(1)",
                "Set where a group reads on.", "<key> <group> <id|$> [ENTRIESREAD <count>]",
                keys=SECOND, key_flags="RW update"),
    ]),
    _stream("xreadgroup", -7, "write blocking movablekeys", parse_xreadgroup, "5.0.0", RETURNED,
            "Entries for a consumer of a group: new ones, which become pending, or its own pending ones.",
            "GROUP <group> <consumer> [COUNT <count>] [BLOCK <milliseconds>] [NOACK] [CLAIM <min-idle>] "
            "STREAMS <key> [<key> ...] <id|>> [<id|>> ...]",
            key_flags="RO access", key_keyword="STREAMS", key_keyword_from=4,
            layout="_ key key ..STREAMS streams offsets"),
    _stream("xack", -4, "write fast", parse_xack, "5.0.0", PER_ID,
            "Entries are done: they are pending no more.", "<key> <group> <id> [<id> ...]",
            keys=ONE, key_flags="RW update", layout="key key ids"),
    row("bus.ack", -3, "write fast", parse_ack, "0.1.0", PER_ID,
        "XACK that also drops old messages, if no group needs them and the channel's rule no longer keeps them.",
        "<channel> <group> [<id> ...]", group="bus", categories="stream", keys=ONE, key_flags="RW delete",
        layout="key key ids"),
    _stream("xackdel", -6, "write fast", parse_xackdel, "8.2.0", PER_ID,
            "Acknowledge entries and delete them.", "<key> <group> [KEEPREF|DELREF|ACKED] IDS <numids> <id> [<id> ...]",
            keys=ONE, key_flags="RW delete"),
    _stream("xnack", -7, "write fast", parse_xnack, "8.8.0", PER_ID,
            "Give pending entries back: they stay pending, and any consumer may claim them at once.",
            "<key> <group> (SILENT|FAIL|FATAL) IDS <numids> <id> [<id> ...] [RETRYCOUNT <count>] [FORCE]",
            keys=ONE, key_flags="RW update"),
    _stream("xpending", -3, "readonly", parse_xpending, "5.0.0", "O(N) over what is returned",
            "What a group has pending.", "<key> <group> [[IDLE <min-idle>] <start> <end> <count> [<consumer>]]",
            keys=ONE, key_flags="RO access", tips="nondeterministic_output"),
    _stream("xclaim", -6, "write fast", parse_xclaim, "5.0.0", PER_ID,
            "Make pending entries another consumer's.",
            "<key> <group> <consumer> <min-idle> <id> [<id> ...] [IDLE <ms>] [TIME <unix-ms>] [RETRYCOUNT <count>] "
            "[FORCE] [JUSTID] [LASTID <id>]",
            keys=ONE, key_flags="RW update", tips="nondeterministic_output"),
    _stream("xautoclaim", -6, "write fast", parse_xautoclaim, "6.2.0", "O(1) for a small COUNT",
            "Make entries that are pending for long another consumer's.",
            "<key> <group> <consumer> <min-idle> <start> [COUNT <count>] [JUSTID]",
            keys=ONE, key_flags="RW delete", tips="nondeterministic_output"),
]

XINFO = [
    row_of(_stream, commands.XInfoConsumers, "", "5.0.0", "O(1)", "A group's consumers.", key_flags="RO access",
           tips="nondeterministic_output"),
    row_of(_stream, commands.XInfoGroups, "", "5.0.0", "O(1)", "A stream's groups.", key_flags="RO access"),
]
