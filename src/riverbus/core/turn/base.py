"""The base class of `Engine` and `Gateway`: their clock, timers, end-of-turn sequence and entry point for writes.

A turn is one iteration of the event loop. The core collects inputs during a turn and acts on them together at the end,
so that they share log entries, disk flushes and socket writes. The runtime and the simulator call `begin_turn` before
the inputs, and `end_turn` after the last input. The core calls the `touch` callback when it needs another turn.

Every write, including a publish, enters through `submit`, which splits the write by shard and queues each part in the
shard's route (consensus/route.py).
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from functools import partial

from riverbus.core.access.users import Access
from riverbus.core.consensus.group_commit import GroupCommit
from riverbus.core.consensus.reachability import Deadline
from riverbus.core.consensus.replica import Replica
from riverbus.core.consensus.reservations import Reservations
from riverbus.core.consensus.route import BaseRoute
from riverbus.core.loop.timers import Timer, Timers
from riverbus.core.model.rules import NONE
from riverbus.core.ports.interfaces import Links
from riverbus.core.ports.view import ClusterView
from riverbus.core.ports.writes import Write, split, split_by_shard
from riverbus.core.sessions.registry import Registry


class CoreBase(ABC):
    """The base of `Engine` and `Gateway`. It runs their turns and routes their writes to shards."""

    deadline: Deadline
    registry: Registry
    view: ClusterView
    shard_of: Callable[[bytes], int]
    routes: Sequence[BaseRoute]  # indexed by shard
    mark: Callable[[int], None]  # adds a shard to `_dirty` and requests a turn
    _dirty: set[int]  # the shards that have work to do at the end of this turn
    _access: Access
    _group_commit: GroupCommit
    _has_feeds = False  # true for a gateway, and for a node once a gateway has connected to it

    def __init__(self, touch: Callable[[], None], links: Links | None = None) -> None:
        """Sets up the timers. `links` are the connections to other nodes, and are None for a gateway."""
        self.timers = Timers()
        # Cheaper than a method, and every write calls it.
        self.time: Callable[[], float] = partial(getattr, self.timers, "now")
        self._request_turn = touch
        self._is_firing_timers = False
        self._links = links
        self._replicas: Sequence[Replica] = ()  # indexed by shard; empty in a gateway
        self._reservations: Reservations | None = None

    # --- turns --------------------------------------------------------------------------------------------------------

    def begin_turn(self, now: float, wall_ms: int, wall_micros: int = 0) -> None:
        """Sets the clocks before an input. `now` is in monotonic seconds, and `wall_ms` is in Unix milliseconds."""
        self.timers.now, self.timers.wall_ms = now, wall_ms
        self.timers.wall_micros = wall_micros
        self.registry.set_time(now)
        if now >= self.registry.access_lease.check_at:
            self.registry.access_lease.check()

    def end_turn(self, write_clients: Callable[[], None], after_work: Callable[[], None] | None = None) -> float | None:
        """Acts on the turn's inputs and writes the output. Returns the time of the next timer, or None.

        Peers are written to before clients, so that a new subscriber count is sent to the peers before the subscriber
        receives its confirmation. `after_work` runs after the work is done, but before any client sees the results.
        """
        timers = self.timers
        if timers.next_at is not None and timers.next_at <= timers.now:
            self._is_firing_timers = True
            timers.fire()
            self._is_firing_timers = False
        self.do_work()
        if after_work is not None:
            after_work()
        if self._links is not None:
            self._links.flush()
        write_clients()
        if self._has_feeds:
            self._write_feeds()
        return timers.next_at

    def _touch(self) -> None:
        """Requests a turn. A timer's callback needs none, because the work of its own turn is still to come."""
        if not self._is_firing_timers:
            self._request_turn()

    @abstractmethod
    def do_work(self) -> None:
        """Does each expensive step once for all inputs of the turn, without writing to any client."""

    @abstractmethod
    def _write_feeds(self) -> None:
        """Writes the remaining output to this node's gateways or, in a gateway, to its upstream node."""

    @abstractmethod
    def invariants(self) -> None: ...

    # --- calls from the sessions (Backend) ----------------------------------------------------------------------------

    def submit(self, write: Write, may_park: bool = True) -> None:
        """Splits a write by shard, and queues each part for the shard's leader.

        If `may_park` is true, commands on keys that a script has reserved wait until the script releases the keys.
        """
        reservations = self._reservations
        replicas = self._replicas
        if reservations is not None and reservations.is_active and may_park:
            # Split by client, so that only the affected client waits.
            for part in split(write, write.senders()).values():
                if not reservations.parks(part):
                    self.submit(part, may_park=False)
            return
        if write.ack == NONE:
            self._submit_ephemeral(write)
            return
        parts = split_by_shard(write, self.shard_of).items() if len(self.routes) > 1 else ((0, write),)
        for shard, part in parts:
            route = self.routes[shard]
            if not route.submit(part, self.timers.now):
                continue
            if route.pending_bytes >= route.room_bytes:
                self.view.full_shards.add(shard)
            if not replicas or replicas[shard].is_leader:  # group commit happens only at the leader
                self._group_commit.on_arrival(len(part.commands))
            if shard not in self._dirty:
                self.mark(shard)

    @abstractmethod
    def _submit_ephemeral(self, write: Write) -> None:
        """Publishes a write with durability `none`, which bypasses the log."""

    def leads(self, shard: int) -> bool:
        return bool(self._replicas) and self._replicas[shard].is_leader

    def access(self) -> Access:
        return self._access

    # --- the clock (Backend) ------------------------------------------------------------------------------------------

    def wall_ms(self) -> int:
        return self.timers.wall_ms

    def schedule(self, at: float, callback: Callable[[], None]) -> Timer:
        timer = self.timers.schedule(at, callback)
        self._touch()
        return timer

    @property
    def wait_s(self) -> float:
        """The current timeout for commands. It is extended while a shard is busy applying long entries."""
        return self.deadline.wait_s + self.deadline.busy_s
