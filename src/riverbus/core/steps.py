"""Long work is a generator, so that the run queue (run_queue.py) can serve others in between.

It yields what its last step cost, in microseconds. That is an estimate, because the core has no clock and the simulator
must be deterministic. A bare `yield` gives up the rest of the task's quantum.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import islice
from typing import TypeAlias, TypeVar

from riverbus.limits import BYTES_PER_US, QUANTUM_US
from riverbus.messages import Reply

NOTHING = object()  # in place of a reply: there is none yet, or none at all

Made = TypeVar("Made")
Task: TypeAlias = Generator[int | None, None, Made]
Steps: TypeAlias = Task[Reply]


def slices(items: Iterable[Made]) -> Iterator[list[Made]]:
    """Lists that fill a quantum if each item costs a microsecond."""
    rest = iter(items)
    while some := list(islice(rest, QUANTUM_US)):
        yield some


def entries_per_quantum(size: int) -> int:
    """How many stream entries of this size are read in a quantum."""
    return max(1, QUANTUM_US // (2 + size // BYTES_PER_US))


def in_steps(make: Callable[[], Task[Made]]) -> Callable[[], Made]:
    """A `produce` that runs for a quantum each time it is called: NOTHING, until what it makes is whole."""
    steps: Task[Made] | None = None

    def produce() -> Made:
        nonlocal steps
        steps, left = steps or make(), QUANTUM_US
        try:
            while left > 0 and (cost := next(steps)) is not None:
                left -= cost
        except StopIteration as end:
            made: Made = end.value
            return made
        return NOTHING  # type: ignore[return-value]  # it stands for any reply

    return produce


def whole(produce: Callable[[], Reply]) -> Reply:
    """The reply, now."""
    while (reply := produce()) is NOTHING:
        pass
    return reply
