"""Ends the streams of writers whose leases have expired, in the shards that this node leads.

A writer cannot renew its lease during a cluster outage, so an outage must not expire any lease. A new leader therefore
restarts the timer of every lease. The leader also measures time with `ServedTime`, a clock that runs only while the log
is advancing. The clock stops during a process pause, a stuck disk or a loss of quorum. Wall-clock time is never used.

If the log is idle, the leader cannot tell that it has lost its quorum until it steps down. When a lease is about to
expire, the leader therefore proposes a probe entry on every tick, and the clock advances only if the probes commit.
"""

from __future__ import annotations

from itertools import islice

from riverbus import limits
from riverbus.commands import LeaseRenew, StreamLapse
from riverbus.core.consensus.shard import Shard
from riverbus.core.state.keys.leases import Lease

_STALL_S = 0.5  # a longer wait for a tick or a commit does not count. If such waits go on, each counts so much
_STEP_DOWN_S = 2 * limits.ELECTION_TICKS * limits.TICK_S  # a leader without a majority may stay for so long
_PROBE = LeaseRenew(b"")  # no lease has this id
_EARLY_S = 0.6  # a lease lapses so much early, or at most by a quarter, so that readers have the end in time
_LEASES_PER_TICK = 4096
_LAPSES_PER_TICK = 256


class ServedTime:
    """A clock that runs only while this node leads a shard and commits its entries."""

    def __init__(self) -> None:
        self.now = 0.0
        self.term_began = 0.0
        self._term = 0
        self._stepped_at = 0.0
        self._awaited_index = 0
        self._was_stalled = False

    def advance(self, shard: Shard, monotonic: float) -> bool:
        """Moves the clock and returns True, if all that was proposed before its last step is applied."""
        replica = shard.replica
        if not shard.is_in_charge or shard.store.is_midway:
            return False
        if replica.term != self._term:
            self._term = replica.term
            self.term_began = self.now
        elif replica.applied_index < self._awaited_index:
            return False
        else:
            self._count(monotonic - self._stepped_at)
        self._stepped_at = monotonic
        _, _, _, self._awaited_index, _ = replica.raft.hard_state()
        return True

    def _count(self, waited_s: float) -> None:
        is_stalled = waited_s > _STALL_S
        if not is_stalled or self._was_stalled:
            self.now += min(waited_s, _STALL_S)
        self._was_stalled = is_stalled


class LeaseExpiry:
    """Goes round the leases of one shard, a bounded part in each tick."""

    def __init__(self) -> None:
        self._time = ServedTime()
        self._unchecked: list[bytes] = []

    def on_tick(self, shard: Shard, monotonic: float) -> None:
        if not self._time.advance(shard, monotonic):
            return
        leases = shard.replica.machine.keyspace.leases
        self._unchecked = self._unchecked or list(leases)
        room = _LAPSES_PER_TICK
        needs_probe = False
        for _ in range(min(len(self._unchecked), _LEASES_PER_TICK)):
            id_ = self._unchecked.pop()
            lease = leases.get(id_)
            if lease is None:
                continue
            if lease.silent_since is None or lease.silent_since < self._time.term_began:
                lease.silent_since = self._time.now
            silent_s = self._time.now - lease.silent_since
            if not _has_lapsed(lease, silent_s):
                needs_probe |= _is_about_to_lapse(lease, silent_s)
                continue
            for name, writer in islice(lease.writers.items(), room):
                shard.propose(StreamLapse(name, writer, id_))
                room -= 1
            if not room:
                return
        if needs_probe:
            shard.propose(_PROBE)


def _is_about_to_lapse(lease: Lease, silent_s: float) -> bool:
    has_missed_renewal = 1000 * silent_s > lease.duration_ms / 3
    return has_missed_renewal and _has_lapsed(lease, silent_s + _STEP_DOWN_S)


def _has_lapsed(lease: Lease, silent_s: float) -> bool:
    duration_s = lease.duration_ms / 1000
    early_s = 0.0 if lease.awaits_retry else min(_EARLY_S, duration_s / 4)
    return silent_s >= duration_s - early_s
