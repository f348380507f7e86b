"""Deduplicates BUS.PUBLISHRUN by remembering each producer's sequence numbers and the IDs that they received.

A producer numbers its messages and publishes them in *runs*, which are consecutive messages to one channel. The
consecutive numbers of a new run receive consecutive IDs, so one `Stretch` record describes a run of any length.
Stretches are forgotten oldest first, when they leave the idempotency window or when there are too many.

A number that is still remembered is a duplicate. A number in the producer's forgotten range might be a duplicate, so
the message is rejected (`FORGOTTEN`) rather than published again.

If a producer's last stretch is evicted before the window ends, the producer becomes *dormant* for the rest of the
window. Only its highest number is kept, which is enough to reject its retries. Below format version LASTING_PRODUCERS,
the producer is forgotten entirely.

A producer and its stretches are charged to the tenant of the channel of its first run. If there are too many stretches,
a tenant evicts only its own, and none while it is within its share (table_shares.py).

A snapshot copies only references to the producers. To keep the snapshot consistent, a producer's record is copied
before its first change after the snapshot began.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from heapq import heappop, heappush, heapreplace
from itertools import pairwise
from typing import Literal, NamedTuple

import msgspec

from riverbus.core.model.levels import LASTING_PRODUCERS
from riverbus.core.model.rules import UNLIMITED
from riverbus.core.model.shares import Shares
from riverbus.core.model.tenants import NO_APPS, OUTSIDE, Tenants
from riverbus.core.state.idempotency.recency import RecencyMap
from riverbus.core.state.table_shares import spare_in_table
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
    app: str = OUTSIDE

    def copied(self, epoch: int) -> RunProducer:
        return RunProducer(epoch, self.firsts[self.head :], self.stretches[self.head :], 0, self.below, self.app)


class Dormant(NamedTuple):
    below: int  # the producer may have used every number under this one
    time_ms: int  # of its last run
    app: str = OUTSIDE


# A part of a run: its offset, its size, and the id of its first message, or None if the part is new.
Span = tuple[int, int, MessageId | Literal["forgotten"] | None]


_Made = tuple[int, bytes, int, int]  # a stretch: its `number`, the name of its producer, its `first` and its time


class _StretchOrder:
    """The stretches of each tenant, the oldest first. A heap finds the oldest of all without visiting each tenant."""

    def __init__(self) -> None:
        self.by_app: dict[str, deque[_Made]] = {}
        self._heap: list[tuple[int, str]] = []  # each tenant, with a number that is at most that of its oldest stretch

    def add(self, app: str, made: _Made) -> None:
        if app not in self.by_app:
            self.by_app[app] = deque()
            heappush(self._heap, (made[0], app))
        self.by_app[app].append(made)

    def with_expired(self, cut_ms: int) -> str | None:
        """Returns the tenant of the oldest stretch, if that was made at or before `cut_ms`."""
        heap = self._heap
        while heap:
            number, app = heap[0]
            if not (made := self.by_app[app]):
                heappop(heap)
                del self.by_app[app]
            elif made[0][0] != number:
                heapreplace(heap, (made[0][0], app))
            else:
                return app if made[0][3] <= cut_ms else None
        return None


class Sequences:
    """The idempotency window of a shard's numbered runs."""

    def __init__(self) -> None:
        self.producers: dict[bytes, RunProducer] = {}
        self.dormant: RecencyMap[Dormant] = RecencyMap()
        self.count = 0  # stretches
        self.memory = 0
        self._next_number = 0
        self._made = _StretchOrder()
        self._shares = Shares()  # the number of producers, with the dormant ones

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
        return self._made.with_expired(cut_ms) is not None or self._expired_dormant(cut_ms) is not None

    def has_share(self, app: str, tenants: Tenants, shard_bytes: int) -> bool:
        """True if a tenant may add a producer although the table is full."""
        fitting = shard_bytes // (PRODUCER_COST + STRETCH_COST)
        capacity = min(max(fitting, PUBLISH_PRODUCERS_MIN), PUBLISH_PRODUCERS_MAX)
        return spare_in_table(self._shares.held_by(app), self._shares.total, capacity, tenants) > 0

    def expire(self, cut_ms: int, epoch: int) -> None:
        """Forgets a bounded number of the stretches and dormant producers that the window has passed."""
        for _ in range(FORGET_STEPS):
            if (app := self._made.with_expired(cut_ms)) is None:
                break
            self._forget(app, epoch, keeps_producer=False)
        self._expire_dormant(cut_ms)

    def add(
        self,
        name: bytes,
        first: int,
        count: int,
        id_: MessageId,
        time_ms: int,
        window_ms: int,
        epoch: int,
        level: int,
        channel: bytes = b"",
        tenants: Tenants = NO_APPS,
    ) -> int:
        """Remembers the ids of a new part, and forgets what is older than `window_ms`. Returns how `memory` grew."""
        producer = self.producers.get(name)
        before = self.memory
        if producer is None:
            below = 0 if self.dormant.get(name) is None else self._pop_dormant(name).below
            producer = self.producers[name] = RunProducer(epoch, [], [], 0, below, tenants.owner_of(channel))
            self._charge(name, producer.app, 1)
        elif producer.epoch != epoch:
            producer = self.producers[name] = producer.copied(epoch)
        self._add(name, producer, first, count, id_, time_ms)
        cut_ms = time_ms - window_ms
        are_lasting = level >= LASTING_PRODUCERS
        kept = max(1, self.count - FORGET_STEPS)
        while self.count > kept:
            is_crowded = not are_lasting and len(self.producers) > PUBLISH_PRODUCERS_MIN
            if (oldest := self._made.with_expired(cut_ms)) is not None:
                self._forget(oldest, epoch, keeps_producer=False)
                continue
            is_over = self.count > PUBLISH_STRETCHES_MAX or is_crowded
            if not is_over or (victim := self._to_evict(producer.app, tenants)) is None:
                break
            self._forget(victim, epoch, keeps_producer=are_lasting)
        if self.dormant:
            self._expire_dormant(cut_ms)
        return self.memory - before

    def _to_evict(self, writer: str, tenants: Tenants) -> str | None:
        """Returns the tenant that loses its oldest stretch after `writer` has added one to a full table, if any."""
        if tenants.count == 1:
            return self._made.with_expired(UNLIMITED)
        older = len(self._made.by_app.get(writer, ())) - 1
        return writer if older > 0 and not spare_in_table(older, self.count, PUBLISH_STRETCHES_MAX, tenants) else None

    def _charge(self, name: bytes, app: str, sign: int) -> None:
        """Counts a producer that is added, or with a `sign` of -1 removed."""
        self.memory += sign * (PRODUCER_COST + len(name))
        self._shares.add(app, sign)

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
        self._made.add(producer.app, (stretch.number, name, first, time_ms))
        self.count += 1
        self.memory += STRETCH_COST

    def _forget(self, app: str, epoch: int, keeps_producer: bool) -> None:
        """Drops a tenant's oldest range of sequence numbers from the idempotency window.

        With `keeps_producer`, a producer that has no other range keeps its highest number, so its retries are refused.
        """
        _, name, first, _ = self._made.by_app[app].popleft()
        producer = self.producers[name]
        self.count -= 1
        self.memory -= STRETCH_COST
        if len(producer.firsts) - producer.head == 1:
            del self.producers[name]
            self._charge(name, app, -1)
            if keeps_producer:
                last = producer.stretches[-1]
                self.put_dormant(name, Dormant(max(producer.below, last.first + last.count), last.time_ms, app))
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

        Dormant producers expire in the order in which they were added, so one can outlast its window by another window.
        """
        self.dormant.put(name, dormant)
        self._charge(name, dormant.app, 1)

    def _pop_dormant(self, name: bytes) -> Dormant:
        dormant = self.dormant.pop(name)
        self._charge(name, dormant.app, -1)
        return dormant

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

    def restore(self, name: bytes, below: int, stretches: list[Stretch], app: str = OUTSIDE) -> None:
        """Takes a part of a producer from a snapshot. After the last part, call `finish`. Raises ValueError."""
        producer = self.producers.get(name)
        if producer is None:
            producer = self.producers[name] = RunProducer(0, [], [], 0, below, app)
            self._charge(name, app, 1)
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
        for number, name, each in made:
            self._made.add(self.producers[name].app, (number, name, each.first, each.time_ms))
        self._next_number = made[-1][0] + 1 if made else 0

    def invariants(self) -> None:
        known: dict[str, list[_Made]] = {}
        for name, producer in self.producers.items():
            live = producer.stretches[producer.head :]
            assert live
            assert [each.first for each in live] == producer.firsts[producer.head :]
            assert all(one.first + one.count <= other.first for one, other in pairwise(live))
            known.setdefault(producer.app, []).extend((it.number, name, it.first, it.time_ms) for it in live)
        queued = {app: list(made) for app, made in self._made.by_app.items() if made}
        assert queued == {app: sorted(made) for app, made in known.items()}
        assert self.count == sum(map(len, queued.values()))
        apps = [*(each.app for each in self.producers.values()), *(each.app for _, each in self.dormant.items())]
        assert self._shares.matches((app, 1) for app in apps)
        names = [*self.producers, *(name for name, _ in self.dormant.items())]
        assert len(names) == len(set(names))
        assert self.memory == STRETCH_COST * self.count + sum(PRODUCER_COST + len(name) for name in names)


def _unknown(offset: int, count: int, first: int, below: int) -> list[Span]:
    """Splits sequence numbers without a recorded id into the forgotten ones, under `below`, and the new ones."""
    forgotten = min(max(below - first, 0), count)
    spans: list[Span] = [(offset, forgotten, "forgotten")] if forgotten else []
    return spans + ([(offset + forgotten, count - forgotten, None)] if count > forgotten else [])
