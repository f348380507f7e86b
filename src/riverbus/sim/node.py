"""A simulated machine that runs the production engine with a simulated disk, network and clock.

The node's process (process.py) can crash, pause, and restart from the contents of its disk. If the node finds damaged
data, it stops and stays down. The engine is created only after the cluster has been founded (disk.py).
"""

from __future__ import annotations

import math
from collections.abc import Callable
from copy import copy
from functools import partial
from random import Random

import msgspec

from riverbus import limits
from riverbus._native import HistoryDamaged, LogError, RaftError
from riverbus.commands import LevelSet
from riverbus.core.consensus.members import Electorate, Members
from riverbus.core.consensus.reachability import BusyTime
from riverbus.core.consensus.replica import Replica
from riverbus.core.consensus.reservations import Reservations
from riverbus.core.consensus.shard import Settings
from riverbus.core.engine import Engine
from riverbus.core.gateway.gateway import Gateway
from riverbus.core.model.eviction import Eviction
from riverbus.core.model.levels import LEVEL, OURS
from riverbus.core.model.membership import NodeFacts
from riverbus.core.model.rules import Rules
from riverbus.core.ports.interfaces import Snapshots
from riverbus.core.ports.results import AppliedEntry
from riverbus.core.sessions.lua import Codec, LuaInterpreter
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.operations import CODES, refusal_at
from riverbus.core.turn.host import ReplicaHost
from riverbus.limits import COMMIT_WAIT_S, TICK_S
from riverbus.messages.peer import (
    PeerMessage,
)
from riverbus.messages.pusher import App
from riverbus.sim.checkers import Violation
from riverbus.sim.clients import RESP2, RESP3
from riverbus.sim.clock import EPOCH_MS, delays_of
from riverbus.sim.disk import Disk, founders
from riverbus.sim.eviction_checker import EvictionChecker
from riverbus.sim.history_checker import HistoryChecker, inspected
from riverbus.sim.network import Network, SimLinks
from riverbus.sim.observer import LogState, Observer
from riverbus.sim.ports import OpenAccess, SimSnapshots, SimStorage
from riverbus.sim.process import SimProcess
from riverbus.sim.scripts import Paced
from riverbus.sim.swarm import CACHE_DATABASE, CACHE_PREFIX, Swarm
from riverbus.wire.redis.encoders import ENCODERS
from riverbus.wire.redis.protocol import parse_forwarded
from riverbus.wire.redis.table import SCRIPT_PARSERS, command_to_check

_TURNS_PER_WALK = 1500  # the state machine checks all of itself that often: it costs what is retained


CLUSTER_ID = "simulated"
REMOVED, REPLACED = "removed", "replaced"  # an operator does this (operator.py)
_read_app = msgspec.json.Decoder(App).decode  # apps.py stores an app as it is


class SimNode(SimProcess):
    def __init__(
        self, number: int, swarm: Swarm, network: Network, observer: Observer, rules: Rules, random: Random
    ) -> None:
        clock = network.clock
        self.disk = Disk(number, random)
        boots = copy(random)  # apart: what a story or a seed has drawn since it was written stays the same
        self._storages = Random(copy(random).getrandbits(64))  # likewise
        self._scripts = Random(copy(random).getrandbits(32))  # likewise
        self._leases = Random(copy(random).getrandbits(48))  # likewise
        super().__init__(number, clock, boots, swarm.turn_s, TICK_S * random.uniform(1 - swarm.drift, 1 + swarm.drift))
        self.network = network
        self.has_history = bool(swarm.stored_bytes)  # on its disk
        self.random = random
        self.pick_delay = delays_of(random, swarm.is_steady)
        self.is_stopping = False
        self.levels = self.runs = OURS  # the levels of the installed release, and of the one that runs
        self.wall_offset_ms = 0
        self.engine: ObservedEngine | None = None
        self._swarm = swarm
        self._rules = rules
        self.busy_ticks: list[float] = []  # when a tick found a shard at work on a long entry
        self.midway_turns: list[float] = []  # the times of the turns that ended within a long entry
        self._observer = observer
        self.clock_rate = random.uniform(1 - swarm.drift, 1 + swarm.drift)
        self._is_syncing = False

    @property
    def is_former(self) -> bool:
        """True if the node was a member of the cluster, and never will be again."""
        return self.lost_because in (REMOVED, REPLACED)

    @property
    def core(self) -> ObservedEngine | None:
        return self.engine

    @property
    def may_be_unreadable(self) -> bool:
        return bool(self.disk.rotten)

    @property
    def is_serving(self) -> bool:
        return self.engine is not None and not self.is_paused

    @property
    def takes_clients(self) -> bool:
        has_level = self.engine is not None and self.engine.membership.level_gate.is_open
        return has_level and self.is_serving and not self.is_stopping and not self.is_removed

    @property
    def is_removed(self) -> bool:
        """True if the node knows that it is no member any more. It then sends its clients away."""
        return self.engine is not None and self.engine.membership.regrouping.is_removed

    @property
    def is_draining(self) -> bool:
        """True if the node was asked to stop. It may still serve."""
        return self.engine is not None and self.engine.membership.drain.is_asked

    def configure(self, rules: Rules) -> None:
        """Changes the node's configured channel rules. A running node reloads them."""
        self._rules = rules
        if self.engine is not None:
            self.while_running(lambda: self.input().configure(rules, {}))

    # --- start and end ------------------------------------------------------------------------------------------------

    def start(self) -> None:
        self._begin_boot()
        self.runs = self.levels
        self._is_syncing = False
        if self._swarm.nodes == 1 and self.boot == 1 and not self.disk.identity.is_founded:
            self.disk.identity.found([])
        self.maybe_open()

    def maybe_open(self) -> None:
        """Start the engine if the cluster is founded. A node that finds damaged data stops instead."""
        if self.engine is not None or not self.is_alive or not self.disk.identity.is_founded:
            return
        swarm, observer = self._swarm, self._observer
        flush_s = swarm.flush_s * self._storages.uniform(0.3, 1.0) if swarm.stored_bytes else math.inf
        settings = Settings(
            members=Members(self.id, self.disk.membership or founders(self.disk.identity)),
            is_joining=not self.disk.is_caught_up,
            shards=swarm.shards,
            rules=self._rules,
            origin=self.random.getrandbits(64),
            seed=self.random.getrandbits(64),
            snapshot_log_bytes=swarm.snapshot_log_bytes,
            snapshot_log_s=min(swarm.snapshot_log_s, flush_s),
            storage=SimStorage(self, swarm, self._storages),
            facts=NodeFacts("sim:1", levels=self.runs),
            lease_clock=self.uptime_s,
        )
        delay = self.random.uniform(0.0, self._tick_s)
        try:
            engine = ObservedEngine(self, settings, observer)
        except (HistoryDamaged, LogError, RaftError) as error:
            self._on_fault(error)
            return
        for shard in engine.shards:
            shard.busy_time = ObservedBusyTime(self)
            batch = self.disk.durable_batch
            self._observer.on_recovered(self.id, shard.number, batch, log_state(shard.replica, batch))
        self._observer.members.on_started(self.id, self.disk.identity.incarnation)
        registry, codec = engine.registry, Codec(SCRIPT_PARSERS, command_to_check, ENCODERS)
        lua = LuaInterpreter(registry.queue, codec, self.id)
        registry.interpreter = Paced(lua, self._defer_script, self._scripts, swarm.delayed_scripts)
        registry.scripting.encoders = ENCODERS
        engine.deadline.wait_s = swarm.wait_s
        engine.set_lease_reads(self._leases.random() < swarm.lease_share)
        engine.set_eviction(Eviction(swarm.eviction, (CACHE_DATABASE,), (CACHE_PREFIX + b"*",)))
        if swarm.gateways:
            engine.feeds.start(parse_forwarded, (RESP2, RESP3), CLUSTER_ID, limits.FEED_KEEP_S)
        engine.pusher.added.read = _read_app
        engine.pusher.configure(())
        self.engine = engine
        if not engine.members.peers:
            self.while_running(self._campaign)
        self._tick(self.boot, delay)

    def _defer_script(self, delay_s: float, step: Callable[[], None]) -> None:
        self.after(delay_s, partial(self.on_client_bytes, step))

    def drops_draft(self) -> bool:
        """Draws whether a leader forgets its draft, which it may always do."""
        return self._scripts.random() < self._swarm.dropped_drafts

    def _campaign(self) -> None:
        for shard in self.input().shards:
            shard.campaign()

    def crash(self) -> None:
        """The machine loses power. The log keeps what was synced, and perhaps some of the rest."""
        self._end()
        self.disk.power_loss(self.random.getrandbits(64))

    def leave(self, on_done: Callable[[], None]) -> None:
        """SIGTERM: the node hands over its shards. Then it may `stop` (runtime/node.py)."""
        self.while_running(lambda: self.input().membership.drain.begin(self.monotonic_s(), on_done))

    def stop(self) -> None:
        """Begins to stop the node. Clients' connections close first, while the node still applies and delivers."""
        self.is_stopping = True
        self._send_away()

    def retire(self) -> None:
        """Sends a removed node's clients away, and reports when they are gone, as runtime/node.py does."""
        self._send_away()
        if not self.connections:
            self.input().maintenance.on_leave()

    def _send_away(self) -> None:
        for connection in self.connections:
            connection.shut()

    def finish_stop(self) -> None:
        """Ends the process if it was asked to stop. The disk is synced first, unless it is stuck or the node paused."""
        if self.is_stopping or self.is_draining:
            if not self.is_paused and not self.disk.is_stuck:
                self.disk.sync()
            self.crash()

    def _end(self) -> None:
        self.is_stopping = False
        self.free()
        self._end_boot()

    def free(self) -> None:
        """Free the memory of the ended process. Channels are in cycles that Python does not collect here."""
        engine, self.engine = self.engine, None
        if engine is not None:
            for shard in engine.shards:
                while shard.replica.machine.release_some():
                    pass

    def _on_fault(self, error: Exception) -> None:
        """Ends the node for good after an error of its engine. Raises the error again unless the disk is damaged."""
        if not self.disk.is_damaged:
            raise error
        self.lost_because = f"{type(error).__name__}: {error}"
        self._observer.trace.add((self.id, self.lost_because))
        self._end()

    def give_up_if_rotten(self) -> None:
        """An operator stops a node with a damaged tree for good. Until then, its readers may get errors."""
        if self.lost_because is None and self.disk.rotten.intersection(self.disk.trees.ids()):
            self.lost_because = "a damaged tree"
            self.kill()

    def wipe(self) -> None:
        """Replace the data directory by an empty one. The node is down."""
        assert not self.is_alive
        self.disk = Disk(self.id, self.random)
        self.lost_because = "wiped"
        self._observer.on_wiped(self.id)

    # --- the loop ---------------------------------------------------------------------------------------------------

    def input(self) -> ObservedEngine:
        super().input()
        assert self.engine is not None
        return self.engine

    def uptime_s(self) -> float:
        """Returns the time for leases. It drifts like the wall clock, never jumps, and runs on during a pause."""
        return (self.clock.now - self._booted_at) * self.clock_rate

    def _wall_ms(self) -> int:
        offset_ms = self.wall_offset_ms + self.clock.corrected_ms - self._swarm.behind_ms
        return EPOCH_MS + int(self.clock.now * 1000 * self.clock_rate) + offset_ms

    def _start_io(self) -> None:
        assert self.engine is not None
        if self.engine.batches.flushed > self.engine.batches.completed and not self._is_syncing:
            self._sync()

    def _after_turn(self, next_at: float | None) -> None:
        assert self.engine is not None
        waiting = self.engine.turns.dirty
        is_woken = self.has_turn or (next_at is not None and next_at <= self.monotonic_s() + COMMIT_WAIT_S)
        if waiting and not is_woken and not all(map(self.engine.is_draft_held_up, waiting)):
            self._observer.on_wait_without_timer(self.id)

    def _check(self, core: Engine | Gateway) -> None:
        super()._check(core)
        if self.turns % _TURNS_PER_WALK == 0:
            self.walk()

    def walk(self) -> None:
        """Check everything that the state machines can check of themselves."""
        if self.engine is not None:
            with inspected([self]):
                for shard in self.engine.shards:
                    shard.replica.machine.invariants()

    def _on_tick(self) -> None:
        engine = self.input()
        if (membership := engine.members.membership).version:
            self.disk.membership = membership
        if not engine.membership.regrouping.is_caught_up and engine.membership.regrouping.has_all_shards:
            self.disk.is_caught_up = True
            engine.membership.regrouping.is_caught_up = True
        engine.disk.on_poll("the log's disk is full" if self.disk.is_full else "")
        engine.on_tick()
        if engine.checker is not None:
            engine.checker.on_tick(engine)

    def _sync(self) -> None:
        """The writer thread of the log: one flush at a time, in order."""
        self._is_syncing = True
        boot = self.boot

        def finish() -> None:
            if self.boot != boot or self.engine is None:
                return
            if self.disk.is_stuck:
                self.clock.after(0.05, finish)
                return
            if self.disk.is_failing:
                self.disk.is_failing = False
                self.crash()
                return
            self.disk.sync()
            self._is_syncing = False
            self.while_running(lambda: self.input().on_log())

        self.disk.is_in_slow_sync = self.disk.is_slow
        low, high = self.disk.sync_s
        self.clock.after(self.pick_delay(low, high), finish)

    # --- calls from the network ---------------------------------------------------------------------------------------

    def on_messages(self, peer: int, messages: list[PeerMessage]) -> None:
        if self.engine is None:
            return
        self.while_running(lambda: self.input().inbox.on_messages(peer, messages))

    def on_peer_up(self, peer: int) -> None:
        self.while_running(lambda: self.input().inbox.on_peer_up(peer))

    def on_peer_down(self, peer: int) -> None:
        if self.engine is not None:
            self.while_running(lambda: self.input().inbox.on_peer_down(peer))


class ObservedBusyTime(BusyTime):
    """Notes a node's busy ticks by the world's clock, for wait_checker.py."""

    def __init__(self, node: SimNode) -> None:
        super().__init__()
        self._node = node

    def on_busy(self, now: float) -> None:
        self._node.busy_ticks.append(self._node.clock.now)
        super().on_busy(now)


class ObservedEngine(Engine):
    """The production engine, which also reports what it does to the observer."""

    def __init__(self, node: SimNode, settings: Settings, observer: Observer) -> None:
        self.checker = HistoryChecker(node, observer.reference, observer.violations) if node.has_history else None
        self._observer = observer
        self._drops_draft = node.drops_draft
        self._midway_turns = node.midway_turns
        self._world_clock = node.clock
        self._held: dict[int, int] = {}  # by shard: see MemoryAcks
        links = SimLinks(node.network, node.id)
        super().__init__(settings, node.disk.log, links, SimSnapshots(node), OpenAccess({}), node.touch)
        observer.members.watch(self)
        if observer.time_checker is not None:
            observer.time_checker.watch(self.clocks)

    def _new_host(self, snapshots: Snapshots) -> ReplicaHost:
        return ObservedHost(self, snapshots, self._reservations, self._touch, self._observer, self._drops_draft)

    def is_draft_held_up(self, shard: int) -> bool:
        """True if the shard's scripts wait for an event that will bring a turn: a commit, the disk, or their delay."""
        drafter, replica = self.drafters[shard], self.shards[shard].replica
        is_log_applied = self.log.last_index(shard) == replica.machine.applied_index
        has_begun = drafter._task is not None
        may_be_screened = replica.is_alone and replica.machine.catalog.has_cold
        return drafter.is_busy and (has_begun or may_be_screened or not is_log_applied)

    def do_work(self) -> None:
        before = self.batches.flushed
        Engine.do_work(self)
        if any(shard.replica.machine.paused is not None for shard in self.shards):
            self._midway_turns.append(self._world_clock.now)
        batch = self.batches.flushed
        for shard in self.shards:
            if (acks := shard.memory_acks).is_on:
                self._observer.members.on_logged(self.settings.node, shard.number, self.log.last_index(shard.number))
                if shard.replica.is_leader and acks.held != self._held.get(shard.number):
                    self._held[shard.number] = acks.held
                    halves = shard.replica.electorate.halves
                    self._observer.members.on_held(shard.number, self.settings.node, acks.held, halves)
        if batch > before:
            for shard in self.shards:
                if shard.replica.awaits_batch == batch:
                    self._observer.on_flushed(self.settings.node, shard.number, log_state(shard.replica, batch))


class ObservedHost(ReplicaHost):
    """The production host, which also reports what its replicas do to the observer."""

    def __init__(
        self,
        engine: ObservedEngine,
        snapshots: Snapshots,
        reservations: Reservations,
        touch: Callable[[], None],
        observer: Observer,
        drops_draft: Callable[[], bool],
    ) -> None:
        self._node = engine.settings.node
        self._volume = engine.settings.storage.volume
        self._checker = engine.checker
        self._blocking_reads = 0  # before the entry that is being applied
        self._observer = observer
        self._drops_draft = drops_draft
        self._level = engine.settings.facts.levels.high  # the highest that its release knows
        self._groups: dict[int, Electorate] = {}  # by shard: the group after the last applied entry
        self._evictions: dict[tuple[int, int], EvictionChecker] = {}  # by shard and term
        super().__init__(engine, snapshots, reservations, touch)

    def may_apply(self, shard: int) -> bool:
        """True if the shard may apply its next entry.

        A replica asks right before each entry, so this also notes the count of blocking reads, and may drop a draft.
        """
        self._blocking_reads = self._volume.blocking_reads
        keyspace = self.shards[shard].replica.machine.keyspace
        if keyspace.install_draft is not None and self._drops_draft():
            keyspace.install_draft = None
        return ReplicaHost.may_apply(self, shard)

    def on_applied(self, replica: Replica, index: int, applied: AppliedEntry) -> None:
        if self._checker is not None and self._volume.blocking_reads > self._blocking_reads:
            self._checker.on_blocked(replica, index, applied)
        if replica.machine.store.gate.refused:
            replica.machine.store.gate.refused = 0
            self._observer.on_unwaited(self._node, f"entry {index} of shard {replica.shard}")
        scratch = replica.machine.keyspace.entry
        if scratch.index == index and scratch.has_effects:
            self._observer.drafts.on_effects(self._node, replica.machine, applied)
        if replica.is_leader and replica.machine.keyspace.evictable is not None:
            self._check_evictions(replica, applied)
        if index > replica.applied_index:
            self._observer.on_early(self._node, replica.shard, index, replica.term, applied)
        else:
            self._observe(replica, index, applied)
        ReplicaHost.on_applied(self, replica, index, applied)  # `super()` makes an object each time

    def _check_evictions(self, replica: Replica, applied: AppliedEntry) -> None:
        checker = self._evictions.get((replica.shard, replica.term))
        if checker is None:
            self._evictions[replica.shard, replica.term] = EvictionChecker(replica.machine)
        elif (fault := checker.fault_after(replica.machine, applied)) is not None:
            self._observer.violations.append(Violation("C34", f"node {self._node}", fault))

    def on_committed(self, replica: Replica, index: int, applied: AppliedEntry) -> None:
        self._observe(replica, index, applied)
        super().on_committed(replica, index, applied)

    def on_rewound(self, replica: Replica, old: StateMachine) -> None:
        self._observer.rewinds += 1
        super().on_rewound(replica, old)
        self._blocking_reads = self._volume.blocking_reads

    def _observe(self, replica: Replica, index: int, applied: AppliedEntry) -> None:
        if self._checker is not None:
            self._checker.on_committed(replica, index)
        term = replica.raft.term_of(index)
        self._observer.on_applied(self._node, replica.shard, index, term, replica.running_hash, applied)
        if self._level < LEVEL and any(_is_beyond(self._level, op) for batch in applied.results for op in batch.ops):
            self._observer.on_newer(self._node, f"entry {index} of shard {replica.shard}")
        if (now := replica.electorate) is not (before := self._groups.get(replica.shard)):
            self._groups[replica.shard] = now
            if before is not None and now != before:
                self._observer.members.on_group(replica.shard, index, before, now)

    def on_leader(self, replica: Replica) -> None:
        self._observer.on_role(self._node, replica.shard, replica.role, replica.term, replica.leader)
        if replica.is_leader:
            last = self._engine.log.last_index(replica.shard)
            self._observer.on_leading(self._node, replica.shard, replica.term, replica.raft.term_of, last)
        super().on_leader(replica)

    def on_snapshot_installed(self, replica: Replica, old: StateMachine) -> None:
        self._observer.snapshots_installed += 1
        self._groups.pop(replica.shard, None)
        if replica.machine.level > self._level:
            self._observer.on_newer(self._node, f"a snapshot of shard {replica.shard}")
        super().on_snapshot_installed(replica, old)


def _is_beyond(level: int, op: object) -> bool:
    """True if a release that knows only this level can't apply the operation."""
    if type(op) is LevelSet:
        return op.level > level
    return type(op) in CODES and refusal_at(level, op) is not None


def log_state(replica: Replica, batch: int) -> LogState:
    return LogState(batch, *replica.raft.hard_state())
