"""Represents a set of numbers as runs of consecutive numbers, so that a queue's index is updated once per batch."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

from riverbus.core.model.packed_rows import PackedRows


def runs_of(numbers: Sequence[int]) -> list[range]:
    """Splits ascending, distinct, non-negative numbers into runs. For example, 1, 2, 5 gives 1 to 2, and 5 to 5."""
    starts = [number for previous, number in pairwise([-2, *numbers]) if number != previous + 1]
    stops = [number + 1 for number, following in pairwise([*numbers, -2]) if following != number + 1]
    return list(map(range, starts, stops))


class NumberRuns:
    """A set of numbers to which higher ones are added. A queue without gaps needs only one `range`."""

    def __init__(self) -> None:
        self._newest = range(0)
        self._older = PackedRows[tuple[int, int]]("QQ")  # stop and start

    def __bool__(self) -> bool:
        return bool(self._newest or self._older)

    def first(self) -> int:
        """Returns the lowest number. There must be one."""
        return self._older.first()[1] if self._older else self._newest.start

    def add(self, run: range) -> None:
        """Adds numbers that are higher than all that were added before."""
        assert run.start >= self._newest.stop
        if run.start == self._newest.stop:
            self._newest = range(self._newest.start, run.stop)
        else:
            self._store(self._newest)
            self._newest = run

    def remove(self, run: range) -> None:
        """Removes numbers, which must all be in the set."""
        if run.start in self._newest:
            self._store(range(self._newest.start, run.start))
            self._newest = range(run.stop, self._newest.stop)
        else:
            stop, start = next(self._older.starting_at(run.stop))
            self._older.remove((stop, start))
            self._store(range(start, run.start))
            self._store(range(run.stop, stop))

    def _store(self, run: range) -> None:
        if run:
            self._older.add((run.stop, run.start))
