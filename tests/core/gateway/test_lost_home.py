"""What the clients of an edge see when its home is lost, as docs/reference/gateways.md promises."""

import pytest

from riverbus import limits
from tests.core.line_scripts import LineInterpreter


def move(home, linked):
    linked.cut()
    home.advance(0.2)
    linked.link()
    home.settle()


@pytest.mark.parametrize(
    "steps",
    [
        ["SET k v"],
        ["XADD s * a 1"],
        ["BLPOP k 0.1"],
        ["EVAL PING 0"],
        ["AUTH default any"],
        ["HELLO 3 AUTH default any"],
        ["CLIENT LIST"],
        ["CLIENT REPLY SKIP", "SET k v"],
        ["WATCH k", "PING", "MULTI", "SET k v", "EXEC"],
        ["MULTI", "PUBLISH b 1", "DISCARD"],
    ],
    ids=" ".join,
)
@pytest.mark.parametrize("is_pipelined", [False, True])
def test_a_subscriber_that_has_run_other_commands_sees_a_pause(home, linked, steps, is_pipelined):
    home.registry.interpreter = LineInterpreter()
    client, publisher = linked.connect(3), home.connect()
    client.do("SUBSCRIBE a")
    for pipeline in [steps] if is_pipelined else [[step] for step in steps]:
        client.do(*pipeline)
    home.advance(0.2)
    client.read()
    linked.cut()
    publisher.do("PUBLISH a 1")
    linked.link()
    home.settle()
    assert publisher.do("PUBLISH a 2") == 1
    assert (client.messages(), client.is_cut) == ([b"1", b"2"], False)


@pytest.mark.parametrize("version", [2, 3])
def test_a_subscription_behind_the_end_of_a_transaction_outlives_the_home(home, linked, version):
    client = linked.connect(version)
    client.do("MULTI")
    client.do("EXEC", "SUBSCRIBE a")
    move(home, linked)
    home.connect().do("PUBLISH a 1")
    assert client.messages() == [b"1"]


def test_a_subscriber_gets_what_its_write_publishes_after_the_reply(home, linked):
    client = linked.connect(3)
    client.do("CONFIG SET notify-keyspace-events KA", "SUBSCRIBE a __keyspace@0__:k")
    assert client.do("SET k v") == [b"OK", [b"message", b"__keyspace@0__:k", b"set"]]
    assert client.do("MULTI", "PUBLISH a 1", "EXEC") == [b"OK", b"QUEUED", [1], [b"message", b"a", b"1"]]


def test_a_subscriber_gets_messages_while_it_blocks(home, linked):
    client = linked.connect(3)
    assert client.do("SUBSCRIBE a", "SET k v", "BLPOP jobs 0")[1:] == [b"OK"]
    home.connect().do("PUBLISH a 1")
    assert client.messages() == [b"1"]


def test_a_subscriber_whose_write_is_lost_gets_its_messages_and_is_closed(home, linked):
    client = linked.connect(3)
    client.do("SUBSCRIBE a")
    linked.up.is_stalled = True
    client.do("SET k v GET")
    home.connect().do("PUBLISH a 1")
    move(home, linked)
    assert (client.messages(), client.is_cut) == ([b"1"], True)


@pytest.mark.parametrize("version", [2, 3])
@pytest.mark.parametrize("lost", ["up", "down"])
def test_a_login_and_reads_that_were_under_way_are_answered_once(home, linked, version, lost):
    home.connect().do("ACL SETUSER ann on >secret ~* +@all", "SELECT 2", "SET k v")
    client = linked.connect(version)
    getattr(linked, lost).is_stalled = True
    client.do("AUTH ann secret", "SELECT 2", "CLIENT SETNAME mine", "GET k", "MULTI", "STRLEN k", "EXEC")
    client.do("APPEND k w")
    move(home, linked)
    assert client.read() == [b"OK", b"OK", b"OK", b"v", b"OK", b"QUEUED", [1], 2]
    move(home, linked)
    assert client.do("ACL WHOAMI", "CLIENT GETNAME", "GET k") == [b"ann", b"mine", b"vw"]


@pytest.mark.sampled
@pytest.mark.parametrize("turns", range(1, 6))
def test_a_long_pipeline_of_reads_is_answered_once_wherever_it_is_cut(home, linked, turns):
    client = linked.connect()
    client.do("SET k v")
    client.send(*["GET k"] * 2000)
    for _ in range(turns):
        linked.turn()
        home.end_turn()
    move(home, linked)
    assert client.do() == [b"v"] * 2000


def test_a_client_that_has_a_part_of_the_replies_is_closed(home, linked):
    client = linked.connect()
    assert client.do("GET k", "XREAD BLOCK 0 STREAMS s 0") is None
    move(home, linked)
    assert (client.read(), client.is_cut) == ([], True)


def test_a_blocked_read_goes_on_from_its_id(home, linked):
    client = linked.connect()
    client.do("XREAD BLOCK 0 STREAMS s 0")
    linked.cut()
    home.connect().do("XADD s 1-1 a 1")
    linked.link()
    assert client.do() == [[b"s", [[b"1-1", [b"a", b"1"]]]]]


@pytest.mark.parametrize(
    "pipeline",
    [["GETSET k 1"], ["GET k", "INCR k"], ["GET k", "PUBLISH a 1"], ["GET k", "XREAD BLOCK 0 STREAMS s $"]],
    ids=" ".join,
)
def test_what_can_not_run_twice_is_not_sent_again(home, linked, pipeline):
    client = linked.connect()
    linked.down.is_stalled = True
    client.do(*pipeline)
    move(home, linked)
    assert (client.read(), client.is_cut) == ([], True)
    assert home.connect().do("GET k") in (None, b"1")


def test_a_read_under_way_does_not_keep_a_publisher_at_a_silent_home(home, linked):
    linked.gateway.has_other_homes = linked.down.is_stalled = True
    linked.connect().do("GET k")
    linked.connect().do("PUBLISH a 1")
    home.advance(limits.HOME_SILENT_WRITING_S + 0.2)
    assert linked.feed is None
