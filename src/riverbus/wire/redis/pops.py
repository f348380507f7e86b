"""Pops that name several keys or may block, of lists and sorted sets."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import ceil

from riverbus.commands import ListMove, PopFirst
from riverbus.wire.redis.grammar import Option, Options, at_least, one_of
from riverbus.wire.redis.parsing import BLOCK_MS_MAX, SYNTAX_ERROR, CommandError, checked_channel, integer, writable_key
from riverbus.wire.redis.row import CommandRow, row
from riverbus.wire.redis.sorted_sets import read_double

_list_end, _sorted_end = one_of("left", "right"), one_of("min", "max")
_MPOP = Options(Option("COUNT <count>", "limit", at_least(1, "ERR count should be greater than 0"), is_once=True))


def _timeout_ms(seconds: bytes) -> int:
    ms = read_double(seconds, "ERR timeout is not a float or out of range")[0] * 1000
    if ms > BLOCK_MS_MAX:
        raise CommandError("ERR timeout is out of range")
    if ms <= -1:
        raise CommandError("ERR timeout is negative")
    return ceil(ms)


def parse_blocking_pop(end: str, args: list[bytes]) -> PopFirst:
    return PopFirst(tuple(map(checked_channel, args[1:-1])), end, None, _timeout_ms(args[-1]), args[0].lower().decode())


def parse_multi_pop(read_end: Callable[[bytes], str], args: list[bytes]) -> PopFirst:
    name = args[0].lower().decode()
    blocks = name.startswith("b")
    number, *rest = args[1 + blocks :]
    count = integer(number, "ERR numkeys should be greater than 0", at_least=1)
    if count >= len(rest):
        raise CommandError(SYNTAX_ERROR)
    end, limit = read_end(rest[count]), _MPOP.read(rest, count + 1).get("limit", 1)
    keys = tuple(map(checked_channel, rest[:count]))
    return PopFirst(keys, end, limit, _timeout_ms(args[1]) if blocks else None, name)


def parse_move(args: list[bytes]) -> ListMove:
    name = args[0].lower().decode()
    from_end, to_end = (_list_end(args[3]), _list_end(args[4])) if name.endswith("lmove") else ("right", "left")
    timeout_ms = _timeout_ms(args[-1]) if name.startswith("b") else None
    return ListMove(checked_channel(args[1]), writable_key(args[2]), from_end, to_end, timeout_ms, name)


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_list = partial(row, group="list", categories="list", key_flags="RW access delete")
_sorted = partial(row, group="sorted-set", categories="sortedset", key_flags="RW access delete")
_move = partial(_list, later_key_flags="RW insert", layout="key key")
_KEYS = "O(N) over the keys"
_KEYS_AND_ELEMENTS = "O(N) over the keys and the elements returned"
_BLOCKING = "<key> [<key> ...] <timeout>"
_LMPOP = "<numkeys> <key> [<key> ...] LEFT|RIGHT [COUNT <count>]"
_ZMPOP = "<numkeys> <key> [<key> ...] MIN|MAX [COUNT <count>]"
_LMOVE = "<source> <destination> LEFT|RIGHT LEFT|RIGHT"

POPS: list[CommandRow] = [
    *[
        _list(partial(parse_blocking_pop, end), "blocking", "2.0.0", _KEYS,
              f"Pop from the {end} of the first list that exists, or wait for one.", _BLOCKING, name=name,
              keys=(1, -2, 1))
        for name, end in (("blpop", "left"), ("brpop", "right"))
    ],
    _list(partial(parse_multi_pop, _list_end), "", "7.0.0", _KEYS_AND_ELEMENTS,
          "Pop elements from the first list that exists.", _LMPOP, name="lmpop", key_count_at=1),
    _list(partial(parse_multi_pop, _list_end), "blocking", "7.0.0", _KEYS_AND_ELEMENTS, "LMPOP that waits for a list.",
          f"<timeout> {_LMPOP}", name="blmpop", key_count_at=2),
    _move(parse_move, "denyoom", "6.2.0", "O(1)",
          "Move an element from one list to another; both must be of one shard.", _LMOVE, name="lmove"),
    _move(parse_move, "denyoom blocking", "6.2.0", "O(1)", "LMOVE that waits for an element.", f"{_LMOVE} <timeout>",
          name="blmove"),
    _move(parse_move, "denyoom", "1.2.0", "O(1)", "LMOVE with RIGHT LEFT.", "<source> <destination>", name="rpoplpush"),
    _move(parse_move, "denyoom blocking", "2.2.0", "O(1)", "BLMOVE with RIGHT LEFT.",
          "<source> <destination> <timeout>", name="brpoplpush"),
    *[
        _sorted(partial(parse_blocking_pop, end), "blocking fast", "5.0.0", _KEYS,
                f"Pop the {which} member of the first sorted set that exists, or wait for one.", _BLOCKING,
                name=f"bzpop{end}", keys=(1, -2, 1))
        for end, which in (("min", "lowest"), ("max", "highest"))
    ],
    _sorted(partial(parse_multi_pop, _sorted_end), "", "7.0.0", _KEYS_AND_ELEMENTS,
            "Pop members from the first sorted set that exists.", _ZMPOP, name="zmpop", key_count_at=1),
    _sorted(partial(parse_multi_pop, _sorted_end), "blocking", "7.0.0", _KEYS_AND_ELEMENTS,
            "ZMPOP that waits for a sorted set.", f"<timeout> {_ZMPOP}", name="bzmpop", key_count_at=2),
]
