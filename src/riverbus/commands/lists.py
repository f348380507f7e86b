"""Lists. Indexes below 0 count from the end, and ranges include both ends. Blocking pops and moves are in pops.py."""

from __future__ import annotations

from typing import NamedTuple

from riverbus.commands.bounds import I64, Count, Elements, Name, Value, Word
from riverbus.commands.facts import COLLECTIONS, EXISTS, READ, WRITE, Order, command, has_few_elements, work_of_elements


@command(order=Order.WRITE, keys=WRITE, log=190, level=COLLECTIONS, is_plain=has_few_elements, work=work_of_elements)
class ListPush(NamedTuple):
    """LPUSH, RPUSH, LPUSHX and RPUSHX (`command`). Reply: the list's length."""

    key: Name
    elements: Elements
    command: Word = "rpush"


@command(order=Order.WRITE, keys=READ | WRITE, log=191, level=COLLECTIONS, frees_space=True, has_limit=True)
class ListPop(NamedTuple):
    """LPOP and RPOP (`command`). Reply: an element, or with a `limit` an array."""

    key: Name
    limit: Count | None = None
    command: Word = "lpop"


@command("linsert", Order.WRITE, keys=WRITE, log=192, level=COLLECTIONS)
class LInsert(NamedTuple):
    """Reply: the list's length, or -1 if it lacks the pivot."""

    key: Name
    pivot: Value
    element: Value
    is_after: bool


@command("lset", Order.WRITE, keys=WRITE, log=193, level=COLLECTIONS, is_plain=True)
class LSet(NamedTuple):
    key: Name
    position: I64
    element: Value


@command("lrem", Order.WRITE, keys=WRITE, log=194, level=COLLECTIONS, frees_space=True)
class LRem(NamedTuple):
    """A `limit` below 0 removes from the end, and 0 removes all."""

    key: Name
    limit: I64
    element: Value


@command("ltrim", Order.WRITE, keys=WRITE, log=195, level=COLLECTIONS, frees_space=True)
class LTrim(NamedTuple):
    key: Name
    start: I64
    stop: I64


@command("llen", Order.READ, keys=EXISTS, log=196, level=COLLECTIONS)
class LLen(NamedTuple):
    key: Name


@command("lindex", Order.READ, keys=READ, log=197, level=COLLECTIONS)
class LIndex(NamedTuple):
    key: Name
    position: I64


@command("lrange", Order.READ, keys=READ, log=198, level=COLLECTIONS)
class LRange(NamedTuple):
    key: Name
    start: I64
    stop: I64


@command("lpos", Order.READ, keys=READ, log=199, level=COLLECTIONS)
class LPos(NamedTuple):
    """Reply: an index, or with a `limit` an array. For `limit` and `compared_max`, 0 means all."""

    key: Name
    element: Value
    rank: I64 = 1
    limit: Count | None = None
    compared_max: Count = 0
