"""Lists. Their blocking pops and moves are in pops.py."""

from __future__ import annotations

from functools import partial

from riverbus import commands
from riverbus.commands.bounds import I64_MAX
from riverbus.wire.redis.makers import ONE, row, row_of
from riverbus.wire.redis.parsing import (
    SYNTAX_ERROR,
    CommandError,
    checked_body,
    checked_channel,
    in_range,
    integer,
    options_of,
    wrong_arity,
)
from riverbus.wire.redis.row import CommandRow

_RANK_RANGE = f"ERR value is out of range, value must between {-I64_MAX} and {I64_MAX}"
_RANK_ZERO = (
    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from "
    "the end of the list"
)


def parse_pop(args: list[bytes]) -> commands.ListPop:
    name = args[0].lower().decode()
    if len(args) > 3:
        raise wrong_arity(name)
    limit = integer(args[2], "ERR value is out of range, must be positive", at_least=0) if len(args) == 3 else None
    return commands.ListPop(checked_channel(args[1]), limit, name)


def parse_linsert(args: list[bytes]) -> commands.LInsert:
    if (where := args[2].upper()) not in (b"BEFORE", b"AFTER"):
        raise CommandError(SYNTAX_ERROR)
    return commands.LInsert(checked_channel(args[1]), checked_body(args[3]), checked_body(args[4]), where == b"AFTER")


def parse_lpos(args: list[bytes]) -> commands.LPos:
    rank, bounds = 1, {}
    for option, value in options_of(args[3:], (b"RANK", b"COUNT", b"MAXLEN")):
        if option != b"RANK":
            bounds[option] = integer(value, f"ERR {option.decode()} can't be negative", at_least=0)
        elif not (rank := in_range(value, -I64_MAX, _RANK_RANGE)):
            raise CommandError(_RANK_ZERO)
    key, element = checked_channel(args[1]), checked_body(args[2])
    return commands.LPos(key, element, rank, bounds.get(b"COUNT"), bounds.get(b"MAXLEN", 0))


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_list = partial(row, group="list", categories="list")
_SEARCH = "O(N) over the list"
_RETURNED = "O(N) over the elements returned"

LISTS: list[CommandRow] = [
    *[
        row_of(_list, commands.ListPush, "denyoom fast", since, "O(1) for each element", summary,
               fixed={"command": name}, key_flags="RW insert")
        for name, since, summary in (
            ("lpush", "1.0.0", "Add elements to the head of a list."),
            ("rpush", "1.0.0", "Add elements to the tail of a list."),
            ("lpushx", "2.2.0", "LPUSH if the list exists."),
            ("rpushx", "2.2.0", "RPUSH if the list exists."),
        )
    ],
    *[
        _list(name, -2, "write fast", parse_pop, "1.0.0", _RETURNED, f"Take elements from the {end} of a list.",
              "<key> [<count>]", keys=ONE, key_flags="RW access delete")
        for name, end in (("lpop", "head"), ("rpop", "tail"))
    ],
    _list("linsert", 5, "write denyoom", parse_linsert, "2.2.0", _SEARCH, "Add an element next to another one.",
          "<key> BEFORE|AFTER <pivot> <element>", keys=ONE, key_flags="RW insert", layout="key _ value value"),
    row_of(_list, commands.LSet, "denyoom", "1.0.0", "O(log N)", "Replace the element at an index.",
           key_flags="RW update"),
    row_of(_list, commands.LRem, "", "1.0.0", _SEARCH, "Remove the elements that equal a value.",
           key_flags="RW delete"),
    row_of(_list, commands.LTrim, "", "1.0.0", "O(N) over the elements removed", "Keep only a range of a list.",
           key_flags="RW delete"),
    row_of(_list, commands.LLen, "fast", "1.0.0", "O(1)", "A list's length.", key_flags="RO"),
    row_of(_list, commands.LIndex, "", "1.0.0", "O(log N)", "The element at an index.", key_flags="RO access"),
    row_of(_list, commands.LRange, "", "1.0.0", _RETURNED, "A range of a list.", key_flags="RO access"),
    _list("lpos", -3, "readonly", parse_lpos, "6.0.6", _SEARCH, "The indexes of the elements that equal a value.",
          "<key> <element> [RANK <rank>] [COUNT <count>] [MAXLEN <length>]", keys=ONE, key_flags="RO access",
          layout="key value"),
]
