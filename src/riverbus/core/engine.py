"""One node without its sockets, its clock and its disk: everything between a command and its reply.

`runtime/` runs it in the real world, and `sim/` in the simulator, in turns (turn/base.py). turn/peer_inbox.py hands
other nodes' messages to its parts, and observe/health.py judges its health.

`do_work` has this order: writes go to their shards' leaders; the shards that this node leads propose what has come;
the other nodes get their messages; the log is flushed once; and clients get what was applied.
consensus/replica.py has the order of durable steps: what has to wait for the disk.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial

from riverbus import limits
from riverbus._native import Log
from riverbus.commands import MembershipSet, Transaction
from riverbus.core.access.users import USERS_SHARD, Access
from riverbus.core.cluster.changes import MEMBERSHIP_SHARD, Change, Changed, Edit, MemberFacts
from riverbus.core.cluster.drain import ClientAddresses, Drain
from riverbus.core.cluster.held_scripts import HeldScripts
from riverbus.core.cluster.idle_streams import IdleStreams
from riverbus.core.cluster.interest import CountSender, CountWatcher
from riverbus.core.cluster.level_gate import LevelGate
from riverbus.core.cluster.maintenance import Maintenance
from riverbus.core.cluster.regrouping import Regrouping
from riverbus.core.cluster.relay import Relayer
from riverbus.core.consensus.barriers import last_of
from riverbus.core.consensus.batch_numbers import RightsCheck, feed_of
from riverbus.core.consensus.clocks import Clocks
from riverbus.core.consensus.disk_watch import DiskWatch
from riverbus.core.consensus.drafting import Drafter
from riverbus.core.consensus.group_commit import ShardTurns
from riverbus.core.consensus.intake import Intake
from riverbus.core.consensus.memory_acks import FlushDelay
from riverbus.core.consensus.replica import Replica, Replicas
from riverbus.core.consensus.reservations import Reservations
from riverbus.core.consensus.shard import Settings, Shard, bootstrap, open_shard
from riverbus.core.delivery.cluster_query import Questions
from riverbus.core.delivery.fanout import Fanout
from riverbus.core.feeds.feeds import Feeds
from riverbus.core.handlers import client_list
from riverbus.core.handlers.scripting.leader import run_on_draft
from riverbus.core.handlers.short_transactions import ShortTransactions
from riverbus.core.handlers.table import BATCHED, HANDLERS
from riverbus.core.local.groups import Groups
from riverbus.core.local.state import LocalState, report_replacement
from riverbus.core.local.warming import Warmer
from riverbus.core.model.membership import Membership
from riverbus.core.model.rules import Capacity, Rules
from riverbus.core.model.slots import ShardMap
from riverbus.core.model.status import Status
from riverbus.core.observe import health
from riverbus.core.observe.explain.explain import Explain
from riverbus.core.ports.interfaces import Done, Links, Snapshots, Topology
from riverbus.core.ports.results import AppliedEntry
from riverbus.core.ports.writes import Write
from riverbus.core.pusher.service import PusherService
from riverbus.core.sessions.registry import Registry
from riverbus.core.state.machine import StateMachine
from riverbus.core.streams.local import LocalSource
from riverbus.core.streams.service import StreamService
from riverbus.core.turn.base import CoreBase
from riverbus.core.turn.peer_inbox import PeerInbox


class Engine(CoreBase):
    """The core of a node. It owns the shards and the sessions, and passes events between them."""

    pusher: PusherService
    _reservations: Reservations

    def __init__(
        self,
        settings: Settings,
        log: Log,
        links: Links,
        snapshots: Snapshots,
        access: Access,
        touch: Callable[[], None],
    ) -> None:
        super().__init__(touch, links)
        self.settings, self.links, self.log = settings, links, log
        self._access = access
        self._apply_room = limits.APPLIED_PER_TURN  # of the present turn
        self._is_room_reserved = False  # for the shards that have waited since an earlier turn
        self.applied_entries = 0
        self.disk = DiskWatch()
        self.noticed: dict[str, str] = {}  # warnings by subject, which the world around the engine has found
        self.bad_messages = 0
        self.last_bad_message: str | None = None
        self.shard_of = ShardMap(settings.shards).shard_of
        self._reservations = Reservations(settings.origin, self.timers, partial(self.submit, may_park=False), touch)
        self.questions = Questions(links, self.timers)
        self.members = settings.members
        self.history = self.local = LocalState(settings.shards, self.shard_of)
        self.query = self.local.query
        self.view = self.local.view
        self.registry = Registry(self, HANDLERS, self.local, settings.storage.reads, settings.origin)
        self._open_services()
        self.fanout: Fanout = self.registry.fanout
        self.meter = self.registry.queue.meter
        self._journal = self.registry.journal
        self.flushed_batch, self.completed_batch = bootstrap(settings, log)
        self.shards: list[Shard] = [self._open_shard(number, snapshots) for number in range(settings.shards)]
        self.routes = [shard.route for shard in self.shards]
        self._replicas = replicas = [shard.replica for shard in self.shards]
        self.replicas = Replicas(replicas, links)
        self.relayer = Relayer(links, self.members, self.registry)
        self._has_relayed = False  # `relayer` has something to send
        self.count_sender = CountSender(links, self.fanout)
        self.count_watcher = CountWatcher(links, self.members, self.registry)
        self.local.attach(self.machines)
        # Shards with a rule of durability `memory`, now or a short time ago. The end of every turn works for them.
        self._in_memory = [shard for shard in self.shards if shard.memory_acks.has_turn]
        self._flush_delay = FlushDelay([shard.early for shard in self.shards], self.timers, touch)
        self.clocks = self._open_clocks()
        self.time_ms = self.clocks.time_ms
        run_scripts = partial(run_on_draft, self.registry, self._reservations)
        self.drafters = [Drafter(shard, run_scripts, self.registry.queue, self.timers) for shard in self.shards]
        self.turns = ShardTurns(
            self.shards, self.drafters, self.replicas, self.members, links, self.clocks, self.timers, self.disk, touch
        )
        self.mark = self.turns.mark
        self._dirty = self.turns.dirty
        self._group_commit = self.turns.group_commit
        self.deadline = self.turns.deadline
        self.maintenance = self._new_maintenance()
        self.idle_streams = IdleStreams(self.shards, self.pusher)
        self.intake = Intake(self.shards, self.turns, self.disk)
        self.held_scripts = HeldScripts(self.registry, self._ask)
        self.feeds = Feeds(self, self._reservations, touch)
        self.maintenance.gateway_origins = self.feeds.liveness.origins
        self._cache = self.maintenance.history.cache
        self._follow_members()
        self._open_journal()
        peers = PeerInbox(self, touch)
        self.on_messages = peers.on_messages
        self.on_peer_up = peers.on_peer_up
        self.on_peer_down = peers.on_peer_down
        self._unapplied: dict[int, None] = {}  # shards with committed entries for which this turn had no room
        self._cold: list[Replica] = []  # those whose entries may read from the archive, as of the last tick

    def _open_clocks(self) -> Clocks:
        """Makes the shards' clocks, and lets the reads of clients use them."""
        clocks = Clocks(self.settings, self.shards, self.links, self.timers)
        self.local.time_ms = clocks.time_ms
        self.local.next_time_us = clocks.next_time_us
        return clocks

    def _open_services(self) -> None:
        """Sets up what serves the clients of each protocol."""
        self.registry.take_directly(HANDLERS, BATCHED)
        self.registry.watch_turns.peer_nodes = self.peer_nodes
        self.registry.everywhere.peer_nodes = self.peer_nodes
        self.registry.everywhere.ask_nodes = self.questions.ask
        client_list.add_jobs(self.registry)
        self.registry.short_transactions = partial(ShortTransactions, self.registry)
        self.registry.reports.add("groups", Groups(self, self.local).report)
        self.pusher = PusherService(self.registry, self.settings.origin)
        self.pusher.sync_log = self._sync_log
        self.pusher.add_reports()
        self.streams = StreamService(self.pusher, LocalSource(self.registry))

    def _open_journal(self) -> None:
        """Begins the records for `riverbus explain` at the ends of the logs."""
        ends = {shard.number: self.log.last_index(shard.number) for shard in self.shards}
        self._journal.open(self.settings.journal_bytes, ends)
        self.registry.reports.add("explain", Explain(self.registry, self.shards, self.clocks, self.log).report)

    def _new_maintenance(self) -> Maintenance:
        return Maintenance(
            self.settings,
            self.shards,
            self.links,
            self.timers,
            self.clocks,
            self.disk,
            self._ask,
            self.unready,
            self.registry.counters,
            self.registry.request_budget,
        )

    def _follow_members(self) -> None:
        """Makes the parts that carry out changes of membership and drains."""
        members = self.members
        shards = self.shards
        maintenance = self.maintenance
        is_caught_up = not self.settings.is_joining
        self.regrouping = Regrouping(members, shards, maintenance.successors, self.await_read_index, is_caught_up)
        self._read_membership()
        self.level_gate = LevelGate(members, shards, maintenance.agreement, self.change_members)
        self.drain = Drain(members, shards, maintenance, self.change_members, self.unready)
        self._addresses = ClientAddresses(self.settings, shards, maintenance, self.drain)
        self._member_facts = MemberFacts(members, shards[MEMBERSHIP_SHARD], maintenance.agreement, self.change_members)

    def _open_shard(self, number: int, snapshots: Snapshots) -> Shard:
        rights = RightsCheck(self, lambda: self.shards[USERS_SHARD].replica.applied_index, lambda: self.mark(number))
        for_route = self.fanout, self.registry.counters, self._journal, rights
        shard = open_shard(number, self.settings, self.log, self.links, snapshots, self, *for_route)
        shard.route.request_budget = self.registry.request_budget
        return shard

    # --- inputs -----------------------------------------------------------------------------------------------------

    def begin_turn(self, now: float, wall_ms: int, wall_micros: int = 0) -> None:
        timers = self.timers
        has_gap = now - timers.now > limits.CLOCK_GAP_S
        timers.now, timers.wall_ms = now, wall_ms
        timers.wall_micros = wall_micros
        self._journal.time = now
        if has_gap:
            self.clocks.on_gap()

    def on_tick(self) -> None:
        """Does the periodic work of all parts. Call it every TICK_S, and only once after a stall."""
        now = self.timers.now
        self.turns.on_tick(self.flushed_batch, self.completed_batch)
        self.held_scripts.on_tick()
        self.clocks.on_tick()
        slowdown = self.turns.raft_clock.slowdown
        self.disk.on_tick(now, self.flushed_batch, self.completed_batch, self.log.stalled(), slowdown)
        self.maintenance.on_tick(self.regrouping.is_caught_up and not self.disk.is_hanging, self.level_gate.is_open)
        self.idle_streams.on_tick(now)
        self.regrouping.on_tick(now, self.flushed_batch, self.completed_batch)
        self.drain.on_tick(now)
        self._member_facts.on_tick(now)
        self._cold = [shard.replica for shard in self.shards if shard.replica.machine.catalog.has_cold]
        may_wait = self._cold or any(shard.replica.prefetcher.is_stepping for shard in self.shards)
        self.registry.warming = Warmer(self.local, self.registry.reads) if may_wait else None
        self.registry.poll()
        self.count_watcher.poll()
        self.feeds.on_tick()
        self._touch()

    def on_log(self) -> None:
        """Reports to Raft which batches have reached the disk. Raises LogError if the disk failed.

        Call it when the log's descriptor is readable.
        """
        completed = self.log.completed()
        if completed == self.completed_batch:
            return
        self.completed_batch = completed
        for number, index in self.replicas.groups.persisted(completed):
            self._journal.on_disk(number, index)
        if self.members.peers:
            self.replicas.send_persisted()
        self.replicas.advance()
        self._touch()

    def _sync_log(self, done: Callable[[bool], None]) -> None:
        """Writes the commit indexes to the disk, so that a restart replays all that is committed now.

        `done` gets False if the disk is too slow.
        """
        self.log.put_meta(USERS_SHARD, b"unused", None)  # a commit index alone would wait for the next batch
        self._touch()
        self._await_batch(self.flushed_batch + 1, self.time() + limits.LOG_SYNC_WAIT_S, done)

    def _await_batch(self, batch: int, deadline: float, done: Callable[[bool], None]) -> None:
        is_synced = self.completed_batch >= batch
        if is_synced or self.time() >= deadline:
            done(is_synced)
        else:
            self.schedule(self.time() + limits.LOG_SYNC_POLL_S, partial(self._await_batch, batch, deadline, done))

    def configure(self, rules: Rules, stated: Mapping[str, str], capacity: Capacity | None = None) -> None:
        """Takes a changed configuration. Other rules are in force once most nodes ask for them."""
        self.settings = replace(self.settings, rules=rules, stated=stated)
        self.maintenance.agreement.restate(self.settings, capacity)
        self.maintenance.on_agreement()

    # --- the turn's end ---------------------------------------------------------------------------------------------

    def do_work(self) -> None:
        """Proposes, sends, flushes and delivers once for all inputs of the turn."""
        if self.drain.has_begun:
            self.drain.on_turn()
        if self._cache.has_turn:
            self._cache.on_turn()
        if self._unapplied:
            self._apply_rest()
        if not self.level_gate.is_open:
            self.level_gate.on_turn(self.timers.now)
        if self._reservations.is_active:
            self._reservations.end_turn()
        if self._dirty:
            self.turns.end()
        if self._in_memory:
            self.links.flush()  # followers deliver a new entry as soon as they have it
            self._in_memory = [shard for shard in self._in_memory if shard.end_turn_in_memory()]
        if self.members.peers:
            self.links.flush()  # before the log: a round waits for the other nodes' disks
        next_batch = self.flushed_batch + 1
        is_flush_delayed = self._in_memory and self._flush_delay.holds(self.replicas.groups.in_batch(next_batch))
        if not is_flush_delayed:
            self.flushed_batch = self.log.flush()
        for replica in self._cold:
            replica.prefetcher.look_ahead()
        if self._has_relayed:
            self._send_relayed()
        if full := self.view.full_shards:
            full.difference_update([n for n in full if not self.shards[n].route.is_full])
        self.registry.end_turn()
        if self.replicas.resting:
            self.replicas.end_rests()
        if self.feeds.is_on:
            self.feeds.end_turn()
        if self.fanout.changed:
            self.count_sender.flush()  # links are written before clients, so no confirmation leaves earlier
        if self._has_relayed:
            self._send_relayed()  # by commands that had to wait for something
        self._apply_room = limits.APPLIED_PER_TURN
        self._is_room_reserved = bool(self._unapplied)

    def _write_feeds(self) -> None:
        if self.feeds.is_on:
            self.feeds.flush()

    def _send_relayed(self) -> None:
        self._has_relayed = False
        self.relayer.flush()

    def _apply_rest(self) -> None:
        """Applies what earlier turns had no room for, first in the shard that has waited longest."""
        self._is_room_reserved = False
        for number in list(self._unapplied):
            if self._apply_room <= 0:
                self._touch()
                return
            del self._unapplied[number]
            self.shards[number].replica.apply_rest()

    # --- calls from the replicas (Host) -------------------------------------------------------------------------------

    def may_apply(self, shard: int) -> bool:
        """True if this turn has room for another entry. Otherwise it queues the shard for the next turn."""
        if self._apply_room > 0 and not self._is_room_reserved:
            return True
        self.apply_later(shard)
        return False

    def apply_later(self, shard: int) -> None:
        self._unapplied[shard] = None
        self._touch()

    def on_long_entry(self) -> None:
        """Makes reads check whether they have to wait, because an entry is being applied in steps."""
        self.registry.warming = self.registry.warming or Warmer(self.local, self.registry.reads)

    def wants_events(self) -> bool:
        return self.registry.applied.wants_events

    def on_applied(self, replica: Replica, index: int, applied: AppliedEntry) -> None:
        """Passes an applied entry on to its writers, subscribers, gateways and the journal."""
        shard = self.shards[replica.shard]
        origin = self.settings.origin
        self.applied_entries += 1
        if applied.has_new_view:
            self.local.push_view(replica.shard)
        is_early = index > replica.applied_index
        if self._journal.is_on:
            term = replica.term if is_early else replica.applied_term
            self._journal.add(shard.number, index, term, applied, origin, is_early)
        is_fed = self.feeds.is_on
        if is_fed:
            self.feeds.begin_entry(shard.number)
        for batch in applied.results:
            if Transaction in map(type, batch.ops):
                self._reservations.on_batch(batch, applied.time_ms)
                self.registry.watch_turns.on_batch(batch)
            if batch.origin == origin:
                # Replies come first: a publisher that also subscribes gets its message after the reply.
                if is_early:
                    shard.route.on_applied_early(batch)
                else:
                    shard.route.on_applied(batch)
            self.registry.applied.on_batch(batch)
            if shard.number == MEMBERSHIP_SHARD and MembershipSet in map(type, batch.ops):
                self._read_membership()
        self.registry.applied.on_entry(applied)
        if shard.number in self.idle_streams.watches:
            self.idle_streams.watches[shard.number].on_applied(applied)
        if replica.machine.keyspace.tables.users.changed_index == index:
            self.intake.users_changed = index
        if is_fed:
            self.feeds.end_entry(replica, index, applied)
        self._apply_room -= applied.work + self.fanout.take_pattern_work()
        if replica.machine.keyspace.store.resident_bytes:
            self._cache.on_applied(replica, applied.work)
        if is_early:
            self._touch()  # the next round may begin
        else:
            self._follow_commit(shard, index, applied)

    def on_committed(self, replica: Replica, index: int, applied: AppliedEntry) -> None:
        """Answers the writers that waited for the commit of an entry that was applied early."""
        shard = self.shards[replica.shard]
        for batch in applied.results:
            if batch.origin == self.settings.origin:
                shard.route.on_applied(batch)
        self._follow_commit(shard, index, applied)

    def _follow_commit(self, shard: Shard, index: int, applied: AppliedEntry) -> None:
        """Wakes the reads and writes that waited for this commit, and acts on changed rules."""
        if not applied.results:  # it may be a new leader's first entry: reads and writes have waited for it
            shard.barriers.ask_again(self.timers.now)
            self.mark(shard.number)
        if applied.size_bytes >= limits.LARGE_WRITE_BYTES:
            self.turns.on_large_entry(shard)
        if shard.route.on_entry(index, shard.replica.applied_term):
            self.mark(shard.number)
        if shard.barriers.known:
            shard.barriers.on_applied()
        if not self.level_gate.is_open:
            self.level_gate.maybe_open()
        if applied.has_new_rules:
            self.maintenance.on_rules(shard)
            self._on_memory_rules(shard)

    def on_rewound(self, replica: Replica, old: StateMachine) -> None:
        """Switches all parts to a shard's rebuilt state, and frees the `old` one."""
        self.local.attach(self.machines)
        shard = self.shards[replica.shard]
        shard.keeper.abort()
        self.maintenance.history.on_replaced(replica.shard, old)
        report_replacement(self.registry, replica.shard, old, replica.machine)
        self.feeds.on_state_replaced(replica, is_rewound=True)
        shard.install.free(old)
        self.mark(shard.number)

    def _read_membership(self) -> None:
        """Adopts the membership that shard 0 stores, if that is newer."""
        if (membership := self.shards[MEMBERSHIP_SHARD].replica.machine.keyspace.tables.membership) is not None:
            self.follow(membership)

    def follow(self, membership: Membership) -> None:
        """Adopts this membership, unless a newer one is known. A peer may report it before the log has it."""
        if self.members.follow(membership):
            self.maintenance.on_members()
            self.clocks.on_members()
            self.count_watcher.poll()

    def change_members(self, edit: Edit, changed: Changed) -> None:
        Change(self, self.members, edit, changed).begin()

    def _on_memory_rules(self, shard: Shard) -> None:
        shard.memory_acks.on_rules()
        self._in_memory = [each for each in self.shards if each.memory_acks.has_turn]

    def on_proposed(self, shard: int, seq: int, index: int) -> None:
        self.shards[shard].route.on_proposed(seq, index)

    def on_rejected(self, shard: int, seq: int, code: str, reason: str) -> None:
        """Passes a leader's refusal of a batch to the gateway or the route that sent it."""
        if feed_of(seq):
            self.feeds.on_rejected(shard, seq, code, reason)
        else:
            self.shards[shard].route.on_rejected(seq, code, reason)
        self.mark(shard)

    def on_read_ready(self, shard: int, context: bytes, index: int) -> None:
        self.shards[shard].barriers.on_ready(context, index)

    def on_leader(self, replica: Replica) -> None:
        if replica.leader:
            self._journal.on_leader(replica.shard, replica.term, replica.leader)
        self.drafters[replica.shard].reset()
        self.maintenance.on_leader(self.shards[replica.shard])
        self.feeds.has_news = True
        self.mark(replica.shard)

    def on_snapshot_installed(self, replica: Replica, old: StateMachine) -> None:
        """Switches all parts to the state from a peer's snapshot, and frees the `old` one."""
        self.local.attach(self.machines)
        shard = self.shards[replica.shard]
        shard.keeper.on_installed(shard.install.index)
        self.maintenance.history.on_replaced(replica.shard, old)
        shard.route.on_snapshot(replica.applied_index)
        shard.barriers.on_applied()
        self.intake.users_changed = self.shards[USERS_SHARD].replica.applied_index
        self._read_membership()
        self._on_memory_rules(shard)
        report_replacement(self.registry, replica.shard, old, replica.machine)
        self.feeds.on_state_replaced(replica, is_rewound=False)
        shard.install.free(old)

    # --- calls from the sessions (Backend) ----------------------------------------------------------------------------

    def _submit_ephemeral(self, write: Write) -> None:
        self.relayer.publish(write)
        self._has_relayed = True
        self._touch()

    def await_read_index(self, numbers: Iterable[int], done: Done) -> None:
        """Calls `done` once: with None when all these shards are current, or with the first error. See `Barriers`."""
        shards = set(numbers)
        one_done = done if len(shards) == 1 else last_of(len(shards), done)
        for number in shards:
            self.shards[number].barriers.add(one_done, self.timers.now)
            if number not in self._dirty:
                self.mark(number)

    def topology(self) -> Topology:
        return self._addresses.now()

    def peer_nodes(self) -> Sequence[int]:
        return self.members.peers

    def ask_peers(self, question: bytes, done: Callable[[list[bytes]], None], enough: int | None = None) -> None:
        """Sends a question to all peers, or only to the voters in reach if they are `enough`."""
        peers = self.members.peers
        if enough is not None:
            voters = tuple(peer for peer in peers if peer in self.members.voters and self.links.is_up(peer))
            peers = voters if len(voters) >= enough else peers
        self._ask(peers, question, done)
        self._touch()

    def _ask(self, peers: Sequence[int], question: bytes, done: Callable[[list[bytes]], None]) -> None:
        self.questions.ask(peers, question, self.timers.now + limits.COMMAND_DEADLINE_S, done)

    def status(self) -> Status:
        return health.node_status(self)

    # --- calls from the runtime and the simulator ---------------------------------------------------------------------

    def machine(self, channel: bytes) -> StateMachine:
        return self.shards[self.shard_of(channel)].replica.machine

    @property
    def machines(self) -> list[StateMachine]:
        return [shard.replica.machine for shard in self.shards]

    def unready(self) -> list[str]:
        """Returns why this node cannot serve writes now; empty when it can."""
        return health.why_unready(self)

    def is_unfit(self) -> bool:
        return health.is_unfit(self)

    def is_last_resort(self) -> bool:
        return health.is_last_resort(self)

    def warnings(self) -> dict[str, str]:
        return health.node_warnings(self)

    def invariants(self) -> None:
        for shard in self.shards:
            shard.invariants()
        assert self.local.machines == self.machines
        self.local.invariants()
        self.feeds.invariants()
