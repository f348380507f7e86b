"""What a batch carries to its leader: a batch number, under which the leader answers, and an index for `RightsCheck`.

A batch number has the low bits of the batch's sequence number, and the number of the gateway's feed at the forwarding
node, or 0 for that node's own batch.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf

from riverbus.core.access.users import USERS_SHARD
from riverbus.core.ports.interfaces import Backend
from riverbus.messages import BusError, NotAccepted

IS_BATCH_NUMBER = 1 << 62
IS_FIRST = 1 << 61  # the sender waits for no earlier batch
FEED_NUMBERS, SEQ_MASK = 1 << 28, (1 << 32) - 1
UNCHECKED = 0


def batch_number_of(feed: int, seq: int, is_first: bool) -> int:
    return IS_BATCH_NUMBER | IS_FIRST * is_first | feed << 32 | seq & SEQ_MASK


def feed_of(batch_number: int) -> int:
    """Returns the number of the gateway's feed in a batch number, or 0 for a node's own batch."""
    return (batch_number >> 32) % FEED_NUMBERS if batch_number & IS_BATCH_NUMBER else 0


class StaleRights(NotAccepted):
    """A leader's refusal of a batch whose sender has missed a change of users. No client sees it."""

    code = "STALE"


class RightsCheck:
    """Keeps a node or a gateway that lags from writing with rights that a user has lost.

    A batch carries the sender's index in the log of the users' shard. A leader that has applied a later change of users
    answers STALE, and takes neither that batch nor those behind it. The sender takes them back, waits for a read index,
    and judges their writes again. It then knows every change that was acknowledged before these writes came. So they go
    without an index, and a steady stream of changes can't keep them out.

    This is the sender's side, for one route. `applied_index` is of the users' shard. `wake` has the route flushed.
    """

    def __init__(self, backend: Backend, applied_index: Callable[[], int], wake: Callable[[], object]) -> None:
        self._backend = backend
        self._applied_index = applied_index
        self._wake = wake
        self.is_catching_up = False
        self.checked_before = -inf  # writes that were submitted before this time need no index

    def index_for(self, submitted_at: float) -> int:
        """Returns the index of the users' shard to send with a write of this time, or UNCHECKED if it needs none."""
        return UNCHECKED if submitted_at < self.checked_before else self._applied_index()

    def catch_up(self) -> None:
        """Requests a read index of the users' shard, and wakes the route when that is applied or has failed."""
        self.is_catching_up = True
        self._backend.await_strict_read_index((USERS_SHARD,), partial(self._on_read_index, self._backend.time()))

    def _on_read_index(self, asked_at: float, error: BusError | None) -> None:
        self.is_catching_up = False
        if error is None:
            self.checked_before = asked_at
        self._wake()
