"""What `Engine` and `Gateway` share: the clock, the timers, the order of a turn's end, and the submission of writes.

A turn is one pass of the event loop. The runtime and the simulator call `begin_turn` before each input, and `end_turn`
when all inputs are in. The core calls `touch` when it needs another turn.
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
    """The base of `Engine` and `Gateway`. It runs their turns and routes their writes."""

    deadline: Deadline
    registry: Registry
    view: ClusterView
    shard_of: Callable[[bytes], int]
    routes: Sequence[BaseRoute]  # by shard
    mark: Callable[[int], None]  # adds a shard to `_dirty`, and asks for a turn
    _dirty: set[int]  # shards for which the end of this turn has something to do
    _access: Access
    _group_commit: GroupCommit
    _has_feeds = False  # this is a gateway, or a node that has had one

    def __init__(self, touch: Callable[[], None], links: Links | None = None) -> None:
        """Sets up the timers. `links` lead to the other nodes, and a gateway has none."""
        self.timers = Timers()
        self.time: Callable[[], float] = partial(getattr, self.timers, "now")  # not a method: each write calls it
        self._touch = touch
        self._links = links
        self._replicas: Sequence[Replica] = ()  # by shard. A gateway has none
        self._reservations: Reservations | None = None

    # --- turns --------------------------------------------------------------------------------------------------------

    def begin_turn(self, now: float, wall_ms: int, wall_micros: int = 0) -> None:
        """Sets the clocks before an input. `now` is in monotonic seconds, `wall_ms` in Unix milliseconds."""
        self.timers.now, self.timers.wall_ms = now, wall_ms
        self.timers.wall_micros = wall_micros
        self.registry.journal.time = now

    def end_turn(self, write_clients: Callable[[], None], after_work: Callable[[], None] | None = None) -> float | None:
        """Acts on the turn's inputs, and writes the output. Returns when the next timer is due, if there is one.

        Other nodes are written before clients, so they have a new subscriber count before a client has its
        confirmation. `after_work` runs when the work is done, and no client has heard of it yet.
        """
        timers = self.timers
        if timers.next_at is not None and timers.next_at <= timers.now:
            timers.fire()
        self.do_work()
        if after_work is not None:
            after_work()
        if self._links is not None:
            self._links.flush()
        write_clients()
        if self._has_feeds:
            self._write_feeds()
        return timers.next_at

    @abstractmethod
    def do_work(self) -> None:
        """Does each expensive step once for all inputs of the turn. It writes to no client."""

    @abstractmethod
    def _write_feeds(self) -> None:
        """Writes what is left for this node's gateways, or for this gateway's home."""

    @abstractmethod
    def invariants(self) -> None: ...

    # --- calls from the sessions (Backend) ----------------------------------------------------------------------------

    def submit(self, write: Write, may_park: bool = True) -> None:
        """Queues a write for its shards' leaders. With `may_park` it waits for a script that has reserved its keys."""
        reservations = self._reservations
        replicas = self._replicas
        if reservations is not None and reservations.is_active and may_park:
            for part in split(write, write.senders()).values():  # one client's reserved key holds no other client up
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
            if not replicas or replicas[shard].is_leader:  # a follower forwards at once
                self._group_commit.on_arrival(len(part.commands))
            if shard not in self._dirty:
                self.mark(shard)

    @abstractmethod
    def _submit_ephemeral(self, write: Write) -> None:
        """Publishes a write of durability `none`, which enters no log."""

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
        """Returns how long a command may have waited by now. That grows while a shard works on long entries."""
        return self.deadline.wait_s + self.deadline.busy_s
