"""Entries of durability `memory` are applied before they are committed, so that their subscribers wait for no disk.

An entry is *fit* if each of its batches is marked IN_MEMORY (route.py), and all entries before it are applied or fit.
It is applied *early* when a majority has it in memory (memory_acks.py). Only the state and the subscribers get it then.
Read barriers, snapshots and Raft itself go by `Replica.applied_index`, which is committed. Neither publishers nor
subscribers of fit entries wait for their flush, so several rounds share one.

If a majority loses its memory, another entry may be committed in the place of an early one. Then the replica builds its
state anew from its disk (`Replica._rewind`). Decision 30 has the reasons.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence

from riverbus._native import ENTRY_NORMAL, Log
from riverbus.core.consensus.replica import Replica
from riverbus.core.loop.timers import Timer, Timers
from riverbus.core.state.entries import is_in_memory
from riverbus.limits import EARLY_COMMITS_MAX, MEMORY_FLUSH_S


class EarlyApplier:
    """Applies one replica's fit entries early."""

    def __init__(self, replica: Replica, log: Log) -> None:
        self.replica = replica
        self.may_flush_wait = False  # as of the end of this turn
        self._is_hurried = False
        self._log = log
        self._term = 0  # in which the entries below were read
        self._fit: deque[tuple[int, bytes]] = deque()  # index and data of those that are not applied yet
        self._unfit = 0  # this entry has to wait for its commit

    def hurry(self) -> None:
        """A read may need this turn's flush: a follower sends nothing to its leader before its disk has all entries."""
        self._is_hurried = True

    def on_turn(self, held: int | None) -> None:
        """`held` is what `MemoryAcks.on_turn` has returned."""
        replica, fit = self.replica, self._fit
        is_hurried, self._is_hurried = self._is_hurried, False
        if self._term != replica.term:
            self._term, self._unfit = replica.term, 0
            fit.clear()
        while fit and fit[0][0] <= replica.machine.applied_index:
            fit.popleft()
        # Until a commit in this term, the state may have early entries of a former one.
        if held is None or not replica.has_committed_in_term or replica.is_early_paused:
            self.may_flush_wait = False
            return
        self.may_flush_wait = self._read_fit(replica.machine.applied_index + len(fit)) and not is_hurried
        while fit and fit[0][0] <= held and replica.may_apply_early and replica.prefetcher.is_ready(*fit[0]):
            if not replica.apply_early(*fit.popleft()):
                fit.clear()

    def _read_fit(self, after: int) -> bool:
        """Reads the next entries while they are fit. True if it has reached the end of the log.

        It keeps only a few, because a follower that catches up gets thousands at once.
        """
        shard = self.replica.shard
        for index in range(after + 1, self._log.last_index(shard) + 1):
            if index == self._unfit or len(self._fit) >= EARLY_COMMITS_MAX:
                return False
            _, kind, data = self._log.entry(shard, index)
            if kind != ENTRY_NORMAL or not is_in_memory(data):
                self._unfit = index
                return False
            self._fit.append((index, data))
        return True


class FlushDelay:
    """Leaves out the flush of a node's log while only fit entries wait for it, for MEMORY_FLUSH_S at most.

    `appliers` are those of all shards, in order. `touch` asks for another turn.
    """

    def __init__(self, appliers: Sequence[EarlyApplier], timers: Timers, touch: Callable[[], None]) -> None:
        self._appliers = appliers
        self._timers = timers
        self._touch = touch
        self._timer: Timer | None = None  # ends the present delay

    def holds(self, waiting: Iterable[tuple[int, bool]]) -> bool:
        """At the end of a turn: is the flush left out? `waiting` comes from `Groups.in_batch`."""
        may_wait = [self._appliers[shard].may_flush_wait and not owes_heartbeat for shard, owes_heartbeat in waiting]
        if may_wait and all(may_wait):
            if self._timer is None:
                self._timer = self._timers.schedule(self._timers.now + MEMORY_FLUSH_S, self._touch)
            if self._timers.now < self._timer.at:
                return True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        return False
