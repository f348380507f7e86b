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
    """A set of numbers to which mostly higher ones are added. A queue without gaps needs only one `range`."""

    def __init__(self) -> None:
        self._newest = range(0)
        self._older = PackedRows[tuple[int, int]]("QQ")  # stop and start

    def __bool__(self) -> bool:
        return bool(self._newest or self._older)

    def first(self) -> int:
        """Returns the lowest number. There must be one."""
        return self._older.first()[1] if self._older else self._newest.start

    def add(self, run: range) -> None:
        """Adds numbers that are higher than all that were added before, or any single number that the set lacks."""
        if run.start < self._newest.stop:
            assert run.stop <= self._newest.start
            self._store(run)
        elif run.start == self._newest.stop:
            self._newest = range(self._newest.start, run.stop)
        else:
            self._store(self._newest)
            self._newest = run

    def remove(self, run: range) -> None:
        """Removes numbers, which must all be in the set."""
        while run and run.start not in self._newest:  # numbers that were added out of order are in separate runs
            stop, start = next(self._older.starting_at(run.start + 1))
            self._older.remove((stop, start))
            self._store(range(start, run.start))
            self._store(range(run.stop, stop))
            run = range(stop, run.stop)
        if run:
            self._store(range(self._newest.start, run.start))
            self._newest = range(run.stop, self._newest.stop)

    def _store(self, run: range) -> None:
        if run:
            self._older.add((run.stop, run.start))
