"""Sorted sets: their parsers, which make a command of the arguments, and their rows of the table."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from math import inf, isinf
from typing import TypeAlias

from riverbus import commands
from riverbus.commands import ZADD_CH, ZADD_GT, ZADD_INCR, ZADD_LT, ZADD_NX, ZADD_XX, Command, RangeEnd
from riverbus.limits import SCORE_BYTES_MAX
from riverbus.wire.redis.collections import SCAN_USAGE, parse_picks, parse_scan_of, pop_count
from riverbus.wire.redis.grammar import Arguments, Option, Options
from riverbus.wire.redis.parsing import (
    SYNTAX_ERROR,
    CommandError,
    checked_body,
    checked_channel,
    integer,
    writable_key,
    wrong_arity,
)
from riverbus.wire.redis.row import CommandRow, row

ParseEnd: TypeAlias = Callable[[bytes, bool], RangeEnd]  # the flag is True for the high end

_FLAGS = {b"NX": ZADD_NX, b"XX": ZADD_XX, b"GT": ZADD_GT, b"LT": ZADD_LT, b"CH": ZADD_CH, b"INCR": ZADD_INCR}
_NOT_A_FLOAT = "ERR value is not a valid float"
_DOUBLE = re.compile(  # what C's strtod reads, except NaN
    rb"""[+-]? (?: (?P<decimal> \d++\.?\d* | \.\d+ ) (?: e[+-]?\d+ )?
                 | 0x (?P<hex> [\da-f]++\.?[\da-f]* | \.[\da-f]+ ) (?: p[+-]?\d+ )?
                 | inf | infinity )""",
    re.IGNORECASE | re.VERBOSE,
)

# --- scores and ranges ------------------------------------------------------------------------------------------------


def read_double(text: bytes, error: str) -> tuple[float, bool]:
    """The number, and whether it was rounded to zero or to infinity."""
    if len(text) > SCORE_BYTES_MAX or (match := _DOUBLE.fullmatch(text)) is None:
        raise CommandError(error)
    try:
        number = float.fromhex(text.decode()) if match["hex"] else float(text)
    except OverflowError:
        number = -inf if text.startswith(b"-") else inf
    digits = match["decimal"] or match["hex"] or b""
    return number, (number == 0 or isinf(number)) and bool(digits.strip(b"0."))


def read_score(text: bytes, error: str = _NOT_A_FLOAT) -> float:
    score, is_out_of_range = read_double(text, error)
    if is_out_of_range:
        raise CommandError(error)
    return score


def _by_rank(text: bytes, is_high: bool) -> RangeEnd:
    return RangeEnd(integer(text), is_high)


def _by_score(text: bytes, is_high: bool) -> RangeEnd:
    """Redis is more lenient here than with a score: it skips leading spaces, rounds, and takes no text as 0."""
    score, _ = read_double((text.removeprefix(b"(") or b"0").lstrip(), "ERR min or max is not a float")
    return RangeEnd(score, is_high != text.startswith(b"("))


def _by_member(text: bytes, is_high: bool) -> RangeEnd:
    if text in (b"-", b"+"):
        return RangeEnd(inf, True) if text == b"+" else RangeEnd(-inf, False)
    if not text.startswith((b"(", b"[")):
        raise CommandError("ERR min or max not valid string range item")
    return RangeEnd(checked_body(text[1:]), is_high != text.startswith(b"("))


_ORDERS = {"byscore": _by_score, "bylex": _by_member}
_RANGE_OPTIONS = Option("LIMIT <offset> <count>", read=lambda values: [*map(integer, values)]), Option("WITHSCORES")
_RANGE = Options(*_RANGE_OPTIONS)
_ORDER_OPTIONS = Option("BYSCORE|BYLEX", "by", is_once=True), Option("REV", is_once=True)
_ZRANGE, _ZRANGESTORE = Options(*_ORDER_OPTIONS, *_RANGE_OPTIONS), Options(*_ORDER_OPTIONS, _RANGE_OPTIONS[0])

# --- commands ---------------------------------------------------------------------------------------------------------


def parse_zadd(args: list[bytes]) -> commands.ZAdd:
    """ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...], ZINCRBY key increment member"""
    name = args[0].lower().decode()
    flags, at = ZADD_INCR if name == "zincrby" else 0, 2
    while at < len(args) and (flag := _FLAGS.get(args[at].upper())):
        flags |= flag
        at += 1
    scores, members = args[at::2], args[at + 1 :: 2]
    if not members or len(scores) != len(members):
        raise CommandError(SYNTAX_ERROR)
    if flags & ZADD_NX and flags & ZADD_XX:
        raise CommandError("ERR XX and NX options at the same time are not compatible")
    if (flags & (ZADD_NX | ZADD_GT | ZADD_LT)).bit_count() > 1:
        raise CommandError("ERR GT, LT, and/or NX options at the same time are not compatible")
    if flags & ZADD_INCR and len(members) > 1:
        raise CommandError("ERR INCR option supports a single increment-element pair")
    scored = tuple(zip(map(read_score, scores), map(checked_body, members), strict=True))
    return commands.ZAdd(writable_key(args[1]), scored, flags, name)


def _range_of(kind: Callable[..., Command], by: ParseEnd, name: str) -> Arguments:
    """key min max"""
    return Arguments(kind, checked_channel, lambda low: by(low, False), lambda high: by(high, True), command=name)


def _parse_range(by: ParseEnd, args: list[bytes]) -> commands.ZRange:
    """key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]. The older forms have no BY or REV."""
    name = args[0].lower().decode()
    given = {"zrange": _ZRANGE, "zrangestore": _ZRANGESTORE}.get(name, _RANGE).read(args, 4)
    by = _ORDERS[given["by"]] if "by" in given else by
    is_reversed, with_scores = name.startswith("zrev") or "rev" in given, "withscores" in given
    offset, limit = given.get("limit", (0, -1))
    if by is _by_rank and limit != -1:
        raise CommandError(f"{SYNTAX_ERROR}, LIMIT is only supported in combination with either BYSCORE or BYLEX")
    if by is _by_member and with_scores:
        raise CommandError(f"{SYNTAX_ERROR}, WITHSCORES not supported in combination with BYLEX")
    low, high = (args[3], args[2]) if is_reversed else args[2:4]
    if by is _by_rank and is_reversed:  # rank n from the top is rank -1 - n
        ends = RangeEnd(-1 - integer(low), False), RangeEnd(-1 - integer(high), True)
    else:
        ends = by(low, False), by(high, True)
    offset = 0 if by is _by_rank else offset
    return commands.ZRange(checked_channel(args[1]), *ends, is_reversed, with_scores, offset, limit, name)


def parse_zrangestore(args: list[bytes]) -> commands.ZRangeStore:
    """ZRANGESTORE destination, and the arguments of ZRANGE"""
    it = _parse_range(_by_rank, [args[0], *args[2:]])
    return commands.ZRangeStore((writable_key(args[1]), it.key), it.low, it.high, it.is_reversed, it.offset, it.limit)


def parse_zrank(args: list[bytes]) -> commands.ZRank:
    """ZRANK | ZREVRANK key member [WITHSCORE]"""
    name = args[0].lower().decode()
    if len(args) > 4:
        raise wrong_arity(name)
    if len(args) == 4 and args[3].upper() != b"WITHSCORE":
        raise CommandError(SYNTAX_ERROR)
    return commands.ZRank(checked_channel(args[1]), checked_body(args[2]), len(args) == 4, name)


def parse_zrandmember(args: list[bytes]) -> commands.ZRandMember:
    return commands.ZRandMember(*parse_picks(args, b"WITHSCORES"))


def _range_layout(by: ParseEnd, name: str) -> str:
    """Treats scores as data, because they are often times. Ranks are mostly the same in each call."""
    if by is not _by_score:
        return "key"
    return "key max min" if name.startswith("zrev") else "key min max"


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_zset = partial(row, group="sorted-set", categories="sortedset", key_flags="RO access")
_LOG, _LOG_EACH = "O(log N)", "O(log N) for each member"
_LIMIT = "[LIMIT <offset> <count>]"

SORTED_SETS: list[CommandRow] = [
    _zset(parse_zadd, "denyoom fast", "1.2.0", _LOG_EACH, "Add members, or change their scores.",
          "<key> [NX|XX] [GT|LT] [CH] [INCR] <score> <member> [<score> <member> ...]", name="zadd",
          key_flags="RW update", layout="key flags scored"),
    _zset(parse_zadd, "denyoom fast", "1.2.0", _LOG, "Add to a member's score.", "<key> <increment> <member>",
          name="zincrby", key_flags="RW access update", layout="key scored"),
    _zset(commands.ZRem, "fast", "1.2.0", _LOG_EACH, "Remove members.", key_flags="RW delete"),
    *[
        _zset(_range_of(commands.ZRemRange, by, name), "", since, _LOG_EACH,
              f"Remove the members in a range of {what}.", "<key> <min> <max>", key_flags="RW delete",
              layout=_range_layout(by, name))
        for name, by, since, what in (
            ("zremrangebyrank", _by_rank, "2.0.0", "ranks"),
            ("zremrangebyscore", _by_score, "1.2.0", "scores"),
            ("zremrangebylex", _by_member, "2.8.9", "names"),
        )
    ],
    *[
        _zset(Arguments(commands.ZPop, checked_channel, optional=pop_count, command=name), "fast", "5.0.0", _LOG_EACH,
              f"Remove and return the members with the {which} scores.", "<key> [<count>]",
              key_flags="RW access delete")
        for name, which in (("zpopmin", "lowest"), ("zpopmax", "highest"))
    ],
    _zset(commands.ZCard, "fast", "1.2.0", "O(1)", "The number of members.", key_flags="RO"),
    _zset(commands.ZScore, "fast", "1.2.0", _LOG, "A member's score."),
    _zset(commands.ZMScore, "fast", "6.2.0", _LOG_EACH, "The scores of several members."),
    *[
        _zset(parse_zrank, "fast", "2.0.0", _LOG, f"A member's rank, from the {which} score.",
              "<key> <member> [WITHSCORE]", name=name, layout="key value")
        for name, which in (("zrank", "lowest"), ("zrevrank", "highest"))
    ],
    *[
        _zset(_range_of(commands.ZCount, by, name), "fast", since, _LOG, f"The number of members in a range of {what}.",
              "<key> <min> <max>", layout=_range_layout(by, name))
        for name, by, since, what in (
            ("zcount", _by_score, "2.0.0", "scores"),
            ("zlexcount", _by_member, "2.8.9", "names"),
        )
    ],
    *[
        _zset(partial(_parse_range, by), "", since, "O(log N + M) for M members returned", summary, f"<key> {usage}",
              name=name, layout=_range_layout(by, name))
        for name, by, since, summary, usage in (
            ("zrange", _by_rank, "1.2.0", "The members in a range of ranks, scores or names.",
             f"<start> <stop> {_ZRANGE.usage}"),
            ("zrevrange", _by_rank, "1.2.0", "ZRANGE with REV.", "<start> <stop> [WITHSCORES]"),
            ("zrangebyscore", _by_score, "1.0.5", "ZRANGE with BYSCORE.", f"<min> <max> [WITHSCORES] {_LIMIT}"),
            ("zrevrangebyscore", _by_score, "2.2.0", "ZRANGE with BYSCORE REV.", f"<max> <min> [WITHSCORES] {_LIMIT}"),
            ("zrangebylex", _by_member, "2.8.9", "ZRANGE with BYLEX.", f"<min> <max> {_LIMIT}"),
            ("zrevrangebylex", _by_member, "2.8.9", "ZRANGE with BYLEX REV.", f"<max> <min> {_LIMIT}"),
        )
    ],
    _zset(parse_zrangestore, "denyoom", "6.2.0", _LOG_EACH, "Store the result of ZRANGE in a key of the same shard.",
          f"<destination> <source> <start> <stop> {_ZRANGESTORE.usage}", keys=(1, 2, 1), key_flags="OW update",
          later_key_flags="RO access"),
    _zset(parse_zrandmember, "", "6.2.0", _LOG_EACH, "Random members.", "<key> [<count> [WITHSCORES]]",
          tips="nondeterministic_output"),
    _zset(parse_scan_of(commands.ZScan), "", "2.8.0", "O(log N) for each call",
          "All members with their scores, step by step.", SCAN_USAGE, tips="nondeterministic_output"),
]
