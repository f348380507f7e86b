"""Read barriers of one shard: a read on any node sees all writes that were acknowledged before it began.

Source: Raft thesis, section 6.4 (ReadIndex). All reads that arrive in one turn share one barrier. Raft drops a request
without a word while there is no leader, or when a message is lost. So a barrier without an answer is asked for again,
until its reads run out of time. The first answer counts, whichever request it is for: where nodes are far apart, it
comes after the next request.
"""

from __future__ import annotations

from collections.abc import Callable

from riverbus.core.ports import Done
from riverbus.messages import BusError, NotAccepted

_RETRY_S = 0.25


def last_of(count: int, done: Done) -> Done:
    """Returns a callback for `count` barriers. It calls `done` once: when all have passed, or with the first error."""
    waiting, is_told = count, False

    def one_done(error: BusError | None) -> None:
        nonlocal waiting, is_told
        waiting -= 1
        if not is_told and (error is not None or waiting == 0):
            is_told = True
            done(error)

    if not count:
        done(None)
    return one_done


class _Barrier:
    __slots__ = ("asked_at", "deadline", "index", "reads", "requests")

    def __init__(self, deadline: float) -> None:
        self.reads: list[Done] = []
        self.deadline = deadline
        self.asked_at = -1.0  # not asked yet
        self.requests = 0
        self.index: int | None = None  # the reads may go on once this entry is applied; None: not known yet


class Barriers:
    """`ask(context)` gives Raft a ReadIndex request. It returns False if Raft can't take it now.

    `known` are the barriers whose index is known and not applied yet. `origin` is a random number, drawn anew at each
    start of the node: requests are counted from there, since an answer to a former life may still arrive.
    """

    def __init__(self, ask: Callable[[bytes], bool], applied_index: Callable[[], int], origin: int) -> None:
        self._ask = ask
        self._applied_index = applied_index
        self._gathering: _Barrier | None = None
        self.is_gathering = False
        self._asked: dict[int, _Barrier] = {}  # by request; a barrier may have several
        self.known: list[_Barrier] = []
        self._contexts = origin >> 1  # 64 bits hold it and all that follow

    @property
    def is_waiting(self) -> bool:
        """Some reads have a deadline."""
        return bool(self._asked or self.known)

    def add(self, done: Done, deadline: float) -> None:
        if self._gathering is None:
            self._gathering = _Barrier(deadline)
            self.is_gathering = True
        self._gathering.reads.append(done)

    def submit(self, now: float) -> None:
        """At the end of the turn: ask for the barrier of the reads that came in it."""
        if (barrier := self._gathering) is not None:
            self._gathering = None
            self.is_gathering = False
            self._submit(barrier, now)

    def _submit(self, barrier: _Barrier, now: float) -> None:
        self._contexts += 1
        barrier.asked_at = now
        barrier.requests += 1
        self._asked[self._contexts] = barrier
        self._ask(self._contexts.to_bytes(8, "little"))

    def ask_again(self, now: float) -> None:
        """There is a new leader, which takes requests from now on. What the old one was asked may be lost."""
        for barrier in dict.fromkeys(self._asked.values()):
            self._submit(barrier, now)

    def on_ready(self, context: bytes, index: int) -> None:
        barrier = self._asked.pop(int.from_bytes(context, "little"), None)
        if barrier is not None:
            if barrier.requests > 1:
                self._asked = {request: other for request, other in self._asked.items() if other is not barrier}
            barrier.index = index
            self.known.append(barrier)
            self.on_applied()

    def on_applied(self) -> None:
        """Release the barriers whose index is applied."""
        applied = self._applied_index()
        passed = [barrier for barrier in self.known if barrier.index is not None and barrier.index <= applied]
        if passed:
            self.known = [barrier for barrier in self.known if barrier not in passed]
            for barrier in passed:
                for done in barrier.reads:
                    done(None)

    def on_tick(self, now: float, fault: BusError | None) -> None:
        """Fail the reads that are out of time, with `fault` if there is one. Ask again for unanswered barriers."""
        if not self.is_waiting:
            return
        asked = dict.fromkeys(self._asked.values())
        late = [barrier for barrier in (*asked, *self.known) if barrier.deadline <= now]
        again = [barrier for barrier in asked if barrier.deadline > now and now - barrier.asked_at >= _RETRY_S]
        if late:
            self.known = [barrier for barrier in self.known if barrier.deadline > now]
            self._asked = {request: barrier for request, barrier in self._asked.items() if barrier.deadline > now}
        for barrier in again:
            self._submit(barrier, now)
        for barrier in late:
            for done in barrier.reads:
                done(fault or NotAccepted("the shard's leader did not answer in time; retry is safe"))
