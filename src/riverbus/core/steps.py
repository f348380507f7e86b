"""Long work is a generator, so that the run queue (run_queue.py) can serve others in between.

It yields what its last step cost, in microseconds. That is an estimate, because the core has no clock and the simulator
must be deterministic.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from itertools import islice
from typing import TypeAlias, TypeVar

from riverbus.limits import BYTES_PER_US, QUANTUM_US
from riverbus.messages import Reply

NOTHING = object()  # in place of a reply: there is none yet, or none at all

Made = TypeVar("Made")
Task: TypeAlias = Generator[int, None, Made]
Steps: TypeAlias = Task[Reply]


def slices(items: Iterable[Made]) -> Iterator[list[Made]]:
    """Lists that fill a quantum if each item costs a microsecond."""
    rest = iter(items)
    while some := list(islice(rest, QUANTUM_US)):
        yield some


def entries_per_quantum(size: int) -> int:
    """How many stream entries of this size are read in a quantum."""
    return max(1, QUANTUM_US // (2 + size // BYTES_PER_US))


def whole(task: Task[Made]) -> Made:
    """Runs a task to its end, now."""
    try:
        while True:
            next(task)
    except StopIteration as end:
        made: Made = end.value
        return made
