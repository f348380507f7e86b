"""Takes the batches of other nodes and of gateways into the log of a shard that this node leads.

A sender numbers its batches for each shard, and sends them again when a link may have lost some. The leader takes
each number once in its term, and none before its predecessor. That needs no replicated state: a sender moves a
batch to another term only when the log shows that it was lost (route.py).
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
        self._taken = OrderedDict[tuple[int, int], tuple[int, int]]()  # by shard and origin: the last term and number
        self.paused: list[tuple[int | None, CheckedForward, int]] = []  # the arguments of `_submit`, in order
        self.users_changed = shards[USERS_SHARD].replica.applied_index  # no later entry has changed a user

    def take(self, peer: int | None, forward: CheckedForward) -> BusError | None:
        """Submits a forwarded batch to its shard, or returns a refusal, after which the batch is in no log.

        A batch that is a duplicate, out of order or for another term is ignored. Raises DamagedEntry.
        """
        replica = self._shards[forward.shard].replica
        if not replica.is_leader or replica.term != forward.term:
            return None  # no refusal: another copy may be in the log
        origin, seq = header_of(forward.batch)
        key = forward.shard, origin
        number = forward.term, seq & ~IN_MEMORY
        if not self._is_next(key, number, bool(forward.seq & IS_FIRST)):
            return None
        users_index = forward.users_index
        if users_index != UNCHECKED and users_index < self.users_changed:
            return StaleRights("users have changed")  # its number stays free, so the next batches are not taken
        self._taken[key] = number
        self._taken.move_to_end(key)
        if len(self._taken) > limits.SENDERS_MAX:
            self._taken.popitem(last=False)
        count = writes_in(forward.batch)
        if isinstance(count, BusError):
            return count
        return self._submit(peer, forward, count)

    def resume(self) -> None:
        """Submits or refuses the batches that have waited for a handover in vain. Call it at each tick.

        After a handover it drops them: their senders learn from the next term's log that they are lost.
        """
        paused, self.paused = self.paused, []
        for peer, forward, count in paused:
            replica = self._shards[forward.shard].replica
            leads_on = replica.is_leader and replica.term == forward.term
            if leads_on and (refusal := self._submit(peer, forward, count)) is not None:
                replica.reject([(peer, forward.seq, forward.batch)], refusal.code, refusal.reason)

    def _submit(self, peer: int | None, forward: CheckedForward, count: int) -> BusError | None:
        """Submits a batch of `count` writes, unless the disk makes it wait, or is a reason to refuse it."""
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
        """True if a batch follows its sender's last one in this term, or is newer and waits for no earlier one."""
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
    """Returns how many messages and commands a peer's batch has, or why this version can't propose it.

    Raises DamagedEntry.
    """
    try:
        return sum([op.count if type(op) is Run else 1 for op in check_batch(batch).ops])
    except UnknownEntry as unknown:
        return BusError(f"the shard's leader is of an older version: {unknown}")
