"""A ban succeeds only if no node can still serve the user, and a node that is down does not prevent that for long."""

from __future__ import annotations

from contextlib import ExitStack

import msgspec
import pytest

from riverbus.commands import Publish
from riverbus.core.model.rules import NONE
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher.withdrawals import Outcome, withdraw
from riverbus.core.sessions.access_lease import EXPIRED_AFTER_S, LEASE_S
from riverbus.messages.revocations import EVERYTHING
from riverbus.sim.node import SimNode
from riverbus.sim.world import Options, World
from tests.core.long_work import long_entry
from tests.core.pusher.browser import Browser
from tests.core.pusher.test_grants import APP, OWN
from tests.core.pusher.test_withdrawals import named
from tests.sim.test_tokens import NO_DISK, QUIET


class Cluster:
    """Three nodes. A page is subscribed at `far`, and the backend uses `near`."""

    def __init__(self, is_far_the_leader: bool) -> None:
        changes = NO_DISK | QUIET | {"has_upgrade": False, "shards": 1}
        self.world = world = World(Options(1, nodes=3, has_faults=False, changes=changes))
        world.begin()
        world.clock.run_for(2.0)
        for node in world.nodes:
            node.input().pusher.configure([APP])
        self.far = next(node for node in world.nodes if node.engine.leads(0) == is_far_the_leader)
        self.near = next(node for node in world.nodes if node is not self.far)
        self.page = Browser(self.far.input().pusher, APP)
        self.page.say(named(self.page, OWN))
        world.clock.run_for(2.0)

    def ban(self) -> Outcome:
        answers: list[Outcome] = []
        withdraw(self.near.input().pusher, APP, "ann", EVERYTHING, 0, answers.append)
        assert self.world.clock.run_for(30.0, lambda: bool(answers))
        return answers[0]

    def publish_past_the_log(self, node: SimNode) -> None:
        event = msgspec.json.encode({"event": "said", "data": "secret"})
        command = Publish(APP.prefix + OWN.encode(), 0, [event])
        node.while_running(lambda: submit_one(node.input(), None, command, ack=NONE))


@pytest.mark.parametrize("is_far_the_leader", [False, True])
@pytest.mark.parametrize("fault", ["crash", "freeze", "partition"])
def test_a_ban_waits_until_a_silent_node_has_lost_its_lease(fault, is_far_the_leader) -> None:
    cluster = Cluster(is_far_the_leader)
    far, clock, network = cluster.far, cluster.world.clock, cluster.world.network
    cluster.publish_past_the_log(far)
    clock.run_for(0.1)
    assert cluster.page.take() == [("said", "secret")]
    {"crash": far.kill, "freeze": far.pause, "partition": lambda: network.cut(network.ways_of([far.id]))}[fault]()
    clock.run_for(3.0)
    began = clock.now
    assert cluster.ban() is None
    assert LEASE_S - 3.0 < clock.now - began <= EXPIRED_AFTER_S
    began = clock.now
    assert cluster.ban() is None
    assert clock.now - began < LEASE_S / 2  # the node is still down, but no longer holds up a ban
    if fault == "crash":
        far.revive()
        assert not far.input().registry.access_lease.is_held
        return
    cluster.publish_past_the_log(far)  # a frozen node handles this first when it wakes up
    if fault == "freeze":
        far.resume()
    clock.run_for(1.0)
    assert (cluster.page.take(), cluster.page.output.is_closed) == ([], True)


@pytest.mark.parametrize("is_far_the_leader", [False, True])
def test_long_work_on_all_nodes_disconnects_nobody(is_far_the_leader) -> None:
    cluster = Cluster(is_far_the_leader)
    far, clock = cluster.far, cluster.world.clock
    with ExitStack() as work:
        for node in cluster.world.nodes:
            work.enter_context(long_entry(node.input()))
        clock.run_for(10 * LEASE_S)
        assert not far.input().registry.access_lease.is_held
        cluster.publish_past_the_log(far)
        clock.run_for(1.0)
        assert cluster.page.take() == []
        assert not any(node.engine.is_unfit() for node in cluster.world.nodes)
    clock.run_for(2.0)
    assert (cluster.page.take(), cluster.page.output.is_closed) == ([("said", "secret")], False)


def test_a_busy_node_delivers_nothing_that_follows_a_ban_which_it_could_not_confirm() -> None:
    cluster = Cluster(is_far_the_leader=False)
    with long_entry(cluster.far.input()):
        assert cluster.ban() is None
        cluster.publish_past_the_log(cluster.far)
        cluster.world.clock.run_for(1.0)
    cluster.world.clock.run_for(2.0)
    assert (cluster.page.take(), cluster.page.output.is_closed) == ([], True)


@pytest.mark.parametrize("has_silent_edge", [False, True])
def test_a_node_that_stopped_cleanly_delays_a_ban_only_for_its_edges_and_until_it_restarts(has_silent_edge) -> None:
    cluster = Cluster(is_far_the_leader=False)
    far, clock = cluster.far, cluster.world.clock
    core = far.input()
    if has_silent_edge:
        core.registry.gateways.lease_requests[2**40] = core.time()
    core.registry.confirmations.give_up_lease(lambda _: None)
    clock.run_for(0.2)
    far.kill()
    began = clock.now
    assert cluster.ban() is None
    assert (clock.now - began > LEASE_S / 2) == has_silent_edge
    far.revive()
    clock.run_for(3.0)
    far.kill()
    began = clock.now
    assert cluster.ban() is None
    assert clock.now - began > LEASE_S / 2
