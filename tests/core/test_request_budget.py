"""With little memory, large requests are refused before the log, and large scripts take turns.

The budget is far smaller here than on any machine. benchmarks/peak_memory.py measures real processes.
"""

import tracemalloc

import pytest

from riverbus import limits
from riverbus.core.model import refusals
from riverbus.core.model.request_budget import RequestBudget
from riverbus.core.model.rules import Rules
from riverbus.core.sessions.lua import LuaInterpreter
from riverbus.limits import KIB, MIB
from riverbus.messages import LOW_MEMORY
from riverbus.wire.redis.protocol import GatewayProtocol, RedisProtocol
from tests.core.gateway.rig import Client, Home
from tests.core.lua import CODEC

VALUE = bytes(256 * KIB)
SETS = "local s = string.rep('x', 2^16) for i = 1, %d do redis.pcall('set', KEYS[1], s) end return 1"
GROWS = "local t = {} for i = 1, 400 do t[i] = string.rep('x', 4000) .. i end "


@pytest.fixture
def home(monkeypatch):
    """A node with a budget of 2 MiB, where four scripts run at once."""
    monkeypatch.setattr(limits, "SCRIPT_SMALL_BYTES", MIB)
    monkeypatch.setattr(limits, "REQUEST_BYTES_MIN", MIB)
    home = Home(Rules(shard_bytes_max=16 * MIB))
    registry = home.registry
    registry.request_budget.set_own(2 * MIB)
    registry.interpreter = LuaInterpreter(registry.queue, CODEC, 0, registry.request_budget)
    yield home
    assert not registry.scripting.large


def script(source, key="k"):
    return ["EVAL", source, 1, key]


def test_the_full_budget_lowers_no_limit():
    budget = RequestBudget()
    assert budget.size == limits.TRANSACTION_BYTES_MAX == limits.SCRIPT_COMMANDS_BYTES_MAX
    assert (budget.command_bytes, budget.reply_bytes) == (limits.COMMAND_BYTES_MAX, limits.OUTBOX_REPLIES_BYTES_MAX)
    assert (budget.unlogged_bytes, budget.small_scripts) == (limits.SCRIPT_MEMORY_BYTES, limits.SCRIPTS_RUNNING_MAX)
    assert budget.explained(refusals.SCRIPT_TOO_LARGE) is refusals.SCRIPT_TOO_LARGE


@pytest.mark.parametrize(
    ("commands", "words"),
    [
        ([script(SETS % 40)], ["2 MiB", LOW_MEMORY]),
        ([script("for i = 1, 40 do redis.call('publish', 'k', string.rep('x', 2^16)) end")], ["2 MiB", LOW_MEMORY]),
        ([script("redis.call('set', 'k', 1) return #string.rep('x', 2^23)")], ["4 MiB", LOW_MEMORY]),
        ([script("for i = 1, 40 do redis.call('setrange', 'k' .. i, 2^20, 'x') end")], ["OOM", "limits.retained"]),
        (["MULTI", *[["SET", "k", VALUE]] * 9, "EXEC"], ["2 MiB", LOW_MEMORY, "EXECABORT"]),
    ],
    ids=["effects", "messages", "Lua", "copies of keys", "MULTI"],
)
def test_a_large_request_is_refused_before_the_log(home, commands, words):
    client, replica = home.connect(), home.engine.shards[0].replica
    before = replica.logged_bytes
    replies = str(client.do(*commands))
    assert all(each in replies for each in words), replies
    assert replica.logged_bytes - before < 512
    assert client.do("DBSIZE") == 0


@pytest.mark.parametrize("protocol", [RedisProtocol, GatewayProtocol])
def test_a_large_command_is_refused_and_the_connection_goes_on(home, protocol):
    registry = home.registry if protocol is RedisProtocol else home.add_gateway().registry
    client = Client(home, registry, protocol(command_bytes=registry.request_budget.command_bytes), 2)
    refused, accepted = client.do(["SET", "k", VALUE * 9], ["SET", "k", VALUE * 7])
    assert str(refused).endswith(f"the limit is {2 * MIB}. {LOW_MEMORY}")
    assert accepted == b"OK"


@pytest.mark.parametrize(
    ("commands", "remedy"),
    [
        (["LRANGE list 0 -1"], "a shorter range"),
        (["HGETALL hash"], "HSCAN"),
        (["MGET" + " k" * 17], "fewer keys"),
        (["MULTI", "HVALS hash", "EXEC"], "HSCAN"),
        ([script("return #redis.call('lrange', 'list', 0, -1)")], "read less"),
        (["MULTI", *["GET k"] * 17, "EXEC"], "less in one transaction"),
    ],
)
def test_a_large_read_is_refused_with_its_limit_and_a_remedy(home, commands, remedy):
    client, value = home.connect(), b"x" * len(VALUE)
    client.do(["SET", "k", value], *[["RPUSH", "list", value]] * 17, *[["HSET", "hash", n, value] for n in range(17)])
    text = str(client.do(*commands))[-1000:]
    assert all(each in text for each in ("the reply would be too large", remedy, "4 MiB", "limits.memory")), text
    assert "COUNT" not in text


def test_the_highest_limit_of_replies_names_no_setting():
    text = RequestBudget().explained(refusals.REPLY_TOO_LARGE, "smembers").text
    assert text.endswith("with SSCAN. A read's reply can have 80 MiB. No setting raises this limit")


def test_large_scripts_take_turns_until_their_effects_are_in_the_log(home, monkeypatch):
    clients, submit = [home.connect() for _ in range(20)], home.registry.backend.submit
    held = []
    monkeypatch.setattr(home.registry.backend, "submit", held.append)
    for number, client in enumerate(clients):
        client.send("MULTI", script(SETS % 4, f"k{number}"), "EXEC")
    for _ in clients:
        home.settle()
        assert len(held) == 1
        submit(held.pop())
    home.settle()
    assert [client.read()[-1] for client in clients] == [[1]] * 20


def test_twenty_large_jobs_with_locks_and_conflicts_all_end_once(home):
    """Each has a second script, which needs room to run, and a key that it has not declared."""
    clients, writer = [home.connect() for _ in range(20)], home.connect()
    for number, client in enumerate(clients):
        first = script(f"redis.call('incr', 'shared') {GROWS}", f"k{number % 7}")
        client.send("MULTI", first, script("return 1", f"k{number % 7}"), "EXEC")
    for _ in range(30):
        writer.send("INCR shared")
        home.now += 0.002
        home.end_turn()
    home.advance(1)
    assert [client.read()[-1] for client in clients] == [[None, 1]] * 20
    assert home.connect().do("GET shared") == b"50"


def test_a_script_that_is_killed_or_loses_its_client_leaves_the_permit_to_the_next(home, monkeypatch):
    first, killed, gone, last = (home.connect() for _ in range(4))
    held = []
    with monkeypatch.context() as patch:
        patch.setattr(home.registry.backend, "submit", held.append)
        first.do("MULTI", script(SETS % 4, "first"), "EXEC")
    killed.do("MULTI", script(SETS % 4, "killed"), "EXEC")
    assert home.connect().do("SCRIPT KILL") == b"OK"
    assert "killed by user" in str(killed.read())
    gone.do("MULTI", script(SETS % 4, "gone"), "EXEC")
    last.do("MULTI", script(SETS % 4, "last"), "EXEC")
    gone.disconnect()
    home.registry.backend.submit(held.pop())
    home.settle()
    assert first.read() == last.read() == [[1]]
    assert last.do("EXISTS killed") == 0


@pytest.mark.parametrize(("shards", "filler"), [(1, "{a}filler"), (4, "{a}filler"), (4, "{b}filler")])
def test_a_full_queue_drains_while_the_leader_moves_the_limits_of_shards(shards, filler):
    home = Home(Rules(shard_bytes_max=MIB // shards), shards)
    home.registry.interpreter = LuaInterpreter(home.registry.queue, CODEC, 0)
    home.engine.pusher.configure([])  # with an app, each shard would keep an equal share for the Redis clients
    home.advance(0.5)
    client = home.connect()
    client.do(["RPUSH", "{a}jobs", *range(6)])
    client.do(*[["RPUSH", filler, bytes(2**power)] for power in range(19, -1, -1)])
    pop = "local job = redis.call('lpop', KEYS[1]) redis.call('zadd', KEYS[2], 1, job:rep(200)) return job"
    for job in range(6):
        home.advance(0.3)
        assert "OOM" in str(client.do(["RPUSH", "{a}jobs", bytes(KIB)]))
        assert client.do(["EVAL", pop, 2, "{a}jobs", "{a}reserved"]) == b"%d" % job


def test_a_fast_shard_has_no_more_under_way_than_the_budget_allows(home):
    client, route = home.connect(), home.engine.shards[0].route
    for _ in range(2 * limits.ELECTION_TICKS):
        client.do(["SET", "k", VALUE * 6])
        home.advance(limits.TICK_S)
    assert MIB / 2 < route.room_bytes <= MIB


@pytest.mark.parametrize(
    "commands",
    [
        ["LMOVE list list LEFT LEFT"] * 4,
        ["MULTI", *["LMOVE list list LEFT LEFT"] * 4, "EXEC"],
        ["MULTI", "SET k v", *["LRANGE list 0 -1"] * 4, "EXEC"],
    ],
    ids=["pipeline", "MULTI", "reads in MULTI"],
)
def test_an_entry_holds_a_large_element_once_for_all_its_replies(home, monkeypatch, commands):
    monkeypatch.setattr(limits, "STEPPED_FROM_WORK", 64)
    monkeypatch.setattr(limits, "STEP_WORK", 64)
    element, clients = "x" * len(VALUE), [home.connect() for _ in range(20)]
    clients[0].do(["RPUSH", "list", element])
    machine = home.engine.shards[0].replica.machine
    step, held = machine.step, []

    def weighed_step(*arguments):
        held.append(tracemalloc.get_traced_memory()[0])
        return step(*arguments)

    monkeypatch.setattr(machine, "step", weighed_step)
    tracemalloc.start()
    try:
        for client in clients:
            client.send(*commands)
        home.settle()
    finally:
        tracemalloc.stop()
    assert max(held) < 20 * len(element)
    assert [str(client.read()).count(element) for client in clients] == [4] * 20
    assert machine.keyspace.entry.reply_strings is None


@pytest.mark.parametrize("command", ["SUNION set none", "ZINTER 2 set set"])
def test_the_result_of_set_algebra_counts_as_memory_of_its_client(home, command):
    client, memory = home.connect(), home.registry.client_memory
    client.do(["SADD", "set", *range(20_000)])
    assert len(client.do(command)) == 20_000
    memory.budget_bytes = 512 * KIB  # twice the encoded reply
    assert "limits.client_memory" in str(client.do(command))


def test_the_ring_of_a_small_home_holds_two_requests(home):
    home.add_gateway()
    client = home.connect()
    for _ in range(8):
        client.do(["SET", "k", VALUE * 4])
    assert 2 * MIB < home.engine.feeds.ring.held_bytes <= 4 * MIB


def test_transactions_of_one_entry_share_the_memory_for_their_replies(monkeypatch):
    monkeypatch.setattr(limits, "OUTBOX_REPLIES_BYTES_MAX", MIB)
    home = Home(rules=Rules(shard_bytes_max=2 * MIB))
    light, *heavy = [home.connect() for _ in range(21)]
    light.do(["HSET", "hash", "field", VALUE])
    for client in heavy:
        client.send("MULTI", "INCR done", "HGETALL hash", "EXEC")
    light.send("MULTI", "INCR other", "HLEN hash", "EXEC")
    home.settle()
    refused = [client for client in heavy if "EXECABORT" in str(client.read()[-1])]
    assert (len(refused), light.read()[-1], light.do("INCRBY done 0")) == (13, [1, 1], 7)
    refused[0].send("MULTI", "INCR done", "HGETALL hash", "EXEC")
    home.settle()
    assert refused[0].read()[-1][0] == 8
