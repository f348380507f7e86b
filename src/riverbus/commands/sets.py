"""Sets."""

from __future__ import annotations

from typing import NamedTuple

from riverbus.commands.bounds import Count, Elements, Name, Pattern, Picks, Value
from riverbus.commands.facts import EXISTS, READ, WRITE, collection_read, collection_write, has_few_elements, moved


@collection_write("sadd", keys=WRITE, log=153, is_plain=has_few_elements)
class SAdd(NamedTuple):
    key: Name
    members: Elements


@collection_write("srem", keys=WRITE, log=154, is_plain=has_few_elements, frees_space=True)
class SRem(NamedTuple):
    key: Name
    members: Elements


@collection_write("spop", keys=READ | WRITE, log=155, frees_space=True, has_limit=True)
class SPop(NamedTuple):
    key: Name
    picks: Count | None = None
    seed: Count = 0


@collection_write("smove", subjects=moved, log=156, one_shard=True)
class SMove(NamedTuple):
    key: Name
    new_key: Name
    member: Value


@collection_read("smembers", keys=READ, log=157)
class SMembers(NamedTuple):
    key: Name


@collection_read("scard", keys=EXISTS, log=158)
class SCard(NamedTuple):
    key: Name


@collection_read("sismember", keys=EXISTS, log=159)
class SIsMember(NamedTuple):
    key: Name
    member: Value


@collection_read("smismember", keys=READ, log=160)
class SMIsMember(NamedTuple):
    key: Name
    members: Elements


@collection_read("srandmember", keys=READ, log=161)
class SRandMember(NamedTuple):
    key: Name
    picks: Picks | None = None
    seed: Count = 0


@collection_read("sscan", keys=READ, log=162)
class SScan(NamedTuple):
    key: Name
    cursor: Count
    pattern: Pattern | None = None
    limit: Count = 10
