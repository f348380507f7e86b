"""A gateway submits plain writes itself, and its clients can't tell."""

import pytest

from riverbus.commands import FACTS, StreamDelete, is_plain, written_of
from riverbus.core.gateway.placement import KEY_WRITES
from riverbus.core.ports.writes import submit_one
from riverbus.wire.redis.table import command_of
from tests.core.gateway.one_server import info
from tests.core.gateway.rig import Home
from tests.core.state.streams.over_http import post, put

WRITES = [
    *("SET k 1", "SET k 2 NX", "SETEX k 100 3", "INCRBY k 4", "INCRBYFLOAT k 0.5", "INCR k", "APPEND k x"),
    *("EXPIRE k 100", "PERSIST k", "HSET k a 1", "DEL k", "HMSET h a 1", "HSETNX h b 2", "HINCRBY h a 1"),
    *("HINCRBYFLOAT h a 0.25", "HDEL h b", "RPUSH l a b", "LSET l 0 c", "LSET l 7 c", "SADD s a b", "SREM s a"),
    *("ZADD z 1 a", "ZINCRBY z 1.5 a", "ZADD z NX INCR 1 a", "ZINCRBY z inf a", "ZINCRBY z -inf a", "ZREM z a"),
    *("XADD x 1-1 a b", "XADD x 1-1 a b", "XADD x MAXLEN 5 2-* a b", "XADD none NOMKSTREAM * a b", "XADD h * a b"),
    *("XDEL x 1-1", "XTRIM x MAXLEN 0", "XSETID x 9-9", "XACK x g 1-1", "PFADD p a", "PFADD p a", "PFADD h a"),
    *("BUS.CLOSE x", "BUS.CLOSE none", "XADD x * a b"),
]
READS = ["GET k", "HGETALL h", "LRANGE l 0 -1", "SMEMBERS s", "XLEN x", "DBSIZE"]


def shown(replies):
    return [repr(each) for each in replies]


def proxies(home):
    return sum(each.is_proxy for each in home.registry.by_id.values())


def test_the_cases_have_every_kind_of_plain_write():
    commands = [command_of(each.encode().split()) for each in WRITES]
    assert all(map(is_plain, commands))
    assert set(map(type, commands)) >= {kind for kind in KEY_WRITES if FACTS[kind].name}


@pytest.mark.parametrize(("version", "database", "shards"), [(2, 0, 1), (3, 5, 3)])
def test_replies_and_effects_are_those_of_a_node(version, database, shards):
    home = Home(shards=shards)
    direct, client = Home(shards=shards).connect(version), home.add_gateway().connect(version)
    script = [f"SELECT {database}", *WRITES]
    assert shown(client.do(*script)) == shown(direct.do(*script))
    assert proxies(home) == 0
    assert shown(client.do(*READS)) == shown(direct.do(*READS))


def test_writes_over_http_get_their_verdicts(home, linked):
    results, append = [], post(b"x", b"2", b"3", by=(b"p", 0, 0))
    for command in (put(b"x", b"1"), append, append, StreamDelete(b"y")):
        submit_one(linked.gateway, None, command, results.append)
    assert linked.connect().do("PING") == b"PONG"
    assert [written_of(each).verdict.name for each in results] == ["CREATED", "DONE", "DUPLICATE", "ABSENT"]
    assert (home.connect().do("XLEN x"), proxies(home)) == (3, 0)


def test_they_are_forwarded_in_a_transaction_and_keep_their_order_with_reads(home, linked):
    client = linked.connect()
    assert client.do("SET k 1", "GET k", "INCR k", "GET k") == [b"OK", b"1", 2, b"2"]
    client.do("MULTI")
    assert client.do("INCR k", "XADD s * a b", "BUS.PUBLISH c m") == [b"QUEUED"] * 3
    count, id_, _ = client.do("EXEC")
    assert (count, client.do("XRANGE s - +")) == (3, [[id_, [b"a", b"b"]]])


@pytest.mark.parametrize("is_delivered", [False, True])
def test_a_write_outlives_its_home_and_takes_effect_once(home, linked, is_delivered):
    client = linked.connect()
    linked.down.is_stalled, linked.up.is_stalled = True, not is_delivered
    client.do("INCR k", "XADD s * a b")
    linked.cut()
    linked.link()
    home.advance(0.5)
    count, id_ = client.read()
    assert (count, client.do("GET k", "XRANGE s - +")) == (1, [b"1", [[id_, [b"a", b"b"]]]])


def test_rights_hold(home, linked):
    home.connect().do("ACL SETUSER ann on nopass ~mine* +@all")
    client = linked.connect()
    client.do("AUTH ann x")
    ok, refusal, count = client.do("SET mine 1", "SET theirs 1", "INCR mine")
    assert (ok, str(refusal), count) == (b"OK", "NOPERM No permissions to access a key", 2)


def test_a_trim_follows_the_configured_size_of_nodes(home, linked):
    client = linked.connect()
    client.do("CONFIG SET stream-node-max-entries 2")
    client.do(*["XADD s MAXLEN ~ 2 * a b"] * 10)
    assert client.do("XLEN s") == 2


def test_a_worker_counts_them_and_monitor_shows_them(home):
    client, monitor = home.add_gateway(is_worker=True).connect(), home.connect()
    client.do("SET k 1", "XADD s IDMP p 1 * a b", "XADD s IDMP p 1 * a b", "XADD t NOMKSTREAM * a b")
    assert info(client)["cmdstat_xadd"].startswith("calls=3,")
    assert home.registry.counters.published_messages == 1
    monitor.do("MONITOR")
    client.do("SET k 2")
    [line] = monitor.read()
    assert line.endswith(b'"SET" "k" "2"')
