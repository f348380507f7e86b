"""The publishes of gateways wait for a script that has reserved their stream, like those of a node."""

from functools import partial
from random import Random

import pytest

from riverbus import limits
from riverbus.sim.clients import SimConnection, command
from riverbus.sim.world import Options, World
from tests.core.fakes import error_text
from tests.core.line_scripts import LineInterpreter
from tests.sim.gateway_mutants import QUIET
from tests.sim.mutants import NO_DISK

SCRIPT = b"XLEN s\nXADD s * a 1"


def run(home, steps, count):
    for _ in range(count):
        steps.pop(0)()
        home.settle()


@pytest.mark.usefixtures("slow_path")
@pytest.mark.usefixtures("shared_streams")
def test_a_gateways_batches_wait_for_the_second_attempt_and_keep_their_order(home, linked):
    steps = []
    home.registry.interpreter = LineInterpreter(steps.append)
    scripter, publishers, subscriber = home.connect(), [linked.connect() for _ in range(3)], linked.connect()
    subscriber.do("SUBSCRIBE s other")
    scripter.do([b"EVAL", SCRIPT, b"1", b"s"])
    run(home, steps, 1)
    assert publishers[0].do("PUBLISH s 0") == 1
    run(home, steps, 2)  # a conflict
    assert [publishers[1].do("PUBLISH s 1"), publishers[2].do("PUBLISH other 2")] == [[], []]
    home.advance(0.4)  # both are sent again
    run(home, steps, 3)
    assert isinstance(scripter.read()[0], bytes)
    assert [each.read() for each in publishers[1:]] == [[1], [1]]
    assert [each for each in subscriber.messages() if len(each) == 1] == [b"0", b"1", b"2"]


@pytest.mark.usefixtures("slow_path")
@pytest.mark.usefixtures("shared_streams")
def test_a_write_behind_a_parked_batch_waits_only_until_its_deadline(home, linked, monkeypatch):
    for limit in ("SCRIPT_RESERVATION_S", "SCRIPT_RESERVATION_S_MAX"):  # as if the script renewed it
        monkeypatch.setattr(limits, limit, 60)
    steps = []
    home.registry.interpreter = LineInterpreter(steps.append)
    scripter, rival, bystander = linked.connect(), linked.connect(), linked.connect()
    scripter.do([b"EVAL", SCRIPT, b"1", b"s"])
    run(home, steps, 1)
    rival.do("PUBLISH s 0")
    run(home, steps, 2)  # a conflict
    rival.do("PUBLISH s 1")
    bystander.do("SET other 1")
    home.advance(limits.FAILOVER_WAIT_S - 1)
    assert bystander.read() == []
    home.advance(2)
    assert error_text(*bystander.read()).startswith("UNKNOWN")
    assert home.registry.counters.slow_path_scripts == {"needs_node": 1}


def slowly(world, node, step):
    world.clock.after(0.005, partial(node.on_client_bytes, step))


def send_at(world, server, words, replies, times):
    connection = SimConnection(world.clock, Random(times[0]), server, "client:1", replies.append, lambda: None)
    for delay_s in times:
        world.clock.after(delay_s, partial(connection.send, command(*words)))


@pytest.mark.full
@pytest.mark.parametrize(("nodes", "workers"), [(1, 1), (3, 0)])
@pytest.mark.usefixtures("each_path")
def test_no_script_is_refused_beside_eight_publishers_at_a_gateway(nodes, workers):
    changes = {"nodes": nodes, "gateways": 1, "workers": workers, "publishers": 0, "turn_s": 0.0005}
    world = World(Options(1, has_faults=False, changes=NO_DISK | QUIET | changes))
    world.begin()
    world.clock.run_until(world.clock.now + 3.0)
    [gateway] = world.gateways
    for node in world.nodes:
        node.engine.registry.interpreter = LineInterpreter(partial(slowly, world, node))
    for server in (gateway, *world.nodes):
        published, scripted = [], []
        for number in range(8):
            send_at(world, gateway, (b"PUBLISH", b"s", b"x"), published, [at / 1000 for at in range(number, 600, 8)])
        send_at(world, server, (b"EVAL", SCRIPT, b"1", b"s"), scripted, [0.05, 0.15, 0.25])
        world.clock.run_until(world.clock.now + 0.6)
        assert list(map(type, scripted)) == [bytes] * 3  # while the others still publish
        world.clock.run_until(world.clock.now + 0.2)
        assert list(map(type, published)) == [int] * 600
