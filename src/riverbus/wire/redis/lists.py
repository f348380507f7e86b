"""Lists. Their blocking pops and moves are in pops.py."""

from __future__ import annotations

from functools import partial

from riverbus import commands
from riverbus.commands.bounds import I64_MAX
from riverbus.wire.redis.collections import pop_count
from riverbus.wire.redis.grammar import Arguments, Option, Options, at_least, one_of, wrong_count
from riverbus.wire.redis.parsing import CommandError, checked_body, checked_channel, in_range
from riverbus.wire.redis.row import CommandRow, row

_RANK_RANGE = f"ERR value is out of range, value must between {-I64_MAX} and {I64_MAX}"
_RANK_ZERO = (
    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from "
    "the end of the list"
)


def parse_linsert(args: list[bytes]) -> commands.LInsert:
    is_after = one_of("before", "after")(args[2]) == "after"
    return commands.LInsert(checked_channel(args[1]), checked_body(args[3]), checked_body(args[4]), is_after)


def _rank(argument: bytes) -> int:
    if not (rank := in_range(argument, -I64_MAX, _RANK_RANGE)):
        raise CommandError(_RANK_ZERO)
    return rank


_LPOS = Options(
    Option("RANK <rank>", "rank", _rank),
    Option("COUNT <count>", "limit", at_least(0, "ERR COUNT can't be negative")),
    Option("MAXLEN <length>", "compared_max", at_least(0, "ERR MAXLEN can't be negative")),
)


def parse_lpos(args: list[bytes]) -> commands.LPos:
    given = _LPOS.read(args, 3)
    return commands.LPos(checked_channel(args[1]), checked_body(args[2]), **given)


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_list = partial(row, group="list", categories="list")
_SEARCH = "O(N) over the list"
_RETURNED = "O(N) over the elements returned"

LISTS: list[CommandRow] = [
    *[
        _list(commands.ListPush, "denyoom fast", since, "O(1) for each element", summary, name=name,
              key_flags="RW insert")
        for name, since, summary in (
            ("lpush", "1.0.0", "Add elements to the head of a list."),
            ("rpush", "1.0.0", "Add elements to the tail of a list."),
            ("lpushx", "2.2.0", "LPUSH if the list exists."),
            ("rpushx", "2.2.0", "RPUSH if the list exists."),
        )
    ],
    *[
        _list(Arguments(commands.ListPop, checked_channel, optional=pop_count, too_many=wrong_count, command=name),
              "fast", "1.0.0", _RETURNED, f"Take elements from the {end} of a list.", "<key> [<count>]",
              key_flags="RW access delete")
        for name, end in (("lpop", "head"), ("rpop", "tail"))
    ],
    _list(parse_linsert, "denyoom", "2.2.0", _SEARCH, "Add an element next to another one.",
          "<key> BEFORE|AFTER <pivot> <element>", key_flags="RW insert", layout="key _ value value"),
    _list(commands.LSet, "denyoom", "1.0.0", "O(log N)", "Replace the element at an index.", key_flags="RW update"),
    _list(commands.LRem, "", "1.0.0", _SEARCH, "Remove the elements that equal a value.", key_flags="RW delete"),
    _list(commands.LTrim, "", "1.0.0", "O(N) over the elements removed", "Keep only a range of a list.",
          key_flags="RW delete"),
    _list(commands.LLen, "fast", "1.0.0", "O(1)", "A list's length.", key_flags="RO"),
    _list(commands.LIndex, "", "1.0.0", "O(log N)", "The element at an index.", key_flags="RO access"),
    _list(commands.LRange, "", "1.0.0", _RETURNED, "A range of a list.", key_flags="RO access"),
    _list(parse_lpos, "", "6.0.6", _SEARCH, "The indexes of the elements that equal a value.",
          f"<key> <element> {_LPOS.usage}", key_flags="RO access", layout="key value"),
]
