"""Holds a woken waiter back while a client of another node has waited longer for the same key.

Every node sees a new element at almost the same time, and the first pop in the log takes it. Without coordination the
leader's clients would nearly always win, and a client of a follower could starve. The nodes therefore report their
waiters to each other (waiter_reports.py), and a waiter makes no attempt while an older one is listed. When the older
waiter has been served, its node's next report releases the held waiter. The clients of workers and edges wait at their
upstream node, so they need nothing more.

Reports are only hints. The log still decides who receives an element, so a wrong or missing report can change the order
or cause a delay, but cannot lose or duplicate anything. A hold relaxes in two steps:

1. Serving waiters one by one costs a commit for each, so it is done only for WAITERS_STRICT_MAX waiters, and only for
   WAITER_STRICT_S. Otherwise a waiter proceeds if there are enough elements for it and for all older waiters. A burst
   of 1,000 jobs then takes one round of pops, not 1,000.
2. A node may be frozen or cut off. If the node with the oldest waiter serves nobody for WAITER_PATIENCE_S, its waiters
   for that key are ignored until it serves one, for at most PEER_SILENCE_S.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from math import inf
from operator import attrgetter
from typing import Protocol

from riverbus import limits
from riverbus.core.loop.run_queue import RunQueue
from riverbus.core.loop.steps import Task
from riverbus.core.ports.interfaces import Clock

_RECHECK_S = 0.05

type Group = bytes | str  # a consumer group, or the type that a pop takes
type Starts = dict[Group, list[float]]  # when the waiters of one key began, in ascending order, by this node's clock


class HeldWaiter(Protocol):
    """A blocked command that takes what it waits for (core/handlers/blocking.py)."""

    began: float
    queue_position: int

    def unclaim(self) -> None:
        """Releases the elements that were kept for this waiter."""

    def resume(self) -> None:
        """Wakes the waiter again. It may be held once more."""


@dataclass(slots=True)
class _Report:
    starts: Starts
    ignored_until: float = 0.0


@dataclass(slots=True)
class _Hold:
    """The state of a key that has elements while another node has an older waiter."""

    since: float
    peer: int  # the node with the oldest waiter
    due_since: float  # since when that node has had an element to take, without serving a waiter
    needed_at: float  # when a local waiter last found an older one
    waiters: list[HeldWaiter] = field(default_factory=list)
    is_parallel: bool = False
    is_rechecking: bool = False


class WaiterOrder:
    """Stores the reported waiters of all nodes, and decides which local waiters must wait for them."""

    def __init__(self, clock: Clock, queue: RunQueue, wake_key: Callable[[bytes], None]) -> None:
        self._clock = clock
        self._queue = queue
        self._wake_key = wake_key
        self.remote: dict[bytes, dict[int, _Report]] = {}  # by key and peer. The peers' wait queues bound its size
        self.own: dict[bytes, Starts] = {}  # as last reported to the peers
        self._holds: dict[bytes, dict[Group, _Hold]] = {}

    def maybe_hold(self, waiter: HeldWaiter, key: bytes, group: Group, elements: int) -> bool:
        """Returns True if the waiter must not take any of the key's `elements` yet. It is then resumed later."""
        now = self._clock.time()
        hold = self._holds.get(key, {}).get(group)
        if hold is not None and hold.waiters:  # it must not overtake them
            hold.waiters.append(waiter)
            return True
        if hold is not None and now >= hold.due_since + limits.WAITER_PATIENCE_S:
            hold.due_since = inf
            if (overdue := self.remote.get(key, {}).get(hold.peer)) is not None:
                overdue.ignored_until = now + limits.PEER_SILENCE_S
        peer, ahead = self._older_than(waiter.began - limits.WAITER_TIE_S, key, group, now)
        if not ahead:
            return False
        if hold is None:
            hold = self._holds.setdefault(key, {})[group] = _Hold(now, peer, now, now)
            self._clock.schedule(now + _RECHECK_S, partial(self._on_timer, key, group, hold))
        elif peer != hold.peer or hold.due_since == inf:
            hold.peer, hold.due_since = peer, now
        hold.needed_at = now
        own = self.own.get(key, {}).get(group, ())
        if elements > ahead + bisect_left(own, waiter.began):
            waiters = len(own) + self._older_than(inf, key, group, now)[1]
            hold.is_parallel |= (
                min(elements, waiters) > limits.WAITERS_STRICT_MAX or now >= hold.since + limits.WAITER_STRICT_S
            )
            if hold.is_parallel:
                return False
        hold.waiters.append(waiter)
        return True

    def has_waiters(self, key: bytes, group: Group) -> bool:
        """True if any node has reported a waiter, which a new command must not overtake."""
        return group in self.own.get(key, ()) or self._older_than(inf, key, group, self._clock.time())[1] > 0

    def _older_than(self, start: float, key: bytes, group: Group, now: float) -> tuple[int, int]:
        """Returns the peer with the oldest waiter, and the number of the peers' waiters that began before `start`."""
        oldest, oldest_peer, count = start, 0, 0
        for peer, report in self.remote.get(key, {}).items():
            if now >= report.ignored_until and (starts := report.starts.get(group)):
                count += bisect_left(starts, start)
                if starts[0] < oldest:
                    oldest, oldest_peer = starts[0], peer
        return oldest_peer, count

    # --- reports ------------------------------------------------------------------------------------------------------

    def on_report(self, peer: int, key: bytes, starts: Starts, has_served: bool) -> None:
        """Replaces a peer's waiters for a key. `has_served` means that one was served since the last report."""
        reports = self.remote.setdefault(key, {})
        earlier = reports.pop(peer, None)
        if starts:
            reports[peer] = _Report(starts, 0.0 if has_served or earlier is None else earlier.ignored_until)
        elif not reports:
            del self.remote[key]
        for group, hold in self._holds.get(key, {}).items():
            if has_served and hold.peer == peer:
                hold.due_since = inf
            self._recheck_soon(key, group, hold)

    def forget(self, peer: int) -> None:
        for key in [key for key, reports in self.remote.items() if peer in reports]:
            self.on_report(peer, key, {}, has_served=False)

    # --- releasing held waiters ---------------------------------------------------------------------------------------

    def _on_timer(self, key: bytes, group: Group, hold: _Hold) -> None:
        if self._holds.get(key, {}).get(group) is hold:
            now = self._clock.time()
            self._clock.schedule(now + _RECHECK_S, partial(self._on_timer, key, group, hold))
            if hold.waiters or hold.is_rechecking:
                self._recheck_soon(key, group, hold)
            elif now >= hold.needed_at + limits.WAITER_PATIENCE_S:
                self._end(key, group)

    def _recheck_soon(self, key: bytes, group: Group, hold: _Hold) -> None:
        if hold.waiters and not hold.is_rechecking:
            hold.is_rechecking = True
            self._queue.add(self._recheck(key, group, hold))

    def _recheck(self, key: bytes, group: Group, hold: _Hold) -> Task[None]:
        """Resumes the held waiters in order. The hold ends unless one finds both an element and an older waiter."""
        waiters = sorted(hold.waiters, key=attrgetter("queue_position"))
        hold.waiters, hold.is_rechecking, hold.needed_at = [], False, 0.0
        _resume(waiters)
        if not hold.needed_at:
            self._end(key, group)
        self._wake_key(key)
        yield 20 * len(waiters)

    def _end(self, key: bytes, group: Group) -> None:
        del self._holds[key][group]
        if not self._holds[key]:
            del self._holds[key]


def _resume(waiters: Sequence[HeldWaiter]) -> None:
    """Releases all claims first. Otherwise the oldest waiter would find the last element claimed by a later waiter."""
    for waiter in waiters:
        waiter.unclaim()
    for waiter in waiters:
        waiter.resume()
