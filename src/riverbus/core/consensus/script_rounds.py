"""Makes scripts a step of the leader's group commit, so that no write that it knows of conflicts with them.

Scripts gather like writes. When the commit is due, a round begins, in which the shard proposes nothing:

1. its entries in flight are applied;
2. the scripts run, on the state that the next entry will find;
3. their transaction goes ahead of the writes that have waited, and all are proposed together.

That order is valid, as none of these writes is answered yet. But a blocked client expects to be served before the
pusher's next command. If a script comes after such a pop of its key, the waiting writes are proposed before step 1.

Steps 1 and 2 may each take SCRIPT_ROUND_S. A round only avoids conflicts: stamps alone make scripts atomic.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from riverbus import limits
from riverbus.core.consensus.replica import Replica
from riverbus.core.loop.timers import Timer, Timers


class _ScriptRound(msgspec.Struct):
    ends_at: float
    has_started: bool = False  # its scripts
    is_running: bool = False
    timer: Timer | None = None

    def cancel_timer(self) -> None:
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None


class ScriptRounds:
    """`waiting` has what starts the scripts of each shard's next round. `mark` asks for a shard's turn."""

    def __init__(self, timers: Timers, mark: Callable[[int], None]) -> None:
        self.waiting: dict[int, Callable[[], None]] = {}
        self.after_pops: set[int] = set()  # shards whose next round begins with a proposal
        self.open: dict[int, _ScriptRound] = {}
        self._timers = timers
        self._mark = mark

    def hold(self, shard: int) -> None:
        """A batch of scripts begins to run. If that is outside of a round, it opens one."""
        current = self.open.get(shard) or self._begin(shard)
        current.has_started = current.is_running = True
        self._mark(shard)

    def release(self, shard: int) -> None:
        if (current := self.open.get(shard)) is not None:
            current.is_running = False
            self._mark(shard)

    def _begin(self, shard: int) -> _ScriptRound:
        self.open[shard] = current = _ScriptRound(self._timers.now + limits.SCRIPT_ROUND_S)
        return current

    def advance(self, replica: Replica) -> bool:
        """Begins or continues the round of a shard that is in `waiting` or `open`. True if it has ended."""
        shard, now = replica.shard, self._timers.now
        current = self.open.get(shard) or self._begin(shard)
        may_wait = replica.is_leader and now < current.ends_at
        is_settled = replica.proposed_index <= replica.applied_index + len(replica.early)
        if not current.has_started and (is_settled or not may_wait):
            current.cancel_timer()
            current.has_started, current.ends_at, may_wait = True, now + limits.SCRIPT_ROUND_S, replica.is_leader
            self.waiting.pop(shard)()
        if may_wait and (current.is_running or not current.has_started):
            current.timer = current.timer or self._timers.schedule(current.ends_at, lambda: self._mark(shard))
            return False
        self.open.pop(shard).cancel_timer()
        return True
