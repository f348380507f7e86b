"""Read barriers of one shard: a read on any node sees all writes that were acknowledged before it began.

Source: Raft thesis, section 6.4 (ReadIndex). All reads that arrive in one turn share one barrier and one request. Raft
drops a request silently while there is no leader, or when a message is lost, so it is repeated until the reads
run out of time (`Deadline`). An answer holds for every read that began before its request was made.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import msgspec

from riverbus.core.ports.interfaces import Done
from riverbus.messages import BusError, NotAccepted

_RETRY_S = 0.25


def last_of(count: int, done: Done) -> Done:
    """Returns a callback for `count` barriers. It calls `done` once: when all have passed, or with the first error."""
    waiting, is_done = count, False

    def one_done(error: BusError | None) -> None:
        nonlocal waiting, is_done
        waiting -= 1
        if not is_done and (error is not None or waiting == 0):
            is_done = True
            done(error)

    if not count:
        done(None)
    return one_done


class _Barrier(msgspec.Struct, eq=False):
    began_at: float
    reads: list[Done] = []
    request: int = 0  # the first that was made for it
    index: int = 0  # once a request is answered: the reads may go on when this entry is applied


class Barriers:
    """Makes a shard's reads wait until all writes that were acknowledged before them are applied here.

    `ask(context)` gives Raft a ReadIndex request. It returns False if Raft can't take it now.

    `known` are the barriers whose index is known and not applied yet. `origin` is a random number, drawn anew at each
    start of the node: requests are counted from there, since an answer from before the start may still arrive.
    """

    def __init__(self, ask: Callable[[bytes], bool], applied_index: Callable[[], int], origin: int) -> None:
        self._ask = ask
        self._applied_index = applied_index
        self.gathering: _Barrier | None = None  # for the reads of this turn
        self._asked: deque[_Barrier] = deque()  # the oldest first
        self.known: list[_Barrier] = []
        self._request = origin >> 1  # the last one; 64 bits hold it and all that follow
        self._asked_at = 0.0

    @property
    def is_waiting(self) -> bool:
        return bool(self._asked or self.known)

    def add(self, done: Done, now: float) -> None:
        """Adds a read to this turn's barrier. `done` is called when it may go on, or with an error."""
        if self.gathering is None:
            self.gathering = _Barrier(now)
        self.gathering.reads.append(done)

    def submit(self, now: float) -> None:
        """Requests a read index for the reads of this turn. Call it at the turn's end."""
        if (barrier := self.gathering) is not None:
            self.gathering = None
            barrier.request = self._request + 1
            self._asked.append(barrier)
            self.ask_again(now)

    def ask_again(self, now: float) -> None:
        """Sends one request for all barriers without an answer. A new leader needs it: the old one's may be lost."""
        if self._asked:
            self._request += 1
            self._asked_at = now
            self._ask(self._request.to_bytes(8, "little"))

    def on_ready(self, context: bytes, index: int) -> None:
        """Gives a read index to the barriers that its request covers, and releases those that are applied."""
        request, asked = int.from_bytes(context, "little"), self._asked
        while asked and asked[0].request <= request <= self._request:
            asked[0].index = index
            self.known.append(asked.popleft())
        self.on_applied()

    def on_applied(self) -> None:
        """Releases the barriers whose index is applied."""
        applied = self._applied_index()
        if passed := [barrier for barrier in self.known if barrier.index <= applied]:
            self.known = [barrier for barrier in self.known if barrier.index > applied]
            for barrier in passed:
                for done in barrier.reads:
                    done(None)

    def on_tick(self, now: float, too_old: float, fault: BusError | None) -> None:
        """Fails the reads that began at or before `too_old`, with `fault` if there is one. Asks again for the rest."""
        if not self.is_waiting:
            return
        late = [barrier for barrier in self.known if barrier.began_at <= too_old]
        self.known = [barrier for barrier in self.known if barrier.began_at > too_old]
        while self._asked and self._asked[0].began_at <= too_old:
            late.append(self._asked.popleft())
        if now - self._asked_at >= _RETRY_S:
            self.ask_again(now)
        for barrier in late:
            for done in barrier.reads:
                done(fault or NotAccepted("the shard's leader did not answer in time; retry is safe"))
