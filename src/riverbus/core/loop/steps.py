"""Provides helpers for writing long work as a generator, so that run_queue.py can serve other clients between steps.

The generator yields the cost of its last step in microseconds. The cost is an estimate rather than a measurement,
because the core has no clock and the simulator must be deterministic.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from itertools import islice
from typing import NamedTuple, TypeAlias, TypeVar

from riverbus.costs import READ_BYTES_PER_US, STEP_US
from riverbus.messages import Couples, Fields, Members, Reply

NOTHING = object()  # in place of a reply: there is none yet, or none at all
_NEGLIGIBLE_US = 50  # about what a task costs

Made = TypeVar("Made")
Task: TypeAlias = Generator[int, None, Made]
Steps: TypeAlias = Task[Reply]
Wrap: TypeAlias = type[Couples | Fields | Members] | None  # the type of a reply with items; None: a list


class LazyArray(NamedTuple):
    """An array that is read while it is encoded. A task may return it, alone or as a value of `Pairs`."""

    chunks: Iterable[list[Reply] | int]  # a number is the cost of a step between two chunks
    wrap: Wrap = None


class Holding(int):
    """The cost of a step, after which its task holds `size` bytes. They count as memory of the client that waits."""

    size: int


def holding(cost_us: int, size: int) -> Holding:
    step = Holding(cost_us)
    step.size = size
    return step


def streamed(reply: Reply) -> Steps:
    """Wraps a reply in a task that only returns it, so that it goes straight to the streaming encoder."""
    yield from ()
    return reply


def costing(reply: Reply, cost_us: int) -> Reply:
    """Wraps a reply in a task that charges `cost_us` to the turn, unless that cost is negligible.

    It is for a reply that took more work than its size shows.
    """

    def task() -> Steps:
        yield cost_us
        return reply

    return reply if cost_us < _NEGLIGIBLE_US else task()


def slices(items: Iterable[Made]) -> Iterator[list[Made]]:
    """Yields the items in lists that fill a step if each item costs a microsecond."""
    rest = iter(items)
    while some := list(islice(rest, STEP_US)):
        yield some


def drained(items: list[Made]) -> Iterator[list[Made]]:
    """Empties a list, and yields its items in order, a step's worth at a time, so that they are freed in steps."""
    items.reverse()
    while some := items[-STEP_US:]:
        del items[-STEP_US:]
        yield some[::-1]


def entries_per_quantum(size: int) -> int:
    """Returns how many stream entries of this size are read in a step."""
    return max(1, STEP_US // (2 + size // READ_BYTES_PER_US))


def whole(task: Generator[object, None, Made]) -> Made:
    """Runs a task to its end, now."""
    try:
        while True:
            next(task)
    except StopIteration as end:
        made: Made = end.value
        return made
