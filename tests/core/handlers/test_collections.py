"""Hashes and sets on a node, and what holds for a collection of any type."""

from collections import Counter

import pytest

from riverbus import limits
from riverbus.commands import HSet, SAdd
from riverbus.core.model.levels import LEVEL, UPGRADE_IS_UNDER_WAY
from riverbus.core.state import operations
from riverbus.core.state.restore import Restore
from tests.core.fakes import FakeNode, ask, error_text
from tests.core.handlers.test_admission import (
    assert_refused_whole,
    commands_of,
    connect,
    each_form,
    eval_of,
    fill,
    multi,
    script,
)
from tests.core.line_scripts import LineInterpreter
from tests.core.state.shard import FOREVER

ROOMY = 2**30
MANY = tuple(b"m%d" % at for at in range(20_000))
# By type: how to add an element, how to remove it, and how to read all.
TYPES = {
    "hash": ("HSET {} {} v", "HDEL {} {}", "HKEYS {}"),
    "set": ("SADD {} {}", "SREM {} {}", "SMEMBERS {}"),
    "zset": ("ZADD {} 1 {}", "ZREM {} {}", "ZRANGE {} 0 -1"),
    "list": ("RPUSH {} {}", "LREM {} 0 {}", "LRANGE {} 0 -1"),
}
each_type = pytest.mark.parametrize(
    ("kind", "add", "remove", "read"), [(kind, *[line.format for line in TYPES[kind]]) for kind in TYPES], ids=TYPES
)


@each_type
def test_commands_on_any_key(kind, add, remove, read):
    client = connect("PUBLISH k early", add("k", "x"), "PUBLISH k late", "SET s 1", "XADD t * f 1", "EXPIRE k 9")
    assert (ask(client, "TYPE k"), ask(client, f"SCAN 0 TYPE {kind}")) == (kind.encode(), [b"0", [b"k"]])
    assert (ask(client, "OBJECT ENCODING k"), ask(client, "MGET k")) == (b"listpack", [None])
    assert 300 < ask(client, "MEMORY USAGE k") < 450
    wrong = ["GET k", "INCR k", "INCRBYFLOAT k 1", "APPEND k x", "GETSET k x", "XADD k * f 1", "XADD k 9 f 1", "XLEN k"]
    wrong += ["XGROUP CREATE k g 0 MKSTREAM", *(line(key, "x") for line in (add, remove, read) for key in "st")]
    for line in wrong:
        assert error_text(ask(client, line)).startswith("WRONGTYPE"), line
    moved = client.do(*commands_of("BUS.ERASE k", "RENAME k t", "MOVE t 1", "SELECT 1", read("t"), "TTL t"))
    assert moved == [2, b"OK", 1, b"OK", [b"x"], 9]
    client.node.machine(b"k").invariants()
    client.node.advance(10)
    assert client.do(*commands_of(read("t"), add("t", "y"), "TTL t", "SET t 1")) == [[], 1, -1, b"OK"]
    client.node.machine(b"k").invariants()


@each_type
def test_info_counts_a_collection(kind, add, remove, read):
    client = connect(memory=ROOMY)

    def info(field):
        return dict(line.partition(":")[::2] for line in ask(client, "INFO").decode().splitlines()).get(field)

    empty = int(info("used_memory"))
    client.do(*commands_of("SELECT 2", *[add("k", at) for at in range(600)], "EXPIRE k 9"))
    assert info("db2") == "keys=1,expires=1,avg_ttl=9000"
    assert int(info("used_memory")) - empty == ask(client, "MEMORY USAGE k") > 600 * 48
    client.do(*commands_of(*[remove("k", at) for at in range(600)]))
    assert (info("db2"), int(info("used_memory"))) == (None, empty)


@each_type
def test_only_a_change_is_noticed(kind, add, remove, read):
    client = connect(add("k", "x"), f"CONFIG SET notify-keyspace-events Kg{kind[0]}")
    watcher, listener, cache = client.node.connect(), client.node.connect(), client.node.connect(3)
    ask(listener, "PSUBSCRIBE *:k")
    cache.do(*commands_of("CLIENT TRACKING ON", read("k")))
    ask(watcher, "WATCH k")
    assert (ask(client, remove("k", "other")), multi(watcher, "EXISTS k"), cache.read()) == (0, [1], [])
    ask(watcher, "WATCH k")
    assert (ask(client, remove("k", "x")), multi(watcher, "EXISTS k")) == (1, None)
    assert [event[-1].decode() for event in listener.read()] == [remove("", "").split()[0].lower(), "del"]
    assert cache.read() == [[b"invalidate", [b"k"]]]
    assert client.node.machine(b"k").store.key_bytes == 0


@each_type
def test_a_category_grants_its_type(kind, add, remove, read):
    client = connect(f"ACL SETUSER ann on nopass ~k +@{kind.replace('zset', 'sortedset')}", "AUTH ann x", add("k", "x"))
    assert [error_text(ask(client, line))[:6] for line in ("GET k", read("other"))] == ["NOPERM"] * 2


@each_type
@each_form
def test_a_full_shard_takes_only_removals(run, kind, add, remove, read):
    client = connect("SET a 1", add("b", "x"))
    fill(client)
    for key in "bd":
        assert_refused_whole(client, run, add(key, "y" * 2000), "OOM")
    assert (ask(client, remove("b", "x")), ask(client, "EXISTS b d")) == (1, 0)


@each_form
@pytest.mark.parametrize(
    ("limit", "line"),
    [("COLLECTION_ELEMENTS_MAX", "SADD b w"), ("PICKED_ELEMENTS_MAX", "SPOP b 3"), ("POPPED_BYTES_MAX", "SPOP b 3")],
)
def test_a_limit_refuses_the_whole_transaction(run, limit, line, monkeypatch):
    client = connect("SET a 1", "SADD b v x y z", memory=ROOMY)
    monkeypatch.setattr(limits, limit, 2)
    assert_refused_whole(client, run, line, "the limit is")
    assert ask(client, "SCARD b") == 4


@each_form
@pytest.mark.parametrize("shards", [1, 2])
def test_a_lower_level_takes_no_part_of_a_transaction(run, shards, monkeypatch):
    monkeypatch.setitem(operations._NEWER_TYPES[LEVEL - 1], HSet, LEVEL)  # as if this release had added HSET
    node = FakeNode(shards=shards, level=LEVEL - 1)
    node.registry.interpreter = LineInterpreter()
    client = node.connect()
    assert UPGRADE_IS_UNDER_WAY in error_text(ask(client, "HSET b f v"))
    assert UPGRADE_IS_UNDER_WAY in error_text(run(client, "SET a 1", "HSET b f v"))
    assert ask(client, "DBSIZE") == 0
    node.finish_upgrade()
    assert ask(client, "HSET b f v") == 1


@each_type
@pytest.mark.parametrize("size", [3, 1200])
def test_a_snapshot_has_the_collection_as_it_was(size, kind, add, remove, read):
    client = connect(memory=ROOMY)
    client.do(*commands_of(*[add("k", size - at) for at in range(size)]))
    machine, before = client.node.machine(b"k"), ask(client, read("k"))
    writer, restore = machine.begin_snapshot(), Restore(FOREVER)
    client.do(*commands_of(remove("k", 1), "RENAME k j", add("j", "new")))
    while (piece := writer.next_slice(1000)) is not None:
        restore.feed(piece)
    restored = restore.finish()
    restored.invariants()
    client.node.replace_state(0, restored)
    assert ask(client, read("k")) == before


def test_the_running_hash_covers_the_contents():
    clients = [connect("HSET k f 1") for _ in range(3)]
    clients[2].node.machine(b"k").keyspace.find(b"k").items.set(b"f", b"2")
    assert [ask(client, "HSET k g 1") for client in clients] == [1] * 3
    first, second, diverged = (client.node.machine(b"k").running_hash for client in clients)
    assert first == second != diverged


@pytest.mark.parametrize("version", [2, 3])
def test_a_long_reply_shows_one_moment(version):
    writer = connect(memory=ROOMY)
    writer.do(HSet(b"h", MANY), SAdd(b"s", MANY))
    client, fields = writer.node.connect(version), dict(zip(MANY[::2], MANY[1::2], strict=True))
    assert sorted(ask(client, "SMEMBERS s")) == sorted(MANY)
    assert ask(client, "HMGET h" + " m0 none" * 600) == [b"m1", None] * 600
    assert len(ask(client, "HRANDFIELD h -1100 WITHVALUES")) == (1100 if version == 3 else 2200)
    in_transaction = multi(client, "SET a 1", "HGETALL h")[1]
    client.send(*commands_of("HGETALL h"))
    client.node.release_reads()
    client.node.end_turn()
    assert client.read() == []
    assert ask(writer, "HDEL h " + " ".join(f"m{at}" for at in range(200))) == 100
    [reply] = client.read()
    assert reply == in_transaction
    assert (reply if version == 3 else dict(zip(reply[::2], reply[1::2], strict=True))) == fields


def test_a_scan_bounds_the_work_of_its_pattern():
    client, slow = connect(memory=ROOMY), "*" + "a?" * 500 + "b*"
    huge, members = b"a" * limits.MIB, [b"%03d" % at + b"a" * 2000 + b"b" for at in range(100)]
    client.do(SAdd(b"huge", (huge,)), SAdd(b"k", tuple(members)))
    assert "too complex" in error_text(ask(client, f"SSCAN huge 0 MATCH {slow}"))
    for fast in ("*a?a*", f"*{'a' * 1000}*", "?" * 1000 + "*"):
        assert ask(client, f"SSCAN huge 0 MATCH {fast}") == [b"0", [huge]]
    cursor, found = b"0", []
    for _ in members:
        cursor, page = ask(client, f"SSCAN k {int(cursor)} MATCH {slow} COUNT 100")
        assert len(page) < 10
        found += page
        if cursor == b"0":
            break
    assert sorted(found) == members


@pytest.mark.parametrize("scan", ["HSCAN", "SSCAN", "ZSCAN"])
def test_patterns_count_towards_the_work_of_a_transaction(scan, monkeypatch):
    monkeypatch.setattr(limits, "TRANSACTION_WORK_MAX", limits.SHORT_WORK_MAX)
    client = connect(memory=ROOMY)
    assert len(multi(client, "SET a 1", *[f"{scan} k 0 MATCH user:*"] * 20)) == 21
    refusal = multi(client, "SET a 1", *[f"{scan} k 0 MATCH {'[^a]' * 1000}"] * 20)
    assert "as much work" in error_text(refusal)


def test_picks_are_fair():
    client = connect("SADD k a b c d")
    single = client.do(*commands_of(*["SRANDMEMBER k"] * 400))
    popped = client.do(*commands_of(*["SPOP k", "SADD k a b c d"] * 400))[::2]
    pairs = client.do(*commands_of(*["SRANDMEMBER k 2"] * 400))
    assert all(first != second for first, second in pairs)
    for picks in (single, popped, [second for _, second in pairs], ask(client, "SRANDMEMBER k -400")):
        assert all(60 < Counter(picks)[member] < 140 for member in (b"a", b"b", b"c", b"d"))


def test_a_script_pops_what_it_was_told():
    client = connect(memory=ROOMY)
    client.do(SAdd(b"a", MANY[:300]))
    popped = script(client, "SPOP a 9")
    assert sorted(popped + ask(client, "SMEMBERS a")) == sorted(MANY[:300])


def test_a_script_of_two_shards_shares_no_popped_member():
    client = connect("SADD b job", shards=2)
    rival = client.node.connect()
    rival.send(*commands_of("SPOP b"))
    client.send(eval_of("SET a 1", "SPOP b"))
    client.node.release_reads()
    client.node.end_turn()
    client.node.settle()
    assert (rival.read(), client.read()) == ([b"job"], [None])


def test_a_packing_threshold_has_two_names():
    client = connect("CONFIG SET hash-max-ziplist-value 9")
    assert ask(client, "CONFIG GET hash-max-listpack-value") == [b"hash-max-listpack-value", b"9"]
