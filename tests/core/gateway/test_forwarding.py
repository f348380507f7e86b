"""Commands that a gateway can't run go to a proxy at its home. The client can't tell."""

import random
import re

import pytest

from riverbus import limits
from tests.core.gateway.rig import Home

COMMANDS = (
    *("SET k 1", "GET k", "INCR k", "PUBLISH a 1", "PUBLISH b 2", "PING", "ECHO x", "SELECT 1", "SELECT 0", "NOSUCH"),
    *("MULTI", "EXEC", "EXEC", "DISCARD", "WATCH k", "UNWATCH", "RESET", "GET", "PUBLISH a", "CLIENT GETNAME"),
    *("SUBSCRIBE c", "UNSUBSCRIBE", "PSUBSCRIBE d*", "PUNSUBSCRIBE", "CLIENT SETNAME n", "RPUSH l x", "LPOP l"),
    *("CLIENT REPLY SKIP", "HELLO 2", "HELLO 3"),
)


def _shown(replies):
    """Errors as their text, and HELLO's reply without the client's id."""
    text = repr(replies)
    return re.sub(r"b'id'[,:] \d+", "id", text)


@pytest.mark.parametrize("seed", range(25))
def test_random_pipelines_get_the_replies_that_a_node_gives(seed):
    rng = random.Random(seed)
    direct, through = Home().connect(), Home().add_gateway().connect()
    for _ in range(12):
        pipeline = rng.choices(COMMANDS, k=rng.randrange(1, 7))
        assert _shown(through.do(*pipeline)) == _shown(direct.do(*pipeline)), pipeline


def test_an_idle_connection_outlives_its_proxy_and_its_home(home, linked):
    client = linked.connect(3)
    client.do("SELECT 2", "CLIENT SETNAME mine", "SET k v GET")
    assert len(home.registry.by_id) == 1
    home.advance(4.1)
    assert not home.registry.by_id
    assert client.do("GET k") == b"v"
    linked.cut()
    client.send("GET k", "CLIENT GETNAME")
    home.settle()
    linked.link()
    assert client.do() == [b"v", b"mine"]


@pytest.mark.parametrize("command", ["MULTI", "WATCH k", "BLPOP k 0", "CLIENT SETNAME durable:x", "MONITOR"])
def test_a_connection_with_state_at_a_lost_home_is_closed(linked, command):
    client = linked.connect()
    client.do(command)
    linked.cut()
    client.do()
    assert client.is_cut


def test_a_forwarded_command_without_a_home_gets_an_error_in_time(home, linked):
    client = linked.connect()
    linked.cut()
    client.send("MULTI", "PUBLISH a 1")
    home.advance(limits.EDGE_CUT_OFF_S + 0.2)
    [error] = client.read()
    assert str(error).startswith("CLUSTERDOWN")
    assert client.is_cut


def test_a_blocked_client_that_has_gone_pops_nothing(home, linked):
    gone, other = linked.connect(), linked.connect()
    gone.do("BLPOP jobs 0")
    gone.disconnect()
    assert other.do("RPUSH jobs 1", "LLEN jobs") == [1, 1]


def test_subscriptions_move_to_the_proxy_only_for_a_command_that_needs_them(home, linked):
    client, publisher = linked.connect(3), home.connect()
    client.do("SUBSCRIBE a")
    assert client.do("GET k", "SET k v") == [None, b"OK"]
    assert not client.session.is_pinned
    publisher.send("PUBLISH a 1")
    client.send("MULTI", "SUBSCRIBE b", "EXEC", "PUBLISH a 2")
    home.settle()
    publisher.do("PUBLISH a 3")
    assert client.session.is_pinned
    assert [each[2] for each in client.read() if each != 1 and each[0] == b"message"] == [b"1", b"2", b"3"]
    assert publisher.do("PUBSUB NUMSUB a") == [b"a", 1]


def test_a_durable_name_resumes_at_another_gateway(home, linked):
    client, publisher = linked.connect(), home.connect()
    client.do("CLIENT SETNAME durable:x", "SUBSCRIBE a")
    publisher.do("PUBLISH a 1")
    assert client.messages() == [b"1"]
    client.disconnect()
    publisher.do("PUBLISH a 2")
    back = home.add_gateway().connect()
    assert back.do("CLIENT SETNAME durable:x", "SUBSCRIBE a")[2:] == [[b"message", b"a", b"2"]]


@pytest.mark.parametrize("how", ["lost", "dropped"])
def test_a_durable_name_gets_again_what_its_gateway_had_not_written_at_the_end(home, linked, how):
    client, publisher = linked.connect(), home.connect()
    client.do("CLIENT SETNAME durable:x", "SUBSCRIBE a")
    publisher.do("PUBLISH a 1")
    linked.down.is_stalled = True
    publisher.do("PUBLISH a 2")
    linked.down.is_stalled = False
    while linked.down.frames:  # in the turn in which the connection ends
        linked.gateway.on_frame(linked.down.frames.popleft())
    client.session.on_closed() if how == "lost" else client.session.abort()
    home.advance(1.0)
    assert client.messages() == [b"1"]
    assert home.connect().do("CLIENT SETNAME durable:x", "SUBSCRIBE a")[2:] == [[b"message", b"a", b"2"]]


def test_logins_are_the_homes_and_a_right_that_is_taken_ends_the_subscription(home, linked):
    admin = home.connect()
    admin.do("ACL SETUSER ann on >secret &a +@all", "ACL SETUSER default >other")
    home.advance(0.1)
    assert admin.read() == [b"OK"]  # once the gateway has confirmed the change
    linked.cut()
    linked.link()
    linked.down.is_stalled = True
    home.settle()
    assert b"#" not in b"".join(frame[frame.find(b"ann") :][:60] for frame in linked.down.frames)
    linked.down.is_stalled = False
    home.settle()
    client = linked.connect()
    assert [str(each)[:6] for each in client.do("GET k", "AUTH ann wrong")] == ["NOAUTH", "WRONGP"]
    assert client.do("AUTH ann secret", "SUBSCRIBE a") == [b"OK", [b"subscribe", b"a", 1]]
    assert str(client.do("SUBSCRIBE b")).startswith("NOPERM")
    assert [entry[3] for entry in admin.do("ACL LOG")] == [b"channel", b"auth"]
    admin.do("ACL SETUSER ann resetchannels")
    assert client.is_cut


@pytest.mark.usefixtures("shared_streams")
def test_a_user_without_rights_on_keys_publishes_to_channels_and_not_to_streams(home, linked):
    home.connect().do("ACL SETUSER ann on >secret &* +@all", "XADD stream * a 1")
    client = linked.connect()
    _, published, refused = client.do("AUTH ann secret", "PING", "PUBLISH channel 1", "PUBLISH stream 1")[1:]
    assert (published, str(refused)[:6]) == (0, "NOPERM")
    assert (client.do("PUBLISH other 1"), str(client.do("PUBLISH stream 1"))[:6]) == (0, "NOPERM")


def test_monitor_and_pause_cover_the_clients_of_gateways(home, linked):
    monitor, client = home.add_gateway().connect(), linked.connect()
    monitor.do("MONITOR")
    client.do("PUBLISH a 1")
    client.do("GET k")
    assert [line.partition(b"] ")[2] for line in monitor.read()] == [b'"PUBLISH" "a" "1"', b'"GET" "k"']
    home.connect().do("CLIENT PAUSE 300 WRITE")
    assert client.do("PUBLISH a 2") == []
    home.advance(0.4)
    assert client.read() == [0]


def test_a_client_that_does_not_read_holds_up_its_proxy(home, linked):
    client = linked.connect()
    client.do("SET k v")
    client.session.on_blocked()
    assert client.do("GET k") == []
    client.session.on_writable()
    assert client.do() == b"v"


def test_a_gateway_refuses_what_its_home_would_end_the_link_for(monkeypatch, home, linked):
    monkeypatch.setattr(limits, "FEED_PROXIES_MAX", 1)
    monkeypatch.setattr(limits, "GATEWAY_SUBSCRIPTIONS_BYTES_MAX", 100)
    first, second, subscriber = linked.connect(), linked.connect(), linked.connect(3)
    first.do("MULTI")
    assert str(second.do("GET k")).startswith("ERR max number of clients reached: a worker or edge")
    subscriber.do("SUBSCRIBE a")
    assert "subscriptions" in str(subscriber.do("SUBSCRIBE b"))
    assert (first.do("EXEC"), len(linked.feed.watches)) == ([], 1)


@pytest.mark.parametrize("is_direct", [True, False])
@pytest.mark.parametrize("keys", ["a b c", "x" * (limits.CHANNEL_BYTES_MAX + 1)], ids=["too many", "too long"])
def test_exec_aborts_after_a_refused_watch(monkeypatch, home, linked, is_direct, keys):
    monkeypatch.setattr(limits, "WATCHED_MAX", 2)
    client = home.connect() if is_direct else linked.connect()
    increment = "MULTI", "INCR k", "EXEC"
    assert str(client.do(f"WATCH {keys}")).startswith("ERR")
    home.advance(4.1)  # an idle proxy would be gone
    assert str(client.do("WATCH a", *increment)[-1]).startswith("EXECABORT")
    assert client.do(*increment)[-1] == [1]
    assert client.do(f"WATCH {keys}", "UNWATCH", *increment)[-1] == [2]
    assert client.do("WATCH a b", "WATCH a b b", *increment)[-1] == [3]
