"""Connects a node's replicas to the rest of the node: opens them, schedules their work and distributes their results.

`ReplicaHost.on_applied` is where a committed publish leaves Raft. It first passes the result to the shard's route,
which answers the publisher if the publisher is a client of this node. It then passes the message to the local
subscribers (sessions/applied_entries.py) and to the gateways.

Applying a long backlog of entries at once would block the event loop, so each turn applies only about APPLIED_PER_TURN
units of work. The code calls this budget the turn's "room". A shard that finds the budget exhausted waits for the next
turn, where it is served before the shards whose entries were committed later.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Protocol

from riverbus import limits
from riverbus._native import Log
from riverbus.commands import MembershipSet, Transaction
from riverbus.core.access.users import USERS_SHARD
from riverbus.core.cluster.changes import MEMBERSHIP_SHARD
from riverbus.core.cluster.idle_streams import IdleStreams
from riverbus.core.cluster.maintenance import Maintenance
from riverbus.core.cluster.membership_keeper import MembershipKeeper
from riverbus.core.consensus.batch_numbers import RightsCheck, feed_of
from riverbus.core.consensus.disk_watch import DiskWatch
from riverbus.core.consensus.drafting import Drafter
from riverbus.core.consensus.evictor import Evictor
from riverbus.core.consensus.forwarded_writes import ForwardedWrites
from riverbus.core.consensus.group_commit import ShardTurns
from riverbus.core.consensus.latencies import Latencies
from riverbus.core.consensus.replica import LogBatches, Replica, Replicas
from riverbus.core.consensus.reservations import Reservations
from riverbus.core.consensus.shard import Settings, Shard, open_shard
from riverbus.core.feeds.feeds import Feeds
from riverbus.core.local.state import LocalState, report_replacement
from riverbus.core.local.write_prefetch import WritePrefetcher
from riverbus.core.loop.timers import Timers
from riverbus.core.ports.interfaces import Links, Snapshots
from riverbus.core.ports.results import AppliedEntry
from riverbus.core.sessions.registry import Registry
from riverbus.core.state.machine import StateMachine
from riverbus.core.turn.memory_shards import MemoryShards


class HostEngine(Protocol):
    """The parts of `Engine` that `ReplicaHost` uses."""

    settings: Settings
    log: Log
    links: Links
    timers: Timers
    batches: LogBatches
    disk: DiskWatch
    latencies: Latencies
    local: LocalState
    registry: Registry

    # These components are built from the shards, so they do not exist yet while the host is opening the shards.
    drafters: list[Drafter]
    evictors: list[Evictor]
    turns: ShardTurns
    mark: Callable[[int], None]
    forwarded_writes: ForwardedWrites
    feeds: Feeds
    maintenance: Maintenance
    idle_streams: IdleStreams
    membership: MembershipKeeper


class ReplicaHost:
    """Owns a node's shards, and implements the `Host` protocol for their replicas."""

    def __init__(
        self, engine: HostEngine, snapshots: Snapshots, reservations: Reservations, touch: Callable[[], None]
    ) -> None:
        self._engine = engine
        self._origin = engine.settings.origin
        self._local = engine.local
        self._registry = registry = engine.registry
        self._journal = registry.journal
        self._usage = registry.counters.apps
        self._reservations = reservations
        self._touch = touch
        self.batches = engine.batches
        self.meter = registry.queue.meter
        self.wants_events: Callable[[], bool] = registry.applied.wants_events
        self.applied_entries = 0
        self.work = 0  # the work of the entries applied in this turn
        self._is_room_reserved = False  # the budget is reserved for shards that are waiting from an earlier turn
        self.waiting: dict[int, None] = {}  # shards with committed entries that did not fit a turn's budget
        self.cold: list[Replica] = []  # replicas whose entries may read on-disk history, as of the last tick
        self.shards: list[Shard] = [self._open_shard(number, snapshots) for number in range(engine.settings.shards)]
        self.replicas = Replicas([shard.replica for shard in self.shards], engine.links)
        self.in_memory = MemoryShards(self.shards, self.replicas, self.batches, engine.timers, touch)
        self._attach_machines()

    def _open_shard(self, number: int, snapshots: Snapshots) -> Shard:
        engine, registry = self._engine, self._registry
        rights = RightsCheck(registry.backend, self._users_index, partial(self.mark, number))
        return open_shard(
            number,
            engine.settings,
            engine.log,
            engine.links,
            snapshots,
            host=self,
            timers=engine.timers,
            audience=registry.fanout,
            counters=registry.counters,
            journal=registry.journal,
            rights=rights,
            request_budget=registry.request_budget,
            latencies=engine.latencies,
        )

    def _users_index(self) -> int:
        return self.shards[USERS_SHARD].replica.applied_index

    def _attach_machines(self) -> None:
        self._local.attach([shard.replica.machine for shard in self.shards])

    def mark(self, shard: int) -> None:
        self._engine.mark(shard)

    # --- reads that may have to wait ----------------------------------------------------------------------------------

    def on_tick(self) -> None:
        """Finds the replicas that have on-disk history, and disables the prefetch check if no read can have to wait."""
        self.cold = [shard.replica for shard in self.shards if shard.replica.machine.catalog.has_cold]
        may_wait = self.cold or any(shard.replica.prefetcher.is_stepping for shard in self.shards)
        self._registry.prefetcher = WritePrefetcher(self._local, self._registry.reads) if may_wait else None

    def on_long_entry(self) -> None:
        """Enables the prefetch check, because reads must wait while an entry is being applied in steps."""
        self._registry.prefetcher = self._registry.prefetcher or WritePrefetcher(self._local, self._registry.reads)

    # --- the budget of a turn -----------------------------------------------------------------------------------------

    def may_apply(self, shard: int) -> bool:
        """True if this turn has budget for another entry. Otherwise the shard is queued for the next turn."""
        if self.work < limits.APPLIED_PER_TURN and not self._is_room_reserved:
            return True
        self.apply_later(shard)
        return False

    def apply_later(self, shard: int) -> None:
        self.waiting[shard] = None
        self._touch()

    def apply_waiting(self) -> None:
        """Applies the entries that earlier turns postponed, starting with the shard that has waited longest."""
        self._is_room_reserved = False
        for number in list(self.waiting):
            if self.work >= limits.APPLIED_PER_TURN:
                self._touch()
                return
            del self.waiting[number]
            self.shards[number].replica.apply_rest()

    def renew_room(self) -> None:
        """Resets the budget for the next turn. Call it at the end of a turn if `work` or `waiting` is non-empty."""
        self.work = 0
        self._is_room_reserved = bool(self.waiting)

    # --- calls from the replicas --------------------------------------------------------------------------------------

    def on_applied(self, replica: Replica, index: int, applied: AppliedEntry) -> None:
        """Passes the results of an applied entry to its writers, subscribers, gateways and the journal.

        An entry is "early" if it was applied before its commit, which only durability `memory` allows.
        """
        engine = self._engine
        shard = self.shards[replica.shard]
        origin = self._origin
        self.applied_entries += 1
        is_early = index > replica.applied_index
        if shard.later_entries.waits and not is_early:
            shard.later_entries.on_reached(index)
        for command_name, error in applied.failed_reads:
            self._registry.scripting.on_command_error(command_name, error)
        if applied.has_new_view:
            self._local.push_view(replica.shard)
        if self._journal.is_on:
            term = replica.term if is_early else replica.applied_term
            self._journal.add(shard.number, index, term, applied, origin, is_early)
        is_fed = engine.feeds.is_on
        if is_fed:
            engine.feeds.begin_entry(shard.number)
        for batch in applied.results:
            if Transaction in map(type, batch.ops):
                self._reservations.on_batch(batch, applied.time_ms)
                self._registry.watch_turns.on_batch(batch)
            if batch.origin == origin:
                # Reply first, so that a publisher that also subscribes sees the reply before its own message.
                if is_early:
                    shard.route.on_applied_early(batch)
                else:
                    shard.route.on_applied(batch)
            self._registry.applied.on_batch(batch)
            if shard.number == MEMBERSHIP_SHARD and MembershipSet in map(type, batch.ops):
                engine.membership.follow_stored()
        self._registry.applied.on_entry(applied)
        if shard.number in engine.idle_streams.watches:
            engine.idle_streams.watches[shard.number].on_applied(applied)
        shares_channel = shard.number == USERS_SHARD and replica.machine.store.shared_index == index
        if shares_channel or replica.machine.keyspace.tables.users.changed_index == index:  # both affect permissions
            engine.forwarded_writes.users_changed = index
        if is_fed:
            engine.feeds.end_entry(replica, index, applied)
        self.work += applied.work + self._registry.fanout.take_pattern_work()
        if replica.machine.keyspace.store.resident_bytes:
            engine.maintenance.history.cache.on_applied(replica, applied.work)
        if is_early:
            self._touch()  # the next group commit may begin
        else:
            self._follow_commit(shard, index, applied)

    def on_committed(self, replica: Replica, index: int, applied: AppliedEntry) -> None:
        """Finishes the writes of an entry that was applied early and has now been committed."""
        shard = self.shards[replica.shard]
        for batch in applied.results:
            if batch.origin == self._origin:
                shard.route.on_applied(batch)
        self._follow_commit(shard, index, applied)

    def _follow_commit(self, shard: Shard, index: int, applied: AppliedEntry) -> None:
        """Counts the entry's messages, wakes the reads and writes that waited for it, and acts on changed rules."""
        engine = self._engine
        for batch in applied.results:
            if batch.origin == self._origin or (engine.feeds.is_on and engine.feeds.has_submitted(shard.number, batch)):
                self._usage.add_runs(batch.appended)
        if not applied.results:  # possibly a new leader's first entry, for which reads and writes are waiting
            shard.barriers.ask_again(engine.timers.now)
            engine.mark(shard.number)
        if applied.size_bytes >= limits.LARGE_WRITE_BYTES:
            engine.turns.on_large_entry(shard)
        if shard.route.on_entry(index, shard.replica.applied_term):
            engine.mark(shard.number)
        # Submitted batches may be waiting for an eviction.
        if shard.replica.submitted and engine.evictors[shard.number].is_on:
            engine.mark(shard.number)
        if shard.barriers.known:
            shard.barriers.on_applied()
        if not engine.membership.level_gate.is_open:
            engine.membership.level_gate.maybe_open()
        if applied.has_new_rules:
            engine.maintenance.on_rules(shard)
            self.in_memory.on_rules(shard)

    def on_rewound(self, replica: Replica, old: StateMachine) -> None:
        """Switches all components to a shard's rebuilt state machine, and frees the `old` one."""
        engine = self._engine
        self._attach_machines()
        shard = self.shards[replica.shard]
        shard.keeper.abort()
        engine.maintenance.history.on_replaced(replica.shard, old)
        report_replacement(self._registry, replica.shard, old, replica.machine)
        engine.feeds.on_state_replaced(replica, is_rewound=True)
        shard.install.free(old)
        engine.mark(shard.number)

    def on_proposed(self, shard: int, seq: int, index: int) -> None:
        self.shards[shard].route.on_proposed(seq, index)

    def on_rejected(self, shard: int, seq: int, code: str, reason: str) -> None:
        """Passes a leader's rejection of a batch to the gateway or the local route that sent the batch."""
        engine = self._engine
        if feed_of(seq):
            engine.feeds.on_rejected(shard, seq, code, reason)
        else:
            self.shards[shard].route.on_rejected(seq, code, reason)
        engine.mark(shard)

    def on_read_ready(self, shard: int, context: bytes, index: int) -> None:
        self.shards[shard].read_indexes.on_round(context, index)

    def on_handover(self, shard: int) -> None:
        self.shards[shard].lease.give_up()
        self.shards[shard].election.on_handover()

    def on_leader(self, replica: Replica) -> None:
        engine = self._engine
        if replica.leader:
            self._journal.on_leader(replica.shard, replica.term, replica.leader)
        self.shards[replica.shard].later_entries.forget()
        self.shards[replica.shard].read_indexes.on_leader()
        self.shards[replica.shard].election.on_leader()
        engine.drafters[replica.shard].reset()
        engine.maintenance.on_leader(self.shards[replica.shard])
        engine.feeds.has_news = True
        engine.mark(replica.shard)

    def on_snapshot_installed(self, replica: Replica, old: StateMachine) -> None:
        """Switches all components to the state machine restored from a peer's snapshot, and frees the `old` one."""
        engine = self._engine
        self._attach_machines()
        shard = self.shards[replica.shard]
        shard.keeper.on_installed(shard.install.index)
        engine.disk.expect_room(engine.timers.now)  # the old snapshot and the old log can now be deleted
        engine.maintenance.history.on_replaced(replica.shard, old)
        shard.route.on_snapshot(replica.applied_index)
        engine.forwarded_writes.users_changed = self._users_index()
        engine.membership.follow_stored()
        self.in_memory.on_rules(shard)
        report_replacement(self._registry, replica.shard, old, replica.machine)
        engine.feeds.on_state_replaced(replica, is_rewound=False)
        shard.barriers.on_applied()  # a subscription that starts now must not catch up on what the snapshot skipped
        shard.install.free(old)
