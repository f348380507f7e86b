"""Checks that the commands of all clients form one history across keys (Q4), as they do on a single Redis server.

Each key can be linearizable while the keys disagree with each other. For example, one client pipelines `INCR a` and
`GET b`, and another pipelines `INCR b` and `GET a`. If both reads return 0, no order of the four commands explains the
replies and also keeps each connection's order.

The keys are counters, so every reply shows the command's position among the writes to its key. A successful command
therefore occupies an interval on several *axes*: one for each of its keys, one for its connection, and one for real
time. A single history exists if the orders along all axes can be merged, that is, if together they contain no cycle.

Commands that failed or have an unknown outcome are left out, which only removes constraints. The checker knows nothing
about the simulator, so tests with real processes use it too.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from typing import NamedTuple, TypeAlias

from riverbus.sim.checkers import Violation


class CounterAccess(NamedTuple):
    """A read of a counter or an increment, and the value that the reply showed."""

    key: bytes
    is_write: bool
    value: int

    def __str__(self) -> str:
        return f"{'INCR' if self.is_write else 'GET'} {self.key.decode()} = {self.value}"


class CounterStep(NamedTuple):
    """A successful command, transaction or script. It accesses each of its keys once."""

    connection: str
    number: int  # increases with each step that the connection sends
    sent_at: float
    answered_at: float
    accesses: tuple[CounterAccess, ...]

    def __str__(self) -> str:
        return f"{self.connection} #{self.number} ({', '.join(map(str, self.accesses))})"


_Axis: TypeAlias = bytes | str | None  # a key, a connection, or real time
_Point: TypeAlias = tuple[_Axis, float]


def check_order(steps: Sequence[CounterStep]) -> Iterator[Violation]:
    """Yields a violation with a cycle of steps if no single history explains all `steps`."""
    graph: TopologicalSorter[int | _Point] = TopologicalSorter()
    points: dict[_Axis, list[float]] = defaultdict(list)
    for at, step in enumerate(steps):
        for axis, start, end in _intervals(step):
            graph.add(at, (axis, start))
            graph.add((axis, end), at)
            points[axis] += start, end
    for axis, positions in points.items():
        for earlier, later in pairwise(sorted(set(positions))):
            graph.add((axis, later), (axis, earlier))
    try:
        graph.prepare()
    except CycleError as error:
        cycle = [str(steps[at]) for at in error.args[1][1:] if isinstance(at, int)]
        yield Violation("Q4", "counters", f"each of these steps must precede the next, in a cycle: {'; '.join(cycle)}")


def _intervals(step: CounterStep) -> Iterator[tuple[_Axis, float, float]]:
    yield None, step.sent_at, step.answered_at
    yield step.connection, step.number, step.number + 1
    for key, is_write, value in step.accesses:
        start = value - 0.5 if is_write else value  # the reads of a value lie between two writes
        yield key, start, start + 0.5
