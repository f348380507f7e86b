"""Sorted sets: members in the order of their scores, and of their bytes where scores are equal."""

from __future__ import annotations

from typing import Annotated, NamedTuple

from riverbus.commands.bounds import I64, NOT_EMPTY, Count, Elements, Name, Pattern, Picks, Value, Word
from riverbus.commands.facts import EXISTS, READ, WRITE, Subjects, collection_read, collection_write, has_few_elements
from riverbus.limits import ELEMENTS_PER_WRITE

SCORED_PER_WRITE = ELEMENTS_PER_WRITE // 2  # a sorted set has two indexes


class RangeEnd(NamedTuple):
    """The position before or after a rank (int, negative from the end), a score (float) or a member (bytes)."""

    at: I64 | float | Value
    is_after: bool


@collection_write(
    subjects=lambda it: Subjects(((it.key, READ | WRITE if it.command == "zincrby" else WRITE),)),
    log=170,
    is_plain=lambda it: len(it.scored) <= 2 * SCORED_PER_WRITE,
    work=lambda it: 1 + len(it.scored) // SCORED_PER_WRITE,
)
class ZAdd(NamedTuple):
    """ZADD and ZINCRBY (`command`). `flags` is a sum of the ZADD_ constants."""

    key: Name
    scored: Annotated[tuple[tuple[float, Value], ...], NOT_EMPTY]
    flags: Count = 0
    command: Word = "zadd"


ZADD_NX, ZADD_XX, ZADD_GT, ZADD_LT, ZADD_CH, ZADD_INCR = 1, 2, 4, 8, 16, 32


@collection_write("zrem", keys=WRITE, log=171, is_plain=has_few_elements, frees_space=True)
class ZRem(NamedTuple):
    key: Name
    members: Elements


@collection_write(keys=WRITE, log=172, frees_space=True)
class ZRemRange(NamedTuple):
    """ZREMRANGEBYRANK, ZREMRANGEBYSCORE and ZREMRANGEBYLEX (`command`). A part of a long removal has a `limit`."""

    key: Name
    low: RangeEnd
    high: RangeEnd
    command: Word
    limit: Count | None = None


@collection_write(keys=READ | WRITE, log=173, frees_space=True, has_limit=True)
class ZPop(NamedTuple):
    """ZPOPMIN and ZPOPMAX (`command`). Without a `limit`, the reply is flat in RESP3 too."""

    key: Name
    limit: Count | None = None
    command: Word = "zpopmin"


@collection_read("zcard", keys=EXISTS, log=174)
class ZCard(NamedTuple):
    key: Name


@collection_read("zscore", keys=READ, log=175)
class ZScore(NamedTuple):
    key: Name
    member: Value


@collection_read("zmscore", keys=READ, log=176)
class ZMScore(NamedTuple):
    key: Name
    members: Elements


@collection_read(keys=READ, log=177)
class ZRank(NamedTuple):
    """ZRANK and ZREVRANK (`command`)."""

    key: Name
    member: Value
    with_score: bool = False
    command: Word = "zrank"


@collection_read(keys=READ, log=178)
class ZCount(NamedTuple):
    """ZCOUNT and ZLEXCOUNT (`command`)."""

    key: Name
    low: RangeEnd
    high: RangeEnd
    command: Word


@collection_read(keys=READ, log=179)
class ZRange(NamedTuple):
    """ZRANGE and its five older forms (`command`). `low` and `high` are in ascending order, even if it `is_reversed`.

    A negative `offset` selects nothing, and a negative `limit` is no limit.
    """

    key: Name
    low: RangeEnd
    high: RangeEnd
    is_reversed: bool = False
    with_scores: bool = False
    offset: I64 = 0
    limit: I64 = -1
    command: Word = "zrange"


@collection_read("zrandmember", keys=READ, log=180)
class ZRandMember(NamedTuple):
    key: Name
    picks: Picks | None = None
    with_scores: bool = False
    seed: Count = 0


@collection_read("zscan", keys=READ, log=181)
class ZScan(NamedTuple):
    key: Name
    cursor: Count
    pattern: Pattern | None = None
    limit: Count = 10
