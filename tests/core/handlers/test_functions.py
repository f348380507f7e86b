"""Libraries, FCALL and flags, with the real Lua. tests/clients/test_functions.py compares replies with Redis."""

from random import Random

import pytest

from riverbus import limits
from riverbus.commands import SetString, Transaction
from riverbus.core.loop.steps import whole
from riverbus.core.model.libraries import TOO_MANY_LIBRARIES
from riverbus.core.model.library_dumps import codes_in
from riverbus.core.model.rdb.payloads import sealed
from riverbus.core.model.rules import Rules
from riverbus.core.state.admission import execute_whole
from riverbus.core.state.backup import Section, read_shard, slices_of
from riverbus.core.state.execute import execute
from riverbus.core.state.long_transactions import execute_in_steps
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.operations import decode_transaction, encode_part
from riverbus.messages import NULL_ARRAY, ErrorReply
from riverbus.sim.scripts import Delayed
from riverbus.wire.redis.table import command_of
from tests.core.fakes import FakeNode, ask, error_text
from tests.core.handlers.test_admission import fill
from tests.core.handlers.test_loaded_scripts import Cluster
from tests.core.real_scripts import with_lua
from tests.core.sessions.test_rights import user
from tests.golden import functions as golden

MULTI, EXEC = (b"MULTI",), (b"EXEC",)
CALL, GET, DELETE = (b"FCALL", b"f", b"1", b"key"), (b"GET", b"key"), (b"FUNCTION", b"DELETE", b"lib")
NOT_FOUND = "ERR Function not found"


def load(body, flags="", name="f", library="lib"):
    fields = f"function_name='{name}', callback=function(keys, args) {body} end, flags={{{flags}}}"
    return b"FUNCTION", b"LOAD", b"REPLACE", f"#!lua name={library}\nredis.register_function{{{fields}}}".encode()


def adding(number):
    return load(f"return redis.call('incrby', keys[1], {number})")


def connect(shards=1):
    return with_lua(FakeNode(Rules(shard_bytes_max=60_000), shards)).connect()


def do(client, *commands):
    return client.do(*[command_of(list(words)) for words in commands])


def hold_scripts(node):
    """Makes the node's scripts wait before each command and at their end. Returns the steps that let them go on."""
    steps = []
    node.engine.registry.interpreter = Delayed(node.engine.registry.interpreter, steps.append)
    return steps


def let_finish(cluster, node, steps):
    for _ in range(10):
        if steps:
            node.on_client_bytes(steps.pop(0))
        cluster.run(0.05)


# --- one server -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("shards", [1, 2])
def test_a_library_from_a_gateway_outlasts_flushes_and_a_power_loss(shards):
    cluster = Cluster(shards=shards, gateways=1)
    [gateway] = cluster.world.gateways
    assert cluster.do(gateway, adding(1), CALL, (b"FLUSHALL",), (b"SCRIPT", b"FLUSH"))[:2] == [b"lib", 1]
    cluster.restart(*cluster.nodes)
    assert cluster.do(cluster.other, *[(b"FCALL", b"F", b"1", key) for key in (b"a", b"b")]) == [1, 1]


def test_a_call_runs_at_the_leader_and_a_repeated_load_costs_no_entry():
    cluster = Cluster()
    assert cluster.do(cluster.follower, adding(1), CALL, CALL) == [b"lib", 1, 2]
    assert not cluster.follower.engine.registry.counters.slow_path_scripts
    replica = cluster.leader.engine.shards[0].replica
    before = replica.applied_index
    assert (cluster.do(cluster.other, adding(1)), replica.applied_index) == ([b"lib"], before)


@pytest.mark.parametrize(("shards", "flags"), [(1, ""), (1, "'no-writes'"), (2, "")])
def test_a_node_that_has_missed_a_replace_calls_the_new_function(shards, flags):
    cluster = Cluster(shards=shards)
    network = cluster.world.network
    cluster.do(cluster.other, load("return 1", flags))
    ways = network.ways_of([cluster.other.id])
    network.cut(ways)
    cluster.do(cluster.leader, load("return 2", flags))
    keys = [b"0"], [b"1", b"a"], [b"1", b"b"]
    replies = [cluster.send(cluster.other, (b"FCALL", b"f", *each)) for each in keys]
    cluster.run(0.05)
    network.mend(ways)
    cluster.run(5.0, lambda: all(replies))
    assert replies == [[2]] * 3


@pytest.mark.usefixtures("slow_path")
@pytest.mark.parametrize(("change", "reply", "value"), [(adding(10), "10", b"10"), (DELETE, NOT_FOUND, None)])
def test_a_function_that_is_changed_while_it_runs_has_no_effect(change, reply, value):
    cluster = Cluster()
    cluster.do(cluster.leader, adding(1))
    steps = hold_scripts(cluster.follower)
    replies = cluster.send(cluster.follower, CALL, GET)
    assert cluster.run(1.0, lambda: steps)
    cluster.do(cluster.other, change)
    let_finish(cluster, cluster.follower, steps)
    assert (str(replies[0]), replies[1]) == (reply, value)


@pytest.mark.parametrize("apply", [execute_whole, lambda space, one: execute_in_steps(space, [one])])
def test_replicas_refuse_the_writes_of_a_function_that_is_gone(apply):
    space = StateMachine(Rules(), applied_index=1).keyspace
    store, flush, *_ = golden.CHANGES
    execute(space, store)
    writes = Transaction((), (SetString(b"k", b"v"),), function_stamps=tuple(space.tables.scripts.libraries.by_stamp))
    logged = decode_transaction(encode_part(writes))
    assert whole(apply(space, logged)) is not NULL_ARRAY
    execute(space, flush)
    assert whole(apply(space, logged)) is NULL_ARRAY


def test_only_one_of_concurrent_loads_gets_a_name():
    cluster = Cluster()
    replies = [cluster.send(node, load("", library=f"lib{at}")) for at, node in enumerate(cluster.nodes)]
    cluster.run(0.5)
    assert [str(reply) for [reply] in replies].count("ERR Function f already exists") == 2


@pytest.mark.usefixtures("slow_path")
def test_stats_and_kill_find_a_function_at_another_node():
    cluster = Cluster()
    cluster.do(cluster.leader, adding(1))
    steps = hold_scripts(cluster.follower)
    replies = cluster.send(cluster.follower, CALL, GET)
    assert cluster.run(1.0, lambda: steps)
    [stats] = cluster.do(cluster.other, (b"FUNCTION", b"STATS"))
    assert stats[1][:4] == [b"name", b"f", b"command", [b"fcall", b"f", b"1", b"key"]]
    assert "NOTBUSY" in str(cluster.do(cluster.other, (b"SCRIPT", b"KILL")))
    assert "OK" in str(cluster.do(cluster.other, (b"FUNCTION", b"KILL")))
    let_finish(cluster, cluster.follower, steps)
    assert ("Script killed" in str(replies[0]), replies[1]) == (True, None)


def test_a_backup_has_the_libraries():
    machine = StateMachine(Rules(), applied_index=1)
    for change in golden.CHANGES:
        execute(machine.keyspace, change)
    restored = read_shard(Section(0, 1, 1), slices_of(machine)).machine.keyspace.tables.scripts.libraries
    assert [each.library for each in restored.by_name.values()] == golden.LIBRARIES
    assert vars(restored) == vars(machine.keyspace.tables.scripts.libraries)


# --- transactions, rights and limits ----------------------------------------------------------------------------------


@pytest.mark.parametrize("shards", [1, 2])
def test_a_transaction_sees_its_own_changes_of_libraries(shards):
    client = connect(shards)
    *replies, missing, _ = do(client, MULTI, adding(1), CALL, adding(10), CALL, DELETE, CALL, adding(100), EXEC)[-1]
    assert (replies, error_text(missing)) == ([b"lib", 1, b"lib", 11, b"OK"], NOT_FOUND)
    assert do(client, CALL) == 111


def test_a_refused_transaction_changes_no_library():
    client = connect()
    fill(client)
    assert "OOM" in error_text(do(client, MULTI, adding(1), CALL, EXEC)[-1])
    assert ask(client, "FUNCTION LIST") == []


def test_flushall_and_function_flush_share_a_transaction():
    client = connect()
    do(client, adding(1))
    assert do(client, MULTI, (b"FLUSHALL",), (b"FUNCTION", b"FLUSH"), EXEC)[-1] == [b"OK", b"OK"]
    assert error_text(do(client, CALL)) == NOT_FOUND


@pytest.mark.usefixtures("each_path")
def test_a_function_has_the_rights_of_its_caller():
    admin = connect()
    do(admin, load("return redis.call('incr', args[1])"))
    client = user(admin.node, "~key +fcall +incr")
    assert do(client, (*CALL, b"key")) == 1
    for command in ((*CALL, b"other"), (b"FCALL", b"f", b"1", b"other", b"key"), adding(1), DELETE):
        assert error_text(do(client, command)).startswith("NOPERM")


def test_a_function_does_not_see_the_arguments_of_an_earlier_script():
    client = connect()
    do(client, load("return ARGV"))
    assert do(client, (b"EVAL", b"return 1", b"0", b"secret")) == 1
    assert "nonexistent global variable 'ARGV'" in error_text(do(client, CALL))


def test_libraries_have_limits(monkeypatch):
    monkeypatch.setattr(limits, "LIBRARIES_BYTES_MAX", 1000)
    monkeypatch.setattr(limits, "LIBRARY_LOAD_US", 1000)
    monkeypatch.setattr(limits, "DECLARATIONS_BYTES_MAX", 100)
    monkeypatch.setattr(limits, "LIBRARY_LINE_BYTES_MAX", 100)
    client = connect()
    assert do(client, adding(1), adding(2)) == [b"lib", b"lib"]
    assert error_text(do(client, load("", name="g", library="more"))) == TOO_MANY_LIBRARIES.text
    assert "LOAD timeout" in error_text(do(client, (b"FUNCTION", b"LOAD", b"#!lua name=x\nfor _ = 1, 1e7 do end")))
    assert "names, descriptions and flags" in error_text(do(client, load("", name="g" * 100)))
    assert "first line" in error_text(do(client, load("", library="l" * 100)))
    assert do(client, CALL) == 2


def test_a_malformed_dump_with_the_right_checksum_gets_an_error():
    dice = Random(1)
    results = set()
    for _ in range(2000):
        items = bytes(dice.choices(b"\0\1\2\3\4\x20\x40\x80\xc3\xe0\xf5", k=dice.randrange(9)))
        body = dice.choice([b"\xf5", b"\xf5\xc3"]) + items
        results.add(type(whole(codes_in(whole(sealed([body], 10))))))
    assert results == {list, ErrorReply}


# --- flags ------------------------------------------------------------------------------------------------------------


@pytest.fixture(params=["script", "function"])
def flagged(request):
    """Returns the beginning of a command that runs some code with one flag, or with none."""

    def command(client, body, flag=""):
        if request.param == "script":
            return b"EVAL", f"#!lua flags={flag}\nlocal keys, args = KEYS, ARGV {body}".encode()
        assert do(client, load(body, repr(flag) if flag else "")) == b"lib"
        return b"FCALL", b"f"

    return command


def test_allow_oom_lets_a_full_shard_grow_by_a_twelfth(flagged):
    client = connect()
    fill(client)
    body = "return redis.call('append', keys[1], ('x'):rep(2000))"
    assert "OOM" in error_text(do(client, (*flagged(client, body), b"1", b"key")))
    call = *flagged(client, body, "allow-oom"), b"1", b"key"
    assert "OOM" in error_text(do(client, MULTI, call, (b"SET", b"other", b"1"), EXEC)[-1])
    assert do(client, call, call) == [2000, 4000]
    assert "OOM" in error_text(do(client, call))


def test_a_read_only_call_needs_no_writes(flagged):
    client = connect()
    verb, code = flagged(client, "return 1")
    assert "with write flag using *_ro" in error_text(do(client, (verb + b"_RO", code, b"0")))


def test_only_no_writes_passes_a_pause_of_writes(flagged):
    client = connect()
    call = *flagged(client, "return 1", "no-writes"), b"0"
    ask(client, "CLIENT PAUSE 10000 WRITE")
    assert do(client, call) == 1
    assert do(client, (b"FUNCTION", b"FLUSH")) == []


def test_no_cluster_is_refused_with_several_shards(flagged):
    one, several = [do(client, (*flagged(client, "return 1", "no-cluster"), b"0")) for client in map(connect, (1, 2))]
    assert (one, "'no-cluster' flag" in error_text(several)) == (1, True)


def test_only_a_function_with_allow_stale_runs_without_a_majority():
    cluster = Cluster()
    stale = load("return 1", "'no-writes', 'allow-stale'", "stale", "other")
    cluster.do(cluster.other, stale, load("return 1", "'no-writes'"))
    cluster.leader.crash()
    cluster.follower.crash()
    allowed, refused = cluster.do(cluster.other, (b"FCALL", b"stale", b"0"), (b"FCALL", b"f", b"0"))
    assert (allowed, str(refused).split()[0]) == (1, "CLUSTERDOWN")
