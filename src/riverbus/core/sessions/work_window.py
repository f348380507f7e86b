"""Stops a connection with expensive writes from filling the Raft log ahead of other clients.

The work that a write causes is unknown until the write is applied. `WorkWindow` therefore estimates each write from the
connection's recent writes of the same kind, and limits the total estimated work that the connection has in flight
(SESSION_INFLIGHT_WORK). Plain writes, such as PUBLISH, are always cheap and are not counted.
"""

from __future__ import annotations

from riverbus import limits


class WorkWindow:
    """Estimates the work of the heavy writes that one connection has in flight.

    Further writes wait while `in_flight` is SESSION_INFLIGHT_WORK or more.
    """

    __slots__ = ("_work_by_kind", "in_flight", "measured")

    def __init__(self) -> None:
        self.in_flight = 0
        self.measured = 0  # of the write that is about to be answered
        self._work_by_kind: dict[type, int] = {}

    def estimate(self, kind: type) -> int:
        """Returns the work that the connection's next write of this kind counts."""
        return self._work_by_kind.get(kind, limits.UNMEASURED_WORK)

    def enter(self, kind: type) -> tuple[type, int]:
        """Adds a write's estimated work to the connection's work in flight. Returns the arguments for `leave`."""
        work = self.estimate(kind)
        self.in_flight += work
        return kind, work

    def leave(self, kind: type, work: int) -> None:
        """Stops counting an answered write, and updates the estimate for its kind.

        One light write only halves what a heavy one has shown.
        """
        self.in_flight -= work
        self._work_by_kind[kind] = max(self.measured, self._work_by_kind.get(kind, 0) // 2, limits.MEASURED_WORK_MIN)
        self.measured = 0
