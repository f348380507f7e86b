"""CLIENT ID, LIST, KILL and UNBLOCK treat three nodes, a worker and two edges as one server."""

from __future__ import annotations

from itertools import count
from random import Random

import pytest

from riverbus.core.handlers import client_list
from riverbus.messages.peer import Ask, RaftMessage
from riverbus.sim.clients import SimConnection, command
from riverbus.sim.ports import OpenAccess
from riverbus.sim.world import Options, World
from tests.core.fakes import CATEGORIES
from tests.sim.gateway_mutants import QUIET
from tests.sim.mutants import NO_DISK

CALM = {"gateways": 3, "workers": 1, "is_steady": True, "turn_s": 0.0001}
NEW_BOB = "ACL SETUSER bob on nopass ~* &* +@all"
_ports = count(1)


class Caller:
    """A client that has sent these commands. The last one may still be blocked."""

    def __init__(self, process, *commands):
        self.clock = process.clock
        self.replies = []
        self.link = SimConnection(self.clock, Random(0), process, "caller", self.replies.append, lambda: None)
        self.address = self.link.session.address = f"10.0.0.9:{next(_ports)}"
        self.link.session.local_address = f"10.0.0.{process.id}:6380"
        self.id = self.do("CLIENT ID")
        for each in commands:
            self.link.send(command(*each.encode().split()))
        self.clock.run_for(0.1)
        self.replies.clear()

    def do(self, line):
        self.link.send(command(*line.encode().split()))
        assert self.clock.run_for(15.0, lambda: bool(self.replies))
        self.clock.run_for(0.03)
        return self.replies.pop()

    def listed(self, filters=""):
        return [int(line.split()[0].removeprefix(b"id=")) for line in self.do(f"CLIENT LIST {filters}").splitlines()]


def begun(**changes):
    world = World(Options(1, changes=NO_DISK | QUIET | CALM | changes))
    world.begin()
    assert world.clock.run_for(10.0, lambda: all(each.takes_clients for each in world.gateways))
    admin = Caller(world.nodes[0])
    assert admin.do(NEW_BOB) == b"OK"
    admin.link.hang_up()
    world.clock.run_for(0.2)
    return world


@pytest.fixture(autouse=True)
def with_categories(monkeypatch):
    monkeypatch.setattr(OpenAccess, "categories", lambda _: CATEGORIES)


@pytest.fixture
def world():
    return begun()


def at_each(world, *commands):
    return [Caller(process, *commands) for process in (*world.nodes, *world.gateways)]


def still_open(callers):
    return [each for each in callers if each.link.is_open]


def leader_and_followers(world):
    leader = world.leader_of(0, world.nodes)
    return [leader, *[node for node in world.nodes if node is not leader]]


def test_ids_are_exact_in_javascript_and_repeat_neither_between_processes_nor_after_restarts(world):
    ids = [each.id for each in at_each(world)]
    processes = (*world.nodes, *world.gateways)
    for process in reversed(processes):
        process.crash()
    for process in processes:
        process.start()
    assert world.clock.run_for(30.0, lambda: all(each.takes_clients for each in processes))
    ids += [each.id for each in at_each(world)]
    assert len(set(ids)) == 12
    assert all(0 < id_ < 2**53 for id_ in ids)


@pytest.mark.parametrize("page_bytes", [1, 2**20])
def test_every_process_lists_every_client_once(world, monkeypatch, page_bytes):
    monkeypatch.setattr(client_list, "_PAGE_BYTES", page_bytes)
    askers, blocked, subscribers = at_each(world), at_each(world, "BLPOP jobs 0"), at_each(world, "SUBSCRIBE a")
    for asker in askers:
        assert sorted(asker.listed()) == sorted(each.id for each in askers + blocked + subscribers)
    assert set(askers[0].listed("TYPE pubsub")) == {each.id for each in subscribers}
    assert askers[0].listed(f"ID {blocked[5].id} 7 {blocked[1].id}") == [blocked[5].id, blocked[1].id]


@pytest.mark.parametrize(("lockout", "reply"), [("CLIENT KILL USER bob", 12), ("ACL DELUSER bob", 1)])
def test_a_user_is_disconnected_everywhere(world, lockout, reply):
    bobs = at_each(world, "AUTH bob x", "SUBSCRIBE a") + at_each(world, "AUTH bob x", "BLPOP jobs 0")
    others = at_each(world)
    others[0].do("ACL SETUSER bob off")
    assert still_open(bobs) == bobs
    assert others[1].do(lockout) == reply
    world.clock.run_for(0.5)
    assert still_open(bobs + others) == others
    assert str(others[0].do("CLIENT KILL USER eve")) == "ERR No such user 'eve'"


@pytest.mark.parametrize(
    ("filters", "reply"),
    [("ID {0.id}", 1), ("ADDR {0.address}", 1), ("{0.address}", b"OK"), ("LADDR {0.link.session.local_address}", 1)],
)
def test_a_kill_finds_its_one_client_anywhere(world, filters, reply):
    killer, victims = Caller(world.nodes[0]), at_each(world)
    while victims:
        assert killer.do("CLIENT KILL " + filters.format(victims[0])) == reply
        assert still_open(victims) == victims[1:]
        del victims[0]


@pytest.mark.parametrize("place", [0, 3, 5], ids=["node", "worker", "edge"])
def test_kills_by_age_and_type_spare_only_the_killer_unless_it_asks(world, place):
    old = at_each(world)
    world.clock.run_for(3.0)
    plain, subscribers = at_each(world), at_each(world, "SUBSCRIBE a")
    killer = plain[place]
    assert killer.do("CLIENT KILL MAXAGE 3") == 6
    assert killer.do("CLIENT KILL TYPE normal") == 5
    assert still_open(old + plain + subscribers) == [killer, *subscribers]
    killer.link.send(command(*b"CLIENT KILL USER default SKIPME no".split()))
    world.clock.run_for(1.0)
    assert killer.link.last_written == b":7\r\n"
    assert not still_open([killer, *subscribers])


@pytest.mark.parametrize("wait", ["BLPOP jobs 0", "XREAD BLOCK 0 STREAMS s $"])
def test_unblock_ends_the_wait_of_its_client_and_of_no_other(world, wait):
    readers, asker = at_each(world, wait), Caller(world.nodes[0])
    for at, reader in enumerate(readers):
        assert [asker.do(f"CLIENT UNBLOCK {reader.id} ERROR") for _ in range(2)] == [1, 0]
        assert str(reader.replies[0]).startswith("UNBLOCKED")
        assert not any(each.replies for each in readers[at + 1 :])
    assert asker.do("CLIENT UNBLOCK 7") == 0


def test_they_work_in_a_transaction(world):
    readers = at_each(world, "BLPOP jobs 0")
    queued = ["SET k 1", f"CLIENT UNBLOCK {readers[1].id}", "CLIENT KILL USER default", "CLIENT LIST TYPE pubsub"]
    assert Caller(world.nodes[0], "MULTI", *queued).do("EXEC") == [b"OK", 1, 6, b""]


@pytest.mark.parametrize("fault", ["pause", "crash"])
def test_a_node_out_of_reach_is_named_unless_the_client_was_found(fault):
    world = begun(gateways=0)
    leader, well, ill = leader_and_followers(world)
    at_each(world, "AUTH bob x")
    asker, near, far = Caller(leader), Caller(well), Caller(ill)
    getattr(ill, fault)()
    missed = f"but could not reach node {ill.id} (no answer in time)"
    assert str(asker.do("CLIENT KILL USER bob")) == f"ERR closed 2 of the connections, {missed}"
    assert str(asker.do(f"CLIENT KILL ID {far.id}")) == f"ERR closed 0 of the connections, {missed}"
    assert str(asker.do(f"CLIENT UNBLOCK {far.id}")) == f"ERR found no such client, {missed}"
    assert asker.listed() == [asker.id, near.id]
    assert asker.do(f"CLIENT UNBLOCK {near.id}") == 0
    assert asker.do(f"CLIENT KILL ID {near.id} TYPE pubsub") == 0
    assert asker.do(f"CLIENT KILL ID {near.id}") == 1


def without_a_node(world, fault):
    """Stops a follower that has no worker, and returns the other processes once the edges have homes."""
    ill = next(node for node in leader_and_followers(world)[1:] if node is not world.gateways[0].parent)
    getattr(ill, fault)()
    world.clock.run_for(8.0)
    return [each for each in (*world.nodes, *world.gateways) if each is not ill]


@pytest.mark.parametrize("fault", ["pause", "crash"])
def test_a_client_that_has_left_counts_as_none_while_a_node_is_down(world, fault):
    processes = without_a_node(world, fault)
    asker, leavers = Caller(processes[0]), [Caller(each) for each in processes]
    for each in leavers:
        each.link.hang_up()
    world.clock.run_for(0.2)
    for id_ in (7, *[each.id for each in leavers]):
        assert [asker.do(f"CLIENT KILL ID {id_}"), asker.do(f"CLIENT UNBLOCK {id_}")] == [0, 0]


def test_a_kill_by_local_address_needs_only_the_node_that_has_it(world):
    first, second, *_, edge = without_a_node(world, "crash")
    asker, victims = Caller(first), [Caller(second), Caller(edge)]
    assert asker.do(f"CLIENT KILL LADDR 10.0.0.{first.id}:6380") == 0
    assert asker.do(f"CLIENT KILL LADDR 10.0.0.{second.id}:6380 TYPE pubsub") == 0
    for each in victims:
        assert asker.do(f"CLIENT KILL LADDR {each.link.session.local_address}") == 1
    assert not still_open(victims)
    host, port = asker.do("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")
    assert asker.do(f"CLIENT KILL LADDR {host.decode()}:{port.decode()}") == 0
    assert "could not reach" in str(asker.do("CLIENT KILL LADDR 10.0.0.77:6380"))


@pytest.mark.parametrize("verb", ["KILL ID", "UNBLOCK"])
def test_a_client_is_found_while_its_edge_changes_home(world, verb):
    edge = world.gateways[1]
    asker = Caller(next(node for node in world.nodes if node is not edge.home))
    reader = Caller(edge, "XREAD BLOCK 0 STREAMS s $")
    edge.home.pause()
    assert asker.do(f"CLIENT {verb} {reader.id}") == 1
    assert reader.replies == [None] if verb == "UNBLOCK" else not reader.link.is_open


@pytest.mark.parametrize(("number", "title"), [(0, "gateway-101"), (1, "edge gateway-102")])
def test_a_silent_gateway_of_another_node_is_named(world, number, title):
    gateway = world.gateways[number]
    at_each(world, "SUBSCRIBE a")
    asker = Caller(next(node for node in world.nodes if node is not gateway.home))
    missed = f"but could not reach node {gateway.home.id}/{title} (no answer in time)"
    gateway.pause()
    assert str(asker.do("CLIENT KILL TYPE pubsub")) == f"ERR closed 5 of the connections, {missed}"


def test_a_node_that_may_let_the_user_in_again_is_named():
    world = begun(gateways=0)
    leader, _, lagging = leader_and_followers(world)
    asker, bob = Caller(leader), Caller(lagging, "AUTH bob x")
    world.network.is_dropped = lambda way, message: way[1] == lagging.id and type(message) is RaftMessage
    asker.do("ACL SETUSER bob off")
    assert f"could not reach node {lagging.id} " in str(asker.do("CLIENT KILL USER bob"))
    assert world.clock.run_for(15.0, lambda: not bob.link.is_open)


def test_a_node_without_a_majority_still_kills_its_own():
    world = begun(gateways=0)
    asker, bob = Caller(world.nodes[0]), Caller(world.nodes[0], "AUTH bob x")
    for node in world.nodes[1:]:
        node.crash()
    assert "node 1 (it may lack the latest changes of users), node 2 (" in str(asker.do("CLIENT KILL USER bob"))
    assert not bob.link.is_open


def test_overlong_filters_are_sent_to_nobody(world):
    asker = Caller(world.nodes[0])
    world.network.is_dropped = lambda _, message: type(message) is Ask
    assert asker.do(f"CLIENT KILL ADDR {'x' * 2000}") == 0
    assert "No such user" in str(asker.do(f"CLIENT KILL USER {'x' * 2000}"))
