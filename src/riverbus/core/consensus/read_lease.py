"""A leader's read lease: a period in which no other leader can be elected, so that a read index needs no round trip.

The mechanism follows the Raft thesis, section 6.4.1, and decision 56 gives the safety argument. It rests on these
rules:

1. The leader asks the voters to promise not to elect anyone (vote_promise.py). Once a quorum has answered, the lease
   lasts for READ_LEASE_S from the time the request was *sent*.
2. The quorum is taken from the voters at the time of the read, and its promises must belong to the current term.
3. The clock is read afresh for each read index, after the reads have arrived. The turn's cached time would be too old
   if the process had been frozen since the turn began.
4. In a leadership transfer, the leader gives up the lease before it releases the voters from their promises.

Only reads renew the lease, so an idle shard sends no lease messages.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf

from riverbus import limits
from riverbus._native import BadMessage
from riverbus.core.consensus.members import Electorate
from riverbus.core.consensus.replica import Replica
from riverbus.core.ports.interfaces import Links
from riverbus.messages.peer import AskPromise, Promised, ReleasePromise

_US_PER_S = 1_000_000


@dataclass(eq=False)
class ReadLease:
    """Collects the voters' promises for one replica while it leads. `_clock` is `Settings.lease_clock`."""

    _replica: Replica
    _links: Links
    _clock: Callable[[], float]

    def __post_init__(self) -> None:
        self._asked_us = 0  # when the last request was sent
        self._void_us = 0  # the answers to requests up to this one don't count
        self._renew_at = -inf
        self._promised_us: dict[int, int] = {}  # by voter: the last request that it has answered
        self._until = -inf
        self._counted_for: Electorate | None = None  # the voters that `_until` was computed for

    @property
    def is_held(self) -> bool:
        """True if no other node can have been elected by now."""
        if self._counted_for is not self._replica.electorate:
            self._count()
        return self._clock() < self._until

    def renew(self) -> None:
        """Asks the voters for new promises, unless it has done so lately."""
        replica = self._replica
        now = self._clock()
        if now < self._renew_at or replica.is_transferring:
            return
        self._renew_at = now + limits.READ_LEASE_RENEW_S
        self._asked_us = int(now * _US_PER_S)
        self._send_to_voters(AskPromise(replica.shard, replica.term, self._asked_us))

    def on_promised(self, peer: int, promised: Promised) -> None:
        """Counts a voter's promise towards the lease. Raises BadMessage."""
        replica = self._replica
        is_current = replica.is_leader and promised.term == replica.term and promised.asked_us > self._void_us
        if not is_current:
            return
        if promised.asked_us > self._asked_us:
            raise BadMessage(f"a promise must answer a request up to {self._asked_us}, got {promised.asked_us}")
        self._promised_us[peer] = promised.asked_us
        self._count()

    def give_up(self) -> None:
        """Ends the lease, and releases the voters, so that a successor need not wait for them."""
        has_asked = self._asked_us > self._void_us
        self.forget()
        if has_asked:
            self._send_to_voters(ReleasePromise(self._replica.shard, self._replica.term, self._asked_us))

    def forget(self) -> None:
        """Drops all promises, including those that are on their way. Call it when the role or the term changes."""
        self._void_us = self._asked_us
        self._promised_us.clear()
        self._until = -inf

    def _count(self) -> None:
        """Computes the lease's end. The leader counts for itself, because it stops leading before it votes."""
        replica = self._replica
        self._counted_for = replica.electorate
        self._until = -inf
        if not self._promised_us:
            return
        asked_us = replica.electorate.held({**self._promised_us, replica.node: self._asked_us})
        if asked_us:
            self._until = asked_us / _US_PER_S + limits.READ_LEASE_S

    def _send_to_voters(self, message: AskPromise | ReleasePromise) -> None:
        electorate = self._replica.electorate
        for peer in sorted(electorate.peers.difference(electorate.learners, {self._replica.node})):
            self._links.send(peer, message)
