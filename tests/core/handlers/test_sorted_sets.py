"""Sorted sets on a node. tests/clients/test_differential.py compares their replies with those of Redis."""

from math import inf, nan
from random import Random

import pytest

from riverbus import limits
from riverbus.commands import ZAdd, is_plain
from riverbus.core.state.operations import DamagedEntry
from tests.core.fakes import ask, error_text
from tests.core.handlers.test_admission import assert_refused_whole, commands_of, connect, each_form, fill, multi
from tests.core.state.shard import Shard


def filled(count):
    """The sorted set `z` has the numbers below `count`, each with itself as its score."""
    client = connect("SET a 1", memory=2**30)
    assert client.do(ZAdd(b"z", tuple((float(at), b"%d" % at) for at in range(count)))) == count
    return client


@pytest.mark.parametrize(
    ("line", "reply", "after"),
    [
        ("ZADD z 3 a 0 c", 1, "c 0 b 2 a 3"),
        ("ZADD z CH 3 a 2 b -0 c", 2, "c 0 b 2 a 3"),
        ("ZADD z NX 3 a 2 aa", 1, "a 1 aa 2 b 2"),
        ("ZADD z XX 3 a 0 c", 0, "b 2 a 3"),
        ("ZADD z GT CH 1.5 a 1.5 b", 1, "a 1.5 b 2"),
        ("ZADD z LT INCR 1 a", None, "a 1 b 2"),
        ("ZINCRBY z -inf b", b"-inf", "b -inf a 1"),
        ("ZINCRBY z -0 c", b"-0", "c 0 a 1 b 2"),
        ("ZADD z 0x1p4 a 1e-7 b", 0, "b 1e-7 a 16"),
        ("ZREM z a x", 1, "b 2"),
        ("ZREMRANGEBYSCORE z (1 1e999", 1, "a 1"),
        ("ZREMRANGEBYRANK z -9 -2", 1, "b 2"),
        ("ZREMRANGEBYLEX z - (b", 1, "b 2"),
        ("ZPOPMIN z", [b"a", b"1"], "b 2"),
        ("ZPOPMAX z 3", [b"b", b"2", b"a", b"1"], ""),
    ],
)
def test_writes(line, reply, after):
    client = connect("ZADD z 1 a 2 b")
    assert ask(client, line) == reply
    assert ask(client, "ZRANGE z 0 -1 WITHSCORES") == after.encode().split()
    client.node.machine(b"z").invariants()


@pytest.mark.parametrize(
    ("line", "reply"),
    [
        ("ZCARD z", 3),
        ("ZSCORE z c", inf),
        ("ZMSCORE z a x", [1.5, None]),
        ("ZRANK z b", 1),
        ("ZREVRANK z a WITHSCORE", [2, 1.5]),
        ("ZRANK z x WITHSCORE", None),
        ("ZCOUNT z 1.5 (inf", 2),
        ("ZLEXCOUNT z (a +", 2),
        ("ZREVRANGE z 0 -2 WITHSCORES", [[b"c", inf], [b"b", 2]]),
        ("ZRANGEBYSCORE z -inf inf LIMIT -1 1", []),
        ("ZREVRANGEBYSCORE z inf 0 LIMIT 1 -1", [b"b", b"a"]),
        ("ZRANGEBYLEX z + -", []),
        ("ZREVRANGEBYLEX z [b - LIMIT 0 1", [b"b"]),
        ("ZSCAN z 0 MATCH a", [b"0", [b"a", b"1.5"]]),
        ("ZRANDMEMBER one -2 WITHSCORES", [[b"m", 1], [b"m", 1]]),
        ("ZPOPMIN z", [b"a", 1.5]),
        ("ZPOPMIN z 1", [[b"a", 1.5]]),
    ],
)
@pytest.mark.parametrize("run", [ask, lambda client, line: multi(client, line)[0]], ids=["alone", "multi"])
def test_replies_in_resp3(run, line, reply):
    assert run(connect("ZADD z 1.5 a 2 b inf c", "ZADD one 1 m").node.connect(3), line) == reply


@pytest.mark.parametrize(
    "score", ["nan", "1e999", "1e-999", "0x1p9999", "1_0", "(1", "0" * 3000], ids=lambda it: it[:9]
)
def test_one_bad_score_refuses_all_members(score):
    client = connect()
    assert error_text(ask(client, f"ZADD z 1 a {score} b")) == "ERR value is not a valid float"
    assert ask(client, "EXISTS z") == 0


def test_no_score_becomes_nan():
    client = connect("ZADD z inf a")
    assert "NaN" in error_text(ask(client, "ZINCRBY z -inf a"))
    assert ask(client, "ZSCORE z a") == b"inf"
    with pytest.raises(DamagedEntry):
        Shard().do(ZAdd(b"z", ((nan, b"a"),)))


def test_a_small_zadd_is_a_plain_write():
    assert list(map(is_plain, commands_of("ZADD z 1 a", "ZINCRBY z 1 a", "ZADD z" + " 1 a" * 99))) == [
        True,
        True,
        False,
    ]


def test_a_full_budget_refuses_only_what_may_add():
    client = connect("ZADD z 1 a 2 b 3 c")
    fill(client)
    assert error_text(ask(client, "ZADD z 1 d")).startswith("OOM")
    assert client.do(*commands_of("ZADD z XX CH 9 a", "ZPOPMAX z", "ZREMRANGEBYRANK z 0 0")) == [1, [b"a", b"9"], 1]


@pytest.mark.parametrize("protocol", [2, 3])
def test_a_long_range_keeps_its_order_and_shape(protocol):
    reply = ask(filled(3000).node.connect(protocol), "ZRANGE z (2990 5 BYSCORE REV LIMIT 3 2500 WITHSCORES")
    numbers = range(2986, 486, -1)
    flat = [b"%d" % at for at in numbers for _ in range(2)]
    assert reply == (flat if protocol == 2 else [[b"%d" % at, at] for at in numbers])


def test_a_transaction_is_charged_for_its_ranges_and_not_for_the_whole_set(monkeypatch):
    monkeypatch.setattr(limits, "TRANSACTION_WORK_MAX", limits.SHORT_WORK_MAX)
    client = filled(40_000)
    lines = ["ZRANGEBYSCORE z -inf inf LIMIT 0 1", "ZRANGE z -1 -1", "ZREMRANGEBYSCORE z 0 9"] * 50
    assert multi(client, *lines)[:3] == [[b"0"], [b"39999"], 10]
    assert "small writes" in error_text(multi(client, "ZREMRANGEBYRANK z 0 20000"))
    assert multi(client, "ZREMRANGEBYRANK z 0 -11", "ZCARD z") == [39_980, 10]


@each_form
def test_a_pop_above_the_limit_refuses_its_whole_transaction(run, monkeypatch):
    monkeypatch.setattr(limits, "POPPED_ELEMENTS_MAX", 10)
    monkeypatch.setattr(limits, "PICKED_ELEMENTS_MAX", 10)
    client = filled(20)
    assert_refused_whole(client, run, "ZPOPMIN z 11", "the count is too large")
    assert ask(client, "ZCARD z") == 20


@pytest.mark.full
def test_a_long_removal_runs_in_steps_with_the_same_result(monkeypatch):
    monkeypatch.setattr(limits, "DRAFT_WORK", 0)
    monkeypatch.setattr(limits, "CHUNK_ELEMENTS", 4)
    random = Random(1)
    for _ in range(150):
        client, by = filled(20), random.choice(["RANK", "RANK", "SCORE"])
        ends = f"{random.randint(-22, 12)} {random.randint(-12, 22)}"
        everything = ask(client, "ZRANGE z 0 -1")
        selected = ask(client, f"ZRANGE z {ends}" + " BYSCORE" * (by == "SCORE"))
        before = client.node.machine(b"z").applied_index
        assert ask(client, f"ZREMRANGEBY{by} z {ends}") == len(selected)
        assert client.node.machine(b"z").applied_index == before + 1
        assert ask(client, "ZRANGE z 0 -1") == [member for member in everything if member not in selected]
