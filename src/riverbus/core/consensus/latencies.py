"""Measures how long a quorum of voters takes to respond, from their disk flush times and network round trips.

Timeouts adapt to these measurements, so that a slow cluster is not mistaken for a failed one. They follow the quorum
rather than the slowest node, so a single slow node changes no timeout.

A follower responds to Raft only after its flush, and a disk can become slow at any moment. A node therefore reports a
slow flush at every tick while the flush is still running, instead of waiting for it to finish.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from math import inf

from riverbus import limits
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.reachability import Reachable
from riverbus.core.ports.interfaces import Links
from riverbus.messages.peer import FlushTime

_ANSWER_FACTOR = 3  # an answer may wait for the flush before its own, and measurements vary
_SLOW_DISKS_S = 15.0  # an idle disk shows nothing, so its last slow flush counts for so long
_TRIPS_KEPT = 3  # the shortest of these counts: a peer that was busy for a moment is not far away


@dataclass(eq=False)
class Latencies:
    """The latencies of the fastest majority in reach. They are 0 if there is none."""

    _members: Members
    _links: Links
    _contact: Reachable

    def __post_init__(self) -> None:
        self.own_flush_s = 0.0
        self.flush_s = 0.0  # 0 if it is below a tick, or so long that these disks count as hanging
        self.trip_s = 0.0
        self.are_disks_slow = False  # the majority's flush has taken DISK_HANGS_S within _SLOW_DISKS_S
        self.are_most_disks_slow = False  # beside a node that is out of reach, one disk alone can slow the majority
        self._slow_until = -inf
        self._most_slow_until = -inf
        self._flushes_s: dict[int, float] = {}  # by node with a slow disk
        self._trips_s: dict[int, deque[float]] = {}  # by peer

    @property
    def answer_s(self) -> float:
        """The time to allow for a majority's votes or acknowledgements."""
        return _ANSWER_FACTOR * (self.flush_s + self.trip_s)

    def on_tick(self, now: float, own_flush_s: float) -> None:
        """Takes this node's flush time, reports it while it is slow, and updates that of the majority."""
        if own_flush_s or self.own_flush_s:
            self.own_flush_s = own_flush_s
            self._report(FlushTime(round(own_flush_s * 1000)))
        flush_s = self._of_majority(self._flushes_s) if self._flushes_s else 0.0
        self.flush_s = flush_s if flush_s < limits.SLOW_FLUSH_S_MAX else 0.0
        if flush_s >= limits.DISK_HANGS_S:
            self._slow_until = now + _SLOW_DISKS_S
            if self._count_slow_voters() > len(self._members.voters) // 2:
                self._most_slow_until = self._slow_until
        self.are_disks_slow = now < self._slow_until
        self.are_most_disks_slow = now < self._most_slow_until

    def on_flush_time(self, node: int, report: FlushTime) -> None:
        if report.ms:
            self._flushes_s[node] = report.ms / 1000
        else:
            self._flushes_s.pop(node, None)

    def on_trip(self, peer: int, trip_s: float) -> None:
        """Takes the time of a round trip to a peer, which no disk had a part in."""
        self._trips_s.setdefault(peer, deque(maxlen=_TRIPS_KEPT)).append(trip_s)
        self.trip_s = self._of_majority({each: min(trips) for each, trips in self._trips_s.items()})

    def on_peer_down(self, peer: int) -> None:
        self._flushes_s.pop(peer, None)
        self._trips_s.pop(peer, None)

    def _report(self, report: FlushTime) -> None:
        members = self._members
        self.on_flush_time(members.node, report)
        for peer in filter(self._links.is_up, members.peers):
            self._links.send(peer, report)

    def _count_slow_voters(self) -> int:
        return sum(self._flushes_s.get(voter, 0.0) >= limits.DISK_HANGS_S for voter in self._members.voters)

    def _of_majority(self, seconds: Mapping[int, float]) -> float:
        """Returns the time by which a majority is done. `seconds` has each node's, which is 0 by default."""
        voters = self._members.voters
        in_reach = [voter for voter in voters if voter == self._members.node or self._contact.is_up(voter)]
        majority = len(voters) // 2 + 1
        if len(in_reach) < majority:
            return 0.0
        return sorted(seconds.get(voter, 0.0) for voter in in_reach)[majority - 1]
