"""Unions, intersections and differences of sets and sorted sets: their parsers and rows."""

from __future__ import annotations

from functools import partial
from typing import Any

from riverbus.commands import Combine, CombineCount, CombineStore
from riverbus.wire.redis.grammar import Option, Options, at_least, one_of
from riverbus.wire.redis.parsing import SYNTAX_ERROR, CommandError, integer, source_keys, writable_key
from riverbus.wire.redis.row import CommandRow, row
from riverbus.wire.redis.sorted_sets import read_score

_AGGREGATE = Option("AGGREGATE SUM|MIN|MAX", read=one_of("sum", "min", "max"))
_WITHSCORES = Option("WITHSCORES", "with_scores")
_LIMIT = Options(Option("LIMIT <limit>", read=at_least(0, "ERR LIMIT can't be negative")))


def _counted_keys(args: list[bytes], at: int) -> tuple[bytes, ...]:
    """numkeys key [key ...]"""
    if (count := integer(args[at])) < 1:
        raise CommandError(f"ERR at least 1 input key is needed for '{args[0].lower().decode()}' command")
    if at + count >= len(args):
        raise CommandError(SYNTAX_ERROR)
    return source_keys(args[at + 1 : at + 1 + count])


def _scoring(operation: str, args: list[bytes], at: int, count: int, *more: Option) -> dict[str, Any]:
    """The options behind `count` keys. A difference has neither weights nor an aggregate."""

    def size(args: list[bytes], at: int) -> int:
        if at + count > len(args):
            raise CommandError(SYNTAX_ERROR)
        return count

    def read(weights: list[bytes]) -> tuple[float, ...]:
        return tuple(read_score(weight, "ERR weight value is not a float") for weight in weights)

    scoring = () if operation == "diff" else (Option("WEIGHTS <weight>", read=read, size=size), _AGGREGATE)
    return Options(*scoring, *more).read(args, at + count)


def parse_of_sets(operation: str, args: list[bytes]) -> Combine:
    return Combine(source_keys(args[1:]), operation)


def parse_store_of_sets(operation: str, args: list[bytes]) -> CombineStore:
    return CombineStore((writable_key(args[1]), *source_keys(args[2:])), operation)


def parse_of_sorted(operation: str, args: list[bytes]) -> Combine:
    keys = _counted_keys(args, 1)
    return Combine(keys, operation, True, **_scoring(operation, args, 2, len(keys), _WITHSCORES))


def parse_store_of_sorted(operation: str, args: list[bytes]) -> CombineStore:
    keys = _counted_keys(args, 2)
    return CombineStore((writable_key(args[1]), *keys), operation, True, **_scoring(operation, args, 3, len(keys)))


def parse_sintercard(args: list[bytes]) -> CombineCount:
    end = 2 + integer(args[1], "ERR numkeys should be greater than 0", at_least=1)
    if end > len(args):
        raise CommandError("ERR Number of keys can't be greater than number of args")
    return CombineCount(source_keys(args[2:end]), **_LIMIT.read(args, end))


def parse_zintercard(args: list[bytes]) -> CombineCount:
    keys = _counted_keys(args, 1)
    return CombineCount(keys, True, **_LIMIT.read(args, 2 + len(keys)))


# --- the rows of the command table ------------------------------------------------------------------------------------
# fmt: off

_set = partial(row, group="set", categories="set", key_flags="RO access", layout=None)
_zset = partial(row, group="sorted-set", categories="sortedset", key_flags="RO access", layout=None)
_KEYS, _COUNTED = "<key> [<key> ...]", "<numkeys> <key> [<key> ...]"
_SCORING = " [WEIGHTS <weight> [<weight> ...]] [AGGREGATE SUM|MIN|MAX]"
_ALL = "O(N log N) over the members of all keys"
_SMALLEST = "O(N log N) over the smallest key's members, for each key"


def _rows(operation: str, what: str, complexity: str, scoring: str, stored_since: str) -> list[CommandRow]:
    name = operation.upper()
    return [
        _set(partial(parse_of_sets, operation), "", "1.0.0", complexity, f"The {what} of sets of one shard.", _KEYS,
             name=f"s{operation}", tips="nondeterministic_output_order"),
        _set(partial(parse_store_of_sets, operation), "denyoom", "1.0.0", complexity, f"Store the result of S{name}.",
             f"<destination> {_KEYS}", name=f"s{operation}store", later_key_flags="RO access",
             key_flags="RW update" if operation == "inter" else "OW update"),
        _zset(partial(parse_of_sorted, operation), "", "6.2.0", complexity, f"The {what} of sorted sets of one shard.",
              f"{_COUNTED}{scoring} [WITHSCORES]", name=f"z{operation}", key_count_at=1),
        _zset(partial(parse_store_of_sorted, operation), "denyoom", stored_since, complexity,
              f"Store the result of Z{name}.", f"<destination> {_COUNTED}{scoring}", name=f"z{operation}store",
              keys=(1, 1, 1), key_count_at=2, key_flags="OW update", later_key_flags="RO access"),
    ]


ALGEBRA: list[CommandRow] = [
    *_rows("union", "union", _ALL, _SCORING, "2.0.0"),
    *_rows("inter", "intersection", _SMALLEST, _SCORING, "2.0.0"),
    *_rows("diff", "difference", "O(N log N) over the first key's members, for each key", "", "6.2.0"),
    _set(parse_sintercard, "", "7.0.0", _SMALLEST, "How many members SINTER has.", f"{_COUNTED} {_LIMIT.usage}",
         name="sintercard", key_count_at=1),
    _zset(parse_zintercard, "", "7.0.0", _SMALLEST, "How many members ZINTER has.", f"{_COUNTED} {_LIMIT.usage}",
          name="zintercard", key_count_at=1),
]
