"""Scripts that run concurrently and share commits behave as if they ran one after the other."""

from __future__ import annotations

import random
from collections.abc import Generator
from typing import Any

import pytest

from riverbus.commands import Eval, GetString
from riverbus.messages import NotAccepted, Reply
from riverbus.sim.interpreter import SimInterpreter
from tests.core.fakes import FakeClient, FakeNode, ask, error_text
from tests.core.handlers.test_admission import LARGE, connect, eval_of, fill, nouns, overtaken
from tests.core.handlers.test_scripts import call, with_scripts
from tests.core.seeds import seeds


def read(keys: Any, arguments: Any) -> Generator[Any, Any, Reply]:
    return (yield GetString(keys[0]))


def test_a_script_whose_shard_can_t_be_read_yet_holds_up_no_other(node: FakeNode, client: FakeClient) -> None:
    with_scripts(node, read=read)
    node.connect().send(call("read", b"key"))
    assert not node.registry.script_scheduler.interpreter.callers
    assert client.do(call("read", b"other")) is None


def test_without_a_majority_a_script_is_refused_as_soon_as_a_write(node: FakeNode, client: FakeClient) -> None:
    with_scripts(node, read=read)
    node.refusal = NotAccepted("no majority")
    assert error_text(client.do(call("read", b"key"))) == "CLUSTERDOWN no majority"


def test_pipelined_scripts_share_a_commit_and_other_commands_wait_for_them():
    client = connect(memory=10**9)
    [machine] = client.node.machines
    before = machine.applied_index
    assert client.do(*[eval_of("INCR a")] * 50, *nouns("GET a")) == [*range(1, 51), b"50"]
    assert machine.applied_index == before + 1


@pytest.mark.parametrize("line", [f"SET b {LARGE}", "PUBLISH small 12345"], ids=["by the shard", "by the node"])
def test_a_script_that_is_refused_leaves_no_trace_in_its_batch(line):
    client = connect("SET a 0")
    fill(client, room=1000)
    before, refused, after = client.do(eval_of("INCR a"), eval_of("INCR a", line), eval_of("INCR a"))
    assert (before, after) == (1, 2)
    assert isinstance(refused, Exception)


def test_a_script_that_has_read_a_group_conflicts_with_its_consumers():
    client = connect("XADD b 1 f 1", "XGROUP CREATE b g 0")
    assert overtaken(client, [eval_of("INCR a", "XPENDING b g")], "XREADGROUP GROUP g ann STREAMS b >")[0] == 1


def test_a_script_claims_no_entry_that_became_idle_before_its_commit():
    client = connect("XADD b 1 f 1", "XGROUP CREATE b g 0", "XREADGROUP GROUP g ann STREAMS b >")
    client.send(eval_of("XCLAIM b g bob 100 1 JUSTID"))
    client.node.release_reads()
    client.node.advance(0.2)
    client.node.settle()
    assert client.read() == [[]]
    assert ask(client, "XPENDING b g")[3] == [[b"ann", b"1"]]


LINES = (
    "INCR {}", "APPEND {} 1", "GET {}", "DEL {}", "MGET {} {}", "RENAME {} {}", "EXISTS {} s{}", "DBSIZE", "PING",
    "XADD s{} MAXLEN 3 * f 1", "XLEN s{}", "XTRIM s{} MAXLEN 1", "PUBLISH s{} 1", "DEL s{}", "PUBLISH small 12345",
)  # fmt: skip


@pytest.mark.parametrize("shards", [1, 2])
@pytest.mark.parametrize("seed", seeds(10))
def test_any_interleaving_of_a_pipeline_has_the_results_of_its_order(seed, shards):
    dice, steps, scripts = random.Random(seed), [], []
    for _ in range(60):
        keys = dice.choices("abcd", k=2)
        lines = [line.format(*keys) for line in dice.choices(LINES, k=dice.randint(1, 3))]
        declared = dice.choice([(), (keys[0].encode(), b"s" + keys[0].encode())])
        scripts.append(Eval("\n".join(lines).encode(), declared, ()))
    serial, client = (connect(shards=shards, memory=10**9) for _ in range(2))
    client.node.registry.script_scheduler.interpreter = SimInterpreter(steps.append)
    client.send(*scripts)
    client.node.settle()
    while steps:
        steps.pop(dice.randrange(len(steps)))()
        client.node.settle()
    assert list(map(repr, client.read())) == [repr(serial.do(script)) for script in scripts]
    reads = nouns("MGET a b c d", *[f"XRANGE s{key} - +" for key in "abcd"])
    assert client.do(*reads) == serial.do(*reads)
