"""Transactions, scripts and commands with several writes are done as a whole, or not at all."""

import pytest

from riverbus import limits
from riverbus.commands import Eval
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.messages import DiskFull
from riverbus.wire.redis.table import command_of
from tests.core.fakes import FakeNode, ask, error_text, words_of
from tests.core.handlers.test_scripts import run_until_write
from tests.core.line_scripts import LineInterpreter

LARGE = "x" * 2000
ABORTED = "EXECABORT Transaction discarded because of: "


def connect(*lines, shards=1, memory=20_000):
    """With two shards, `a` and `c` are in one, and `b`, `d` and `f` in the other."""
    node = FakeNode(Rules((ChannelRule("small", payload=4),), shard_bytes_max=memory), shards)
    node.registry.interpreter = LineInterpreter()
    client = node.connect()
    for line in lines:
        assert not isinstance(ask(client, line), Exception)
    return client


def fill(client, room=0):
    """Fills the shard of `f`."""
    machine = client.node.machine(b"f")
    ask(client, "SET f x")
    assert ask(client, f"APPEND f {'x' * (machine.store.memory_max - machine.store.explicit_bytes - room)}") > 1


def commands_of(*lines):
    return [command_of(words_of(line)) for line in lines]


def eval_of(*lines):
    return Eval("\n".join(lines).encode(), (b"a", b"b"), (), "eval")


def multi(client, *lines):
    return client.do(*commands_of("MULTI", *lines, "EXEC"))[-1]


def script(client, *lines):
    return client.do(eval_of(*lines))


def script_in_multi(client, first, *lines):
    return client.do(*commands_of("MULTI", first), eval_of(*lines), *commands_of("EXEC"))[-1]


each_form = pytest.mark.parametrize("run", [multi, script, script_in_multi])


def assert_refused_whole(client, run, line, why, first="DEL a"):
    """`a` has the value 1."""
    text = error_text(run(client, first, "PUBLISH c news", line))
    assert why in text
    assert text.startswith(ABORTED) == (run is not script)
    assert (ask(client, "GET a"), ask(client, "XLEN c")) == (b"1", 0)


@pytest.mark.sampled
@each_form
@pytest.mark.parametrize("shards", [1, 2])
@pytest.mark.parametrize(
    "line",
    [
        "SET b {}",
        "MSET b 1 h {}",
        "APPEND f {}",
        "XADD b * f 1",
        "XADD d MAXLEN 9 * f {}",
        "PUBLISH d {}",
        "XGROUP CREATE d new 0",
        "XGROUP CREATECONSUMER d g ann",
        "INCR counter",
        "INCRBYFLOAT counter 1.5",
    ],
)
@pytest.mark.usefixtures("no_reserves")
@pytest.mark.usefixtures("shared_streams")
def test_a_write_without_memory_refuses_all(run, shards, line):
    client = connect("SET a 1", "XGROUP CREATE d g 0 MKSTREAM", shards=shards)
    fill(client)
    first = "DEL a" if run is multi else "INCR a"  # a script that has freed memory may add a little
    assert_refused_whole(client, run, line.format(LARGE), "OOM command not allowed", first)


@each_form
@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("PUBLISH small 12345", "channel's rule"),
        ("XADD small * field value", "channel's rule"),
        ("SET " + "{0}" * 9 + " v", "the limit is 16384"),
        ("RENAME d e", "CROSSSLOT"),
        ("MSETNX b 1 e 2", "CROSSSLOT"),
    ],
)
def test_a_size_a_rule_or_a_second_shard_refuses_all(run, line, why):
    assert_refused_whole(connect("SET a 1", "SET d 1", shards=2), run, line.format(LARGE), why)


@pytest.fixture
def low_limits(monkeypatch):
    lines = "XGROUP CREATE d g 0 MKSTREAM", "XGROUP CREATECONSUMER d g ann", f"SET b {'x' * 10_000}"
    client = connect("SET a 1", *lines, memory=10**9)
    for module, name, value in [
        ("streams.groups", "GROUPS_PER_STREAM_MAX", 1),
        ("streams.groups", "CONSUMERS_PER_GROUP_MAX", 1),
    ]:
        monkeypatch.setattr(limits, name, value)
        monkeypatch.setattr(f"riverbus.core.state.{module}.{name}", value)
    monkeypatch.setattr(limits, "VALUE_BYTES_MAX", 10_000)
    return client


@each_form
@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("APPEND b x", "maximum allowed size"),
        ("XGROUP CREATE d h 0", "too many groups"),
        ("XREADGROUP GROUP g bob STREAMS d >", "too many consumers"),
    ],
)
def test_a_limit_of_a_key_refuses_all(low_limits, run, line, why):
    assert_refused_whole(low_limits, run, line, why)


def test_a_consumer_joins_all_streams_or_none(low_limits):
    ask(low_limits, "XGROUP CREATE e g 0 MKSTREAM")
    assert "too many" in error_text(ask(low_limits, "XREADGROUP GROUP g bob STREAMS e d > >"))
    assert ask(low_limits, "XINFO CONSUMERS e g") == []


def test_a_script_with_too_much_work_does_nothing(monkeypatch):
    monkeypatch.setattr(limits, "SCRIPT_WORK_MAX", 5000)
    assert_refused_whole(connect("SET a 1"), script, "DEL" + " k" * limits.SCRIPT_WORK_MAX, "as much work")


@each_form
def test_a_full_disk_refuses_all(run):
    client = connect("SET a 1")
    client.node.engine.submit = lambda write: write.fail(DiskFull("no room"))
    assert error_text(run(client, "DEL a", "PUBLISH c news", "SET b 1")) == "MISCONF no room"
    assert (ask(client, "GET a"), ask(client, "XLEN c")) == (b"1", 0)


@pytest.mark.parametrize("shards", [1, 2])
@pytest.mark.parametrize("line", ["XADD {} * f {}", "XADD {} MAXLEN 99 * f {}", "PUBLISH {} {}"])
@pytest.mark.usefixtures("shared_streams")
def test_a_transaction_that_only_appends_is_refused_whole(line, shards):
    client = connect("XADD c * f 1", "XADD d * f 1", shards=shards)
    fill(client, room=5000)
    assert error_text(multi(client, *[line.format(key, LARGE) for key in "cd" * 5])).startswith(ABORTED + "OOM")
    assert ask(client, "XLEN c") == ask(client, "XLEN d") == 1


@pytest.mark.parametrize("shards", [1, 2])
def test_mset_is_refused_whole(shards):
    client = connect(shards=shards)
    fill(client, room=1000)
    assert error_text(ask(client, f"MSET a 1 b {LARGE}")).startswith("OOM")
    assert ask(client, "EXISTS a b") == 0
    assert ask(client, "MSET a 1 b 2") == b"OK"
    assert ask(client, "MGET a b") == [b"1", b"2"]


@each_form
@pytest.mark.parametrize(
    "line", ["DEL d", "XTRIM d MAXLEN 0", "XACK d g 1", "XGROUP DESTROY d g", "SET b 1", "MSET b 1", "DECR b"]
)
def test_what_only_frees_memory_passes(run, line):
    client = connect("SET b 10", "XADD d 1 f 1", "XGROUP CREATE d g 0")
    fill(client)
    ask(client, "XREADGROUP GROUP g ann STREAMS d >")
    [machine] = client.node.machines
    assert (before := machine.store.explicit_bytes) > machine.store.memory_max
    assert not isinstance(run(client, "PUBLISH c news", line), Exception)
    assert machine.store.explicit_bytes < before


@pytest.mark.parametrize("other", [(), ("SELECT 1", "SET a 1", "SELECT 0")])
@pytest.mark.parametrize("line", ["DEL f", "FLUSHALL", "FLUSHDB"])
def test_memory_that_a_transaction_frees_is_there_for_its_later_writes(line, other):
    client = connect(*other)
    fill(client)
    assert "OOM" in error_text(multi(client, line, f"SET b {LARGE * 11}"))
    assert multi(client, line, f"SET b {LARGE}")[1] == b"OK"


def test_a_wrong_type_or_syntax_fails_alone():
    client = connect("SET a 1")
    fill(client, room=2000)
    _, type_, syntax, last = multi(client, "SET b 1", "XADD a * f 1", "SET b 5 NOPE", "INCR b")
    assert (error_text(type_)[:9], error_text(syntax), last) == ("WRONGTYPE", "ERR syntax error", 2)


def overtaken(client, commands, line):
    """The reply to `commands` if another client's write comes between their preparation and the log."""
    node = client.node
    client.send(*commands)
    run_until_write(node)
    node.connect().send(*commands_of(line))
    for queue in node.queues:
        queue.reverse()
    node.settle()
    return client.read()[-1]


@pytest.mark.parametrize(("setup", "line"), [("PING", "PUBLISH b news"), ("XADD b 1 f 0", "XSETID b 9999999")])
@pytest.mark.usefixtures("slow_path")
@pytest.mark.usefixtures("shared_streams")
def test_a_script_whose_id_was_taken_runs_again(setup, line):
    client = connect(setup)
    id_ = overtaken(client, [eval_of("INCR a", "XADD b * f 1")], line)
    assert (ask(client, "GET a"), ask(client, "XRANGE b - +")[1:]) == (b"1", [[id_, [b"f", b"1"]]])


@pytest.mark.parametrize("option", ["", "CLAIM 60000"])
@pytest.mark.usefixtures("slow_path")
def test_a_script_gets_the_entries_that_it_was_told(option):
    client = connect("XADD b 1 f 1", "XADD b 2 f 2", "XGROUP CREATE b g 0")
    read = f"XREADGROUP GROUP g {{}} COUNT 1 {option} STREAMS b >"
    [[_, [entry]]] = overtaken(client, [eval_of("INCR a", read.format("ann"))], read.format("bob"))
    assert entry[0] == ask(client, "XPENDING b g - + 9 ann")[0][0] == b"2-0"
    assert ask(client, "GET a") == b"1"


@pytest.mark.usefixtures("shared_streams")
def test_at_the_leader_a_script_sees_the_ids_that_its_messages_take():
    client = connect()
    assert script(client, "PUBLISH b 1", "XADD b * f 2", "XTRIM b MAXLEN 1") == 1
    assert "smaller" in error_text(script(client, "INCR a", "PUBLISH d 1", "XADD d 5 f 2"))
    assert (ask(client, "GET a"), ask(client, "XLEN d")) == (b"1", 1), "as with any error, the earlier writes stay"


@pytest.mark.usefixtures("slow_path")
@pytest.mark.usefixtures("shared_streams")
def test_a_script_that_publishes_to_its_own_stream():
    client = connect()
    assert script(client, "PUBLISH b 1", "XADD b * f 2", "XTRIM b MAXLEN 1", "INCR a") == 1
    assert "smaller" in error_text(script(client, "INCR a", "PUBLISH d 1", "XADD d 5 f 2"))
    assert (ask(client, "GET a"), ask(client, "XLEN d")) == (b"1", 0)


@pytest.mark.usefixtures("shared_streams")
def test_the_shard_of_a_script_s_stream_decides():
    client = connect(shards=2)
    id_ = overtaken(client, [eval_of("INCR a", "XADD b * f 1")], "PUBLISH b news")
    assert (ask(client, "GET a"), ask(client, "XRANGE b - +")[1:]) == (b"1", [[id_, [b"f", b"1"]]])


@pytest.mark.usefixtures("shared_streams")
def test_a_conflict_in_a_later_shard_is_reported_and_the_script_is_completed():
    client = connect(shards=2)
    client.send(eval_of("XADD a * f 1", "XADD b * f 1"))
    run_until_write(client.node)
    client.node.connect().send(*commands_of("PUBLISH b news"))
    shard = client.node.shard_of(b"b")
    under_way = client.node.queues[shard].pop()
    client.node.commit()  # its keys are reserved, too late for the publish
    client.node.end_turn()
    client.node.release_reads()
    client.node.end_turn()
    assert any(client.node.queues)
    client.node.queues[shard].insert(0, under_way)
    reply = client.do()
    assert error_text(reply).startswith("UNKNOWN all writes of the script are done")
    assert (ask(client, "XLEN a"), ask(client, "XLEN b")) == (1, 2)


@pytest.mark.parametrize(
    "commands",
    [
        commands_of("MULTI", "SET a 1", f"SET b {LARGE}", "EXEC"),
        [eval_of("SET a 1", f"SET b {LARGE}")],
        commands_of(f"MSET a 1 b {LARGE}"),
    ],
)
def test_a_later_shard_that_fills_up_meanwhile_takes_its_part(commands):
    client = connect(shards=2)
    fill(client, room=3000)
    overtaken(client, commands, f"SET d {LARGE}")
    assert ask(client, "EXISTS a b d") == 3


def test_a_script_that_pops_before_it_adds_drains_a_queue_in_a_full_memory():
    jobs = [f"job{at}" for at in range(5)]
    client = connect(f"RPUSH a {' '.join(jobs)}")
    fill(client)
    for job in jobs:
        assert "OOM" in error_text(script(client, f"ZADD c 1 {job}{LARGE}", "LPOP a"))
        assert script(client, "LPOP a", f"ZADD c 1 {job},reserved") == 1
    assert (ask(client, "LLEN a"), ask(client, "ZCARD c")) == (0, 5)


def test_a_script_may_exceed_a_full_memory_only_a_little_and_not_again_and_again():
    client = connect("RPUSH a" + " job" * 100)
    fill(client)
    store = client.node.machine(b"a").store
    assert "OOM" in error_text(script(client, "LPOP a", f"RPUSH c {'x' * 2 * limits.SCRIPT_OVERDRAFT_BYTES}"))
    replies = [script(client, "LPOP a", f"RPUSH c {'x' * 1000}") for _ in range(5)]
    assert replies[0] == 1
    assert "OOM" in error_text(replies[-1])
    assert 0 < store.explicit_bytes - store.memory_max <= store.memory_max // limits.OVERDRAFT_SHARE
    assert ask(client, "LLEN a") + ask(client, "LLEN c") == 100


@each_form
def test_a_stream_is_described_in_full_after_a_write_to_it(run):
    reply = run(connect("XGROUP CREATE a g 0 MKSTREAM"), "XADD a 5-1 f v", "XINFO STREAM a FULL")
    described = reply if run is script else reply[-1]
    assert described[described.index(b"entries") + 1] == [[b"5-1", [b"f", b"v"]]]
