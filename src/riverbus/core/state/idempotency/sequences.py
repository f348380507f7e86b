"""Deduplicates BUS.PUBLISHRUN by remembering each producer's sequence numbers and the IDs that they received.

A producer numbers its messages and publishes them in *runs*, which are consecutive messages to one channel. The
consecutive numbers of a new run receive consecutive IDs, so one `Stretch` record describes a run of any length.
Stretches are forgotten oldest first, when they leave the idempotency window or when there are too many.

A number that is still remembered is a duplicate. A number in the producer's forgotten range might be a duplicate, so
the message is rejected (`FORGOTTEN`) rather than published again.

If a producer's last stretch is evicted before the window ends, the producer becomes *dormant* for the rest of the
window. Only its highest number is kept, which is enough to reject its retries. Below format version LASTING_PRODUCERS,
the producer is forgotten entirely.

A snapshot copies only references to the producers. To keep the snapshot consistent, a producer's record is copied
before its first change after the snapshot began.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from itertools import pairwise
from typing import Literal, NamedTuple

import msgspec

from riverbus.core.model.levels import LASTING_PRODUCERS
from riverbus.core.state.idempotency.recency import RecencyMap
from riverbus.limits import PUBLISH_PRODUCERS_MAX, PUBLISH_PRODUCERS_MIN, PUBLISH_STRETCHES_MAX
from riverbus.messages import MessageId

STRETCH_COST = 250
PRODUCER_COST = 400
FORGET_STEPS = 1024  # stretches that one run may make the shard forget, and as many dormant producers
HEAD_MAX = 64  # the forgotten items at the front of a producer's lists are deleted once there are more

FORGOTTEN = "forgotten"


class Stretch(msgspec.Struct, gc=False, frozen=True):
    """The numbers from `first` on have the ids from (ms, seq) on, `count` of each."""

    first: int
    count: int
    ms: int
    seq: int
    time_ms: int
    number: int  # rises with each stretch of the shard


class RunProducer(msgspec.Struct, gc=False):
    """The sequence numbers that one producer has used, with their ids.

    `stretches[head:]` are in order of `first`, which `firsts` repeats. Other numbers under `below` are forgotten.
    """

    epoch: int
    firsts: list[int]
    stretches: list[Stretch]
    head: int = 0
    below: int = 0

    def copied(self, epoch: int) -> RunProducer:
        return RunProducer(epoch, self.firsts[self.head :], self.stretches[self.head :], 0, self.below)


class Dormant(NamedTuple):
    below: int  # the producer may have used every number under this one
    time_ms: int  # of its last run


# A part of a run: its offset, its size, and the id of its first message, or None if the part is new.
Span = tuple[int, int, MessageId | Literal["forgotten"] | None]


class Sequences:
    """The idempotency window of a shard's numbered runs."""

    def __init__(self) -> None:
        self.producers: dict[bytes, RunProducer] = {}
        self.dormant: RecencyMap[Dormant] = RecencyMap()
        self.count = 0  # stretches
        self.memory = 0
        self._next_number = 0
        self._made: deque[tuple[bytes, int, int]] = deque()  # (name, first, time) in the order of `number`

    # --- what is known ------------------------------------------------------------------------------------------------

    def split(self, name: bytes, first: int, count: int) -> list[Span]:
        """Splits a range of a producer's sequence numbers into spans: duplicates, too old to check, or new."""
        producer = self.producers.get(name)
        if producer is None:
            dormant = self.dormant.get(name)
            return [(0, count, None)] if dormant is None else _unknown(0, count, first, dormant.below)
        last = producer.stretches[-1]
        is_all_new = first >= producer.below and first >= last.first + last.count
        if is_all_new:
            return [(0, count, None)]
        spans: list[Span] = []
        firsts, stretches = producer.firsts, producer.stretches
        at = first
        end = first + count
        position = max(bisect_right(firsts, at, producer.head) - 1, producer.head)
        while position < len(firsts) and at < end:
            stretch = stretches[position]
            position += 1
            stop = stretch.first + stretch.count
            if stop <= at:
                continue
            if stretch.first > at:
                until = min(stretch.first, end)
                spans += _unknown(at - first, until - at, at, producer.below)
                at = until
            if at < end:
                known = min(stop, end) - at
                spans.append((at - first, known, MessageId(stretch.ms, stretch.seq + at - stretch.first)))
                at += known
        if at < end:
            spans += _unknown(at - first, end - at, at, producer.below)
        return spans

    # --- what is new --------------------------------------------------------------------------------------------------

    def has_room_for(self, name: bytes, cut_ms: int, free_bytes: int) -> bool:
        """True if the producer is known, or there is room for a new one. The window begins after `cut_ms`."""
        if name in self.producers or self.dormant.get(name) is not None:
            return True
        fits_budget = PRODUCER_COST + len(name) + STRETCH_COST <= free_bytes
        most = PUBLISH_PRODUCERS_MAX if fits_budget else PUBLISH_PRODUCERS_MIN
        if len(self.producers) + len(self.dormant) < most:
            return True
        has_expired_stretch = self._made[0][2] <= cut_ms
        return has_expired_stretch or self._expired_dormant(cut_ms) is not None

    def add(
        self, name: bytes, first: int, count: int, id_: MessageId, time_ms: int, window_ms: int, epoch: int, level: int
    ) -> int:
        """Remembers the ids of a new part, and forgets what is older than `window_ms`. Returns how `memory` grew."""
        producer = self.producers.get(name)
        before = self.memory
        if producer is None:
            below = 0 if self.dormant.get(name) is None else self._pop_dormant(name).below
            producer = self.producers[name] = RunProducer(epoch, [], [], 0, below)
            self.memory += PRODUCER_COST + len(name)
        elif producer.epoch != epoch:
            producer = self.producers[name] = producer.copied(epoch)
        self._add(name, producer, first, count, id_, time_ms)
        cut_ms = time_ms - window_ms
        are_lasting = level >= LASTING_PRODUCERS
        kept = max(1, self.count - FORGET_STEPS)
        while self.count > kept:
            is_crowded = not are_lasting and len(self.producers) > PUBLISH_PRODUCERS_MIN
            is_in_window = self._made[0][2] > cut_ms
            if is_in_window and self.count <= PUBLISH_STRETCHES_MAX and not is_crowded:
                break
            self._forget(epoch, keeps_producer=are_lasting and is_in_window)
        if self.dormant:
            self._expire_dormant(cut_ms)
        return self.memory - before

    def _add(self, name: bytes, producer: RunProducer, first: int, count: int, id_: MessageId, time_ms: int) -> None:
        """Records the ids of a producer's consecutive sequence numbers, extending its last range if possible."""
        firsts, stretches = producer.firsts, producer.stretches
        if len(firsts) > producer.head:
            last = stretches[-1]
            goes_on = last.first + last.count == first and (last.ms, last.seq + last.count) == id_
            if goes_on and last.time_ms == time_ms:
                stretches[-1] = Stretch(last.first, last.count + count, last.ms, last.seq, time_ms, last.number)
                return
        stretch = Stretch(first, count, *id_, time_ms, self._next_number)
        self._next_number += 1
        position = len(firsts) if firsts and firsts[-1] < first else bisect_right(firsts, first, producer.head)
        firsts.insert(position, first)
        stretches.insert(position, stretch)
        self._made.append((name, first, time_ms))
        self.count += 1
        self.memory += STRETCH_COST

    def _forget(self, epoch: int, keeps_producer: bool) -> None:
        """Drops the shard's oldest range of sequence numbers from the idempotency window.

        With `keeps_producer`, a producer that has no other range keeps its highest number, so its retries are refused.
        """
        name, first, _ = self._made.popleft()
        producer = self.producers[name]
        self.count -= 1
        self.memory -= STRETCH_COST
        if len(producer.firsts) - producer.head == 1:
            del self.producers[name]
            self.memory -= PRODUCER_COST + len(name)
            if keeps_producer:
                last = producer.stretches[-1]
                self.put_dormant(name, Dormant(max(producer.below, last.first + last.count), last.time_ms))
            return
        if producer.epoch != epoch:
            producer = self.producers[name] = producer.copied(epoch)
        position = producer.head
        if producer.firsts[position] != first:
            position = bisect_right(producer.firsts, first, position) - 1
        stretch = producer.stretches[position]
        producer.below = max(producer.below, stretch.first + stretch.count)
        if position > producer.head:
            del producer.firsts[position]
            del producer.stretches[position]
            return
        producer.head += 1
        if producer.head > HEAD_MAX and 2 * producer.head > len(producer.firsts):
            del producer.firsts[: producer.head]
            del producer.stretches[: producer.head]
            producer.head = 0

    # --- dormant producers --------------------------------------------------------------------------------------------

    def put_dormant(self, name: bytes, dormant: Dormant) -> None:
        """Adds a producer of which only the highest sequence number is kept, so that its retries are refused.

        They must come in the order of their last runs.
        """
        self.dormant.put(name, dormant)
        self.memory += PRODUCER_COST + len(name)

    def _pop_dormant(self, name: bytes) -> Dormant:
        self.memory -= PRODUCER_COST + len(name)
        return self.dormant.pop(name)

    def _expired_dormant(self, cut_ms: int) -> bytes | None:
        """Returns the name of the oldest dormant producer, if the window has passed it."""
        if not self.dormant:
            return None
        name, oldest = self.dormant.oldest()
        return name if oldest.time_ms <= cut_ms else None

    def _expire_dormant(self, cut_ms: int) -> None:
        for _ in range(FORGET_STEPS):
            if (name := self._expired_dormant(cut_ms)) is None:
                return
            self._pop_dormant(name)

    # --- snapshots ----------------------------------------------------------------------------------------------------

    def restore(self, name: bytes, below: int, stretches: list[Stretch]) -> None:
        """Takes a part of a producer from a snapshot. After the last part, call `finish`. Raises ValueError."""
        producer = self.producers.get(name)
        if producer is None:
            producer = self.producers[name] = RunProducer(0, [], [], 0, below)
            self.memory += PRODUCER_COST + len(name)
        for stretch in stretches:
            if producer.firsts and stretch.first < producer.stretches[-1].first + producer.stretches[-1].count:
                raise ValueError(f"numbers of producer {name!r} are not in order")
            producer.firsts.append(stretch.first)
            producer.stretches.append(stretch)
        self.count += len(stretches)
        self.memory += STRETCH_COST * len(stretches)

    def finish(self) -> None:
        """Ends a restore: orders the stretches of all producers by age. Raises ValueError."""
        made = [(each.number, name, each) for name, producer in self.producers.items() for each in producer.stretches]
        made.sort(key=lambda item: item[0])
        if any(one[0] == other[0] for one, other in pairwise(made)):
            raise ValueError("two runs of one number")
        self._made = deque((name, each.first, each.time_ms) for _, name, each in made)
        self._next_number = made[-1][0] + 1 if made else 0

    def invariants(self) -> None:
        known = {}
        for name, producer in self.producers.items():
            live = producer.stretches[producer.head :]
            assert live
            assert [each.first for each in live] == producer.firsts[producer.head :]
            assert all(one.first + one.count <= other.first for one, other in pairwise(live))
            known.update({each.number: (name, each.first, each.time_ms) for each in live})
        assert [known[number] for number in sorted(known)] == list(self._made)
        assert self.count == len(self._made)
        names = [*self.producers, *(name for name, _ in self.dormant.items())]
        assert len(names) == len(set(names))
        assert self.memory == STRETCH_COST * self.count + sum(PRODUCER_COST + len(name) for name in names)


def _unknown(offset: int, count: int, first: int, below: int) -> list[Span]:
    """Splits sequence numbers without a recorded id into the forgotten ones, under `below`, and the new ones."""
    forgotten = min(max(below - first, 0), count)
    spans: list[Span] = [(offset, forgotten, "forgotten")] if forgotten else []
    return spans + ([(offset + forgotten, count - forgotten, None)] if count > forgotten else [])
