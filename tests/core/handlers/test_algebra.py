"""The algebra of sets and sorted sets on a node. tests/clients/test_differential.py compares it with Redis."""

from functools import reduce
from random import Random

import pytest

from riverbus import limits
from riverbus.commands import CombineCount, CombineStore, SAdd
from riverbus.core.loop.steps import whole
from riverbus.core.state.collections import common
from riverbus.core.state.operations import DamagedEntry
from tests.core.fakes import ask, error_text
from tests.core.handlers.test_admission import assert_refused_whole, commands_of, connect, each_form, fill, multi
from tests.core.handlers.test_workload import work_of_all
from tests.core.sessions.test_rights import KEY, user
from tests.core.state.shard import Shard

OPERATIONS = {"UNION": set.union, "INTER": set.intersection, "DIFF": set.difference}
READS = ["SUNION a b", "SINTERCARD 2 a b", "ZDIFF 2 a b", "PFCOUNT a b"]
STORES = ["SDIFFSTORE a b", "ZUNIONSTORE a 1 b", "ZRANGESTORE a b 0 1", "BITOP NOT a b", "PFMERGE a b"]


def filled(**counts):
    client = connect("SET a 1", memory=2**30)
    for name, count in counts.items():
        client.do(SAdd(name.encode(), tuple(b"%d" % at for at in range(count))))
    return client


@pytest.mark.sampled
@pytest.mark.parametrize("operation", OPERATIONS)
def test_it_follows_a_model_across_chunks(operation, monkeypatch):
    monkeypatch.setattr(common, "CHUNK_ELEMENTS", 7)
    client, random = connect(memory=2**30).node.connect(3), Random(operation)
    for _ in range(25):
        ask(client, "FLUSHALL")
        model = {}
        for name in "wxyz":
            members = random.sample(range(60), random.choice((0, 5, 30, 55)))
            model[name] = {b"%d" % member: random.randrange(9) for member in members}
            for line in (f"SADD s{name} {{0}}", f"ZADD z{name} {{1}} {{0}}"):
                client.send(
                    *commands_of(*[line.format(member.decode(), score) for member, score in model[name].items()])
                )
        client.do(*commands_of("PING", "PING"))
        names, aggregate = random.choices("wxyz", k=random.randint(1, 4)), random.choice((sum, min, max))
        weights = [1 if operation == "DIFF" else random.randint(-2, 2) for _ in names]
        members = reduce(OPERATIONS[operation], [set(model[name]) for name in names])
        weighted = [*zip(names, weights, strict=True)]
        scored = sorted(
            (aggregate(by * model[name][it] for name, by in weighted if it in model[name]), it) for it in members
        )
        sets, keys = " ".join(f"s{name}" for name in names), f"{len(names)} " + " ".join(f"z{name}" for name in names)
        options = f"WEIGHTS {' '.join(map(str, weights))} AGGREGATE {aggregate.__name__}" * (operation != "DIFF")
        assert sorted(ask(client, f"S{operation} {sets}")) == sorted(members)
        assert ask(client, f"Z{operation} {keys} {options} WITHSCORES") == [[it, score] for score, it in scored]
        if operation == "INTER":
            counts = client.do(*commands_of(f"SINTERCARD {len(names)} {sets}", f"ZINTERCARD {keys} LIMIT 9"))
            assert counts == [len(members), min(9, len(members))]
        stores = f"S{operation}STORE sw {sets}", f"Z{operation}STORE zw {keys} {options}", "ZRANGESTORE to zw 0 9 REV"
        assert client.do(*commands_of(*stores)) == [len(members), len(members), min(10, len(members))]
        assert set(ask(client, "SMEMBERS sw")) == members
        assert ask(client, "ZRANGE to 0 -1 WITHSCORES") == [[it, score] for score, it in scored[-10:]]
        client.node.machine(b"w").invariants()


@pytest.mark.parametrize(
    ("line", "score"),
    [("ZUNION 2 up down", 0), ("ZINTER 2 up down", 0), ("ZUNION 1 up WEIGHTS 0", 0), ("ZINTER 2 s s WEIGHTS 2 3", 5)],
)
def test_no_score_becomes_nan_and_a_set_has_scores_of_1(line, score):
    client = connect("ZADD up inf m", "ZADD down -inf m", "SADD s m").node.connect(3)
    assert ask(client, f"{line} WITHSCORES") == [[b"m", score]]


@pytest.mark.parametrize("old", ["SET to x", "XADD to * f v", "RPUSH to e", "SADD to m"])
def test_a_store_replaces_any_key_with_its_expiry_and_watch_notices(old):
    client = connect("SADD s m", old, "EXPIRE to 100", "WATCH to")
    lines = "SUNIONSTORE to s", "TYPE to", "TTL to", "SINTERSTORE to s none", "EXISTS to", old
    assert client.node.connect().do(*commands_of(*lines))[:5] == [1, b"set", -1, 0, 0]
    assert multi(client, "SET a 1") is None
    client.node.machine(b"to").invariants()


@pytest.mark.parametrize("line", ["ZUNIONSTORE to 1 z", "ZRANGESTORE to z 0 -1"])
def test_a_store_wakes_a_blocked_pop(line):
    waiter = connect("ZADD z 1 m")
    waiter.send(*commands_of("BZPOPMIN to 0"))
    waiter.node.settle()
    assert ask(waiter.node.connect(), line) == 1
    assert waiter.read() == [[b"to", b"m", b"1"]]


@pytest.mark.parametrize("line", READS + STORES)
def test_keys_of_two_shards_are_refused_alone(line):
    assert error_text(ask(connect(shards=2), line)).startswith("CROSSSLOT")


@each_form
@pytest.mark.parametrize("line", READS + STORES)
def test_keys_of_two_shards_refuse_all(run, line):
    assert_refused_whole(connect("SET a 1", shards=2), run, line, "CROSSSLOT")


@pytest.mark.parametrize("line", STORES)
def test_a_store_needs_to_read_its_sources_and_to_write_its_destination(line):
    node = connect().node
    assert not isinstance(ask(user(node, "~a %R~b +@all"), line), Exception)
    assert error_text(ask(user(node, "resetkeys ~a %W~b +@all"), line)) == KEY


def test_all_keys_are_of_the_selected_database():
    client = connect("SADD s other", "SELECT 2", "SADD s m")
    lines = "SUNIONSTORE to s", "SINTER to s", "SELECT 0", "EXISTS to"
    assert client.do(*commands_of(*lines)) == [1, [b"m"], b"OK", 0]


def test_a_long_read_shows_one_moment_in_short_steps():
    client = filled(x=3000, y=2000)
    task = client.node.machine(b"x").query_in_steps(CombineCount((b"x", b"y")), 0)
    assert 0 < next(task) < limits.QUANTUM_US
    assert ask(client, "SDIFFSTORE y y x") == 0
    assert whole(task) == 2000


def test_a_read_may_hold_only_so_much(monkeypatch):
    monkeypatch.setattr(limits, "COMBINED_MEMORY_MAX", 10_000)
    client = filled(x=1000)
    assert "the result is too large" in error_text(ask(client, "SUNION x x"))
    assert len(ask(client, "SINTER x x")) == 1000


@each_form
@pytest.mark.parametrize("limit", ["COMBINED_ELEMENTS_MAX", "COMBINED_BYTES_MAX"])
@pytest.mark.parametrize("line", ["SUNIONSTORE to x few", "ZDIFFSTORE to 2 x few", "ZRANGESTORE to z 0 -1"])
def test_a_store_above_its_limit_refuses_all(run, limit, line, monkeypatch):
    client = filled(x=100, few=3)
    ask(client, "ZUNIONSTORE z 1 x")
    monkeypatch.setattr(limits, limit, 50)
    assert "too large to store" in error_text(ask(client, line))
    assert_refused_whole(client, run, line, "too large to store")
    assert client.do(*commands_of("SINTERSTORE to x few", "SDIFFSTORE to few x", "ZRANGESTORE to z 0 2")) == [3, 0, 3]


@each_form
def test_a_full_budget_refuses_only_a_store_that_adds(run):
    client = connect("SET a 1", "SADD x 1 2 3", "SADD y 1")
    fill(client)
    assert_refused_whole(client, run, "SUNIONSTORE to x y", "OOM", first="INCR a")
    assert ask(client, "SINTERSTORE x x y") == 1


def test_the_work_follows_the_members_that_are_visited():
    def work(*lines):
        return work_of_all(client, *commands_of(*lines))

    client = filled(x=1000, few=3)
    once = work("SUNIONSTORE to x")
    assert work("SINTER x few") < once / 20
    assert work("SUNIONSTORE to x", "ZUNIONSTORE z 1 to", "ZRANGESTORE part z 0 -1") > 2.9 * once


def test_an_entry_needs_a_weight_for_each_source():
    with pytest.raises(DamagedEntry):
        Shard().do(CombineStore((b"to", b"x", b"y"), "union", True, (1.0,)))
