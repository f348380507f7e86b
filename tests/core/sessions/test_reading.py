"""Batched reads keep the start rule, and answer as they would alone. tests/runtime/test_calls.py counts the gain."""

import pytest

from riverbus import limits
from riverbus.core.model.rules import Rules
from tests.core.fakes import FakeNode, ask, error_text
from tests.core.sessions.test_receive import receive
from tests.core.sessions.test_rights import user

NO_SEQUENCES = "WATCH other"


def batched_keys(node):
    return [read.key for batch in node.registry.batched for read in batch.commands]


def test_a_batch_starts_once_the_writes_before_it_are_done(node, client):
    ask(client, NO_SEQUENCES)
    receive(node, (client, "SET k v", "GET a", "STRLEN b", "GET k", "GET a"))
    assert batched_keys(node) == []
    node.commit()
    node.end_turn()
    first_shard = node.shard_of(b"a")  # each shard has a batch of its own
    assert batched_keys(node) == sorted([b"a", b"b", b"k", b"a"], key=lambda key: node.shard_of(key) != first_shard)
    assert client.do() == [b"OK", None, 0, b"v", None]


def test_a_batch_reads_its_database_and_sees_no_later_write(node, client):
    ask(client, "SELECT 3")
    ask(client, "SET a old")
    ask(client, NO_SEQUENCES)
    receive(node, (client, "PING", "GET a", "GET a", "SET a new"))
    assert len(batched_keys(node)) == 2
    assert client.do() == [b"PONG", b"old", b"old", b"OK"]


def test_a_denied_read_joins_no_batch(node, client):
    ask(client, "ACL SETUSER default resetkeys ~a")
    receive(node, (client, "PING", "GET a", "GET a", "GET secret"))
    assert batched_keys(node) == [b"a", b"a"]
    assert error_text(client.do()[-1]).startswith("NOPERM")


def test_the_reads_in_flight_are_bounded(node, client):
    count = limits.SESSION_READS_PENDING_MAX + 10
    receive(node, (client, "PING", *["GET a"] * count))
    for _ in range(20):
        node.advance(0)
    assert client.session.reads_in_flight == limits.SESSION_READS_PENDING_MAX
    assert client.do() == [b"PONG", *[None] * count]


def test_each_read_of_a_tracking_client_is_tracked(node):
    client = node.connect(3)
    ask(client, "CLIENT TRACKING ON")
    receive(node, (client, "GET a", "GET b", "GET c"))
    assert client.do() == [None] * 3
    ask(node.connect(), "SET b v")
    assert client.read() == [[b"invalidate", [b"b"]]]


# Short reads, with errors and long replies between them, which the pipeline takes over.
MIXED_READS = [
    *("GET a", "DBSIZE", "GET list", "SCAN 0 COUNT 5", "XRANGE short - +", "GET large", "XREVRANGE short + - COUNT 1"),
    *("XRANGE long - +", "XRANGE a - +", "GET missing", "SCAN 0 COUNT 1000", "XRANGE heavy - +", "LRANGE list 0 -1"),
]


@pytest.mark.parametrize("database", [0, 3])
@pytest.mark.parametrize("shards", [1, 2])
def test_batched_reads_are_answered_and_counted_like_lone_reads(shards, database):
    def replies_and_counts(is_batched):
        node = FakeNode(Rules(), shards=shards)
        client = node.connect()
        for line in (f"SELECT {database}", "SET a 1", "RPUSH list x y", f"SET large {'v' * 300_000}"):
            ask(client, line)
        for name, count, value in (("short", 2, "v"), ("long", 1300, "v"), ("heavy", 1, "v" * 300_000)):
            receive(node, (client, *[f"XADD {name} {at + 1}-0 f {value}" for at in range(count)]))
            client.do()
            assert ask(client, f"XLEN {name}") == count
        if is_batched:
            assert receive(node, (client, *MIXED_READS)) == []
            replies = client.do()
        else:
            replies = [ask(client, line) for line in MIXED_READS]
        counters = node.registry.counters
        timed = {name: sum(latency.counts) for name, latency in counters.latencies.items()}
        return list(map(repr, replies)), counters.commands, timed, counters.failed, counters.keyspace_hits

    assert replies_and_counts(is_batched=True) == replies_and_counts(is_batched=False)


@pytest.mark.parametrize("read", ["GET a", "XRANGE x - +", "SCAN 0", "DBSIZE"])
def test_a_batched_read_is_denied_if_its_user_loses_the_right_meanwhile(node, client, read):
    ask(client, "SET a 1")
    ask(client, "XADD x 1-1 f v")
    bob = user(node, "~* &* +@all")
    receive(node, (bob, read, "STRLEN a"))
    batched = [command for batch in node.registry.batched for command in batch.commands]
    assert len(batched) == 2 or len(node.machines) > 1, "only listings of several shards stay out of a batch"
    waiting_reads, node.waiting_reads = node.waiting_reads, []
    assert ask(client, f"ACL SETUSER {bob.session.user} -{read.split()[0]}") == b"OK"
    node.waiting_reads = waiting_reads
    denied, length = bob.do()
    assert (error_text(denied)[:6], length) == ("NOPERM", 1)


@pytest.mark.parametrize(
    ("lines", "hits", "misses"),
    [(["XRANGE x - + COUNT 0"], 1, 0), (["SET a 1", "SET a 2", "MGET large missing"], 1, 1)],
)
def test_a_key_that_is_looked_up_twice_for_one_read_is_counted_once(lines, hits, misses):
    node = FakeNode(Rules())
    client = node.connect()
    ask(client, "XADD x 1-1 f v")
    ask(client, f"SET large {'v' * 300_000}")
    receive(node, (client, *lines))
    client.do()
    assert (node.registry.counters.keyspace_hits, node.registry.counters.keyspace_misses) == (hits, misses)
