"""One run of the simulator, in which a seed determines the cluster, network conditions, clients and faults.

A run has two phases:

1. Faults start and end while clients work. The safety invariants must hold no matter what happens.
2. A quorum of the nodes recovers, or all nodes do. Within a time limit, every shard must have a leader, clients must
   receive answers, and the replicas must converge.

At the end, every channel is read from every node, and the checkers verify the recorded history.

Runs are deterministic: a seed produces the same trace in every process.
"""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from itertools import combinations
from random import Random

from riverbus import limits
from riverbus.core.model.eviction import NO_EVICTION
from riverbus.sim.answer_workload import AnswerJobs
from riverbus.sim.apps import AppOperators
from riverbus.sim.backups import Saved, first_states, inherited, restore, reused
from riverbus.sim.bounds import lowered_limits
from riverbus.sim.browsers import WebClients
from riverbus.sim.cache_workload import CacheClient
from riverbus.sim.checkers import Violation, check
from riverbus.sim.clock import EPOCH_MS, Clock
from riverbus.sim.cluster import Options as Options
from riverbus.sim.cluster import SimCluster, Tally
from riverbus.sim.cluster_checkers import FOLLOW_S, wrong_counts, wrong_times
from riverbus.sim.collection_workload import (
    are_queues_empty,
    as_of_backup,
    check_collections,
    collection_clients,
    compare_replicas,
)
from riverbus.sim.faults import Faults
from riverbus.sim.gateway_faults import GatewayFaults
from riverbus.sim.gateway_workload import Counter, Watcher, gateway_clients
from riverbus.sim.greedy_app import GreedyBackend, QuietBackend
from riverbus.sim.group_checkers import check_groups
from riverbus.sim.group_workload import Drainer, Member
from riverbus.sim.history_checker import inspected
from riverbus.sim.history_workload import HistoryClient
from riverbus.sim.listener_checker import ListenerChecker
from riverbus.sim.listeners import Listeners
from riverbus.sim.listing_workload import ListingClient
from riverbus.sim.node import ObservedEngine, SimNode
from riverbus.sim.observer import count_unread, without_excused, without_lost
from riverbus.sim.operator import Operator, Upgrader
from riverbus.sim.order_checker import check_order
from riverbus.sim.order_workload import counter_clients
from riverbus.sim.reconnecting import Reconnecting, Subscribing
from riverbus.sim.revoked_users import revocation_clients
from riverbus.sim.slow_world import SlowWorld
from riverbus.sim.stream_workload import StreamClients
from riverbus.sim.swarm import for_restored
from riverbus.sim.transaction_workload import Transactor, check_transactions
from riverbus.sim.wait_checker import ANSWER_S
from riverbus.sim.withdrawals import Moderator
from riverbus.sim.workload import Administrator, DurableSubscriber, Follower, Listener, Publisher, Reader, parse_id

ELECTION_S = limits.TICK_S * limits.ELECTION_TICKS * 2
FOUNDING_S = 15.0
LED_S = 3 * ELECTION_S + 1.0  # three election timeouts, and the time in which links come up
UNBLOCKED_S = 10.0
CALM_S = 40.0  # time that a healed cluster has to converge; far more than it should need
SEEN_S = 100.0  # a web client that vanished is noticed by then
SAVED_S = 1.0  # then a node has saved how far a durable subscriber has come, and a new connection has what it missed
SETTLED_S = 90.0  # for erasures and compactions, which back off after failures
COUNTED_S = 3 * limits.COUNTS_WATCH_S  # to notice a lost frame, and to resync
RESTORED_S = 5.0  # the time of faults in a cluster that was restored from a backup
BEHIND_MS_MAX = limits.RESTORE_GAP_AHEAD_MS - 1000  # so much may its clock be behind the ids that were given


@dataclass(kw_only=True)
class Report(Tally):
    seed: int
    nodes: int
    trace: str
    simulated_s: float
    faults: int
    events: int
    longest_wait_s: float
    early_acked: int  # early acknowledgements (durability memory); `early_lost` were lost with a majority's memory
    early_lost: int
    violations: list[Violation] = field(default_factory=list)
    fault_log: list[str] = field(default_factory=list)
    struck: list[int] = field(default_factory=list)

    @property
    def operations(self) -> int:
        return self.acked + self.refused + self.reads


class World(SimCluster):
    """A simulated cluster with its clients and faults, drawn from the options.

    Call `run` once. Scenarios use a world without its own clients and faults.
    """

    def __init__(self, options: Options, clock: Clock | None = None) -> None:
        super().__init__(options, clock)
        self.operator: Operator | None = None
        if self.swarm.has_operator:
            random = Random(options.seed * 2 + 1)  # apart, so that a seed without an operator stays what it was
            self.operator = Operator(self, random)
        self.faults = Faults(self, self.operator)
        self.gateway_faults = GatewayFaults(self, self.faults)
        if self.gateways:
            self.observer.on_runs = self.gateway_checker.on_runs
        self.upgrader: Upgrader | None = None
        if self.swarm.has_upgrade:
            random = Random(options.seed * 3 + 1)  # apart, as the operator's
            self.upgrader = Upgrader(self, random, self.faults.restart)
        self.clients: list[Reconnecting] = []
        random = Random(options.seed * 2)  # apart, as the operator's
        self.web_clients = WebClients(self, random, self.swarm.browsers)
        self.observer.on_members = self.web_clients.checker.on_update
        has_names = self.time_checker is not None
        self.listeners = Listeners(self.web_clients, Random(options.seed * 2 + 3), has_names)
        self.stream_clients = StreamClients(self.web_clients, Random(f"clients of streams of {options.seed}"))
        self.answer_jobs = AnswerJobs(self.stream_clients, Random(f"answers of {options.seed}"))
        self.app_operators = AppOperators(self, Random(f"apps of {options.seed}"))
        self.moderator = Moderator(self.web_clients, Random(f"withdrawals of {options.seed}"))

    # --- the run ----------------------------------------------------------------------------------------------------

    def begin(self) -> None:
        """Start all nodes, and wait until the cluster is founded and has leaders."""
        for node in self.nodes:
            node.start()
        self.network.watch()
        if not self._run_founding(lambda: self.is_led(self.nodes)):
            self.violations.append(Violation("C15", "", f"not founded and led within {FOUNDING_S} s"))
        elif not self._run_founding(lambda: all(node.takes_clients for node in self.nodes)):
            self.violations.append(Violation("C15", "", f"not at a served level within {FOUNDING_S} s"))
        for gateway in self.gateways:
            gateway.start()
        self.calm.poll()
        self.waits.poll()
        ListenerChecker(self).poll()
        if self.gateways:
            self.gateway_checker.poll()

    def _run_founding(self, is_done: Callable[[], bool]) -> bool:
        """Runs until a step of the founding is done, and returns False if the step misses its deadline.

        Random message loss can defeat any number of elections. If the step stalls on a lossy network, the loss
        therefore pauses, and the deadline for recovering from a fault applies.
        """
        if self.clock.run_for(FOUNDING_S, is_done):
            return True
        weather = self.network.weather
        if not weather.loss:
            return False
        self.network.weather = replace(weather, loss=0.0)
        has_recovered = self.clock.run_for(LED_S, is_done)
        self.network.weather = weather
        return has_recovered

    def run(self) -> Report:
        """Runs the whole simulation, and returns its report.

        Python's collector is off meanwhile, or it would decide when a tree in a reference cycle is let go.
        """
        is_enabled = gc.isenabled()
        gc.disable()
        try:
            with lowered_limits(self.swarm):
                self.begin()
                return self.live()
        finally:
            if is_enabled:
                gc.enable()

    def live(self) -> Report:
        if self.waits.is_strict:  # a majority elects leaders while other links are still down, as after a fault
            self._demand(FOUNDING_S, self._is_formed, "not all nodes were linked and knew their leaders")
        if self.swarm.slow_flush_s or self.swarm.slow_link_s:
            SlowWorld(self).run(self._add_clients)
        else:
            self._add_clients()
        until = self.clock.now + self.options.chaos_s
        if self.options.has_faults:
            self.faults.begin(until)
            if self.swarm.gateway_fault_kinds:
                self.gateway_faults.begin(until)
        self.clock.run_until(until)
        self._make_peace()
        history, excused = without_excused(self.history, self.memory_losses)
        history, lost = without_lost(history, self.observer.uncommitted.values(), self.memory_losses)
        self.violations += [*lost, *self.observed(), *check(history), *check_transactions(self.audits)]
        self.violations += [*check_collections(self.accesses), *check_order(self.counter_steps)]
        self.violations += check_groups(
            self.group_history, history, is_drained=True, is_trimmed=not self.swarm.window.is_unlimited
        )
        if self.faults.backup is not None:
            self.violations += self._restore(self.faults.backup, Random(self.options.seed * 5 + 1))
        self.trace.add((self.clock.digest(), [str(violation) for violation in self.violations]))
        tally = replace(
            self.tally,
            elections=self.observer.elections,
            snapshots_installed=self.observer.snapshots_installed,
            nodes_lost=sum(node.lost_because is not None for node in self.nodes),
            gateways=len(self.gateways),
            homes_lost=sum(gateway.moves for gateway in self.gateways),
            fallbacks=sum(gateway.fallbacks for gateway in self.gateways),
        )
        return Report(
            **vars(tally),
            seed=self.options.seed,
            nodes=len(self.nodes),
            trace=self.trace.hexdigest(),
            simulated_s=self.clock.now,
            faults=len(self.faults.log),
            events=self.clock.events,
            longest_wait_s=self.waits.longest_wait_s,
            early_acked=sum(event.is_early for event in self.history),
            early_lost=count_unread(excused, history),
            violations=self.violations,
            fault_log=self.faults.log,
            struck=self.faults.struck,
        )

    def _is_formed(self) -> bool:
        """True if all nodes are linked, and each replica has applied an entry of its leader."""
        are_linked = all(self.network.is_up(one.id, other.id) for one, other in combinations(self.nodes, 2))
        replicas = [shard.replica for engine in self._engines() for shard in engine.shards]
        return are_linked and all(replica.leader and replica.applied_term == replica.term for replica in replicas)

    def observed(self) -> list[Violation]:
        """What the checkers that watch the run have found so far. The others judge the history at its end."""
        of_time = self.time_checker.violations.values() if self.time_checker is not None else ()
        return [*self.observer.violations, *self.noticed, *of_time]

    def _restore(self, saved: Saved, random: Random) -> list[Violation]:
        """M9: this cluster ends, and another one of another size goes on with its history, from a backup on."""
        size, now_ms = random.choice((1, 3, 5)), EPOCH_MS + int(self.clock.now * 1000)
        behind_ms = now_ms - max(self.observer.time_ms.values()) + random.randint(0, BEHIND_MS_MAX)
        changes = for_restored(self.swarm, size, behind_ms)
        self.clock.forget()
        self.clock.corrected_ms = 0
        world = World(Options(random.getrandbits(64), None, RESTORED_S, changes=changes), self.clock)
        broken = []
        for section, machine in restore(saved, world.nodes[0]):
            world.observer.on_restored(machine)
            if self.observer.hash_at(section.shard, section.index) not in (None, machine.running_hash):
                broken.append(f"shard {section.shard} of the backup has not the state of entry {section.index}")
        world.observer.reference.machines.update(first_states(saved))
        world.era = "new-"
        world.has_acknowledged = self.has_acknowledged
        world.history = inherited(self.history, saved)
        world.accesses = as_of_backup(self.accesses, saved.begun)
        world.seen = {client.channel: client.last for client in self.clients if isinstance(client, Follower)}
        world.answer_jobs.inherit(self.answer_jobs, saved.begun)
        old = len(world.history)
        world.nodes[0].start()
        self.clock.run_for(random.uniform(0.0, 0.02))
        world.nodes[0].crash()  # before or after it has announced the restore gap
        world.begin()
        if world.operator is not None:
            world.operator.grow(size)
            self.clock.run_for(1.0)  # then they are invited, and no fault keeps them out
        report = world.live()
        self.trace.add(report.trace)
        self.tally.answers_lost += report.answers_lost
        broken += [*reused(self.history, world.history[old:]), *map(str, report.violations)]
        if (found := sum(not node.is_former for node in world.nodes)) != size:
            broken.append(f"{found} nodes")
        world.free()
        return [Violation("M9", "", f"restored into {size} nodes: {text}") for text in broken]

    def free(self) -> None:
        """Free the large parts. They are in cycles, and the garbage collector would search each event."""
        for node in self.nodes:
            node.free()
        self.history.clear()
        self.group_history.clear()
        self.observer.free()
        parse_id.cache_clear()  # the collector would traverse the cache, too

    def _add_clients(self) -> None:
        swarm = self.swarm
        rate = swarm.publishes_per_s / (swarm.publishers + len(self.streams))
        for number in range(swarm.publishers):
            self.clients.append(Publisher(self, f"p{number}", self.channels, rate))
        for number, stream in enumerate(self.streams):
            self.clients.append(Publisher(self, f"x{number}", [], rate, stream))
        for number, channel in enumerate(self.channels):
            self.clients.append(Follower(self, f"f{number}", channel, is_lazy=self.random.random() < 0.5))
            if swarm.has_non_durable_subscribers:
                self.clients.append(Listener(self, f"l{number}", channel))
        self.clients.append(Reader(self, "r", [*self.channels, *self.streams], 2.0))
        for number in range(swarm.members):
            self.clients.append(Member(self, f"m{number}", self.streams[0]))
        numbers = [*range(swarm.durable_subscribers)]
        numbers += numbers[-1:] * swarm.has_twin
        for at, number in enumerate(numbers):
            channel, twin = self.channels[number % len(self.channels)], at if numbers.count(number) == 2 else None
            self.clients.append(DurableSubscriber(self, f"d{number}", channel, number % 2 == 1, twin))
        for number in range(swarm.transactors):
            self.clients.append(Transactor(self, f"t{number}"))
        if swarm.transactors:
            self.clients.append(ListingClient(self, "lister", Random(f"listings of {self.options.seed}")))
            self.clients += counter_clients(self, Random(f"counters of {self.options.seed}"))
        if swarm.eviction != NO_EVICTION:
            self.clients.append(CacheClient(self, "cache", Random(f"items of {self.options.seed}")))
        if swarm.has_greedy_app and swarm.window.is_memory_short and not swarm.is_memory:
            self.clients.append(GreedyBackend(self, Random(f"greedy app of {self.options.seed}")))
            self.clients.append(QuietBackend(self, Random(f"quiet app of {self.options.seed}")))
        self.clients += collection_clients(self, Random(self.options.seed * 7 + 1))
        if swarm.stored_bytes and swarm.has_history_client:
            self.clients.append(HistoryClient(self, Random(self.options.seed * 11 + 1)))
        self.clients += gateway_clients(self, Random(f"clients of gateways of {self.options.seed}"))
        if swarm.has_administrator:
            self.clients.append(Administrator(self, "a", Random(f"administrator of {self.options.seed}")))
        if swarm.has_revoked_users:
            self.clients += revocation_clients(self, Random(f"revoked users of {self.options.seed}"))
        self.web_clients.begin()
        self.listeners.begin()
        self.stream_clients.begin()
        self.answer_jobs.begin()
        self.app_operators.begin()
        self.moderator.begin()

    # --- peace ------------------------------------------------------------------------------------------------------

    def _make_peace(self) -> None:
        """C15: let a majority recover, then all, and demand liveness."""
        self.waits.expect_failovers()
        self._has_only_drains = False
        for node in self.nodes:
            node.give_up_if_rotten()
        fit = self.fit_nodes()
        # Under durability memory a node that is left dead while another has just lost its memory makes a majority that
        # lost it: more than an early acknowledgement survives.
        may_leave_some = not self.swarm.is_memory or self.faults.is_whole()
        if self.operator is not None:
            self.operator.stop()
        elif not self.swarm.heals_all_at_once and may_leave_some:
            majority = len(self.nodes) // 2 + 1
            fit.sort(key=lambda node: node.id in self.casualties)  # damage may show only at the start
            for node in fit[majority:]:
                node.kill()
            fit = fit[:majority]
        self.gateway_faults.heal_gateways()
        if self.upgrader is not None:
            self.upgrader.keep_forward()
        self._demand_service(fit)
        self.faults.heal(self.nodes)
        for client in self.clients:
            client.stop()
        self.web_clients.stop()
        self.listeners.stop()
        self.answer_jobs.stop()
        self.stream_clients.is_stopped = self.app_operators.is_stopped = True
        if self.upgrader is not None:
            self.upgrader.finish()
            self._demand(CALM_S, self.upgrader.is_finished, "the upgrade did not end")
        if self.operator is not None:
            self._demand(CALM_S, self.operator.is_settled, "the groups did not follow the membership")
        self._await(CALM_S, "S5", self.stream_clients.unsettled)
        self._await(CALM_S, "W2", self.answer_jobs.unsettled)
        self.answer_jobs.checker.finish()
        self._demand(CALM_S, self._is_converged, "replicas did not converge")
        if self.swarm.producers and self._is_converged():
            self._finish_collections()
        if self.swarm.members:
            drainer = Drainer(self, "drainer", self.streams[0])
            self._demand(CALM_S, lambda: drainer.is_done, "a group could not be read to its end")
        self._read_everywhere()
        if not self.swarm.window.is_memory_short:
            self._demand(CALM_S, self._have_followers_all, "a subscriber did not get the last message")
            self._reconnect_in_peace()
        self._await(SEEN_S, "E2", self.web_clients.checker.unsettled)
        if self.swarm.has_small_presence:
            self._await(SEEN_S, "E8", self.web_clients.checker.still_left_out)
        self._await(CALM_S, "E5", self.listeners.checker.unsettled)
        if self.swarm.has_added_apps:
            self._await(CALM_S, "A4", self.app_operators.unsettled)
        self._await(FOLLOW_S, "C41", lambda: wrong_times(self._serving(), self.swarm.drift))
        self._await(COUNTED_S, "R1", lambda: wrong_counts(self._serving()))
        if self.gateways:
            self._settle(CALM_S, lambda: [*self.gateway_checker.unsettled()] or self._miscounts())  # G5 and G6
        if self.swarm.stored_bytes:
            self._finish_history()
        for node in self.nodes:
            node.walk()

    def _await(self, within_s: float, rule: str, unsettled: Callable[[], Iterable[str]]) -> None:
        """Runs the world until nothing is `unsettled`, which is checked before each event.

        What is left after `within_s` is recorded as a violation of `rule`.
        """
        if not self.clock.run_for(within_s, lambda: not any(unsettled())):
            self.violations += [Violation(rule, "", f"after {within_s} s of peace {text}") for text in unsettled()]

    def _settle(self, within_s: float, unsettled: Callable[[], list[Violation]]) -> None:
        """Like `_await`, for checks that are costly or take time themselves. They are made once a second."""
        until = self.clock.now + within_s
        while (found := unsettled()) and self.clock.now < until:
            self.clock.run_for(1.0)
        self.violations += found

    def _miscounts(self) -> list[Violation]:
        seeds = Random(self.options.seed)
        counters = [Counter(self, server, seeds) for server in dict.fromkeys(self.servers())]
        self.clock.run_for(ANSWER_S, lambda: all(len(each.counts) == 2 for each in counters))
        watchers = sum(isinstance(client, Watcher) and client.is_confirmed for client in self.clients)
        self.tally.counted = true = watchers * (self.swarm.crowd or 1)
        for counter in counters:
            counter.leave()
        return [
            Violation("G6", str(each.server), f"counts {each.counts}, and {true} are subscribed")
            for each in counters
            if each.counts != [true, true]
        ]

    def _finish_history(self) -> None:
        def unsettled() -> list[Violation]:
            return [each for engine in self._engines() if engine.checker for each in engine.checker.unsettled(engine)]

        self._settle(SETTLED_S, unsettled)
        self._demand(CALM_S, self._is_converged, "replicas did not converge")
        for engine in self._engines():
            if engine.checker is not None:
                engine.checker.finish(engine)

    def _finish_collections(self) -> None:
        """C28: consumers empty their queues. Where memory is short, a move may rightly be refused."""
        with inspected(self.nodes):
            self.violations += compare_replicas(self, self._engines())
        if self.swarm.window.is_memory_short:
            return
        if not self.clock.run_for(UNBLOCKED_S, lambda: not self._is_midway() and are_queues_empty(self.fit_nodes())):
            self.violations.append(Violation("C28", "", "a queue has elements while its consumers are blocked"))

    def _engines(self) -> list[ObservedEngine]:
        return [node.engine for node in self.fit_nodes() if node.engine is not None]

    def _is_midway(self) -> bool:
        """True while a replica has applied a part of an entry. No checker can read its state then."""
        return any(shard.store.is_midway for engine in self._engines() for shard in engine.shards)

    def _demand_service(self, fit: list[SimNode]) -> None:
        self.faults.heal(fit)
        healed_at = self.clock.now
        self._demand(LED_S, lambda: self.is_led(self.nodes), "no leader of every shard")
        if self.swarm.window.is_memory_short:
            return  # then streams are refused, and rightly so
        publishers = [client for client in self.clients if isinstance(client, Publisher)]
        for publisher in publishers:
            publisher.urge(healed_at)
        self._demand(UNBLOCKED_S, lambda: all(p.last_ok >= healed_at for p in publishers), "a publisher stayed blocked")

    def _demand(self, within_s: float, is_done: Callable[[], bool], text: str) -> None:
        if not self.clock.run_for(within_s, is_done):
            self.violations.append(Violation("C15", "", f"{text} within {within_s} s of healing: {self.describe()}"))

    def _serving(self) -> dict[int, ObservedEngine]:
        return {node.id: node.engine for node in self.nodes if node.is_serving and node.engine is not None}

    def _is_converged(self) -> bool:
        fit = self.fit_nodes()
        if not all(node.is_serving for node in fit) or not self.is_led(fit):
            return False
        if any(client.waiting for client in self.clients if isinstance(client, Publisher)):
            return False
        for shard in range(self.swarm.shards):
            positions = set()
            for node in fit:
                assert node.engine is not None
                replica = node.engine.shards[shard].replica
                positions.add((replica.applied_index, replica.machine.running_hash))
                if replica.raft.status()["last"] != replica.applied_index:
                    return False
            if len(positions) != 1:
                return False
        return True

    def describe(self) -> str:
        """The state of each replica, for people who read a violation."""
        lines = []
        for node in self.nodes:
            if node.engine is None:
                lines.append(f"node {node.id} down ({node.lost_because or 'no engine'})")
                continue
            for shard in node.engine.shards:
                status = shard.replica.raft.status()
                keys = ("role", "term", "leader", "commit", "applied", "first", "last", "progress")
                lines.append(f"node {node.id} shard {shard.number} " + " ".join(f"{k}={status[k]}" for k in keys))
                lines[-1] += f" {shard.replica.electorate}"
        if self.operator is not None:
            lines.append(self.operator.describe())
        return "; ".join(lines)

    def _read_everywhere(self) -> None:
        """A full-range read of each channel at each node, for C1."""
        for node in [node for node in self.nodes if node.is_serving]:
            for channel in (*self.channels, *self.streams):
                reader = Reader(self, f"final-{node.id}-{channel}", [channel], 10**6)
                reader.connect_to(node)
                # A late change may have removed it.
                if not self._read_until_it_works(reader, channel) and not node.is_removed:
                    text = f"no read at node {node.id} worked within {UNBLOCKED_S} s"
                    self.violations.append(Violation("C15", channel, text))
                reader.stop()

    def _reconnect_in_peace(self) -> None:
        """C21: a durable subscriber that has everything, and reconnects, gets nothing."""
        clients = [each for each in self.clients if isinstance(each, DurableSubscriber) and each.last_value is not None]
        if not clients or self.upgrader is not None:
            return
        self.clock.run_for(SAVED_S)
        for client in clients:
            client.leave()
        self._demand(CALM_S, lambda: all(client.is_confirmed for client in clients), "a durable name was not opened")
        self.clock.run_for(SAVED_S)
        for client in clients:
            if client.received:
                text = f"{client.name} reconnected when all was quiet, and got {client.received} messages again"
                self.violations.append(Violation("C21", client.channel, text))

    def _read_until_it_works(self, reader: Reader, channel: str) -> bool:
        """Messages from before the recovery may delay a first read beyond its deadline. Then read again."""
        until = self.clock.now + UNBLOCKED_S
        while self.clock.now < until and not reader.has_read_finally and reader.connection is not None:
            reader.read(channel, is_whole=True, is_final=True)
            self.clock.run_until(until, lambda: not reader.awaited)
        return reader.has_read_finally

    def _have_followers_all(self) -> bool:
        if self._is_midway():
            return False
        engine = next(iter(self._serving().values()))
        with inspected(self.nodes):
            return all(client.has_all(engine) for client in self.clients if isinstance(client, Subscribing))
