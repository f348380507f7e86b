"""Decides how long writes wait, so that many share one commit.

Entries, fsyncs and peer messages cost nearly the same for one write as for a hundred. So writes wait twice:

1. for the commit in flight, up to COMMIT_WAIT_S;
2. until as many have arrived as the last commit had, up to LINGER_S. A lone write lingers for one empty turn.

If nothing arrived during a large commit, all its clients were waiting for their replies. The next one lingers up to
LONG_LINGER_S, or they would split into two halves that take turns. A commit of COMMIT_BYTES waits for nothing.
Gateways gather their writes in the same way. Their batches are expected on top, or the gateways would take turns.

The timer and the comparison must use one stored deadline: computed twice it may differ, and the wait would never end.
"""

from __future__ import annotations

from collections.abc import Callable

from riverbus import limits
from riverbus.core.loop.timers import Timer, Timers


class GroupCommit:
    """Counts arriving writes, and decides whether the next commit waits for more. `touch` asks for another turn."""

    def __init__(self, timers: Timers, touch: Callable[[], None]) -> None:
        self._timers = timers
        self._touch = touch
        self._has_arrivals = False  # in this turn
        self._arrivals = 0  # since the last commit began
        self._forwarded_bytes = 0  # of these
        self._expected = 0
        self._batched = 0  # of the arrivals, those in gateways' batches
        self._overlapping = 0  # of those, the ones that came during the commit in flight
        self._is_quiet = False  # nothing has arrived while the last commit was in flight
        self._is_in_memory = False  # see `on_begun`: such commits need no flush each, so they may be shorter
        self._is_long = False  # the last linger was for up to LONG_LINGER_S
        self._backoff_until = 0.0  # after a long linger that gained nothing, none begins before this time
        self._linger_until: float | None = None  # when the writes that wait now go, however many they are
        self._overdue_at = 0.0  # when the wait for the commit in flight ends
        self._timer: Timer | None = None  # ends the present wait

    def on_arrival(self, count: int = 1, forwarded_bytes: int = 0) -> None:
        """Counts a new write, or those of another node's batch, towards the next commit.

        Batches are not counted: the same clients may fill one now, and three later.
        """
        self._has_arrivals = True
        self._arrivals += count
        self._forwarded_bytes += forwarded_bytes

    def on_batch(self, count: int, size: int) -> None:
        """Counts the writes of a gateway's batch towards the next commit. They have had their empty turn there."""
        self._arrivals += count
        self._batched += count
        self._forwarded_bytes += size

    def on_begun(self, now: float, is_in_memory: bool = False) -> None:
        """Notes that a commit has begun, for which the next one waits up to COMMIT_WAIT_S.

        `is_in_memory`: the commit is of a shard with channels of durability `memory`.
        """
        self._overdue_at = now + limits.COMMIT_WAIT_S
        self._is_in_memory = is_in_memory

    @property
    def is_lingering(self) -> bool:
        """True if the next commit waits for more writes, and not for the commit in flight."""
        return self._linger_until is not None

    def is_waiting(self, now: float, is_settled: bool, queued_bytes: int = 0) -> bool:
        """True if the gathered writes should wait longer. If not, it begins to count for the next commit.

        Call it once at the end of a turn. It asks for the turn in which the wait ends.
        `is_settled`: all that was proposed is applied. `queued_bytes`: the size of this node's queued writes.
        """
        are_still_arriving = self._has_arrivals
        self._has_arrivals = False
        if not self._arrivals:
            return False
        has_room = queued_bytes + self._forwarded_bytes < limits.COMMIT_BYTES

        # The first wait: for the commit in flight.
        is_commit_in_flight = not is_settled and now < self._overdue_at
        if has_room and is_commit_in_flight:
            are_all_from_gateways = self._batched == self._arrivals
            if are_all_from_gateways and not self._is_in_memory:
                self._overlapping = self._batched
            else:
                if self._is_quiet and self._is_in_memory:
                    self._expected //= 2  # a steady stream: to wait for as many would keep its commits long
                self._is_quiet = False
            self._linger_until = None
            return self._wait_until(self._overdue_at)

        # The second wait: for as many writes as the last commit had, and then for a turn without any.
        if has_room:
            if self._linger_until is None:
                self._expected += self._overlapping
                self._overlapping = 0
                self._is_long = self._is_quiet and self._are_clients_returning(now)
                linger_s = limits.LONG_LINGER_S if self._is_long else limits.LINGER_S
                self._linger_until = now + linger_s
            has_time = now < self._linger_until
            are_writes_missing = self._arrivals < self._expected
            if has_time and are_writes_missing:
                return self._wait_until(self._linger_until)
            if has_time and are_still_arriving:
                self._touch()
                return True
            if self._is_long and are_writes_missing:  # the long linger was in vain
                self._backoff_until = now + limits.LONG_LINGER_BACKOFF_S

        # The writes go now, and the next commit expects as many.
        self._expected = self._arrivals
        self._arrivals = self._batched = self._overlapping = self._forwarded_bytes = 0
        self._linger_until = None
        self._is_quiet = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        return False

    def _are_clients_returning(self, now: float) -> bool:
        """True if some clients of a recent large commit are missing. Or one client varies the size of its pipelines."""
        is_recent = self._backoff_until <= now < self._overdue_at + limits.COMMIT_WAIT_S
        return is_recent and self._arrivals < self._expected and self._expected >= limits.LONG_LINGER_WRITES_MIN

    def _wait_until(self, at: float) -> bool:
        """Sets the timer to ask for a turn at `at`, and returns True.

        It cancels the last timer, which would wake the node for nothing.
        """
        if self._timer is not None:
            if self._timer.at == at:
                return True
            self._timer.cancel()
        self._timer = self._timers.schedule(at, self._touch)
        return True
