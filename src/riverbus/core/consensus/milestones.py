"""Ends the wait for a read index early, when the log itself shows that this process is up to date.

A batch or an entry that was made after some moment follows every write that had been acknowledged by that moment. A new
subscription starts just before the first such batch or entry (core/delivery/starts.py), because the read index often
arrives together with later messages, which the subscriber would then miss.
"""

from __future__ import annotations

from collections import OrderedDict
from functools import partial

from riverbus.core.ports.interfaces import Done
from riverbus.messages import BusError


class _MilestoneWait:
    __slots__ = ("done",)

    def __init__(self, done: Done) -> None:
        self.done: Done | None = done


class Milestones:
    """Waits that end when a rising number, such as the index of the entry being applied, passes their own number."""

    def __init__(self) -> None:
        self.waits = OrderedDict[_MilestoneWait, int]()  # the lowest number first

    def or_after(self, number: int, done: Done) -> Done:
        """Returns a callback for a read index that calls `done`, unless `on_reached` has passed `number` before."""
        self.waits[wait := _MilestoneWait(done)] = number
        return partial(self._end, wait)

    def on_reached(self, number: int) -> None:
        while self.waits:
            wait, own_number = next(iter(self.waits.items()))
            if number <= own_number:
                return
            self._end(wait, None)

    def forget(self) -> None:
        """Leaves all waits to their read indexes, because later numbers no longer prove anything."""
        self.waits.clear()

    def _end(self, wait: _MilestoneWait, error: BusError | None) -> None:
        self.waits.pop(wait, None)
        done, wait.done = wait.done, None
        if done is not None:
            done(error)
