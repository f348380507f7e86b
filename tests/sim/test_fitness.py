"""A process that cannot deliver sends its listeners away, and nobody advertises it. An election does neither."""

from __future__ import annotations

import pytest

from riverbus import limits
from riverbus.core.consensus.disk_watch import DiskWatch
from riverbus.core.observe.fitness import Fitness
from riverbus.core.ports.interfaces import NodeAddress
from riverbus.core.sessions.listeners import ListenerGate
from tests.sim.test_connections import Caller, begun, with_categories  # noqa: F401 - a fixture

LISTENING = (
    ("SUBSCRIBE a",),
    ("PSUBSCRIBE a*",),
    ("SSUBSCRIBE a",),
    ("CLIENT SETNAME durable:{}", "SUBSCRIBE a"),
    ("BLPOP list 0",),
    ("XREAD BLOCK 0 STREAMS stream $",),
    ("MONITOR",),
    ("HELLO 3", "CLIENT TRACKING on"),
)
MASTER = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"


def listeners_at(process, kinds=LISTENING):
    return [Caller(process, *[line.format(process.id) for line in lines]) for lines in kinds]


def count_open(callers) -> int:
    return sum(each.link.is_open for each in callers)


def roles(world):
    leader = world.leader_of(0, world.nodes)
    return leader, *[node for node in world.nodes if node is not leader]


def advertised_by(node) -> list[int]:
    return [each.node for each in node.engine.topology().advertised]


def rules_broken(world) -> set[str]:
    return {each.rule for each in world.noticed}


@pytest.fixture
def world(monkeypatch):
    monkeypatch.setattr("riverbus.core.cluster.drain._address_of", address_of)
    return begun(shards=1)


def address_of(peer, _facts):
    return NodeAddress(peer, f"10.0.0.{peer}", 6380)


@pytest.mark.parametrize("role", [0, 1], ids=["leader", "follower"])
def test_a_node_that_is_cut_off_sends_all_listeners_away_and_is_not_advertised(world, role):
    node = roles(world)[role]
    others = [each for each in world.nodes if each is not node]
    leaving, staying, asking = listeners_at(node), listeners_at(others[0]), Caller(node)
    assert count_open(leaving) == len(LISTENING)
    world.network.cut(ways := world.network.ways_of([node.id]))
    world.clock.run_for(2.6)
    assert (count_open(leaving), count_open(staying)) == (0, len(LISTENING))
    assert all(node.id not in advertised_by(each) for each in world.nodes)
    assert (asking.do(MASTER), asking.do("SENTINEL MASTERS"), asking.do("ROLE")[0]) == (None, [], b"slave")
    assert b"role:slave" in asking.do("INFO replication")
    assert b"myself" not in asking.do("CLUSTER NODES")
    latecomers = listeners_at(node)
    world.clock.run_for(1.0)
    (refused,) = [each for each in latecomers if each.link.is_open]  # a read that fails before it can block
    assert str(refused.replies[0]).startswith("CLUSTERDOWN")
    assert node.engine.registry.counters.dropped["node_unfit"] == 2 * len(LISTENING) - 1

    world.network.mend(ways)
    assert world.clock.run_for(5.0, lambda: all(node.id in advertised_by(each) for each in world.nodes))
    assert count_open(listeners_at(node)) == len(LISTENING)
    assert not rules_broken(world)


@pytest.mark.parametrize("fault", ["kill", "pause"])
@pytest.mark.parametrize("at", range(3))
def test_a_node_never_names_itself_once_it_has_lost_the_quorum(world, at, fault):
    node = world.nodes[at]
    asking = Caller(node)
    for other in world.nodes:
        if other is not node:
            getattr(other, fault)()
    assert world.clock.run_for(3.0, node.engine.is_unfit)
    own = f"10.0.0.{node.id}"
    for _ in range(30):
        assert own not in f"{asking.do(MASTER)} {asking.do('CLUSTER SLOTS')}"
        world.clock.run_for(limits.TICK_S)


def test_a_node_that_has_reached_no_peer_since_its_start_refuses_to_list_slots(world):
    node = world.nodes[0]
    world.network.cut(world.network.ways_of([node.id]))
    world.clock.run_for(3.0)
    node.engine.membership.addresses._known.clear()
    assert "CLUSTERDOWN" in str(Caller(node).do("CLUSTER SLOTS"))


def test_a_brief_loss_of_the_quorum_announces_no_failover(world):
    watching = [Caller(node, "SUBSCRIBE +switch-master") for node in world.nodes]
    for node in world.nodes:
        Caller(node).do(MASTER)
    master = advertised_by(world.nodes[0])[0]
    (node,) = [each for each in world.nodes if each.id == master]
    others = [each for each in world.nodes if each is not node]
    for other in others:
        other.pause()
    world.clock.run_for(limits.ADVERTISED_SILENT_S + 2 * limits.TICK_S)
    assert master not in advertised_by(node)
    for other in others:
        other.resume()
    world.clock.run_for(3.0)
    assert "mymaster" not in str([each.replies for each in watching])


def test_a_worker_of_a_node_that_is_cut_off_knows_no_master(world):
    worker = world.gateways[0]
    asking = Caller(worker)
    world.network.cut(world.network.ways_of([worker.parent.id]))
    world.clock.run_for(3.0)
    assert asking.do(MASTER) is None


def test_a_worker_follows_its_node_and_edges_keep_their_subscribers(world):
    worker, *edges = world.gateways
    leaving = listeners_at(worker)
    staying = [each for edge in edges for each in listeners_at(edge, LISTENING[:3])]
    world.network.cut(world.network.ways_of([worker.parent.id]))
    world.clock.run_for(2.8)
    assert count_open(leaving) == 0
    world.clock.run_for(5.0)
    assert count_open(staying) == len(staying)


def test_gateways_send_subscribers_away_when_no_node_answers(world):
    leaving = [each for gateway in world.gateways for each in listeners_at(gateway, LISTENING[:3])]
    for node in world.nodes:
        node.pause()
    world.clock.run_for(4.0)
    assert count_open(leaving) == 0


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_an_election_disconnects_nobody_and_the_old_leader_is_not_advertised(world, fault):
    leader, *others = roles(world)
    staying = [each for node in others for each in listeners_at(node)]
    getattr(leader, fault)()
    world.clock.run_for(limits.ADVERTISED_SILENT_S + 0.2)
    assert [sorted(advertised_by(node)) for node in others] == [[node.id for node in others]] * 2
    world.clock.run_for(6.0)
    assert count_open(staying) == len(staying)


def test_a_node_that_was_frozen_keeps_its_listeners_and_still_advertises_the_others(world):
    _, node, _ = roles(world)
    staying = listeners_at(node)
    node.pause()
    world.clock.run_for(2.6)
    node.resume()
    assert not world.clock.run_for(5.0, lambda: len(advertised_by(node)) < 3)
    assert count_open(staying) == len(staying)


def test_a_node_that_reaches_a_peer_but_not_the_leader_sends_listeners_away(world):
    world.clock.run_for(4.0)  # until the nodes report their links
    leader, node, other = roles(world)
    leaving, staying = listeners_at(node), listeners_at(other)
    world.network.cut([(leader.id, node.id), (node.id, leader.id)])
    world.clock.run_for(4.3)
    assert (count_open(leaving), count_open(staying)) == (0, len(LISTENING))
    assert node.id not in advertised_by(other)


def test_a_node_that_stops_applying_entries_sends_listeners_away(world):
    leader, node, _ = roles(world)
    leaving = listeners_at(node)
    node.input().shards[0].replica.stall()
    Caller(leader).do("PUBLISH a hello")
    world.clock.run_for(3.5)
    assert count_open(leaving) == 0
    assert node.id not in advertised_by(leader)
    assert node.engine.is_unfit()
    assert node.engine.unready()


@pytest.mark.parametrize(("full", "open_at_full"), [(1, 0), (3, len(LISTENING))])
def test_a_full_disk_sends_listeners_away_only_if_another_node_has_room(world, monkeypatch, full, open_at_full):
    nodes = roles(world)[-full:]
    listeners = listeners_at(nodes[-1])
    disks = [node.engine.disk for node in nodes]
    monkeypatch.setattr(DiskWatch, "_judge", lambda disk: setattr(disk, "is_full", disk in disks))
    world.clock.run_for(4.0)
    assert nodes[-1].engine.is_unfit()
    assert count_open(listeners) == open_at_full


def test_the_checker_notices_listeners_that_stay(world, monkeypatch):
    monkeypatch.setattr(ListenerGate, "on_tick", lambda _: None)
    listeners_at(world.nodes[0], LISTENING[:1])
    world.network.cut(world.network.ways_of([world.nodes[0].id]))
    world.clock.run_for(5.0)
    assert "P8" in rules_broken(world)


def test_the_checker_notices_an_election_that_sends_listeners_away(world, monkeypatch):
    world.clock.run_for(6.0)
    monkeypatch.setattr(Fitness, "_has_lost_leader", lambda it: not it._node.shards[0].replica.leader)
    roles(world)[0].pause()
    world.clock.run_for(4.0)
    assert "P8" in rules_broken(world)
