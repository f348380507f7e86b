"""Long transactions of several clients wait for each other, and no command times out behind them."""

import pytest

from riverbus import limits
from tests.core.scripted_clients import ScriptedClient, calm_world, processes_of, run_all

WAIT_S = 1.0
MEMBERS = 120
BYSTANDERS = [["INCR n"], ["ZCARD z0"], ["EVAL return(redis.call('incr','m')) 0"], ["MULTI", "LPOP l", "EXEC"]]


@pytest.mark.parametrize("nodes", [1, 3])
def test_neither_they_nor_bystanders_are_refused(nodes, monkeypatch):
    """A turn takes 20 ms and two commands. So it takes longer than WAIT_S to encode one of them, or to apply it."""
    monkeypatch.setattr(limits, "STEPPED_FROM_WORK", 8)
    monkeypatch.setattr(limits, "STEP_WORK", 2)
    world = calm_world(nodes, wait_s=WAIT_S, turn_s=0.02)
    processes, results, replies = processes_of(world), [], []

    def adding(number):
        *_, result = yield ["MULTI", *(f"ZADD z{number} 1 m{at}" for at in range(MEMBERS)), "EXEC"]
        results.append(result)

    def asking(lines):
        while len(results) < 5:
            replies.extend((yield lines))
            yield 0.5

    began = world.clock.now
    clients = [ScriptedClient(world, processes[at], adding(number)) for number, at in enumerate((0, 0, 0, 1, -1))]
    clients += [ScriptedClient(world, each, asking(lines)) for each in processes for lines in BYSTANDERS]
    run_all(world, clients, 120)
    assert results == [[1] * MEMBERS] * 5
    assert [reply for reply in replies if isinstance(reply, Exception)] == []
    assert world.clock.now - began > 5 * WAIT_S
