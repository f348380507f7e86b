"""Stores the time of the current event loop iteration ("turn"), and schedules callbacks for later turns.

The engine sets the time at the start of each turn, and runs the due callbacks at the end of the turn. The runtime or
simulator asks when the next callback is due, and ensures that a turn happens at that time.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable

import msgspec

_PURGE_MIN = 1024


class Timer(msgspec.Struct, order=True):
    """One scheduled callback; `cancel` is idempotent and may be called from within a callback."""

    at: float
    order: int  # unique, so callbacks are never compared
    callback: Callable[[], None] | None
    owner: Timers | None = None

    def cancel(self) -> None:
        self.callback = None
        if self.owner is not None and self.at == self.owner.next_at:
            self.owner.find_next()


class Timers:
    """A heap of `Timer`s. Those due at the same instant fire in the order in which they were scheduled."""

    def __init__(self) -> None:
        self.now = 0.0  # monotonic seconds
        self.wall_ms = 0  # what this machine's clock shows, which may be wrong: Unix milliseconds
        self.wall_micros = 0  # the microseconds of that millisecond
        self.next_at: float | None = None  # when the next timer is due. Not a method: each turn reads it twice
        self._heap: list[Timer] = []
        self._count = 0
        self._purge_at = _PURGE_MIN

    def schedule(self, at: float, callback: Callable[[], None]) -> Timer:
        if len(self._heap) >= self._purge_at:  # most timeouts are cancelled long before they are due
            self._heap = [timer for timer in self._heap if timer.callback is not None]
            heapq.heapify(self._heap)
            self._purge_at = _PURGE_MIN + 2 * len(self._heap)
        self._count += 1
        timer = Timer(at, self._count, callback, self)
        heapq.heappush(self._heap, timer)
        self.next_at = self._heap[0].at
        return timer

    def fire(self) -> None:
        """Runs all callbacks that are due. What one of them schedules for now runs at the next call."""
        heap, now = self._heap, self.now
        due: list[Timer] = []
        while heap and (heap[0].callback is None or heap[0].at <= now):
            due.append(heapq.heappop(heap))
        self.next_at = heap[0].at if heap else None
        for timer in due:
            if (callback := timer.callback) is not None:
                timer.callback = None
                callback()

    def find_next(self) -> None:
        """Drops the cancelled timers at the top of the heap, and updates `next_at`."""
        while self._heap and self._heap[0].callback is None:
            heapq.heappop(self._heap)
        self.next_at = self._heap[0].at if self._heap else None
