"""Reads that start from a pipeline as a batch keep the start rule. tests/runtime/test_calls.py counts the gain."""

from riverbus import limits
from tests.core.fakes import ask, error_text
from tests.core.sessions.test_receive import receive

NO_SEQUENCES = "WATCH other"


def batched_keys(node):
    return [read.key for batch in node.registry.batched for read in batch.commands]


def test_a_batch_starts_once_the_writes_before_it_are_done(node, client):
    ask(client, NO_SEQUENCES)
    receive(node, (client, "SET k v", "GET a", "STRLEN b", "GET k", "GET a"))
    assert batched_keys(node) == []
    node.commit()
    node.end_turn()
    assert batched_keys(node) == [b"a", b"b", b"k", b"a"]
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
