"""A simulated cluster, together with the history of what its clients observed.

world.py adds the clients and faults, and runs the simulation. Dependencies point in one direction: nodes do not refer
to the cluster, and the cluster does not refer to any client, fault or operator.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from random import Random

from riverbus.core.model.rules import MEMORY, QUORUM
from riverbus.core.model.slots import ShardMap
from riverbus.messages import ID_MAX, ID_MIN, SEQ_MAX, MessageId
from riverbus.sim.checkers import Access, Audit, Event, Violation
from riverbus.sim.clock import Clock
from riverbus.sim.cluster_checkers import TimeChecker
from riverbus.sim.gateway import FIRST_ID, SimGateway
from riverbus.sim.gateway_checker import GatewayChecker
from riverbus.sim.group_checkers import GroupEvent
from riverbus.sim.network import Network
from riverbus.sim.node import SimNode
from riverbus.sim.observer import Observer
from riverbus.sim.order_checker import CounterStep
from riverbus.sim.process import SimProcess
from riverbus.sim.read_checker import ReadChecker
from riverbus.sim.swarm import (
    DRAIN_KINDS,
    Swarm,
    Weather,
    Window,
    draw,
    with_cache,
    with_gateways,
    with_greedy_app,
    with_http_streams,
    with_scripts,
    with_slowness,
    with_small_presence,
)
from riverbus.sim.wait_checker import HealthyPeriods, WaitChecker

WAITS_S = (10.0, 10.0, 3.0, 0.8)  # the short ones make more commands run out of time
LEASE_SHARES = (0.0, 0.0, 0.7, 1.0, 1.0)
LINKED_S = 2.0  # a node that runs for less may have no link to a leader yet
HANDOVER_S_MAX = 0.1
CALM_ANSWER_S, CALM_ANSWER_TURNS = 0.03, 10  # the bound when nothing is wrong: a wait that only a tick ends is longer


@dataclass
class Options:
    """The options of a run. The seed draws whatever is not given."""

    seed: int
    nodes: int | None = None
    chaos_s: float = 60.0
    has_faults: bool = True
    only_faults: tuple[int, ...] | None = None  # positions in the list of faults: what shrinking keeps
    publishes_per_s: float | None = None  # the rate that all clients together want; faults let them make fewer
    changes: Mapping[str, object] = field(default_factory=dict)  # new values for the swarm's fields
    gateways: tuple[int, int] = (0, 0)  # the least and the most
    crowd: int = 0  # the subscribers that each gateway stands for
    has_http_streams: bool | None = False  # None: the seed decides
    has_added_apps: bool | None = False  # likewise
    has_small_presence: bool | None = False  # likewise
    is_slow: bool | None = False  # likewise: all disks or all links are
    planted_bug: str | None = None  # a name in planted_bugs.py; only `run_seed` of campaign.py plants it


@dataclass
class Tally:
    """What has happened in a run. A campaign adds up each of these."""

    published: int = 0  # sent, with every retry
    acked: int = 0
    refused: int = 0
    reads: int = 0
    delivered: int = 0
    gaps: int = 0
    elections: int = 0
    snapshots_installed: int = 0
    nodes_lost: int = 0
    handed_out: int = 0
    group_acked: int = 0
    gateways: int = 0
    homes_lost: int = 0
    fallbacks: int = 0  # how often a gateway's subscribers had to read on from history
    counted: int = 0  # the subscribers at gateways that every node and gateway counted in the end
    stream_messages: int = 0  # that readers of streams over HTTP got
    stream_ends: int = 0
    streams_gone: int = 0  # responses with the status 410
    answers_whole: int = 0  # that readers got to an end without an error
    answers_repeated: int = 0  # attempts after the first
    answers_abandoned: int = 0
    answers_lost: int = 0  # writers that learned of a gap after a restore
    app_changes: int = 0  # acknowledged
    greedy_refusals: int = 0
    quiet_reads: int = 0  # of its history, by the app beside the greedy one
    withdrawals: int = 0  # confirmed
    revoked_users: int = 0  # likewise
    full_tables: int = 0  # runs in which a presence table has left a member out
    members_refused: int = 0
    members_retried: int = 0  # signed-in users and occupied channels that were left out, and got in later


def _swarm_of(options: Options) -> Swarm:
    """Draws a world's features. Each has its own random numbers, so a new one changes no scenario."""
    swarm = draw(Random(~options.seed), may_have_disk=options.changes.get("stored_bytes") != 0)
    if options.nodes is not None:
        swarm = replace(swarm, nodes=options.nodes)
    if options.publishes_per_s is not None:
        swarm = replace(swarm, publishes_per_s=options.publishes_per_s)
    swarm = with_gateways(swarm, Random(f"gateways of {options.seed}"), *options.gateways)
    swarm = with_http_streams(swarm, Random(f"streams of {options.seed}"), options.has_http_streams)
    swarm = with_small_presence(swarm, Random(f"presence of {options.seed}"), options.has_small_presence)
    has_faults = options.has_faults and options.changes.get("fault_kinds") != DRAIN_KINDS
    swarm = with_scripts(swarm, Random(f"scripts of {options.seed}"), has_faults)
    own = Random(f"wait of {options.seed}")
    swarm = replace(swarm, wait_s=own.choice(WAITS_S), has_administrator=own.random() < 0.25)
    swarm = replace(swarm, has_small_steps=own.random() < 0.45 and swarm.turn_s <= 0.001)
    has_apps = own.random() < 0.25 if options.has_added_apps is None else options.has_added_apps
    swarm = replace(swarm, has_added_apps=has_apps, has_withdrawals=has_apps, has_revoked_users=has_apps)
    swarm = replace(swarm, lease_share=Random(f"leases of {options.seed}").choice(LEASE_SHARES))
    swarm = with_cache(swarm, Random(f"cache of {options.seed}"))
    swarm = with_greedy_app(swarm, Random(f"greed of {options.seed}"))
    is_slow = options.is_slow if has_faults else bool(options.is_slow)
    swarm = with_slowness(swarm, Random(f"slowness of {options.seed}"), is_slow)
    if options.crowd:
        swarm = replace(swarm, crowd=options.crowd, workers=0)
    return replace(swarm, **options.changes)  # type: ignore[arg-type]


class SimCluster:
    def __init__(self, options: Options, clock: Clock | None = None) -> None:
        """Draws the swarm from the seed, and makes the nodes, gateways, network and checkers.

        `clock` is that of a world that has ended, if this one goes on after it.
        """
        self.options = options
        self.random = Random(options.seed)
        self.swarm = _swarm_of(options)
        self.clock = Clock() if clock is None else clock
        self.era = ""  # what the names of clients begin with
        self.seen: dict[str, MessageId] = {}  # by channel: subscribers know of messages up to here
        self.network = Network(
            self.clock, Random(self.random.getrandbits(64)), self.swarm.weather, self.swarm.is_steady
        )
        # With one clock or two, none is known to be wrong: a start of all nodes believes them.
        is_timed = self.swarm.nodes >= 3
        self.time_checker = (
            TimeChecker(lambda: self.clock.now, self.swarm.drift, self.swarm.behind_ms) if is_timed else None
        )
        self.observer = Observer(self.time_checker, lambda: self.clock.now)
        self.trace = self.observer.trace
        self.history: list[Event] = []
        self.group_history: list[GroupEvent] = []
        self.accesses: list[Access] = []
        self.audits: list[Audit] = []
        self.counter_steps: list[CounterStep] = []
        self.tally = Tally()
        self.memory_losses: list[float] = []  # when a majority lost its memory at once
        self._has_only_drains = self.swarm.fault_kinds == DRAIN_KINDS
        self.violations: list[Violation] = []
        self.noticed: list[Violation] = []  # by the checkers that watch clients and gateways during the run
        numbers = range(1, self.swarm.nodes + 1)
        self.nodes = [self.make_node(number, Random(self.random.getrandbits(64))) for number in numbers]
        for node in self.nodes:
            self.network.add(node)
        self.casualties: set[int] = set()  # wiped or damaged; the node may not have noticed yet
        self.channels = [f"channel-{number}" for number in range(self.swarm.channels)]
        self._map = ShardMap(self.swarm.shards)
        streams = max(self.swarm.streams, self.swarm.members > 0)
        self.streams = [f"stream-{number}" for number in range(streams)]
        # They acknowledge by BUS.ACK, which takes entries out of streams.
        self.has_acknowledged = self.swarm.members > 0
        self.gateways: list[SimGateway] = []
        self.calm = HealthyPeriods(self)
        self.gateway_checker = GatewayChecker(self)
        self.read_checker = ReadChecker(self)
        self.waits = WaitChecker(self)
        if not options.has_faults and self.swarm.weather == Weather():
            self.waits.answer_s = CALM_ANSWER_S + CALM_ANSWER_TURNS * self.swarm.turn_s
        for number in range(self.swarm.gateways):
            random = Random(f"gateway {number} of {options.seed}")  # apart: a seed without gateways stays what it was
            self.gateways.append(SimGateway(number, self, random))

    def make_node(self, number: int, random: Random) -> SimNode:
        swarm = self.swarm
        durability = MEMORY if swarm.is_memory else QUORUM
        rules = swarm.window.rules(durability, swarm.is_apart, swarm.storage)
        strays = min(swarm.strays, (swarm.nodes - 1) // 2)  # options may have changed the number of nodes
        if number <= strays and not swarm.has_operator:  # an operator might make a minority the majority
            rules = Window(count=1).rules(durability)
        return SimNode(number, swarm, self.network, self.observer, rules, random)

    def servers(self) -> list[SimProcess]:
        """Where a client may connect now. Gateways are named so often that they get about half of the clients."""
        nodes = [node for node in self.nodes if node.takes_clients]
        gateways = [gateway for gateway in self.gateways if gateway.takes_clients and gateway.can_have_home]
        return [*nodes, *gateways * max(1, round(len(nodes) / max(1, len(gateways))))]

    def shard_of(self, channel: str) -> int:
        return self._map.shard_of(channel.encode())

    def fit_nodes(self) -> list[SimNode]:
        """Returns the nodes that are not lost for good."""
        return [node for node in self.nodes if node.lost_because is None]

    def is_led(self, nodes: list[SimNode]) -> bool:
        return all(self.leader_of(shard, nodes) is not None for shard in range(self.swarm.shards))

    def leader_of(self, shard: int, nodes: list[SimNode]) -> SimNode | None:
        """The node that leads and has committed an entry in its term."""
        for node in nodes:
            if node.is_serving and node.engine is not None:
                replica = node.engine.shards[shard].replica
                if replica.is_leader and replica.has_committed_in_term:
                    return node
        return None

    # --- clients report ---------------------------------------------------------------------------------------------

    def say(self, rule: str, subject: object, text: str) -> None:
        """Records a violation that a checker has noticed just now."""
        self.noticed.append(Violation(rule, str(subject), f"at {self.clock.now:.3f} {text}"))

    def record(self, event: Event) -> None:
        self.history.append(event)
        self.trace.add(event)
        self.tally.reads += event.operation == "read_all"
        if self._has_only_drains and event.operation == "publish" and 0 < event.node < FIRST_ID:
            self._judge_write(event)

    def _judge_write(self, event: Event) -> None:
        """P5: while nodes drain, and nothing else happens, no write fails or waits for an election."""
        waited, began = event.done - event.invoked, self.nodes[event.node - 1].resumed_at
        if event.invoked >= began + LINKED_S and (event.result != "ok" or waited > HANDOVER_S_MAX):
            outcome = f"{event.result} after {waited:.2f} s"
            text = f"{event.value!r}, sent at {event.invoked:.3f} to node {event.node}: {outcome}"
            self.violations.append(Violation("P5", event.channel, text))

    def record_read(self, events: list[Event]) -> None:
        """Adds the messages of one read to the history and the trace."""
        self.history += events
        self.trace.add_all(events)

    def record_group(self, event: GroupEvent) -> None:
        self.group_history.append(event)
        self.trace.add(event)

    def log_ms(self, channel: str) -> int:
        """The time of the newest entry that anyone has applied in the channel's shard."""
        return self.observer.time_ms.get(self.shard_of(channel), 0)

    def on_gap(self, channel: str, until: MessageId, after: MessageId = ID_MIN) -> None:
        """Checks that a reported gap names only messages outside the channel's window, never its newest ones (C6).

        A gap that ends at or before `after` says that the bus has lost the message `after`, which must be true.
        """
        self.tally.gaps += 1
        window = self.swarm.window
        if until in self.observer.restore_gaps:
            return
        if until <= after and self.observer.is_uncommitted(channel.encode(), after):
            return
        if window.is_memory_short or window.age_ms is not None:
            return
        kept = 10**6 if window.count is None else window.count
        if (newer := self.observer.newer_than(channel.encode(), until, kept)) < kept:
            text = f"a gap up to {until} was reported with {newer} messages behind it and a window of {kept}"
            self.violations.append(Violation("C6", channel, text))

    def trimmed_until(self, channel: str, found: Sequence[MessageId]) -> MessageId | None:
        """A read found these messages. Up to which id may the window lack some?"""
        by_rule = self._trimmed_by_rule(channel, found)
        # Where `limits.stored` is nearly used up, BUS.ACK also drops acknowledged messages that the rule would keep.
        if channel in self.streams and self.has_acknowledged and self.swarm.stored_bytes:
            cut = self.observer.reference.machines[self.shard_of(channel)].store.cut
            if cut.disk:
                return max(MessageId(cut.disk_ms, SEQ_MAX), by_rule or ID_MIN)
        return by_rule

    def _trimmed_by_rule(self, channel: str, found: Sequence[MessageId]) -> MessageId | None:
        window, count, first = self.swarm.window, len(found), found[0] if found else None
        if channel in self.streams and not self.has_acknowledged:
            return None
        if channel in self.streams and found:  # BUS.ACK leaves behind what somebody has not acknowledged
            first = found[-1] if window.is_memory_short else found[-min(count, window.count or count)]
        if window.is_memory_short:
            return ID_MAX if first is None else first.previous()
        if window.count is not None and first is not None and count >= window.count:
            return first.previous()
        if window.age_ms is not None:
            living = [shard.replica.machine for node in self.nodes if node.engine for shard in node.engine.shards]
            # A reply may arrive after all nodes have died.
            now_ms = max(machine.time_ms for machine in living or self.observer.reference.machines.values())
            return MessageId(max(0, now_ms - window.age_ms), 2**64 - 1)
        return None
