"""Scripts run one after the other and share commits, and none holds up those of other keys for long."""

from __future__ import annotations

import random
from collections.abc import Generator
from functools import partial
from typing import Any

import pytest

from riverbus import limits
from riverbus.commands import Eval, GetString
from riverbus.core.loop.cold_reads import Gate, waiting_for
from riverbus.core.state.drafts import draft
from riverbus.messages import NotAccepted, Reply
from tests.core.fakes import FakeClient, FakeNode, ask, error_text
from tests.core.handlers.test_admission import LARGE, commands_of, connect, eval_of, fill, overtaken
from tests.core.handlers.test_scripts import call, run_some_turns, run_until_write, with_scripts
from tests.core.line_scripts import LineInterpreter
from tests.core.seeds import seeds
from tests.core.shapes import newest_level
from tests.kit.cycles import cycles_left


def read(keys: Any, arguments: Any) -> Generator[Any, Any, Reply]:
    return (yield GetString(keys[0]))


@pytest.mark.usefixtures("slow_path")
def test_a_script_whose_shard_can_t_be_read_yet_holds_up_no_other(node: FakeNode, client: FakeClient) -> None:
    with_scripts(node, read=read)
    node.connect().send(call("read", b"key"))
    node.advance(0)
    assert node.waiting_reads.pop()
    assert client.do(call("read", b"other")) is None


@pytest.mark.usefixtures("each_path")
def test_without_a_majority_a_script_is_refused_as_soon_as_a_write(node: FakeNode, client: FakeClient) -> None:
    with_scripts(node, read=read)
    node.refusal = NotAccepted("no majority")
    assert error_text(client.do(call("read", b"key"))) == "CLUSTERDOWN no majority"


def test_pipelined_scripts_share_a_commit_and_other_commands_wait_for_them():
    client = connect(memory=10**9)
    [machine] = client.node.machines
    before = machine.applied_index
    assert client.do(*[eval_of("INCR a")] * 50, *commands_of("GET a")) == [*range(1, 51), b"50"]
    assert machine.applied_index == before + 1


@pytest.mark.parametrize("line", [f"SET b {LARGE}", "PUBLISH small 12345"], ids=["by the shard", "by the node"])
@pytest.mark.usefixtures("each_path")
def test_a_script_that_is_refused_leaves_no_trace_among_its_neighbours(line):
    client = connect("SET a 0")
    fill(client, room=1000)
    before, refused, after = client.do(eval_of("INCR a"), eval_of("INCR a", line), eval_of("INCR a"))
    assert (before, after) == (1, 2)
    assert isinstance(refused, Exception)


@pytest.mark.usefixtures("slow_path")
def test_a_script_that_has_read_a_group_conflicts_with_its_consumers():
    client = connect("XADD b 1 f 1", "XGROUP CREATE b g 0")
    assert overtaken(client, [eval_of("INCR a", "XPENDING b g")], "XREADGROUP GROUP g ann STREAMS b >")[0] == 1


@pytest.mark.usefixtures("slow_path")
def test_a_script_claims_no_entry_that_became_idle_before_its_commit():
    client = connect("XADD b 1 f 1", "XGROUP CREATE b g 0", "XREADGROUP GROUP g ann STREAMS b >")
    client.send(eval_of("XCLAIM b g bob 100 1 JUSTID"))
    run_until_write(client.node)
    client.node.advance(0.2)
    client.node.settle()
    assert client.read() == [[]]
    assert ask(client, "XPENDING b g")[3] == [[b"ann", b"1"]]


@pytest.mark.parametrize("line", ["XLEN b", "XREVRANGE b + - COUNT 1", "XTRIM b MAXLEN 1"])
@pytest.mark.usefixtures("slow_path")
def test_a_script_that_uses_no_group_does_not_conflict_with_consumers(line, monkeypatch):
    client = connect("XADD b 1 f 1", "XGROUP CREATE b g 0")
    monkeypatch.setattr(limits, "SCRIPT_TRIES", 1)
    overtaken(client, [eval_of("XADD b 2 f 2", line)], "XREADGROUP GROUP g ann STREAMS b >")
    assert ask(client, "XRANGE b 2 2") == [[b"2-0", [b"f", b"2"]]]


@pytest.mark.usefixtures("each_path")
def test_a_script_may_use_any_number_of_groups():
    client = connect("XADD b 1 f 1", *[f"XGROUP CREATE b {group} 0" for group in range(8)])
    reads = [f"XREADGROUP GROUP {group} ann STREAMS b >" for group in range(8)]
    assert client.do(eval_of("XADD b 2 f 2", *reads, "XACK b 0 1 2 3")) == 2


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


def test_the_waiting_scripts_of_a_shard_are_one_entry_without_a_read_index():
    node = connect(memory=10**9).node
    node.engine.await_read_index = None
    before, names = node.machines[0].applied_index, [b"%d" % number for number in range(100)]
    assert together(node, [Eval(b"INCR %b" % name, (name,), ()) for name in names]) == [1] * 100
    assert node.machines[0].applied_index == before + 1


def test_pipelined_scripts_that_publish_to_one_of_their_keys_share_a_commit():
    client = connect(memory=10**9)
    before = client.node.machines[0].applied_index
    assert client.do(*[eval_of("PUBLISH b 1", "INCR a")] * 50) == [*range(1, 51)]
    assert client.node.machines[0].applied_index == before + 1


@pytest.mark.parametrize("lines", [["GET a"], ["GET a", "XLEN a"], ["INCR a", "PUBLISH small 12345"]])
@pytest.mark.usefixtures("slow_path")
def test_a_script_that_only_reads_or_fails_waits_for_a_read_index(lines):
    client = connect("SET a 1")
    client.send(eval_of(*lines))
    client.node.advance(0)
    assert (client.read(), client.node.queues, len(client.node.waiting_reads)) == ([], [[]], 1)
    client.node.settle()
    assert len(client.read()) == 1


@pytest.mark.usefixtures("each_path")
def test_a_script_that_only_reads_sees_what_was_committed_while_it_waited():
    client = connect("SET a 1")
    client.node.connect().send(*commands_of("SET a 2"))
    client.send(eval_of("GET a"))
    client.node.advance(0)
    client.node.commit(most=1)
    assert client.do() == b"2"


@pytest.mark.usefixtures("each_path")
def test_a_script_that_only_reads_is_not_starved_by_writes_and_later_scripts():
    client, runs = connect("SET a 0"), 0
    client.send(eval_of("GET a"))
    while not client.read() and (runs := runs + 1) < 10:
        client.node.connect().send(eval_of("GET a"))
        client.node.connect().send(*commands_of("INCR a"))
        client.node.advance(0)
        client.node.commit()
        client.node.release_reads()
        client.node.end_turn()
    assert runs < 4


@pytest.mark.usefixtures("each_path")
def test_scripts_that_share_a_commit_are_judged_again_if_their_rights_change_before_it():
    admin = connect("ACL SETUSER ann on nopass ~* +@all")
    node, client = admin.node, admin.node.connect()
    ask(client, "AUTH ann x")
    admin.send(*commands_of("ACL SETUSER ann -incr"))
    client.send(eval_of("INCR a"), eval_of("INCR a"))
    node.advance(0)
    node.commit(most=1)
    assert [error_text(reply)[:6] for reply in client.do()] == ["NOPERM"] * 2


@pytest.mark.parametrize("at", range(3))
def test_a_script_that_pauses_holds_up_other_keys_only_for_a_short_time(at):
    class Pausing(LineInterpreter):
        def run(self, script, caller):
            reply = yield from super().run(script, caller)
            if script.call.keys == (b"e",):
                yield from waiting_for(gate)
            return reply

    node, gate = FakeNode(), Gate(is_closed=True)
    node.registry.interpreter = Pausing()
    scripts = [call("INCR a", b"a"), call("INCR a", b"a")]
    scripts.insert(at, call("INCR e\nINCR e", b"e"))
    clients = [node.connect() for _ in range(4)]
    for client, script in zip(clients, scripts, strict=False):
        client.session.handle([script])
    run_some_turns(node)
    clients[3].send(call("INCR i", b"i"))
    node.advance(limits.DRAFT_OVERDUE_S)
    node.settle()
    slow_client = clients.pop(at)
    assert [client.read() for client in (slow_client, *clients)] == [[], [1], [2], [1]]
    gate.open()
    assert slow_client.do() == 2


@pytest.mark.usefixtures("each_path")
def test_a_long_script_replays_only_a_few_writes_when_it_needs_more_of_a_stream(monkeypatch):
    def count(write, *given):
        executed.append(given)
        return write(*given)

    client, executed = connect("XADD b * f 1", memory=10**9), []
    monkeypatch.setattr(draft, "_REPLAYED_MAX", 32)
    monkeypatch.setattr(draft, "_LOG_WRITES", {kind: partial(count, it) for kind, it in draft._LOG_WRITES.items()})
    assert client.do(eval_of(*["XADD b * f 1"] * 300, *[f"XACK b {group} 1" for group in range(8)], "XLEN b")) == 301
    assert 300 < len(executed) < 400


@pytest.mark.parametrize(("reads", "is_refused"), [(1, False), (200, True)])
@pytest.mark.parametrize(
    ("add_", "read_"), [("RPUSH a", "LRANGE b 0 -1"), ("HSET a", "HGETALL b"), ("ZADD a", "ZRANGE b 0 9999 BYSCORE")]
)
def test_the_work_of_a_read_counts_what_the_script_has_added(monkeypatch, add_, read_, reads, is_refused):
    monkeypatch.setattr(limits, "DRAFT_WORK", 2000)
    monkeypatch.setattr(limits, "SCRIPT_WORK_MAX", 2000)
    pairs = "".join(f" {number} {number}" for number in range(1000))
    reply = connect(memory=10**9).do(eval_of(add_ + pairs, "RENAME a b", *[read_] * reads, "EXISTS b"))
    assert "as much work" in error_text(reply) if is_refused else reply == 1


@newest_level
def test_scripts_that_add_and_publish_to_one_name_share_a_commit(node, client):
    def announce(keys, arguments):
        id_ = yield from commands("XADD b MAXLEN ~ 500 * f 1")
        yield from commands(f"PUBLISH b {id_.decode()}", "EXPIRE b 60")
        return id_

    def commands(*lines):
        for command in commands_of(*lines):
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
def test_scripts_that_publish_have_the_same_results_together_as_one_by_one(seed):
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
@pytest.mark.usefixtures("each_path")
def test_a_script_outlives_the_connection_of_the_one_before_it(steps_before):
    gone, steps = connect(), []
    node, client = gone.node, gone.node.connect()
    node.registry.interpreter = LineInterpreter(steps.append)
    gone.session.handle([eval_of("INCR a", "LASTSAVE", "INCR a")])
    client.send(eval_of("INCR b", "GET a"))
    for number in range(20):
        if number == steps_before:
            gone.disconnect()
            node.advance(2)
        run_some_turns(node)
        if steps:
            steps.pop(0)()
    assert not hasattr(gone.session, "pipeline")
    assert client.read() in ([None], [b"2"])
    assert ask(client, "GET b") == b"1"


@pytest.mark.usefixtures("each_path")
def test_scripts_leave_no_reference_cycles():
    client = connect("XADD b 1 f 1", "XGROUP CREATE b g 0")
    scripts = [eval_of("INCR a", line) for line in ("XACK b g 1", "LASTSAVE", "PUBLISH small 12345", "DEL b")]
    with cycles_left() as cycles:
        overtaken(client, scripts[:1], "INCR a")
        client.do(*scripts)
    assert not cycles


LINES = (
    "INCR {}", "APPEND {} 1", "GET {}", "DEL {}", "MGET {} {}", "RENAME {} {}", "EXISTS {} s{}", "DBSIZE", "PING",
    "LASTSAVE", "KEYS *",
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
    client.node.registry.interpreter = LineInterpreter(steps.append)
    client.send(*scripts)
    for _ in range(1000):
        if client.session.pipeline.is_idle:
            break
        run_some_turns(client.node)
        if steps:
            steps.pop(dice.randrange(len(steps)))()
    client.node.settle()
    assert list(map(repr, client.read())) == [repr(serial.do(script)) for script in scripts]
    reads = commands_of("MGET a b c d", *[f"XRANGE s{key} - +" for key in "abcd"])
    assert client.do(*reads) == serial.do(*reads)
