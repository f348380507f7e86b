"""One shard on one node: its Raft replica, together with the components that support the replica.

Channels and keys are divided among shards, and each shard is an independent Raft group. `Shard` bundles the components
of one group. A publish uses two of them: `route` carries the write to the leader, and `replica` proposes and applies
the entry. The other components handle reads, elections, snapshots and durability `memory`.

`open_shard` restores the state from the newest snapshot. Raft then replays the log after that snapshot as it learns
which entries are committed. A damaged log or snapshot raises an error that names the damaged part, whereas damaged
on-disk history does not prevent a shard from opening.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial

from riverbus import limits
from riverbus._native import ENTRY_NORMAL, HistoryDamaged, Log, LogDamaged, Raft, Volume
from riverbus.core.consensus.barriers import Barriers
from riverbus.core.consensus.batch_numbers import RightsCheck
from riverbus.core.consensus.damage_check import DamageCheck
from riverbus.core.consensus.elections import ElectionTimer
from riverbus.core.consensus.latencies import Latencies
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.memory_acks import EarlyApplier, MemoryAcks, Recovery
from riverbus.core.consensus.milestones import Milestones
from riverbus.core.consensus.prefetch import Prefetcher
from riverbus.core.consensus.reachability import BusyTime
from riverbus.core.consensus.read_indexes import ReadIndexes
from riverbus.core.consensus.read_lease import ReadLease
from riverbus.core.consensus.replica import Host, Replica
from riverbus.core.consensus.route import ReceiverCounter, Route
from riverbus.core.consensus.snapshot_install import SnapshotInstall
from riverbus.core.consensus.snapshot_keeper import Descriptor, SnapshotKeeper, read_descriptor, write_descriptor
from riverbus.core.consensus.vote_promise import VotePromise
from riverbus.core.journal.journal import Journal
from riverbus.core.loop.disk_jobs import Storage
from riverbus.core.loop.timers import Timers
from riverbus.core.model.counters import Counters
from riverbus.core.model.membership import NodeFacts
from riverbus.core.model.request_budget import RequestBudget
from riverbus.core.model.rules import Rules
from riverbus.core.ports.interfaces import Done, Links, Snapshots
from riverbus.core.state.backup import Section
from riverbus.core.state.channels.store import Store
from riverbus.core.state.entries import encode_batch
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.operations import AnyCommand
from riverbus.core.state.quarantine import Failures, note_failure, replay
from riverbus.core.state.restore import DamagedSnapshot, fed_with
from riverbus.messages import BusError

_MSG_SNAPSHOT = 7  # from eraftpb.MessageType
BOOTSTRAP_TERM = 5
BOOTSTRAP_INDEX = 5  # founding replicas start from a fictitious snapshot here, which distinguishes them from joiners


@dataclass(frozen=True, slots=True)
class Settings:
    """The engine's settings: the cluster's layout and the node's limits."""

    members: Members
    shards: int
    rules: Rules
    origin: int  # the boot ID: 64 random bits, chosen at each start, that identify this process's batches in the log
    seed: int  # seeds the randomized election timeouts
    snapshot_log_bytes: int = limits.LOG_TRAILING_BYTES  # per shard
    snapshot_log_s: float = limits.LOG_TRAILING_S
    is_joining: bool = False  # some shards must first receive their state from their leaders
    stated: Mapping[str, str] = field(default_factory=dict)  # see Statement.settings in config_agreement.py
    facts: NodeFacts = field(default_factory=NodeFacts)  # describes this node
    started_ms: int = 0
    journal_bytes: int = limits.JOURNAL_BYTES_DEFAULT
    storage: Storage = field(default_factory=Storage)
    # The clock for read leases. It must return a fresh reading in seconds, and include time during which the process or
    # the machine was suspended. None selects the turn's time, which is safe only if all nodes share that clock.
    lease_clock: Callable[[], float] | None = None

    @property
    def node(self) -> int:
        return self.members.node


@dataclass(slots=True, eq=False)
class Shard:
    number: int
    replica: Replica
    route: Route
    barriers: Barriers
    read_indexes: ReadIndexes
    lease: ReadLease
    promise: VotePromise
    election: ElectionTimer
    keeper: SnapshotKeeper
    install: SnapshotInstall
    memory_acks: MemoryAcks
    early: EarlyApplier
    recovery: Recovery
    screen: DamageCheck
    origin: int
    mark: Callable[[], None]  # records that this shard has work for the end of the turn
    busy_time: BusyTime = field(default_factory=BusyTime)
    later_entries: Milestones = field(default_factory=Milestones)  # valid while this node leads in one term
    large_ticks: int = 0  # the shard counts as busy with large entries for this many more ticks

    @property
    def store(self) -> Store:
        return self.replica.machine.keyspace.store

    @property
    def is_current(self) -> bool:
        """True if this node's replica has applied all entries of earlier terms."""
        return self.replica.has_committed_in_term and not self.install.is_behind

    @property
    def is_in_charge(self) -> bool:
        """True if this node leads the shard and has committed in its term, so that its state is safe to act on."""
        return self.replica.is_leader and self.replica.has_committed_in_term

    def or_at_next_entry(self, done: Done) -> Done:
        """Returns a callback for a read index that calls `done`, unless an entry proposed after this call has done so.

        Such an entry proves by its commit that this leader had no successor. It calls `done` before its messages are
        delivered. A follower cannot tell when an entry was proposed, but receives its read index before later entries.
        """
        if not self.replica.is_leader:
            return done
        _, _, _, last_index, _ = self.replica.raft.hard_state()
        return self.later_entries.or_after(last_index, done)

    def propose(self, command: AnyCommand) -> None:
        """Submits one of the leader's own bookkeeping commands to the log.

        The batch has the sequence number 0, which no route uses, so nothing waits for its outcome.
        """
        self.replica.submit(None, 0, encode_batch(self.origin, 0, [command]))
        self.mark()

    def on_rare_raft(self, peer: int, data: bytes) -> bool:
        """Handles a Raft message about a snapshot or an election. Returns True if it left work for the end of
        the turn.
        """
        kind = Raft.peek(data)[0]
        if kind == _MSG_SNAPSHOT:
            self.install.on_raft_snapshot(peer, data)
        elif self.recovery.admits(kind):
            self.promise.when_free(peer, partial(self.replica.raft.step, data, peer))
        return kind == _MSG_SNAPSHOT

    def campaign(self) -> None:
        """Starts an election without waiting for the timeout, as soon as no lease promise (vote_promise.py)
        forbids it.
        """
        self.promise.when_free(self.replica.node, self.replica.raft.campaign)
        self.replica.advance()

    def on_peer_down(self, peer: int) -> None:
        """Handles a lost link. If the peer was the leader, the election countdown starts when the lease promise
        ends.
        """
        has_lost_leader = peer == self.replica.leader
        if has_lost_leader:
            self.election.on_leader_lost()
        self.replica.on_peer_down(peer)
        self.memory_acks.on_link(peer)
        if has_lost_leader and self.promise.is_running and not self.recovery.is_under_way:
            self.promise.when_free(self.replica.node, self.election.count_down)

    def before_tick(self) -> bool:
        """Advances the recovery of lost entries, or else the election countdown. Returns True if Raft must skip the
        tick.

        A node that is recovering never starts an election.
        """
        if self.recovery.is_under_way:
            self.recovery.on_tick(self.election.vote_ticks)
            return True
        if self.election.skips_tick():
            return True
        if self.election.campaigns_in:
            self.promise.when_free(self.replica.node, self.election.count_down)
            return True
        return False

    def on_tick(
        self, now: float, too_old: float, fault: BusError | None, flushed: int, completed: int, may_begin: bool
    ) -> None:
        """Fails the shard's timed-out writes and reads, and advances its snapshots.

        See `Route.on_tick` for `too_old` and `fault`, and `SnapshotKeeper.on_tick` for the other arguments.
        """
        self.replica.after_tick()
        is_applying = self.replica.prefetcher.is_advancing or self.replica.is_resting
        has_long_writes = fault is None and (self.large_ticks > 0 or self.route.is_cutting)
        if is_applying or has_long_writes:
            self.busy_time.on_busy(now)
        self.large_ticks = max(0, self.large_ticks - 1)
        too_old -= self.busy_time.extension_s(now, too_old)
        self.route.on_tick(now, too_old, fault)
        self.barriers.on_tick(now, too_old, fault)
        self.keeper.on_tick(now, flushed, completed, may_begin)
        self.install.on_tick()

    @property
    def has_turn(self) -> bool:
        """True if the shard has work for the end of the turn."""
        is_busy = self.keeper.is_busy or self.install.has_work
        return is_busy or self.route.is_waiting or self.replica.has_submitted

    @property
    def is_awaited(self) -> bool:
        """True if the shard has work for the next tick."""
        has_snapshot = self.keeper.is_wanted or self.install.is_under_way
        counts_ticks = self.replica.needs_ticks or self.recovery.is_under_way or self.replica.prefetcher.is_stepping
        is_electing = not self.replica.leader or not self.replica.has_committed_in_term
        return (
            has_snapshot
            or counts_ticks
            or is_electing
            or bool(self.route.pending_bytes or self.large_ticks)
            or self.barriers.is_waiting
        )

    def end_turn_in_memory(self) -> bool:
        """Acknowledges entries with durability `memory`, and applies those that a quorum holds, before the log flush.

        A recovering node only checks whether it has caught up. Returns True if the next turn also has work.
        """
        if self.recovery.is_under_way:
            self.recovery.on_turn()
        else:
            self.early.on_turn(self.memory_acks.on_turn())
        return self.memory_acks.has_turn

    @property
    def section(self) -> Section:
        """The section header that describes the shard's newest snapshot in a backup."""
        last = self.keeper.last
        assert last is not None, "a snapshot must have been taken"
        return Section(self.number, last.index, last.term, self.replica.machine.level)

    def invariants(self) -> None:
        """Runs the checks that are cheap enough for every turn. `replica.machine.invariants` checks the whole state."""
        self.replica.invariants()
        self.route.invariants()


def bootstrap(settings: Settings, log: Log) -> None:
    """Bootstraps the Raft group of each shard in a new log, unless the node is joining. The caller must flush
    the log.
    """
    for number in range(settings.shards):
        if not settings.is_joining and not Raft.is_bootstrapped(log, number):
            Raft.bootstrap(log, number, list(settings.members.voters))


def begin_group(log: Log, section: Section, node: int) -> None:
    """Bootstraps a shard of a new single-node cluster from a snapshot that is already on the node's disk."""
    term = section.term or BOOTSTRAP_TERM
    conf_state = Raft.bootstrap(log, section.shard, [node], index=section.index, term=term)
    write_descriptor(log, section.shard, Descriptor(section.index, term, conf_state))


def _restored(shard: int, log: Log, snapshots: Snapshots, volume: Volume) -> StateMachine:
    """Returns the state in the newest snapshot, or the empty state with which a founding or joining node begins."""
    descriptor = read_descriptor(log, shard)
    if descriptor is None:
        return StateMachine(Rules(), BOOTSTRAP_INDEX if Raft.is_bootstrapped(log, shard) else 0, volume)
    try:
        restore = fed_with(snapshots.read(shard, descriptor.index), volume)
        if restore.archive is not None:
            restore.archive.open_remains()
        return restore.finish()
    except (OSError, ValueError, DamagedSnapshot) as error:
        raise LogDamaged(f"snapshot {descriptor.index} of shard {shard} cannot be read: {error}") from error


def _state_at(
    shard: int, log: Log, snapshots: Snapshots, volume: Volume, failures: Failures, index: int
) -> StateMachine:
    """Rebuilds the state as of the committed entry `index`, from the newest snapshot and the log.

    The entry must not be older than that snapshot. If replay meets damaged history, the returned state may have the
    damaged part quarantined (state/quarantine.py).
    """
    machine = _restored(shard, log, snapshots, volume)
    while (each := machine.applied_index + 1) <= index:
        _, kind, data = log.entry(shard, each)
        try:
            replay(machine, each, data if kind == ENTRY_NORMAL else b"", failures)
        except HistoryDamaged as error:
            if not note_failure(failures, machine, each, error):
                raise
            while machine.release_some():
                pass
            machine = _restored(shard, log, snapshots, volume)
    return machine


def _open_raft(number: int, settings: Settings, log: Log, applied_index: int) -> Raft:
    return Raft(
        log,
        number,
        settings.node,
        seed=settings.seed,
        applied=applied_index,
        election_ticks=limits.ELECTION_TICKS,
        heartbeat_ticks=limits.HEARTBEAT_TICKS,
        max_size_per_msg=limits.RAFT_MESSAGE_BYTES_MAX,
        max_inflight_msgs=limits.RAFT_INFLIGHT_MESSAGES_MAX,
        max_uncommitted_size=limits.RAFT_UNCOMMITTED_BYTES_MAX,
        max_committed_size_per_ready=limits.RAFT_COMMITTED_BYTES_PER_READY,
    )


def open_shard(
    number: int,
    settings: Settings,
    log: Log,
    links: Links,
    snapshots: Snapshots,
    host: Host,
    timers: Timers,
    audience: ReceiverCounter,
    counters: Counters,
    journal: Journal,
    rights: RightsCheck,
    request_budget: RequestBudget,
    latencies: Latencies,
) -> Shard:
    """Restores a shard from its newest snapshot, and builds its replica and the supporting components."""

    def mark() -> None:
        host.mark(number)

    machine = _restored(number, log, snapshots, volume := settings.storage.volume)
    raft = _open_raft(number, settings, log, machine.applied_index)
    prefetch = partial(settings.storage.run, lane="apply", done=lambda: host.apply_later(number))
    failures: Failures = {}
    replica: Replica = Replica(
        number,
        settings.node,
        raft,
        machine,
        links,
        host,
        lambda index: install.take_restored(index),
        partial(_state_at, number, log, snapshots, volume, failures),
        partial(Prefetcher, number, log, prefetch, lambda: replica.is_alone, failures),
    )
    install = SnapshotInstall(replica, log, snapshots, volume, links.send, failures.clear)
    flush = partial(settings.storage.run, lane="flush", done=mark)
    trailing = settings.snapshot_log_bytes, settings.snapshot_log_s
    keeper = SnapshotKeeper(replica, log, snapshots, *trailing, flush, links.is_up, install)
    route = Route(settings.origin, settings.shards, counters, journal, rights, request_budget, replica, audience)
    early = EarlyApplier(replica, log)
    memory_acks = MemoryAcks(replica, route, log, links, host.batches)
    recovery = Recovery(replica, log, links, memory_acks.is_marked)
    memory_acks.on_rules()
    screen = DamageCheck(replica, partial(settings.storage.run, lane="apply", done=mark))
    clock = settings.lease_clock or (lambda: timers.now)
    lease = ReadLease(replica, links, clock)
    promise = VotePromise(replica, links, timers, clock)
    election = ElectionTimer(replica, latencies, host.batches, lambda: timers.now, settings.seed)
    indexes = ReadIndexes(replica, lease, memory_acks, links, counters, settings.origin)
    return Shard(
        number,
        replica,
        route,
        indexes.barriers,
        indexes,
        lease,
        promise,
        election,
        keeper,
        install,
        memory_acks,
        early,
        recovery,
        screen,
        settings.origin,
        mark,
    )
