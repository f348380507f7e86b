"""Scripts that run concurrently and share commits behave as if they ran one after the other."""

from __future__ import annotations

import gc
import random
from collections.abc import Generator
from typing import Any

import pytest

from riverbus.commands import Eval, GetString
from riverbus.core.handlers.scripting.batches import ScriptBatch
from riverbus.messages import NotAccepted, Reply
from tests.core.fakes import FakeClient, FakeNode, ask, error_text
from tests.core.handlers.test_admission import LARGE, connect, eval_of, fill, nouns, overtaken
from tests.core.handlers.test_scripts import call, with_scripts
from tests.core.line_scripts import LineInterpreter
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


@pytest.mark.parametrize("line", ["XLEN b", "XREVRANGE b + - COUNT 1", "XTRIM b MAXLEN 1"])
def test_a_script_that_uses_no_group_does_not_conflict_with_consumers(line, monkeypatch):
    client = connect("XADD b 1 f 1", "XGROUP CREATE b g 0")
    monkeypatch.delattr(ScriptBatch, "conflicted")
    overtaken(client, [eval_of("XADD b 2 f 2", line)], "XREADGROUP GROUP g ann STREAMS b >")
    assert ask(client, "XRANGE b 2 2") == [[b"2-0", [b"f", b"2"]]]


def test_a_script_may_use_any_number_of_groups():
    client = connect("XADD b 1 f 1", *[f"XGROUP CREATE b {group} 0" for group in range(8)])
    reads = [f"XREADGROUP GROUP {group} ann STREAMS b >" for group in range(8)]
    assert client.do(eval_of("XADD b 2 f 2", *reads, "XACK b 0 1 2 3")) == 2


def test_a_suspect_of_script_kill_runs_again_as_one():
    client, runs = connect(), []
    client.node.registry.script_scheduler.interpreter.run = lambda *run: runs.append(run)
    client.do(eval_of("PING"))
    runs[0][1].stopped(None, True)
    client.node.settle()
    assert [script.is_suspect for script, _ in runs] == [False, True]


def together(node, scripts, delay_s=0.0):
    """The replies to scripts that each come on their own connection."""
    clients = [node.connect() for _ in scripts]
    for client, script in zip(clients, scripts, strict=True):
        client.session.handle([script])
    node.end_turn()
    node.release_reads()
    node.advance(delay_s)
    node.settle()
    return [client.read()[0] for client in clients]


def test_scripts_that_add_and_publish_to_one_name_share_a_commit(node, client):
    def announce(keys, arguments):
        id_ = yield from commands("XADD b MAXLEN ~ 500 * f 1")
        yield from commands(f"PUBLISH b {id_.decode()}", "EXPIRE b 60")
        return id_

    def commands(*lines):
        for command in nouns(*lines):
            reply = yield command
        return reply

    with_scripts(node, announce=announce)
    listener = node.connect()
    ask(listener, "SUBSCRIBE b")
    before = node.machine(b"b").applied_index
    ids = together(node, [call("announce", b"b")] * 20, delay_s=0.01)
    assert node.machine(b"b").applied_index == before + 1
    assert [id_ for id_, fields in ask(client, "XRANGE b - +") if fields[0] == b"f"] == ids
    assert [message[2] for message in listener.read()] == ids


@pytest.mark.parametrize("seed", seeds(10))
def test_no_script_notices_that_publishes_come_last(seed):
    dice = random.Random(seed)
    rare = ["XLEN b", "DEL b", "EXPIRE b 0", "SET b 1", "RENAME b a", "XADD b MAXLEN 2 * f 1", "XTRIM b MAXLEN 3"]
    lines = [*rare, *["XADD b * f 1\nPUBLISH b 1", "PUBLISH b 2", "EXPIRE b 60"] * 4]
    serial, client = connect(memory=10**9), connect(memory=10**9)
    for _ in range(10):
        scripts = [
            eval_of(*dice.choices(lines, k=dice.randint(1, 2)), dice.choice(["PING", "TYPE b"])) for _ in range(4)
        ]
        scripts.append(eval_of("XLEN b"))
        assert repr(together(client.node, scripts)) == repr([serial.do(script) for script in scripts])


@pytest.mark.parametrize("steps_before", range(6))
def test_a_batch_outlives_the_connection_of_its_first_script(steps_before):
    gone, steps = connect(), []
    node, client = gone.node, gone.node.connect()
    node.registry.script_scheduler.interpreter = LineInterpreter(steps.append)
    gone.session.handle([eval_of("INCR a", "DBSIZE", "INCR a")])
    client.send(eval_of("INCR b", "GET a"))
    for number in range(20):
        if number == steps_before:
            gone.disconnect()
            node.advance(2)
        node.settle()
        if steps:
            steps.pop(0)()
    assert not hasattr(gone.session, "pipeline")
    assert client.read() in ([None], [b"2"])
    assert ask(client, "GET b") == b"1"


def test_scripts_leave_no_reference_cycles():
    client = connect("XADD b 1 f 1", "XGROUP CREATE b g 0")
    scripts = [eval_of("INCR a", line) for line in ("XACK b g 1", "DBSIZE", "PUBLISH small 12345", "DEL b")]
    gc.collect()
    gc.disable()
    try:
        overtaken(client, scripts[:1], "INCR a")
        client.do(*scripts)
        assert gc.collect() == 0
    finally:
        gc.enable()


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
    client.node.registry.script_scheduler.interpreter = LineInterpreter(steps.append)
    client.send(*scripts)
    client.node.settle()
    while steps:
        steps.pop(dice.randrange(len(steps)))()
        client.node.settle()
    assert list(map(repr, client.read())) == [repr(serial.do(script)) for script in scripts]
    reads = nouns("MGET a b c d", *[f"XRANGE s{key} - +" for key in "abcd"])
    assert client.do(*reads) == serial.do(*reads)
