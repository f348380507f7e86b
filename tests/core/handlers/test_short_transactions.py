"""A short transaction has the replies, effects and statistics of one that is queued and planned."""

from random import Random
from unittest.mock import patch

import pytest

from riverbus.core.handlers.short_transactions import ShortTransactions
from riverbus.core.sessions.transaction import QueuedTransaction
from riverbus.wire.redis.table import command_of
from tests.core.fakes import FakeNode, ask, error_text, words_of
from tests.core.gateway.rig import Home

WRITES = ["SET a 1", "INCR a", "HSET {a}h f v", "LPUSH a wrong", "ZINCRBY {a}z 1.5 m", "DEL a", "XADD {a}s 1-* f v"]
OTHERS = ["PUBLISH {a}c m", "PUBLISH {a}c long", "SET b 1", "GET a", "SET a", "NOSUCH", "MULTI", "DISCARD", "EXEC x"]
BETWEEN = ["GET a", "INCR a", "HGETALL {a}h", "WATCH a", "PING"]
SETUPS = {
    "nothing": [],
    "database and RESP3": ["HELLO 3", "SELECT 3"],
    "restricted keys": ["ACL SETUSER default resetkeys ~a ~{a}[hs]"],
    "no right to EXEC": ["ACL SETUSER default -exec"],
    "no right to MULTI": ["ACL SETUSER default -multi"],
    "small payloads": ["BUS.RULE SET {a}c PAYLOAD 1"],
    "no durability": ["BUS.RULE SET {a}c DURABILITY none"],
    "slowlog of all": ["CONFIG SET slowlog-log-slower-than 0"],
}
INCREMENT = ["MULTI", "INCR a", "INCR a", "EXEC"]


def random_pipeline(dice):
    lines = []
    for _ in range(3):
        queued = dice.choices(WRITES, k=dice.randint(0, 4)) + dice.choices(OTHERS, k=dice.choice((0, 0, 1)))
        lines += ["MULTI", *queued, "EXEC", *dice.choices(BETWEEN, k=dice.randint(0, 1))]
    return [*lines, "MULTI", "INCR a", *OTHERS[:2], "EXEC"]


def outcome_of(setup, shards, is_at_gateway):
    home, dice = Home(shards=shards), Random(shards)
    client, subscriber = (home.add_gateway() if is_at_gateway else home).connect(), home.connect()
    subscriber.do("SUBSCRIBE {a}c")
    for line in setup:
        assert not isinstance(client.do(line), Exception)
    replies = [repr(client.do(*random_pipeline(dice))) for _ in range(8)]
    home.registry.invariants()
    assert not any(each.bytes_in_flight or each.writes_in_flight for each in home.registry.by_id.values())
    counters = home.registry.counters
    timed = {name: sum(latency.counts) for name, latency in counters.latencies.items()}
    published = counters.published_messages, sum(counters.other_publishes.counts), subscriber.messages()
    return replies, counters.commands, counters.errors, counters.failed, counters.rejected, timed, published


@pytest.mark.parametrize("setup", SETUPS)
@pytest.mark.parametrize(("shards", "is_at_gateway"), [(1, False), (3, True)])
def test_no_client_can_tell_it_from_a_planned_transaction(setup, shards, is_at_gateway):
    with patch.object(ShortTransactions, "take_all", return_value=None):
        expected = outcome_of(SETUPS[setup], shards, is_at_gateway)
    assert outcome_of(SETUPS[setup], shards, is_at_gateway) == expected


@pytest.mark.parametrize("is_at_gateway", [False, True])
def test_pipelined_transactions_are_not_queued_and_a_monitor_sees_them(is_at_gateway):
    home = Home()
    client, monitor = (home.add_gateway() if is_at_gateway else home).connect(), home.connect()
    monitor.do("MONITOR")
    with patch.object(QueuedTransaction, "queue", side_effect=AssertionError):
        assert client.do(*INCREMENT * 3)[3::4] == [[1, 2], [3, 4], [5, 6]]
    assert [line.decode().partition("] ")[2].replace('"', "") for line in monitor.read()] == INCREMENT * 3


def test_a_pause_holds_it():
    home = Home()
    client, operator = home.connect(), home.connect()
    operator.do("CLIENT PAUSE 10000 WRITE")
    client.do(*INCREMENT)
    assert operator.do("GET a") is None
    operator.do("CLIENT UNPAUSE")
    assert client.read()[-1] == [1, 2]


def test_a_slow_one_is_in_the_slowlog():
    node = FakeNode()
    client = node.connect()
    client.send(*[command_of(words_of(line)) for line in INCREMENT])
    node.advance(5)
    node.settle()
    assert [entry[3] for entry in ask(node.connect(), "SLOWLOG GET")] == [[b"EXEC"]]


def test_one_client_of_a_batch_may_lose_its_rights_or_its_connection():
    node = FakeNode()
    clients = revoked, gone, other = [node.connect() for _ in range(3)]
    ask(revoked, "ACL SETUSER ann on nopass ~* +@all")
    ask(revoked, "AUTH ann any")
    commands = [command_of(words_of(line)) for line in INCREMENT]
    node.registry.receive([each.session for each in clients], [list(commands) for _ in clients])
    held, node.queues[0] = node.queues[0], []
    ask(node.connect(), "ACL SETUSER ann resetkeys")
    gone.session.on_closed()
    node.queues[0] = held
    node.settle()
    assert error_text(revoked.read()[-1]).startswith("EXECABORT Transaction discarded because of: NOPERM")
    assert other.read() == [b"OK", b"QUEUED", b"QUEUED", [1, 2]]
