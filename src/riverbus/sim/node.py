"""One simulated machine: the production engine with a simulated disk, network and clock.

Its process (process.py) can crash, pause, and start again from what its disk has. If it finds damage, it stops and
stays down. The engine exists once the cluster is founded (identity.py).
"""

from __future__ import annotations

import math
from collections.abc import Callable
from copy import copy
from functools import partial
from random import Random

from riverbus import limits
from riverbus._native import HistoryDamaged, LogError, RaftError
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.shard import Settings
from riverbus.core.model.levels import CLUSTER_COUNTS, MEMBERSHIP, OURS
from riverbus.core.model.membership import NodeFacts
from riverbus.core.model.rules import Rules
from riverbus.limits import COMMIT_WAIT_S, TICK_S
from riverbus.messages.peer import Health, PeerMessage, SubscriberCounts, WatchCounts
from riverbus.sim.clients import RESP2, RESP3
from riverbus.sim.clock import EPOCH_MS, Clock
from riverbus.sim.disk import Disk
from riverbus.sim.history_checker import HistoryChecker, inspected
from riverbus.sim.identity import founders
from riverbus.sim.interpreter import SimInterpreter
from riverbus.sim.network import Network, SimLinks
from riverbus.sim.observer import ObservedEngine, Observer, log_state
from riverbus.sim.open_access import OpenAccess
from riverbus.sim.process import TURNS_PER_CHECK, SimProcess
from riverbus.sim.storage import SimSnapshots, SimStorage
from riverbus.sim.swarm import Swarm
from riverbus.wire.redis.protocol import parse_forwarded

_TURNS_PER_WALK = 1500  # the state machine checks all of itself that often: it costs what is retained

CLUSTER_ID = "simulated"
REMOVED, REPLACED = "removed", "replaced"  # an operator does this (operator.py)


class SimNode(SimProcess):
    def __init__(
        self,
        number: int,
        swarm: Swarm,
        rules: Rules,
        clock: Clock,
        network: Network,
        observer: Observer,
        random: Random,
    ) -> None:
        self.disk = Disk(number, random)
        boots = copy(random)  # apart: what a story or a seed has drawn since it was written stays the same
        self._storages = Random(copy(random).getrandbits(64))  # likewise
        super().__init__(number, clock, boots, swarm.turn_s, TICK_S * random.uniform(1 - swarm.drift, 1 + swarm.drift))
        self.network = network
        self.random = random
        self.is_stopping = False
        self.lost_because: str | None = None  # for good: damaged or wiped
        self.levels = self.runs = OURS  # the levels of the installed release, and of the one that runs
        self.wall_offset_ms = 0
        self.engine: ObservedEngine | None = None
        self.others: dict[int, SimNode] = {}
        self._swarm = swarm
        self._rules = rules
        self._observer = observer
        self._wall_rate = random.uniform(1 - swarm.drift, 1 + swarm.drift)
        self._links: SimLinks | None = None
        self._is_syncing = False

    @property
    def is_former(self) -> bool:
        """The node was a member of the cluster, and never will be again."""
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
        return self.is_serving and not self.is_stopping and not self.is_removed

    @property
    def is_removed(self) -> bool:
        """The node knows that it is no member any more, and sends its clients away."""
        return self.engine is not None and self.engine.regrouping.is_removed

    @property
    def is_draining(self) -> bool:
        """The node was told to stop, and may still serve."""
        return self.engine is not None and self.engine.drain.is_asked

    def configure(self, rules: Rules) -> None:
        """Change its configuration. A running node reads it again."""
        self._rules = rules
        if self.engine is not None:
            self.while_running(lambda: self.input().configure(rules, {}))

    # --- life and death ---------------------------------------------------------------------------------------------

    def start(self) -> None:
        self._begin_life()
        self.runs = self.levels
        self._is_syncing = False
        if self._swarm.nodes == 1 and self.life == 1 and not self.disk.identity.is_founded:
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
        )
        self._links = SimLinks(self.network, self.id)
        delay = self.random.uniform(0.0, self._tick_s)
        checker = HistoryChecker(self, observer.reference, observer.violations) if swarm.stored_bytes else None
        try:
            engine = ObservedEngine(
                settings, self.disk.log, self._links, SimSnapshots(self), OpenAccess({}), self.touch, observer, checker
            )
        except (HistoryDamaged, LogError, RaftError) as error:
            self._on_fault(error)
            return
        for shard in engine.shards:
            batch = self.disk.durable_batch
            self._observer.on_recovered(self.id, shard.number, batch, log_state(shard.replica, batch))
        self._observer.members.on_started(self.id, self.disk.identity.incarnation)
        engine.registry.script_scheduler.interpreter = SimInterpreter(partial(self._defer_script, engine))
        engine.deadline.wait_s = swarm.wait_s
        if swarm.gateways:
            engine.feeds.start(parse_forwarded, (RESP2, RESP3), CLUSTER_ID, limits.FEED_KEEP_S)
        self.engine = engine
        if not engine.members.peers:
            self.while_running(self._campaign)
        self._tick(self.life, delay)

    def _defer_script(self, engine: ObservedEngine, step: Callable[[], None]) -> None:
        def take() -> None:
            if self.engine is engine:
                self.input()
                step()

        self.clock.after(self.random.uniform(0.0, 0.001), partial(self.while_running, take))

    def _campaign(self) -> None:
        for shard in self.input().shards:
            shard.replica.raft.campaign()
            shard.replica.advance()

    def crash(self) -> None:
        """The machine loses power. The log keeps what was synced, and perhaps some of the rest."""
        self._end()
        self.disk.power_loss(self.random.getrandbits(64))

    def leave(self, on_done: Callable[[], None]) -> None:
        """SIGTERM: the node hands over its shards. Then it may `stop` (runtime/node.py)."""
        self.while_running(lambda: self.input().drain.begin(self.monotonic_s(), on_done))

    def stop(self) -> None:
        """Clients' connections close first, while the node still applies and delivers."""
        self.is_stopping = True
        self.send_away()

    def retire(self) -> None:
        """It was removed: its clients go, and it says so (runtime/node.py)."""
        self.send_away()
        if not self.connections:
            self.input().maintenance.on_leave()

    def finish_stop(self) -> None:
        """The process ends, if it was told to. Its disk has everything."""
        if self.is_stopping or self.is_draining:
            if not self.is_paused and not self.disk.is_stuck:
                self.disk.sync()
            self.crash()

    def _end(self) -> None:
        self.is_stopping = False
        self.free()
        self._end_life()

    def free(self) -> None:
        """Free the memory of the ended process. Channels are in cycles that Python does not collect here."""
        engine, self.engine = self.engine, None
        if engine is not None:
            for shard in engine.shards:
                while shard.replica.machine.release_some():
                    pass

    def _on_fault(self, error: Exception) -> None:
        """The engine refuses to continue. Only damage is an accepted reason."""
        if not self.disk.is_damaged:
            raise error
        self.lost_because = f"{type(error).__name__}: {error}"
        self._observer.trace.add((self.id, self.lost_because))
        self._end()

    def give_up_if_rotten(self) -> None:
        """An operator stops a node with a damaged tree for good. Until then, its readers may get errors."""
        if self.lost_because is None and self.disk.rotten.intersection(self.disk.trees.ids()):
            self.lost_because = "a damaged tree"
            if self.is_alive:
                self.crash()

    def wipe(self) -> None:
        """Replace the data directory by an empty one. The node is down."""
        assert not self.is_alive
        self.disk = Disk(self.id, self.random)
        self.lost_because = "wiped"
        self._observer.on_wiped(self.id)

    # --- the loop ---------------------------------------------------------------------------------------------------

    def input(self) -> ObservedEngine:
        engine = self.engine
        assert engine is not None
        engine.begin_turn(self.monotonic_s(), self._wall_ms(self.clock.now))
        self.touch()
        return engine

    def _wall_ms(self, now: float) -> int:
        return EPOCH_MS + int(now * 1000 * self._wall_rate) + self.wall_offset_ms - self._swarm.behind_ms

    def _end_turn(self) -> None:
        engine, links = self.engine, self._links
        assert engine is not None
        assert links is not None
        self._has_turn = False
        now = self.monotonic_s()
        engine.begin_turn(now, self._wall_ms(self.clock.now))
        engine.timers.fire()
        engine.end_turn()
        if links.gathered:
            links.flush()
        engine.registry.flush()
        if self._swarm.gateways:
            engine.feeds.flush()
        if engine.flushed_batch > engine.completed_batch and not self._is_syncing:
            self._sync()
        self.turns += 1
        if self.turns % TURNS_PER_CHECK == 0:
            engine.invariants()
            engine.registry.invariants()
            if self.turns % _TURNS_PER_WALK == 0:
                self.walk()
        next_at = engine.timers.next_at()
        self._wake_at(next_at, now)
        is_woken = self._has_turn or (next_at is not None and next_at <= now + COMMIT_WAIT_S)
        if engine.turns.dirty and not is_woken:
            self._observer.on_wait_without_timer(self.id)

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
        if not engine.regrouping.is_caught_up and engine.regrouping.has_all_shards:
            self.disk.is_caught_up = True
            engine.regrouping.is_caught_up = True
        engine.disk.on_poll("the log's disk is full" if self.disk.is_full else "")
        engine.on_tick()
        if engine.checker is not None:
            engine.checker.on_tick(engine)

    def _sync(self) -> None:
        """The writer thread of the log: one flush at a time, in order."""
        self._is_syncing = True
        life = self.life

        def finish() -> None:
            if self.life != life or self.engine is None:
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
            self.while_running(self._on_log)

        low, high = self.disk.sync_s
        self.clock.after(low + (high - low) * self.random.random(), finish)

    def _on_log(self) -> None:
        self.input().on_log()

    # --- peers tell ---------------------------------------------------------------------------------------------------

    def on_messages(self, peer: int, messages: list[PeerMessage]) -> None:
        if self.engine is None:
            return
        if self.runs.high < MEMBERSHIP and any(
            type(each) is Health and (each.stage or each.linked) for each in messages
        ):
            self._observer.on_newer(self.id, "a stage of a node's life, or its links,")
        if self.runs.high < CLUSTER_COUNTS and any(type(each) in (WatchCounts, SubscriberCounts) for each in messages):
            self._observer.on_newer(self.id, "a frame of subscriber counts")
        self.while_running(lambda: self.input().on_messages(peer, messages))

    def on_peer_up(self, peer: int) -> None:
        self.while_running(lambda: self.input().on_peer_up(peer))

    def on_peer_down(self, peer: int) -> None:
        if self.engine is not None:
            self.while_running(lambda: self.input().on_peer_down(peer))
