"""Implements the sorted set commands as in Redis 7.2, by first converting every kind of range to a range of ranks."""

from __future__ import annotations

from math import ceil, isnan
from typing import TypeAlias

from riverbus import commands, limits
from riverbus._native import Table, format_double
from riverbus.commands import SCORED_PER_WRITE, ZADD_CH, ZADD_GT, ZADD_INCR, ZADD_LT, ZADD_NX, ZADD_XX
from riverbus.core.loop.steps import Steps, Task
from riverbus.core.model.levels import WHOLE_COMMANDS
from riverbus.core.state import replies
from riverbus.core.state.collections import common
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import SortedSetKey
from riverbus.core.state.work import is_too_much, needs_steps
from riverbus.messages import NULL_ARRAY, Couples, ErrorReply, Reply

Selection: TypeAlias = commands.ZRange | commands.ZRangeStore
Scored: TypeAlias = list[tuple[bytes, float]]

_NOT_A_NUMBER = ErrorReply("ERR resulting score is not a number (NaN)")


def _rank_at(scores: Table[float], end: commands.RangeEnd, length: int) -> int:
    """Turns one end of a range, which is an index, a name or a score, into a rank."""
    at, is_after = end
    if isinstance(at, int):
        return min(max(at + is_after + (length if at < 0 else 0), 0), length)
    return scores.rank_of_name(at, is_after) if isinstance(at, bytes) else scores.rank_of_score(at, is_after)


def _ranks(scores: Table[float], command: Selection | commands.ZCount | commands.ZRemRange) -> range:
    """Returns the ranks between the command's ends."""
    length = len(scores)
    start = _rank_at(scores, command.low, length)
    return range(start, max(start, _rank_at(scores, command.high, length)))


# --- writes -----------------------------------------------------------------------------------------------------------


def zadd(space: BaseKeyspace, command: commands.ZAdd) -> Reply:
    name, scored, flags, _ = command
    if flags & ZADD_XX:
        key = common.for_changing(space, name, SortedSetKey)
    else:
        key = common.for_adding(space, name, SortedSetKey, scored) or common.create(space, name, SortedSetKey)
    if not isinstance(key, SortedSetKey):
        return key or (None if flags & ZADD_INCR else 0)
    if flags & ZADD_INCR:
        return _increase(space, key, *scored[0], flags)
    scores, added, updated = key.items, 0, 0
    for score, member in scored:
        if flags and not _allows(flags, scores.get(member), score):
            continue
        old = scores.set(member, score or 0.0)  # -0 is stored as 0
        if old is None:
            added += 1
        elif old != score:
            updated += 1
    if added or updated:
        common.changed(space, key, "zadd")
    return added + updated if flags & ZADD_CH else added


def _allows(flags: int, old: float | None, new: float) -> bool:
    """True if ZADD's flags allow a member's score to go from `old` to `new`."""
    if old is None:
        return not flags & ZADD_XX
    return not (flags & ZADD_NX or (flags & ZADD_GT and new <= old) or (flags & ZADD_LT and new >= old))


def _increase(space: BaseKeyspace, key: SortedSetKey, by: float, member: bytes, flags: int) -> Reply:
    old = key.items.get(member)
    score = by if old is None else old + by
    if not _allows(flags, old, score):
        return None
    if isnan(score):
        return _NOT_A_NUMBER
    if score != old:
        key.items.set(member, score or 0.0)
        common.changed(space, key, "zincr")
    return score


def zremrange(space: BaseKeyspace, command: commands.ZRemRange) -> Reply:
    key = common.for_changing(space, command.key, SortedSetKey)
    if not isinstance(key, SortedSetKey):
        return key or 0
    if ranks := _ranks(key.items, command)[: command.limit]:
        if len(ranks) >= SCORED_PER_WRITE:
            work = _removal_work(key, len(ranks))
            if space.level < WHOLE_COMMANDS and is_too_much(space, work):
                return replies.TOO_MUCH_WORK
            if needs_steps(work):
                return _remove_in_steps(space, key, ranks, command.command)
            space.work += work
        key.items.remove_slice(ranks.start, ranks.stop)
        common.changed(space, key, command.command)
    return len(ranks)


def _removal_work(key: SortedSetKey, count: int) -> int:
    """Returns the work of removing a range. If fewer members stay than go, the container copies those that stay."""
    return min(count, len(key.items) - count) // SCORED_PER_WRITE


def _remove_in_steps(space: BaseKeyspace, key: SortedSetKey, ranks: range, event: str) -> Task[int]:
    """Removes a range, or copies the other members if those are fewer. Returns how many it has removed."""
    scores = key.items
    if 2 * len(ranks) <= len(scores):
        for start in reversed(ranks[:: limits.CHUNK_ELEMENTS]):
            stop = min(start + limits.CHUNK_ELEMENTS, ranks.stop)
            scores.remove_slice(start, stop)
            yield _cost_us(stop - start)
    else:
        kept: Table[float] = Table("zset", scores.encoding)
        for start, stop in ((0, ranks.start), (ranks.stop, len(scores))):
            for chunk in common.chunks_of(scores, Table.flat, start, stop):
                kept.update(tuple(chunk))
                yield _cost_us(len(chunk) // 2)
        key.items = kept
    common.changed(space, key, event)
    return len(ranks)


def _cost_us(members: int) -> int:
    """Returns the cost of a step. It rounds up, so that a task counts all the work for which it `needs_steps`."""
    return ceil(limits.WORK_US * members / SCORED_PER_WRITE)


def pop(space: BaseKeyspace, name: bytes, count: int, is_max: bool) -> Scored | Task[Scored] | ErrorReply:
    """Removes up to `count` members from one end, and returns them with their scores, the outermost first."""
    key = common.for_changing(space, name, SortedSetKey)
    if not isinstance(key, SortedSetKey):
        return key or []
    scores = key.items
    count = min(count, len(scores))
    start, stop = (len(scores) - count, len(scores)) if is_max else (0, count)
    if count > 1 and common.is_too_much_to_pop(space, scores, start, count):
        return replies.pop_too_large(space.level)
    if count > 1 and needs_steps(count // SCORED_PER_WRITE):
        return _pop_in_steps(space, key, range(start, stop), is_max)
    if popped := scores.pairs(start, stop):
        space.work += count // SCORED_PER_WRITE
        scores.remove_slice(start, stop)
        common.changed(space, key, "zpopmax" if is_max else "zpopmin")
    return popped[::-1] if is_max else popped


def _pop_in_steps(space: BaseKeyspace, key: SortedSetKey, ranks: range, is_max: bool) -> Task[Scored]:
    popped: Scored = []
    for chunk in common.chunks_of(key.items, Table.pairs, ranks.start, ranks.stop, is_max):
        popped += chunk
        yield _cost_us(len(chunk))
    yield from _remove_in_steps(space, key, ranks, "zpopmax" if is_max else "zpopmin")
    return popped


def zpop(space: BaseKeyspace, command: commands.ZPop) -> Reply:
    popped = pop(space, command.key, 1 if command.limit is None else command.limit, command.command == "zpopmax")
    if not isinstance(popped, list):
        return popped if isinstance(popped, ErrorReply) else _as_couples(popped)
    if not popped:
        return popped
    return list(popped[0]) if command.limit is None else Couples(popped)


def _as_couples(popping: Task[Scored]) -> Steps:
    return Couples((yield from popping))


# --- reads ------------------------------------------------------------------------------------------------------------


def zrank(space: BaseKeyspace, command: commands.ZRank, now_ms: int) -> Reply:
    if isinstance(scores := common.table_of(space, command.key, SortedSetKey, now_ms), ErrorReply):
        return scores
    if (rank := scores.rank(command.member)) is None:
        return NULL_ARRAY if command.with_score else None
    if command.command == "zrevrank":
        rank = len(scores) - 1 - rank
    return [rank, scores.get(command.member)] if command.with_score else rank


def zcount(space: BaseKeyspace, command: commands.ZCount, now_ms: int) -> Reply:
    scores = common.table_of(space, command.key, SortedSetKey, now_ms)
    return scores if isinstance(scores, ErrorReply) else len(_ranks(scores, command))


def _limited(command: Selection, count: int) -> int:
    """Returns how many of `count` members remain after the command's LIMIT."""
    count = count - command.offset if 0 <= command.offset <= count else 0
    return count if command.limit < 0 else min(count, command.limit)


def selected(scores: Table[float], command: Selection) -> range:
    """Returns the ranks between the command's ends that its LIMIT leaves, in ascending order."""
    ranks = _ranks(scores, command)
    if not (count := _limited(command, len(ranks))):
        return range(0)
    start = ranks.stop - command.offset - count if command.is_reversed else ranks.start + command.offset
    return range(start, start + count)


def zrange(space: BaseKeyspace, command: commands.ZRange, now_ms: int) -> Reply:
    if isinstance(scores := common.table_of(space, command.key, SortedSetKey, now_ms), ErrorReply):
        return scores
    if not (ranks := selected(scores, command)):
        return []
    if command.with_scores:
        return common.listing(scores, Table.pairs, ranks.start, ranks.stop, Couples, command.is_reversed)
    return common.listing(scores, Table.names, ranks.start, ranks.stop, None, command.is_reversed)


def zscan(space: BaseKeyspace, command: commands.ZScan, now_ms: int) -> Reply:
    """Answers ZSCAN. Its scores are strings in RESP3 too. Redis writes those of a large sorted set with 17 digits."""
    if isinstance(scores := common.table_of(space, command.key, SortedSetKey, now_ms), ErrorReply):
        return scores
    write = format_double if scores.encoding == "listpack" else "{:.17g}".format
    return common.scan_page(
        command, scores, lambda page: [it for name, score in page for it in (name, write(score).encode())]
    )
