"""The leader's side of write forwarding: admits batches from other nodes and gateways to a shard's log.

A sender numbers its batches per shard, and resends them whenever a link may have lost some, so the leader can see
duplicates and gaps. Within its term, the leader accepts each number once, and only after the preceding number. For
example, after batch 5 it ignores both a second copy of 5 and an early 7. The exception is a batch flagged IS_FIRST,
whose sender is no longer waiting for any earlier batch.

This deduplication needs no replicated state, because a sender retries a batch in a new term only after the log has
shown that the batch was lost (route.py).
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence

from riverbus import limits
from riverbus._native import Run
from riverbus.core.access.users import USERS_SHARD
from riverbus.core.consensus.batch_numbers import (
    IS_FIRST,
    UNCHECKED,
    StaleRights,
    feed_of,
)
from riverbus.core.consensus.disk_watch import DiskWatch
from riverbus.core.consensus.group_commit import ShardTurns
from riverbus.core.consensus.shard import Shard
from riverbus.core.state.entries import BATCH, IN_MEMORY, DamagedEntry, UnknownEntry, check_batch
from riverbus.messages import BusError
from riverbus.messages.peer import CheckedForward


class ForwardedWrites:
    """Checks forwarded batches, and submits each to its shard's replica once and in order."""

    def __init__(self, shards: Sequence[Shard], turns: ShardTurns, disk: DiskWatch) -> None:
        self._shards = shards
        self._turns = turns
        self._disk = disk
        # The last accepted (term, seq), by (shard, origin).
        self._taken = OrderedDict[tuple[int, int], tuple[int, int]]()
        # Arguments of postponed `_submit` calls, in order.
        self.paused: list[tuple[int | None, CheckedForward, int]] = []
        self.users_changed = shards[USERS_SHARD].replica.applied_index  # no entry after this index has changed a user

    def take(self, peer: int | None, forward: CheckedForward) -> BusError | None:
        """Submits a forwarded batch to its shard, or returns a rejection, which guarantees that the batch is in no log.

        A batch that is a duplicate, out of order or addressed to another term is ignored. Raises DamagedEntry.
        """
        replica = self._shards[forward.shard].replica
        if not replica.is_leader or replica.term != forward.term:
            return None  # do not reject, because another copy may be in the log
        origin, seq = header_of(forward.batch)
        key = forward.shard, origin
        number = forward.term, seq & ~IN_MEMORY
        if not self._is_next(key, number, bool(forward.seq & IS_FIRST)):
            return None
        users_index = forward.users_index
        if users_index != UNCHECKED and users_index < self.users_changed:
            return StaleRights("users have changed")  # its number stays unused, so later batches are ignored too
        self._taken[key] = number
        self._taken.move_to_end(key)
        if len(self._taken) > limits.SENDERS_MAX:
            self._taken.popitem(last=False)
        count = writes_in(forward.batch)
        if isinstance(count, BusError):
            return count
        return self._submit(peer, forward, count)

    def resume(self) -> None:
        """Retries the batches that were paused for a leadership transfer because the disk is full. Call it every tick.

        If the transfer has happened, the batches are dropped, and their senders learn of the loss from the next term's
        log.
        """
        paused, self.paused = self.paused, []
        for peer, forward, count in paused:
            replica = self._shards[forward.shard].replica
            leads_on = replica.is_leader and replica.term == forward.term
            if leads_on and (refusal := self._submit(peer, forward, count)) is not None:
                replica.reject([(peer, forward.seq, forward.batch)], refusal.code, refusal.reason)

    def _submit(self, peer: int | None, forward: CheckedForward, count: int) -> BusError | None:
        """Submits a batch of `count` writes, unless a full disk requires pausing or rejecting the batch."""
        shard = self._shards[forward.shard]
        if self.paused or (self._disk.is_full and self._turns.pauses_writes(shard)):
            self.paused.append((peer, forward, count))
            return None
        if self._disk.is_refusing and (refusal := self._disk.refusal(forward.batch)) is not None:
            return refusal
        shard.replica.submit(peer, forward.seq, forward.batch)
        charge_bytes = len(forward.batch) + count * limits.WRITE_BYTES
        if feed_of(forward.seq):
            self._turns.group_commit.on_batch(count, charge_bytes)
        else:
            self._turns.group_commit.on_arrival(count, charge_bytes)
        self._turns.mark(forward.shard)
        return None

    def _is_next(self, key: tuple[int, int], number: tuple[int, int], is_first: bool) -> bool:
        """True if a batch directly follows its sender's last batch in this term, or is newer and is flagged as
        first.
        """
        term, seq = number
        last_term, last = self._taken.get(key, (0, 0))
        last = last if last_term == term else 0
        return seq == last + 1 or (seq > last and is_first)


def header_of(batch: bytes) -> tuple[int, int]:
    """Returns the origin and the sequence number of an encoded batch. Raises DamagedEntry."""
    if len(batch) < BATCH.size:
        raise DamagedEntry(f"its batch of writes has an invalid size, got {len(batch)} bytes")
    return BATCH.unpack_from(batch)[:2]


def writes_in(batch: bytes) -> int | BusError:
    """Returns the number of messages and commands in a peer's batch, or an error if this release cannot decode it.

    Raises DamagedEntry.
    """
    try:
        return sum([op.count if type(op) is Run else 1 for op in check_batch(batch).ops])
    except UnknownEntry as unknown:
        return BusError(f"the shard's leader is of an older version: {unknown}")
