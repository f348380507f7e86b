"""Read barriers for one shard, which make reads on any node linearizable.

A replica may lag, so a local read could miss a write that another node has already acknowledged. A barrier delays the
read until the replica has applied the log up to a read index obtained from the leader (ReadIndex, Raft thesis, section
6.4). A read index is valid for every read that began before the index was requested, so all reads that arrive in one
turn share one barrier and one request.

Raft silently drops a request if there is no leader or a message is lost. The request is therefore repeated until the
reads time out (`Deadline`).

Barriers complete in the order in which they were requested. A *strict* read must not rely on a leader's lease, so every
request is made strict while a strict read is waiting for its answer.

A read is *covered* if the replica has applied a write that was sent after the read began. That write follows all writes
that were acknowledged earlier, so a barrier with only covered reads needs no request.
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
    is_strict: bool = False
    is_covered: bool = True
    request: int = 0  # the first that was made for it
    index: int = 0  # once a request is answered: the reads may go on when this entry is applied


class Barriers:
    """Makes a shard's reads wait until all writes that were acknowledged before them are applied here.

    `ask(context, is_strict)` requests a read index (read_indexes.py). It may call `on_ready` before it returns.

    `known` are the barriers whose index is known and not applied yet. `origin` is a random number, drawn anew at each
    start of the node: requests are counted from there, since an answer from before the start may still arrive.
    """

    def __init__(self, ask: Callable[[bytes, bool], None], applied_index: Callable[[], int], origin: int) -> None:
        self._ask = ask
        self._applied_index = applied_index
        self.gathering: _Barrier | None = None  # for the reads of this turn
        self._asked: deque[_Barrier] = deque()  # the oldest first
        self.known: deque[_Barrier] = deque()
        self._request = origin >> 1  # the last one; 64 bits hold it and all that follow
        self._asked_at = 0.0
        self._strict_request = 0  # that of the newest strict barrier

    @property
    def is_waiting(self) -> bool:
        return bool(self._asked or self.known)

    @property
    def has_strict_reads(self) -> bool:
        """True if a strict read has no index yet."""
        if self.gathering is not None and self.gathering.is_strict:
            return True
        return bool(self._asked) and self._asked[0].request <= self._strict_request

    @property
    def needs_no_request(self) -> bool:
        """True if this turn's reads are all covered, and follow no read that still waits for its index."""
        return self.gathering is not None and self.gathering.is_covered and not self._asked

    def add(self, done: Done, now: float, is_strict: bool = False, is_covered: bool = False) -> None:
        """Adds a read to this turn's barrier. `done` is called when it may go on, or with an error."""
        if self.gathering is None:
            self.gathering = _Barrier(now)
        self.gathering.reads.append(done)
        self.gathering.is_strict |= is_strict
        self.gathering.is_covered &= is_covered

    def submit(self, now: float) -> None:
        """Requests a read index for the reads of this turn. Call it at the turn's end."""
        if (barrier := self.gathering) is None:
            return
        needs_no_request = barrier.is_covered and self.needs_no_request
        self.gathering = None
        if needs_no_request:
            self.known.append(barrier)
            self.on_applied()
        else:
            self._queue(barrier)
            self.ask_again(now)

    def _queue(self, barrier: _Barrier) -> None:
        """Makes a barrier wait for the answer to the next request, or to a later one."""
        barrier.request = self._request + 1
        if barrier.is_strict:
            self._strict_request = barrier.request
        self._asked.append(barrier)

    def forget_above(self, commit: int) -> None:
        """Makes all barriers wait for the next request if one has an index above `commit`, which may never come."""
        if any(barrier.index > commit for barrier in self.known):
            waiting = [*self.known, *self._asked]
            self.known.clear()
            self._asked.clear()
            for barrier in waiting:
                self._queue(barrier)

    def ask_again(self, now: float) -> None:
        """Sends one request for all barriers without an answer. A new leader needs it: the old one's may be lost."""
        if self._asked:
            self._request += 1
            self._asked_at = now
            self._ask(self._request.to_bytes(8, "little"), self.has_strict_reads)

    def on_ready(self, context: bytes, index: int) -> None:
        """Gives a read index to the barriers that its request covers, and releases those that are applied."""
        request, asked = int.from_bytes(context, "little"), self._asked
        while asked and asked[0].request <= request <= self._request:
            asked[0].index = index
            self.known.append(asked.popleft())
        self.on_applied()

    def on_applied(self) -> None:
        """Releases the oldest barriers, as far as their indexes are applied."""
        applied = self._applied_index()
        while self.known and self.known[0].index <= applied:
            for done in self.known.popleft().reads:
                done(None)

    def on_tick(self, now: float, too_old: float, fault: BusError | None) -> None:
        """Fails the reads that began at or before `too_old`, with `fault` if there is one. Asks again for the rest."""
        if not self.is_waiting:
            return
        late = []
        for barriers in (self.known, self._asked):
            while barriers and barriers[0].began_at <= too_old:
                late.append(barriers.popleft())
        for barrier in late:
            for done in barrier.reads:
                done(fault or NotAccepted("the shard's leader did not answer in time; retry is safe"))
        if late:
            self.on_applied()  # they may have held up others
        if now - self._asked_at >= _RETRY_S:
            self.ask_again(now)
