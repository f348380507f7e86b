"""Hashes."""

from __future__ import annotations

from functools import partial
from typing import Literal, NamedTuple

from riverbus.commands.bounds import I64, Count, Elements, Name, Pattern, Picks, Value, Word
from riverbus.commands.facts import COLLECTIONS, EXISTS, READ, WRITE, Order, command, has_few_elements, work_of_elements

_write = partial(command, order=Order.WRITE, level=COLLECTIONS)
_read = partial(command, order=Order.READ, level=COLLECTIONS)


@_write(keys=WRITE, log=140, is_plain=has_few_elements, work=work_of_elements)
class HSet(NamedTuple):
    """HSET answers how many fields are new, and HMSET (`command`) OK. Fields and values alternate in `pairs`."""

    key: Name
    pairs: Elements
    command: Word = "hset"


@_write("hsetnx", keys=WRITE, log=141, is_plain=True)
class HSetNx(NamedTuple):
    key: Name
    field: Value
    value: Value


@_write("hdel", keys=WRITE, log=142, is_plain=has_few_elements, work=work_of_elements, frees_space=True)
class HDel(NamedTuple):
    key: Name
    fields: Elements


@_write("hincrby", keys=READ | WRITE, log=143, is_plain=True)
class HIncrBy(NamedTuple):
    key: Name
    field: Value
    increment: I64


@_write("hincrbyfloat", keys=READ | WRITE, log=144, is_plain=True)
class HIncrByFloat(NamedTuple):
    """`increment` is a decimal number, as text."""

    key: Name
    field: Value
    increment: Value


@_read("hget", keys=READ, log=145)
class HGet(NamedTuple):
    key: Name
    field: Value


@_read("hmget", keys=READ, log=146, work=work_of_elements)
class HMGet(NamedTuple):
    key: Name
    fields: Elements


@_read(keys=READ, log=147)
class HGetAll(NamedTuple):
    key: Name
    command: Literal["hgetall", "hkeys", "hvals"] = "hgetall"


@_read("hlen", keys=EXISTS, log=148)
class HLen(NamedTuple):
    key: Name


@_read("hexists", keys=EXISTS, log=149)
class HExists(NamedTuple):
    key: Name
    field: Value


@_read("hstrlen", keys=EXISTS, log=150)
class HStrLen(NamedTuple):
    key: Name
    field: Value


@_read("hrandfield", keys=READ, log=151)
class HRandField(NamedTuple):
    key: Name
    picks: Picks | None = None
    with_values: bool = False
    seed: Count = 0


@_read("hscan", keys=READ, log=152)
class HScan(NamedTuple):
    key: Name
    cursor: Count
    pattern: Pattern | None = None
    limit: Count = 10
