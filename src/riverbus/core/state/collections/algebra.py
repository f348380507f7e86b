"""Implements unions, intersections and differences of sets and sorted sets, and ZRANGESTORE, as in Redis 7.2.

A result is computed in chunks from immutable copies of the source keys. A read lets other work run between chunks. A
write cannot do that, so a write is rejected if it would visit too many members. The decision is based on the sizes of
the source keys, and is made before any work is done.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, repeat
from math import isnan
from operator import attrgetter
from typing import Any, NamedTuple, TypeAlias

from riverbus import limits
from riverbus._native import Table
from riverbus.commands import Combine, CombineCount, CombineStore, ZRangeStore, name_of
from riverbus.core.loop.steps import LazyArray, Steps, Task, holding, streamed, whole
from riverbus.core.state import replies
from riverbus.core.state.collections import common, sorted_sets
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import Key, SetKey, SortedSetKey
from riverbus.costs import HASHED_BYTES_PER_US
from riverbus.messages import Couples, ErrorReply, Members, Reply

Combination: TypeAlias = Combine | CombineCount | CombineStore
Aggregate: TypeAlias = Callable[[float, float], float]
Chunk: TypeAlias = dict[bytes, Any]  # members, with their values in the source that they were read from
Chunks: TypeAlias = Iterator[Chunk | int]  # a number is the cost of a step between two chunks

_VISITS_PER_WRITE = 2
_AGGREGATES: dict[str, Aggregate] = {"sum": float.__add__, "min": min, "max": max}


class _Source(NamedTuple):
    items: Table[Any]
    has_scores: bool
    weight: float

    def weighted(self, values: Iterable[Any]) -> list[float]:
        """Returns these scores times the operand's weight. A member of a plain set has the score 1.

        Zero times infinity is not a number.
        """
        return [self.weight * value for value in values] if self.has_scores else [self.weight for _ in values]


class _Extent(NamedTuple):
    """A number of members, and their bytes."""

    length: int
    size: int

    @property
    def is_too_large(self) -> bool:
        return self.length > limits.COMBINED_ELEMENTS_MAX or self.size > limits.COMBINED_BYTES_MAX

    def work(self) -> int:
        return self.length // _VISITS_PER_WRITE + self.size // limits.COPIED_BYTES_OF_WRITE


def _sources_of(command: Combination, keys: list[Key | None]) -> list[_Source] | ErrorReply:
    """Returns frozen copies of the operands, in the order in which they are combined.

    The first source leads an intersection or a difference. As in Redis, scores are added from the smallest on.
    """
    kinds = (SetKey, SortedSetKey) if command.is_sorted else (SetKey,)
    sources = []
    for key, weight in zip(keys, getattr(command, "weights", ()) or repeat(1.0), strict=False):
        if key is None:
            sources.append(_Source(common.EMPTY[SetKey], False, weight))
        elif isinstance(key, kinds):
            sources.append(_Source(key.items.frozen(), isinstance(key, SortedSetKey), weight))
        else:
            return replies.WRONG_TYPE
    return sources if command.operation == "diff" else sorted(sources, key=lambda source: len(source.items))


def _leading(operation: str, extents: Sequence[_Extent]) -> _Extent:
    """Returns the count and size of the candidate members of a union, an intersection or a difference.

    Those are the members of all operands, of the smallest one, or of the first one.
    """
    if operation == "union":
        return _Extent(*map(sum, zip(*extents, strict=True)))
    return extents[0] if operation == "diff" else min(extents, key=attrgetter("length"))


def _visited(operation: str, extents: Sequence[_Extent]) -> _Extent:
    """Returns the count and size of the members that a set operation has to visit.

    A source that is smaller than the leading members is read. In any other, these members are looked up.
    """
    leading = _leading(operation, extents)
    return _leading("union", [each if each.length < leading.length else leading for each in extents])


# --- computing --------------------------------------------------------------------------------------------------------


def _cost_us(chunk: Chunk) -> int:
    return 1 + len(chunk) + sum(map(len, chunk)) // HASHED_BYTES_PER_US


def _filtered(items: Table[Any], others: Sequence[Table[Any]] = (), is_member: bool = True) -> Chunks:
    """Yields the members that all of the others have, or that none of them has."""
    for chunk in map(dict, common.chunks_of(items, Table.pairs, 0, len(items))):
        yield _cost_us(chunk)
        for other in others:
            yield _cost_us(chunk)
            if not (chunk := {name: value for name, value in chunk.items() if (name in other) is is_member}):
                break
        else:
            yield chunk


def _members(operation: str, sources: Sequence[_Source]) -> Chunks:
    """Yields the members of an intersection or a difference, in chunks.

    Small sources of a difference become one, so that each is only read once.
    """
    first, *others = [source.items for source in sources]
    if operation == "diff":
        small = SetKey.new_items("hashtable")
        for chunk in chain.from_iterable(_filtered(other, [first]) for other in others if len(other) < len(first)):
            if not isinstance(chunk, int):
                small.add(tuple(chunk))
            yield chunk if isinstance(chunk, int) else _cost_us(chunk)
        others = [other for other in others if len(other) >= len(first)] + [small] * bool(small)
    yield from _filtered(first, others, operation == "inter")


def _combined(command: Combine | CombineStore, sources: list[_Source]) -> Task[Table[Any] | ErrorReply]:
    """Computes a union, an intersection or a difference in steps, and returns it as a table."""
    result: Table[Any] = (SortedSetKey if command.is_sorted else SetKey).new_items()
    if command.operation == "union":
        parts = [(_filtered(source.items), [source]) for source in sources]
    else:
        parts = [(_members(command.operation, sources), sources if command.operation == "inter" else sources[:1])]
    for chunks, scoring in parts:
        for chunk in chunks:
            if isinstance(chunk, int):
                yield chunk
                continue
            if command.is_sorted:
                yield from _add_scored(result, chunk, scoring, _AGGREGATES[command.aggregate])
            else:
                result.add(tuple(chunk))
            if result.memory > limits.COMBINED_MEMORY_MAX:
                return replies.RESULT_TOO_LARGE
            yield holding(2 * _cost_us(chunk), result.memory)
    return result


def _add_scored(result: Table[float], chunk: Chunk, sources: Sequence[_Source], aggregate: Aggregate) -> Task[None]:
    """Adds a chunk's members to the result, with their weighted and aggregated scores.

    The chunk is from the first source, and all others have its members too.
    """
    scores = _stored_as(sources[0].weighted(chunk.values()))
    for source in sources[1:]:
        scores = _stored_as(map(aggregate, scores, source.weighted(map(source.items.get, chunk))))
        yield _cost_us(chunk)
    for name, score in zip(chunk, scores, strict=True):
        if (old := result.set(name, score)) is not None:
            result.set(name, *_stored_as([aggregate(old, score)]))


def _stored_as(scores: Iterable[float]) -> list[float]:
    """Returns the scores as they are stored: NaN and -0 become 0."""
    return [0.0 if isnan(score) else score + 0.0 for score in scores]


# --- commands ---------------------------------------------------------------------------------------------------------


def combine(space: BaseKeyspace, command: Combine, now_ms: int) -> Reply:
    """Answers a union, an intersection or a difference of sets or sorted sets.

    SINTER and SDIFF send their members as they find them. The others need the whole result first.
    """
    if isinstance(sources := _sources_of(command, [space.use(name, now_ms) for name in command.keys]), ErrorReply):
        return sources
    if not command.is_sorted and command.operation != "union":
        chunks = _members(command.operation, sources)
        return streamed(LazyArray((chunk if isinstance(chunk, int) else [*chunk] for chunk in chunks), Members))

    def task() -> Steps:
        if isinstance(result := (yield from _combined(command, sources)), ErrorReply):
            return result
        if command.with_scores:
            return LazyArray(common.chunks_of(result, Table.pairs, 0, len(result)), Couples)
        return LazyArray(common.chunks_of(result, Table.names, 0, len(result)), None if command.is_sorted else Members)

    return task()


def combine_count(space: BaseKeyspace, command: CombineCount, now_ms: int) -> Reply:
    """Answers SINTERCARD and ZINTERCARD."""
    if isinstance(sources := _sources_of(command, [space.use(name, now_ms) for name in command.keys]), ErrorReply):
        return sources

    def task() -> Steps:
        count = 0
        for chunk in _members("inter", sources):
            if isinstance(chunk, int):
                yield chunk
            elif (count := count + len(chunk)) >= command.limit > 0:
                return command.limit
        return count

    return task()


def combine_store(space: BaseKeyspace, command: CombineStore) -> Reply:
    """Stores a union, an intersection or a difference under the first key, and returns its size."""
    name, *names = command.keys
    if isinstance(sources := _sources_of(command, [space.take(each) for each in names]), ErrorReply):
        return sources
    visited = _visited(command.operation, [_Extent(len(source.items), source.items.size) for source in sources])
    if visited.is_too_large:
        return replies.STORE_TOO_LARGE
    space.work += len(names) + visited.work()
    result = whole(_combined(command, sources))
    assert not isinstance(result, ErrorReply), "limits.py must let a read hold more than a write can make"
    return common.store(space, name, SortedSetKey if command.is_sorted else SetKey, result, name_of(command))


def zrangestore(space: BaseKeyspace, command: ZRangeStore) -> Reply:
    name, source = command.keys
    if (key := space.take(source)) is not None and not isinstance(key, SortedSetKey):
        return replies.WRONG_TYPE
    scores = common.EMPTY[SortedSetKey] if key is None else key.items
    ranks = sorted_sets.selected(scores, command)
    result = SortedSetKey.new_items()
    stop = min(ranks.stop, ranks.start + limits.COMBINED_ELEMENTS_MAX + 1)
    if (visited := _Extent(*scores.measure(ranks.start, stop, limits.COMBINED_BYTES_MAX + 1))).is_too_large:
        return replies.STORE_TOO_LARGE
    space.work += visited.work()
    for flat in common.chunks_of(scores, Table.flat, ranks.start, ranks.stop):
        result.update(tuple(flat))
    return common.store(space, name, SortedSetKey, result, "zrangestore")
