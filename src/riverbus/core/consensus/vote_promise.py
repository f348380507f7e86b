"""A voter's promise not to elect any leader for PROMISE_S. A leader's read lease relies on these promises
(read_lease.py).

While a promise is running, the voter neither votes nor campaigns. Only the passing of time or the leader's
`ReleasePromise` ends the promise. A closed link or a membership change does not.

Promises are not stored on disk, so a node that restarts behaves as if it had just made a promise. A node makes promises
regardless of its own `node.lease_reads`, so that setting may differ between nodes.

Election steps that arrive during a promise are delayed rather than dropped, because a candidate would need several
ticks to try again.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from math import inf

from riverbus import limits
from riverbus._native import BadMessage
from riverbus.core.consensus.replica import Replica
from riverbus.core.loop.timers import Timer, Timers
from riverbus.core.ports.interfaces import Links
from riverbus.messages.peer import AskPromise, Promised, ReleasePromise

_TIMER_STEP_S = 0.001  # the resolution of the event loop's clock


@dataclass(eq=False)
class VotePromise:
    """Keeps one replica out of elections for as long as it has promised. `_clock` is `Settings.lease_clock`."""

    _replica: Replica
    _links: Links
    _timers: Timers
    _clock: Callable[[], float]

    def __post_init__(self) -> None:
        self._last: AskPromise | None = None  # the request of the last promise
        self._until = -inf
        self._forgotten_until = -inf  # the latest end of a promise from before the restart. Nobody can release it
        self._delayed: dict[int, Callable[[], object]] = {}  # the newest step of an election, by the node that began it
        self._timer: Timer | None = None

    @property
    def is_running(self) -> bool:
        """True if a promise that this process has made is still in force."""
        return self._last is not None and self._clock() < self._until

    def on_restart(self) -> None:
        self._forgotten_until = self._clock() + limits.PROMISE_S

    def on_request(self, peer: int, request: AskPromise) -> None:
        """Makes a promise, if the peer is this replica's leader."""
        if not self._follows(peer, request.term):
            return
        self._last = request
        self._until = self._clock() + limits.PROMISE_S
        self._delayed.clear()  # the leader is alive
        self._links.send(peer, Promised(*request))

    def on_release(self, release: ReleasePromise) -> None:
        """Ends the last promise early, if it is one of those that the leader has given up."""
        last = self._last
        is_released = last is not None and last.term == release.term and last.asked_us <= release.asked_us
        if is_released:
            self._until = -inf
            self._take_steps()

    def when_free(self, node: int, step: Callable[[], object]) -> None:
        """Takes a step of an election now, or when the promise ends. `node` has sent the message, or is this one."""
        if self._left_s() <= 0:
            step()
        else:
            self._delayed[node] = step
            self._take_steps()

    def _left_s(self) -> float:
        return max(self._until, self._forgotten_until) - self._clock()

    def _follows(self, peer: int, term: int) -> bool:
        replica = self._replica
        raft_term = replica.raft.hard_state()[0]  # the replica has not heard yet of a vote in this batch of messages
        return peer == replica.leader and term == replica.term == raft_term

    def _take_steps(self) -> None:
        """Takes the delayed steps if no promise is in force, and otherwise sets a timer for its end."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if not self._delayed:
            return
        left_s = self._left_s()
        if left_s > 0:
            self._timer = self._timers.schedule(self._timers.now + left_s + _TIMER_STEP_S, self._take_steps)
            return
        steps, self._delayed = self._delayed, {}
        for step in steps.values():
            with suppress(BadMessage):  # Raft checks a message only now. It is ignored, as in `PeerInbox`
                step()
        self._replica.advance()
