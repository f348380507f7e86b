"""Hashes."""

from __future__ import annotations

from typing import Literal, NamedTuple

from riverbus.commands.bounds import I64, Count, Elements, Name, Pattern, Picks, Value, Word
from riverbus.commands.facts import EXISTS, READ, WRITE, collection_read, collection_write, has_few_elements


@collection_write(keys=WRITE, log=140, is_plain=has_few_elements)
class HSet(NamedTuple):
    """Sets fields of a hash.

    HSET answers how many fields are new, and HMSET (`command`) OK. Fields and values alternate in `pairs`.
    """

    key: Name
    pairs: Elements
    command: Word = "hset"


@collection_write("hsetnx", keys=WRITE, log=141, is_plain=True)
class HSetNx(NamedTuple):
    key: Name
    field: Value
    value: Value


@collection_write("hdel", keys=WRITE, log=142, is_plain=has_few_elements, frees_space=True)
class HDel(NamedTuple):
    key: Name
    fields: Elements


@collection_write("hincrby", keys=READ | WRITE, log=143, is_plain=True)
class HIncrBy(NamedTuple):
    key: Name
    field: Value
    increment: I64


@collection_write("hincrbyfloat", keys=READ | WRITE, log=144, is_plain=True)
class HIncrByFloat(NamedTuple):
    """HINCRBYFLOAT: adds to a field's number. `increment` is a decimal number, as text."""

    key: Name
    field: Value
    increment: Value


@collection_read("hget", keys=READ, log=145)
class HGet(NamedTuple):
    key: Name
    field: Value


@collection_read("hmget", keys=READ, log=146)
class HMGet(NamedTuple):
    key: Name
    fields: Elements


@collection_read(keys=READ, log=147)
class HGetAll(NamedTuple):
    key: Name
    command: Literal["hgetall", "hkeys", "hvals"] = "hgetall"


@collection_read("hlen", keys=EXISTS, log=148)
class HLen(NamedTuple):
    key: Name


@collection_read("hexists", keys=EXISTS, log=149)
class HExists(NamedTuple):
    key: Name
    field: Value


@collection_read("hstrlen", keys=EXISTS, log=150)
class HStrLen(NamedTuple):
    key: Name
    field: Value


@collection_read("hrandfield", keys=READ, log=151)
class HRandField(NamedTuple):
    key: Name
    picks: Picks | None = None
    with_values: bool = False
    seed: Count = 0


@collection_read("hscan", keys=READ, log=152)
class HScan(NamedTuple):
    key: Name
    cursor: Count
    pattern: Pattern | None = None
    limit: Count = 10
