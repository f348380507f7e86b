"""Names of several KiB, as GraphQL subscriptions and Action Cable make them."""

from contextlib import closing
from fnmatch import fnmatchcase
from http.client import HTTPConnection
from random import Random
from urllib.parse import quote

import pytest
import redis

from riverbus._native import GlobIndex
from riverbus.core.model.glob import Glob
from riverbus.core.model.long_names import NameCache
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.limits import CHANNEL_BYTES_MAX, KIB, MIB, PATTERN_WILDCARDS_MAX, TOMBSTONES_MIN
from tests.core.fakes import FakeNode, ask, error_text
from tests.core.state.shard import Shard
from tests.kit.cluster import running
from tests.kit.waiting import until

NAME = "q" * CHANNEL_BYTES_MAX
WRITES = [
    "PUBLISH {} m",
    "BUS.PUBLISH {} m KEY k",
    "SET {} v",
    "MSET a 1 b 2 {} 3",
    "XADD {} * f v",
    "XGROUP CREATE s {} $ MKSTREAM",
    "DEL {}",
    "BUS.RULE SET {} COUNT 5",
    "SUBSCRIBE {}",
    "PSUBSCRIBE {}",
]


@pytest.mark.parametrize("line", WRITES)
def test_the_log_takes_long_names(line):
    node = FakeNode(shards=2)
    client = node.connect(3)
    assert [ask(client, each) for each in ("CLIENT SETNAME durable:d", "SELECT 1", f"SET k {NAME}")] == [b"OK"] * 3
    assert not isinstance(ask(client, line.format(NAME)), Exception)
    assert f"the limit is {CHANNEL_BYTES_MAX}" in error_text(ask(client, line.format(NAME + "q")))


@pytest.mark.parametrize(("verb", "target"), [("SUBSCRIBE", NAME), ("PSUBSCRIBE", NAME[:9000] + "*q?*")], ids="cp")
def test_a_restricted_durable_subscriber_resumes(verb, target):
    node = FakeNode()
    admin = node.connect()
    assert ask(admin, f"ACL SETUSER u on nopass +@all &{target}") == b"OK"
    first, second = node.connect(), node.connect()
    for client in (first, second):
        assert [ask(client, line) for line in ("AUTH u x", "CLIENT SETNAME durable:d")] == [b"OK"] * 2
    ask(first, f"{verb} {target}")
    first.disconnect()
    node.advance(1)
    assert error_text(ask(second, f"PUBLISH x{NAME[1:]} m")).startswith("NOPERM")
    ask(second, f"PUBLISH {NAME} missed")
    assert ask(second, f"{verb} {target}")[-1][-2:] == [NAME.encode(), b"missed"]


@pytest.mark.full
def test_patterns_match_as_fnmatch_does():
    random, filler = Random(1), b"x" * 1100
    parts = [b"*", b"*", b"*", b"?", b"a", b"b", b"[ab]", b"x", filler]
    globs = list(dict.fromkeys(b"".join(random.choices(parts, k=random.randint(1, 7))) for _ in range(400)))
    index = GlobIndex((glob, glob) for glob in globs)
    for _ in range(100):
        index.remove(globs.pop())
        name = b"".join(random.choices([b"a", b"b", b"c", filler], k=random.randint(1, 6)))
        assert index.matching(name) == tuple(glob for glob in globs if fnmatchcase(name, glob))


def test_wildcards_and_watched_names_are_limited():
    client = FakeNode().connect()
    assert "at most" in error_text(ask(client, "PSUBSCRIBE " + "?" * (PATTERN_WILDCARDS_MAX + 1)))
    assert "bytes in all" in error_text(ask(client, "WATCH " + " ".join(f"{at}{NAME[3:]}" for at in range(330))))


def test_tables_hold_no_more_bytes_than_of_short_names():
    shard, cache = Shard(Rules(default=ChannelRule(age_ms=1), shard_bytes_max=8 * MIB)), NameCache(len, 64)
    for at in range(100):
        name = f"{at:03}{NAME[3:]}".encode()
        shard.publish(name, b"m")
        shard.tick(3_600_000)
        assert cache[name] == CHANNEL_BYTES_MAX
        assert len(cache) <= 4
    assert len(shard.machine.keyspace.store.tombstones) == TOMBSTONES_MIN * KIB // CHANNEL_BYTES_MAX


@pytest.mark.full
async def test_client_snapshot_and_console_of_a_real_node(tmp_path):
    name = "é" * (CHANNEL_BYTES_MAX // 2)
    async with running(tmp_path, 1, config='limits.snapshot_log = "1KiB"\nadmin.operator_token = "t"') as cluster:
        node = cluster.node(1)
        async with cluster.connect() as bus:
            await bus.publish(name, b"kept")
        await until(lambda: any(node.data.rglob("*.snap")), "there is a snapshot")
        await node.kill()
        await node.start()
        await node.wait_ready()
        with redis.Redis("127.0.0.1", node.resp_port) as client:
            assert client.execute_command("BUS.LEN", name) == 1
        with closing(HTTPConnection("127.0.0.1", node.admin_port)) as console:
            console.request("GET", f"/api/history?channel={quote(name)}", headers={"Authorization": "Bearer t"})
            assert b"kept" in console.getresponse().read()


@pytest.mark.parametrize(
    "line", ["KEYS {}", "SCAN 0 COUNT 100 MATCH {}", "PUBSUB CHANNELS {}", "BUS.CHANNELS MATCH {}"]
)
def test_a_costly_pattern_meets_one_long_name_in_a_turn(line, monkeypatch):
    node, turns, matches = FakeNode(), [], Glob.matches
    client, subscriber = node.connect(), node.connect()
    for at in range(5):
        ask(client, f"XADD {at}{NAME[1:]} * f v")
        ask(subscriber, f"SUBSCRIBE {at}{NAME[1:]}")
    monkeypatch.setattr(Glob, "matches", lambda *args: turns.append(node.registry.turn) or matches(*args))
    assert str(ask(client, line.format(f"[12]*{'q?' * 500}*"))).count(NAME[1:]) == 2
    assert len(set(turns)) == len(turns) >= 5
