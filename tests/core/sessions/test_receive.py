"""The commands of many connections in one batch: each has the effect and the reply that it would have alone."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from riverbus.core.consensus.route import Route
from riverbus.core.model.rules import Rules
from riverbus.core.ports.writes import Write
from riverbus.wire.redis.table import command_of
from tests.core.fakes import FakeNode, ask, error_text, words_of
from tests.core.sessions.test_rights import user


def receive(node, *inputs):
    """Each input is a client and its lines. They arrive in one poll."""
    sessions = [client.session for client, *_ in inputs]
    commands = [[command_of(words_of(line)) for line in lines] for _, *lines in inputs]
    return node.registry.receive(sessions, commands)


@pytest.fixture
def whole(node):
    """The writes that reach the routes, which take them as they are."""
    writes: list[Write] = []
    for shard in node.engine.shards:

        def submit(write, now, route=shard.route):
            writes.append(write)
            return Route.submit(route, write, now)

        shard.route.submit = submit
    return writes


def test_the_plain_writes_of_all_connections_are_one_write(node, whole):
    node.finish_upgrade()
    clients = [node.connect() for _ in range(20)]
    assert receive(node, *[(client, "INCR n", "PUBLISH n x") for client in clients]) == []
    assert [len(write.commands) for write in whole] == [40]
    node.settle()
    assert [client.read()[0] for client in clients] == list(range(1, 21))
    assert node.registry.counters.commands["incr"] == 20


def test_what_follows_a_plain_write_goes_to_the_pipeline(node):
    one, other = node.connect(), node.connect()
    assert receive(node, (one, "SET a 1", "GET a", "SET a 2"), (other, "GET b")) == [one.session]
    node.settle()
    assert (one.read(), other.read()) == ([b"OK", b"1", b"OK"], [None])


def test_a_closed_connection_loses_only_its_own_writes(node, whole):
    node.finish_upgrade()
    gone, staying = node.connect(), node.connect()
    receive(node, (gone, "SET a gone"), (staying, "APPEND a stays"))
    gone.session.abort()
    node.settle()
    assert staying.read() == [5]
    assert ask(staying, "GET a") == b"stays"


def test_a_refused_write_holds_back_only_its_own_connection(node, whole):
    node.finish_upgrade()
    bob, other = user(node, "~a* +@all"), node.connect()
    receive(node, (bob, "INCR a", "INCR z", "INCR a"), (other, "INCR z"))
    node.settle()
    first, refused, second = bob.read()
    assert (first, second, other.read()) == (1, 2, [1])
    assert error_text(refused).startswith("NOPERM")


def test_a_shard_that_waits_delays_no_client_of_another():
    node = FakeNode(Rules(), shards=2)
    waiting, served = node.connect(), node.connect()
    receive(node, (waiting, "SET a 1"), (served, "SET b 1"))
    node.commit(node.shard_of(b"b"))
    node.end_turn()
    assert (waiting.read(), served.read()) == ([], [b"OK"])


def test_a_remembered_right_to_write_is_none_to_read(node):
    bob = user(node, "%W~a +@all")
    assert ask(bob, "SET a 1") == b"OK"
    assert error_text(ask(bob, "SET a 2 GET")).startswith("NOPERM")
    assert error_text(ask(bob, "GET a")).startswith("NOPERM")


LINES = st.sampled_from(
    [
        *("SET @1 v", "INCR @1", "APPEND @2 1", "DEL @1", "RPUSH @2 x", "EXPIRE @1 100", "PUBLISH @3 x"),
        *("GET @1", "GET @2", "LLEN @2", "MGET @1 @2", "EXISTS @1", "XREAD COUNT 1 STREAMS @4 0"),
        *("XADD @4 7-* f v", "XRANGE @4 - +", "XREVRANGE @2 + -"),
        *("PING", "SELECT 1", "SELECT 0", "MULTI", "EXEC", "CLIENT REPLY SKIP", "LPOP @2", "SET forbidden 1"),
    ]
)
POLLS = st.lists(st.tuples(st.tuples(*[st.lists(LINES, max_size=4)] * 3), st.booleans()), max_size=6)


@pytest.mark.full
@settings(max_examples=150, deadline=None)
@given(POLLS)
def test_batches_answer_as_if_each_command_had_waited_for_the_one_before(polls):
    def replies(is_batched):
        node = FakeNode(Rules(), shards=2)
        clients = [node.connect(), node.connect(3), user(node, "~own* &* +@all")]
        for inputs, settles in polls:
            own = [[line.replace("@", f"own{at}") for line in lines] for at, lines in enumerate(inputs)]
            if is_batched:
                receive(node, *[(client, *lines) for client, lines in zip(clients, own, strict=True)])
                node.settle() if settles else node.end_turn()
                continue
            for client, lines in zip(clients, own, strict=True):
                for line in lines:
                    client.session.handle([command_of(words_of(line))])
                    node.settle()
        node.settle()
        return [list(map(repr, client.read())) for client in clients]

    assert replies(is_batched=True) == replies(is_batched=False)
