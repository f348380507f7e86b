"""The metadata that accompanies a forwarded batch: its batch number, and the index at which permissions were checked.

The leader quotes the batch number in its answer, so the number must identify both the batch and its sender. The low 32
bits are the low bits of the batch's sequence number. The next 28 bits identify the gateway's feed (its connection to
the forwarding node), and are 0 for a node's own batch. Two higher bits are flags.

The index lets the leader detect a sender whose view of user permissions is out of date. See `RightsCheck`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf

from riverbus.core.access.users import USERS_SHARD
from riverbus.core.ports.interfaces import Backend
from riverbus.messages import BusError, NotAccepted

IS_BATCH_NUMBER = 1 << 62
IS_FIRST = 1 << 61  # the sender is not waiting for any earlier batch
FEED_NUMBERS, SEQ_MASK = 1 << 28, (1 << 32) - 1
UNCHECKED = 0


def batch_number_of(feed: int, seq: int, is_first: bool) -> int:
    return IS_BATCH_NUMBER | IS_FIRST * is_first | feed << 32 | seq & SEQ_MASK


def feed_of(batch_number: int) -> int:
    """Extracts the gateway's feed number from a batch number. Returns 0 for a node's own batch."""
    return (batch_number >> 32) % FEED_NUMBERS if batch_number & IS_BATCH_NUMBER else 0


class StaleRights(NotAccepted):
    """A leader's rejection of a batch whose sender has missed a change to the users. Clients never see this error."""

    code = "STALE"


class RightsCheck:
    """Prevents a lagging node or gateway from writing with permissions that a user has already lost.

    Each batch carries the sender's applied index in the shard that stores the users. A leader that has applied a later
    change to the users answers STALE, and accepts neither that batch nor the batches after it. The sender then
    withdraws those batches, waits for a read index, and checks the permissions of their writes again.

    After the read index, the sender knows every change that was acknowledged before those writes arrived. The writes
    are therefore resent as UNCHECKED, so that a steady stream of user changes cannot starve them.

    This class is the sender's side, for one route. `applied_index` returns the applied index of the users' shard, and
    `wake` schedules the route to send.
    """

    def __init__(self, backend: Backend, applied_index: Callable[[], int], wake: Callable[[], object]) -> None:
        self._backend = backend
        self._applied_index = applied_index
        self._wake = wake
        self.is_catching_up = False
        self.checked_before = -inf  # writes submitted before this time are sent as UNCHECKED

    def index_for(self, submitted_at: float) -> int:
        """Returns the users' shard index to send with a write submitted at this time, or UNCHECKED if none is
        needed.
        """
        return UNCHECKED if submitted_at < self.checked_before else self._applied_index()

    def catch_up(self) -> None:
        """Requests a read index for the users' shard, and wakes the route when the request completes or fails."""
        self.is_catching_up = True
        self._backend.await_strict_read_index((USERS_SHARD,), partial(self._on_read_index, self._backend.time()))

    def _on_read_index(self, asked_at: float, error: BusError | None) -> None:
        self.is_catching_up = False
        if error is None:
            self.checked_before = asked_at
        self._wake()
