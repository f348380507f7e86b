"""The simulator's virtual clock, a heap of future events. Time advances only by running the next event.

Monotonic time starts at 0 and is the same for all nodes. Each node's wall clock differs from monotonic time by an
offset and a drift. Events that are due at the same instant run in the order in which they were scheduled.

The clock's digest covers the times of all events, so two runs that diverge anywhere soon have different digests.
"""

from __future__ import annotations

import heapq
from array import array
from collections.abc import Callable
from random import Random

import xxhash

EPOCH_MS = 1_700_000_000_000
_TIMES_PER_UPDATE = 4096


def delays_of(random: Random, is_steady: bool) -> Callable[[float, float], float]:
    """Returns a function that picks a delay between two bounds.

    A steady one picks the middle and draws nothing, so one more message or sync changes no later draw.
    """
    return _middle if is_steady else random.uniform


def _middle(low: float, high: float) -> float:
    return (low + high) / 2


class Clock:
    def __init__(self) -> None:
        self.now = 0.0
        self.corrected_ms = 0  # the wall clocks of all nodes were set forward by so much
        self._heap: list[tuple[float, int, Callable[[], object]]] = []
        self._order = 0
        self._times: list[float] = []  # a list takes them in half of an array's time
        self._digest = xxhash.xxh3_128()

    @property
    def events(self) -> int:
        """How many events have happened."""
        return self._order - len(self._heap)

    def at(self, time: float, action: Callable[[], object]) -> None:
        self._order += 1
        heapq.heappush(self._heap, (time if time > self.now else self.now, self._order, action))

    def after(self, delay: float, action: Callable[[], object]) -> None:
        self._order += 1
        heapq.heappush(self._heap, (self.now + delay, self._order, action))

    def forget(self) -> None:
        """Cancels all events that were scheduled."""
        self._order -= len(self._heap)
        self._heap.clear()

    def run_until(self, time: float, is_done: Callable[[], bool] | None = None) -> bool:
        """Let events happen until `time`, or until `is_done` returns True. Returns whether it did."""
        heap, note, pop = self._heap, self._times.append, heapq.heappop
        if len(self._times) >= _TIMES_PER_UPDATE:
            self.digest()
        while heap and heap[0][0] <= time:
            if is_done is not None and is_done():
                return True
            self.now, _, action = pop(heap)
            note(self.now)
            action()
        self.now = max(self.now, time)
        return is_done is not None and is_done()

    def run_for(self, seconds: float, is_done: Callable[[], bool] | None = None) -> bool:
        return self.run_until(self.now + seconds, is_done)

    def digest(self) -> bytes:
        """A digest of the times of all events so far."""
        self._digest.update(array("d", self._times))
        self._times.clear()
        return self._digest.digest()
