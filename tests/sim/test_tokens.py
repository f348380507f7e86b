"""In a simulated cluster, delivery ends at the first check after a token has expired or was revoked."""

from __future__ import annotations

import pytest

from riverbus import limits
from riverbus.core.pusher.withdrawals import withdraw
from riverbus.messages.pusher import Join
from riverbus.messages.revocations import ONLY_TOKENS
from riverbus.messages.tokens import Rights, issue
from riverbus.sim.world import Options, World
from tests.core.pusher.browser import Browser, say
from tests.core.pusher.test_grants import APP, OWN
from tests.sim.gateway_mutants import QUIET
from tests.sim.mutants import NO_DISK

EXPIRES_S = 3


@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.variation)])
def test_delivery_ends_at_nodes_and_gateways_though_the_leader_dies(seed: int) -> None:
    world = World(Options(seed, nodes=3, has_faults=False, changes=NO_DISK | QUIET | {"gateways": 2}))
    world.begin()
    for gateway in world.gateways:
        gateway._wall_offset_ms = 0  # each judges by its own clock
    for node in world.nodes:
        node.input().pusher.configure([APP])
    world.clock.run_for(3.0)
    leader = world.leader_of(0, world.nodes)
    servers = [each for each in (*world.nodes, *world.gateways) if each is not leader]
    pages = {"revoked": [], "expired": [], "valid": []}
    now_s = servers[0].input().wall_ms() / 1000
    for user, own in pages.items():
        token = issue(APP.secret, Rights(subscribe=(OWN,)), user, None, now_s, EXPIRES_S if user == "expired" else 600)
        for server in servers:
            own.append(page := Browser(server.input().pusher, APP))
            page.say(Join(OWN, token))

    def heard_of(text: str) -> dict[str, list[bool]]:
        for page in (page for own in pages.values() for page in own):
            if page.output.is_closed and not page.session.is_closed:
                page.session.on_closed()  # as its socket would
        say(servers[0].input(), OWN, text)
        world.clock.run_for(1.0)
        return {user: [("said", text) in page.take() for page in own] for user, own in pages.items()}

    world.clock.run_for(0.5)
    assert heard_of("before") == {user: [True] * 4 for user in pages}
    outcomes = []
    withdraw(servers[-1].input().pusher, APP, "revoked", ONLY_TOKENS, 0, outcomes.append)
    assert world.clock.run_for(2.0, lambda: bool(outcomes))
    assert not isinstance(outcomes[0], Exception)
    leader.crash()
    world.clock.run_for(EXPIRES_S + limits.WEB_POLL_S)
    assert heard_of("after") == {user: [user == "valid"] * 4 for user in pages}


def test_a_node_that_restarts_alone_knows_a_withdrawal_that_it_has_confirmed(monkeypatch) -> None:
    world = World(Options(1, nodes=3, has_faults=False, changes=NO_DISK | QUIET | {"has_upgrade": False}))
    world.begin()
    world.clock.run_for(2.0)
    for number in range(30):
        say(world.nodes[0].input(), OWN, str(number))
        world.clock.run_for(0.02)
    answers = []
    withdraw(world.nodes[0].input().pusher, APP, "ann", OWN, 0, answers.append)
    world.clock.run_for(5.0, lambda: bool(answers))
    assert answers == [None]
    for node in world.nodes:
        node.crash()
    monkeypatch.setattr(limits, "APPLIED_PER_TURN", 1)  # the replay takes many turns
    for node in world.nodes:
        node.start()
        world.clock.run_for(1.0, lambda node=node: node.takes_clients)
        assert node.engine.view.revocations.stamp_of(APP.id, "ann", OWN)
        node.crash()
