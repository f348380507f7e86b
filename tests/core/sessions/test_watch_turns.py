"""WATCH on a busy key: transactions get through in a few tries, and writers wait only briefly."""

from functools import partial
from random import Random

import pytest

from riverbus import limits
from riverbus.core.sessions.watch_turns import WatchTurns
from riverbus.sim.clients import SimConnection, command
from tests.core.gateway.rig import Home
from tests.core.scripted_clients import ScriptedClient, calm_world, processes_of, run_all

LEADER, FOLLOWER, GATEWAY = 0, 1, -1
TRIES_MAX = 20


def counting(tries, counts, times):
    for _ in range(times):
        for number in range(1, TRIES_MAX + 1):  # noqa: B007 - used below
            yield ["WATCH h"]
            [count] = yield ["HGET h count"]
            *_, done = yield ["MULTI", f"HSET h count {int(count or 0) + 1}", "EXEC"]
            if done is not None:
                counts.append(int(count or 0))
                break
        tries.append(number)


def tries_under_writes(nodes, watchers, times=4):
    """Returns the tries of each transaction, while 400 writes a second come from all nodes and the gateway."""
    world, tries, counts = calm_world(nodes), [], []
    processes = processes_of(world)
    writers = [SimConnection(world.clock, Random(0), each, "writer", id, lambda: None) for each in processes]
    for number in range(4000):
        write = partial(writers[number % len(writers)].send, command(b"HINCRBY", b"h", b"other", b"1"))
        world.clock.after(number / 400, write)
    world.clock.run_for(0.05)
    clients = [ScriptedClient(world, processes[at], counting(tries, counts, times), pool_size=3) for at in watchers]
    run_all(world, clients, 9)
    assert sorted(counts) == list(range(len(counts)))
    return tries


@pytest.mark.parametrize(
    ("nodes", "watchers"),
    [(1, [LEADER] * 4), (3, [LEADER]), (3, [FOLLOWER]), (3, [GATEWAY]), (3, [LEADER, FOLLOWER, GATEWAY] * 2)],
)
def test_a_transaction_gets_through_in_a_few_tries(nodes, watchers):
    assert max(tries_under_writes(nodes, watchers)) <= 4


def test_without_turns_this_load_starves_it(monkeypatch):
    monkeypatch.setattr(WatchTurns, "is_needed", lambda *_: False)
    assert tries_under_writes(1, [LEADER]).count(TRIES_MAX) >= 2


@pytest.fixture
def turn():
    """A node, a client that has its turn on `k`, and another whose write waits for that."""
    home = Home()
    watcher, writer = home.connect(), home.connect()
    for count in (1, 2):
        watcher.do("WATCH k")
        assert writer.do("INCR k") == count
        assert watcher.do("MULTI", "SET k 0", "EXEC")[-1] is None
    assert watcher.do("WATCH k") == b"OK"
    assert writer.do("INCR k") == []
    assert home.connect().do("INCR other") == 1
    return home, watcher, writer


def test_idle_watchers_hold_a_writer_up_only_once(turn):
    home, watcher, writer = turn
    second = home.connect()
    assert second.do("WATCH k") == []
    home.advance(limits.WATCH_TURN_S)
    assert (writer.read(), second.read()) == ([3], [b"OK"])
    assert home.connect().do("WATCH k") == b"OK"
    assert writer.do("INCR k") == 4
    assert watcher.do("MULTI", "SET k 0", "EXEC")[-1] is None


@pytest.mark.parametrize("lines", [["UNWATCH"], ["MULTI", "DISCARD"], ["MULTI", "EXEC"], ["RESET"], []])
def test_a_turn_ends_when_its_client_stops_watching(turn, lines):
    _, watcher, writer = turn
    if lines:
        watcher.do(*lines)
    else:
        watcher.disconnect()
    assert writer.read() == [3]
