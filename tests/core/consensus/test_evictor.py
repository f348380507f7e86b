"""Eviction as the clients of one node see it. tests/sim/test_eviction.py has clusters."""

from random import Random
from unittest.mock import patch

import pytest

from riverbus import limits
from riverbus.commands import Evict
from riverbus.core.model.eviction import POLICIES, Eviction
from riverbus.core.model.rules import Rules
from riverbus.core.observe.headroom import storage_budgets
from riverbus.core.ports.writes import Write
from riverbus.core.state.keys.key import NO_EXPIRY
from riverbus.core.state.keys.victims import Victims
from riverbus.wire.redis.table import parse
from tests.core.fakes import FakeNode, ask
from tests.core.real_scripts import with_lua

BUDGET = limits.MIB
PAGE = "p" * 4000


def parsed(line):
    return parse(line.encode().split())


def cache(policy="allkeys-lru", shards=1, **scope):
    node = FakeNode(Rules(shard_bytes_max=BUDGET // shards), shards)
    node.set_eviction(Eviction(policy, **scope))
    return node.connect()


def fill(client, prefix="page", count=400, ttl=1000):
    client.node.advance(1)
    assert client.do(*[parsed(f"SET {prefix}:{n} {PAGE} EX {ttl}") for n in range(count)]) == [b"OK"] * count


def present(client, prefix):
    return len(ask(client, f"KEYS {prefix}:*"))


def info(client, name):
    return ask(client, "INFO").decode().partition(f"\r\n{name}:")[2].split()[0]


def measure(node):
    for evictor in node.evictors * 4:
        evictor.on_tick()


@pytest.mark.parametrize("shards", [1, 2])
@pytest.mark.parametrize("policy", POLICIES[1:])
def test_ten_budgets_of_uneven_writes_pass_without_an_error_and_the_cache_stays_full(policy, shards):
    client, dice = cache(policy, shards), Random(policy)
    written = count = 0
    while written < 10 * BUDGET:
        sizes = dice.choices((1, 3000, 60_000), (5, 10, 1), k=dice.choice((2, 10, 200)))
        writes = [parsed(f"SET {count + at} {'v' * size} EX {dice.randint(100, 999)}") for at, size in enumerate(sizes)]
        assert client.do(*writes) == [b"OK"] * len(sizes)
        written, count = written + sum(sizes), count + len(sizes)
    assert 0.7 * BUDGET < int(info(client, "used_memory")) <= BUDGET
    assert int(info(client, "evicted_keys")) + ask(client, "DBSIZE") == count
    kept = set(ask(client, "KEYS *"))
    client.node.restart()
    assert set(ask(client.node.connect(), "KEYS *")) == kept


LARGE = "v" * 200_000
GROWING = {
    "string": [f"SET new {LARGE}"],
    "hash": ["HSET new " + " ".join(f"f{n} 1" for n in range(1500))],
    "mset": ["MSET " + " ".join(f"new{n} 1" for n in range(1000))],
    "stream": [f"XADD new * f {LARGE}"],
    "padding": ["SETRANGE new 200000 x"],
    "bit": ["SETBIT new 2000000 1"],
    "copy": ["COPY source new"],
    "transaction": ["MULTI", f"SET new {LARGE}", "EXEC"],
    "sequence": [f"SET new {LARGE}", "STRLEN new", f"APPEND new {LARGE}"],
    "script": ["EVAL return(redis.call('set','new',string.rep('v',2e5))) 0"],
}


@pytest.mark.parametrize("way", GROWING)
def test_a_write_far_above_the_margin_gets_its_room(way):
    client = cache("volatile-lru")
    with_lua(client.node)
    ask(client, f"SET source {LARGE}")
    fill(client)
    assert "Error" not in repr(client.do(*map(parsed, GROWING[way])))
    assert ask(client, "KEYS new*")
    assert present(client, "page") > 50


@pytest.mark.parametrize(
    "read", ["GET {}", "MGET {} none", "TOUCH {}", "GETEX {}", "EVAL redis.call('mget','{}','none') 0"]
)
def test_lru_keeps_what_is_read(read):
    client = cache()
    with_lua(client.node)
    fill(client, "hot", 20)
    fill(client, "cold", 20)
    for round_ in range(4):
        fill(client, f"page{round_}", 100)
        client.do(*[parsed(read.format(f"hot:{n}")) for n in range(20)])
        client.do(*[parsed(f"{verb} cold:{n}") for n in range(20) for verb in ("TTL", "TYPE", "EXISTS")])
    assert (present(client, "hot"), present(client, "cold")) == (20, 0)


def test_volatile_ttl_evicts_the_nearest_deadlines():
    client = cache("volatile-ttl")
    fill(client, "late", 20, ttl=9000)
    fill(client, "soon", 20, ttl=100)
    fill(client)
    assert (present(client, "late"), present(client, "soon")) == (20, 0)


def test_other_databases_and_patterns_streams_and_history_stay():
    client = cache(databases=(1,), patterns=(b"page:*", b"view:*"))
    fill(client, "page", 5)
    client.do(*[parsed(f"PUBLISH room {PAGE}")] * 80)
    ask(client, "SELECT 1")
    fill(client, "lock", 5)
    fill(client, "view", 5)
    ask(client, "XADD page:stream * f 1")
    for round_ in range(20):
        fill(client, f"page:{round_}", 20)
        measure(client.node)
    assert (present(client, "lock"), present(client, "view"), ask(client, "XLEN page:stream")) == (5, 0, 1)
    ask(client, "SELECT 0")
    assert (present(client, "page"), ask(client, "BUS.LEN room")) == (5, 80)


def test_a_full_cache_is_no_full_budget():
    client = cache("volatile-lru")
    ask(client, f"SET job {LARGE}")
    fill(client)
    measure(client.node)
    assert storage_budgets(client.node.machines)["retained"].used == pytest.approx(len(LARGE), rel=0.01)


def test_with_nothing_to_evict_writes_are_refused_without_a_search_each_until_a_key_gets_a_deadline():
    client = cache("volatile-lru")
    replies = client.do(*[parsed(f"SET job:{n} {PAGE}") for n in range(300)])
    assert present(client, "job") == replies.count(b"OK") < 300
    with patch.object(Victims, "take", autospec=True, side_effect=Victims.take) as take:
        for _ in range(20):
            assert str(ask(client, f"SET more {PAGE}{PAGE}")).startswith("OOM")
    assert take.call_count <= 1
    client.do(*[parsed(f"EXPIRE job:{n} 100") for n in range(5)])
    measure(client.node)
    assert ask(client, f"SET more {PAGE}{PAGE}") == b"OK"


def test_a_value_above_the_budget_does_not_empty_the_cache():
    client = cache()
    fill(client, count=100)
    assert str(ask(client, "SET huge " + "v" * (BUDGET + limits.LARGE_WRITE_BYTES))).startswith("OOM")
    assert present(client, "page") == 100


def test_a_victim_that_changes_before_its_eviction_is_applied_stays():
    client = cache("volatile-lru")
    fill(client, count=3)
    chosen = Evict((b"page:0", b"page:1", b"page:2", b"none"), client.node.machines[0].applied_index)
    client.do(parsed("PERSIST page:0"), parsed("SET page:1 lock"))
    client.node.queues[0].append(Write([chosen], lambda _: None))
    client.node.settle()
    assert sorted(ask(client, "KEYS *")) == [b"page:0", b"page:1"]


def test_a_key_that_loses_its_deadline_in_the_entry_in_which_it_was_sampled_stays():
    client = cache("volatile-random")
    client.do(parsed("MULTI"), *[parsed(f"SET {n} 1 EX 100") for n in range(40)], parsed("EXEC"))
    space = client.node.machines[0].keyspace
    victims = Victims(Eviction("volatile-random"))
    assert len(victims.take(space, 1)) == 1
    for key in [space.find(b"%d" % n) for n in range(40)]:
        assert key.version == space.entry.index
        space.set_expiry(key, NO_EXPIRY)  # as the next step of a long entry would
    assert victims.take(space, BUDGET) == []


def test_an_eviction_is_announced_aborts_a_watch_and_invalidates_a_tracked_key():
    client = cache()
    listener, watcher, tracker = client.node.connect(), client.node.connect(), client.node.connect(3)
    client.do(parsed("CONFIG SET notify-keyspace-events Ke"), parsed("SET old 1"))
    listener.do(parsed("SUBSCRIBE __keyspace@0__:old"))
    ask(watcher, "WATCH old")
    tracker.do(parsed("CLIENT TRACKING ON"), parsed("GET old"))
    fill(client)
    assert listener.read() == [[b"message", b"__keyspace@0__:old", b"evicted"]]
    assert watcher.do(*map(parsed, ("MULTI", "SET other 1", "EXEC")))[-1] is None
    assert tracker.read() == [[b"invalidate", [b"old"]]]


def test_config_set_overrides_the_configuration_until_it_names_the_configured_policy():
    client = cache("noeviction")
    assert "must be one of" in str(ask(client, "CONFIG SET maxmemory-policy allkeys-lfu"))
    assert ask(client, "CONFIG SET maxmemory-policy ALLKEYS-lru") == b"OK"
    client.node.restart()
    client = client.node.connect()
    fill(client)
    assert ask(client, "CONFIG GET maxmemory-policy") == [b"maxmemory-policy", b"allkeys-lru"]
    assert ask(client, "CONFIG SET maxmemory-policy noeviction") == b"OK"
    assert str(ask(client, f"SET new {LARGE}")).startswith("OOM")
    client.node.set_eviction(Eviction("volatile-ttl"))
    assert info(client, "maxmemory_policy") == "volatile-ttl"


@pytest.mark.parametrize(
    ("commands", "hits", "misses", "is_use"),
    [
        ("HGET k f", 1, 0, True),
        ("HGETALL k", 1, 0, True),
        ("GET none;GETDEL none;XLEN none", 0, 3, False),
        ("HINCRBY k f 1", 0, 0, True),
        ("TYPE k;TTL k;EXISTS k none", 3, 1, False),
        ("MULTI;HLEN k;SETBIT other 1 1;EXEC", 1, 0, True),
        ("SET other 1;GET other;HLEN k", 2, 0, True),
        ("WATCH k;MEMORY USAGE k;SCAN 0", 0, 0, False),
        ("CLIENT NO-TOUCH ON;SET other 1;GET other;HLEN k;HGETALL k", 3, 0, False),
        ("CLIENT NO-TOUCH ON;TOUCH k", 1, 0, True),
    ],
)
def test_hits_misses_and_idle_times_count_as_in_redis(commands, hits, misses, is_use):
    client = cache("noeviction")
    client.node.advance(1)
    client.do(parsed(GROWING["hash"][0].replace("new", "k")), parsed("GET none"))
    ask(client, "CONFIG RESETSTAT")
    client.node.advance(30.5)
    client.do(*map(parsed, commands.split(";")))
    assert (info(client, "keyspace_hits"), info(client, "keyspace_misses")) == (str(hits), str(misses))
    assert ask(client, "OBJECT IDLETIME k") == (0 if is_use else 30)


@pytest.mark.parametrize("policy", POLICIES[1:])
def test_every_policy_keeps_to_its_databases(policy):
    client = cache(policy, databases=(1,))
    fill(client, "session", 50, ttl=100)
    ask(client, "SELECT 1")
    fill(client)
    ask(client, "SELECT 0")
    assert present(client, "session") == 50


@pytest.mark.parametrize("policy", POLICIES[1:])
def test_a_client_is_told_the_policy_of_its_database(policy):
    client = cache(policy, databases=(1,))
    for database, told in enumerate(["noeviction", policy, "noeviction"]):
        ask(client, f"SELECT {database}")
        assert info(client, "maxmemory_policy") == told
        assert ask(client, "CONFIG GET maxmemory-policy")[1] == told.encode()
        assert info(client, "eviction_policy") == policy
