"""How a world gets its gateways. The worlds in which they fail are in test_seeds.py."""

from __future__ import annotations

import json
from random import Random

import pytest

from riverbus import limits
from riverbus.sim.campaign import GATEWAYS
from riverbus.sim.clients import SimConnection, command
from riverbus.sim.network import ways_between
from riverbus.sim.swarm import FEED_KINDS, HOME_KINDS, Weather
from riverbus.sim.world import Options, World
from tests.kit.processes import riverbus
from tests.sim.gateway_mutants import LAG, QUIET
from tests.sim.mutant_search import PLAIN
from tests.sim.mutants import NO_DISK


def test_a_seed_draws_up_to_four_gateways_and_nothing_else_changes_with_them() -> None:
    swarms = [World(Options(seed, gateways=GATEWAYS)).swarm for seed in range(200)]
    assert {swarm.gateways for swarm in swarms} == {0, 1, 2, 3, 4}
    assert {kind for swarm in swarms for kind in swarm.gateway_fault_kinds} == {*FEED_KINDS, *HOME_KINDS}
    for seed, swarm in enumerate(swarms):
        without = World(Options(seed)).swarm
        assert (swarm.nodes, swarm.fault_kinds, swarm.window) == (without.nodes, without.fault_kinds, without.window)


def test_a_leader_that_is_no_member_any_more_still_hears_of_gateways() -> None:
    world = World(Options(1, changes=NO_DISK | QUIET | {"gateways": 3}))
    world.begin()
    world.clock.run_until(world.clock.now + 3.0)
    leader = world.leader_of(0, world.nodes)
    assert any(gateway.home is not leader for gateway in world.gateways)
    for node in world.nodes:
        members = node.engine.members
        members.peers = tuple(peer for peer in members.peers if peer != leader.id)
    world.clock.run_until(world.clock.now + 4.0)
    assert leader.engine.feeds.liveness.origins() == {gateway.origin for gateway in world.gateways}


@pytest.mark.full
def test_the_command_lets_each_gateway_stand_for_a_crowd() -> None:
    words = "sim --nodes 3 --chaos 2 --rate 20 --gateways 5 --crowd 10000 --shrink 0 --json"
    figures = json.loads(riverbus(*words.split()).stdout.splitlines()[-1])
    assert (figures["failed"], figures["gateways"], figures["counted"]) == (0, 5, 50_000)


@pytest.mark.full
@pytest.mark.parametrize("text", ["some", "4-1"])
def test_a_wrong_number_of_gateways_is_refused(text: str) -> None:
    done = riverbus("sim", "--gateways", text, code=2)
    assert b"a range such as 1-4" in done.stderr


def test_the_bounds_of_feeds_are_as_usual_after_a_world_with_tight_ones() -> None:
    usual = limits.FEED_RING_BYTES
    World(Options(1, chaos_s=0.1, changes=NO_DISK | LAG)).run()
    assert usual == limits.FEED_RING_BYTES


@pytest.mark.parametrize("seed", range(1, 17))
def test_an_edge_moves_a_waiting_read_before_its_isolated_home_fails_it(seed) -> None:
    """The edge's clock is slow, and the seeds vary the phase of both processes' ticks."""
    edge_only = {"gateways": 1, "workers": 0, "drift": 0.0, "weather": Weather(), "wait_s": limits.FAILOVER_WAIT_S}
    world = World(Options(seed, changes=PLAIN | edge_only))
    [edge] = world.gateways
    edge._tick_s *= 1.1
    world.begin()
    world.clock.run_for(3.0)
    home = edge.home
    world.network.cut(ways_between([home.id], [node.id for node in world.nodes if node is not home]))
    world.clock.run_for(1.0)
    replies = []
    SimConnection(world.clock, Random(seed), edge, "reader", replies.append, lambda: None).send(command(b"GET", b"a"))
    world.clock.run_for(limits.FAILOVER_WAIT_S, lambda: bool(replies))
    assert replies == [None]
    assert edge.home is not home
