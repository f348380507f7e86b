"""Lists. Indexes below 0 count from the end, and ranges include both ends. Blocking pops and moves are in pops.py."""

from __future__ import annotations

from typing import NamedTuple

from riverbus.commands.bounds import I64, Count, Elements, Name, Value, Word
from riverbus.commands.facts import EXISTS, READ, WRITE, collection_read, collection_write, has_few_elements


@collection_write(keys=WRITE, log=190, is_plain=has_few_elements)
class ListPush(NamedTuple):
    """LPUSH, RPUSH, LPUSHX and RPUSHX (`command`). Reply: the list's length."""

    key: Name
    elements: Elements
    command: Word = "rpush"


@collection_write(keys=READ | WRITE, log=191, frees_space=True, has_limit=True)
class ListPop(NamedTuple):
    """LPOP and RPOP (`command`). Reply: an element, or with a `limit` an array."""

    key: Name
    limit: Count | None = None
    command: Word = "lpop"


@collection_write("linsert", keys=WRITE, log=192)
class LInsert(NamedTuple):
    """LINSERT: inserts an element beside the pivot. Reply: the list's length, or -1 if it lacks the pivot."""

    key: Name
    pivot: Value
    element: Value
    is_after: bool


@collection_write("lset", keys=WRITE, log=193, is_plain=True)
class LSet(NamedTuple):
    key: Name
    position: I64
    element: Value


@collection_write("lrem", keys=WRITE, log=194, frees_space=True)
class LRem(NamedTuple):
    """LREM: removes occurrences of an element. A `limit` below 0 removes from the end, and 0 removes all."""

    key: Name
    limit: I64
    element: Value


@collection_write("ltrim", keys=WRITE, log=195, frees_space=True)
class LTrim(NamedTuple):
    key: Name
    start: I64
    stop: I64


@collection_read("llen", keys=EXISTS, log=196)
class LLen(NamedTuple):
    key: Name


@collection_read("lindex", keys=READ, log=197)
class LIndex(NamedTuple):
    key: Name
    position: I64


@collection_read("lrange", keys=READ, log=198)
class LRange(NamedTuple):
    key: Name
    start: I64
    stop: I64


@collection_read("lpos", keys=READ, log=199)
class LPos(NamedTuple):
    """LPOS: finds an element in a list.

    Reply: an index, or with a `limit` an array. For `limit` and `compared_max`, 0 means all.
    """

    key: Name
    element: Value
    rank: I64 = 1
    limit: Count | None = None
    compared_max: Count = 0
