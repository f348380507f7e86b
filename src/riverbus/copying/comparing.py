"""Finds how the keys of a batch differ between the sides. The copy, its dry run and its last check all use this."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Iterable, Sequence
from typing import NamedTuple, TypeVar

from riverbus.client.values import Refused
from riverbus.copying.keys import (
    NONE,
    STREAM,
    STRING,
    Key,
    NotCopied,
    Pair,
    describe,
    describe_twins,
    grouped,
    load,
    problem_of,
)
from riverbus.copying.report import CHANNEL, DIFFERENT, MISSING, OTHER_DEADLINE
from riverbus.copying.server import Server, TooLarge
from riverbus.copying.sizing import excess
from riverbus.copying.writing import are_large_equal
from riverbus.limits import COPY_LARGE_AT_ONCE

T = TypeVar("T")


class Compared(NamedTuple):
    key: Key  # at the source
    twin: Key  # at the target
    reason: str  # empty if they are equal


async def compare(source: Server, target: Server, keys: Sequence[Key]) -> AsyncIterator[list[Compared]]:
    """Yields the source's described keys in groups. Small ones have their values until the next group is asked for."""
    if target.is_riverbus:
        for key in keys:
            key.problem = key.problem or excess(key)
    yield [Compared(key, Key(key.name), key.problem) for key in keys if key.problem]
    keys = [key for key in keys if key.type != NONE and not key.problem]
    small: list[Pair] = []
    large: list[Pair] = []
    for key, twin in zip(keys, await describe_twins(target, keys), strict=True):
        if twin.size > key.size and _are_alike(key, twin):  # then both are read
            key.size = twin.size
        (small if key.is_small else large).append((key, twin))
    for group in grouped(small):
        twins = [twin for key, twin in group if _are_alike(key, twin)]
        try:
            await together([load(source, [key for key, _ in group]), load(target, twins)])
        except TooLarge:
            for key, _ in group:
                key.is_underestimated = key.type != STRING
            large += [(key, twin) for key, twin in group if key.is_underestimated and key.exists]
        yield [
            Compared(key, twin, _reason(key, twin, key.value == twin.value or key.content == twin.content))
            for key, twin in group
            if key.exists and not key.is_underestimated
        ]
        for key, twin in group:
            key.value = twin.value = None
    for at in range(0, len(large), COPY_LARGE_AT_ONCE):
        yield await together(_compare_large(source, target, *pair) for pair in large[at : at + COPY_LARGE_AT_ONCE])


async def _compare_large(source: Server, target: Server, key: Key, twin: Key) -> Compared:
    try:
        may_be_channel = key.type == STREAM and not twin.exists and target.is_riverbus
        if may_be_channel and await target.call(b"XLEN", key.name):
            return Compared(key, twin, CHANNEL)
        has_same_value = _are_alike(key, twin) and await are_large_equal(source, key, target, key.name)
    except (NotCopied, Refused) as error:
        return Compared(key, twin, problem_of(error))
    return Compared(key, twin, _reason(key, twin, has_same_value))


def _are_alike(key: Key, twin: Key) -> bool:
    return key.type == twin.type and key.length == twin.length


def _reason(key: Key, twin: Key, has_same_value: bool) -> str:
    if key.problem:
        return key.problem
    if not twin.exists:
        return MISSING
    if twin.problem or not has_same_value:
        return DIFFERENT
    return "" if key.has_deadline_of(twin) else OTHER_DEADLINE


async def find_extra(source: Server, target: Server, names: Sequence[bytes]) -> list[Key]:
    """Returns those of the target's keys that the source says it does not have."""
    if not names or await source.ask([(b"EXISTS", *names)]) == [len(names)]:
        return []
    counts = await source.ask([(b"EXISTS", name) for name in names])
    absent = [name for name, count in zip(names, counts, strict=True) if count == 0]
    return [key for key in await describe(target, absent) if key.exists]


async def together(steps: Iterable[Awaitable[T]]) -> list[T]:
    """Runs steps concurrently. All end before the first error is raised, so that each can remove its staged key."""
    results = []
    for result in await asyncio.gather(*steps, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result
        results.append(result)
    return results
