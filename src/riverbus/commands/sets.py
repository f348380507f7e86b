"""Sets."""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

from riverbus.commands.bounds import Count, Elements, Name, Pattern, Picks, Value
from riverbus.commands.facts import (
    COLLECTIONS,
    EXISTS,
    READ,
    WRITE,
    Order,
    command,
    has_few_elements,
    moved,
    work_of_elements,
)

_write = partial(command, order=Order.WRITE, level=COLLECTIONS)
_read = partial(command, order=Order.READ, level=COLLECTIONS)


@_write("sadd", keys=WRITE, log=153, is_plain=has_few_elements, work=work_of_elements)
class SAdd(NamedTuple):
    key: Name
    members: Elements


@_write("srem", keys=WRITE, log=154, is_plain=has_few_elements, work=work_of_elements, frees_space=True)
class SRem(NamedTuple):
    key: Name
    members: Elements


@_write("spop", keys=READ | WRITE, log=155, frees_space=True, has_limit=True)
class SPop(NamedTuple):
    key: Name
    picks: Count | None = None
    seed: Count = 0


@_write("smove", subjects=moved, log=156, one_shard=True)
class SMove(NamedTuple):
    key: Name
    new_key: Name
    member: Value


@_read("smembers", keys=READ, log=157)
class SMembers(NamedTuple):
    key: Name


@_read("scard", keys=EXISTS, log=158)
class SCard(NamedTuple):
    key: Name


@_read("sismember", keys=EXISTS, log=159)
class SIsMember(NamedTuple):
    key: Name
    member: Value


@_read("smismember", keys=READ, log=160, work=work_of_elements)
class SMIsMember(NamedTuple):
    key: Name
    members: Elements


@_read("srandmember", keys=READ, log=161)
class SRandMember(NamedTuple):
    key: Name
    picks: Picks | None = None
    seed: Count = 0


@_read("sscan", keys=READ, log=162)
class SScan(NamedTuple):
    key: Name
    cursor: Count
    pattern: Pattern | None = None
    limit: Count = 10
