"""The pending entries of a consumer group: those that were delivered, but not acknowledged yet. They are in id order.

They lie in blocks of five parallel arrays, 36 bytes an entry: two columns for the id, the time and the number of its
deliveries, and the consumer's number. No entry is an object, so a million of them cost the cyclic collector nothing. A
batch that is delivered, or acknowledged in order, is a slice of each column.

A block is copied before its first change after a snapshot began, so that a snapshot copies only references. No block is
empty, ids rise strictly, and `oldest` is never above a block's earliest delivery; it is corrected when it matters.
A dict by id would take 180 bytes an entry, and has no order. The entries of one consumer are found by a search in the
consumers' column, which runs at the speed of memory.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from heapq import nsmallest
from itertools import compress
from operator import ne
from typing import NamedTuple

import msgspec

from riverbus.messages import MessageId

NOBODY = 2**32 - 1  # the consumer's number of an entry that XNACK gave back
DELIVERIES_MAX = 2**63 - 1  # more are not counted
BLOCK_ENTRIES = 512  # so few that each snapshot may copy a whole block
PENDING_COST = 40  # memory of an entry: 36 bytes and its share of the block's objects
_ONCE = array("Q", (1,))


class PendingEntry(NamedTuple):
    """One pending entry. `time_ms` is that of its last delivery.

    XNACK gives an entry back: it has no consumer then, and its time is negative and higher than that of the one before.
    So a command that claims idle entries finds these first, in the order in which they were given back.
    """

    id: MessageId
    time_ms: int
    deliveries: int
    consumer: int


class Block(msgspec.Struct, gc=False):
    epoch: int
    oldest: int  # no entry of the block was delivered before this time
    ms: array[int]
    seq: array[int]
    time: array[int]  # signed; the other columns are not
    count: array[int]
    consumer: array[int]

    def __len__(self) -> int:
        return len(self.ms)

    @property
    def first(self) -> tuple[int, int]:
        return self.ms[0], self.seq[0]

    @property
    def last(self) -> tuple[int, int]:
        return self.ms[-1], self.seq[-1]

    def position(self, ms: int, seq: int) -> int:
        """The place of the first entry at or above the id."""
        low = bisect_left(self.ms, ms)
        if low == len(self.ms) or self.ms[low] != ms:
            return low
        return bisect_left(self.seq, seq, low, bisect_right(self.ms, ms, low))

    def cut(self, start: int, stop: int) -> Block:
        """A copy of some entries."""
        return Block(
            self.epoch,
            self.oldest,
            self.ms[start:stop],
            self.seq[start:stop],
            self.time[start:stop],
            self.count[start:stop],
            self.consumer[start:stop],
        )

    def extend(self, other: Block) -> None:
        self.ms += other.ms
        self.seq += other.seq
        self.time += other.time
        self.count += other.count
        self.consumer += other.consumer
        self.oldest = min(self.oldest, other.oldest)

    def delete(self, start: int, stop: int) -> None:
        del self.ms[start:stop], self.seq[start:stop], self.time[start:stop]
        del self.count[start:stop], self.consumer[start:stop]

    def keep(self, wanted: Sequence[bool]) -> None:
        self.ms, self.seq = array("Q", compress(self.ms, wanted)), array("Q", compress(self.seq, wanted))
        self.time, self.count = array("q", compress(self.time, wanted)), array("Q", compress(self.count, wanted))
        self.consumer = array("I", compress(self.consumer, wanted))

    def entry(self, at: int) -> PendingEntry:
        return PendingEntry(MessageId(self.ms[at], self.seq[at]), self.time[at], self.count[at], self.consumer[at])


def new_block(epoch: int, oldest: int) -> Block:
    return Block(epoch, oldest, array("Q"), array("Q"), array("q"), array("Q"), array("I"))


class Pending(msgspec.Struct, gc=False):
    """The methods that change something are given the store's present `epoch`."""

    blocks: list[Block] = []
    length: int = 0

    def frozen(self) -> Pending:
        return Pending(list(self.blocks), self.length)

    def copied(self) -> Pending:
        """A copy for a read in steps, while entries are applied. It takes 1 ms for 100,000 entries."""
        return Pending([block.cut(0, len(block)) for block in self.blocks], self.length)

    # --- looking ------------------------------------------------------------------------------------------------------

    def _index(self, ms: int, seq: int) -> int:
        """The number of the only block that may have the id: the last one that begins at or below it, or the first."""
        blocks = self.blocks
        if len(blocks) < 2 or blocks[1].first > (ms, seq):
            return 0
        return bisect_right(blocks, (ms, seq), key=_first) - 1

    def find(self, id_: tuple[int, int]) -> PendingEntry | None:
        if not self.blocks:
            return None
        block = self.blocks[self._index(*id_)]
        at = block.position(*id_)
        if at == len(block) or (block.ms[at], block.seq[at]) != id_:
            return None
        return block.entry(at)

    def entries(
        self,
        first: tuple[int, int],
        last: tuple[int, int],
        consumer: int | None = None,
        until_ms: int | None = None,
    ) -> Iterator[PendingEntry]:
        """The entries from `first` to `last`, in order; with `until_ms`, only those delivered at that time or before.

        After a change, this iterator must not be used any more.
        """
        if not self.blocks:
            return
        for index in range(self._index(*first), len(self.blocks)):
            block = self.blocks[index]
            if block.first > last:
                return
            if until_ms is not None and block.oldest > until_ms:
                continue
            at = block.position(*first)
            while at < len(block):
                if consumer is not None:
                    try:
                        at = block.consumer.index(consumer, at)
                    except ValueError:
                        break
                if (block.ms[at], block.seq[at]) > last:
                    return
                if until_ms is None or block.time[at] <= until_ms:
                    yield block.entry(at)
                at += 1

    @property
    def first_id(self) -> MessageId:
        return MessageId(*self.blocks[0].first)

    @property
    def last_id(self) -> MessageId:
        return MessageId(*self.blocks[-1].last)

    def delivered_until(self, time_ms: int, limit: int | None) -> list[PendingEntry]:
        """At most `limit` entries that were delivered at this time or before, ordered by time and id."""
        bounds = [(block.oldest, *block.first, index) for index, block in enumerate(self.blocks)]
        found: list[tuple[int, MessageId, PendingEntry]] = []
        for oldest, ms, seq, index in sorted(bound for bound in bounds if bound[0] <= time_ms):
            if limit is not None and len(found) >= limit and found[limit - 1][:2] < (oldest, (ms, seq)):
                break
            block = self.blocks[index]
            block.oldest = min(block.time)
            if block.oldest > time_ms:
                continue
            some = [block.entry(at) for at, time in enumerate(block.time) if time <= time_ms]
            found += [(entry.time_ms, entry.id, entry) for entry in some]
            found = sorted(found) if limit is None else nsmallest(limit, found)
        return [entry for _, _, entry in found]

    # --- changing -----------------------------------------------------------------------------------------------------

    def _own(self, index: int, epoch: int) -> Block:
        """The block, copied if a snapshot has it."""
        block = self.blocks[index]
        if block.epoch != epoch:
            block = block.cut(0, len(block))
            block.epoch = epoch
            self.blocks[index] = block
        return block

    def append(self, ms: array[int], seq: array[int], time_ms: int, consumer: int, epoch: int) -> None:
        """Adds entries above all others, which are delivered for the first time. It may keep the two arrays."""
        count, blocks = len(ms), self.blocks
        new = Block(
            epoch, time_ms, ms, seq, array("q", (time_ms,)) * count, _ONCE * count, array("I", (consumer,)) * count
        )
        room = BLOCK_ENTRIES - len(blocks[-1].ms) if blocks else 0
        if room > 0:
            self._own(len(blocks) - 1, epoch).extend(new if count <= room else new.cut(0, room))
        if not room and count <= BLOCK_ENTRIES:
            blocks.append(new)
        elif count > room:
            blocks += [new.cut(at, at + BLOCK_ENTRIES) for at in range(room, count, BLOCK_ENTRIES)]
        self.length += count

    def put(self, entry: PendingEntry, epoch: int) -> None:
        """Inserts an entry, or replaces the one with its id."""
        (ms, seq), time_ms, deliveries, consumer = entry
        deliveries = min(deliveries, DELIVERIES_MAX)
        if not self.blocks:
            self.blocks.append(new_block(epoch, time_ms))
        index = self._index(ms, seq)
        block = self._own(index, epoch)
        at = block.position(ms, seq)
        if at == len(block) or (block.ms[at], block.seq[at]) != (ms, seq):
            if len(block) >= BLOCK_ENTRIES:
                half = len(block) // 2
                self.blocks.insert(index + 1, block.cut(half, len(block)))
                block.delete(half, len(block))
                if at > half:
                    block = self.blocks[index + 1]
                    at -= half
            block.ms.insert(at, ms)
            block.seq.insert(at, seq)
            block.time.insert(at, time_ms)
            block.count.insert(at, deliveries)
            block.consumer.insert(at, consumer)
            self.length += 1
        else:
            block.time[at], block.count[at], block.consumer[at] = time_ms, deliveries, consumer
        block.oldest = min(block.oldest, time_ms)

    def remove(self, ids: Sequence[tuple[int, int]], epoch: int) -> array[int]:
        """Removes the entries that exist among these ids. Returns their consumers' numbers."""
        taken = array("I")
        at = 0
        while at < len(ids) and self.blocks:
            index = self._index(*ids[at]) if len(self.blocks) > 1 else 0
            block = self.blocks[index]
            start = 0 if (block.ms[0], block.seq[0]) == ids[at] else block.position(*ids[at])
            count = self._matching(block, start, ids, at)
            taken += block.consumer[start : start + count]
            if count == len(block.ms):
                del self.blocks[index]
            elif count:
                self._own(index, epoch).delete(start, start + count)
            at += count or 1
        self.length -= len(taken)
        return taken

    @staticmethod
    def _matching(block: Block, start: int, ids: Sequence[tuple[int, int]], at: int) -> int:
        """How many of ids[at:] are, in order, the block's entries from `start` on."""
        most = min(len(ids) - at, len(block.ms) - start)
        if most < 2:
            return most and int((block.ms[start], block.seq[start]) == ids[at])
        wanted = ids[at : at + most] if at else ids
        there = zip(block.ms[start : start + most], block.seq[start : start + most], strict=True)
        return next(compress(range(most), map(ne, there, wanted)), most)

    def remove_consumer(self, consumer: int, epoch: int) -> None:
        for index in range(len(self.blocks) - 1, -1, -1):
            if consumer not in self.blocks[index].consumer:
                continue
            block = self._own(index, epoch)
            before = len(block)
            block.keep([number != consumer for number in block.consumer])
            self.length -= before - len(block)
            if not block.ms:
                del self.blocks[index]

    def invariants(self) -> None:
        previous = (-1, -1)
        for block in self.blocks:
            assert 0 < len(block) <= BLOCK_ENTRIES
            assert len(block.ms) == len(block.seq) == len(block.time) == len(block.count) == len(block.consumer)
            assert block.oldest <= min(block.time)
            for id_ in zip(block.ms, block.seq, strict=True):
                assert previous < id_
                previous = id_
        assert self.length == sum(map(len, self.blocks))


def _first(block: Block) -> tuple[int, int]:
    return block.ms[0], block.seq[0]
