"""Slows down all disks or all network links, and checks that the cluster still makes progress (rule P7).

The leaders must keep their leadership and continue to commit. When a leader is killed, a new leader must commit within
a few terms. The disks or links remain slow during the faults that follow.

The limit on terms detects timeouts that cancel an election which a candidate could still have won. A term with a split
vote does not count toward that limit, because Raft can only make split votes unlikely. The failover's deadline bounds
their number instead.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Mapping

from riverbus.core.consensus.members import Electorate
from riverbus.core.consensus.replica import Replica
from riverbus.sim.cluster import SimCluster
from riverbus.sim.swarm import Weather

_SPREAD_S = 8.0  # by then each shard is at its preferred leader
_ELECTION_S = 7.0  # what a failover may take, besides its rounds
_FAILOVER_ROUNDS = 12  # two elections and a first commit, each of whose steps may wait for the flush before it
_STEADY_ROUNDS = 6
_TERMS_MAX = 3


class SlowWorld:
    def __init__(self, world: SimCluster) -> None:
        self._world = world
        self._round_s = world.swarm.slow_flush_s + 2 * world.swarm.slow_link_s

    def run(self, add_clients: Callable[[], None]) -> None:
        """Lets the leaders settle, adds the clients, slows the world down, and checks it."""
        world = self._world
        world.clock.run_for(_SPREAD_S)
        add_clients()
        world.waits.expect_failovers()
        self._slow_down()
        self._demand_steady_leader()
        if len(world.nodes) >= 3:
            self._demand_failover()

    def _slow_down(self) -> None:
        world, swarm = self._world, self._world.swarm
        if swarm.slow_flush_s:
            for node in world.nodes:
                node.disk.sync_s = (0.7 * swarm.slow_flush_s, swarm.slow_flush_s)
        if swarm.slow_link_s:
            world.network.weather = Weather(delay_s=(0.7 * swarm.slow_link_s, swarm.slow_link_s))

    def _demand_steady_leader(self) -> None:
        term = self._term()
        half_s = max(_STEADY_ROUNDS * self._round_s / 2, 1.0)
        self._world.clock.run_for(half_s)
        index = self._applied_index()
        self._demand(_ELECTION_S + half_s, lambda: self._applied_index() > index, "nothing was committed")
        if self._term() != term:
            self._world.say("P7", "", f"a term rose from {term} to {self._term()} without a fault")

    def _demand_failover(self) -> None:
        world = self._world
        leader = world.leader_of(0, world.nodes)
        if leader is None:
            return
        term = self._term()
        assert leader.engine is not None
        electorate = leader.engine.shards[0].replica.electorate
        leader.crash()
        votes: dict[int, dict[int, int]] = defaultdict(dict)  # by term and voter: the candidate

        def is_led() -> bool:
            for replica in self._replicas():
                voted_in, candidate, _, _, _ = replica.raft.hard_state()
                if replica.shard == 0 and voted_in > term and candidate:
                    votes[voted_in][replica.node] = candidate
            return world.is_led(world.nodes)

        within_s = _ELECTION_S + _FAILOVER_ROUNDS * self._round_s
        self._demand(within_s, is_led, "no new leader has committed")
        running = {replica.node for replica in self._replicas()}
        terms = self._term() - term - sum(is_split(each, running, electorate) for each in votes.values())
        if terms > _TERMS_MAX:
            world.say("P7", "", f"a failover took {terms} terms, not counting split votes")
        leader.revive()

    def _demand(self, within_s: float, is_done: Callable[[], bool], text: str) -> None:
        if not self._world.clock.run_for(within_s, is_done):
            self._world.say("P7", "", f"{text} within {within_s:.1f} s")

    def _replicas(self) -> list[Replica]:
        return [shard.replica for node in self._world.nodes if node.engine for shard in node.engine.shards]

    def _term(self) -> int:
        """Returns the newest term of shard 0."""
        return max(replica.term for replica in self._replicas() if replica.shard == 0)

    def _applied_index(self) -> int:
        """Returns the sum over all replicas: clients may write to any shard."""
        return sum(replica.applied_index for replica in self._replicas())


def is_split(votes: Mapping[int, int], running: Collection[int], electorate: Electorate) -> bool:
    """True if no candidate could win a term, even with the votes of all running nodes that have not voted yet."""
    return not any(
        electorate.is_majority(node for node in running if votes.get(node, candidate) == candidate)
        for candidate in votes.values()
    )
