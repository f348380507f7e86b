"""Prevents large writes from making other writes time out, and from triggering elections.

Each node copies a large write several times, and heartbeats queue behind the write on the link and at the disk. A
healthy cluster could then appear to have failed. Four measures prevent that:

- A leader replicates only a few large writes at a time (`count_to_propose`), and the others wait.
- Between two large writes, a route lets the small writes of other clients go first (`let_small_pass`).
- While large writes are in flight, a node waits longer for its peers (`RaftClock`). A lost link is still acted on
  immediately.
- While large writes are being applied, commands do not time out (`BusyTime` in reachability.py).
"""

from __future__ import annotations

from collections import deque
from math import inf

from riverbus import limits
from riverbus.core.consensus.replica import Replica
from riverbus.core.ports.writes import Write


class RaftClock:
    """Decides which ticks count for a node's Raft groups. They share its event loop, its links and its disk."""

    def __init__(self) -> None:
        self.slowdown = 1
        self._slow_ticks = 0
        self._counted_at = -inf

    def on_large_write(self) -> None:
        """Slows the clock for the next LARGE_WRITE_TICKS."""
        self._slow_ticks = limits.LARGE_WRITE_TICKS

    def tick(self, now: float) -> bool:
        """Returns whether this tick counts. It goes by the time, because a busy node has fewer ticks already."""
        self.slowdown = limits.LARGE_WRITE_SLOWDOWN if self._slow_ticks else 1
        if self._slow_ticks:
            self._slow_ticks -= 1
            if round((now - self._counted_at) / limits.TICK_S, 0) < self.slowdown:
                return False
        self._counted_at = now
        return True


def count_to_propose(replica: Replica, room_bytes: int) -> int:
    """Returns how many of a leader's submitted batches may be proposed now.

    Large ones wait until the last large entry is applied. Then one goes, or as many as fit into `room_bytes`.
    """
    is_replicating = replica.large_index > replica.applied_index
    taken_bytes = 0
    for at, (_, _, batch) in enumerate(replica.submitted):
        if len(batch) < limits.LARGE_WRITE_BYTES:
            continue
        fits = not taken_bytes or taken_bytes + len(batch) <= room_bytes
        if is_replicating or not fits:
            return at
        taken_bytes += len(batch)
    return len(replica.submitted)


def let_small_pass(queue: deque[Write]) -> None:
    """Moves small writes before the large ones of other clients. Each client's writes keep their order.

    A write that names no client may depend on any other, so it passes none, and none passes it. Nor does any pass one
    that is acknowledged already.
    """
    passing: list[Write] = []
    passed: list[Write] = []
    waiting_clients: set[int] = set()
    while queue:
        clients = queue[0].senders()
        if queue[0].is_held or not all(clients):
            break
        write = queue.popleft()
        is_small = write.size < limits.LARGE_WRITE_BYTES and write.long is None
        if is_small and waiting_clients.isdisjoint(clients):
            passing.append(write)
        else:
            passed.append(write)
            waiting_clients.update(clients)
    queue.extendleft(reversed(passing + passed))
