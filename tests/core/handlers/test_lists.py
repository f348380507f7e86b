"""Lists. tests/clients/test_differential.py compares random commands with Redis."""

import pytest

from riverbus import limits
from riverbus.commands import ListPush
from riverbus.core.model.rules import Rules
from tests.core.fakes import FakeNode, ask, error_text
from tests.core.handlers.test_blocking import send


@pytest.fixture
def client():
    client = FakeNode().connect()
    ask(client, "RPUSH k a b c a")
    return client


@pytest.mark.parametrize(
    ("line", "reply", "rest", "events"),
    [
        ("LPUSH k x y", 6, "yxabca", "lpush"),
        ("RPUSHX k x", 5, "abcax", "rpush"),
        ("LPUSHX none x", 0, "abca", ""),
        ("LPOP k", b"a", "bca", "lpop"),
        ("LPOP k 0", [], "abca", ""),
        ("RPOP k 9", [b"a", b"c", b"b", b"a"], "", "rpop del"),
        ("LINSERT k AFTER a x", 5, "axbca", "linsert"),
        ("LINSERT k BEFORE z x", -1, "abca", ""),
        ("LSET k -4 x", b"OK", "xbca", "lset"),
        ("LREM k -1 a", 1, "abc", "lrem"),
        (f"LREM k {-(2**63)} a", 2, "bc", "lrem"),
        ("LTRIM k 1 -2", b"OK", "bc", "ltrim"),
        ("LTRIM k 0 -9", b"OK", "", "ltrim del"),
        ("LMOVE k k LEFT RIGHT", b"a", "bcaa", "rpush lpop"),
        (f"LRANGE k -2 {2**63 - 1}", [b"c", b"a"], "abca", ""),
        ("LRANGE k 3 1", [], "abca", ""),
        ("LINDEX k -5", None, "abca", ""),
        ("LPOS k a RANK -1 COUNT 0", [3, 0], "abca", ""),
        ("LPOS k a RANK 2 MAXLEN 3", None, "abca", ""),
    ],
)
def test_reply_effect_and_events(client, line, reply, rest, events):
    ask(client, "CONFIG SET notify-keyspace-events KA")
    listener = client.node.connect()
    ask(listener, "PSUBSCRIBE *")
    assert ask(client, line) == reply
    assert b"".join(ask(client, "LRANGE k 0 -1")).decode() == rest
    assert [message[-1].decode() for message in listener.read()] == events.split()


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("LSET k 4 x", "index out of range"),
        ("LSET none 0 x", "no such key"),
        ("LPOP k -1", "must be positive"),
        ("LPOS k a RANK 0", "can't be zero"),
        ("LMPOP 2 k LEFT", "syntax error"),
        ("LMPOP 1 k MIN", "syntax error"),
        ("LMPOP 1 k LEFT COUNT 0", "greater than 0"),
        ("BLPOP k -inf", "timeout is negative"),
        ("BLPOP k nan", "not a float"),
        ("BLPOP k inf", "timeout is out of range"),
    ],
)
def test_errors(client, line, text):
    assert text in error_text(ask(client, line))


@pytest.mark.parametrize("pop", ["LPOP k 999999", "BLMPOP 0 1 k LEFT COUNT 999999"])
def test_a_pop_above_the_limit_takes_nothing_and_refuses_its_transaction(client, pop):
    more = [b"%d" % number for number in range(limits.POPPED_ELEMENTS_MAX)]
    client.do(ListPush(b"k", tuple(more)))
    assert str(limits.POPPED_ELEMENTS_MAX) in error_text(ask(client, pop))
    send(client, "MULTI", "RPOP k", pop, "EXEC")
    assert error_text(client.do()[-1]).startswith("EXECABORT")
    assert ask(client, "LRANGE k 4 -1") == more


def test_workers_can_empty_a_queue_that_fills_the_budget():
    client = FakeNode(Rules(shard_bytes_max=100_000)).connect()
    ask(client, "RPUSH active first")
    replies = [ask(client, "LPUSH jobs " + "x" * 5000) for _ in range(25)]
    assert error_text(replies[-1]).startswith("OOM")
    assert ask(client, "BRPOPLPUSH jobs active 0") == b"x" * 5000
    assert ask(client, "LSET active 0 done") == b"OK"
