"""The core of a node: everything that happens between a command and its reply, without sockets, clock or disk.

The engine does no I/O, so the same code runs in production (`runtime/`) and in the simulator (`sim/`). Both drive it in
turns, or event loop iterations (turn/base.py). The engine creates the node's components and calls them in order.

A publish takes this path:

1. The session submits it as a `Write` (sessions/writing.py), which `submit` queues for the channel's shard.
2. The shard's `Route` batches it and passes it to the leader (consensus/route.py, consensus/group_commit.py).
3. The leader's `Replica` proposes an entry, and each replica applies it once committed (consensus/replica.py).
4. The state machine appends the message to the channel (state/machine.py).
5. turn/host.py answers the publisher and hands the message to local subscribers (delivery/fanout.py).

`do_work` ends each turn in five steps:

1. Resume the work that earlier turns left unfinished.
2. Forward writes to their shards' leaders, and propose entries in the shards that this node leads.
3. Send messages to the peers. This precedes the flush, because a commit also has to wait for the peers' disks.
4. Flush the log, once for all shards.
5. Pass the applied results to clients and gateways.

Most turns have little to do, and a Python call costs more than a condition, so the engine calls a component only if it
has work. turn/peer_inbox.py dispatches messages from peers, cluster/membership_keeper.py tracks the membership, and
observe/health.py evaluates the node's health. consensus/replica.py explains which steps must wait for the disk.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial

from riverbus import limits
from riverbus._native import Log, Raft
from riverbus.core.access.users import USERS_SHARD, Access
from riverbus.core.cluster.changes import Changed, Edit
from riverbus.core.cluster.full_leader import FullLeader
from riverbus.core.cluster.held_scripts import HeldScripts
from riverbus.core.cluster.idle_streams import IdleStreams
from riverbus.core.cluster.maintenance import Maintenance
from riverbus.core.cluster.membership_keeper import MembershipKeeper
from riverbus.core.cluster.relay import Relayer
from riverbus.core.cluster.subscriber_counts import CountSender, CountWatcher
from riverbus.core.cluster.successors import Successors
from riverbus.core.cluster.tenant_keeper import TenantKeeper
from riverbus.core.cluster.use_reports import UseReports
from riverbus.core.consensus.barriers import last_of
from riverbus.core.consensus.clocks import Clocks
from riverbus.core.consensus.disk_watch import DiskWatch
from riverbus.core.consensus.drafting import Drafter
from riverbus.core.consensus.evictor import Evictor
from riverbus.core.consensus.forwarded_writes import ForwardedWrites
from riverbus.core.consensus.group_commit import ShardTurns
from riverbus.core.consensus.latencies import Latencies
from riverbus.core.consensus.reachability import PeerReachability
from riverbus.core.consensus.replica import LogBatches
from riverbus.core.consensus.reservations import Reservations
from riverbus.core.consensus.shard import Settings, Shard, bootstrap
from riverbus.core.delivery.cluster_query import Questions
from riverbus.core.delivery.fanout import Fanout
from riverbus.core.feeds.feeds import Feeds
from riverbus.core.handlers import client_list
from riverbus.core.handlers.scripting.leader import run_on_draft
from riverbus.core.handlers.short_transactions import ShortTransactions
from riverbus.core.handlers.table import BATCHED, BATCHED_READS, HANDLERS
from riverbus.core.local.groups import Groups
from riverbus.core.local.state import LocalState
from riverbus.core.model.eviction import EVICTION_IN_DOUBT, Eviction
from riverbus.core.model.rules import Capacity, Rules
from riverbus.core.model.slots import ShardMap
from riverbus.core.model.status import Status
from riverbus.core.observe import headroom, health
from riverbus.core.observe.explain.explain import Explain
from riverbus.core.observe.fitness import Fitness
from riverbus.core.ports.interfaces import AwaitReadIndex, Done, Links, Snapshots, Topology
from riverbus.core.ports.writes import Write
from riverbus.core.pusher.service import PusherService
from riverbus.core.sessions.broadcast import OtherNodes
from riverbus.core.sessions.registry import Registry
from riverbus.core.state.keys.uses import KeyUses
from riverbus.core.state.machine import StateMachine
from riverbus.core.streams import storage_shares
from riverbus.core.streams.local import LocalSource
from riverbus.core.streams.service import StreamService
from riverbus.core.turn.base import CoreBase
from riverbus.core.turn.host import ReplicaHost
from riverbus.core.turn.peer_inbox import PeerInbox


class Engine(CoreBase):
    """The core of a node. It creates the components, calls them in each turn, and is the `Backend` of the sessions."""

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
        self.settings = settings
        self.members = settings.members
        self.links = links
        self.log = log
        self._access = access
        self.noticed: dict[str, str] = {}  # warnings that the runtime has detected, by subject
        has_run_before = any(Raft.is_bootstrapped(log, number) for number in range(settings.shards))
        bootstrap(settings, log)
        self.batches = LogBatches(log, self)
        self.disk = DiskWatch()
        self._contact = PeerReachability(links)
        self.latencies = Latencies(self.members, links, self._contact)
        self.questions = Questions(links, self.timers)
        self.shard_of = ShardMap(settings.shards).shard_of
        self.shards: list[Shard] = []  # filled later, because shards need the sessions, which need the shards' clocks
        self.clocks = Clocks(settings, self.shards, links, self.timers)
        self.time_ms = self.clocks.time_ms
        self._open_sessions()
        self._open_shards(snapshots)
        self._open_cluster()
        self._open_journal()
        for shard in self.shards:
            has_peers = bool(self.members.peers) or not shard.replica.is_alone
            if has_run_before and has_peers:
                shard.promise.on_restart()

    def _open_sessions(self) -> None:
        """Creates the components that serve clients, for each protocol."""
        settings = self.settings
        self.local = LocalState(
            settings.shards, self.shard_of, self.clocks.time_ms, self.clocks.next_time_us, self.clocks.has_seen
        )
        self.history = self.local
        self.query = self.local.query
        self.view = self.local.view
        self.registry = registry = Registry(
            self,
            HANDLERS,
            self.local,
            settings.storage.reads,
            settings.origin,
            batched=BATCHED,
            batched_reads=BATCHED_READS,
            short_transactions=ShortTransactions,
            others=OtherNodes(
                self.peer_nodes,
                self.questions.ask,
                is_only_node=lambda: not self.members.peers,
                is_quorum=self._is_quorum,
                silent_s=lambda: self._contact.silent_s(self.members.peers),
            ),
        )
        self.local.uses = KeyUses(self.timers, registry.counters, settings.origin)
        self.fanout: Fanout = registry.fanout
        client_list.add_jobs(registry)
        registry.reports.add("groups", Groups(self, self.local).report)
        registry.confirmations.persist_commit_indexes = self.batches.persist_commit_indexes
        self.pusher = PusherService(registry, settings.origin)
        self.pusher.add_reports()
        self.streams = StreamService(self.pusher, LocalSource(registry))
        registry.reports.add(storage_shares.REPORT, lambda apps: headroom.stream_budgets(self.machines, apps))

    def _open_shards(self, snapshots: Snapshots) -> None:
        """Restores the shards from disk, and creates the components that carry writes to the shards' logs."""
        timers, touch = self.timers, self._touch
        self._reservations = Reservations(self.settings.origin, timers, partial(self.submit, may_park=False), touch)
        self.host = self._new_host(snapshots)
        self.shards.extend(self.host.shards)
        self.replicas = self.host.replicas
        run_scripts = partial(run_on_draft, self.registry, self._reservations)
        self.drafters = [
            Drafter(shard, run_scripts, self.registry.queue, timers, self.latencies) for shard in self.shards
        ]
        self.evictors = [Evictor(shard) for shard in self.shards]
        self.registry.settings.on_changed = self._configure_evictors
        self._successors = Successors(self.members, timers, self.clocks)
        self._full_leader = FullLeader(self.shards, self.disk, self._successors, timers)
        self.turns = ShardTurns(
            self.shards,
            self.drafters,
            self.evictors,
            self.replicas,
            self.members,
            self.links,
            self.clocks,
            timers,
            self.disk,
            self._contact,
            self.latencies,
            self._full_leader.pauses_writes,
            touch,
        )
        self.forwarded_writes = ForwardedWrites(self.shards, self.turns, self.disk)
        # `CoreBase.submit` uses these attributes.
        self.routes = [shard.route for shard in self.shards]
        self._replicas = [shard.replica for shard in self.shards]
        self.mark = self.turns.mark
        self._dirty = self.turns.dirty
        self._group_commit = self.turns.group_commit
        self.deadline = self.turns.deadline

    def _new_host(self, snapshots: Snapshots) -> ReplicaHost:
        """Creates the host of the replicas. The simulator overrides this method to observe the host."""
        return ReplicaHost(self, snapshots, self._reservations, self._touch)

    def _open_cluster(self) -> None:
        """Creates the components that talk to other nodes and gateways, and those that do background work."""
        self.inbox = PeerInbox(self, self._touch)
        self.relayer = Relayer(self.links, self.members, self.registry)
        self.use_reports = UseReports(self.links, self.members, self.local, self.registry)
        self.count_sender = CountSender(self.links, self.fanout)
        self.count_watcher = CountWatcher(self.links, self.members, self.registry)
        self.held_scripts = HeldScripts(self.registry, self._ask)
        self.feeds = Feeds(self, self._reservations, self._touch)
        self.idle_streams = IdleStreams(self.shards, self.pusher)
        self.maintenance = Maintenance(
            self.settings,
            self.shards,
            self.links,
            self.timers,
            self.clocks,
            self.disk,
            self.latencies,
            self._successors,
            self._ask,
            self.unready,
            self.registry.counters,
            self.registry.request_budget,
            self.feeds.liveness.origins,
        )
        self._tenants = TenantKeeper(self.shards, self.maintenance.agreement, self.pusher.added)
        self.membership = MembershipKeeper(
            self.settings, self.shards, self, self.maintenance, self.clocks, self.count_watcher, self.unready
        )
        self.fitness = Fitness(self)

    def _open_journal(self) -> None:
        """Starts the journal for `riverbus explain` at the current end of each shard's log."""
        ends = {shard.number: self.log.last_index(shard.number) for shard in self.shards}
        self.registry.journal.open(self.settings.journal_bytes, ends)
        self.registry.reports.add("explain", Explain(self.registry, self.shards, self.clocks, self.log).report)

    # --- inputs -----------------------------------------------------------------------------------------------------

    def begin_turn(self, now: float, wall_ms: int, wall_micros: int = 0) -> None:
        timers = self.timers
        has_gap = now - timers.now > limits.CLOCK_GAP_S
        moved_ms = wall_ms - timers.wall_ms - (now - timers.now) * 1000
        timers.now, timers.wall_ms = now, wall_ms
        if not -limits.CLOCK_STEP_MS <= moved_ms <= limits.CLOCK_STEP_MS:
            self.clocks.on_set()
        timers.wall_micros = wall_micros
        self.registry.set_time(now)
        if has_gap:
            self.clocks.on_gap()
        if now >= self.registry.access_lease.check_at:
            self.registry.access_lease.check()

    def on_tick(self) -> None:
        """Does the periodic work of all components. Call it every TICK_S, but only once after a stall."""
        now = self.timers.now
        flushed, completed = self.batches.flushed, self.batches.completed
        self.turns.on_tick(flushed, completed)
        self.held_scripts.on_tick()
        self.clocks.on_tick()
        slowdown = self.turns.raft_clock.slowdown
        self.disk.on_tick(now, flushed, completed, self.log.stalled(), slowdown, self.latencies.flush_s)
        self.latencies.on_tick(now, self.disk.flush_s)
        self.fitness.on_tick()
        self.registry.listeners.are_unwanted = self.fitness.sends_away
        is_well = self.membership.regrouping.is_caught_up and not self.disk.is_hanging
        self.maintenance.on_tick(is_well, self.membership.level_gate.is_open, self.fitness.sends_away)
        self._full_leader.on_tick()
        if self.forwarded_writes.paused:
            self.forwarded_writes.resume()
        self.idle_streams.on_tick(now)
        self._tenants.on_tick(now)
        self.membership.on_tick(now, flushed, completed)
        self.host.on_tick()
        self.registry.poll()
        self.count_watcher.poll()
        self._follow_doubts()
        self.use_reports.on_tick(now)
        for evictor in self.evictors:
            if evictor.is_on:
                evictor.on_tick()
        self.feeds.on_tick()
        self._touch()

    def on_log(self) -> None:
        """Tells Raft which log batches are now on disk, and applies the entries that this commits.

        Call it when the log's file descriptor is readable. Raises LogError if the disk has failed.
        """
        if not self.batches.poll():
            return
        for number, index in self.replicas.groups.persisted(self.batches.completed):
            self.registry.journal.on_disk(number, index)
            self.shards[number].read_indexes.stored_index = index
        if self.members.peers:
            self.replicas.send_persisted()
        self.replicas.advance()
        self._touch()

    def change_members(self, edit: Edit, changed: Changed) -> None:
        self.membership.change(edit, changed)

    def configure(self, rules: Rules, stated: Mapping[str, str], capacity: Capacity | None = None) -> None:
        """Applies a reloaded configuration. New channel rules take effect once a majority of nodes is configured so."""
        self.settings = replace(self.settings, rules=rules, stated=stated)
        self.maintenance.agreement.restate(self.settings, capacity)
        self.maintenance.on_agreement()
        self._follow_doubts()

    def set_lease_reads(self, is_on: bool) -> None:
        """Applies the setting `node.lease_reads`. Lease promises that this node has already made remain in force."""
        for shard in self.shards:
            shard.read_indexes.uses_leases = is_on

    def set_eviction(self, eviction: Eviction) -> None:
        """Applies the `eviction` section of the configuration."""
        self.registry.settings.configured_eviction = eviction
        self._configure_evictors()

    def _follow_doubts(self) -> None:
        """Suspends eviction while any member suspects that its eviction settings are mistaken, and resumes it later."""
        is_in_doubt = self.maintenance.agreement.is_stated(EVICTION_IN_DOUBT)
        if is_in_doubt != self.registry.settings.is_eviction_in_doubt:
            self.registry.settings.is_eviction_in_doubt = is_in_doubt
            self._configure_evictors()

    def _configure_evictors(self) -> None:
        for evictor in self.evictors:
            evictor.configure(self.registry.settings.eviction)

    # --- the end of a turn --------------------------------------------------------------------------------------------

    def do_work(self) -> None:
        """Runs the five steps listed in the module docstring, once for all inputs of the turn."""
        in_memory = self.host.in_memory
        self._resume_work()
        if self._dirty or self._reservations.is_active:
            self._propose()
        if self.members.peers or in_memory.active:
            self._send_to_peers()
        if not (in_memory.active and in_memory.delays_flush()):
            self.batches.flush()
        self._deliver()

    def _resume_work(self) -> None:
        """Advances work that spans turns: a drain, cache flushes, unapplied entries, and a format version upgrade."""
        membership = self.membership
        cache = self.maintenance.history.cache
        if membership.drain.has_begun:
            membership.drain.on_turn()
        if cache.has_turn:
            cache.on_turn()
        if self.host.waiting:
            self.host.apply_waiting()
        if not membership.level_gate.is_open:
            membership.level_gate.on_turn(self.timers.now)

    def _propose(self) -> None:
        """Forwards or proposes the queued writes, including those that were waiting for a script to release
        their keys.
        """
        if self._reservations.is_active:
            self._reservations.end_turn()
        if self._dirty:
            self.turns.end()

    def _send_to_peers(self) -> None:
        """Flushes the links to the peers, including the acknowledgements that need not wait for the disk."""
        if self.host.in_memory.active:
            self.links.flush()  # send first, because followers deliver such an entry as soon as they receive it
            self.host.in_memory.acknowledge()
        if self.members.peers:
            self.links.flush()

    def _deliver(self) -> None:
        """Passes the applied results to sessions and gateways, and prepares the replicas for the next entries."""
        host = self.host
        for replica in host.cold:
            replica.prefetcher.look_ahead()  # start disk reads now, so that they overlap with the sessions' work
        if self.relayer.unsent:
            self.relayer.flush()
        if full := self.view.full_shards:
            full.difference_update([n for n in full if not self.shards[n].route.is_full])

        self.registry.end_turn()
        if self.replicas.resting:
            self.replicas.end_rests()
        if self.feeds.is_on:
            self._has_feeds = True
            self.feeds.end_turn()

        if self.fanout.changed:
            self.count_sender.end_turn(self.timers)  # links are written first, so counts precede confirmations
        if self.relayer.unsent:
            self.relayer.flush()  # ephemeral publishes from commands that `end_turn` has just resumed
        if host.work or host.waiting:
            host.renew_room()

    def _write_feeds(self) -> None:
        self.feeds.flush()

    # --- calls from the sessions (Backend) ----------------------------------------------------------------------------

    def _submit_ephemeral(self, write: Write) -> None:
        self.relayer.publish(write)
        self._touch()

    def await_read_index(
        self, numbers: Iterable[int], done: Done, is_strict: bool = False, is_covered: bool = False
    ) -> None:
        """Waits for a read index in each of the given shards, and then calls `done` once (see `Barriers`).

        `done` receives None when this node has caught up in all the shards, or else the first error.
        """
        shards = set(numbers)
        one_done = done if len(shards) == 1 else last_of(len(shards), done)
        for number in shards:
            shard = self.shards[number]
            shard.barriers.add(one_done, self.timers.now, is_strict, is_covered)
            if number not in self._dirty:
                self.mark(number)
            elif is_covered or shard.read_indexes.uses_leases:
                self._touch()  # the shard may be waiting for a group commit, but a read without messages need not wait

    def await_start_point(self, shard: int, done: Done) -> None:
        own = self.shards[shard]
        self.await_read_index((shard,), own.or_at_next_entry(own.route.or_at_next_batch(done)))

    def note_arrival(self) -> AwaitReadIndex:
        return partial(self._await_read_index_after, [shard.route.last_seq for shard in self.shards])

    def _await_read_index_after(self, last_seqs: list[int], numbers: Iterable[int], done: Done) -> None:
        """Waits for a read index, for a read that arrived before this node made any batch after `last_seqs`."""
        shards = set(numbers)
        if all(self.shards[number].route.applied_seq > last_seqs[number] for number in shards):
            self.await_read_index(shards, done, is_covered=True)
        else:
            self.await_read_index(shards, done)

    def await_strict_read_index(self, numbers: Iterable[int], done: Done) -> None:
        self.await_read_index(numbers, done, is_strict=True)

    def topology(self) -> Topology:
        sends_away = self.registry.listeners.are_unwanted
        return self.membership.addresses.now(self._contact, sends_away, is_cut_off=not self.turns.has_majority)

    def peer_nodes(self) -> Sequence[int]:
        return self.members.peers

    def _is_quorum(self, nodes: Collection[int]) -> bool:
        electorate = self.shards[USERS_SHARD].replica.electorate
        return bool(electorate.peers) and electorate.is_majority(nodes)

    def ask_peers(self, question: bytes, done: Callable[[list[bytes]], None], enough: int | None = None) -> None:
        """Sends a question to all peers, or only to the connected voters if there are at least `enough` of them."""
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
        """Returns the reasons why this node cannot accept writes now, or an empty list if it can."""
        return health.why_unready(self)

    def is_unfit(self) -> bool:
        return self.fitness.is_unfit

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
