"""Decides when a replica starts an election, and which ticks count toward its Raft timeouts.

Winning a vote takes a flush on the candidate, a round trip, and a flush on the voter. With slow disks or links, that
can exceed the election timeout, so each new candidacy would cancel the previous one and no leader would emerge. The
timeouts are therefore paused while an answer may still be on its way (latencies.py):

- A replica without a leader waits for its own slow flush. In a new term it then waits for the votes, and it waits
  longer after each term that committed nothing.
- A leader does not step down while a quorum is reachable but flushing slowly. It also waits for the first responses in
  its term, and for the responses to a leadership transfer.

A follower never extends the wait for its leader's heartbeats, because heartbeats do not wait for any disk.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from zlib import crc32

from riverbus import limits
from riverbus.core.consensus.latencies import Latencies
from riverbus.core.consensus.replica import LogBatches, Replica

_APART_TICKS = 2  # between two nodes' candidacies, besides a round trip


@dataclass(eq=False)
class ElectionTimer:
    """Times the elections of one replica. `_clock` gives the time of the turn."""

    _replica: Replica
    _latencies: Latencies
    _batches: LogBatches
    _clock: Callable[[], float]
    _seed: int

    def __post_init__(self) -> None:
        self.campaigns_in = 0  # ticks. While it is 0, Raft's own election timeout runs instead
        self._lost_leader = 0  # the one whose link was lost, until there is another
        self._campaigns_every = 0
        self._term = 0
        self._asked_at = -inf  # when the messages left whose answers it may be waiting for
        self._backoff_s_max = 0.0
        self._backoff_s = 0.0

    @property
    def vote_ticks(self) -> int:
        """The ticks that slow disks and links add to an election."""
        return int(self._latencies.answer_s / limits.TICK_S)

    def on_leader_lost(self) -> None:
        """Schedules a candidacy without waiting for the timeout, because the link to the leader is lost.

        If the leader is alive, nodes that still have a link to it ignore the candidates.
        """
        self._lost_leader = self._replica.leader
        self._line_up(1)

    def on_leader(self) -> None:
        """Follows a change of the replica's role, term or leader."""
        replica = self._replica
        if replica.term != self._term:
            self._begin_term()
        if replica.leader:
            self.campaigns_in = self._lost_leader = 0
            self._backoff_s = 0.0
            self._asked_at = self._clock() if replica.is_leader else -inf

    def on_handover(self) -> None:
        self._asked_at = self._clock()

    def count_down(self) -> None:
        """Counts a tick towards the next candidacy, and campaigns when it is due."""
        if self.campaigns_in == 1:
            self.campaigns_in = self._campaigns_every
            self._replica.raft.campaign()
        elif self.campaigns_in:
            self.campaigns_in -= 1

    def skips_tick(self) -> bool:
        """True if this tick must not count, because an answer may be on its way."""
        replica, latencies = self._replica, self._latencies
        if replica.is_leader:
            waits_for_disks = latencies.flush_s > 0 and not replica.is_transferring
            return waits_for_disks or self._awaits_answers()
        if replica.leader:
            return False
        is_flushing = latencies.own_flush_s > 0 and replica.awaits_batch > self._batches.completed
        if is_flushing and self._asked_at > -inf:
            self._asked_at = self._clock()  # its requests, or its vote, leave only after the flush
        return is_flushing or self._awaits_answers()

    def _awaits_answers(self) -> bool:
        next_tick_at = self._clock() + limits.TICK_S
        return next_tick_at < self._asked_at + self._latencies.answer_s + self._backoff_s

    def _begin_term(self) -> None:
        """Restarts the wait for votes. Its random part doubles if the term before has committed nothing."""
        was_futile = self._replica.applied_term < self._term
        doubled_s = 2 * max(self._backoff_s_max, limits.TICK_S)
        self._backoff_s_max = min(doubled_s, limits.ELECTION_BACKOFF_S_MAX) if was_futile else 0.0
        self._backoff_s = self._jitter() * self._backoff_s_max
        self._asked_at = self._clock()
        has_just_started = not self._term
        if not has_just_started:
            self._line_up(self._campaigns_every if self._lost_leader else limits.ELECTION_TICKS)
        self._term = self._replica.term

    def _jitter(self) -> float:
        """Returns a number from 0.5 to 1, which differs among nodes and terms."""
        drawn = crc32(b"%d %d %d" % (self._replica.node, self._replica.term, self._seed))
        return 0.5 + drawn / 2**33

    def _line_up(self, first_ticks: int) -> None:
        """Schedules this node's candidacies. The first node's is due in `first_ticks`.

        One node after the other becomes a candidate, for two within a round trip would split the votes. They go on
        until there is a leader: another node may notice a lost link a little later.
        """
        replica = self._replica
        voters = sorted(replica.electorate.peers.difference({self._lost_leader}, replica.electorate.learners))
        if replica.node not in voters:
            return
        apart_ticks = _APART_TICKS + int(self._latencies.trip_s / limits.TICK_S)
        position = (voters.index(replica.node) + replica.shard) % len(voters)
        self._campaigns_every = len(voters) * apart_ticks
        self.campaigns_in = first_ticks + position * apart_ticks
