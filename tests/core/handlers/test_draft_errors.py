"""An exception on a draft fails its command, leaves none of its writes, and is reported."""

import pytest

from riverbus.commands import GetString, PubsubNumpat
from riverbus.core.state.drafts.draft import Draft
from riverbus.core.state.execute import READS
from tests.core.fakes import FakeNode, publish
from tests.core.handlers.test_sequences import codes, parsed
from tests.core.real_scripts import with_lua
from tests.faults.failing_incr import planted

SCRIPT = "EVAL \"redis.call('incr', 'k') redis.call('publish', 'c', 'x') redis.pcall('incr', 'poison')\" 2 k poison"

pytestmark = pytest.mark.usefixtures("on_drafts")


def broken(*_):
    raise KeyError


@pytest.fixture
def node():
    with planted():
        yield with_lua(FakeNode())


@pytest.fixture
def reported(node):
    names = []
    node.registry.scripting.on_command_error = lambda name, _: names.append(name)
    return names


def do(client, text):
    return codes(client.do(*parsed(text)))


def test_a_write_that_breaks_off_is_undone_and_the_commands_around_it_run(node, client, reported):
    other = node.connect()
    other.send(*parsed("INCR o; GET o; INCR o"))
    assert do(client, "SET poison 5; GET poison; INCR poison; GET poison; INCR k") == [b"OK", b"5", "ERR", b"5", 1]
    assert other.do() == [1, b"1", 2]
    assert do(client, "MGET poison k o") == [b"5", b"1", b"2"]
    assert reported == ["incr"]


@pytest.mark.parametrize(
    ("text", "replies"),
    [
        ("INCR k; GET k; INCR k", [1, "ERR", 2]),
        ("MULTI; EXISTS k; EXEC; GET k; EXISTS k", [b"OK", b"QUEUED", [0], "ERR", 0]),
    ],
    ids=["at the leader", "only reads"],
)
def test_a_read_fails_alone(monkeypatch, client, reported, text, replies):
    monkeypatch.setitem(READS, GetString, broken)
    assert do(client, text) == replies
    assert reported == ["get"]


def test_each_of_the_publishes_in_one_step_gets_the_error(monkeypatch, client, reported):
    monkeypatch.setattr(Draft, "publish", broken)
    replies = client.do(*parsed("INCR k; GET k"), publish(b"c", b"1", b"2"), *parsed("INCR k"))
    assert codes(replies) == [1, b"1", "ERR", "ERR", 2]


@pytest.mark.usefixtures("each_path")
def test_a_script_leaves_nothing_though_it_catches_errors(node, client, reported):
    listener = node.connect()
    do(listener, "SUBSCRIBE c")
    assert do(client, f"{SCRIPT}; EVAL \"return redis.call('incr', 'k')\" 1 k; GET poison") == ["ERR", 1, None]
    assert listener.read() == []
    assert reported == ["eval"]


@pytest.mark.usefixtures("each_path")
@pytest.mark.parametrize("failing", ["INCR poison", SCRIPT])
def test_a_transaction_fails_whole(client, reported, failing):
    replies = do(client, f"INCR k; GET k; MULTI; INCR k; EVAL return 0; {failing}; EXEC; MGET k poison")
    assert replies[-2:] == ["EXECABORT", [b"1", None]]
    assert len(reported) == 1


@pytest.mark.usefixtures("each_path")
@pytest.mark.parametrize("text", [SCRIPT, "INCR k; GET k; INCR poison"])
def test_without_the_runtime_the_exception_is_a_fault(client, text):
    with pytest.raises(KeyError, match="poison"):
        do(client, text)


def test_an_exception_outside_the_draft_still_stops_the_node(monkeypatch, node, client, reported):
    monkeypatch.setitem(node.registry.handlers, PubsubNumpat, broken)
    with pytest.raises(KeyError):
        do(client, "EVAL \"return redis.call('pubsub', 'numpat')\" 0")
    assert reported == []
