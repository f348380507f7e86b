"""Where a sequence has to take care to answer and count as the commands' own ways do."""

import pytest

from riverbus.core.model.rules import Rules
from riverbus.messages import OutcomeUnknown
from tests.core.fakes import FakeNode, error_text
from tests.core.handlers.test_scripts import run_some_turns
from tests.core.handlers.test_sequences import codes, parsed, under_way
from tests.core.line_scripts import LineInterpreter
from tests.core.real_scripts import lua, with_lua


@pytest.fixture
def node():
    return FakeNode()


def test_the_select_of_a_killed_transaction_does_not_hold_for_later_commands(node, client):
    steps = []
    node.registry.interpreter = LineInterpreter(steps.append)
    client.send(*parsed("MULTI; SELECT 1; EVAL 'INCR a' 0; EXEC; SET b 1"))
    run_some_turns(node)
    assert node.registry.stop_scripts()
    steps.pop()()
    assert codes(client.do()) == [b"OK", b"QUEUED", b"QUEUED", "ERR", b"OK"]
    assert client.do(*parsed("GET b")) == b"1"


def test_an_invalid_command_is_counted_as_an_error(node, client):
    under_way(client, "INCR n; GET n; NOSUCH; GET")
    assert codes(client.do()) == [1, b"1", "ERR", "ERR"]
    assert node.registry.counters.commands["unknown"] == node.registry.counters.failed["unknown"] == 2
    assert b"errorstat_ERR:count=2" in client.do(*parsed("INFO errorstats"))


@pytest.mark.parametrize(
    ("text", "reply"),
    [
        ("RPUSH q a; MULTI; LLEN q; EXEC", [0]),
        ("RPUSH q a; KEYS *", []),
        ("INCR n; MULTI; RPUSH q a; LLEN q; EXEC", [1, 1]),
    ],
)
def test_a_blocked_pop_comes_before_the_reads_behind_a_push_or_its_transaction(node, client, text, reply):
    waiter = node.connect()
    waiter.do(*parsed("BLPOP q 0"))
    assert client.do(*parsed(text))[-1] == reply
    assert waiter.read() == [[b"q", b"a"]]


def test_a_read_is_told_that_its_node_was_too_far_behind(node, client):
    under_way(client, "INCR n; GET n; INCR n")
    node.queues[0].pop().fail(OutcomeUnknown("the node was too far behind to see the outcome"))
    _, to_read, _ = client.do()
    assert error_text(to_read) == "CLUSTERDOWN the node was too far behind to see the outcome; retry is safe"


def test_an_xadd_that_does_not_fit_is_refused_for_memory_before_its_type():
    client = FakeNode(Rules(shard_bytes_max=20_000)).connect()
    xadd = f"XADD n * f {'v' * 30_000}"
    assert codes(client.do(*parsed(f"INCR n; GET n; {xadd}"))) == [1, b"1", "OOM"]
    assert codes(client.do(*parsed(f"GET n; MULTI; INCR n; {xadd}; EXEC; GET n")))[-2:] == ["EXECABORT", b"1"]


@pytest.mark.usefixtures("each_path")
def test_a_restricted_user_learns_that_its_script_calls_an_unknown_command():
    client = with_lua(FakeNode()).connect()
    assert client.do(*parsed("ACL SETUSER ann on nopass ~a* +@all; AUTH ann any")) == [b"OK", b"OK"]
    assert error_text(client.do(lua("return redis.call('nosuch')"))).startswith("ERR Unknown Redis command")
